"""The blocking work of a bus, run in its worker threads: reading, following an inbox and staying live.

Each object has its own client, which only one thread uses at a time.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.bus.values import Message, parse_message
from sotbus.client.session import service_mark
from sotbus.client.session.foreground import Foreground
from sotbus.client.session.mail import mailboxes, own_mailboxes, read_claim
from sotbus.client.session.outbox import check_same_handle, touch
from sotbus.client.session.service_pause import ProgramPause
from sotbus.client.session.subagent_mail import child_mailboxes
from sotbus.client.state_folder import find_state_folder
from sotbus.errors import RegistryUnreadable, SotbusError
from sotbus.folder.mailbox import cursor, reader, shown_replies
from sotbus.folder.mailbox.blocks import Signature, read_signature
from sotbus.folder.mailbox.cursor import Cursor, Hint
from sotbus.folder.mailbox.reader import Position, Snapshot, take_snapshot
from sotbus.folder.mailbox.withdrawals import Withdrawals
from sotbus.folder.registry.registry import RegistryFile
from sotbus.machine.files import is_there
from sotbus.plugin.defaults import shared_files

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import Mailboxes, SessionMailbox


def keep_live(client: Client, handle: str) -> None:
    """Update a handle's ``last_seen`` time in the registry, if the handle still belongs to this session.

    Wait at most ``touch_wait_s`` seconds for the registry's lock. Errors are ignored.
    """
    try:
        agents = client.registry.agents()
        if client.identity(agents).handle == handle:
            touch(client, handle, agents)
    except (SotbusError, OSError):
        return


def update_presence(client: Client, handle: str, is_serving: Callable[[], bool]) -> None:
    """Do as :func:`keep_live`, and record whether a named program serves its handle. Errors are ignored."""
    keep_live(client, handle)
    if client.bus_name:
        with suppress(SotbusError, OSError):
            service_mark.update(client, handle, is_serving)


def open_mailboxes(client: Client, handle: str) -> Mailboxes:
    """Return the mailboxes that a bus reads. Its program gets no mail from them while it is paused.

    A program that reads an agent's mail gets none once that agent has gone.
    """
    boxes = mailboxes(client, handle)
    Foreground(client).guard(boxes)
    pause = ProgramPause(client, handle)
    for box in boxes:
        box.pauses.append(pause.is_paused)
    return boxes


def warn_if_outranked(client: Client, handle: str, boxes: Iterable[SessionMailbox]) -> None:
    """Warn if mail to a handle's name goes to a registered service that this program does not hold."""
    if any(box.owner is None and box.key == handle.lower() for box in boxes):
        return
    state, is_published = find_state_folder(client)
    if is_published and read_claim(state, handle):
        client.notify(
            f"warning: requests to {handle} go to the registered service of that name, not to this program; "
            f"start it with 'sotbus service run {handle} --', or run 'sotbus service release {handle}'"
        )


class Part(NamedTuple):
    """One unread message, with the range of mailbox lines (``seen``) to mark as read once it has been handled."""

    message: Message
    seen: Snapshot


class MailboxReader:
    """A reader of one mailbox's new messages: all at once for a poll, or one at a time for an iterator.

    ``queue`` holds the messages that were read but not yet returned. ``shown`` holds the message that was returned but
    is not yet marked as read.

    :param owner: if given, each read checks that this is still the session's handle.
    """

    def __init__(self, mailbox: SessionMailbox, owner: str | None = None) -> None:
        self.client = mailbox.client
        self.key = mailbox.key
        self.owner = owner
        self._mailbox = mailbox
        self._withdrawals = Withdrawals(mailbox.client.folder, mailbox.key)
        self.queue: deque[Part] = deque()
        self.shown: Part | None = None
        self._has_advanced = False  # only the first move looks for the temp files of killed readers
        self._registry = RegistryFile(mailbox.client)
        self._read_whole: Signature | None = None  # the file's signature when a step last read it to the end

    def look(self) -> Snapshot:
        """Take a snapshot of the mailbox's unread lines. *Errors*: as :meth:`read`."""
        self._check_owner()
        return self._mailbox.read(self.client.notify)

    def read(self) -> tuple[Snapshot, list[Message]]:
        """Read the mailbox's unread lines, without marking them as read.

        Return a snapshot of the lines, to pass to :meth:`advance`, and the messages in them.

        *Errors*: NotJoined, InboxBusy, SotbusError.
        """
        seen = self.look()
        found = []
        for number, (line, was_shown) in enumerate(seen.flagged_lines(), start=seen.offset + 1):
            mail = _message_in(line, self.key, was_shown)
            if mail is not None and self._withdrawals.may_hand_out(mail.stored, number):
                found.append(mail)
        return seen, found

    def advance(self, seen: Snapshot) -> None:
        """Mark the mailbox lines in ``seen`` as read, by moving the stored read position past them.

        *Errors*: SotbusError; the messages will then be shown again.
        """
        reader.advance(self.client, self.key, seen, sweeps=not self._has_advanced)
        self._has_advanced |= seen.has_lines

    def confirm(self) -> None:
        """Mark the most recently returned message (``shown``) as read. *Errors*: see :meth:`advance`."""
        if self.shown is not None:
            self.advance(self.shown.seen)
            self.shown = None

    def step(self) -> None:
        """Mark the most recently returned message as read, and refill ``queue`` from the mailbox if it is empty.

        *Errors*: as :meth:`read` and :meth:`advance`; the next step begins where this one failed.
        """
        self.confirm()
        if self._mailbox.holds_back():
            self.queue.clear()
            self._read_whole = None
            return
        self._refill()
        while self.queue and not self._withdrawals.may_hand_out(self.queue[0].message.stored, self.queue[0].seen.total):
            self.advance(self.queue[0].seen)
            self.queue.popleft()
            self._refill()

    def _refill(self) -> None:
        """Queue the next block that has any messages, unless some are still queued."""
        while not self.queue:
            self._check_owner()
            now = read_signature(shared_files, self._mailbox.path)
            if self._is_unchanged(now) and self._mailbox.is_ours():
                return
            seen = self._mailbox.read(self.client.notify, one_block=True)
            self.queue = deque(parts(seen, self.key, again=True))
            if not self.queue:
                self.advance(seen)  # skip lines that hold no displayable message
            self._note_read(now, seen)
            if not seen.has_more:
                return

    def _is_unchanged(self, now: Signature | None) -> bool:
        """Check whether the mailbox, whose file has this signature, certainly has nothing new."""
        if now is None:
            return _is_absent(self._mailbox.path)
        return now == self._read_whole

    def _note_read(self, now: Signature | None, seen: Snapshot) -> None:
        size = now[0] if now else None
        self._read_whole = now if size == seen.end else None

    def _check_owner(self) -> None:
        """Raise NotJoined if ``owner`` is no longer this session's handle."""
        if self.owner is not None and self._registry.changed():
            try:
                agents: dict[str, Any] = self.client.registry.agents()
            except RegistryUnreadable:
                agents = {}
            try:
                check_same_handle(self.client.identity(agents).handle, self.owner)
            except SotbusError:
                self._registry.forget()
                raise


def _is_absent(path: str) -> bool:
    try:
        return not is_there(path)
    except OSError:  # let the read report the error
        return False


def _message_in(line: bytes, handle: str, was_shown: bool) -> Message | None:
    found = parse_message(line, handle)
    return replace(found, unread=False) if found and was_shown else found


def parts(seen: Snapshot, handle: str, *, again: bool = False) -> Iterator[Part]:
    """Split a mailbox's unread lines into one :class:`Part` per message, so that each can be marked as read alone.

    A line that has no message to show, such as an invalid one, is added to the part of the preceding message. If no
    message precedes it, it is added to the first part.

    :param again: also make parts for the replies that ``ask`` has already returned; by default they are skipped.
    """
    shown: Message | None = None
    group: list[bytes] = []
    begin = Position(seen.offset, seen.start)
    before = seen.cursor

    def part(last: Message) -> Part:
        nonlocal begin, before
        piece = Snapshot(begin, b"".join(line + b"\n" for line in group))
        piece.cursor, piece.inode = before, seen.inode
        begin = Position(piece.total, piece.end, piece.last)
        before = Cursor(piece.total, cursor.cksum(piece.last), "")
        return Part(last, piece)

    for line, was_shown in seen.flagged_lines():
        found = _message_in(line, handle, was_shown) if again or not was_shown else None
        if found is not None:
            if shown is not None:
                yield part(shown)
                group.clear()
            shown = found
        group.append(line)
    if shown is not None:
        yield part(shown)


def mark_shown(boxes: Iterable[SessionMailbox], reply: Message) -> SessionMailbox | None:
    """Record that ``ask`` has already shown a reply, so that the reply no longer counts as unread.

    Return the reply's mailbox. If that is not one of the mailboxes in ``boxes``, record nothing and return None.
    *Errors*: SotbusError.
    """
    box = next((box for box in boxes if box.owner is None and box.key == reply.to and reply.id), None)
    if box is not None:
        shown_replies.add(box.client.folder, box.key, reply.id, reply.ts)
    return box


def pass_over(client: Client, line: str, child: str = "") -> None:
    """Record that ``ask`` has already shown a reply, so that the next poll skips it.

    The mailbox's read position also moves past the reply, unless unread mail precedes it.

    :param line: the reply, as it is stored in the mailbox.
    :param child: the subagent that received the reply, or ``""`` if the session itself did.

    *Errors*: SotbusError.
    """
    reply = parse_message(line.encode(), "")
    if reply is None:
        return
    box = mark_shown(child_mailboxes(client, child) if child else own_mailboxes(client), reply)
    if box is not None:
        reader.advance(box.client, box.key, box.read(client.notify, lazy=True).shown_head())


def pass_over_returned(client: Client, handle: str) -> None:
    """Mark the replies that ``ask`` has returned to a program's earlier runs as read, up to its first unread mail.

    This run is then not shown them, and a prune can remove them. Errors are ignored: they would only be shown again.
    """
    with suppress(SotbusError, OSError):
        for box in mailboxes(client, handle):
            if is_there(shown_replies.marks_path(box.client.folder, box.key)):
                reader.advance(box.client, box.key, box.read(client.notify, lazy=True).shown_head())


class Follower:
    """A reader of an inbox's new lines that marks nothing as read: it keeps its position only in memory.

    :param unread: if true, the first call of :meth:`lines` returns the unread lines. If false, that call returns
        nothing, and only lines that arrive after it are returned.
    :param is_ours: returns whether the session still owns the mailbox. While it does not, no lines are returned.
    :param is_paused: returns whether the reader is a paused service, whose lines wait.
    """

    def __init__(
        self,
        client: Client,
        handle: str,
        *,
        unread: bool = False,
        is_ours: Callable[[], bool] = lambda: True,
        is_paused: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_ours = is_ours
        self._is_paused = is_paused
        self.client = client
        self.handle = handle
        self._unread = unread
        self._position: Cursor | None = None
        self._hint: Hint | None = None

    def lines(self) -> list[bytes]:
        """Return the stored lines that are new since the last call, without their newlines.

        *Errors*: :class:`InboxBusy` if the lock times out; :class:`SotbusError`. The next call then reads the same
        lines.
        """
        if not self._is_ours():
            return []
        before = self._position
        if (before is not None or self._unread) and self._is_paused():
            return []
        if before is None:
            seen = reader.look_at(self.client, self.handle, self.client.notify)
        else:
            with reader.locked_for_reading(self.client, self.handle, self.client.notify):
                seen = take_snapshot(shared_files, self.client.folder.inbox(self.handle), before, self._hint)
        if before is None or seen.has_lines or seen.cut_back or seen.total != before.count:
            self._position = Cursor(seen.total, cursor.cksum(seen.last) if seen.total else "", "")
            self._hint = seen.hint if seen.total else None
        return seen.lines if before is not None or self._unread else []
