"""What went wrong in hooks: a line on standard error, and in ``state/hooks.log`` of the comm folder.

No node needs to run for a hook, and a harness shows its standard error to nobody.
"""

from __future__ import annotations

import os
import time

from sotbus.comm.folder import make_folders, open_regular
from sotbus.wire.message import shown, stamp

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.folder import Folder

LEAF = "hooks.log"

MAX_BYTES = 256 << 10
"""A longer log begins again."""


class HookLog:
    """The log of one call. ``folder`` is set once it is known. Nothing here raises.

    :param title: the event and the harness, for the log's lines.
    """

    def __init__(self, title: str) -> None:
        self._title = title
        self.folder: Folder | None = None
        self.prints = True
        """False for a watcher, whose standard error becomes part of the wake."""

    def __call__(self, text: str) -> None:
        text = shown(text)
        try:
            if self.prints:
                os.write(2, f"sotbus hook: {text}\n".encode("utf-8", "backslashreplace"))
        except OSError:
            pass  # the harness has closed it
        if self.folder is None or not os.path.isdir(self.folder.root):
            return
        try:
            make_folders(self.folder.state)
            fd = open_regular(f"{self.folder.state}/{LEAF}", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
            try:
                if os.fstat(fd).st_size > MAX_BYTES:
                    os.ftruncate(fd, 0)
                os.write(fd, f"{stamp(time.time())} {self._title}: {text}\n".encode("utf-8", "backslashreplace"))
            finally:
                os.close(fd)
        except OSError:
            return
