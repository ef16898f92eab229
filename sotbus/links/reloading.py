"""The reloading of a running node's peers file, after SIGHUP or for a command that has edited it."""

from __future__ import annotations

import math
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.config.roaming import marked_names
from sotbus.errors import ConfigError, SotbusError
from sotbus.machine.files import is_there
from sotbus.machine.threads import run_in_thread
from sotbus.state.tasks import TaskStep

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.config.peers import Peer
    from sotbus.links.links import Links
    from sotbus.state.config import Setup
    from sotbus.state.log.log import EventLog
    from sotbus.state.process import Notifier

RELOAD_S = 10.0
"""Timeout for reading the peers file and the deliveries' own files, such as a key file, in seconds."""


class Reloading:
    """The part that applies the peers file, the key file and ``[link]`` to the running node, whole or not at all.

    :param log: its file is reopened at each request, for log rotation.
    :param done: called after each reload.

    ``applied_at`` is the Unix time at which the last successful reload began, or 0.
    """

    def __init__(
        self, setup: Setup, links: Links, log: EventLog, notifier: Notifier, done: Callable[[], object]
    ) -> None:
        self.applied_at = 0.0
        self._wanted = trio.Event()
        self._setup = setup
        self._links = links
        self._log = log
        self._notifier = notifier
        self._done = done
        self._thread = trio.CapacityLimiter(1)
        self._turn = trio.Lock()

    def request(self) -> None:
        """Have :meth:`run` reload. A missing peers file then changes nothing, since its mount may be away."""
        self._wanted.set()

    async def run(self) -> None:
        """Reload until cancelled; a request that comes during a reload causes one more after it."""
        await self._catch_up()
        while True:
            await self._wanted.wait()
            self._wanted = trio.Event()
            self._log.reopen()
            await self._notifier.tell(self._notifier.reloading)
            with TaskStep("peers file", every_s=math.inf), suppress(SotbusError):  # it is logged
                await self._reload(needs_file=True)
            await self._notifier.tell(self._notifier.ready)

    async def enforce(self) -> None:
        """Reload, and wait for the requests that began under former rights. A missing peers file has no peers.

        *Errors*: SotbusError: nothing has changed.
        """
        await self._reload(needs_file=False)
        await self._links.in_progress.wait_for_outdated()

    async def _catch_up(self) -> None:
        """Apply an edit that was made while the node started, when its command found no node to tell."""
        with trio.move_on_after(RELOAD_S), suppress(SotbusError, OSError):
            if await run_in_thread(self._read_peers, self._thread) != tuple(self._links.peers.values()):
                await self._reload(needs_file=False)

    async def _reload(self, *, needs_file: bool) -> None:
        """Apply the files, and log the result. *Errors*: SotbusError. *Cancellation*: nothing has changed."""
        path = self._setup.peers_path
        async with self._turn:
            begun = time.time()
            had = len(self._links.peers)
            try:
                await self._apply(needs_file)
            except SotbusError as error:
                self._log.error("not reloaded", error=str(error), config=path)
                raise
            self.applied_at = begun
            if had and not self._links.peers:
                self._log.warning("every link was cut", reason="the peers file has no entries", count=had, config=path)
            self._log.info("reloaded", peers=len(self._links.peers), config=path)
            self._done()

    async def _apply(self, needs_file: bool) -> None:
        try:
            with trio.fail_after(RELOAD_S):
                peers, updates = await run_in_thread(partial(self._read, needs_file), self._thread)
        except trio.TooSlowError:
            raise ConfigError(f"timed out after {RELOAD_S:g}s reading the peers file or a key file") from None
        except OSError as error:
            raise ConfigError(str(error)) from error
        for update in updates:
            update()
        self._links.replace(peers)

    def _read(self, needs_file: bool) -> tuple[tuple[Peer, ...], list[Callable[[], None]]]:
        """Read the peers file. Return the peers, and for each link plugin a function that applies the new settings.

        This runs in a worker thread.

        *Errors*: SotbusError, OSError.
        """
        setup = self._setup
        if needs_file and self._links.peers and not is_there(setup.peers_path):
            raise ConfigError(
                f"{setup.peers_path} is missing; keeping the current peers",
                hint="to remove all peers, create an empty file at that path",
            )
        peers = self._read_peers()
        facts = setup.facts(peers)
        setup.plugins.check_carriers(facts, self._links.deliveries)
        over_links = [
            (name, delivery) for name, delivery in self._links.deliveries.items() if hasattr(delivery, "prepare")
        ]
        return peers, [delivery.prepare(setup.plugins.facts_for(facts, name)) for name, delivery in over_links]

    def _read_peers(self) -> tuple[Peer, ...]:
        grants, roaming = self._read_link_table()
        return self._setup.read_peers(grants, roaming)

    def _read_link_table(self) -> tuple[dict[str, str], Collection[str]]:
        """Read ``[link] all_boxes`` and ``roaming`` again. An invalid config keeps both, and delays no removal."""
        try:
            config = self._setup.config.reread()
        except ConfigError:
            peers = self._links.peers.values()
            return {peer.name: peer.public_key for peer in peers if peer.all_boxes}, marked_names(peers)
        return config.all_boxes or {}, config.roaming or ()
