"""A session's mail: finding its mailboxes, reading them as one stream, and deciding which mail needs attention.

A session has up to three kinds of mailbox. Its handle's inbox is in the comm folder (``~/.sot-comm``). The node's state
folder has one for the session's ID, and one for each service, which is a name that a session registers to receive mail
under. The session's record file lists its ID and services, so all can be read while no node runs.

A *claim* decides who may read a service's mailbox. Whenever a session registers the service, the node writes
``PID START NONCE`` to a claim file beside the mailbox; it empties the file when the service is released. The session
copies the claim into its record file, and may read the mailbox for as long as its copy matches the claim file.

An unread message *needs attention* unless it has expired or its sender marked it as quiet. Such a message may wake an
idle agent, or keep a working agent from ending its turn.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, TypeVar

from sotbus.client.session.budget import passes_pause
from sotbus.client.session.mailboxes import list_mailboxes
from sotbus.client.session.record import OwnRecordEditor, Record, RecordReader, load_own_record, own_record_path
from sotbus.client.state_folder import StateMail, find_state_folder, is_foreign_state, mail_root
from sotbus.errors import FolderError, GateRefused, NotHere, NotJoined, RegistryUnreadable, SotbusError
from sotbus.folder.folder import refresh_folder
from sotbus.folder.mailbox import reader
from sotbus.folder.mailbox.reader import Position, Snapshot
from sotbus.folder.registry import handles
from sotbus.machine.files import is_there, read_whole
from sotbus.machine.processes import ancestry, is_alive
from sotbus.machine.text import suggest
from sotbus.wire import message, plain_lines
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
    from contextlib import ExitStack

    from sotbus.client.session.client import Client
    from sotbus.client.session.session import Session
    from sotbus.folder.mailbox.cursor import Hint
    from sotbus.folder.mailbox.reader import History
    from sotbus.folder.registry.entry import Entry

T = TypeVar("T")


SERVICE_VARIABLE = "SOTBUS_SERVICE"
"""The variable that ``sotbus service run`` sets to the service's name, for its command and that command's children."""

CLAIM_SUFFIX = ".claim"
"""The suffix of the file beside a service's mailbox that says which process may read it."""

PERSON_CLAIM = "person"
"""The claim of the person's inbox. It names no process, so no session may read that mailbox."""

ULID_LENGTH = 26
"""Length of a ULID, in characters. A ULID begins with the time in milliseconds, so ULIDs sort by age."""

FOREVER = "~"
"""The expiry of a message that never expires. It sorts after every time stamp."""

READS = "/reads"
"""The key that stores the session's ``unfinished_reads`` in the dict of line counts by mailbox name.

The dict is saved when the agent is notified of mail.
"""


def claim_path(state: str, name: str) -> str:
    """Return the path of a service's claim file, which says which process may read the service's mailbox."""
    return f"{mail_root(state, RecipientKind.SERVICE)}/{name.lower()}{CLAIM_SUFFIX}"


def read_claim(state: str, name: str) -> str | None:
    """Return the line that says which process may read a service's mailbox (its claim).

    Return None if the service has no claim file.
    """
    try:
        return read_whole(claim_path(state, name)).partition(b"\n")[0].decode("ascii", "replace").strip()
    except FileNotFoundError:
        return None


def holds_service(session: Session, state: str, name: str, claim: str) -> bool:
    """Check whether a session may read the mailbox of the service ``name``. *Errors*: OSError.

    The node records the service's current holder in a claim file. If there is no such file, return True.

    :param claim: the content of the claim file when the session registered the service. The file must still match it.
        Under ``sotbus service run``, ``claim`` is empty; the file must then name a running process that is this one,
        one of its ancestors, or the session's.
    """
    current = read_claim(state, name)
    if current is None or claim:
        return current in (None, claim)
    pid, start, *_ = [*current.split(), "", ""]
    own = (os.getpid(), session.process.pid, *(process.pid for process in session.ancestry.chain))
    return pid in map(str, own) and is_alive(int(pid), start, session.box.proc)


class SessionMailbox:
    """One mailbox that a session reads.

    :param client: a client of the folder that contains the mailbox.
    :param key: the mailbox's recipient: a handle, a session ID, or a service's name in lower case.
    :param is_ours: returns whether the session still owns the mailbox. It is called before each read: while a reader
        waits for mail, another session can take over the service, or the session's ID can change.

    ``pauses`` has the checks of which any may hold its mail back. ``was_paused`` is their result at the last read.
    """

    __slots__ = ("client", "is_ours", "key", "pauses", "was_paused")

    def __init__(self, client: Client, key: str, is_ours: Callable[[], bool] = lambda: True) -> None:
        self.client = client
        self.key = key
        self.is_ours = is_ours
        self.pauses: list[Callable[[], bool]] = []
        self.was_paused = False

    def is_paused(self) -> bool:
        """Check whether the reader is a paused service, which must not be given any mail. *Errors*: FolderError."""
        return any(check() for check in self.pauses)

    def holds_back(self) -> bool:
        """Do as :meth:`is_paused` before a read, and remember the result for the reader's next wait."""
        self.was_paused = self.is_paused()
        return self.was_paused

    @property
    def path(self) -> str:
        return self.client.folder.inbox(self.key)

    @property
    def owner(self) -> str | None:
        """The handle that owns the mailbox, or None for a mailbox in the node's state folder."""
        return self.key if self.client.folder.own_manager is None else None

    @property
    def name(self) -> str:
        """A name that is unique among a session's mailboxes.

        ``key`` alone is not unique, because a service and a handle can have the same name.
        """
        return f"service/{self.key}" if self.is_service else self.key

    @property
    def is_service(self) -> bool:
        """Whether this is the mailbox of a registered service."""
        return self.owner is None and self.client.folder.root.endswith("/service")

    def exists(self) -> bool:
        """Check whether the file exists. *Errors*: FolderError, so that an unreadable one is not shown as empty."""
        refresh_folder(os.path.dirname(self.path))
        try:
            return is_there(self.path)
        except OSError as error:
            raise FolderError(f"the inbox {self.path} cannot be read: {error.strerror or error}") from error

    def read(
        self,
        warn: Callable[[str], None],
        *,
        waits: bool = True,
        after: Hint | None = None,
        one_block: bool = False,
        lazy: bool = False,
    ) -> Snapshot:
        """Return the unread lines, or an empty snapshot if the session is paused or no longer owns the mailbox.

        See :func:`sotbus.folder.mailbox.reader.look_at` for the parameters and errors.
        """
        if not self.is_ours() or self.holds_back():
            return Snapshot(Position(0, 0), b"")
        return reader.look_at(self.client, self.key, warn, waits=waits, after=after, one_block=one_block, lazy=lazy)


class Mailboxes(list[SessionMailbox]):
    """A list of mailboxes that are read together, with the handle's inbox first.

    If a mailbox that belongs in the list is unavailable, ``missing`` holds the error that says why. A read that finds
    mail in the other mailboxes reports the error as a warning. A read that finds none raises it, because the
    unavailable mailbox might have mail.
    """

    missing: SotbusError | None = None

    def read(
        self, warn: Callable[[str], None], *, after: Mapping[str, Hint] | None = None, lazy: bool = False
    ) -> list[Snapshot]:
        """Return a snapshot of each mailbox's unread lines. *Errors*: InboxBusy, FolderError, ``missing``.

        See :meth:`SessionMailbox.read` for ``lazy``, and for the values of ``after``, whose keys are mailbox names.
        """
        snapshots = [box.read(warn, after=(after or {}).get(box.name), lazy=lazy) for box in self]
        self.check(warn, has_mail=any(seen.has_lines for seen in snapshots))
        return snapshots

    def advance(self, snapshots: Sequence[Snapshot]) -> None:
        """Move the cursors past what :meth:`read` returned. *Errors*: SotbusError."""
        for box, seen in zip(self, snapshots, strict=True):
            reader.advance(box.client, box.key, seen)

    def totals(self, warn: Callable[[str], None]) -> tuple[int, int]:
        """Return the total number of lines and the number of unread messages. *Errors*: see :meth:`read`."""
        snapshots = self.read(warn)
        unread = sum(reader.unread(seen, box.key) for box, seen in zip(self, snapshots, strict=True))
        return sum(seen.total for seen in snapshots), unread

    def histories(self, opened: ExitStack, warn: Callable[[str], None]) -> list[History]:
        """Open each existing mailbox for reading all of the session's lines, read or not.

        The files are closed when ``opened`` exits. *Errors*: see :meth:`read`.
        """
        found = (reader.open_own_history(box.client, box.key, warn) for box in self)
        histories = [opened.enter_context(history) for history in found if history is not None]
        self.check(warn, has_mail=any(history.end for history in histories))
        return histories

    def check(self, warn: Callable[[str], None], *, has_mail: bool) -> None:
        """Report a mailbox that could not be included, if there is one, by raising the error in ``missing``.

        If the other mailboxes have mail to show (``has_mail``), only warn.
        """
        if self.missing is not None:
            if not has_mail:
                raise self.missing
            warn(f"WARNING: {self.missing}")


def own_mailboxes(client: Client, *, adopt: bool = False, waits: bool = False) -> Mailboxes:
    """Return the calling session's mailboxes. A session without a handle can still have some, for its ID or services.

    A subagent gets only its own mailbox, and that of a service which it runs with ``sotbus service run``.

    :param adopt: allow taking over a dead session's handle; see :meth:`Client.identity`.
    :param waits: True if the caller will wait for mail. The mailboxes that the node keeps are then included even if no
        node has run yet, since one may start during the wait.

    *Errors*: NotJoined if the session has no mailbox; GateRefused. For the person, those of :func:`find_inbox`.
    """
    if client.as_person:
        return _person_mailboxes(client)
    found = _session_mailboxes(client, adopt=adopt, waits=waits)
    if not client.session.subagent:
        return found
    running = client.environ.get(SERVICE_VARIABLE, "").lower()
    services = (box for box in found if box.is_service and box.key == running)
    return Mailboxes([subagent_mailbox(client, client.session.subagent), *services])


def subagent_mailbox(client: Client, agent_id: str) -> SessionMailbox:
    """Return the mailbox of one of this session's subagents. *Errors*: NotJoined."""
    folder = StateMail(client.box.plugins, find_state_folder(client)[0], RecipientKind.SUBAGENT)
    return SessionMailbox(client.with_folder(folder), f"{find_parent_id(client)}/{agent_id}")


def find_parent_id(client: Client) -> str:
    """Return the session's ID, with which its subagents' addresses begin. *Errors*: NotJoined."""
    instance = load_own_record(client).instance
    if not instance:
        raise NotJoined(
            "this session has no address, so it has no subagents", hint="run 'sotbus join' while the node is running"
        )
    return instance


def _session_mailboxes(client: Client, *, adopt: bool, waits: bool) -> Mailboxes:
    try:
        handle = client.identity(adopt=adopt, reads=True).handle
    except GateRefused:
        raise
    except NotJoined as error:
        client.session.check_gate(None)  # an agent that inherited another session's identity must not use its record
        found = mailboxes(client, "", waits=False)
        if not found:
            raise
        if os.path.lexists(client.session.own_path) and not client.environ.get(SERVICE_VARIABLE):
            found.missing = error  # the self file still exists, so the handle was lost rather than released
        return found
    found = mailboxes(client, handle, waits=waits)
    if not found:
        raise found.missing or client.not_joined(client)
    return found


def _person_mailboxes(client: Client) -> Mailboxes:
    from sotbus.client.session.person_mail import find_inbox  # slow to import

    name = find_inbox(client).mailbox.lower()
    state, _ = find_state_folder(client)
    return Mailboxes(
        [SessionMailbox(client.with_folder(StateMail(client.box.plugins, state, RecipientKind.SERVICE)), name)]
    )


def named_inbox(client: Client, named: str) -> SessionMailbox:
    """Return the inbox of a handle that was typed, with or without ``@``. It must be in the registry or have an inbox.

    *Errors*: NotHere, BadHandle, GateRefused, RegistryUnreadable, FolderError.
    """
    inbox = SessionMailbox(client, handles.check(named.removeprefix("@")))
    if ancestry(
        os.getpid(), client.box.proc, harnesses=client.box.harnesses
    ).job:  # other callers need not be identified
        client.session.check_not_barred(inbox.key, client.registry.find(inbox.key))
    if not inbox.exists() and inbox.key not in client.registry.agents():
        hint = suggest(inbox.key, client.registry.agents(), "run 'sotbus list' to list handles")
        raise NotHere(f"no such handle: {inbox.key}", hint=hint)
    return inbox


def mailboxes(client: Client, handle: str, *, waits: bool = True) -> Mailboxes:
    """Return the calling session's mailboxes. Their files may not exist yet.

    :param handle: the session's handle, or ``""`` if it has none.
    :param waits: True if the caller will wait for mail; see :func:`own_mailboxes`.
    """
    state, is_announced = find_state_folder(client)
    exists = os.path.isdir(f"{state}/mail")
    has_state = exists or is_announced or waits
    if exists and not is_announced and is_foreign_state(client, state):
        has_state = False
    record = load_own_record(client) if has_state or client.session.harness else Record()
    running = client.environ.get(SERVICE_VARIABLE)
    claims = {running.lower(): ""} if running else record.services
    services = {name: _service_mailbox(client, state, name, claim) for name, claim in claims.items()}
    held = (name for name, box in services.items() if has_state and "/" not in name and box.is_ours())
    if has_state and not record.instance:
        record = record.copy()
        record.instance = _borrowed_id(client, handle)
    # Without hooks, a session has a handle for each project, and reads the one that its self file names here.
    found = Mailboxes([SessionMailbox(client, handle)] if handle and not record.turn.activity else [])
    find_entry = (lambda name: _entry(client, name)) if record.turn.activity else None
    for kind, key in list_mailboxes(record, [handle], held, find_entry):
        if kind == RecipientKind.HANDLE and record.turn.activity:
            found.append(SessionMailbox(client, key))
        elif kind != RecipientKind.HANDLE and has_state:  # else no node has ever run here
            found.append(_id_mailbox(client, state, key) if kind == RecipientKind.INSTANCE else services[key])
    if handle and not (found and found[0].owner == handle):
        found.missing = NotJoined(
            f"@{handle} has been taken by another session, so this session cannot read its mail",
            hint="run 'sotbus join' to take a handle",
        )
    if is_announced and not exists and any(box.owner is None for box in found):
        found.missing = FolderError(
            f"the node's state folder {state} is missing or unreadable, so mail to this session's ID cannot be read",
            hint="restore the folder, or run 'sotbus node restart' to create an empty one",
        )
    return found


def _id_mailbox(client: Client, state: str, instance: str) -> SessionMailbox:
    """Return the mailbox that is addressed by a session's ID.

    If the session's ID changes later, the mailbox warns once and returns no more mail.
    """
    record = RecordReader(client.folder.files, own_record_path(client))
    was_ours = True

    def is_ours() -> bool:
        nonlocal was_ours
        now = client.edited or record.read()
        still = now is None or not now.instance or instance in (now.instance, now.former)
        if was_ours and not still:
            client.notify(
                f"WARNING: this session is no longer {instance}; restart this reader to see the mail for its new ID"
            )
        was_ours = still
        return still

    return SessionMailbox(
        client.with_folder(StateMail(client.box.plugins, state, RecipientKind.INSTANCE)), instance, is_ours
    )


def _service_mailbox(client: Client, state: str, name: str, claim: str) -> SessionMailbox:
    """Return a service's mailbox, which is readable only while the session holds the service."""
    folder = client.with_folder(StateMail(client.box.plugins, state, RecipientKind.SERVICE))

    def is_ours() -> bool:
        latest = claim and load_own_record(client).services.get(name, claim)  # the session may register again
        return holds_service(client.session, state, name, latest)

    def is_paused() -> bool:
        from sotbus.client.session.service_pause import is_registered_paused  # most sessions have no service

        return is_registered_paused(folder.folder, name)

    box = SessionMailbox(folder, name, is_ours)
    box.pauses.append(is_paused)
    return box


def _borrowed_id(client: Client, handle: str) -> str:
    """Return the session ID in a handle's registry entry, for a caller that has no ID of its own.

    A new terminal can take over the handle that an earlier session joined under. With this ID, it also reads the mail
    that was addressed to the earlier session's ID. Return ``""`` if the earlier session was an agent, because mail to
    an agent's ID is only for that conversation.
    """
    entry = _entry(client, handle)
    return "" if entry is None or entry.harness else entry.instance


def _entry(client: Client, handle: str) -> Entry | None:
    try:
        return client.registry.find(handle) if handle else None
    except RegistryUnreadable:
        return None


def note_unfinished_read(client: Client) -> None:
    """Record that a size-limited read left mail unread, so that the rest wakes the session again. Best effort."""
    if not client.session.subagent and os.path.exists(own_record_path(client)):
        try:
            with OwnRecordEditor(client) as record:
                record.mail.unfinished_reads += 1
        except OSError:
            return


def filed_at(stored: StoredMessage) -> str:
    """Return a key that sorts messages by the time at which they were stored.

    The key is the time stamp, followed by the node-assigned message ID to break ties.
    """
    made = stored.id
    return stored.ts + made if len(made) == ULID_LENGTH and stored.ts else stored.ts


def merged(streams: Iterable[Iterable[T]], to_message: Callable[[T], StoredMessage]) -> Iterator[T]:
    """Merge the items of several mailboxes by the time they were stored, preserving the order within each mailbox.

    :param to_message: returns the parsed message of an item.
    """
    from heapq import merge

    return merge(*streams, key=lambda item: filed_at(to_message(item)))


def merged_lines(streams: Iterable[Iterable[bytes]], *, few: bool = False) -> Iterator[bytes]:
    """Merge the raw lines (without newlines) of several mailboxes by the time they were stored.

    :param few: True if there are only a few lines. Their time stamps are then found by parsing the JSON, which is
        quicker than compiling the regular expression that is used otherwise.
    """
    from heapq import merge

    stamp_of = (lambda _: None) if few else plain_lines.parse_stamp
    return merge(*streams, key=lambda line: stamp_of(line) or filed_at(StoredMessage.parse_or_empty(line)))


def in_order(snapshots: Sequence[Snapshot]) -> Iterator[bytes]:
    """Yield the unread lines of several mailboxes, oldest first, as blocks of newline-terminated lines.

    A reply that ``ask`` has already shown is left out.

    *Errors*: SotbusError if a mailbox can no longer be read.
    """
    new = [seen for seen in snapshots if seen.has_lines]
    if len(new) == 1:
        yield from new[0].new_blocks()
    elif new:
        lines = [seen.new_lines() for seen in new]
        few = sum(seen.end - seen.start for seen in new) < plain_lines.WORTH_BYTES
        yield from (line + b"\n" for line in merged_lines(lines, few=few))


def has_new_batch(
    boxes: Sequence[SessionMailbox], snapshots: Sequence[Snapshot], before: Mapping[str, int], pause: str = ""
) -> bool:
    """Check whether mail that should wake the session has arrived since it was last notified.

    Quiet and expired messages do not count. *Errors*: SotbusError.

    :param before: the result of :func:`line_counts` at the last notification.
    :param pause: the reason for which the session is paused, or ``""``.
    """
    for box, seen in zip(boxes, snapshots, strict=True):
        known = before.get(box.name, 0)
        if needs_attention(seen, box.key, box.client.clock(), known if known <= seen.total else 0, pause):
            return True
    return False


def line_counts(boxes: Sequence[SessionMailbox], snapshots: Sequence[Snapshot]) -> dict[str, int]:
    """Return the total number of lines in each mailbox, by mailbox name."""
    return {box.name: seen.total for box, seen in zip(boxes, snapshots, strict=True)}


def needs_attention(seen: Snapshot, handle: str, now_s: float, after: int = 0, pause: str = "") -> bool:
    """Check whether any unread message should wake the session, because it is neither quiet nor expired.

    Reading stops at the first such message.

    :param after: the number of lines to skip, counted from the start of the mailbox.

    *Errors*: SotbusError.
    """
    if after >= seen.total:
        return False  # the usual case: without this, a long mailbox would be read twice
    for last, block in seen.numbered_blocks():
        if last <= after:
            continue
        skipped = block.count(b"\n") - (last - after)
        if skipped > 0:
            block = block.split(b"\n", skipped)[-1]
        first, _, rest = block.partition(b"\n")
        if _line_needs_attention(first, handle, now_s, pause):
            return True
        if plain_lines.count_unread(rest, handle) and any(
            _line_needs_attention(line, handle, now_s, pause) for line in rest.split(b"\n")
        ):
            return True
    return False


def _line_needs_attention(line: bytes, handle: str, now_s: float, pause: str) -> bool:
    return attention_deadline(line, handle, pause) > message.stamp(now_s)


def attention_deadline(line: bytes, handle: str, pause: str = "") -> str:
    """Return the time stamp until which an unread message may wake its recipient.

    This is the message's expiry time, or ``FOREVER`` if it does not expire. Return ``""`` if the line should never wake
    anyone: the sender marked it as quiet, it is not mail for ``handle``, or it does not pass the session's pause.

    :param pause: the reason for which the session is paused, or ``""``.
    """
    stored = StoredMessage.parse_mail(line, handle)
    if stored is None or stored.is_quiet:
        return ""
    if pause and not passes_pause(stored, pause):
        return ""
    return stored.expiry or FOREVER
