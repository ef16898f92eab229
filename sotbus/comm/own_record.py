"""The calling session's record: how it is loaded and changed, and which ID it gets."""

from __future__ import annotations

import os

from sotbus.comm.registry import entry_of, text_of
from sotbus.comm.session import record as records
from sotbus.comm.session.conversation import named_in, uuid4_of, uuid_of
from sotbus.comm.session.record import Record, Records
from sotbus.comm.session.session import same_process
from sotbus.comm.state_mail import state_of
from sotbus.errors import RegistryUnreadable
from sotbus.files import read_whole

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Protocol

    from sotbus.comm.registry import Registry
    from sotbus.comm.session.project import Project
    from sotbus.comm.session.session import Session
    from sotbus.comm.state_mail import Located

    class Caller(Located, Protocol):
        """A client whose handle may not be known yet: it needs the record to find that."""

        registry: Registry
        project: Project
        bus_name: str
        edited: Record | None

        @property
        def session(self) -> Session: ...


def path_of(client: Caller) -> str:
    return Records(client.folder, client.box).path(client.session.key)


def load(client: Caller) -> Record:
    """This session's record; a blank one if it has never joined or registered."""
    return client.edited or records.read(path_of(client)) or _derived(client)


class Editing:
    """A context manager that locks and loads this session's record, and stores the changes, even after an error.

    Nested uses with one client share the record. *Errors*: OSError.
    """

    def __init__(self, client: Caller) -> None:
        self._client = client
        self._is_outermost = client.edited is None

    def __enter__(self) -> Record:
        client = self._client
        if client.edited is None:
            self._path = path_of(client)
            self._lock = records.lock(self._path, client.settings.lock_wait_s)
            stored = records.read(self._path)
            self._before = (repr(vars(stored)), stored.since) if stored else ("", None)
            client.edited = stored or _derived(client)
        return client.edited

    def __exit__(self, *_: object) -> None:
        client, record = self._client, self._client.edited
        if record is None or not self._is_outermost:
            return
        client.edited = None
        text, since = self._before
        with self._lock:
            if repr(vars(record)) != text:
                records.write(self._path, record)
            if record.since != since and record.harness and record.instance:
                records.write(Records(client.folder, client.box).path_of_id(record.instance), record)


def _derived(client: Caller) -> Record:
    """The record of a session that has none on disk, from its registry entries and the notes of release 0.1.0."""
    session, record = client.session, Record()
    describe_process(client, record)
    try:
        agents = client.registry.agents()
    except RegistryUnreadable:
        agents = {}
    own = [(handle, entry) for handle in agents if (entry := entry_of(agents, handle)) and session.has_joined_as(entry)]
    for handle, entry in sorted(own, key=lambda one: text_of(one[1], "joined")):
        record.handle = record.handles[text_of(entry, "root")] = handle
        record.instance = text_of(entry, "instance")
        if not same_process(entry, session.running_in):
            record.pid = record.start = 0
    record.instance = record.instance or _old_note(client, "id")
    record.services = dict.fromkeys(_old_note(client, "services").split(), "")
    record.conversation = session.conversation.lower() or record.instance.partition("~")[0]
    return record


def _old_note(client: Caller, what: str) -> str:
    try:
        return read_whole(f"{state_of(client)[0]}/mail/self/{client.session.slot}.{what}").decode()
    except (OSError, UnicodeDecodeError):
        return ""


def describe_process(client: Caller, record: Record) -> None:
    """Put the session's process into a record. What the hooks of another process reported no longer applies."""
    session = client.session
    pid, start = session.running_in
    if session.harness and record.process != (pid, start):
        record.activity, record.tick, record.running = "", 0, {}
    record.harness, record.pid, record.start = session.harness, pid, int(start or 0)
    record.native = session.conversation
    record.pidns, record.boot = session.pidns, client.box.boot_id or ""
    record.shared = bool(client.bus_name or (pid and not session.process[0]))


def conversation_of(client: Caller) -> str:
    """The harness's ID of the session's conversation, ``""`` where it names none."""
    session = client.session
    return session.conversation or ("" if session.shared[0] else named_in(session.harness, client.environ))


def harness_instance(client: Caller) -> str:
    """The ID that belongs to this conversation; ``""`` where the harness names none."""
    conversation = conversation_of(client)
    return conversation and uuid_of(client.session.harness, conversation)


def is_current(client: Caller, record: Record) -> bool:
    """Whether a record's ID belongs to the conversation and the process that are calling."""
    session = client.session
    if not record.instance or record.ended or (session.harness and record.process != session.running_in):
        return False
    return conversation_of(client).lower() in ("", record.conversation, record.instance.partition("~")[0])


def previous_handle(client: Caller) -> str:
    """The handle that a resumed conversation had before; empty if this session is not resuming one."""
    named = harness_instance(client)
    if not named or is_current(client, load(client)):
        return ""
    before = records.read(Records(client.folder, client.box).path_of_id(named))
    return before.handles.get(before.root_for(client.project.root), "") if before else ""


def choose_id(client: Caller, agents: dict[str, Any]) -> str:
    """The session's ID, unless a node assigns another one.

    An ID names a mailbox, so no two running sessions may share one. A second process on a conversation therefore gets
    a random ID: only a node can assign fork numbers.

    :param agents: the registry's entries.
    """
    session, named = client.session, harness_instance(client)
    record = client.edited or records.read(path_of(client))
    if record is not None and is_current(client, record):
        return record.instance
    entries = [entry for entry in (entry_of(agents, handle) for handle in agents) if entry is not None]
    for entry in entries:
        kept = text_of(entry, "instance")
        if named and kept.partition("~")[0] == named and same_process(entry, session.running_in):
            return kept
        if not named and kept and session.is_process_of(entry):
            return kept
    if named:
        others = (one for one in Records(client.folder, client.box).live() if one.process != session.running_in)
        listed = (entry for entry in entries if text_of(entry, "instance") == named)
        if all(one.instance != named for one in others) and not any(map(session.taken_by_another, listed)):
            return named
    elif registered := record.instance if record else _old_note(client, "id"):
        return registered
    return uuid4_of(os.urandom(16).hex())
