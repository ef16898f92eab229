"""The marks that keep ``systemd-tmpfiles`` from deleting a state folder in ``/var/tmp``, even while no node runs.

It spares a file that has the sticky bit. On a folder the bit means nothing to it: it cleans the folder, and removes it
once it is empty. There the bit tells sotbus to mark each new file (:func:`sotbus.machine.files.inherit_sticky`).

All marking is best effort, since some file systems and platforms refuse the bit.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress

from sotbus.client.served_folder import is_same_folder
from sotbus.machine.files import inherit_sticky, open_regular

PLACEHOLDER = ".keep"


def mark_state(state: str, comm_home: str) -> None:
    """Set the sticky bit on the state folder and on everything in it. This blocks.

    A comm folder there is left out, because the sot-comm specification fixes its modes.
    """
    for folder, subfolders, names in os.walk(state):
        if is_same_folder(folder, comm_home):
            subfolders.clear()
            continue
        _mark(f"{folder}/.")  # the state folder may be a symbolic link
        for name in names:
            _mark(f"{folder}/{name}")


def mark_database(path: str) -> None:
    """Mark the files of an open SQLite database, which creates its write-ahead log anew and without the bit."""
    for ending in ("", "-wal", "-shm"):
        inherit_sticky(path + ending)


def keep_folder(path: str) -> None:
    """Keep a marked folder from becoming empty. A watch or a container's mount would not follow a recreated one."""
    with suppress(OSError):
        os.close(open_regular(f"{path}/{PLACEHOLDER}", os.O_WRONLY | os.O_CREAT))


def _mark(path: str) -> None:
    with suppress(OSError):
        mode = os.lstat(path).st_mode
        if not mode & stat.S_ISVTX and not stat.S_ISLNK(mode):
            os.chmod(path, stat.S_IMODE(mode) | stat.S_ISVTX)
