"""A session's registration with this box's node, which gives it an address (docs/addressing.md)."""

from __future__ import annotations

import os

from sotbus.comm.registry.entry import Entry
from sotbus.comm.session import autostart
from sotbus.comm.session import join as membership
from sotbus.comm.session import record as own_record
from sotbus.comm.session.autostart import node_of
from sotbus.errors import GateRefused, NeedsNode, NotJoined, SotbusError
from sotbus.machine.runtime_folder import socket_path, sockets_of
from sotbus.wire.message import shown

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from sotbus.comm.session.client import Client
    from sotbus.comm.session.record import Record
    from sotbus.wire.operations import RegisterRequest


WAIT_S = 2.0
"""How long a join waits for each answer of the daemon, in seconds; it goes on without it then."""

HELD = "held_by_row"
"""The code of the refusal that keeps a session from taking a handle."""

NO_ANSWER = ("unknown_op", "unknown_workspace")
"""Codes of daemons that do not know the question."""


def has_socket(client: Client) -> bool:
    """Whether a daemon may be running. Cheaper than importing the client to find out."""
    environ = client.environ
    named = environ.get("SOT_SOCKET") or client.settings.node_socket
    return bool(named) or os.path.exists(socket_path(environ)) or any(sockets_of(environ, client.folder.root))


def held_by_row(client: Client, handle: str) -> str:
    """The daemon's refusal where a row of this box holds a handle, else ``""``; a failure is a warning.

    A session outside any row asks with ``agent.join`` and an empty ``workspace_id``.
    """
    if not has_socket(client):
        return ""
    from sotbus.wire.operations import JoinRequest

    try:
        node_of(client).call(JoinRequest("", handle, client.session.row), WAIT_S)
    except SotbusError as error:
        if error.code == HELD:
            return str(error) or HELD
        if not (isinstance(error, NeedsNode) or error.code in NO_ANSWER or str(error).startswith("unknown op")):
            why = shown(str(error))
            client.notify(f"warning: cannot ask the node whether another session holds @{handle}: {why}")
    return ""


def watch(client: Client, process: tuple[int, str]) -> str:
    """Have the node watch a process and keep its handle live; returns the row's workspace ID, or ``""``."""
    if not has_socket(client):
        return ""
    from sotbus.wire.operations import RowRequest

    try:
        return node_of(client).call(RowRequest(process[0], int(process[1])), WAIT_S).workspace_id
    except SotbusError:
        return ""


def declare(client: Client, handle: str) -> None:
    """Report the row's handle to the daemon. A failure is only a warning, because the join has succeeded."""
    if not (client.session.row and has_socket(client)):
        return
    from sotbus.wire.operations import JoinRequest

    try:
        node_of(client).call(JoinRequest(client.session.row, handle), WAIT_S)
    except NeedsNode:
        return
    except SotbusError as error:
        client.notify(f"warning: cannot report this session's handle @{handle} to the node: {shown(str(error))}")


def _registration(client: Client, handle: str, conversation: str) -> RegisterRequest:
    """The request that registers this session's process. *Errors*: FolderError, GateRefused."""
    from sotbus.wire.operations import RegisterRequest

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
    """Record who a joined session is, and tell the node if one runs. A node that starts later reads the record.

    The handle is its label, unless it has another. A failure is a warning only: the session has its handle.
    """
    has_node = has_socket(client)
    needs_record = has_node or client.session.harness or client.bus_name or client.edited
    if not (needs_record or os.path.exists(own_record.path_of(client))):
        return  # the registry entry says all there is to say
    try:
        with own_record.Editing(client) as record:
            instance = own_record.choose_id(client, client.registry.agents())
            record.pending = has_node
            try:
                if has_node:
                    instance = _ask_for_id(client, handle, instance)
                    record.pending = False
            finally:
                _keep_id(client, record, instance, handle, own_record.conversation_of(client))
    except (SotbusError, OSError) as error:
        client.notify(f"warning: @{handle} has a handle but no address yet: {shown(str(error))}")


def _ask_for_id(client: Client, handle: str, proposed: str) -> str:
    """The ID that the node assigns; the proposed one if no node responds. *Errors*: Refused."""
    conversation = own_record.harness_instance(client) or proposed.partition("~")[0]
    try:
        return node_of(client).call(_registration(client, handle, conversation), WAIT_S).id
    except NeedsNode:
        return proposed


def sync(client: Client) -> None:
    """Make the node read this session's record now, instead of at its next pass. *Errors*: Refused."""
    if not has_socket(client):
        return
    from sotbus.wire.operations import SyncRequest

    try:
        node_of(client).call(SyncRequest(client.session.key), WAIT_S)
    except NeedsNode:
        return


def own_handle(client: Client) -> str:
    """This session's handle, ``""`` where it has none. *Errors*: GateRefused for a pin or a row of another session."""
    try:
        return client.identity().handle
    except GateRefused:
        raise
    except NotJoined:
        client.session.check_gate(None)
        return ""


def _keep_id(client: Client, record: Record, instance: str, handle: str, conversation: str) -> None:
    """Put the session's ID into its record and into all its registry entries. *Errors*: the registry's."""
    conversation = conversation.lower() or record.conversation
    if instance != record.instance:
        is_same = conversation == record.conversation and own_record.is_current(client, record)
        is_temporary = is_same and instance.startswith(conversation) and not record.instance.startswith(conversation)
        record.former = record.instance if is_temporary else ""
        record.label, record.running, record.finished, record.tools = "", {}, {}, {}
        record.told = {}
    own_record.describe_process(client, record)
    record.instance, record.conversation = instance, conversation
    record.since, record.ended = float(client.clock()), False
    if not handle:
        return
    if client.session.guarded:
        record.handles.clear()  # a pin has one handle
    record.handle = record.handles[client.project.root] = handle
    record.left.pop(client.project.root, None)

    def change(document: dict[str, Any]) -> bool:
        entries = ((name, Entry.find(document["agents"], name)) for name in record.handles.values())
        own = [entry for name, entry in entries if entry and (name == handle or client.session.has_joined_as(entry))]
        outdated = [entry for entry in own if entry.instance != instance]
        for entry in outdated:
            entry.instance = instance
        return bool(outdated)

    was_pending, record.pending = record.pending, True
    if change({"agents": client.registry.agents()}):
        client.registry.update(change, client.settings.lock_wait_s)
    record.pending = was_pending


def register_session(client: Client, **named: str) -> str:
    """Give this session its address, whether it has a handle or not; returns the address.

    :param named: what it says of itself: ``label``, ``harness``, ``conversation``.

    *Errors*: NeedsNode; Refused; OSError; the registry's.
    """
    conversation = "" if "harness" in named else own_record.conversation_of(client)
    handle = own_handle(client)
    found = node_of(client).call(_registration(client, handle, conversation).replace(**named))
    with own_record.Editing(client) as record:
        _keep_id(client, record, found.id, handle, own_record.conversation_of(client))
        record.harness = record.harness if record.shared else named.get("harness") or record.harness
        record.label = named.get("label", record.label)
    return found.address


NODE_WAIT_S = 8.0
"""How long a join waits for a node that it starts, in seconds; well within the deadline of the start hook."""


def join(client: Client, **wanted: Any) -> membership.Joined:
    """Take a handle as :func:`membership.join` does, whose parameters and *Errors* these are.

    Where a node runs, it watches the session's process, is asked whether a row holds the handle, and gives the session
    its address. A node that does not answer is a warning.
    """
    autostart.ensure_node(client, NODE_WAIT_S)
    joined = membership.join(
        client, watch=lambda process: watch(client, process), ask=lambda handle: held_by_row(client, handle), **wanted
    )
    declare(client, joined.handle)
    register(client, joined.handle)
    return joined


def leave(client: Client, name: str | None = None) -> tuple[str, str]:
    """:func:`membership.leave`, and tell the node, whose view of the registry may be 0.1 s old."""
    left = membership.leave(client, name)
    try:
        sync(client)
    except SotbusError:
        pass  # it notices by itself
    return left


def expertise_of(text: str) -> list[str]:
    """What a session knows, from a list with commas (``$SOT_COMM_EXPERTISE``)."""
    return [word for part in text.split(",") if (word := part.strip())]
