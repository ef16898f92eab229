"""The operations behind ``sotbus top`` (docs/top.md)."""

from __future__ import annotations

import json
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.errors import BadRequest
from sotbus.node.operation import GRACE_S, in_thread
from sotbus.node.overview.events import DOCTOR_HINT, LIST_HINT, Events
from sotbus.node.overview.history import history_of
from sotbus.node.overview.sessions import with_remote
from sotbus.node.peers.listing import OK, list_nodes
from sotbus.resolve.errors import NotFound
from sotbus.resolve.local import HANDLE, HERE, SERVICE
from sotbus.text import bounded
from sotbus.wire.listing import LIVE, Filter
from sotbus.wire.results import Event, History, Overview

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sotbus.node.messages.receipts import Receipts
    from sotbus.node.overview.sessions import Local, LocalSessions
    from sotbus.node.peers.listing import Listing
    from sotbus.node.send.outgoing import Dispatch, Outgoing
    from sotbus.node.send.routing import Router
    from sotbus.node.wake.loop import WakeLoop
    from sotbus.wire.fields import Result
    from sotbus.wire.results import NodeStatus, Session

PAGE_BYTES = 700_000
"""Maximum size of the session rows in one response, in bytes. The rest of the 1 MiB is for links and events."""

EXPLAIN_S = 0.5
"""How long one request may spend asking wakers why they cannot reach sessions. The next request continues."""


class OverviewService:
    """The handlers of the overview and history requests. Use them in the trio thread; deadlines use trio's clock."""

    def __init__(self, router: Router, sessions: LocalSessions, wakes: WakeLoop, receipts: Receipts) -> None:
        self.events = Events()
        self._router = router
        self._sessions = sessions
        self._wakes = wakes
        self._receipts = receipts
        self._filed = 0
        self._thread = trio.CapacityLimiter(1)
        self._reading = trio.CapacityLimiter(1)

    def filed(self, _: Outgoing, sent: Dispatch) -> None:
        """Count a filed message. Local handle mail is counted from the inboxes instead, as much of it bypasses the
        node.
        """
        self._filed += sent.node != HERE or sent.kind != HANDLE
        if sent.waits and sent.node == HERE:
            self._sessions.mail_queued()

    async def overview(self, status: NodeStatus, skip: int, deadline: float) -> Overview:
        """Return one page of sessions, with the links and events. *Errors*: SotbusError if a disk does not respond."""
        if skip < 0:
            raise BadRequest("skip must be 0 or more")
        local, links = await self._local(deadline), self._router.links
        explain_until = trio.current_time() + EXPLAIN_S
        for row, _, session in local:
            if session is not None and row.unread and not row.why:
                row["why"], row["hint"] = await self._wakes.explain(session, row.state, explain_until)
        nodes = sorted(links.federated)
        listed = await list_nodes(links, nodes, deadline - GRACE_S, wanted=Filter(LIVE), states=True)
        remote = (row for node in nodes for row in listed[node].rows)
        rows = list(with_remote((entry.row for entry in local), remote, self._box_of))
        page, events = _page(rows[skip:]), [*_problems(status, listed), *self.events.recent()]
        _escape_surrogates(*page, *events)
        return Overview(
            node=status.node,
            pid=status.pid,
            sessions=page,
            more=skip + len(page) < len(rows),
            links=status.links,
            messages=self._filed + self._sessions.unread.handle_lines,
            events=events,
        )

    async def history(self, address: str, deadline: float) -> History:
        """Return the recent mail of a local session or service.

        *Errors*: NotFound; SotbusError if it cannot be read.
        """
        for row, boxes, _ in await self._local(deadline):
            if row.address == address:
                sender = row.label if row.kind == SERVICE else row.id
                work = partial(history_of, boxes, sender, self._receipts)
                return History(messages=await in_thread(work, deadline - trio.current_time(), self._reading))
        raise NotFound(f"{bounded(address)} is not a running session or a service of this node", hint=LIST_HINT)

    async def _local(self, deadline: float) -> list[Local]:
        snapshot = await self._router.snapshot(deadline, since=trio.current_time())
        work = partial(self._sessions.rows, snapshot.agents, self._router.host, self._router.is_live)
        return await in_thread(work, deadline - trio.current_time(), self._thread)

    def _box_of(self, node: str) -> str:
        """Return a peer's display name: its nickname, else its host, or its full name if it belongs to another user."""
        peer = self._router.links.peers.get(node)
        return node if peer is None else peer.nickname or (peer.host if peer.same_user else node)


def _page(rows: list[Session]) -> list[Session]:
    while len(rows) > 1 and len(json.dumps(rows)) > PAGE_BYTES:
        rows = rows[: len(rows) // 2]
    return rows


def _escape_surrogates(*results: Result) -> None:
    """Escape surrogates in place. The registry and paths can contain invalid Unicode, which a frame cannot carry."""
    for result in results:
        for key, value in result.items():
            if isinstance(value, str) and not value.isascii():
                result[key] = value.encode("utf-8", "backslashreplace").decode()


def _problems(status: NodeStatus, listed: Mapping[str, Listing]) -> Iterator[Event]:
    """Yield an event, without a timestamp, for each current problem with the comm folder or a link."""
    if status.folder_trouble:
        yield Event(code="folder", subject="comm folder", detail=status.folder_trouble, hint=DOCTOR_HINT)
    for link in status.links:
        problem, hint = link.clash or link.fault, DOCTOR_HINT
        if not link.up:
            problem, hint = f"link down: {link.why or 'not connected'}", f"start its node, or {DOCTOR_HINT} there"
        elif not problem and link.node in listed and (answer := listed[link.node].answer).status != OK:
            problem, hint = f"sessions not listed: {answer.detail}", "run 'sotbus peers' to see its state and rights"
        if problem:
            yield Event(code="link", subject=link.node, detail=problem, hint=hint)
