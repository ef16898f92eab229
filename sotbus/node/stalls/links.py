"""The stalls of links: one needs a login, or is down, while something waits on it."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.address import parse
from sotbus.errors import SotbusError
from sotbus.machine.network import is_online
from sotbus.node.peers.status import link_statuses
from sotbus.node.stalls.stall import DOWN_S, LOGIN_S, Stall
from sotbus.node.stalls.wording import REPLY, list_counts
from sotbus.runtime.threads import run_in_thread

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.node.expect.table import ExpectationTable
    from sotbus.node.notices import Notices
    from sotbus.node.send.held import HeldMail
    from sotbus.node.send.routing import Router
    from sotbus.wire.results import LinkStatus

LINK_LOGIN, LINK_DOWN = "link-login", "link-down"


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
        if (parsed := parse(address)).node and (far := router.nodes.explicit(parsed)) is not None:
            return far.node
    return ""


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
        links = self._router.links
        down = [name for name in links.peers if not links.up.get(name) or name in links.names.problems]
        self._down_since = {name: self._down_since.get(name) or self._clock() for name in down}
        found = {name: Stall(link_subject(name)) for name in down}
        if down and (waits := await self._waits()).keys() & found.keys():
            is_online = await run_in_thread(self._is_online, self._thread)
            pool = await run_in_thread(self._list_pool, self._thread) if links.awaits_peers else ()
            for link in link_statuses(links):
                if link.node in found and link.node in waits and not link.up:
                    found[link.node] = self._stall(link, waits[link.node], pool, is_online=is_online)
        return list(found.values())

    def _stall(self, link: LinkStatus, waits: _Waits, pool: Collection[str], *, is_online: bool) -> Stall:
        peer = self._router.links.peers.get(link.node)
        if link.hint:
            cause, why, patience_s = LINK_LOGIN, "stays down until you log in or act", LOGIN_S
        elif is_online and peer is not None and (peer.view or peer.host in pool):
            cause, why, patience_s = LINK_DOWN, "is down", DOWN_S
        else:
            return Stall(link_subject(link.node))
        return Stall(
            link_subject(link.node),
            cause,
            f"the link to {link.node}",
            why,
            link.hint or f"check that {link.node} and its node are running; 'sotbus peers' shows the link",
            patience_s,
            detail=link.why,
            waits=waits.text(),
            work=frozenset(waits.work),
            since=self._down_since[link.node],
        )

    async def _waits(self) -> dict[str, _Waits]:
        """Describe what waits on each peer. Reports and copies do not count, nor does a notice that was copied."""
        notices = await run_in_thread(self._notices.count_unsent, self._thread)
        found: defaultdict[str, _Waits] = defaultdict(_Waits)
        for queue in list(self._held.queues):
            if count := queue.addresses.total():
                newest = await run_in_thread(partial(self._held.newest_number, queue), self._thread)
                waits = found[queue.peer]
                waits.counts["held message"] += count
                waits.work.add(f"held-{newest}")
        for address, count, newest in notices:
            waits = found[peer_for(self._router, address)]
            waits.counts["notice"] += count
            waits.work.add(f"notice-{newest}")
        for expected in (self._expected.open | self._expected.warned).values():
            waits = found[peer_for(self._router, expected.address)]
            waits.counts[REPLY] += 1
            waits.work.add(f"question-{expected.at}")
        for peer, node in self._held.held_elsewhere():
            found[peer].holders.append(node)
            found[peer].work.add(node)
        return dict(found)
