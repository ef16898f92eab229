"""The folder ``jobs`` in the node's state folder, which holds the files of the commands that ``sotbus run`` started."""

from __future__ import annotations

import os
import signal
from typing import NamedTuple

from sotbus.errors import FolderError
from sotbus.machine.files import error_reason

SNAPSHOT = signal.SIGURG
"""The signal that makes a supervisor write its command's output so far to the status file, and ring the bell.

A process ignores it by default, so it does not harm a supervisor that has no handler for it.
"""


class JobFolder(NamedTuple):
    """The paths of each job's log and status file, and of the bell (see :mod:`sotbus.bus.jobs.supervisor`).

    :param state: the node's state folder.
    """

    state: str

    @property
    def root(self) -> str:
        return f"{self.state}/jobs"

    @property
    def bell(self) -> str:
        return f"{self.root}/bell"

    def log(self, job_id: int) -> str:
        return f"{self.root}/{job_id}.log"

    def status(self, job_id: int) -> str:
        return f"{self.root}/{job_id}.json"

    def ids(self) -> set[int]:
        """Return the ID of each job that has a file here. *Errors*: FolderError."""
        try:
            stems = (name.partition(".")[0] for name in os.listdir(self.root))
        except FileNotFoundError:
            return set()
        except OSError as error:
            raise FolderError(f"cannot list {self.root}: {error_reason(error)}") from error
        return {int(stem) for stem in stems if stem.isascii() and stem.isdigit() and len(stem) < 16}
