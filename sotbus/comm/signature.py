"""Shows whether a mailbox has changed, without reading it."""

from __future__ import annotations

from typing import NamedTuple

from sotbus.comm.folder import fresh_stat


class Signature(NamedTuple):
    """What changes when a mailbox grows or is replaced."""

    device: int
    inode: int
    size: int
    changed_ns: int


def signature_of(path: str) -> Signature | None:
    """None if the file cannot be opened. It may block."""
    there = fresh_stat(path)
    return there and Signature(there.st_dev, there.st_ino, there.st_size, there.st_mtime_ns)
