"""The task with which a node follows the hosts that join and leave its login pool.

It polls, because a network file system does not report another host's changes.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.config import loader
from sotbus.config.pool import cards_folder, members
from sotbus.errors import SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.plugin.defaults import shared_files
from sotbus.state.tasks import TaskStep

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.links.reloading import Reloading
    from sotbus.state.config import Setup
    from sotbus.state.log.log import EventLog

POLL_S = 1.0
"""Seconds between looks at the pool's folder: about the time that a new host's node takes to start."""

RETRY_S = 10.0
"""Seconds to wait after a look has failed."""

MISSES = 3
"""How many looks in a row must miss this host's card. On NFS, a name vanishes briefly while its file is replaced."""


class PoolFollower:
    """The task that keeps the peers file in step with the pool's cards.

    :param stop: stops the node. It is called if another host has removed this host's setup.
    """

    def __init__(self, setup: Setup, log: EventLog, reloading: Reloading, stop: Callable[[], None]) -> None:
        self._setup = setup
        self._log = log
        self._reloading = reloading
        self._stop = stop
        self._folder = loader.config_folder(setup.environ)
        self._host = setup.box.declared_host
        self._thread = trio.CapacityLimiter(1)

    async def run(self) -> None:
        """Follow the pool until this host has left it, and then wait until cancelled."""
        seen, misses = None, 0
        while self._setup.in_pool and misses < MISSES:
            with TaskStep("login pool", SotbusError, OSError):
                try:
                    now = await run_in_thread(self._look, self._thread)
                    misses = 0 if now else misses + 1
                    if now and now != seen:
                        await self._trust_members()
                        seen = now
                except (SotbusError, OSError) as error:
                    self._log.warning("pool not read", path=cards_folder(self._folder), error=str(error))
                    await trio.sleep(RETRY_S)
                    raise
            await trio.sleep(POLL_S)
        if misses:
            record = loader.setup_record(self._setup.environ, self._host)
            is_set_up = await run_in_thread(lambda: os.path.lexists(record), self._thread)
            self._log.info("left the pool", node=self._setup.name)
            if is_set_up:
                with suppress(SotbusError):  # it is logged
                    await self._reloading.enforce()
            else:
                self._stop()
        await trio.sleep_forever()

    def _look(self) -> tuple[int, list[str]] | None:
        """Return a value that changes with any card, or None if this host has no card."""
        hosts = members(self._folder)
        return (os.stat(cards_folder(self._folder)).st_mtime_ns, hosts) if self._host in hosts else None

    async def _trust_members(self) -> None:
        """Copy the cards and reload. An unusable card does not keep the others from being used."""

        def copy() -> None:
            from sotbus.config.pool_cards import trust_members  # a node outside a pool needs no TOML writer

            trust_members(shared_files, self._folder, self._host)

        try:
            await run_in_thread(copy, self._thread)
        finally:
            self._reloading.request()
