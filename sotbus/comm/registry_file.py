"""registry.json as a file: read whole, replaced by a synced one, and whether it has changed since."""

from __future__ import annotations

import os
import time

from sotbus.comm.folder import create_file, open_regular, refresh_folder, remove_quietly, write_whole
from sotbus.files import sync_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.client import Client

    Signature = tuple[int, int, int, int, int] | None

RACY_S = 0.1
"""A registry younger than this, in seconds, may be written again within one tick of its time stamp."""


class RegistryFile:
    """Whether registry.json is still the file that it was."""

    def __init__(self, client: Client) -> None:
        self._path = client.folder.registry
        self._known: Signature = None

    def changed(self) -> bool:
        """Whether it may have changed since the last call.

        The file is opened, since an NFS client asks the server about it at an open (nfs(5)).
        """
        before, self._known = self._known, self._look()
        return self._known is None or self._known != before

    def forget(self) -> None:
        """Answer "changed" the next time."""
        self._known = None

    def _look(self) -> Signature:
        refresh_folder(os.path.dirname(self._path))
        try:
            fd = open_regular(self._path)
        except OSError:
            return None
        try:
            now = os.fstat(fd)
        finally:
            os.close(fd)
        if abs(time.time() - now.st_mtime) < RACY_S:
            return None
        return now.st_dev, now.st_ino, now.st_size, now.st_mtime_ns, now.st_ctime_ns


def rename_checked(temp: str, path: str) -> None:
    """Rename; an error does not count where ``path`` is the new file by then (a retransmission on NFS).

    *Errors*: OSError.
    """
    inode = os.lstat(temp).st_ino
    try:
        os.rename(temp, path)
    except OSError:
        refresh_folder(os.path.dirname(path))
        if os.path.lexists(temp) or os.lstat(path).st_ino != inode:
            raise


def read_file(path: str) -> bytes:
    """A file's bytes through a new descriptor. *Errors*: OSError."""
    fd = open_regular(path)
    try:
        parts = []
        while part := os.read(fd, 1 << 20):
            parts.append(part)
        return b"".join(parts)
    finally:
        os.close(fd)


def write_synced(path: str, data: bytes) -> None:
    """Write a new private file in the place of another one or a link, and sync it.

    *Errors*: OSError; the file is removed then.
    """
    remove_quietly(path)
    fd = create_file(path)
    try:
        try:
            write_whole(fd, data)
            sync_file(fd)
        finally:
            os.close(fd)
    except BaseException:
        remove_quietly(path)
        raise
