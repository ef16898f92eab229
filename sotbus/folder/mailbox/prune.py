"""Pruning: removing old, read messages from an inbox while keeping its cursor valid.

A pruned line becomes a blank line, so that the others keep their numbers. The cursor is the saved read position: a line
number and that line's hash. The last read line is therefore kept, with one exception: a prune by message ID can remove
it from a mailbox in the node's state folder. The cursor then gets the blank line's hash.

The new inbox is written and synced beside the old one without the inbox lock, because read lines never change. Senders
wait only for the copy of newly arrived lines and for the rename.
"""

from __future__ import annotations

import errno
import fcntl
import json
import os
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING

from sotbus.errors import FolderError, InboxBusy, SotbusError
from sotbus.folder.folder import (
    close_quietly,
    create_file,
    remove_quietly,
    sync_folder,
    write_whole,
)
from sotbus.folder.lock import gate, manager_record
from sotbus.folder.lock.flock import LockTimeoutError, fence, unfence
from sotbus.folder.lock.managers import NONE
from sotbus.folder.mailbox import blocks, cursor, reader
from sotbus.folder.mailbox.blocks import blocks_between, line_before, newlines_between, whole_lines_between
from sotbus.folder.mailbox.cursor import hint_path
from sotbus.folder.mailbox.reader import History, Position, Snapshot, open_history
from sotbus.folder.registry.entry import is_time
from sotbus.machine import system
from sotbus.machine.files import error_reason
from sotbus.wire import message, plain_lines
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from sotbus.folder.context import Context


ReportProgress = Callable[[str, int, int], object]
"""A callback that receives a handle, the bytes of its inbox processed so far, and the total bytes."""


KEPT_S = 86_400
"""Minimum age of a pruned line, in seconds.

A node needs recent lines to find out whether an interrupted append succeeded.
"""

LAST_READ = "it is the last message read, which is kept until you read another"

TRIES = 3
"""Maximum number of attempts. A prune restarts if another prune replaced the inbox, or the cursor moved back."""

SYNC_EVERY_BYTES = 64 << 20
"""Bytes written between two syncs. A single large sync could exceed the time limit of a file system call."""


class ChangedError(Exception):
    """The inbox or its cursor changed while the pruned copy was being prepared, so the prune must start again."""


@dataclass
class Plan:
    """The plan for pruning one inbox, and its result. Sizes are in bytes.

    The inbox has ``lines`` lines, of which ``shown`` have been read. Of those, ``pruned`` are removed, and ``recent``
    and ``undated`` are kept. Its ``size`` shrinks by ``freed``.

    ``skipped`` is the reason that the inbox cannot be pruned, or ``""``. ``done`` is true once the pruned copy has
    replaced the inbox. In a prune by message ID, ``found`` holds the IDs that were found in the inbox. ``blanks_last``
    is true if the last read line is removed too.
    """

    handle: str
    lines: int = 0
    shown: int = 0
    pruned: int = 0
    recent: int = 0
    undated: int = 0
    size: int = 0
    freed: int = 0
    skipped: str = ""
    done: bool = False
    blanks_last: bool = False
    found: set[str] = field(default_factory=set)
    last_start: int = 0
    pieces: list[tuple[int, int, int]] = field(default_factory=list)
    """The new inbox as ``(blanks, start, end)``: a number of blank lines, then a byte range of the old inbox."""
    _blanks: int = field(default=0, init=False)
    _position: int = field(default=0, init=False)

    def blank(self, size: int, lines: int = 1) -> None:
        """Plan to replace the inbox's next ``lines`` lines with blank lines.

        The recipient has already read these lines. ``size`` is their length in bytes, including newlines.
        """
        self.shown += lines
        self._blanks += lines
        self._position += size
        self.freed += size - lines

    def keep(self, size: int, lines: int = 1) -> None:
        """Plan to keep the inbox's next ``lines`` lines, which the recipient has read and which take ``size`` bytes."""
        self.shown += lines
        end = self._position + size
        if self.pieces and not self._blanks:
            self.pieces[-1] = (*self.pieces[-1][:2], end)
        else:
            self.pieces.append((self._blanks, self._position, end))
        self._blanks, self._position = 0, end


def make_plan(context: Context, history: History, progress: ReportProgress | None, ids: Collection[str] = ()) -> Plan:
    """Decide which read lines of an open inbox to remove.

    :param ids: remove only these messages, whatever their age. By default, remove all that are old enough.

    *Errors*: FolderError.
    """
    plan = Plan(history.handle)
    oldest = message.stamp(context.clock() - KEPT_S)
    try:
        plan.size = os.fstat(history.fd).st_size
        if history.cursor.stamp:
            plan.lines = newlines_between(history.fd, 0, history.end)
            plan.skipped = (
                "its cursor is a timestamp, which pruning would invalidate; poll once to convert it to a line count"
            )
            plan.found = _ids_from(history, 0, ids)
            return plan
        done = 0
        plan.last_start, last = line_before(history.fd, history.new_from)
        if context.folder.own_manager is not None and _parse_id(last) in ids:
            # Only sotbus reads the state folder's cursors, and a finished subagent never reads another message.
            plan.last_start, plan.blanks_last = history.new_from, True
        for block in whole_lines_between(history.fd, 0, plan.last_start):
            if ids:
                _plan_ids(plan, block, ids)
            else:
                _plan_block(plan, block, oldest)
            done += len(block)
            if progress is not None:
                progress(history.handle, done, history.end)
        if staying := _ids_from(history, plan.last_start, ids):
            plan.found |= staying
            is_last = _parse_id(last) in staying
            plan.skipped = LAST_READ if is_last else "it is unread"
        if history.new_from and not plan.blanks_last:
            plan.keep(len(last) + 1)
        plan.keep(history.end - history.new_from, 0)
        plan.lines = plan.shown + newlines_between(history.fd, history.new_from, history.end)
    except OSError as error:
        raise FolderError(
            f"FAILED: the inbox of @{history.handle} cannot be read ({error_reason(error)}); nothing was pruned"
        ) from error
    return plan


_is_time = lru_cache(maxsize=8)(is_time)
"""A cached timestamp check, because neighbouring lines often have the same time."""


def _plan_block(plan: Plan, block: bytes, oldest: str) -> None:
    """Extend the plan by a block of already read lines, marking those older than timestamp ``oldest`` for removal."""
    for run, is_old in plain_lines.by_age(block, oldest):
        if is_old:
            lines = run.count(b"\n")
            plan.pruned += lines
            plan.blank(len(run), lines)
            continue
        for line in run[:-1].split(b"\n"):
            if not line or _count_if_prunable(plan, line, oldest):
                plan.blank(len(line) + 1)
            else:
                plan.keep(len(line) + 1)


def _plan_ids(plan: Plan, block: bytes, ids: Collection[str]) -> None:
    """Extend the plan by a block of already read lines, marking the messages with these IDs for removal."""
    if not _mentions(block, ids):
        plan.keep(len(block), block.count(b"\n"))
        return
    for line in block[:-1].split(b"\n"):
        if (found := _parse_id(line)) is not None and found in ids:
            plan.found.add(found)
            plan.pruned += 1
            plan.blank(len(line) + 1)
        else:
            plan.keep(len(line) + 1)


def _ids_from(history: History, start: int, ids: Collection[str]) -> set[str]:
    """Return those of ``ids`` that occur in the inbox after byte offset ``start``."""
    blocks = whole_lines_between(history.fd, start, history.end) if ids else ()
    return set(ids) & {_parse_id(line) for block in blocks if _mentions(block, ids) for line in block.split(b"\n")}


def _mentions(block: bytes, ids: Collection[str]) -> bool:
    return any(json.dumps(wanted, ensure_ascii=False).encode(errors="replace") in block for wanted in ids)


def _parse_id(line: bytes) -> str | None:
    return StoredMessage.parse_or_empty(line).filing_id or None


def _count_if_prunable(plan: Plan, line: bytes, oldest: str) -> bool:
    """Return whether a message that has been read is older than the timestamp ``oldest``, and so can be pruned.

    Also count it in ``plan.pruned``, ``plan.recent`` or ``plan.undated``. Return False if it has no valid date.
    """
    ts = plain_lines.parse_stamp(line) or StoredMessage.parse_or_empty(line).ts
    if not _is_time(ts):
        plan.undated += 1
    elif ts >= oldest:
        plan.recent += 1
    else:
        plan.pruned += 1
        return True
    return False


def check_manager(context: Context) -> None:
    """Check that this machine may replace inbox files, as pruning does.

    The inboxes must be on a local disk, and this machine must lock them in the way that the file ``inbox-lock-manager``
    prescribes for all writers. If that file is missing, a local disk is enough.

    *Errors*: :class:`FolderError` if a condition is not met.
    """
    if context.folder.own_manager is not None:
        return
    own = gate.own_identity(context.folder, context.box)
    if own is None or own == NONE:
        why = gate.refusal(context.folder, context.box, own, None)
        raise FolderError(f"FAILED: {why}; nothing was pruned")
    if not context.box.file_systems.of_lock(own).own_disk:
        raise FolderError(
            f"FAILED: pruning needs a local disk, but the inboxes are locked by {own}, so another writer could append "
            "to a replaced file and lose mail; nothing was pruned"
        )
    try:
        record = manager_record.read(context.folder)
    except OSError as error:
        raise FolderError(
            f"FAILED: the inbox lock record at {context.folder.manager_record} cannot be read "
            f"({error_reason(error)}); nothing was pruned"
        ) from error
    if record is not None and not manager_record.allows(record, own):
        why = gate.refusal(context.folder, context.box, own, record, topology=context.topology)
        raise FolderError(f"FAILED: {why}; nothing was pruned")


def survey(context: Context, handle: str, progress: ReportProgress | None = None, ids: Collection[str] = ()) -> Plan:
    """Return the plan for pruning an inbox, without changing anything.

    :param ids: see :func:`make_plan`.

    *Errors*: :class:`InboxBusy`; :class:`FolderError`.
    """
    if not ids:  # an inbox on NFS must not prevent removing a message that is elsewhere
        check_manager(context)
    history = open_history(context, handle)
    if history is None:
        return Plan(handle)
    with history:
        plan = make_plan(context, history, progress, ids)
    if plan.found:
        check_manager(context)
    return plan


def prune(
    context: Context,
    handle: str,
    progress: ReportProgress | None = None,
    ids: Collection[str] = (),
    *,
    sweep: bool = True,
) -> Plan:
    """Prune an inbox, and return the plan with its result.

    :param ids: see :func:`make_plan`.
    :param sweep: first remove the temp files that a killed prune of this inbox left.

    *Durability*: the new inbox is synced before it is renamed over the old one, and the folder before the lock is
    released. After a power loss either the old or the new inbox is in place.
    *Errors*: :class:`InboxBusy` where its lock is held past ``settings.inbox_lock_wait_s`` seconds;
    :class:`FolderError`. The inbox is unchanged unless the error message says otherwise.
    *Cancellation*: an exception that arrives meanwhile (KeyboardInterrupt) leaves the inbox as it was, or pruned.
    """
    check_manager(context)
    if sweep:
        _sweep(context, handle)
    for _ in range(TRIES):
        history = open_history(context, handle)
        if history is None:
            return Plan(handle)
        with history:
            plan = make_plan(context, history, progress, ids)
            if plan.skipped or not plan.freed:
                return plan
            try:
                _carry_out(context, plan, history, progress)
            except ChangedError:
                continue
            return plan
    raise FolderError(
        f"FAILED: the inbox or cursor of @{handle} changed during each of {TRIES} attempts; nothing was pruned",
        hint="run the command again",
    )


def _carry_out(context: Context, plan: Plan, history: History, progress: ReportProgress | None) -> None:
    """Write the pruned inbox to a temp file and sync it, then take the inbox lock and rename it over the old inbox.

    *Errors*: ChangedError, InboxBusy, FolderError. The temp file is removed after any error.
    """
    path = context.folder.inbox(plan.handle)
    temp = f"{path}.prune.{os.getpid()}.{int.from_bytes(os.urandom(4), 'big')}"
    try:
        fd = create_file(temp, os.O_RDWR)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)  # tells a sweep that this process is alive
            _write(fd, plan, history, progress)
            system.sync_file(fd)
            with _locked(context, plan.handle, history.fd):
                _replace(context, plan, history, fd, temp)
                unfence(fd)  # it is the inbox now, which the next writer must be able to lock
        finally:
            remove_quietly(temp)
            close_quietly(fd)
    except OSError as error:
        raise FolderError(
            f"FAILED: the inbox of @{plan.handle} could not be pruned ({error_reason(error)}); it is unchanged"
        ) from error


def _write(fd: int, plan: Plan, history: History, progress: ReportProgress | None) -> None:
    """Write the pruned inbox to ``fd``: blank lines for removed messages, and copies of the rest. *Errors*: OSError."""
    buffer = bytearray()
    unsynced = 0
    for blanks, start, end in plan.pieces:
        buffer += b"\n" * blanks
        for block in blocks_between(history.fd, start, end):
            buffer += block
            start += len(block)
            if len(buffer) >= blocks.BLOCK_BYTES:
                write_whole(fd, bytes(buffer))
                unsynced += len(buffer)
                buffer.clear()
                if unsynced >= SYNC_EVERY_BYTES:
                    system.sync_file(fd, data_only=True)
                    unsynced = 0
                if progress is not None:
                    progress(plan.handle, start, history.end)
    write_whole(fd, bytes(buffer))


def _replace(context: Context, plan: Plan, history: History, fd: int, temp: str) -> None:
    """Rename the pruned copy ``temp``, open as ``fd``, over the inbox. The inbox lock must be held.

    First check that the plan is still valid, and add any newly arrived lines to the copy. A hard link keeps the old
    inbox until the folder is synced, so that it can be restored after a failure.

    *Errors*: ChangedError or OSError, with the old inbox in place; FolderError if the old inbox could not be restored.
    """
    folder = context.folder
    path = folder.inbox(plan.handle)
    size = _check(context, plan, history, path, fd)
    if size > history.end:  # new lines; an incomplete last line is left for the next writer to truncate
        for block in blocks_between(history.fd, history.end, size):
            write_whole(fd, block)
        system.sync_file(fd)
    remove_quietly(hint_path(folder, plan.handle))
    old = temp + ".old"
    os.link(path, old)
    try:
        os.rename(temp, path)
        sync_folder(folder.inboxes)
    except BaseException as error:
        _put_back(plan.handle, old, path, folder.inboxes, error)
        raise
    finally:
        remove_quietly(old)
    plan.done = True
    if plan.blanks_last:
        with suppress(SotbusError):  # with the old hash a reader steps back onto the blank line, and loses nothing
            reader.advance(context, plan.handle, Snapshot(Position(plan.shown - 1, 0), b"\n"))
    elif (read_to := history.new_from - plan.freed) >= cursor.HINT_WORTH_BYTES:  # the next poll may be a day away
        hint = cursor.Hint(os.fstat(fd).st_ino, plan.shown, plan.last_start - plan.freed, read_to, history.cursor.hash)
        cursor.write_hint(folder, plan.handle, hint)


def _put_back(handle: str, old: str, path: str, folder: str, error: BaseException) -> None:
    """Restore the old inbox after a failed replacement. *Errors*: FolderError."""
    try:
        os.rename(old, path)
    except OSError:
        why = (error.strerror if isinstance(error, OSError) else None) or str(error) or type(error).__name__
        raise FolderError(
            f"FAILED: the inbox of @{handle} was pruned, but its folder could not be synced ({why}) and the old inbox "
            "could not be restored; a power loss may undo the prune"
        ) from error
    try:
        sync_folder(folder)
    except OSError:
        return  # the caller reports the first error


def _check(context: Context, plan: Plan, history: History, path: str, fd: int) -> int:
    """Check that the inbox still matches the plan, and return the inbox's current size in bytes.

    *Errors*: ChangedError if the inbox was replaced or truncated, its last line differs from the copy in ``fd``, or its
    read cursor moved back; OSError.
    """
    now = os.lstat(path)
    if not os.path.samestat(now, os.fstat(history.fd)) or now.st_size < history.end:
        raise ChangedError
    current = cursor.read(context.folder.files, context.folder.cursor(plan.handle))
    if current != history.cursor and not (current.hash and plan.shown <= (current.count or 0)):
        raise ChangedError
    last = min(blocks.BLOCK_BYTES, history.end - plan.last_start)
    if os.pread(fd, last, os.fstat(fd).st_size - last) != os.pread(history.fd, last, history.end - last):
        raise ChangedError
    return now.st_size


def _locked(context: Context, handle: str, inbox_fd: int | None = None) -> AbstractContextManager[object]:
    """Take the inbox's separate lock file exclusively, and return a context manager that releases it.

    If ``inbox_fd`` is given, that descriptor of the inbox file itself is locked and released too.

    *Errors*: InboxBusy, FolderError, OSError.
    """
    manager = context.writer_gate.manager()
    if not context.box.file_systems.of_lock(manager.identity).own_disk:
        raise FolderError(f"FAILED: the inboxes' lock manager changed to {manager.identity}; nothing was pruned")
    held = ExitStack()
    try:
        held.enter_context(manager.hold(context.folder.inbox_lock(handle), True, context.settings.inbox_lock_wait_s))
        if inbox_fd is not None:
            held.callback(unfence, inbox_fd)
            fence(inbox_fd, context.settings.inbox_lock_wait_s)
    except LockTimeoutError:
        held.close()
        raise InboxBusy(
            f"the inbox for @{handle} is being written — nothing was pruned; run the command again"
        ) from None
    except BaseException:
        held.close()
        raise
    return held


def _sweep(context: Context, handle: str) -> None:
    """Remove the temp files that a killed prune of this inbox left. *Errors*: InboxBusy, FolderError."""
    try:
        if not _leftover_files(context, handle):
            return
        with _locked(context, handle):
            for path in _leftover_files(context, handle):
                try:
                    fd = context.folder.files.open(path)
                except FileNotFoundError:
                    continue
                try:
                    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    remove_quietly(path)
                except OSError as error:
                    if error.errno not in (errno.EAGAIN, errno.EACCES):
                        raise
                finally:
                    close_quietly(fd)
    except OSError as error:
        raise FolderError(
            f"FAILED: cannot remove the files that an interrupted prune of @{handle} left behind "
            f"({error_reason(error)}); nothing was pruned"
        ) from error


def _leftover_files(context: Context, handle: str) -> list[str]:
    """List the files that prunes of this inbox created: ``<inbox>.prune.<pid>.<n>``, with or without ``.old``."""
    start = f"{handle}.jsonl.prune."
    found = []
    for name in os.listdir(context.folder.inboxes):
        words = name.removeprefix(start).removesuffix(".old").split(".") if name.startswith(start) else []
        if len(words) == 2 and all(word.isascii() and word.isdigit() for word in words):
            found.append(f"{context.folder.inboxes}/{name}")
    return found
