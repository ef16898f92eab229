"""Following a conversation's name from inside a container, whose files the node never opens."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from sotbus.client.session.record import OwnRecordEditor, is_current, load_own_record, own_conversation
from sotbus.errors import SotbusError
from sotbus.machine.files import file_version

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client

LOOK_S = 1.0
"""Seconds between a watcher's checks of the agent's file."""


def follow_name(call: HookCall, client: Client) -> None:
    """Store each new name of the conversation, until this process exits. Errors are retried.

    :param client: a client that no other thread uses.
    """
    path = call.harness.name_file(call.environ, client.session.running_in.pid)
    conversation = own_conversation(client)
    seen = None
    while path:
        version = file_version(path)
        if version != seen and _store(client, call.harness.given_name(path, conversation)):
            seen = version
        time.sleep(LOOK_S)


def _store(client: Client, name: str) -> bool:
    """Store a name and tell the node. Return False if that has to be tried again."""
    from sotbus.client.session.register import sync

    try:
        if not load_own_record(client).names.is_new(name):
            return True
        with OwnRecordEditor(client) as record:
            if not is_current(client, record):
                return False
            record.names.rename(name)
        sync(client)
    except (SotbusError, OSError):
        return False
    return True
