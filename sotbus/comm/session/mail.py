"""A session's mail: all of its mailboxes as one stream, and the part of it that needs attention.

At each registration the node writes a new claim beside the mailbox: ``PID START NONCE``, or nothing after a release.
The registering session copies the claim into its record, and reads the mailbox for as long as the two agree.

A session has its handle's inbox in the comm folder, and the mailboxes of its ID and its services in the node's state
folder. Its record names them, so they can be read while no node runs.
"""

from __future__ import annotations

import os

from sotbus.comm.mailbox import reader
from sotbus.comm.mailbox.reader import Position, Snapshot
from sotbus.comm.mailbox.state_folder import StateMail, state_of
from sotbus.comm.session import record as own_record
from sotbus.comm.session import record as records
from sotbus.comm.session.mailboxes import HANDLE, INSTANCE, list_mailboxes
from sotbus.errors import FolderError, GateRefused, NotJoined, RegistryUnreadable, SotbusError
from sotbus.files import read_whole
from sotbus.machine.processes import is_alive
from sotbus.wire import message, plain_lines

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
    from contextlib import ExitStack
    from typing import Any, TypeVar

    from sotbus.comm.mailbox.cursor import Hint
    from sotbus.comm.mailbox.reader import History
    from sotbus.comm.registry.entry import Entry
    from sotbus.comm.session.client import Client
    from sotbus.comm.session.session import Session

    T = TypeVar("T")


SERVICE_VARIABLE = "SOTBUS_SERVICE"
"""Names the service that a command runs as, for whatever it starts (``sotbus service run``)."""

SUFFIX = ".claim"


def path_of(state: str, name: str) -> str:
    return f"{StateMail(state, 'service').root}/{name.lower()}{SUFFIX}"


def read(state: str, name: str) -> str | None:
    """The current claim, which is the file's first line; None if the node is too old to write one."""
    try:
        return read_whole(path_of(state, name)).partition(b"\n")[0].decode("ascii", "replace").strip()
    except FileNotFoundError:
        return None


def holds(session: Session, state: str, name: str, claim: str) -> bool:
    """Whether a session holds a service now. *Errors*: OSError.

    :param claim: the session's copy. Without one, as under ``service run``, the holder must be one of its processes.
    """
    current = read(state, name)
    if current is None or claim:
        return current in (None, claim)
    pid, start, *_ = [*current.split(), "", ""]
    own = (os.getpid(), session.process.pid, *(one.pid for one in session.ancestry.chain))
    return pid in map(str, own) and is_alive(int(pid), start, session.box.proc)


class Mailbox:
    """One mailbox, as its reader needs it.

    :param client: of the folder that the mailbox is in.
    :param key: a handle, an instance's ID, or a service's name in lower case.
    :param is_ours: checked before each read, because a service or a conversation can move while a reader waits.
    """

    __slots__ = ("client", "is_ours", "key")

    def __init__(self, client: Client, key: str, is_ours: Callable[[], bool] = lambda: True) -> None:
        self.client = client
        self.key = key
        self.is_ours = is_ours

    @property
    def path(self) -> str:
        return self.client.folder.inbox(self.key)

    @property
    def owner(self) -> str | None:
        """The handle whose mailbox it is; None for one of the state folder."""
        return self.key if self.client.folder.own_manager is None else None

    @property
    def name(self) -> str:
        """Its key, made unique among a session's mailboxes: a service and a handle can share a key."""
        return (
            f"service/{self.key}" if self.owner is None and self.client.folder.root.endswith("/service") else self.key
        )

    def read(self, warn: Callable[[str], None], *, waits: bool = True, after: Hint | None = None) -> Snapshot:
        """What is there from its cursor on. Parameters and *Errors* as of :func:`reading.look_at`."""
        if not self.is_ours():
            return Snapshot(Position(0, 0), b"")
        return reader.look_at(self.client, self.key, warn, waits=waits, after=after)


class Mailboxes(list[Mailbox]):
    """Mailboxes that are read together; a handle's comes first.

    ``missing`` is the error for a mailbox that belongs here and cannot be found. The others are still read, with a
    warning, but an empty result becomes that error: it would wrongly say that there is no mail.
    """

    missing: SotbusError | None = None

    def read(self, warn: Callable[[str], None]) -> list[Snapshot]:
        """The new lines of each. *Errors*: InboxBusy, FolderError, ``missing``."""
        several = [box.read(warn) for box in self]
        self.check(warn, has_mail=any(seen.has_lines for seen in several))
        return several

    def advance(self, several: Sequence[Snapshot]) -> None:
        """Move the cursors past what :meth:`read` returned. *Errors*: SotbusError."""
        for box, seen in zip(self, several, strict=True):
            reader.advance(box.client, box.key, seen)

    def totals(self, warn: Callable[[str], None]) -> tuple[int, int]:
        """The number of lines, and of unread messages among them. *Errors*: as for :meth:`read`."""
        several = self.read(warn)
        unread = sum(reader.unread(seen, box.key) for box, seen in zip(self, several, strict=True))
        return sum(seen.total for seen in several), unread

    def histories(self, opened: ExitStack, warn: Callable[[str], None]) -> list[History]:
        """Open the mailboxes that exist, until ``opened`` closes. *Errors*: as for :meth:`read`."""
        from sotbus.comm.mailbox.reader import open_history

        found = (open_history(box.client, box.key, warn) for box in self)
        histories = [opened.enter_context(history) for history in found if history is not None]
        self.check(warn, has_mail=any(history.end for history in histories))
        return histories

    def check(self, warn: Callable[[str], None], *, has_mail: bool) -> None:
        """Raise ``missing``, if any; only warn if the caller has mail to show."""
        if self.missing is not None:
            if not has_mail:
                raise self.missing
            warn(f"WARNING: {self.missing}")


def own_mailboxes(client: Client, *, adopt: bool = False, waits: bool = False) -> Mailboxes:
    """The mailboxes of this session, with or without a handle.

    :param adopt: as of :meth:`Client.identity`.
    :param waits: whether the caller waits for mail, so that the first node of this box may start meanwhile.

    *Errors*: NotJoined if it has none; GateRefused.
    """
    try:
        handle = client.identity(adopt=adopt, reads=True).handle
    except GateRefused:
        raise
    except NotJoined as error:
        client.session.check_gate(None)  # the record of a pin or a row is not for an agent that inherited it
        found = mailboxes(client, "", waits=False)
        if not found:
            raise
        if os.path.lexists(client.session.own_path) and not client.environ.get(SERVICE_VARIABLE):
            found.missing = error  # it has not left: it has lost its handle
        return found
    found = mailboxes(client, handle, waits=waits)
    if not found:
        raise found.missing or client.not_joined(client)
    return found


def mailboxes(client: Client, handle: str, *, waits: bool = True) -> Mailboxes:
    """The mailboxes of this session, given its handle or ``""``. Their files may not exist yet.

    :param waits: as of :func:`own_mailboxes`.
    """
    state, is_announced = state_of(client)
    exists = os.path.isdir(f"{state}/mail")
    has_state = exists or is_announced or waits
    record = own_record.load(client) if has_state or client.session.harness else records.Record()
    running = client.environ.get(SERVICE_VARIABLE)
    claims = {running.lower(): ""} if running else record.services
    services = {name: _service_mailbox(client, state, name, claim) for name, claim in claims.items()}
    held = (name for name, box in services.items() if has_state and "/" not in name and box.is_ours())
    if has_state and not record.instance:
        record = record.copy()
        record.instance = _borrowed_id(client, handle)
    # Without hooks, a session has a handle for each project, and reads the one that its self file names here.
    found = Mailboxes([Mailbox(client, handle)] if handle and not record.activity else [])
    find_entry = (lambda name: _entry(client, name)) if record.activity else None
    for kind, key in list_mailboxes(record, [handle], held, find_entry):
        if kind == HANDLE and record.activity:
            found.append(Mailbox(client, key))
        elif kind != HANDLE and has_state:  # else no node has ever run here
            found.append(_id_mailbox(client, state, key) if kind == INSTANCE else services[key])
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


def _id_mailbox(client: Client, state: str, instance: str) -> Mailbox:
    path, was_ours = own_record.path_of(client), True

    def is_ours() -> bool:
        nonlocal was_ours
        now = client.edited or records.read(path)
        still = now is None or not now.instance or instance in (now.instance, now.former)
        if was_ours and not still:
            client.notify(
                f"WARNING: this session is no longer {instance}; restart this reader to see the mail for its new ID"
            )
        was_ours = still
        return still

    return Mailbox(client.with_folder(StateMail(state, "instance")), instance, is_ours)


def _service_mailbox(client: Client, state: str, name: str, claim: str) -> Mailbox:
    folder = client.with_folder(StateMail(state, "service"))

    def is_ours() -> bool:
        latest = claim and own_record.load(client).services.get(name, claim)  # the session may register again
        return holds(client.session, state, name, latest)

    return Mailbox(folder, name, is_ours)


def _borrowed_id(client: Client, handle: str) -> str:
    """The ID that comes with a handle from the shared self file. An agent's ID stays with its conversation."""
    entry = _entry(client, handle)
    return "" if entry is None or entry.harness else entry.instance


def _entry(client: Client, handle: str) -> Entry | None:
    try:
        return client.registry.find(handle) if handle else None
    except RegistryUnreadable:
        return None


def note_unfinished_read(client: Client) -> None:
    """Make the mail that a bounded read has left a new batch, so that it wakes the session again. Best effort."""
    if os.path.exists(own_record.path_of(client)):
        try:
            with own_record.Editing(client) as record:
                record.unfinished_reads += 1
        except OSError:
            return


ULID_LENGTH = 26
"""A ULID begins with the time in milliseconds."""


def filed_at(value: Mapping[str, Any]) -> str:
    """When a message was filed, as text that sorts: its stamp, and within that second the ID that a node has made."""
    ts, more = value.get("ts"), value.get("sotbus")
    made = more.get("id") if isinstance(more, dict) and "origin" in more else None
    if not isinstance(ts, str):
        return ""
    return ts + made if isinstance(made, str) and len(made) == ULID_LENGTH else ts


def merged(several: Iterable[Iterable[T]], value_of: Callable[[T], Mapping[str, Any]]) -> Iterator[T]:
    """The items of several mailboxes by filing time. Each mailbox keeps its own order, whatever its stamps say.

    :param value_of: returns the parsed message of an item.
    """
    from heapq import merge

    return merge(*several, key=lambda item: filed_at(value_of(item)))


def merged_lines(several: Iterable[Iterable[bytes]], *, few: bool = False) -> Iterator[bytes]:
    """:func:`merged` for stored lines without their newlines. :param few: too few to be worth a regular expression."""
    stamp_of = (lambda _: None) if few else plain_lines.stamp_of
    return merged(several, lambda line: {"ts": ts} if (ts := stamp_of(line)) else message.parse(line) or {})


def in_order(several: Sequence[Snapshot]) -> Iterator[bytes]:
    """The lines of several snapshots by the time at which they were filed, in blocks, each line with its newline.

    A reply that ``ask`` has shown is a blank line.

    *Errors*: SotbusError where they can no longer be read.
    """
    new = [seen for seen in several if seen.has_lines]
    if len(new) == 1:
        yield from new[0].new_blocks()
    elif new:
        lines = [(line for block in seen.new_blocks() for line in block[:-1].split(b"\n")) for seen in new]
        few = sum(seen.end - seen.start for seen in new) < plain_lines.WORTH_BYTES
        yield from (line + b"\n" for line in merged_lines(lines, few=few))


FOREVER = "~"
"""Sorts after every time stamp."""

READS = "/reads"
"""The key under which a batch's line counts keep the session's ``unfinished_reads``."""


def has_news(boxes: Sequence[Mailbox], several: Sequence[Snapshot], before: Mapping[str, int]) -> bool:
    """Whether these snapshots hold a new batch of such mail. *Errors*: SotbusError.

    :param before: the :func:`line_counts` at the previous batch.
    """
    for box, seen in zip(boxes, several, strict=True):
        known = before.get(box.name, 0)
        if asks(seen, box.key, box.client.clock(), known if known <= seen.total else 0):
            return True
    return False


def line_counts(boxes: Sequence[Mailbox], several: Sequence[Snapshot]) -> dict[str, int]:
    return {box.name: seen.total for box, seen in zip(boxes, several, strict=True)}


def asks(seen: Snapshot, handle: str, now_s: float, after: int = 0) -> bool:
    """Whether a snapshot has an unread line that asks for attention. It reads on only until it finds one.

    :param after: how many lines of the mailbox, from its first, are passed over.

    *Errors*: SotbusError.
    """
    if after >= seen.total:
        return False  # the usual case: without this, a long mailbox would be read twice
    skipped = after - seen.offset
    for block in seen.new_blocks():
        if skipped > 0:
            lines = block.count(b"\n")
            block, skipped = b"" if lines <= skipped else block.split(b"\n", skipped)[-1], skipped - lines
            if not block:
                continue
        first, _, rest = block.partition(b"\n")
        if _asks(first, handle, now_s):
            return True
        if plain_lines.count_unread(rest, handle) and any(_asks(line, handle, now_s) for line in rest.split(b"\n")):
            return True
    return False


def _asks(line: bytes, handle: str, now_s: float) -> bool:
    return asks_until(line, handle) > message.stamp(now_s)


def asks_until(line: bytes, handle: str) -> str:
    """The time stamp until which a line asks for attention: its expiry, ``FOREVER``, or ``""`` if it never does."""
    if not message.counts(line, handle):
        return ""
    more = (message.parse(line) or {}).get("sotbus")
    if not isinstance(more, dict):
        return FOREVER
    expires = more.get("exp")
    return "" if more.get("quiet") else expires if isinstance(expires, str) and message.is_stamp(expires) else FOREVER
