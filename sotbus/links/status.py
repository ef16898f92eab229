"""The state of a node's links, for ``sotbus node``, ``sotbus peers`` and the log."""

from __future__ import annotations

import time
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

import trio

from sotbus.config.peers import RIGHTS, Right
from sotbus.errors import SotbusError
from sotbus.links.advice import advise, needs_person
from sotbus.machine.text import bounded, did_you_mean
from sotbus.machine.times import LAST_S
from sotbus.protocols import Destination
from sotbus.wire.kinds import Role
from sotbus.wire.link_states import LinkState, LinkWay
from sotbus.wire.resolve.errors import UnknownNode
from sotbus.wire.resolve.nodes import KnownNode, select, similar_nodes
from sotbus.wire.results import Hello, LinkStatus, PeerStatus

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.config.peers import Peer
    from sotbus.links.daemons import LinkedDaemon
    from sotbus.links.links import Links
    from sotbus.state.log.log import Rate


SHARE_S = 0.03
"""Seconds for which a failed request waits for others, so that the transports are asked once for all of them."""


class Diagnosis(NamedTuple):
    """The fields of the same names in :class:`LinkStatus`. All are empty for a link that is up."""

    cause: str = ""
    advice: str = ""
    hint: str = ""


class LinkReports:
    """The transports' account of each link. It comes from plugins, so its structure is not trusted.

    They are asked once, at the first use, and describe all links together. So use one object for all the links of a
    response, and keep none across a wait.
    """

    def __init__(self, links: Links) -> None:
        self._links = links

    @cached_property
    def statistics(self) -> dict[str, dict[str, Any]]:
        """The statistics of each delivery plugin, by its name."""
        return {name: link_statistics(delivery) for name, delivery in self._links.deliveries.items()}

    @cached_property
    def _by_peer(self) -> dict[str, dict[str, Any]]:
        found: dict[str, dict[str, Any]] = {}
        for statistics in self.statistics.values():
            for name, trip_s in statistics.get("round_trip_s", {}).items():
                found.setdefault(name, {})["round_trip_s"] = trip_s
            transport = statistics.get("transport")
            peers = transport.get("peers") if isinstance(transport, dict) else None
            for peer in peers if isinstance(peers, (list, tuple)) else ():
                if isinstance(peer, dict) and isinstance(peer.get("name"), str):
                    found.setdefault(peer["name"], {}).update((key, value) for key, value in peer.items() if value)
        return found

    def of(self, peer: str) -> Mapping[str, Any]:
        """Return the fields that the transports report for a peer."""
        return self._by_peer.get(peer, {})

    def why_down(self, peer: str) -> str:
        """Return why a peer's link is down, or ``""`` if neither its greeting nor its transport gives a reason."""
        if problem := self._links.greetings.problems.get(peer):
            return problem.why
        return str(self.of(peer).get("why", "")) or self.transport_fault(peer)

    def transport_fault(self, peer: str) -> str:
        """Return the fault of the whole transport to a peer that is down, such as an unreachable broker, or ``""``."""
        if self._links.up.get(peer):
            return ""
        for name, delivery in self._links.deliveries.items():
            transport = self.statistics[name].get("transport")
            if isinstance(transport, dict) and transport.get("fault") and delivery.reaches(Destination(peer, "")):
                return str(transport["fault"])
        return ""

    def remedy(self, peer: str) -> str:
        """Return what the person must do for a peer's link to return, or ``""`` if it is up or may return by itself."""
        return self.diagnose(peer).hint

    def diagnose(self, name: str) -> Diagnosis:
        """Return why a peer's link is down, and what to do about it."""
        peer = self._links.peers.get(name)
        if problem := self._links.greetings.problems.get(name):
            return Diagnosis(problem.cause, problem.hint, problem.hint)
        if peer is None or self._links.up.get(name):  # a dial may fail while the peer's own connection works
            return Diagnosis()
        reported = self.of(name)
        cause = str(reported.get("cause", ""))
        advice = advise(peer, cause)
        hint = str(reported.get("hint", ""))
        if not hint and needs_person(peer, cause):
            hint = advice
        return Diagnosis(cause, advice, hint)


class SharedReports:
    """The source of :class:`LinkReports` for separate requests that fail together, as when a command asks every box."""

    def __init__(self, links: Links) -> None:
        self._links = links
        self._next = LinkReports(links)

    async def after_failure(self) -> LinkReports:
        """Return reports that are taken after this call began, and are shared with the calls around it."""
        reports = self._next
        await trio.sleep(SHARE_S)
        if reports is self._next:
            self._next = LinkReports(self._links)
        return reports


def link_statuses(links: Links, reports: LinkReports) -> list[LinkStatus]:
    """Return the status of each peer's link, and then of each sot-comm box's.

    A status has the round-trip time that the transport last reported, from its own measurement or from a request. That
    time is None if the transport reported none.
    """
    now = trio.current_time()

    def row(name: str, role: Role, way: LinkWay, address: str | None, since: float | None) -> LinkStatus:
        reported = reports.of(name) if role != Role.LINK else {}
        trip_s = reported.get("round_trip_s")
        problem = links.greetings.problems.get(name) if role != Role.LINK else None
        since = None if problem else since
        why = reports.why_down(name) if role != Role.LINK else ""
        diagnosis = reports.diagnose(name)
        return LinkStatus(
            node=name,
            role=role,
            way=way,
            address=address,
            up=since is not None,
            up_s=round(now - since, 1) if since is not None else None,
            why=why if since is None else "",
            hint=diagnosis.hint,
            cause=diagnosis.cause,
            advice=diagnosis.advice,
            clash=links.clash(name) if role != Role.LINK else "",
            fault=str(reported.get("fault", "")),
            round_trip_s=round(trip_s, 6) if isinstance(trip_s, float) else None,
            asked_per_s=_per_s(links.asked, name),
            taken_per_s=_per_s(links.taken, name),
            misnamed=problem is not None and problem.misnamed,
            answers_as=problem.answers_as if problem else "",
        )

    def daemon_row(name: str, daemon: LinkedDaemon) -> LinkStatus:
        status = row(name, Role.LINK, LinkWay.DIALS_SOCKET, "", daemon.link.opened_at if daemon.link else None)
        status.update(asked_per_s=round(daemon.asked.per_s(), 3), taken_per_s=round(daemon.taken.per_s(), 3))
        if not daemon.link:
            status["why"] = daemon.why
        elif links.hub:
            status["fault"] = f"it gets no mail, because this node is not the hub; make {links.hub} its hub"
        return status

    found = []
    for name, peer in sorted(links.peers.items()):
        since = min(links.up.get(name, {}).values(), default=None)
        found.append(
            row(name, Role(peer.role), LinkWay.DIALLED if peer.address else LinkWay.DIALS_IN, peer.address, since)
        )
    return found + [daemon_row(name, daemon) for name, daemon in sorted(links.linked_daemons().items())]


async def contact_peers(links: Links, selector: str) -> list[PeerStatus]:
    """Contact all peers, or those that match a selector, and return their status. *Errors*: UnknownNode."""
    peers = links.peers
    known = [KnownNode(peer.user, peer.host, peer.nickname or "") for peer in peers.values()]
    names = sorted(select(selector, known) if selector else peers)
    if selector and not names:
        hint = did_you_mean(similar_nodes(selector, known), "run 'sotbus peers' to list peers")
        raise UnknownNode(f"unknown peer {bounded(selector)}", hint=hint)
    found: dict[str, PeerStatus] = {}

    async def contact(name: str) -> None:
        found[name] = await contact_peer(links, peers[name])

    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(contact, name)
    reports = LinkReports(links)
    for name, status in found.items():
        if status.round_trip_s is None:
            status.update(reports.diagnose(name)._asdict(), detail=reports.why_down(name) or status.detail)
    return [found[name] for name in names]


async def contact_peer(links: Links, peer: Peer) -> PeerStatus:
    """Greet a peer, and return its status, without what :class:`LinkReports` says about a link that is down."""
    begun, trip_s, hello = trio.current_time(), None, Hello()
    try:
        response = await links.greet(peer.name)
        trip_s = round(trio.current_time() - begun, 6)
        hello = Hello.read(response.payload) if response.ok else hello
        detail = links.clash(peer.name) or _mismatch(peer, hello)
        detail = detail if response.ok else str(response.error)
        if problem := links.greetings.problems.get(peer.name):
            detail, trip_s, hello = problem.why, None, Hello(version=hello.version)
    except SotbusError as error:
        detail = str(error)
    except ValueError as error:
        detail = f"it sent an invalid response ({error})"
    granted = None if hello.allow is None else [right for right in RIGHTS if right in hello.allow]
    is_never_listed = not links.known_names.is_listed(peer.name)
    return PeerStatus(
        node=peer.name,
        nickname=peer.nickname or "",
        role=Role(peer.role),
        address=peer.address or "",
        state=LinkState.DOWN if trip_s is None else LinkState.UP,
        detail=detail,
        hint="",
        cause="",
        advice="",
        version=bounded(hello.version),
        round_trip_s=trip_s,
        allow=None if peer.allow is None else list(peer.allow),
        granted=granted,
        targets=None if peer.targets is None else list(peer.targets),
        same_user=peer.same_user,
        default_route=peer.default_route,
        in_view=peer.in_view,
        blocks_bare_names=peer.in_view and (is_never_listed if trip_s is None else Right.LIST not in (granted or ())),
        clock_ahead_s=None if trip_s is None else _clock_ahead_s(hello, trip_s),
        all_boxes=peer.all_boxes,
        all_boxes_granted=hello.all_boxes,
    )


def _clock_ahead_s(hello: Hello, trip_s: float) -> float | None:
    """Return how far a peer's clock is ahead of this one, given the hello that has just arrived; None if unknown.

    The peer read its clock at some point of the round trip. Only the difference that this cannot explain counts, so a
    slow link does not look like a wrong clock.
    """
    if hello.time is None or not 0 <= hello.time <= LAST_S:
        return None
    ahead_s = hello.time - time.time()
    return round(max(ahead_s, min(0.0, ahead_s + trip_s)), 3)


def _mismatch(peer: Peer, hello: Hello) -> str:
    """Explain why mail to ``NAME@NODE`` addresses cannot use the link to a peer, although the link is up.

    Return ``""`` if nothing is wrong: either addresses work, or this node's peers file does not enable them for the
    peer.
    """
    if not peer.is_federated:
        return ""
    if hello.allow is None:
        return "addresses are disabled: its entry for this node has no 'allow'; run 'sotbus link'"
    return ""


def _per_s(rates: Mapping[str, Rate], name: str) -> float:
    """Return a peer's request rate per second, or 0 if it has had no requests."""
    return round(rates[name].per_s(), 3) if name in rates else 0.0


def link_statistics(delivery: object) -> dict[str, Any]:
    """Return a delivery plugin's statistics, or an empty dict if it provides none."""
    ask = getattr(delivery, "statistics", None)
    found = ask() if callable(ask) else {}
    return dict(found) if isinstance(found, dict) else {}
