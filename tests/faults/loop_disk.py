"""A file system on a loop device, whose power a test cuts."""

import fcntl
import os
import struct
import subprocess
from dataclasses import dataclass
from pathlib import Path

FS_IOC_SHUTDOWN = 0x8004587D
"""The ioctl that stops ext4 or XFS at once. XFS calls it ``XFS_IOC_GOINGDOWN``."""

NOLOGFLUSH = 2
"""Its flag to write neither cached data nor the journal."""


@dataclass
class LoopDisk:
    kind: str
    image: Path
    mount: Path

    def sync(self):
        subprocess.run(["sync", "--file-system", self.mount], check=True)

    def commit_journal(self):
        """Make all renames durable, but no other file's data, as any program's fsync does."""
        with open(self.mount / "bystander", "ab", buffering=0) as file:
            file.write(b"x")
            os.fsync(file.fileno())

    def cut_power(self):
        """Lose all that is not on the disk, and mount it again. No process may be using it."""
        fd = os.open(self.mount, os.O_RDONLY)
        try:
            fcntl.ioctl(fd, FS_IOC_SHUTDOWN, struct.pack("I", NOLOGFLUSH))
        finally:
            os.close(fd)
        subprocess.run(["umount", self.mount], check=True)
        self._mount_copy()

    def _mount_copy(self):
        """Mount a copy of the image, because another test's mount namespace may keep the stopped file system alive."""
        copy = self.image.with_suffix(".copy")
        subprocess.run(["cp", "--sparse=always", self.image, copy], check=True)
        copy.replace(self.image)
        options = "loop,nouuid" if self.kind == "xfs" else "loop"
        subprocess.run(["mount", "-o", options, self.image, self.mount], check=True)
