"""Choose a local folder for the node's state when the home folder is on a network mount."""

from __future__ import annotations

import os

from sotbus.errors import ConfigError
from sotbus.machine import file_systems
from sotbus.machine.mounts import mount_of

USER_FOLDERS = ("/var/lib/sotbus", "/local", "/localhome", "/var/local")
"""Where administrators usually give each user a folder on the local disk."""

FALLBACK = "/var/tmp"
"""Survives a reboot (FHS 5.15), but some systems delete its old files."""


def propose(user: str, mountinfo: str | None) -> str:
    """*Errors*: ConfigError if there is no such folder."""
    uid = os.geteuid()
    own = [path for base in USER_FOLDERS if os.path.isdir(path := f"{base}/{user}") and os.stat(path).st_uid == uid]
    for path in (*(f"{folder}/sotbus-state" for folder in own), f"{FALLBACK}/sotbus-state-{uid}"):
        if os.access(os.path.dirname(path), os.W_OK) and is_durable(path, mountinfo) and not os.path.islink(path):
            return path
    raise ConfigError(
        "the home folder is on a network mount, and no local disk has a place for the node's state",
        hint="name a folder: sotbus setup --state DIR",
    )


def is_durable(path: str, mountinfo: str | None) -> bool:
    """Whether a path is neither on a network mount nor in memory."""
    kind = file_systems.of_mount(mount_of(os.path.realpath(path), mountinfo or ""))
    return not (kind.network or kind.volatile)
