"""The reloading of a running node's peers file, in the background."""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING

import trio

from sotbus.config.roaming import marked_names
from sotbus.errors import ConfigError, SotbusError
from sotbus.files import is_there
from sotbus.node.tasks import Step
from sotbus.runtime.threads import run_in_thread

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.config.peers import Peer
    from sotbus.node.config import Setup
    from sotbus.node.log.log import EventLog
    from sotbus.node.peers.links import Links
    from sotbus.node.process import Notifier

RELOAD_S = 10.0
"""Timeout for reading the peers file and the deliveries' own files, such as a key file, in seconds."""


class Reloading:
    """The task that reloads the peers file whenever the ``wanted`` event is set.

    :param log: its file is reopened at each reload, for log rotation.
    :param done: called after each reload.

    ``applied_at`` is the Unix time at which the last successful reload began, or 0.
    """

    def __init__(
        self, setup: Setup, links: Links, log: EventLog, notifier: Notifier, done: Callable[[], object]
    ) -> None:
        self.wanted = trio.Event()
        self.applied_at = 0.0
        self._setup = setup
        self._links = links
        self._log = log
        self._notifier = notifier
        self._done = done
        self._thread = trio.CapacityLimiter(1)

    def request(self) -> None:
        self.wanted.set()

    async def run(self) -> None:
        """Reload until cancelled; a request that comes during a reload causes one more after it."""
        while True:
            await self.wanted.wait()
            self.wanted = trio.Event()
            self._log.reopen()
            await self._notifier.tell(self._notifier.reloading)
            with Step("peers file", every_s=math.inf):
                await self.reload()
            self._done()
            await self._notifier.tell(self._notifier.ready)

    async def reload(self) -> None:
        """Read and apply the peers file. If it is unusable, log the error.

        *Cancellation*: nothing has changed.
        """
        path, begun = self._setup.peers_path, time.time()
        try:
            with trio.fail_after(RELOAD_S):
                peers, updates = await run_in_thread(self._read, self._thread)
            had = len(self._links.peers)
            for update in updates:
                update()
            self._links.replace(peers)
        except trio.TooSlowError:
            text = f"timed out after {RELOAD_S:g}s reading the peers file or a key file"
            self._log.error("not reloaded", error=text, config=path)
        except (SotbusError, OSError) as error:
            self._log.error("not reloaded", error=str(error), config=path)
        else:
            self.applied_at = begun
            if had and not peers:
                self._log.warning("every link was cut", reason="the peers file has no entries", count=had, config=path)
            self._log.info("reloaded", peers=len(peers), config=path)

    def _read(self) -> tuple[tuple[Peer, ...], list[Callable[[], None]]]:
        """Read the peers file. Return the peers, and for each link plugin a function that applies the new settings.

        This runs in a worker thread.

        *Errors*: SotbusError, OSError.
        """
        setup = self._setup
        if self._links.peers and not is_there(setup.peers_path):
            raise ConfigError(
                f"{setup.peers_path} is missing; keeping the current peers",
                hint="to remove all peers, create an empty file at that path",
            )
        grants, roaming = self._read_link_table()
        peers = setup.read_peers(grants, roaming)
        facts = setup.facts(peers)
        setup.plugins.check_carriers(facts, self._links.deliveries)
        over_links = [
            (name, delivery) for name, delivery in self._links.deliveries.items() if hasattr(delivery, "prepare")
        ]
        return peers, [delivery.prepare(setup.plugins.facts_for(facts, name)) for name, delivery in over_links]

    def _read_link_table(self) -> tuple[dict[str, str], Collection[str]]:
        """Read ``[link] all_boxes`` and ``roaming`` again. An invalid config keeps both, and delays no removal."""
        try:
            config = self._setup.config.reread()
        except ConfigError:
            peers = self._links.peers.values()
            return {peer.name: peer.public_key for peer in peers if peer.all_boxes}, marked_names(peers)
        return config.all_boxes or {}, config.roaming or ()
