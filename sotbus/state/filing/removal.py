"""Removal of whole mailboxes while other processes may be sending to them or reading them.

A cursor file, which stores the read position, must never outlive its mailbox: it would hide the first lines of a new
mailbox with the same name. So the cursor file is first renamed to a name that readers ignore, and the rename is synced.
Only then are the files deleted. If the process is killed in between, a reader sees the old messages as unread again,
and the next removal deletes the remaining files.
"""

from __future__ import annotations

import os
import shutil
import stat
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.errors import SotbusError
from sotbus.folder.folder import close_quietly, sync_folder
from sotbus.folder.lock import flock
from sotbus.folder.mailbox import cursor, owner, shown_replies, streamed, withdrawals
from sotbus.folder.mailbox.reader import read_marks, take_snapshot
from sotbus.folder.mailbox.results import ResultFolder
from sotbus.machine.files import error_reason
from sotbus.plugin.defaults import shared_files

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from sotbus.folder.folder import Folder
    from sotbus.folder.protocols import LockManager

PRUNED = ".pruned"
"""The suffix added to a cursor (read position) file while its mailbox is being removed."""

SUFFIXES = (".jsonl", ".lock", ".cursor", f".cursor{PRUNED}", shown_replies.SUFFIX)


@dataclass
class MailboxFiles:
    """The state of a mailbox's files. Times are seconds since the epoch, or 0 if the file does not exist.

    :param files: the existing files and folders, in the order of removal.
    :param unread: the number of unread messages, and of requests whose replies their service has not sent.
    :param problem: why the mailbox cannot be examined or locked, or ``""``.
    """

    key: str
    files: list[str]
    written_at: float = 0
    read_at: float = 0
    unread: int = 0
    problem: str = ""


def keys_in(folder: Folder) -> Iterator[str]:
    """Yield the mailbox key of each inbox, lock and cursor file; keys may repeat. *Errors*: OSError."""
    with suppress(FileNotFoundError), os.scandir(folder.inboxes) as entries:
        for entry in entries:
            for suffix in SUFFIXES:
                if entry.name.endswith(suffix):
                    yield entry.name.removesuffix(suffix)


def examine(folder: Folder, key: str, lock: LockManager | None, held: ExitStack) -> MailboxFiles:
    """Inspect a mailbox before removal: list its files, read their times and count its unread messages.

    :param lock: the lock manager, or None for a dry run, which locks nothing. The mailbox's lock is taken without
        waiting, and is kept until ``held`` closes.
    """
    inbox, position = folder.inbox(key), folder.cursor(key)
    beside = (
        cursor.hint_path(folder, key),
        shown_replies.marks_path(folder, key),
        folder.served_record(key),
        streamed.position_path(folder, key),
        withdrawals.marks_folder(folder, key),
        owner.owner_path(folder, key),
    )
    results = ResultFolder(folder, key)
    paths = (inbox, position, position + PRUNED, *beside, results.path, folder.inbox_lock(key))
    found = MailboxFiles(key, [path for path in paths if os.path.lexists(path)])
    try:
        if lock is not None and found.files:
            held.enter_context(lock.hold(folder.inbox_lock(key), True, 0))
            found.files = [path for path in paths if os.path.lexists(path)]
        if position in found.files:
            found.read_at = os.stat(position).st_mtime
        if inbox in found.files:
            fd = shared_files.open(inbox)
            held.callback(close_quietly, fd)
            if lock is not None:
                flock.fence(fd, 0)  # excludes a writer whose lock file was removed
            found.written_at = os.fstat(fd).st_mtime
            found.unread = _unread(folder, key, found.files)
        if results.path in found.files:
            found.unread += len(results.list_times())
    except flock.LockTimeoutError:
        found.problem = "it is in use"
    except OSError as error:
        found.problem = error_reason(error)
    except SotbusError as error:
        found.problem = str(error)
    return found


def _unread(folder: Folder, key: str, files: Sequence[str]) -> int:
    """Count the lines that no reader has been shown, including broadcasts. *Errors*: OSError, SotbusError."""
    inbox, position = folder.inbox(key), folder.cursor(key)
    source = next((path for path in (position, position + PRUNED) if path in files), None)
    seen = take_snapshot(shared_files, inbox, cursor.read(shared_files, source) if source else cursor.Cursor.parse(""))
    if source != position and seen.cut_back:  # the renamed cursor was an earlier mailbox's
        seen = take_snapshot(shared_files, inbox, cursor.Cursor.parse(""))
    seen.marks = read_marks(folder, key)
    return sum(1 for line in seen.new_lines() if line)


def remove(folder: Folder, mailboxes: Sequence[MailboxFiles]) -> None:
    """Delete the files of these mailboxes, including their lock files. The caller must hold their locks.

    Another process that was waiting for one of those locks creates a new lock file, since the old one is gone.

    *Errors*: OSError. Some files may then remain, and a later call deletes them.
    """
    with_cursor = [folder.cursor(mailbox.key) for mailbox in mailboxes if folder.cursor(mailbox.key) in mailbox.files]
    for path in with_cursor:
        os.rename(path, path + PRUNED)
    if with_cursor:
        sync_folder(folder.cursors)
    for mailbox in mailboxes:
        for path in mailbox.files:
            with suppress(FileNotFoundError):
                _remove_path(path + PRUNED if path in with_cursor else path)


def _remove_path(path: str) -> None:
    if stat.S_ISDIR(os.lstat(path).st_mode):
        shutil.rmtree(path)
    else:
        os.unlink(path)
