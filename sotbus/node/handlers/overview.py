"""The operations behind ``sotbus top``: the overview, recent failures and histories (docs/top.md)."""

from __future__ import annotations

import json
import math
import time
from functools import cache, partial
from itertools import islice
from typing import TYPE_CHECKING, Any

import trio

from sotbus.bus.feed.naming import cut_text
from sotbus.bus.values import as_data, parse_message
from sotbus.client.session.mail import filed_at
from sotbus.errors import FILE_HINT, BadRequest, NotHere
from sotbus.folder.mailbox import reader
from sotbus.links.spokes import ALSO_MISSING
from sotbus.machine.text import bounded
from sotbus.node.handlers.needs import in_order
from sotbus.state.messages.messages import PAGE_BYTES
from sotbus.state.paging import Paging
from sotbus.state.values import GRACE_S, in_thread
from sotbus.supervision.overview_remote import with_remote, with_work
from sotbus.wire import message
from sotbus.wire.kinds import RecipientKind, Role
from sotbus.wire.link_states import QueryStatus
from sotbus.wire.listing import Filter, ListStatus
from sotbus.wire.peer_operations import NOT_LIVE
from sotbus.wire.resolve.errors import LIST_HINT, NotFound, Unavailable, UnknownNode
from sotbus.wire.results import Event, HistoryPage, Overview, PastMessage

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from sotbus.bus.values import Message
    from sotbus.client.session.mail import SessionMailbox
    from sotbus.errors import SotbusError
    from sotbus.links.listing import NodeListing
    from sotbus.links.routing import Router
    from sotbus.node.handlers.needs import NeedsService
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.values import Dispatch, Outgoing, Sender
    from sotbus.supervision.overview_rows import LocalSessions
    from sotbus.wire.fields import Result
    from sotbus.wire.results import Listed, NodeStatus, SessionRow


KEPT = 20

MAX_EVENT_TEXT = 500
"""Maximum length of a stored error or alert, in characters."""

MAX_FOREIGN_LABEL = 24
"""Maximum length of another user's label in an event, whose sender is cut at 64 characters."""

WATCHED_S = 60.0
"""Seconds after an overview request during which user notifications are recorded for ``sotbus top``.

Later ones are not recorded, because nobody is watching.
"""

ALERT = "notice"
"""The code of an event for an ``agent.send`` request."""

ALERT_TEXTS = ("title", "summary", "text", "msg", "message", "body")
"""The keys of an alert's payload that hold human-readable text, which may begin with ``@``."""

REMEDIES = {
    **dict.fromkeys(("not_here", "no_live_session", "not_found", "gone", "bad_handle"), LIST_HINT),
    "ambiguous": "send to one of the full addresses",
    "too_large": FILE_HINT,
    "mailbox_full": "have the recipient read its mail, then send again",
    "op_denied": "check the recipient's mutes, and the rights in 'sotbus peers'",
    "bad_request": "correct the request; sending it unchanged fails again",
}
"""Default hints by error code, for errors that have no hint of their own."""

DOCTOR_HINT = "run 'sotbus doctor'"

LATEST = 100

MAX_MESSAGE_TEXT = 10_000
"""Maximum length of a returned message text, in characters."""

OVERVIEW_PAGE_BYTES = 700_000
"""Maximum size of the needs and the session rows in one response, in bytes.

A response is limited to 1 MiB, and the remainder is left for links and events.
"""


class Events:
    """The recent failures and user notifications that ``sotbus top`` shows.

    The last ``KEPT`` distinct events are kept. A repeated event increments the count of its entry.
    """

    def __init__(self) -> None:
        self._events: dict[tuple[str, str, str], Event] = {}
        self._watched_at = -math.inf

    def failed(self, new: Outgoing, error: SotbusError) -> None:
        """Record a failed send for ``sotbus top``, unless the failure is a normal part of routing.

        Two failures are normal, and are not recorded. Another node that is searching for a handle tries this machine,
        and the handle is not here. Or another node sends to a session that its cache lists as live here, but that is
        not live.

        Of the node's own attempts to send a notice, only the first is recorded. Another user's typos are not,
        nor is another node's mail during an outage: that node holds it, or else reports the failure itself.
        """
        if new.hop.peer and error.code == Unavailable.code:
            return
        is_foreign = new.sender.is_remote and not new.fields.get("same_user")
        if is_foreign and error.code in (NotFound.code, UnknownNode.code):
            return
        if error.code != NOT_LIVE and not new.has_failed and not (new.hop.offer and error.code == NotHere.code):
            self.refused(_name_sender(new.sender, is_foreign=is_foreign), new.to, error)

    def refused(self, sender: str, to: str, error: SotbusError) -> None:
        subject = f"{bounded(sender or 'unknown sender')} -> {bounded(to)}"
        self._add(error.code, subject, str(error), error.hint or REMEDIES.get(error.code, DOCTOR_HINT))

    def alert(self, sender: str, payload: Mapping[str, Any]) -> None:
        if time.monotonic() - self._watched_at < WATCHED_S:
            texts = (text for key in ALERT_TEXTS if isinstance(text := payload.get(key), str) and text)
            self._add(ALERT, bounded(sender), ": ".join(texts), "")

    def recent(self) -> list[Event]:
        """Return the events, newest first.

        Notifications for the user are recorded only while somebody is looking, so this call also turns on their
        recording for the next ``WATCHED_S`` seconds.
        """
        self._watched_at = time.monotonic()
        return list(reversed(self._events.values()))

    def _add(self, code: str, subject: str, detail: str, hint: str) -> None:
        detail, hint = detail[:MAX_EVENT_TEXT], hint[:MAX_EVENT_TEXT]
        key = code, subject, detail if code == ALERT else ""
        before = self._events.pop(key, None)
        count = before.count + 1 if before else 1
        self._events[key] = Event(at=time.time(), code=code, subject=subject, detail=detail, hint=hint, count=count)
        if len(self._events) > KEPT:
            del self._events[next(iter(self._events))]


def _name_sender(sender: Sender, *, is_foreign: bool) -> str:
    """Name the sender of a failed message. Another user's label has its node, and is cut to leave room for that."""
    if is_foreign and sender.label:
        return f"{sender.label[:MAX_FOREIGN_LABEL]}@{sender.node}"
    return sender.label or sender.name


def read_history(boxes: Iterable[SessionMailbox], sender: str, receipts: Receipts) -> list[PastMessage]:
    """Return a session's or service's last ``LATEST`` sent and received messages, oldest first.

    If they do not all fit into one response, the oldest are left out.

    :param boxes: the mailboxes (not machines) that hold the received messages.
    :param sender: the session's ID or the service's name. A sent message is found only if the node identified the
        process that sent it.

    *Errors*: SotbusError.
    """
    lines = [*(entry for box in boxes for entry in _received(box)), *(_sent(sender, receipts) if sender else ())]
    parsed = [(entry, more) for line, more in lines if (entry := parse_message(line, "")) is not None]
    parsed.sort(key=lambda pair: filed_at(pair[0].stored))
    found, ids, size = [], set(), 0
    for entry, more in reversed(parsed[-LATEST:]):
        if entry.id and entry.id in ids:
            continue  # a message to itself appears as both sent and received
        ids.add(entry.id)
        data = _past_message(entry, more)
        size += len(json.dumps(data))
        if size > PAGE_BYTES:
            break
        found.append(data)
    return found[::-1]


def _past_message(mail: Message, more: Mapping[str, Any]) -> PastMessage:
    data = PastMessage(**as_data(mail, message.stamp()), **more)
    if mail.id:
        data["sender"] = mail.stored.origin.address
    cut_text(data, MAX_MESSAGE_TEXT)
    return data


def _received(box: SessionMailbox) -> Iterator[tuple[bytes, dict[str, Any]]]:
    history = reader.open_history(box.client, box.key, lambda _warning: None)
    if history is not None:
        with history:
            for start, line in reversed(list(islice(history.backwards(), LATEST))):
                yield line, {"unread": history.is_new(start) and message.counts(line, box.key)}


def _sent(sender: str, receipts: Receipts) -> Iterator[tuple[bytes, dict[str, Any]]]:
    index, crossings = receipts.index, receipts.crossings
    index.refresh()
    for entry in index.sent_by(sender, receipts.node, LATEST):
        to = f"@{entry.mailbox}" if entry.kind == RecipientKind.HANDLE else f"{entry.mailbox}@{receipts.node}"
        yield index.line_of(entry) or b"", {"to": to}
    for away in crossings.sent_by(sender, LATEST):
        yield crossings.line_of(away), {"to": away.address}


class OverviewService:
    """The handlers of the overview and history requests, for the trio thread. Deadlines use trio's clock."""

    def __init__(self, router: Router, sessions: LocalSessions, receipts: Receipts, needs: NeedsService) -> None:
        self.events = Events()
        self.needs = needs
        self._router = router
        self._sessions = sessions
        self._receipts = receipts
        self._filed = 0
        self._paging: Paging[Overview] = Paging()
        self._reading = trio.CapacityLimiter(1)

    def filed(self, _: Outgoing, sent: Dispatch) -> None:
        """Add a delivered message to the total that ``sotbus top`` shows.

        Mail to local handles is not counted here but from the inbox files, because much of it bypasses the node.
        """
        self._filed += not sent.is_local or sent.kind != RecipientKind.HANDLE
        if sent.waits and sent.is_local:
            self._sessions.mail_queued()

    async def overview(self, status: NodeStatus, skip: int, deadline: float) -> Overview:
        """Return the data that ``sotbus top`` shows: the needs, one page of sessions, the links and recent events.

        *Errors*: SotbusError if a disk does not respond.
        """
        if skip < 0:
            raise BadRequest("skip must be 0 or more")
        whole = self._paging.find(None, skip) or await self._build(status, deadline)
        page = _page(whole.sessions[skip:], OVERVIEW_PAGE_BYTES - len(json.dumps(whole.needs)))
        is_last = skip + len(page) >= len(whole.sessions)
        self._paging.note_page(None, whole, has_more=not is_last)
        result = Overview(**whole)
        result.update(sessions=page, more=not is_last)
        return result

    async def _build(self, status: NodeStatus, deadline: float) -> Overview:
        """Build the overview with all of its sessions."""
        await self._sessions.ask_wakers()
        local, needs = await self._sessions.read(self._router, deadline), await self.needs.here(deadline)
        links, spokes = self._router.links, self._router.nodes.spokes
        listed: dict[str, NodeListing] = {}

        async def list_peers() -> None:
            wanted = Filter(ListStatus.LIVE, down=True)
            listed.update(await spokes.with_peers(sorted(links.federated), deadline - GRACE_S, wanted))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(list_peers)
            others = await self.needs.elsewhere(deadline - GRACE_S - trio.current_time(), with_rows=True)
        by_colleague: dict[str, list[Listed]] = {"": []}
        for listing in listed.values():
            by_colleague.setdefault(listing.colleague, []).extend(listing.rows)
        box_name = cache(self.needs.box_name)
        merged = with_remote((entry.row for entry in local), by_colleague.pop(""), box_name)
        rows, needs = with_work(merged, others.rows, self.needs.hint), in_order([*needs, *others.summary.needs])
        for theirs in by_colleague.values():  # apart, so that nobody's row is merged with another person's
            for row in with_remote((), theirs, box_name):
                row["colleague"] = True
                rows.append(row)
        events = [*_problems(status, listed, spokes.hub), *self.events.recent()]
        escape_surrogates(*rows, *events)
        return Overview(
            node=status.node,
            pid=status.pid,
            sessions=rows,
            more=False,
            links=status.links,
            messages=self._filed + self._sessions.unread.handle_lines,
            events=events,
            needs=needs,
            boxes=1 + len(others.summary.boxes),
        )

    async def history(self, address: str, deadline: float) -> HistoryPage:
        """Return the recent mail of a local session or service.

        *Errors*: NotFound; SotbusError if it cannot be read.
        """
        found = await self._sessions.find(self._router, address, deadline)
        if found is None:
            raise NotFound(f"{bounded(address)} is not a running session or a service of this node", hint=LIST_HINT)
        row, boxes = found
        sender = row.label if row.kind == RecipientKind.SERVICE else row.id
        work = partial(read_history, boxes, sender, self._receipts)
        return HistoryPage(messages=await in_thread(work, deadline - trio.current_time(), self._reading))


def _page(rows: list[SessionRow], most_bytes: int) -> list[SessionRow]:
    while len(rows) > 1 and len(json.dumps(rows)) > most_bytes:
        rows = rows[: len(rows) // 2]
    return rows


def escape_surrogates(*results: Result) -> None:
    """Replace lone surrogates in the results' string fields with backslash escapes, in place.

    The registry and file paths can contain such invalid Unicode, which cannot be encoded in a response.
    """
    for result in results:
        for key, value in result.items():
            if isinstance(value, str) and not value.isascii():
                result[key] = value.encode("utf-8", "backslashreplace").decode()


def _problems(status: NodeStatus, listed: Mapping[str, NodeListing], hub: str) -> Iterator[Event]:
    """Yield an event, without a timestamp, for each current problem with the shared mail folder or a link to a node."""
    if status.folder_trouble:
        yield Event(code="folder", subject="comm folder", detail=status.folder_trouble, hint=DOCTOR_HINT)
    for fault in status.plugin_faults:
        if fault.current and fault.method == "serve":  # as when another program has taken the port
            yield Event(code="link", subject=fault.plugin, detail=fault.text, hint=fault.hint or DOCTOR_HINT)
    away = sorted(node for node, listing in listed.items() if listing.colleague and listing.answer.detail)
    for link in status.links:
        problem, hint = link.clash or link.fault, DOCTOR_HINT
        if not link.up:
            problem = f"link down: {link.why or 'not connected'}"
            remedy = (
                "check its sotd and its ssh login"
                if link.role == Role.LINK
                else f"start its node, or {DOCTOR_HINT} there"
            )
            hint = link.hint or link.advice or f"if that box is online, {remedy}"
            problem += f"; {ALSO_MISSING}" if link.node == hub else ""
        elif not problem and link.node in listed and (answer := listed[link.node].answer).status != QueryStatus.OK:
            problem, hint = f"sessions not listed: {answer.detail}", "run 'sotbus peers' to see its state and rights"
        elif not problem and link.node in listed:
            problem, hint = answer.detail, "run 'sotbus top' there to see every box"
        if problem and link.node not in away:
            yield Event(code="link", subject=link.node, detail=problem, hint=hint)
        if link.held is not None:
            yield Event(code="link", subject=link.node, detail=link.held.describe(), hint="run 'sotbus held'")
    for node in sorted(listed.keys() - {link.node for link in status.links} - set(away)):
        if (answer := listed[node].answer).status != QueryStatus.OK:
            hint = "run 'sotbus peers' on the hub to see its state and rights"
            yield Event(code="link", subject=node, detail=f"sessions not listed: {answer.detail}", hint=hint)
    if away:
        detail = f"away, or not listed in full: {', '.join(away)}"[:MAX_EVENT_TEXT]
        yield Event(code="link", subject="colleagues", detail=detail, hint="run 'sotbus recipients' to see why")
