"""Detects changes of registry.json without reading it, for long-running processes."""

from __future__ import annotations

import time

from sotbus.comm.folder import fresh_stat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.context import Context

    Signature = tuple[int, int, int, int, int] | None

RACY_S = 0.1
"""A registry younger than this, in seconds, may be written again within one tick of its time stamp."""


class RegistryFile:
    """Whether registry.json is still the file that it was."""

    def __init__(self, context: Context) -> None:
        self._path = context.folder.registry
        self._known: Signature = None

    def changed(self) -> bool:
        """Whether it may have changed since the last call."""
        before, self._known = self._known, self._look()
        return self._known is None or self._known != before

    def forget(self) -> None:
        """Answer "changed" the next time."""
        self._known = None

    def _look(self) -> Signature:
        now = fresh_stat(self._path)
        if now is None or abs(time.time() - now.st_mtime) < RACY_S:
            return None
        return now.st_dev, now.st_ino, now.st_size, now.st_mtime_ns, now.st_ctime_ns
