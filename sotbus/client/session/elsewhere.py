"""The check whether a session still runs, if its process is in another PID namespace than the caller."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.node import NodeClient
from sotbus.client.session.record import Records, harness_instance, read
from sotbus.errors import SotbusError
from sotbus.machine.namespaces import is_alive_inside
from sotbus.machine.processes import INITIAL_PID_NAMESPACE
from sotbus.wire.session_operations import ProcessRequest

if TYPE_CHECKING:
    from sotbus.client.session.record import RecordOwner
    from sotbus.client.session.session import Session
    from sotbus.machine.processes import ProcessId

WAIT_S = 0.5
"""Seconds to wait for the node. The caller may hold the registry lock."""


def is_alive_elsewhere(client: RecordOwner, session: Session, process: ProcessId) -> bool | None:
    """Check whether a process of this host runs in another PID namespace than ``session``. Return None if unknown.

    The host sees the processes of its containers. A container does not see the host's or another container's, so it
    asks the node. If the node cannot tell either, a container's process counts as ended if the caller has resumed its
    conversation, which is what happens after a restart of the container.
    """
    found = is_alive_inside(process, session.pidns, client.box.proc)
    if found is None:
        found = _ask_node(client, process)
    if found is None and process.pidns != INITIAL_PID_NAMESPACE and _is_resumed(client, session, process):
        return False
    return found


def _ask_node(client: RecordOwner, process: ProcessId) -> bool | None:
    """Ask the node, without starting one."""
    settings = client.settings
    node = NodeClient(
        client.environ,
        client.box.declared_host,
        socket=settings.node_socket,
        agent_socket=settings.agent_socket,
        comm_home=client.folder.root,
    )
    try:
        return node.call(ProcessRequest(process.pid, process.start, process.pidns), WAIT_S).runs
    except SotbusError:
        return None


def _is_resumed(client: RecordOwner, session: Session, process: ProcessId) -> bool:
    instance = harness_instance(client, session)
    before = read(client.folder.files, Records(client.folder, client.box).path_of_id(instance)) if instance else None
    return before is not None and before.process.matches(process)
