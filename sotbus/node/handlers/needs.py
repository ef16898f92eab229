"""The list of what needs the person on all of their boxes (docs/top.md). A peer's answer is checked here."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, NamedTuple

from sotbus.bus.jobs import source
from sotbus.errors import SotbusError
from sotbus.links.listing import address_on
from sotbus.links.status import LinkReports
from sotbus.state.status_fields import add_status, read_status
from sotbus.supervision.jobs.job import MAX_NAME, one_line
from sotbus.supervision.overview_jobs import LISTED
from sotbus.supervision.remedies import dismissal, job_remedy, remedy
from sotbus.wire.address import NODE
from sotbus.wire.boxes import (
    BoxContact,
    BoxSummary,
    ContactOutcome,
    Needs,
    WorkScope,
    command_on,
    is_plain_word,
)
from sotbus.wire.label import clean
from sotbus.wire.link_states import LinkCause
from sotbus.wire.needs import NeedKind
from sotbus.wire.resolve.nodes import KnownNode, select
from sotbus.wire.results import Need, SessionJob, SessionRow

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Iterator

    from sotbus.links.routing import Router
    from sotbus.node.handlers.boxes import BoxService
    from sotbus.node.handlers.own_work import OwnWork
    from sotbus.wire.boxes import Boxes

ORDER = (NeedKind.STALL, NeedKind.JOB, NeedKind.MAIL, NeedKind.UNCHECKED)

MAX_NEEDS, MAX_TEXT = 60, 600
"""The most needs to accept from one box, and the maximum length of each one's text, in characters."""

MAX_NUMBER = 10**9

REDIAL_S = 60.0
"""Seconds within which a box that is online connects to a node that has started."""


class OtherBoxes(NamedTuple):
    """The answers of the user's other boxes.

    :param rows: for each node that has sent them, its sessions with unread mail or jobs, and its parked ones.
    """

    summary: Needs
    rows: dict[str, list[SessionRow]]


class NeedsService:
    """The collector of what needs the person, with a remedy for each. Trio thread only.

    :param schedulers: the kinds of this node's schedulers, for which a box in a job's ID must not be mistaken.
    """

    def __init__(self, router: Router, own: OwnWork, boxes: BoxService, schedulers: Container[str]) -> None:
        self._schedulers = schedulers
        self._router = router
        self._own = own
        self._boxes = boxes
        self._started_at = time.monotonic()
        self._overseen: set[str] = set()  # as of the boxes' last answers

    async def here(self, deadline: float) -> list[Need]:
        """List what needs the person on this box."""
        try:
            found = await self._own.needs(deadline, is_private=True)
        except SotbusError as error:
            found = [Need(kind=NeedKind.UNCHECKED, text=f"not checked: {error}")]
        return [self._complete(need, self._router.recipients.node) for need in found]

    async def elsewhere(self, wait_s: float, *, with_rows: bool = False) -> OtherBoxes:
        """Ask the other boxes. One that does not tell within ``wait_s`` seconds is listed as unchecked."""
        answers = await self._boxes.ask_all(WorkScope.ROWS if with_rows else WorkScope.NEEDS, wait_s)
        self._overseen = self._list_overseen(answers)
        reports = LinkReports(self._router.links)
        needs = [self._unchecked(contact, reports) for contact in self._unlisted(answers)]
        boxes, rows = [], {}
        for contact in self._contacts(answers):
            node, work = contact.node, contact.report.work if contact.report else None
            boxes.append(BoxSummary(node=node, box=self.box_name(node)))
            if work is None:
                needs.append(self._unchecked(contact, reports))
                continue
            boxes[-1]["has_inbox"] = work.has_inbox
            needs += (self._complete(need, node) for need in work.needs[:MAX_NEEDS])
            if work.rows is not None:
                rows[node] = [row for each in work.rows if (row := self._checked_row(each, node))]
        return OtherBoxes(Needs(needs=in_order(needs), boxes=boxes), rows)

    def _list_overseen(self, answers: Boxes) -> set[str]:
        """Return the nodes that this one may oversee. For another spoke, the hub must allow that too."""

        def granting(contacts: Iterable[BoxContact]) -> set[str]:
            return {contact.node for contact in contacts if contact.report and contact.report.is_overseen}

        links = self._router.links
        nodes = granting(answers.contacts)
        if links.hub in nodes:
            nodes |= granting(answers.spokes) - links.peers.keys()
        return nodes

    def box_name(self, node: str) -> str:
        """Return the name under which a node is shown, and which ``sotbus on`` takes.

        That is its nickname if it has one. Otherwise a node of this user is shown by its host, unless that is
        ambiguous, and any other node by its full name, such as ``alice.vm``.
        """
        own, peers = self._router.recipients.own, self._router.links.peers
        if (peer := peers.get(node)) is None:
            return own.host if node == own.name else self._router.nodes.spokes.selector(node) or node
        alike = self._router.links.spelt_as(peer.host)
        known = [own, *(KnownNode(each.user, each.host, each.nickname or "") for each in alike)]
        return peer.nickname or (peer.host if peer.same_user and select(peer.host, known) == [node] else node)

    def hint(self, row: SessionRow, node: str) -> str:
        """Return the remedy for the obstacle of a session on another of the user's boxes."""
        assert row.status is not None
        status = read_status(row.state, row.status)
        if status.needs_terminal:
            return status.remedy(row.handle or row.id)
        need = self._complete(Need(kind=NeedKind.STALL, cause=row.status.obstacle, text="", target=row.id), node)
        return ": ".join(filter(None, (need.advice, need.command)))

    def _contacts(self, answers: Boxes) -> Iterable[BoxContact]:
        """Return one answer for each box. A hub speaks neither for this node, nor for one of its peers."""
        behind = f"its hub cannot ask it: {answers.unlisted}"
        unasked = (
            BoxContact(node=node, role="", outcome=ContactOutcome.WITHHELD, detail=behind) for node in answers.unchecked
        )
        known = {name.lower() for name in (self._router.recipients.node, *self._router.links.peers)}
        spokes = {
            contact.node: contact
            for contact in (*answers.spokes, *unasked)
            if is_plain_word(contact.node) and NODE.fullmatch(contact.node) and "." in contact.node
            if contact.node.lower() not in known
        }
        return [*answers.contacts, *spokes.values()]

    def _unlisted(self, answers: Boxes) -> Iterator[BoxContact]:
        """Say so if the hub has answered for itself, but may have spokes that this node cannot even name."""
        for hub in answers.contacts if answers.unlisted and not answers.unchecked else ():
            if hub.node == self._router.links.hub and hub.report and hub.report.work:
                detail = f"any other spokes of it: {answers.unlisted}"
                yield BoxContact(node=hub.node, role=hub.role, outcome=ContactOutcome.WITHHELD, detail=detail)

    def _unchecked(self, contact: BoxContact, reports: LinkReports) -> Need:
        box = self.box_name(contact.node)
        cause, why, advice, command = (
            ContactOutcome.WITHHELD,
            contact.detail or "it sent no report",
            "",
            command_on(box, "top --once"),
        )
        if contact.outcome == ContactOutcome.DOWN:
            cause, why = (
                ContactOutcome.DOWN,
                f"unreachable: {why}" if why and "unreachable" not in why else why or "unreachable",
            )
            advice, command = self.remedy_for_down(contact.node, box, reports)
        text = _line(f"not checked: {why}")
        return Need(
            kind=NeedKind.UNCHECKED, node=contact.node, box=box, cause=cause, text=text, advice=advice, command=command
        )

    def remedy_for_down(self, node: str, box: str, reports: LinkReports) -> tuple[str, str]:
        """Return the advice and the command for another of the user's boxes that does not answer."""
        links = self._router.links
        is_peer = node in links.peers
        diagnosis = reports.diagnose(node)
        if diagnosis.hint:
            return diagnosis.hint, ""
        restart = command_on(box, "node restart")
        if diagnosis.cause == LinkCause.REFUSED:
            return "its node seems not to be running", restart
        advice = "after a sleep, give the link a minute"
        if time.monotonic() - self._started_at < REDIAL_S:  # as when this command has started it
            advice = "this box's own node has only just started, so give the link a minute"
        advice += f"; if only its node is down, run '{restart}'"
        if is_plain_word(node):
            linked_from = self.box_name(links.hub) if links.hub and not is_peer else ""
            unlink = command_on(linked_from, f"unlink {node} --local")
            advice += f"; if it is gone for good, run '{unlink}'"
        return advice, "sotbus doctor --all"

    def _complete(self, found: Need, node: str) -> Need:
        """Copy the known fields of a need, and add its box and its remedy."""
        person, is_local = self._router.recipients.person, node == self._router.recipients.node
        need = Need(
            kind=found.kind if found.kind in ORDER else NeedKind.STALL,
            node=node,
            box=self.box_name(node),
            cause=one_line(found.cause, MAX_NAME),
            text=_line(found.text),
            age_s=None if found.age_s is None else _number(found.age_s),
            count=_number(found.count),
            target=found.target if is_plain_word(found.target) else "",
            advice=found.advice if is_local else "",
        )
        prefix = "" if is_local else source.id_prefix(need.box, node, self._schedulers)
        if need.kind == NeedKind.JOB:
            need["advice"], need["command"] = job_remedy(found, prefix)
        else:
            need["advice"], need["command"] = remedy(
                need, can_send=bool(person.mailbox), is_local=is_local, is_overseen=node in self._overseen
            )
        need["dismiss"] = dismissal(found, "" if is_local else need.box, prefix)
        if is_local and found.dismiss_by:
            need["dismiss_by"] = found.dismiss_by
        return need

    def _checked_row(self, found: SessionRow, node: str) -> SessionRow | None:
        """Copy the known fields of a peer's row, or return None unless it is for a recipient on that peer."""
        if not (address := address_on(node, found.address, found.kind)):
            return None
        row = SessionRow(kind=found.kind, address=address, box=self.box_name(node), state="")
        row.update({name: clean(getattr(found, name)) or "" for name in ("state", "handle", "label", "harness")})
        row.update(id=one_line(found.id, MAX_NAME), unread=_number(found.unread))
        numbers = (name for name in ("oldest_s", "job_count", "awaited_count") if found.get(name) is not None)
        row.update({name: _number(found[name]) for name in numbers})
        row["jobs"] = [_checked_job(job) for job in found.jobs[:LISTED]]
        add_status(row, read_status(row.state, found.status))
        return row


def in_order(needs: Iterable[Need]) -> list[Need]:
    """Sort needs by kind, and then by box."""
    return sorted(needs, key=lambda need: (ORDER.index(need.kind), need.box))


def _checked_job(job: SessionJob) -> SessionJob:
    name, source, state = (one_line(text, MAX_NAME) for text in (job.name, job.source, job.state))
    return SessionJob(
        id=_number(job.id), name=name, source=source, state=state, age_s=_number(job.age_s), awaited=job.awaited
    )


def _line(text: str) -> str:
    return one_line(" ".join(text[: 2 * MAX_TEXT].split()), MAX_TEXT)


def _number(value: int) -> int:
    return max(0, min(value, MAX_NUMBER))
