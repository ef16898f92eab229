"""The stalls of links: one needs a login or a key, or is down, while something waits on it."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.errors import SotbusError
from sotbus.links.advice import advise_without_cause, needs_person
from sotbus.links.status import LinkReports, link_statuses
from sotbus.machine.network import is_online
from sotbus.machine.threads import run_in_thread
from sotbus.supervision.stalls.stall import DOWN_S, LOGIN_S, Stall
from sotbus.supervision.stalls.wording import WorkKind, list_counts
from sotbus.wire.address import parse
from sotbus.wire.kinds import Role
from sotbus.wire.link_states import LinkCause
from sotbus.wire.needs import StallCause

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.config.peers import Peer
    from sotbus.core.send.held import HeldMail
    from sotbus.links.routing import Router
    from sotbus.supervision.expect.table import ExpectationTable
    from sotbus.supervision.notices import Notices
    from sotbus.wire.results import LinkStatus


@dataclass
class _Waits:
    """The work that waits on a link.

    :param holders: the other nodes that hold mail for it.
    :param work: the tokens of :attr:`Stall.work`.
    """

    counts: Counter[str] = field(default_factory=Counter)
    holders: list[str] = field(default_factory=list)
    work: set[str] = field(default_factory=set)

    def text(self) -> str:
        parts = [list_counts(self.counts), *(f"mail that {node} holds" for node in self.holders)]
        return ", ".join(filter(None, parts))


def link_subject(peer: str) -> str:
    return f"link {peer}"


def peer_for(router: Router, address: str) -> str:
    """Return the peer that mail for an address goes to, or ``""`` if it names no other node. No I/O."""
    with suppress(SotbusError):
        parsed = parse(address)
        if not parsed.node:
            return ""
        far = router.nodes.explicit(parsed)
        if far is not None:
            return far.node
    return ""


def _should_stay_up(peer: Peer, pool: Collection[str]) -> bool:
    """Check whether neither end of a link roams. A hub is outside the view only if this box does."""
    if peer.host in pool and not peer.is_colleague:
        return True
    is_roaming_here = peer.role == Role.HUB and not peer.view
    return not (peer.roams or is_roaming_here)


class LinkStalls:
    """The source of the stalls of the links to this node's peers.

    :param list_pool: returns the hosts of the login pool, which are outside each other's view but do not roam.
    """

    def __init__(
        self,
        router: Router,
        held: HeldMail,
        expected: ExpectationTable,
        notices: Notices,
        list_pool: Callable[[], Collection[str]],
        clock: Callable[[], float] = time.time,
        is_online: Callable[[], bool] = is_online,
    ) -> None:
        self._router = router
        self._held = held
        self._expected = expected
        self._notices = notices
        self._list_pool = list_pool
        self._clock = clock
        self._is_online = is_online
        self._down_since: dict[str, float] = {}
        self._thread = trio.CapacityLimiter(1)

    async def find(self, _urgent: Collection[str]) -> list[Stall]:
        """Return a stall for each link that is down. It can be reported only if work waits on that link."""
        links = self._router.links
        down = [name for name in links.peers if not links.is_up(name)]
        self._down_since = {name: self._down_since.get(name) or self._clock() for name in down}
        if not down:
            return []
        stalls = {name: Stall(link_subject(name)) for name in down}  # without a cause, these are never reported
        waits = await self._waits_by_peer()
        awaited = {name for name in down if name in waits}
        if awaited:
            is_online = await run_in_thread(self._is_online, self._thread)
            pool: Collection[str] = ()
            if links.awaits_peers:
                pool = await run_in_thread(self._list_pool, self._thread)
            for link in link_statuses(links, LinkReports(links)):
                if link.node in awaited and not link.up:
                    stalls[link.node] = self._stall(link, waits[link.node], pool, is_online=is_online)
        return list(stalls.values())

    def _stall(self, link: LinkStatus, waits: _Waits, pool: Collection[str], *, is_online: bool) -> Stall:
        """Describe a link that is down while work waits on it.

        Unless the person must act, the stall is not reported while this box is offline, or if either end may roam.
        """
        peer = self._router.links.peers.get(link.node)
        if peer is None:
            return Stall(link_subject(link.node))
        if link.hint:
            cause = StallCause.LINK_LOGIN
            why = "stays down until you log in or act"
            if needs_person(peer, link.cause):
                why = "stays down, because a key is refused"
            elif link.cause == LinkCause.OUTDATED:
                why = "stays down until sotbus is upgraded"
            remedy = link.hint
            patience_s = LOGIN_S
        elif is_online and _should_stay_up(peer, pool):
            cause = StallCause.LINK_DOWN
            why = "is down"
            remedy = link.advice or advise_without_cause(peer)
            patience_s = DOWN_S
        else:
            return Stall(link_subject(link.node))
        return Stall(
            subject=link_subject(link.node),
            cause=cause,
            name=f"the link to {link.node}",
            why=why,
            remedy=remedy,
            patience_s=patience_s,
            detail=link.why,
            waits=waits.text(),
            work=frozenset(waits.work),
            since=self._down_since[link.node],
        )

    async def _waits_by_peer(self) -> dict[str, _Waits]:
        """Describe what waits on each peer. Reports and copies do not count, nor does a notice that was copied."""
        unsent_notices = await run_in_thread(self._notices.count_unsent, self._thread)
        by_peer: defaultdict[str, _Waits] = defaultdict(_Waits)
        for queue in list(self._held.queues):
            count = queue.addresses.total()
            if count:
                newest = await run_in_thread(partial(self._held.newest_number, queue), self._thread)
                waits = by_peer[queue.peer]
                waits.counts["held message"] += count
                waits.work.add(f"held-{newest}")
        for unsent in unsent_notices:
            waits = by_peer[peer_for(self._router, unsent.target)]
            waits.counts["notice"] += unsent.total
            waits.work.add(f"notice-{unsent.newest_id}")
        for expected in (self._expected.open | self._expected.warned).values():
            waits = by_peer[peer_for(self._router, expected.address)]
            waits.counts[WorkKind.REPLY] += 1
            waits.work.add(f"question-{expected.at}")
        for peer, node in self._held.held_elsewhere():
            by_peer[peer].holders.append(node)
            by_peer[peer].work.add(node)
        return dict(by_peer)
