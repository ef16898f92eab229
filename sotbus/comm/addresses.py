"""A session's address: how it gets one from this box's node, and where its own mail lies (docs/addressing.md)."""

from __future__ import annotations

from sotbus.comm.own_daemon import WAIT_S, own_daemon
from sotbus.comm.own_id import harness_instance, note_id
from sotbus.comm.registry import entry_of, text_of
from sotbus.comm.session.conversation import VARIABLES
from sotbus.errors import GateRefused, NeedsNode, NotJoined, SotbusError
from sotbus.wire.message import shown

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from sotbus.comm.client import Client
    from sotbus.wire.agent_client import AgentClient


def agent_client(client: Client) -> AgentClient:
    """Asks this box's node about addresses."""
    from sotbus.comm.autostart import ensure_node, start_hint
    from sotbus.wire.agent_client import AgentClient

    settings = client.settings
    named = (client.environ.get(variable, "") for several in VARIABLES.values() for variable in several)
    return AgentClient(
        client.environ,
        client.box.declared_host,
        client.folder.root,
        configured=settings.agent_socket,
        node_socket=settings.node_socket,
        conversation=next(filter(None, named), ""),
        start=lambda wait_s: ensure_node(client, wait_s),
        start_hint=lambda: start_hint(settings.setup_record),
    )


def subject(client: Client) -> dict[str, Any]:
    """What a registration says of this session's process and its harness. *Errors*: FolderError, GateRefused."""
    session = client.session
    session.check_named()
    pid, start = session.process if session.process[0] else session.shared
    found: dict[str, Any] = {"harness": session.harness} if session.harness else {}
    return {**found, "pid": pid, "start": int(start)} if pid else found


def register(client: Client, handle: str) -> None:
    """Give a session that has joined its address, where a node runs, and note it in its registry entry.

    The handle is its label, unless it has another. A failure is a warning only: the session has its handle.
    """
    if own_daemon(client) is None:
        return
    from sotbus.wire.agent_operations import REGISTER

    try:
        entry = entry_of(client.registry.agents(), handle)
        conversation = harness_instance(client) or text_of(entry, "instance").partition("~")[0]
        named = {} if client.session.conversation else {"conversation": conversation}
        request = {**subject(client), **named, "handle": handle, "cwd": text_of(entry, "root")}
        instance = agent_client(client).ask(REGISTER, request, WAIT_S)["id"]
        keep_id(client, instance, handle)
    except NeedsNode:
        return  # it went meanwhile, or is another program's
    except (SotbusError, OSError) as error:
        client.notify(f"warning: @{handle} has no address yet, only its handle: {shown(str(error))}")


def own_handle(client: Client) -> str:
    """This session's handle, ``""`` where it has none. *Errors*: GateRefused for a pin or a row of another session."""
    try:
        return client.identity().handle
    except GateRefused:
        raise
    except NotJoined:
        client.session.check_gate(None)
        return ""


def keep_id(client: Client, instance: str, handle: str) -> None:
    """Note the ID that a node gave this session, also in the registry entry of its handle, where it has one.

    *Errors*: OSError; the registry's.
    """

    def change(document: dict[str, Any]) -> bool:
        own = entry_of(document["agents"], handle)
        if own is None or own.get("instance") == instance:
            return False
        own["instance"] = instance
        return True

    note_id(client, instance)
    if handle and text_of(entry_of(client.registry.agents(), handle), "instance") != instance:
        client.registry.update(change, client.settings.lock_wait_s)


def register_session(client: Client, **named: str) -> str:
    """Give this session its address, whether it has a handle or not; returns the address.

    :param named: what it says of itself: ``label``, ``harness``, ``conversation``.

    *Errors*: NeedsNode; Refused; OSError; the registry's.
    """
    from sotbus.comm.own_id import conversation_of
    from sotbus.wire.agent_operations import REGISTER

    if "conversation" not in named and "harness" not in named and not client.session.conversation:
        own = conversation_of(client)  # else the node finds it out
        named |= {"conversation": own} if own else {}
    handle = own_handle(client)
    known_as = {"handle": handle} if handle else {}
    found = agent_client(client).ask(REGISTER, {**subject(client), "cwd": client.project.root, **known_as, **named})
    keep_id(client, str(found["id"]), handle)
    return str(found["address"])
