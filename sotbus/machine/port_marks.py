"""Marks that keep the users of one machine from offering the same port in their invitations.

Nothing listens on such a port until its user accepts an invitation in return, perhaps days later. A mark is an empty
folder that belongs to that user. It only orders the choice of a default port, so a lost or forged one blocks nothing.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from enum import IntEnum

FOLDER = "/var/tmp"
"""A folder that all users of a machine share, and that outlasts a reboot."""


class PortState(IntEnum):
    """The states of a port, in the order of preference."""

    OWN = 0
    UNMARKED = 1
    FOREIGN = 2


def read_state(port: int) -> PortState:
    try:
        owner = os.lstat(_path(port)).st_uid
    except OSError:
        return PortState.UNMARKED
    return PortState.OWN if owner == os.geteuid() else PortState.FOREIGN


def mark(port: int) -> None:
    """Mark a port for this user, unless it is marked already or the folder is unusable."""
    with suppress(OSError):
        os.mkdir(_path(port), 0o700)


def clear(ports: Iterable[int]) -> None:
    """Remove this user's marks from these ports."""
    for port in ports:
        if read_state(port) == PortState.OWN:
            with suppress(OSError):
                os.rmdir(_path(port))


def _path(port: int) -> str:
    return f"{FOLDER}/sotbus-port-{port}"
