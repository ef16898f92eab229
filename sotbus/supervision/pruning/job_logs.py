"""The search for the files that ended jobs leave in the node's state folder. No log is ever read."""

from __future__ import annotations

import fcntl
import os
import stat
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from sotbus.supervision.pruning.leftovers import LeftoverKind
from sotbus.wire.notices import NoticeState

if TYPE_CHECKING:
    from sotbus.bus.jobs.folder import JobFolder
    from sotbus.supervision.jobs.table import JobTable
    from sotbus.supervision.notices import Notices


class OldJobFile(NamedTuple):
    """A file of an ended job. ``is_unread`` is true for a log whose job has a notice that nobody has read yet."""

    kind: LeftoverKind
    path: str
    is_unread: bool = False


class JobLogs:
    """The logs of the commands that ``sotbus run`` started. Its methods block on the disk."""

    def __init__(self, folder: JobFolder, table: JobTable, notices: Notices) -> None:
        self._folder = folder
        self._table = table
        self._notices = notices

    def old_files(self, before_s: float) -> list[OldJobFile]:
        """Return the files of the jobs that ended, and last wrote output, before ``before_s`` (Unix time).

        *Errors*: SotbusError, OSError.
        """
        folder = self._folder
        stored = folder.ids()  # first, so that the table knows every job that has a file
        jobs = {job.id: job for job in self._table.page(0, -1)} if stored else {}
        old = [number for number in sorted(stored) if number not in jobs or 0 < jobs[number].ended < before_s]
        notices = self._notices.find([jobs[number].notice for number in old if number in jobs])
        unread = {
            job.id
            for job in jobs.values()
            if (sent := notices.get(job.notice)) and sent.state not in (NoticeState.READ, NoticeState.SENT)
        }
        found = []
        for number in old:
            log, status = folder.log(number), folder.status(number)
            # In this order, because a supervisor writes the status file before it releases the lock.
            if _is_locked(log) or os.path.lexists(status):
                continue
            files = (
                OldJobFile(LeftoverKind.JOB_LOGS, log, number in unread),
                OldJobFile(LeftoverKind.TEMPORARY_FILES, f"{status}.new"),
            )
            found += [file for file in files if _is_old(file.path, before_s)]
        return found


def _is_locked(log: str) -> bool:
    """Check whether any process can still write to a log: the supervisor, the command, or a child that outlived it.

    They all share one lock, which is never taken again once it is free. *Errors*: OSError.
    """
    with suppress(FileNotFoundError):
        if stat.S_ISREG(os.lstat(log).st_mode):
            descriptor = os.open(log, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
            finally:
                os.close(descriptor)
    return False


def _is_old(path: str, before_s: float) -> bool:
    try:
        found = os.lstat(path)
    except FileNotFoundError:
        return False
    return stat.S_ISREG(found.st_mode) and found.st_mtime < before_s
