"""Session records: one JSON file per session, with its identity and activity (docs/adr/0011-session-records.md).

A session's hooks and commands write its record, and the node reads it. A record holds current state rather than events,
so a reader that missed one version is up to date again with the next.

The file is one flat object. In memory, each subject has a part (:mod:`.record_parts`).

The first half of this module stores the records of a box. The second loads and edits the calling session's own record,
and chooses its ID.
"""

from __future__ import annotations

import json
import os
import time
from dataclasses import dataclass, field
from enum import StrEnum
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from sotbus.client.session.conversation import conversation_uuid, format_uuid4, named_in
from sotbus.client.session.record_parts import (
    FailedTurnRun,
    HookState,
    Lineage,
    MailProgress,
    Naming,
    ShownQuestions,
    SubagentRoster,
    TurnState,
    WakeBudget,
)
from sotbus.client.session.states import FailureKind, OwnRetry, PauseReason, Restricted
from sotbus.client.state_folder import Located, find_state_folder
from sotbus.errors import RegistryUnreadable
from sotbus.folder.folder import SharedFiles, make_folders, remove_quietly, replace_file
from sotbus.folder.lock import flock
from sotbus.folder.registry.entry import Entry
from sotbus.machine.processes import ProcessId, is_alive, pid_namespace
from sotbus.wire.activity import Activity

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from sotbus.client.session.session import Project, Session
    from sotbus.folder.folder import Folder
    from sotbus.folder.registry.registry import Registry
    from sotbus.machine.box import Box


class RecordOwner(Located, Protocol):
    """The attributes of a client that are needed to find its session's record file.

    The session's handle may not be known yet.
    """

    project: Project
    bus_name: str
    edited: Record | None

    @property
    def registry(self) -> Registry: ...

    @property
    def session(self) -> Session: ...


ENDED_KEPT_S = 86_400
"""Seconds to keep the record of an ended conversation, so that late hooks and the node see that it has ended."""

MAX_KEY_BYTES = 160
"""Maximum length, in bytes, of a session's key in the name of its record file.

Longer keys are hashed, to leave room for a temporary file's suffix.
"""

COUNT_KEYS = ("told", "earlier", "begun", "scripts")
"""The keys of the stored objects that map names to numbers. All others hold strings."""

NO_PROCESS = ProcessId(0, 0, "", "")

_MEMBERS: dict[type, dict[str, Any]] = {
    kind: {member.value: member for member in kind}
    for kind in (Activity, PauseReason, FailureKind, OwnRetry, Restricted)
}
"""The members of each stored enum by value. A lookup here is several times faster than a call of the enum."""

Kind = TypeVar("Kind", bound=StrEnum)


@dataclass(eq=False, repr=False, slots=True)
class Record:
    """The stored state of one session, which is an agent's conversation, a terminal or a script.

    Its own fields say who the session is and where it has joined. Each other subject has a part.
    """

    harness: str = ""
    conversation: str = ""
    """The agent program's ID for the conversation, in lower case."""
    native: str = ""
    """The conversation ID in its original case; set only if the process runs several conversations."""
    process: ProcessId = NO_PROCESS
    """The session's process; the PID is 0 if it is not known."""
    shared: bool = False
    """True if the process runs other conversations too."""
    pin: str = ""
    """See :attr:`Session.pin`."""
    instance: str = ""
    """The session's ID, which also names its mailbox in the state folder."""
    former: str = ""
    """The temporary ID that the session used until a node assigned its final one. Its mailbox is still read.

    This happens to a second process on one conversation, because only a node can number such forks.
    """
    topics: list[str] = field(default_factory=list)
    """The session's topics. A resumed conversation gets them back."""
    handle: str = ""
    """The handle that the session joined under most recently."""
    handles: dict[str, str] = field(default_factory=dict)
    """The session's handle for each project root, in the order of joining."""
    left: dict[str, str] = field(default_factory=dict)
    """The items of ``handles`` that the session has since released, or lost to another session."""
    row: str = ""
    """The workspace ID of the row in which the session runs, if it knows one."""
    made_self_file: bool = False
    """True if a hook's join created the session's self file. In a row, another program may have done so."""
    services: dict[str, str] = field(default_factory=dict)
    """The services that the session has registered: for each name, the token (claim) that lets it read the mail.

    See :mod:`sotbus.client.session.mail`.
    """
    since: float = 0.0
    """The time at which the session last registered or ended, in seconds since the epoch."""
    ended: bool = False
    closed: bool = False
    """True if the conversation was ended on purpose: by the person, by ``/clear`` or by ``sotbus despawn``."""
    moving: bool = False
    """True if it has ended only because it goes on in a copy, which may take a while to start."""
    folder: str = ""
    """The working directory in which an agent's conversation started, and can be resumed."""
    restrictions: Restricted = Restricted.UNKNOWN
    mode: str = ""
    """The agent program's permission mode, as its hooks last reported it."""
    pending: bool = False
    """True if the node has not stored the last registration, so that the next hook must repeat it."""
    interactive: bool = True
    transcript: str = ""

    lineage: Lineage = field(default_factory=Lineage)
    names: Naming = field(default_factory=Naming)
    hooks: HookState = field(default_factory=HookState)
    turn: TurnState = field(default_factory=TurnState)
    subagents: SubagentRoster = field(default_factory=SubagentRoster)
    mail: MailProgress = field(default_factory=MailProgress)
    questions: ShownQuestions = field(default_factory=ShownQuestions)
    budget: WakeBudget = field(default_factory=WakeBudget)
    failure: FailedTurnRun = field(default_factory=FailedTurnRun)

    def flatten(self) -> dict[str, Any]:
        """Return the object that the record's file holds, with its keys in their stored order. Dicts are shared."""
        return {
            "harness": self.harness,
            "conversation": self.conversation,
            "native": self.native,
            "pid": self.process.pid,
            "start": self.process.start,
            "pidns": self.process.pidns,
            "boot": self.process.boot,
            "shared": self.shared,
            "pin": self.pin,
            "instance": self.instance,
            "former": self.former,
            "follows": " ".join(self.lineage.follows),
            "copy_of": self.lineage.copy_of,
            "moved_from": " ".join(self.lineage.moved_from),
            "label": self.names.label,
            "registered_label": self.names.registered_label,
            "given_name": self.names.given_name,
            "topics": ",".join(self.topics),
            "handle": self.handle,
            "handles": self.handles,
            "left": self.left,
            "row": self.row,
            "made_self_file": self.made_self_file,
            "services": self.services,
            "since": self.since,
            "began_at": self.hooks.began_at,
            "needs_greeting": self.hooks.needs_greeting,
            "greeted": self.hooks.greeted,
            "ended": self.ended,
            "closed": self.closed,
            "moving": self.moving,
            "folder": self.folder,
            "restrictions": self.restrictions,
            "mode": self.mode,
            "pending": self.pending,
            "activity": self.turn.activity,
            "active_at": self.turn.active_at,
            "activity_since": self.turn.activity_since,
            "dialog_at": self.turn.dialog_at,
            "dialog_by": self.turn.dialog_by,
            "woken": self.turn.woken,
            "tick": self.hooks.tick,
            "interactive": self.interactive,
            "transcript": self.transcript,
            "running": self.subagents.running,
            "finished": self.subagents.finished,
            "tools": self.subagents.tools,
            "watcher": self.hooks.watcher,
            "gate": self.hooks.gate,
            "told": self.mail.told,
            "earlier": self.mail.earlier,
            "offer": self.mail.offer,
            "offered": self.mail.offered,
            "begun": self.mail.begun,
            "scripts": self.mail.scripts,
            "unfinished_reads": self.mail.unfinished_reads,
            "words_at": self.turn.words_at,
            "open_work": " ".join(self.turn.open_work),
            "questions": self.questions.shown,
            "reminded": " ".join(self.questions.reminded),
            "is_reminding": self.questions.is_reminding,
            "sees_person": self.budget.sees_person,
            "scheduled": " ".join(self.budget.scheduled),
            "spent": self.budget.spent,
            "spent_at": self.budget.spent_at,
            "paused": self.budget.paused,
            "paused_at": self.budget.paused_at,
            "failure": self.failure.kind,
            "failed_since": self.failure.since,
            "failed_at": self.failure.at,
            "resets_at": self.failure.resets_at,
            "own_retry": self.failure.own_retry,
            "has_work": self.failure.has_work,
            "turns_at": self.failure.turns_at,
        }

    @classmethod
    def unflatten(cls, stored: Mapping[str, Any]) -> Record:
        """Build a record from an object that has all the keys and types of :meth:`flatten`. Dicts are shared.

        The parts get their fields by position, which is faster: the node parses records all the time.
        """
        return cls(
            harness=stored["harness"],
            conversation=stored["conversation"],
            native=stored["native"],
            shared=stored["shared"],
            pin=stored["pin"],
            instance=stored["instance"],
            former=stored["former"],
            topics=stored["topics"].split(",") if stored["topics"] else [],
            handle=stored["handle"],
            handles=stored["handles"],
            left=stored["left"],
            row=stored["row"],
            made_self_file=stored["made_self_file"],
            services=stored["services"],
            since=stored["since"],
            ended=stored["ended"],
            closed=stored["closed"],
            moving=stored["moving"],
            folder=stored["folder"],
            restrictions=_member(Restricted, stored["restrictions"]),
            mode=stored["mode"],
            pending=stored["pending"],
            interactive=stored["interactive"],
            transcript=stored["transcript"],
            process=ProcessId(stored["pid"], stored["start"], stored["pidns"], stored["boot"]),
            lineage=Lineage(
                stored["follows"].split(),
                stored["copy_of"],
                stored["moved_from"].split(),
            ),
            names=Naming(
                stored["label"],
                stored["registered_label"],
                stored["given_name"],
            ),
            hooks=HookState(
                stored["tick"],
                stored["watcher"],
                stored["gate"],
                stored["began_at"],
                stored["needs_greeting"],
                stored["greeted"],
            ),
            turn=TurnState(
                _member(Activity, stored["activity"]),
                stored["active_at"],
                stored["activity_since"],
                stored["woken"],
                stored["dialog_at"],
                stored["dialog_by"],
                stored["words_at"],
                stored["open_work"].split(),
            ),
            subagents=SubagentRoster(
                stored["running"],
                stored["finished"],
                stored["tools"],
            ),
            mail=MailProgress(
                stored["told"],
                stored["earlier"],
                stored["offer"],
                stored["offered"],
                stored["begun"],
                stored["scripts"],
                stored["unfinished_reads"],
            ),
            questions=ShownQuestions(
                stored["questions"],
                stored["reminded"].split(),
                stored["is_reminding"],
            ),
            budget=WakeBudget(
                stored["sees_person"],
                stored["scheduled"].split(),
                stored["spent"],
                stored["spent_at"],
                _member(PauseReason, stored["paused"]),
                stored["paused_at"],
            ),
            failure=FailedTurnRun(
                _member(FailureKind, stored["failure"]),
                stored["failed_since"],
                stored["failed_at"],
                stored["resets_at"],
                _member(OwnRetry, stored["own_retry"]),
                stored["has_work"],
                stored["turns_at"],
            ),
        )

    def __repr__(self) -> str:
        return f"<Record {self.instance or 'without ID'}, @{self.handle}, pid {self.process.pid}>"

    def copy(self) -> Record:
        """Return a copy that later changes of this record leave alone."""
        stored = self.flatten()
        for key in _ITEM_TYPES:
            stored[key] = stored[key].copy()
        return Record.unflatten(stored)

    def begin_conversation(self, key: str, now: float) -> None:
        """Reset what belonged to the process's last conversation, because a hook has met another one.

        :param key: the hooks' key for the new conversation.
        """
        self.restrictions = Restricted.UNKNOWN
        self.hooks.begin_conversation(key, now)
        self.turn.forget_conversation(now)
        self.questions.forget_conversation()
        self.failure.forget_conversation()

    def forget_process(self) -> None:
        """Reset what the hooks of the agent's last process reported, because it now runs in another one."""
        self.mode = ""
        self.hooks.forget_process()
        self.turn.forget_process()
        self.subagents.forget_process()

    def note_registration(self, now: float) -> None:
        """Note that the session has registered, and so is running, even if it had ended."""
        self.since = now
        self.ended = False
        self.closed = False
        self.moving = False

    def end(self, now: float, *, is_closed: bool, is_moving: bool) -> None:
        """Note that the conversation has ended."""
        if not (self.ended and self.closed):  # a copy may have replaced it long ago
            self.since = now
            self.moving = is_moving
        self.ended = True
        self.closed |= is_closed

    @property
    def leaves_mail(self) -> bool:
        """Whether this is a non-interactive run that leaves its handle's earlier mail for the next conversation."""
        return bool(self.mail.earlier) and not self.interactive

    def root_for(self, folder: str) -> str:
        """Return the root folder of the session's project that contains ``folder``; the innermost one if several do.

        The session's projects are those in which it has taken a handle. If none contains ``folder``, return the root of
        the first one, or ``""`` if there are none.
        """
        around = [root for root in self.handles if f"{folder}/".startswith(f"{root}/")]
        return max(around, key=len) if around else next(iter(self.handles), "")


def _member(kind: type[Kind], text: str) -> Kind:
    """Return the member with this value, or the text itself if it is unknown, so that it is written back unchanged."""
    member: Kind = _MEMBERS[kind].get(text, text)
    return member


def _encode(record: Record) -> bytes:
    return json.dumps(record.flatten()).encode()


_BLANK = json.loads(_encode(Record()))
_get_values = itemgetter(*_BLANK)
_VALUE_TYPES = list(map(type, _BLANK.values()))
_ITEM_TYPES = {key: {int if key in COUNT_KEYS else str} for key, value in _BLANK.items() if isinstance(value, dict)}


def _parse(data: bytes) -> Record | None:
    """Return the record in a file's bytes, or None if they are not a JSON object, or a value has the wrong type."""
    try:
        stored = json.loads(data.decode("ascii"))
    except (ValueError, RecursionError):
        return None
    if not isinstance(stored, dict):
        return None
    try:
        values = _get_values(stored)
    except KeyError:  # an older release wrote it
        stored = json.loads(_encode(Record())) | stored
        values = _get_values(stored)
    if list(map(type, values)) != _VALUE_TYPES:
        return None
    for key, allowed in _ITEM_TYPES.items():
        if stored[key] and not allowed.issuperset(map(type, stored[key].values())):
            return None
    return Record.unflatten(stored)


class Records:
    """The session records of one box, stored in ``state/sessions/<host>`` of the comm folder.

    The folder ``current`` has one file per session, named after its :attr:`Session.key`. For agents, the folder
    ``by_id`` has a copy that is named after the session ID, and is kept after the process exits.

    :param host: another box that shares the comm folder, whose records are only to be read.

    *Durability*: a power loss may undo the last write. It must not empty a record, which alone tells whether its agent
    was in a turn. The registry, the node's store and the session's next hook restore the rest of a lost record.
    """

    def __init__(self, folder: Folder, box: Box, host: str = "") -> None:
        self.root = folder.records(host or box.declared_host)
        self.current = f"{self.root}/current"
        self.by_id = f"{self.root}/by-id"
        self._files = folder.files
        self._box = box
        self._pidns: str | None = None

    def path(self, key: str) -> str:
        """Return the path of a session's record file, given its :attr:`Session.key`."""
        if len(os.fsencode(key)) > MAX_KEY_BYTES:
            from hashlib import sha256

            key = sha256(os.fsencode(key)).hexdigest()
        return f"{self.current}/{key}.json"

    def path_of_id(self, instance: str) -> str:
        """Return the path of the copy of a session's record that is named after its ID, and outlives its process."""
        return f"{self.by_id}/{instance}.json"

    def read_each(self, paths: Iterable[str]) -> Iterator[Record | None]:
        """Read the records at these paths, as :func:`read` does."""
        return (read(self._files, path) for path in paths)

    def read_current(self) -> Iterator[Record | None]:
        """Read every file in ``current``."""
        return self.read_each(paths_in(self.current))

    def live(self) -> Iterator[Record]:
        """Iterate over the records of the running sessions that are visible from this PID namespace."""
        found = self.read_current()
        return (record for record in found if record is not None and not record.ended and self.runs(record))

    def last(self, instance: str, process: ProcessId, path: str = "") -> Record | None:
        """Return the last record that one process wrote for a session, or None if it is gone.

        :param path: the record's file in ``current``, if it is known.
        """
        found = self.read_each((*([path] if path else paths_in(self.current)), self.path_of_id(instance)))
        return next(
            (record for record in found if record and (record.instance, record.process) == (instance, process)), None
        )

    def keep(self, record: Record) -> None:
        """Update the copy in ``by_id`` from an agent's record that is about to be removed or replaced. Best effort.

        The copy then shows how the session ended. One that a later run has written, or a prune has removed, stays so.
        """
        kept = read(self._files, path := self.path_of_id(record.instance))
        if kept is not None and kept.since <= record.since and kept.flatten() != record.flatten():
            try:
                times = os.stat(path)
                write(self._files, path, record)
                os.utime(path, ns=(times.st_atime_ns, times.st_mtime_ns))  # a prune goes by its age
            except OSError:
                return

    def note_takeover(self, handle: str, taker: str, wait_s: float) -> None:
        """Mark a handle as lost in the record files of the sessions that held it before. Best effort.

        The registry shows that the handle has a new holder only until that session leaves. Without this mark, an
        earlier holder would then treat the handle as its own again, and read the mail that was sent to the new holder.

        :param taker: the :attr:`Session.key` of the new holder, whose record is left unchanged.
        """
        for path in paths_in(self.current):
            if path == self.path(taker) or handle not in (read(self._files, path) or Record()).handles.values():
                continue
            try:
                with lock(path, wait_s):
                    if record := read(self._files, path):
                        record.left |= {root: name for root, name in record.handles.items() if name == handle}
                        write(self._files, path, record)
            except OSError:
                continue

    def remove_old(self, before_s: float = 0) -> None:
        """Remove the record files of sessions that are over. Best effort.

        A record that is named after a process is removed once that process has exited. It is also removed
        ``ENDED_KEPT_S`` seconds after its conversation ended, because a process with many conversations may run for
        months.

        A record that is named after ``$SOT_COMM_SELF_FILE`` or a session ID may be used again by a later process. It is
        removed only if its process has exited and it was last written before ``before_s`` (seconds since the epoch).
        """
        for path in paths_in(self.current) + (paths_in(self.by_id) if before_s else []):
            record = read(self._files, path) or Record()
            runs = self.runs(record)
            is_obsolete = runs is not None and f"-{record.process.pid}-{record.process.start}" in os.path.basename(path)
            try:
                is_over = is_obsolete and record.ended and record.since < time.time() - ENDED_KEPT_S
                if is_over or ((is_obsolete or os.stat(path).st_mtime < before_s) and not runs):
                    self.keep(record)
                    os.unlink(path)
                    remove_quietly(f"{path}.lock")
            except OSError:
                continue

    def runs(self, record: Record) -> bool | None:
        """Check whether a record's process is running. Return None if it is in a PID namespace that is not visible."""
        if self._pidns is None:
            self._pidns = pid_namespace(os.getpid(), self._box.proc) or ""
        process = record.process
        if not (process.pid and process.pidns and self._pidns) or process.pidns == self._pidns:
            return is_alive(process.pid, process.start, self._box.proc)
        if process.boot and self._box.boot_id and process.boot != self._box.boot_id:
            return False
        from sotbus.machine.namespaces import is_alive_inside

        return is_alive_inside(process, self._pidns, self._box.proc)


def paths_in(folder: str) -> list[str]:
    """Return the paths of the record files in a folder, or an empty list if it cannot be listed."""
    try:
        return [f"{folder}/{name}" for name in os.listdir(folder) if name.endswith(".json")]
    except OSError:
        return []


def read(files: SharedFiles, path: str) -> Record | None:
    """Read a session's record file. Return None if it is missing or damaged."""
    return RecordReader(files, path).read()


class RecordReader:
    """A reader of one record file. It reads the file each time, but parses it only if its bytes have changed."""

    def __init__(self, files: SharedFiles, path: str) -> None:
        self._files = files
        self._path = path
        self._last: tuple[bytes, Record | None] = b"", None

    def read(self) -> Record | None:
        """Return the record, or None if it is missing or damaged. Later calls may return the same object."""
        try:
            data = self._files.read(self._path)
        except (OSError, ValueError):
            return None
        parsed, record = self._last  # once, since another thread may replace it
        if data != parsed:
            record = _parse(data)
            self._last = data, record
        return record


def write(files: SharedFiles, path: str, record: Record, *, sweeps: bool = True) -> None:
    """Write a session's record file atomically. See :func:`replace_file` for ``sweeps``.

    On a full disk the file is overwritten in place instead, which needs no new block. *Errors*: OSError.
    """
    import errno

    data = _encode(record)
    try:
        make_folders(os.path.dirname(path))
        replace_file(path, data, sweeps=sweeps)
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT) or not os.path.exists(path):
            raise
        with open(files.open(path, os.O_WRONLY), "wb") as file:
            file.write(data.ljust(os.fstat(file.fileno()).st_size))


def lock(path: str, wait_s: float) -> flock.FileLock:
    """Lock a session's record file against other writers.

    If the lock is not free within ``wait_s`` seconds, or the mount has no locks, return without holding it. An update
    may then be lost, but the agent's next hook repairs the record. Waiting longer would be worse: a suspended lock
    holder would block the session.

    *Errors*: OSError if the lock file cannot be opened.
    """
    make_folders(os.path.dirname(path))
    held = flock.open_file(f"{path}.lock")
    try:
        flock.fence(held.fd, wait_s)
    except (flock.LockTimeoutError, OSError):
        pass
    return held


def own_record_path(client: RecordOwner) -> str:
    """Return the path of the JSON file that stores the calling session's state."""
    return Records(client.folder, client.box).path(client.session.key)


def load_own_record(client: RecordOwner) -> Record:
    """Return the calling session's stored state. It is blank if the session has never joined or registered."""
    return client.edited or _completed(client, read(client.folder.files, own_record_path(client)))


def _completed(client: RecordOwner, stored: Record | None) -> Record:
    """Return the calling session's stored or rebuilt state, with its current row."""
    record = stored or _rebuild(client)
    record.row = client.session.row
    return record


class OwnRecordEditor:
    """A context manager for editing the calling session's record file.

    It locks and loads the record on entry. It saves any changes on exit, even after an error.

    Nested uses with one client share the record. *Errors*: OSError.
    """

    def __init__(self, client: RecordOwner) -> None:
        self._client = client
        self._is_outermost = client.edited is None

    def __enter__(self) -> Record:
        client = self._client
        if client.edited is None:
            self._path = own_record_path(client)
            self._lock = lock(self._path, client.settings.lock_wait_s)
            stored = read(self._client.folder.files, self._path)
            self._before = (_encode(stored), stored.copy()) if stored else (b"", None)
            client.edited = _completed(client, stored)
        return client.edited

    def __exit__(self, *_: object) -> None:
        client, record = self._client, self._client.edited
        if record is None or not self._is_outermost:
            return
        client.edited = None
        encoded, before = self._before
        since = before and before.since
        with self._lock:
            if before is not None and before.harness and before.instance != record.instance:
                before.closed |= before.process.matches(record.process)
                Records(client.folder, client.box).keep(before)
            if _encode(record) != encoded:
                write(self._client.folder.files, self._path, record)
            if record.since != since and record.harness and record.instance:
                write(self._client.folder.files, Records(client.folder, client.box).path_of_id(record.instance), record)


def _rebuild(client: RecordOwner) -> Record:
    """Reconstruct the state of a session whose record file is missing.

    The state comes from the session's registry entries and any files that :mod:`.migrations` finds for it.
    """
    from sotbus.client.session import migrations

    session, record, state = client.session, Record(), find_state_folder(client)[0]
    describe_process(client, record)
    try:
        agents = client.registry.agents()
    except RegistryUnreadable:
        agents = {}
    own = [(handle, entry) for handle, entry in Entry.items(agents) if session.has_joined_as(entry)]
    for handle, entry in sorted(own, key=lambda item: item[1].joined):
        record.handle = record.handles[entry.root] = handle
        record.instance = entry.instance
        if not entry.has_process(session.running_in.pid, session.running_in.start):
            record.process = ProcessId(0, 0, record.process.pidns, record.process.boot)
    record.instance = record.instance or migrations.read_id(state, session)
    record.services = dict.fromkeys(migrations.read_services(state, session), "")
    record.conversation = session.conversation.lower() or record.instance.partition("~")[0]
    return record


def describe_process(client: RecordOwner, record: Record) -> None:
    """Copy the calling session's agent program and process identity into ``record``, its stored state.

    If an agent now runs in a different process, also reset what the old process's hooks reported.
    """
    session = client.session
    process = session.running_in
    if session.harness and not record.process.matches(process):
        record.forget_process()
    record.harness = session.harness
    record.process = process
    record.native = session.conversation
    record.pin = session.pin
    record.shared = bool(client.bus_name or (process.pid and not session.process.pid))


def own_conversation(client: RecordOwner, session: Session | None = None) -> str:
    """Return the agent program's ID for the calling conversation, or ``""`` if the program provides none.

    The runs of a named program count as one conversation.

    :param session: the calling session, if the client is still identifying it.
    """
    session = session or client.session
    if session.program_id:
        return session.program_id
    return session.conversation or (
        "" if session.shared.pid else named_in(client.box.harnesses, session.harness, client.environ)
    )


def harness_instance(client: RecordOwner, session: Session | None = None) -> str:
    """Return the session ID that corresponds to :func:`own_conversation`, or ``""`` if there is none."""
    conversation = own_conversation(client, session)
    return conversation and conversation_uuid((session or client.session).harness, conversation)


def is_current(client: RecordOwner, record: Record) -> bool:
    """Check whether the session ID stored in ``record`` still belongs to the calling conversation and process."""
    session = client.session
    if not record.instance or record.ended or (session.harness and not record.process.matches(session.running_in)):
        return False
    return own_conversation(client).lower() in ("", record.conversation, record.instance.partition("~")[0])


def is_replaced(client: RecordOwner, record: Record) -> bool:
    """Check whether the calling process has gone on from the calling conversation to the one in ``record``."""
    if is_current(client, record) or not record.process.matches(client.session.running_in):
        return False
    return harness_instance(client) in (instance.partition("~")[0] for instance in record.lineage.follows)


def previous_handle(client: RecordOwner) -> str:
    """Return the handle that a resumed conversation had before, or ``""`` if this session is not resuming one."""
    named = harness_instance(client)
    if not named or is_current(client, load_own_record(client)):
        return ""
    before = read(client.folder.files, Records(client.folder, client.box).path_of_id(named))
    return before.handles.get(before.root_for(client.project.root), "") if before else ""


def choose_id(client: RecordOwner, agents: dict[str, Any]) -> str:
    """Choose the calling session's ID. A node may later assign a different one.

    An ID names a mailbox, so no two running sessions may share one. A second process that runs the same conversation
    therefore gets a random ID, until a node assigns it a numbered variant of the conversation's ID.

    :param agents: the registry's entries.
    """
    session, named = client.session, harness_instance(client)
    record = client.edited or read(client.folder.files, own_record_path(client))
    if record is not None and is_current(client, record):
        return record.instance
    entries, process = [entry for _, entry in Entry.items(agents)], session.running_in
    for entry in entries:
        kept = entry.instance
        if named and kept.partition("~")[0] == named and entry.process and entry.process.matches(process):
            return kept
        if not named and kept and session.is_process_of(entry):
            return kept
    if named:
        live = Records(client.folder, client.box).live()
        others = (other for other in live if not other.process.matches(process))
        listed = (entry for entry in entries if entry.instance == named)
        is_held = any(entry.may_be_alive(session) and not session.recorded_by(entry) for entry in listed)
        if all(other.instance != named for other in others) and not is_held:
            return named
    else:
        from sotbus.client.session import migrations

        if registered := record.instance if record else migrations.read_id(find_state_folder(client)[0], session):
            return registered
    return format_uuid4(os.urandom(16).hex())
