"""The environment variables that plugins need in the node: loading the saved values, and renewing those of a login.

An ssh agent's socket, a session bus or a Kerberos cache disappears with its login, and the node outlives that.
"""

from __future__ import annotations

import os
import re
import socket
import stat
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.config import variables
from sotbus.errors import SotbusError
from sotbus.machine import confinement, user_manager
from sotbus.machine.processes import environ_at_start
from sotbus.machine.threads import run_in_thread
from sotbus.machine.ticks import tick

if TYPE_CHECKING:
    from sotbus.state.log.log import EventLog

LOCATION = re.compile(r"(?:(?P<cache>FILE:|DIR::?)|unix:path=)?(?P<path>/[^,:;]*)(?:,guid=\w+)?")
"""A value that names one file: a path, the name of a Kerberos cache, or a D-Bus address."""

LOOK_S, SLOWEST_S = 5.0, 60.0
"""Seconds between checks. While a value stays expired, the interval doubles up to the second number."""

CALLER_WAIT_S = 0.5
"""Seconds for which a connection waits while its caller's values are examined. A path may be on a hung mount."""


def load_saved(record_path: str) -> None:
    """Put the saved variables into this process's environment. *Errors*: ConfigError.

    A value from the unit's own settings, or from the command that started the node, is kept. One that the systemd
    manager gives to every unit is not.
    """
    saved = variables.read(record_path)
    settings = {name.lower() for name in saved}
    present = {name: value for name, value in os.environ.items() if name.lower() in settings}
    common = _manager_values() if present else {}
    own = {name.lower() for name, value in present.items() if common.get(name) != value}
    for name in present:
        if name.lower() not in own:
            del os.environ[name]
    os.environ.update({name: value for name, value in saved.items() if name.lower() not in own})


class LoginVariables:
    """The variables that name a file. If the file is gone, a value from a newer login takes its place.

    The first value returns once its file does, as the socket of an agent that starts after the node.

    :param names: the variables that plugins need.
    """

    def __init__(self, names: Iterable[str], record_path: str, log: EventLog) -> None:
        self._first = {name: os.environ[name] for name in names if LOCATION.fullmatch(os.environ.get(name, ""))}
        self._record_path = record_path
        self._log = log
        self._has_expired = False
        self._thread = trio.CapacityLimiter(1)
        self._is_busy = False

    async def run(self) -> None:
        """Check the values periodically, until cancelled."""
        wait_s = LOOK_S
        while self._first:
            await tick(wait_s)
            await self.check()
            wait_s = min(2 * wait_s, SLOWEST_S) if self._has_expired else LOOK_S
        await trio.sleep_forever()

    async def check(self) -> None:
        """Replace expired values with the saved ones, or with those of the systemd manager."""
        if self._first:
            await self._renew(None, user_manager.QUERY_S + CALLER_WAIT_S)

    async def offer(self, pid: int) -> None:
        """Replace expired values with those of a client, unless it is in a sandbox or container."""
        if self._has_expired and pid:
            await self._renew(pid, CALLER_WAIT_S)

    async def _renew(self, pid: int | None, wait_s: float) -> None:
        def choose() -> tuple[dict[str, str], bool]:
            self._is_busy = True
            try:
                return self._choose(pid)
            finally:
                self._is_busy = False

        if self._is_busy:  # an earlier check is still running, and one thread on a hung mount is enough
            return
        with trio.move_on_after(wait_s), suppress(SotbusError):
            chosen, self._has_expired = await run_in_thread(choose, self._thread)
            for name, value in chosen.items():
                if os.environ.get(name) != value:
                    os.environ[name] = value
                    self._log.info("variable renewed", reason=f"{name} now names the file of another login")

    def _choose(self, pid: int | None) -> tuple[dict[str, str], bool]:
        """Return the usable value of each variable that has one, and whether any has none."""
        chosen = {}
        for name, first in self._first.items():
            if value := next(filter(_exists, (first, os.environ.get(name, ""))), None):
                chosen[name] = value
        if expired := self._first.keys() - chosen.keys():
            sources = [_caller_values(pid)] if pid else [variables.read(self._record_path), _manager_values()]
            for name in expired:
                if value := next(filter(_is_credential, (source.get(name, "") for source in sources)), None):
                    chosen[name] = value
        return chosen, len(chosen) < len(self._first)


def _manager_values() -> Mapping[str, str]:
    return user_manager.manager_environment() if os.environ.get("NOTIFY_SOCKET") else {}


def _caller_values(pid: int) -> Mapping[str, str]:
    is_elsewhere = confinement.difference(confinement.describe(os.getpid()), confinement.describe(pid))
    return {} if is_elsewhere else environ_at_start(pid)


def _exists(value: str) -> bool:
    """Check that a value names an existing file, and if that is a socket, that a process has it open."""
    if not (found := LOCATION.fullmatch(value)):
        return False
    try:
        if stat.S_ISSOCK(os.stat(found["path"]).st_mode):
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
                probe.connect(found["path"])  # a stream listener never sees this; it gives EPROTOTYPE
    except (FileNotFoundError, ConnectionRefusedError):
        return False
    except OSError:
        pass
    return True


def _is_credential(value: str) -> bool:
    """Check that a value names the user's own socket or Kerberos cache. Another file could hold code or settings."""
    if not ((found := LOCATION.fullmatch(value)) and _exists(value)):
        return False
    try:
        file = os.stat(found["path"])
    except OSError:
        return False
    return file.st_uid == os.geteuid() and bool(found["cache"] or stat.S_ISSOCK(file.st_mode))
