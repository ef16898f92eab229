"""The calling session's record: how it is loaded and changed, and which ID it gets."""

from __future__ import annotations

import os

from sotbus.comm.registry_entry import Entry
from sotbus.comm.session import record as records
from sotbus.comm.session.conversation import named_in, uuid4_of, uuid_of
from sotbus.comm.session.record import Record, Records
from sotbus.comm.state_mail import state_of
from sotbus.errors import RegistryUnreadable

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
    from sotbus.comm.session import legacy

    session, record, state = client.session, Record(), state_of(client)[0]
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
            record.pid = record.start = 0
    record.instance = record.instance or legacy.read_id(state, session)
    record.services = dict.fromkeys(legacy.read_services(state, session), "")
    record.conversation = session.conversation.lower() or record.instance.partition("~")[0]
    return record


def describe_process(client: Caller, record: Record) -> None:
    """Put the session's process into a record. What the hooks of another process reported no longer applies."""
    session = client.session
    process = session.running_in
    if session.harness and not record.process.matches(process):
        record.activity, record.tick, record.running = "", 0, {}
    record.harness, record.pid, record.start = session.harness, process.pid, process.start
    record.native = session.conversation
    record.pidns, record.boot = process.pidns, process.boot
    record.shared = bool(client.bus_name or (process.pid and not session.process.pid))


def conversation_of(client: Caller) -> str:
    """The harness's ID of the session's conversation, ``""`` where it names none."""
    session = client.session
    return session.conversation or ("" if session.shared.pid else named_in(session.harness, client.environ))


def harness_instance(client: Caller) -> str:
    """The ID that belongs to this conversation; ``""`` where the harness names none."""
    conversation = conversation_of(client)
    return conversation and uuid_of(client.session.harness, conversation)


def is_current(client: Caller, record: Record) -> bool:
    """Whether a record's ID belongs to the conversation and the process that are calling."""
    session = client.session
    if not record.instance or record.ended or (session.harness and not record.process.matches(session.running_in)):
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
    entries, process = [entry for _, entry in Entry.items(agents)], session.running_in
    for entry in entries:
        kept = entry.instance
        if named and kept.partition("~")[0] == named and entry.has_process(process.pid, process.start):
            return kept
        if not named and kept and session.is_process_of(entry):
            return kept
    if named:
        live = Records(client.folder, client.box).live()
        others = (one for one in live if not one.process.matches(process))
        listed = (entry for entry in entries if entry.instance == named)
        if all(one.instance != named for one in others) and not any(map(session.taken_by_another, listed)):
            return named
    else:
        from sotbus.comm.session import legacy

        if registered := record.instance if record else legacy.read_id(state_of(client)[0], session):
            return registered
    return uuid4_of(os.urandom(16).hex())
