"""The hooks' error log, written to standard error and to ``state/hooks.log`` in the comm folder.

Hooks need their own file because they run without a node, and a harness does not show their standard error.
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
"""Size above which the log file is emptied before the next write."""


class HookLog:
    """The error log of one hook call; call it to log a line. It never raises.

    Lines are written to the file only after ``folder`` has been set.

    :param title: the event and the harness, which prefix each line in the file.
    """

    def __init__(self, title: str) -> None:
        self._title = title
        self.folder: Folder | None = None
        self.prints = True
        """Whether to write to standard error too. False for a watcher, whose standard error the woken agent reads."""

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
