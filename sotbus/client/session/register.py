"""A session's registration with this machine's node, which gives the session an address (docs/addressing.md).

:func:`join` and :func:`leave` call the functions of the same names in :mod:`sotbus.client.session.join`, and also
notify the node.

A daemon can *watch* a session's process, which keeps the session's handle live while the process runs. sot-comm calls
such a session a *row*. The requests about rows work with any sot-comm daemon, not only a node (sot-comm v1, The wire:
``agent.join``).
"""

from __future__ import annotations

import os
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from sotbus.client.session import autostart
from sotbus.client.session import join as membership
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.node_presence import is_contained
from sotbus.client.session.record import (
    OwnRecordEditor,
    Record,
    Records,
    choose_id,
    describe_process,
    harness_instance,
    is_current,
    load_own_record,
    own_conversation,
    own_record_path,
    read,
)
from sotbus.errors import GateRefused, NeedsNode, NotJoined, RegistryUnreadable, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.machine.runtime_folder import find_node_sockets, socket_path
from sotbus.wire import subcodes
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.wire.session_operations import RegisterRequest


WAIT_S = 2.0
"""Seconds that a join waits for each response from the daemon before it continues without one."""

HELD_CODE = "held_by_row"
"""The error code with which a daemon reports that a session it watches already holds a handle."""

UNSUPPORTED_CODES = ("unknown_op", "unknown_workspace")
"""The error codes of daemons that cannot be asked whether a session they watch holds a handle."""

NODE_WAIT_S = 8.0
"""Seconds that a join waits for the node to start. It is well within the deadline of the session-start hook."""

DOCTOR_HINT = "run 'sotbus doctor'"


def has_socket(client: Client) -> bool:
    """Check whether a daemon's socket is configured or exists. This is cheaper than importing the node client."""
    if client.acts_for:  # the node would attest its own process
        return False
    environ = client.environ
    named = environ.get("SOT_SOCKET") or client.settings.node_socket or client.settings.possible_sockets
    return bool(named) or os.path.exists(socket_path(environ)) or any(find_node_sockets(environ, client.folder.root))


def held_by_row(client: Client, handle: str) -> str:
    """Ask this machine's daemon whether it knows of another session that holds ``handle``.

    Return the daemon's explanation if so, and otherwise ``""``. If the request fails, also return ``""``; warn unless
    no daemon is running or it does not support the request.

    The request is sot-comm's ``agent.join`` with an empty ``workspace_id``.
    """
    if not has_socket(client):
        return ""
    from sotbus.wire.session_operations import JoinRequest

    try:
        make_node_client(client).call(JoinRequest("", handle, client.session.row), WAIT_S)
    except SotbusError as error:
        if error.code == HELD_CODE:
            return str(error) or HELD_CODE
        is_unsupported = error.code in UNSUPPORTED_CODES or error.subcode == subcodes.UNKNOWN_OP
        if not (isinstance(error, NeedsNode) or is_unsupported):
            why = shown(str(error))
            client.notify(f"warning: cannot ask the node whether another session holds @{handle}: {why}")
    return ""


def watch_process(client: Client, process: tuple[int, str]) -> str:
    """Ask the node to keep a session's handle live for as long as the session's process runs.

    Return the ID that the node gives this registration (a workspace ID, in sot-comm's terms), or ``""`` on failure.
    """
    if not has_socket(client):
        return ""
    from sotbus.wire.session_operations import RowRequest

    try:
        return make_node_client(client).call(RowRequest(process[0], int(process[1])), WAIT_S).workspace_id
    except SotbusError:
        return ""


def declare_handle(client: Client, handle: str) -> None:
    """Report this session's handle to the daemon that watches the session, if there is one.

    A failure is only a warning, because the join has succeeded.
    """
    if not (client.session.row and has_socket(client)):
        return
    from sotbus.wire.session_operations import JoinRequest

    try:
        make_node_client(client).call(JoinRequest(client.session.row, handle), WAIT_S)
    except NeedsNode:
        return
    except SotbusError as error:
        client.notify(f"warning: cannot report this session's handle @{handle} to the node: {shown(str(error))}")


def _registration(client: Client, handle: str, conversation: str) -> RegisterRequest:
    """Build the request that registers this session's process. *Errors*: FolderError, GateRefused."""
    from sotbus.wire.session_operations import RegisterRequest

    session = client.session
    session.check_named()
    return RegisterRequest(
        session.harness,
        "" if session.conversation else conversation,  # the node reads it from the call's environment
        handle=handle or None,
        cwd=client.project.root,
        pid=session.running_in.pid,
        start=session.running_in.start,
    )


def register(client: Client, handle: str) -> None:
    """Write the record file of a session that has just joined, and register the session with the node if it is running.

    A node that starts later finds the session through the file, unless the session is in a container. That one stays
    pending until it has reached the node. If the session has no label (the name in its address) yet, the handle becomes
    its label. On failure, warn instead of raising: the session can still use its handle.
    """
    has_node = has_socket(client)
    needs_record = has_node or client.session.harness or client.bus_name or client.edited
    if not (needs_record or os.path.exists(own_record_path(client))):
        return  # a record would add nothing to the registry entry
    try:
        with OwnRecordEditor(client) as record:
            instance = choose_id(client, client.registry.agents())
            record.pending = True
            try:
                assigned = _ask_for_id(client, handle, instance) if has_node else ""
                instance, record.pending = assigned or instance, not assigned and is_contained(client)
            finally:
                _store_id(client, record, instance, handle, own_conversation(client))
    except (SotbusError, OSError) as error:
        client.notify(f"warning: @{handle} has a handle but no address yet: {shown(str(error))}")


def register_as(client: Client, handle: str, instance: str) -> None:
    """Register the caller's process for a session that joined earlier. A refusal changes nothing.

    :param instance: the session's ID, or ``""`` if it has none yet.

    *Errors*: NeedsNode; Refused; OSError; registry errors.
    """
    with OwnRecordEditor(client) as record:
        conversation = harness_instance(client) or instance or choose_id(client, client.registry.agents())
        request = _registration(client, handle, conversation.partition("~")[0])
        assigned = make_node_client(client).call(request, WAIT_S).id
        _store_id(client, record, assigned, handle, own_conversation(client))


def _ask_for_id(client: Client, handle: str, proposed: str) -> str:
    """Register the session with the node, and return the session ID that the node assigns.

    Return ``""`` if no node is running. *Errors*: Refused.
    """
    conversation = harness_instance(client) or proposed.partition("~")[0]
    try:
        return make_node_client(client).call(_registration(client, handle, conversation), WAIT_S).id
    except NeedsNode:
        return ""


def why_no_address(client: Client, handle: str) -> str:
    """Return why a session that has joined has no address, followed by "; " and the remedy, or ``""`` if it has one.

    A registration that failed only for the moment does not count, because the next hook repeats it.
    """
    record = load_own_record(client)
    if record.pending and has_socket(client):
        try:
            _ask_for_id(client, handle, record.instance)
        except SotbusError as error:
            if error.code == "op_denied":
                return shown(f"{error}; {error.hint or DOCTOR_HINT}")
    return autostart.why_no_node(client)


def sync(client: Client, key: str = "") -> None:
    """Make the node read a session's record file now, instead of at its next periodic scan. *Errors*: Refused.

    :param key: the session's :attr:`Session.key`; by default the caller's.
    """
    if not has_socket(client):
        return
    from sotbus.wire.session_operations import SyncRequest

    try:
        make_node_client(client).call(SyncRequest(key or client.session.key), WAIT_S)
    except NeedsNode:
        return


def own_handle(client: Client) -> str:
    """Return this session's handle, or ``""`` if it has not joined.

    *Errors*: GateRefused if ``$SOT_COMM_SELF_FILE`` or ``$SOT_WORKSPACE_ID`` was inherited from another session.
    """
    try:
        return client.identity().handle
    except GateRefused:
        raise
    except NotJoined:
        client.session.check_gate(None)
        return ""


def _store_id(client: Client, record: Record, instance: str, handle: str, conversation: str) -> None:
    """Store the session's ID in its record and in all its registry entries. *Errors*: registry errors."""
    conversation = conversation.lower() or record.conversation
    if instance != record.instance:
        is_same = conversation == record.conversation and is_current(client, record)
        is_temporary = is_same and instance.startswith(conversation) and not record.instance.startswith(conversation)
        record.former = record.instance if is_temporary else ""
        if not is_temporary:
            is_successor = _replaces_last_conversation(client, record, instance)
            record.lineage.begin_conversation(replaced=record.instance if is_successor else "")
        record.subagents.clear()
        record.mail.told = {}
        _restore_last_run(client, record, instance)
    describe_process(client, record)
    record.instance = instance
    record.conversation = conversation
    record.note_registration(float(client.clock()))
    if not handle:
        return
    if client.session.guarded:
        record.handles.clear()  # a session with a fixed identity has only one handle
    record.handle = record.handles[client.project.root] = handle
    record.left.pop(client.project.root, None)

    def change(document: dict[str, Any]) -> bool:
        entries = ((name, Entry.find(document["agents"], name)) for name in record.handles.values())
        own = [entry for name, entry in entries if entry and (name == handle or client.session.has_joined_as(entry))]
        outdated = [entry for entry in own if entry.instance != instance and not client.session.is_outside(entry)]
        for entry in outdated:
            entry.instance = instance
        return bool(outdated)

    was_pending, record.pending = record.pending, True
    agents = client.registry.agents()
    record.topics = list(Entry.find_or_empty(agents, handle).expertise)
    if change({"agents": agents}):
        client.registry.update(change, client.settings.lock_wait_s)
    record.pending = was_pending


def _restore_last_run(client: Client, record: Record, instance: str) -> None:
    """Give ``record`` the label and the originals that the conversation ``instance`` had in its last run."""
    last = _read_last_run(client, instance)
    record.names = last.names
    record.lineage.moved_from = last.lineage.moved_from or record.lineage.moved_from


def last_topics(client: Client) -> list[str]:
    """Return the topics that the caller's conversation had in its last run; none if it is new."""
    try:
        instance = choose_id(client, client.registry.agents())
    except RegistryUnreadable:  # the join reports it
        return []
    return clean_topics(_read_last_run(client, instance).topics)


def _read_last_run(client: Client, instance: str) -> Record:
    records = Records(client.folder, client.box)
    kept = read(client.folder.files, records.path_of_id(instance))
    return (kept and records.last(instance, kept.process)) or Record()  # a killed run has not updated the copy


def _replaces_last_conversation(client: Client, record: Record, instance: str) -> bool:
    """Check whether the conversation ``instance`` follows the one in ``record``.

    It does so only if it is new and runs in the same process. A resumed conversation follows none.
    """
    if not (record.instance and record.harness and record.process.matches(client.session.running_in)):
        return False
    return not os.path.exists(Records(client.folder, client.box).path_of_id(instance))


def note_replaced(client: Client, record: Record, conversation: str) -> None:
    """Set ``record.lineage.follows`` for a new conversation, which has replaced another one of the same shared process.

    Each conversation of such a process has its own record file, so only the agent program can report this.

    :param conversation: the agent program's ID of the replaced conversation; ``""`` for the one that was active last.
    """
    found = Records(client.folder, client.box).read_current()
    others = [
        other
        for other in found
        if other is not None and other.process.matches(record.process) and other.instance not in ("", record.instance)
    ]
    if named := [other for other in others if conversation.lower() in ("", other.conversation)]:
        replaced = max(named, key=lambda other: other.turn.active_at)
        record.lineage.follow(replaced.instance, replaced.lineage)


def register_session(client: Client, **named: str) -> str:
    """Register this session with the node, with or without a handle, and return its address.

    :param named: explicit values for ``label``, ``harness`` and ``conversation``.

    *Errors*: NeedsNode; Refused; GateRefused; OSError; registry errors.
    """
    session, label = client.session, named.get("label", "")
    if session.ancestry.job:
        session.check_not_barred(label, client.registry.find(label))
        if not session.harness and named.keys() & {"harness", "conversation"}:
            raise GateRefused(
                "a job may not register as an agent's conversation; nothing was written",
                hint="omit --harness and --conversation",
            )
    conversation = "" if "harness" in named else own_conversation(client)
    handle = own_handle(client)
    changes: dict[str, Any] = dict(named)
    found = make_node_client(client).call(replace(_registration(client, handle, conversation), **changes))
    with OwnRecordEditor(client) as record:
        _store_id(client, record, found.id, handle, own_conversation(client))
        record.harness = record.harness if record.shared else named.get("harness") or record.harness
        if "label" in named:
            record.names.register(named["label"])
    return found.address


def join(client: Client, **wanted: Any) -> membership.Joined:
    """Take a handle and register with the node; see :func:`sotbus.client.session.join.join` for parameters and errors.

    If a node is running, it keeps the handle live while the session's process runs, checks that no other session it
    knows of holds the handle, and assigns the session's address. If the node does not respond, the join still succeeds,
    with a warning.
    """
    autostart.ensure_node(client, NODE_WAIT_S)
    joined = membership.join(
        client,
        watch=lambda process: watch_process(client, process),
        ask=lambda handle: held_by_row(client, handle),
        **wanted,
    )
    declare_handle(client, joined.handle)
    register(client, joined.handle)
    return joined


def leave(client: Client, name: str | None = None, *, repin: bool = False) -> tuple[str, membership.LeaveOutcome]:
    """Release a handle, then tell the node at once, because its cached registry could list the handle for 0.1 s more.

    See :func:`sotbus.client.session.join.leave` for the result and errors.
    """
    left = membership.leave(client, name, repin=repin)
    try:
        sync(client)
    except SotbusError:
        pass  # the node notices at its next pass
    return left


def parse_expertise(text: str) -> list[str]:
    """Split a comma-separated list of topics, such as ``$SOT_COMM_EXPERTISE``, and drop the empty items."""
    return clean_topics(text.split(","))


def clean_topics(topics: list[str]) -> list[str]:
    """Strip each topic, and drop the empty ones. Another program may have written them into a registry entry."""
    return [word for topic in topics if (word := topic.strip())]
