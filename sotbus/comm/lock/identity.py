"""An import path of release 0.1.0, kept for compatibility."""

from sotbus.comm.lock.managers import NONE, fresh_read_doubt, identity_of
from sotbus.machine.box import Box
from sotbus.machine.mounts import Mount

__all__ = ["NONE", "fresh_read_doubt", "identity_of"]


def folder_mount(folder: str, box: Box) -> Mount | None:
    return box.mount_of(folder)
