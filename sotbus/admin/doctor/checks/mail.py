"""Checks of the inboxes and of their cursors, the files that record how far each inbox has been read."""

from __future__ import annotations

import os
import shlex
import time

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, size, some
from sotbus.admin.doctor.place import Place
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.folder.mailbox.blocks import end_of_last_line, newlines_between
from sotbus.folder.mailbox.cursor import Cursor
from sotbus.machine.text import counted
from sotbus.plugin.defaults import shared_files
from sotbus.wire import message

LINES_BYTES = 1 << 24
"""Number of bytes at the end of each inbox that are searched for invalid lines."""

SECOND_READ_S = 0.2
"""Delay before re-reading an incomplete last line if the inbox lock is unavailable. An append takes less time."""


def inbox_sizes(place: Place) -> Check:
    """Report the number and size of the inboxes. This never fails."""
    sizes: list[tuple[int, str]] = []
    for handle in place.handles_in("inbox", ".jsonl"):
        try:
            sizes.append((os.stat(place.folder.inbox(handle)).st_size, handle))
        except FileNotFoundError:
            continue
    total = sum(number for number, _ in sizes)
    text = f"{counted(len(sizes), 'inbox', 'inboxes')}, {size(total)}"
    largest = [f"@{handle} {size(number)}" for number, handle in sorted(sizes, reverse=True)[:3] if number]
    return ok(f"{text}; largest: {', '.join(largest)}" if largest else text)


def inbox_lines(place: Place) -> Check:
    """Count the inbox lines that are not messages. Readers ignore them, so this never fails."""
    found: list[str] = []
    for handle in place.handles_in("inbox", ".jsonl"):
        try:
            strange = sum(map(message.is_strange, _last_lines(place.folder.inbox(handle))))
        except OSError:
            continue  # the check torn-tail reports it
        if strange:
            found.append(f"{counted(strange, 'line')} of @{handle}")
    return ok(f"not JSON objects, ignored by readers: {some(found)}" if found else "every line is a message")


def _last_lines(path: str) -> list[bytes]:
    """Return the complete lines in the last ``LINES_BYTES`` of an inbox. *Errors*: OSError."""
    fd = shared_files.open(path)
    try:
        start = max(0, os.fstat(fd).st_size - LINES_BYTES)
        lines = os.pread(fd, LINES_BYTES, start).split(b"\n")
    finally:
        os.close(fd)
    return lines[1 if start else 0 : -1]


def torn_tail(place: Place) -> Check:
    """Check that every inbox ends with a newline. An incomplete last line means that its writer died."""
    torn: list[tuple[str, int]] = []
    busy: list[str] = []
    for handle in place.handles_in("inbox", ".jsonl"):
        try:
            tail = _tail_bytes(place.folder.inbox(handle))
            if tail:
                tail = _settled_tail_bytes(place, handle, tail)
        except LockTimeoutError:
            busy.append(f"@{handle}")
            continue
        except OSError as error:
            path = place.folder.inbox(handle)
            return fault(f"{path} cannot be read: {error.strerror or error}", f"inspect it: ls -l {shlex.quote(path)}")
        if tail:
            torn.append((handle, tail))
    if torn:
        texts = [f"{counted(tail, 'byte')} at the end of @{handle}" for handle, tail in torn]
        return fault(
            f"incomplete last line: {some(texts)}",
            f"no filed message is lost; the next send removes the incomplete line: sotbus send @{torn[0][0]} TEXT",
        )
    return ok(f"none; being written now: {some(busy)}" if busy else "none")


def _settled_tail_bytes(place: Place, handle: str, tail: int) -> int:
    """Return the length in bytes of an inbox's incomplete last line, after ruling out an append in progress.

    :param tail: the length that the caller measured earlier.

    *Errors*: :class:`LockTimeoutError` if the inbox is being written; OSError.
    """
    path, lock_path = place.folder.inbox(handle), place.folder.inbox_lock(handle)
    manager = place.lock_manager
    if manager is not None and os.path.exists(lock_path):  # locking would create a missing lock file
        try:
            with manager.hold(lock_path, False, 0):
                return _tail_bytes(path)
        except OSError:
            pass  # no lock works on this mount: read it again instead
    time.sleep(SECOND_READ_S)
    again = _tail_bytes(path)
    if again and again != tail:
        raise LockTimeoutError
    return again


def _tail_bytes(path: str) -> int:
    """Return the number of bytes after a file's last newline. *Errors*: OSError."""
    fd = shared_files.open(path)
    try:
        length = os.fstat(fd).st_size
        return length - end_of_last_line(fd, length)
    finally:
        os.close(fd)


def cursor_text(place: Place) -> Check:
    """Check that every cursor (an inbox's read position) holds a line count or a timestamp in the past."""
    unreadable: list[tuple[str, str]] = []
    garbage: list[str] = []
    now = message.stamp()
    handles = place.handles_in("read", ".cursor")
    for handle in handles:
        try:
            found = _read_cursor(place.folder.cursor(handle))
        except FileNotFoundError:
            continue
        except OSError as error:
            unreadable.append((handle, error.strerror or str(error)))
            continue
        if found.count is None and not "" < found.stamp <= now:
            garbage.append(handle)
    if unreadable:
        paths = shlex.join(place.folder.cursor(handle) for handle, _ in unreadable)
        texts = [f"@{handle} ({why})" for handle, why in unreadable]
        return fault(f"cannot be read: {some(texts)}", f"remove it: rm {paths}; all mail is then shown again")
    if garbage:
        return fault(
            f"invalid cursor (neither a line count nor a past timestamp): {some(['@' + handle for handle in garbage])}",
            "run 'sotbus poll' in that session; it shows all mail again and repairs the cursor",
        )
    return ok(counted(len(handles), "cursor"))


def cursor_end(place: Place) -> Check:
    """Check that no cursor (an inbox's read position) points past the end of its inbox.

    A cursor that includes a hash of the last line read is allowed to be one line past the end. That happens when a
    reader sees a new line, and the writer then removes the line because its append failed.
    """
    past: list[str] = []
    handles = place.handles_in("read", ".cursor")
    for handle in handles:
        try:
            found = _read_cursor(place.folder.cursor(handle))
        except OSError:
            continue  # the check cursor-text reports it
        if not found.count:
            continue
        lines = _count_lines(place.folder.inbox(handle))
        if found.count > lines + (1 if found.hash else 0):
            past.append(f"@{handle} is at line {found.count}, but its inbox has {counted(lines, 'line')}")
    if past:
        return fault(
            f"cursor past the end: {some(past)}",
            "run 'sotbus poll' in that session; it shows all mail again and repairs the cursor",
        )
    return ok("no cursor is past the end of its inbox")


def _read_cursor(path: str) -> Cursor:
    """Read the file that holds an inbox's read position. Unlike ``cursor.read``, raise OSError if that fails."""
    return Cursor.parse(shared_files.read_start(path).decode("utf-8", "replace"))


def _count_lines(path: str) -> int:
    """Count the complete lines of an inbox, reading it in blocks. A missing inbox has none.

    *Errors*: :class:`NotChecked`.
    """
    try:
        fd = shared_files.open(path)
    except FileNotFoundError:
        return 0
    except OSError as error:
        raise NotChecked(f"{path} cannot be read (see torn-tail)") from error
    try:
        return newlines_between(fd, 0, os.fstat(fd).st_size)
    finally:
        os.close(fd)
