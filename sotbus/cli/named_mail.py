"""The mailboxes that ``log NAME`` and ``watch NAME`` show: those that the session of that name would poll."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.cli import messages
from sotbus.comm.mailbox.state_folder import StateMail, find_state_folder, is_foreign_state
from sotbus.comm.registry.entry import Entry
from sotbus.comm.registry.handles import is_handle
from sotbus.comm.session import record as records
from sotbus.comm.session.autostart import make_node_client
from sotbus.comm.session.mail import PERSON_CLAIM, Mailbox, Mailboxes, own_mailboxes, read_claim
from sotbus.comm.session.mailboxes import HANDLE, list_mailboxes
from sotbus.errors import BadHandle, NotHere, RegistryUnreadable, SotbusError
from sotbus.wire.boxes import command_on
from sotbus.wire.history import Bearers, BearersRequest
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from sotbus.comm.session.client import Client
    from sotbus.wire.history import Bearer

NODE_WAIT_S = 2.0


def find_mailboxes(client: Client, named: str | None, *, waits: bool = False) -> Mailboxes:
    """Return the mailboxes for the name on a command line, or by default this session's. ``@NAME`` is only an inbox.

    :param waits: see :func:`own_mailboxes`.

    *Errors*: those of :func:`sotbus.cli.messages.named_handle` and :func:`own_mailboxes`.
    """
    if named is None:
        return own_mailboxes(client, waits=waits)
    try:
        handle = messages.named_handle(client, named)
    except (NotHere, BadHandle):
        bearers = [] if named.startswith("@") else ask_for_bearers(client, named).sessions
        if not bearers:
            raise
        return _for_label(client, bearers[0])
    inbox = Mailbox(client, handle)
    if named.startswith("@"):
        return Mailboxes([inbox])
    entry = _find_entry(client, handle)
    if entry is None:
        instance = next((bearer.id for bearer in ask_for_bearers(client, handle).sessions), "")
    elif entry.is_on(client.box.declared_host):
        instance = entry.instance
    else:
        instance = ""
        if entry.instance:
            command = command_on(entry.host, f"log {handle}")
            client.notify(shown(f"note: its replies and notices are on {entry.host}; run '{command}'"))
    return Mailboxes([inbox, *list_other_mailboxes(client, handle, instance)])


def _for_label(client: Client, bearer: Bearer) -> Mailboxes:
    """Return the mailboxes of a session that was named by its label. *Errors*: GateRefused."""
    entry = _find_entry(client, bearer.handle)
    has_handle = entry is not None and entry.instance == bearer.id
    inboxes = [Mailbox(client, messages.named_handle(client, bearer.handle))] if has_handle else []
    return Mailboxes([*inboxes, *list_other_mailboxes(client, bearer.handle, bearer.id)])


def ask_for_bearers(client: Client, name: str) -> Bearers:
    """Return the sessions that have or had a name, if this box's node is running and knows any."""
    with suppress(SotbusError):
        return make_node_client(client, starts=False).call(BearersRequest(name), NODE_WAIT_S)
    return Bearers(sessions=[])


def list_holders_mailboxes(client: Client, name: str) -> list[Mailbox]:
    """Return the mailboxes, besides its inbox, of the session that holds a handle on this box now."""
    entry = _find_entry(client, name)
    is_here = entry is not None and entry.is_on(client.box.declared_host)
    return list_other_mailboxes(client, name, entry.instance) if entry is not None and is_here else []


def list_other_mailboxes(client: Client, handle: str, instance: str) -> list[Mailbox]:
    """Return the mailboxes of the session with an ID, except for the inbox of ``handle``."""
    state, is_announced = find_state_folder(client)
    has_state = is_announced or (os.path.isdir(f"{state}/mail") and not is_foreign_state(client, state))
    if not instance or "/" in instance or "\0" in instance:
        return []
    record, is_running = _find_record(client, instance)
    services = [name for name, claim in record.services.items() if is_running and _holds(state, name, claim)]
    boxes = []
    for kind, key in list_mailboxes(record, (), services, lambda name: _find_entry(client, name)):
        if kind != HANDLE and has_state:
            boxes.append(Mailbox(client.with_folder(StateMail(state, kind)), key))
        elif kind == HANDLE and key != handle and record.activity and is_handle(key):  # a terminal polls only one
            boxes.append(Mailbox(client, key))
    return boxes


def _find_record(client: Client, instance: str) -> tuple[records.Record, bool]:
    """Return a session's last record, and whether it is running."""
    stored = records.Records(client.folder, client.box)
    for record in stored.live():
        if record.instance == instance:
            return record, True
    record = records.read(stored.path_of_id(instance)) or records.Record()
    record.instance = instance
    return record, False


def _holds(state: str, service: str, claim: str) -> bool:
    """Check whether a session's claim to a service is still valid. No claim covers the person's inbox."""
    return claim not in ("", PERSON_CLAIM) and "/" not in service and read_claim(state, service) == claim


def _find_entry(client: Client, handle: str) -> Entry | None:
    with suppress(RegistryUnreadable):
        return client.registry.find(handle)
    return None
