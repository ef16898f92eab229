"""The handlers that collect the state of the user's boxes, for ``sotbus doctor`` and ``sotbus top``.

They only gather facts, for :mod:`sotbus.admin.doctor.boxes` and :mod:`sotbus.node.handlers.needs`. Other users' nodes
are neither asked nor answered.
"""

from __future__ import annotations

import json
import math
import os
from typing import TYPE_CHECKING

import trio

from sotbus.config.peers import Right
from sotbus.errors import Refused, SotbusError
from sotbus.folder.lock import gate, manager_record
from sotbus.links import rights
from sotbus.links.listing import failed
from sotbus.links.routing import appender
from sotbus.links.spoke_relay import other_spokes
from sotbus.links.status import LinkReports, contact_peer
from sotbus.machine.files import error_reason
from sotbus.machine.text import seconds
from sotbus.machine.threads import run_in_thread
from sotbus.package import __version__
from sotbus.protocols import Destination
from sotbus.state.sessions.registry_view import RegistryTrouble
from sotbus.wire.boxes import (
    BoxContact,
    BoxContacts,
    Boxes,
    BoxReport,
    ContactOutcome,
    PeerBox,
    PeerSpokeBoxes,
    WorkScope,
)
from sotbus.wire.kinds import Role
from sotbus.wire.resolve.local import HERE

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.config.peers import Peer
    from sotbus.links.routing import Router
    from sotbus.node.handlers.own_work import OwnWork
    from sotbus.state.values import Caller
    from sotbus.wire.boxes import BoxesRequest

ASK_S = 4.0
"""Seconds in which a box must report. A hub that waits this long still answers its spoke within the link's 5 s."""

FOLDER_S = 3.0
"""Seconds in which the comm folder must respond, so that a box with a hung mount says so instead of seeming down."""

HUB_SHARE = 0.6
"""The part of a spoke's time for which its hub waits for the others' work. The rest is for the way there and back."""

MAX_REPORTS_BYTES = 900_000
"""Maximum size of the reports in one response, which is limited to 1 MiB."""


class BoxService:
    """The operations ``sotbus.boxes``, ``box`` and ``spoke_boxes``."""

    def __init__(self, router: Router, work: OwnWork) -> None:
        self._router = router
        self._links = router.links
        self._work = work
        self._thread = trio.CapacityLimiter(1)

    async def boxes(self, request: BoxesRequest, _: Caller, __: float) -> Boxes:
        """Ask all of the user's boxes how they file mail."""
        return await self.ask_all(WorkScope.NONE, ASK_S, hub_only=request.hub_only)

    async def ask_all(self, work: WorkScope, wait_s: float, *, hub_only: bool = False) -> Boxes:
        """Ask all of the user's boxes at once: this node's peers, and through its hub the other spokes.

        :param work: see :class:`PeerBox`. This box's own work is not included.
        """
        found, links = Boxes(own=BoxReport(node=self._router.recipients.node, version=__version__)), self._links
        wait_s, user = _limited(wait_s), self._router.recipients.own.user
        own = [
            peer
            for peer in links.peers.values()
            if peer.same_user or (peer.role != Role.PEER and (peer.user == user or not work))
            if peer.role == Role.HUB or not hub_only
        ]

        async def ask_peers() -> None:
            found["contacts"] = await self._contact_all(own, work, wait_s)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask_peers)
            if links.hub and links.peers[links.hub] in own and not hub_only:
                nursery.start_soon(self._ask_hub, links.hub, found, work, wait_s)
            if not work:
                await self._complete(found.own)
        found["role"] = links.called.get(links.hub or "", "")
        return found

    async def box(self, request: PeerBox, caller: Caller, __: float) -> BoxReport:
        """Report on this box. *Errors*: see :meth:`_admit`; SotbusError if its work cannot be read."""
        peer = self._admit(caller, request.work)
        report = BoxReport(node=self._router.recipients.node, version=__version__)
        if request.work:
            report["work"] = await self._work.report(
                trio.current_time() + FOLDER_S, with_rows=request.work == WorkScope.ROWS
            )
            report["is_overseen"] = rights.may_oversee(peer)
            _fit([report])
        else:
            await self._complete(report)
        return report

    async def spoke_boxes(self, request: PeerSpokeBoxes, caller: Caller, __: float) -> BoxContacts:
        """Ask the other spokes, for a spoke that may list them. *Errors*: Refused."""
        spokes = other_spokes(self._links, self._admit(caller, request.work))
        contacts = await self._contact_all(spokes.values(), request.work, _limited(request.wait_s))
        _fit([contact.report for contact in contacts if contact.report])
        return BoxContacts(contacts=contacts)

    def _admit(self, caller: Caller, work: WorkScope) -> Peer:
        """Return the caller's entry.

        *Errors*: Refused unless it has ``same_user`` and the right ``list``, and for ``work`` may see all recipients.
        """
        peer = self._links.peers[caller.name]
        if not peer.same_user:
            raise Refused(f"it does not count {peer.name} as a node of the same user", "op_denied")
        rights.require(peer, Right.LIST)
        if work and peer.targets is not None:
            raise Refused(f"it limits {peer.name} to some targets", "op_denied")
        return peer

    async def _ask_hub(self, hub: str, found: Boxes, work: WorkScope, wait_s: float) -> None:
        """Add the hub's other spokes to ``found``. A hub that cannot ask them may still name them, or have done so."""
        request, bound_s = (PeerSpokeBoxes(work, wait_s * HUB_SHARE), wait_s) if work else (PeerSpokeBoxes(), math.inf)
        async with trio.open_nursery() as nursery:

            async def learn_names() -> None:
                found["unchecked"] = await self._router.nodes.spokes.names(trio.current_time() + wait_s)

            nursery.start_soon(learn_names)
            try:
                found["spokes"] = (await self._links.call(hub, request, bound_s)).contacts
            except SotbusError as error:
                found["unlisted"] = failed(hub, error).answer.detail
        if not found.unlisted:
            found["unchecked"] = []

    async def _contact_all(self, peers: Iterable[Peer], work: WorkScope, wait_s: float) -> list[BoxContact]:
        found: list[BoxContact] = []

        async def ask(peer: Peer) -> None:
            contact = BoxContact(
                node=peer.name, role=peer.role, outcome=ContactOutcome.DOWN, transport=self._transport(peer.name)
            )
            contact["may_be_absent"] = peer.roams
            found.append(contact)
            with trio.move_on_after(wait_s) as limit:
                if work or await self._greet(peer, contact):
                    await self._fetch_report(peer, contact, work)
            if limit.cancelled_caught:
                contact["detail"] = f"no answer within {seconds(wait_s)}"

        async with trio.open_nursery() as nursery:
            for peer in peers:
                nursery.start_soon(ask, peer)
        reports = LinkReports(self._links)
        for contact in found:
            if contact.outcome == ContactOutcome.DOWN and not self._links.is_up(contact.node):
                contact["detail"] = reports.why_down(contact.node) or contact.detail
                contact["hint"] = reports.remedy(contact.node)
                if not work:
                    self._add_transport_fault(contact, reports.transport_fault(contact.node))
        return sorted(found, key=lambda contact: contact.node)

    def _add_transport_fault(self, contact: BoxContact, fault: str) -> None:
        """Blame this node's transport for a peer that is down, if it has a fault. The peer itself may be running."""
        if not fault or contact.hint:
            return
        contact["detail"] = fault if contact.detail in fault else f"{contact.detail}; {fault}"
        here = self._router.recipients.node
        contact["hint"] = f"first fix this fault of the transport {contact.transport} on {here}, which keeps retrying"

    async def _greet(self, peer: Peer, contact: BoxContact) -> bool:
        """Add a peer's version and rights to ``contact``, and return whether its link works."""
        status = await contact_peer(self._links, peer)
        contact.update(version=status.version, allow=status.allow, granted=status.granted)
        if status.round_trip_s is None:
            contact["detail"] = status.detail
            if peer.name in self._links.greetings.problems:  # it is not switched off
                contact["may_be_absent"] = False
            return False
        contact["clash"] = self._links.clash(peer.name)
        return True

    async def _fetch_report(self, peer: Peer, contact: BoxContact, work: WorkScope) -> None:
        """Add a peer's report to ``contact``, or the reason why there is none."""
        try:
            response = await self._links.ask(peer.name, PeerBox(work))
            if response.code == "op_denied" or (work and not response.ok):
                contact.update(outcome=ContactOutcome.WITHHELD, detail=str(response.error))
            else:
                response.check()
                contact.update(report=BoxReport.read(response.payload), outcome=ContactOutcome.ANSWERED)
        except SotbusError as error:
            contact["detail"] = failed(peer.name, error).answer.detail
        except ValueError:
            contact.update(detail="it sent an invalid response", may_be_absent=False)

    def _transport(self, node: str) -> str:
        """Return the plugin whose link to a peer is up, or else the first that could reach it."""
        links = self._links
        reaching = (name for name, delivery in links.deliveries.items() if delivery.reaches(Destination(node, "")))
        return next(iter(links.up.get(node) or reaching), "")

    async def _complete(self, report: BoxReport) -> None:
        """Complete the report on this box, from a fresh look at its comm folder."""
        router, links = self._router, self._links
        report["default_route"] = links.default_route or ""
        root = router.view.client.folder.root
        try:
            with trio.fail_after(FOLDER_S):
                seen = await router.view.look(since=trio.current_time())
                manager, record, is_writable = await run_in_thread(self._read_folder, self._thread)
        except trio.TooSlowError:
            report["obstacle"] = f"the comm folder {root} did not respond within {seconds(FOLDER_S)}"
        except OSError as error:
            report["obstacle"] = f"cannot read the comm folder {root}: {error_reason(error)}"
        except SotbusError as error:
            report["obstacle"] = str(error)
        else:
            report.update(lock_manager=manager, record=record, is_guest=seen.guest)
            node = appender(seen, links)
            if seen.trouble == RegistryTrouble.UNREADABLE:
                report["obstacle"] = f"the registry in {root} cannot be read"
            elif isinstance(node, SotbusError):
                report.update(obstacle=str(node), hint=node.hint)
            elif node != HERE:
                report.update(obstacle="it does not have the folder's lock manager", relies_on_hub=True)
            elif not is_writable:
                report["obstacle"] = f"the inboxes in {root} are read-only, or their file system is full"

    def _read_folder(self) -> tuple[str, str, bool]:
        """Return this box's lock manager, the lock record, and whether inboxes can be written. *Errors*: OSError."""
        client = self._router.view.client
        record, space = manager_record.read(client.folder), os.statvfs(client.folder.inboxes)
        return (
            gate.own_identity(client.folder, client.box) or "",
            f"{record.manager} {record.writer}" if record else "",
            os.access(client.folder.inboxes, os.W_OK) and bool(space.f_bavail or not space.f_blocks),
        )


def _limited(wait_s: float) -> float:
    return wait_s if 0 < wait_s < ASK_S else ASK_S


def _fit(reports: list[BoxReport]) -> None:
    """Leave out the rows of the largest reports until all fit into one response."""
    works = sorted((report.work for report in reports if report.work), key=lambda work: len(work.rows or ()))
    while works and len(json.dumps(reports)) > MAX_REPORTS_BYTES:
        works.pop()["rows"] = None
