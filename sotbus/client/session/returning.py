"""Registration of a caller that has a handle, but is unknown to the node (docs/adr/0005-session-files.md).

That is a script in a later shell than the one that joined with its self file, or a session that joined through another
sot-comm program. Without this its mail would be anonymous or plain, and so pass mutes and get no replies.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.client.session import self_file
from sotbus.client.session.outbox import touch
from sotbus.client.session.record import OwnRecordEditor, Records, load_own_record
from sotbus.client.session.register import register_as, sync
from sotbus.errors import SotbusError
from sotbus.folder.registry.entry import Entry

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.client.session.record import Record


def register_caller(client: Client) -> bool:
    """Register the caller as the session that has its handle. Return whether a refused request is worth repeating."""
    if client.edited is not None:  # the refused request is a registration
        return False
    try:
        return _has_joined(client) and _register(client)
    except (SotbusError, OSError):  # the node's refusal stands
        return False


def _has_joined(client: Client) -> bool:
    own = self_file.read(client.folder.files, client.session.own_path)
    return own.root == client.project.root if own else bool(client.foreign_handle())


def _register(client: Client) -> bool:
    handle = client.identity().handle
    entry = client.registry.find(handle)
    if entry is None or not _may_stand_for(client, entry, load_own_record(client)):
        return False
    with OwnRecordEditor(client) as record:  # its lock makes simultaneous callers agree on the ID
        entry = client.registry.find(handle) or Entry({})
        has_same_id = bool(entry.instance) and entry.instance == record.instance
        if has_same_id and record.process.matches(client.session.running_in):
            # Another command of this shell has just registered it, or it has released its ID.
            return True
        register_as(client, handle, entry.instance)
    touch(client, handle)
    sync(client)
    return True


def _may_stand_for(client: Client, entry: Entry, record: Record) -> bool:
    """Check that registering takes nothing from an agent, which its own hooks register, or from another box."""
    session = client.session
    if not entry.is_on(session.host) or client.bus_name:
        return False
    if session.harness:
        return not (entry.has_slot or entry.instance)
    has_agents_id = os.path.exists(Records(client.folder, client.box).path_of_id(entry.instance))
    return not (entry.harness or record.harness or has_agents_id)
