"""The slower parts of :func:`sotbus.cli.context.is_person`."""

from __future__ import annotations

import os
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from sotbus.cli.not_joined import list_self_files
from sotbus.client.session import autostart
from sotbus.client.session.job_identity import list_agent_variables
from sotbus.client.session.mail import SERVICE_VARIABLE
from sotbus.client.session.record import Records
from sotbus.errors import NeedsNode
from sotbus.machine import confinement, shells
from sotbus.machine.runtime_folder import peer_credentials
from sotbus.plugin.defaults import harnesses

if TYPE_CHECKING:
    from sotbus.client.session.client import Client


def is_plain_terminal(client: Client) -> bool:
    """Check that this command was typed at a terminal that is no session, and belongs to no agent or container."""
    if not shells.is_typed(client.box.proc) or _has_joined(client):
        return False
    if any(client.environ.get(name) for name in (SERVICE_VARIABLE, *list_agent_variables(harnesses))):
        return False
    return _is_beside_node(client)


def _has_joined(client: Client) -> bool:
    """Check whether the terminal has a handle in any project, or it or a process above it has registered."""
    with suppress(FileNotFoundError):
        if list_self_files(client):
            return True
    session = client.session
    family = [session.process, *(session.identify(above.pid, above.start) for above in session.ancestry.chain)]
    registered = [record for record in Records(client.folder, client.box).live() if record.instance or record.services]
    return any(record.process.matches(process) for record in registered for process in family)


def _is_beside_node(client: Client) -> bool:
    """Check that this process is in no container or sandbox, as seen from the node or from where that would start.

    A whole box may be a container, as under WSL, so a namespace alone says nothing. A box without a node has no inbox.
    """
    try:
        with closing(autostart.make_node_client(client).connect(for_agents=True)) as connection:
            node_pid = peer_credentials(connection.sock).pid
    except NeedsNode:
        return _may_start_node(client)
    if not node_pid:  # the node is outside this PID namespace
        return False
    node_place = confinement.describe(node_pid, client.box.proc)
    own_place = confinement.describe(os.getpid(), client.box.proc)
    is_hidden = bool(own_place) and not node_place  # as from inside another user namespace
    return not (is_hidden or confinement.difference(node_place, own_place))


def _may_start_node(client: Client) -> bool:
    record = client.settings.setup_record
    if record is None or not autostart.hosts_set_up(os.path.dirname(record)):
        return False
    try:
        return not (autostart.refusal(client) or autostart.caller_refusal(client))
    except autostart.RECORD_ERRORS:
        return False
