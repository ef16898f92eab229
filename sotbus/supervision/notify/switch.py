"""The choice of a node's notifiers, which follows ``sotbus notify --add`` and ``--remove`` while the node runs.

Those commands also change the settings of the other hosts that share the home folder, whose nodes they can neither
signal nor restart. So a node polls for that one plugin, and for the saved values of its variables.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.config import loader, variables
from sotbus.errors import SotbusError
from sotbus.folder.folder import refresh_folder
from sotbus.machine.files import file_version
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import tick
from sotbus.plugin.manager import Plugins

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.state.config import Setup
    from sotbus.state.log.log import EventLog
    from sotbus.supervision.notify.notifications import NamedWakers, Notifications

NOTIFY_PLUGIN = "apprise"
"""The plugin that ``sotbus notify --add`` enables."""

POLL_S = 10.0
"""Seconds between looks at the settings. A network file system does not report another host's changes."""

LOOK_S = 1.5
"""Seconds that a report waits for the files, whose mount may hang."""

CONFIRM_S = 0.2
"""Seconds before a second look confirms a removal. On NFS, a name vanishes briefly while its file is replaced."""


class NotifierSwitch:
    """The source of a node's current notifiers. The constructor blocks.

    :param wakers: the plugins' notifiers at the node's start.
    :param fallback: the notifiers to use while no plugin has one.
    """

    def __init__(self, setup: Setup, wakers: NamedWakers, fallback: NamedWakers, log: EventLog) -> None:
        self._setup = setup
        self._wakers = wakers
        self._fallback = fallback
        self._log = log
        self._thread = trio.CapacityLimiter(1)
        self._is_busy = False
        self._is_enabled = NOTIFY_PLUGIN in setup.config.plugins
        self._record = loader.setup_record(setup.environ, setup.box.declared_host)
        self._seen: object = None
        self._error = ""
        self._saved: dict[str, str] = {}
        with suppress(SotbusError):  # the node's start has reported it
            self._saved = variables.read(self._record)

    @property
    def wakers(self) -> NamedWakers:
        return self._wakers or self._fallback

    async def run(self, notifications: Notifications) -> None:
        """Keep the notifiers in step with the settings, until cancelled."""
        while True:
            await tick(POLL_S)
            notifications.use(await self.look())

    async def look(self) -> NamedWakers:
        """Read the settings if they have changed, and return the notifiers. Invalid settings change nothing."""

        def follow() -> None:
            if self._is_busy:  # one thread on a hung mount is enough
                return
            self._is_busy = True
            try:
                self._follow()
            finally:
                self._is_busy = False

        with trio.move_on_after(LOOK_S):
            try:
                await run_in_thread(follow, self._thread)
            except (SotbusError, OSError) as error:
                if str(error) != self._error:
                    self._error = str(error)
                    self._log.info("notifiers kept", error=self._error)
        return self.wakers

    def _follow(self) -> None:
        config = self._setup.config
        refresh_folder(os.path.dirname(config.own_path or self._record))
        files = (config.own_path, config.common_path, *config.paths, variables.variables_file(self._record))
        versions = list(map(file_version, files))
        if versions == self._seen:
            return
        config = config.reread()
        if self._is_enabled and NOTIFY_PLUGIN not in config.plugins:
            time.sleep(CONFIRM_S)
            config = config.reread()
        if NOTIFY_PLUGIN in config.plugins:
            plugins = Plugins.load([NOTIFY_PLUGIN], self._setup.faults)
            self._take_variables(plugins.variables())
            if not self._is_enabled:
                plugins.require_settings(config)
                self._setup.plugins.settings.update(plugins.settings)  # later edits are compared with these
                self._wakers = [*self._wakers, *plugins.wakers(self._setup.facts())]
        else:
            self._wakers = [(name, waker) for name, waker in self._wakers if name != NOTIFY_PLUGIN]
        self._is_enabled, self._seen, self._error = NOTIFY_PLUGIN in config.plugins, versions, ""

    def _take_variables(self, names: Iterable[str]) -> None:
        """Apply changes of the saved values. A value from elsewhere, such as the unit's own settings, is kept."""
        before, self._saved = self._saved, variables.read(self._record)
        for name in names:
            if os.environ.get(name) != before.get(name):
                continue
            if name in self._saved:
                os.environ[name] = self._saved[name]
            else:
                os.environ.pop(name, None)
