"""The keeper: a shell that starts the node again after a kill or a crash, where no systemd unit does (docs/setup.md).

It waits for the end of a pipe that only the node holds open, and then runs ``sotbus node --revive``. So it uses no CPU
time, and holds no code that an upgrade could outdate. A node that exits cleanly ends its keeper first.

The folder ``revivals`` has only empty files, whose mtimes are those of the last revivals. That works on a full disk.
"""

from __future__ import annotations

import os
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from sotbus.client.session import autostart
from sotbus.folder.folder import make_folders, remove_quietly
from sotbus.machine import installation
from sotbus.machine.runtime_folder import is_locked

if TYPE_CHECKING:
    from sotbus.client.session.client import Client

MAX_REVIVALS, PERIOD_S = 5, 900
"""The most revivals in a period. A site's reaper, or a lack of memory, would otherwise be fought for ever."""

NAME = "sotbus-keeper"

SCRIPT = 'r=$1; shift; read _; for s in 2 15 60 300 900; do sleep $s; [ -e "$r" ] || exit; "$@" && exit; done'
"""The keeper, whose arguments are the setup record and a command. That may fail at first, as during an upgrade."""


class Keeper:
    """A node's handle on its keeper.

    :param record: the path of the setup record.
    :param state: the folder of the start lock.
    """

    def __init__(self, record: str, state: str) -> None:
        self._command = ["/bin/sh", "-c", SCRIPT, NAME, record, *installation.command(), "node", "--revive"]
        self._process: subprocess.Popen[bytes] | None = None
        remove_quietly(given_up_marker(state))

    def start(self) -> None:
        """Start the keeper, unless it runs. *Errors*: OSError."""
        if self._process is None or self._process.poll() is not None:
            null = subprocess.DEVNULL
            self._process = subprocess.Popen(
                self._command, stdin=subprocess.PIPE, stdout=null, stderr=null, start_new_session=True
            )

    def dismiss(self) -> None:
        """End the keeper, so that the node stays down."""
        if self._process is not None:
            with self._process:
                self._process.kill()


def given_up_marker(state: str) -> str:
    """Return the path of the file that says that the keeper has reached its limit. The next node removes it."""
    return f"{state}/revivals/given-up"


def revive(client: Client) -> bool:
    """Start the node if it is wanted and within the limit. Return False if that should be tried again.

    *Errors*: SotbusError, OSError.
    """
    path = client.settings.setup_record or ""
    launch = autostart.read_record(path).get("node")
    if not (launch and client.settings.autostart_config) or autostart.is_stopped(path) or autostart.is_up(client):
        return True
    if is_locked(autostart.lock_path(launch)):  # another process is starting it, and may fail
        return False
    marker = Path(given_up_marker(launch["state"]))
    make_folders(str(marker.parent))
    slots = (marker.with_name(str(number)) for number in range(MAX_REVIVALS))
    free = next((slot for slot in slots if not _is_recent(slot)), None)
    (free or marker).touch(0o600)
    return free is None or autostart.ensure_node(client, autostart.START_S)


def _is_recent(path: Path) -> bool:
    with suppress(FileNotFoundError):
        return abs(time.time() - os.path.getmtime(path)) < PERIOD_S
    return False
