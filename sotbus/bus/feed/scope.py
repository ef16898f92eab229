"""The mailboxes in which a session's mail is searched, and the rule for who may read them."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.session import record as records
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.job_identity import list_agent_variables
from sotbus.client.session.mail import PERSON_CLAIM, Mailboxes, SessionMailbox, named_inbox, own_mailboxes, read_claim
from sotbus.client.session.mailboxes import list_mailboxes
from sotbus.client.state_folder import StateMail, find_state_folder, is_foreign_state
from sotbus.errors import BadHandle, NotHere, NotJoined, Refused, RegistryUnreadable, SotbusError
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.text import bounded
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.defaults import harnesses, shared_files
from sotbus.wire.boxes import command_on
from sotbus.wire.history import Bearers, BearersRequest
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from sotbus.client.session.client import Client
    from sotbus.folder.registry.entry import Entry
    from sotbus.wire.history import Bearer

NODE_WAIT_S = 2.0


class Scope(NamedTuple):
    """The mailboxes of one session, or of the person.

    :param polled: those that its ``poll`` reads.
    :param related: those of its subagents, and of the conversations that it has replaced, the latest first.
    :param is_whole: true to include an inbox's mail for the projects that had its name earlier.
    """

    polled: Mailboxes
    related: Sequence[SessionMailbox] = ()
    is_whole: bool = False


def is_agent(client: Client) -> bool:
    """Check whether an agent runs this command. In a sandbox, only its variables may show that."""
    return bool(client.session.harness) or any(map(client.environ.get, list_agent_variables(harnesses)))


def may_read(client: Client, boxes: Iterable[SessionMailbox]) -> bool:
    """Check whether the caller may read these mailboxes: an agent only its own, and any other caller all."""
    if not is_agent(client):
        return True
    try:
        own = find_own_scope(client, waits=True)
    except NotJoined:
        return False
    return {box.path for box in boxes} <= {box.path for box in (*own.polled, *own.related)}


def check_readable(client: Client, scope: Scope, named: str) -> None:
    """Check that :func:`may_read` allows the scope of a name. *Errors*: Refused."""
    if not may_read(client, scope.polled):
        raise Refused(
            f"an agent reads only its own mail, and {bounded(named)} is another session's name",
            "not_recipient",
            hint="run 'sotbus log' for your own mail, or ask that session",
        )


def find_own_scope(client: Client, *, waits: bool = False) -> Scope:
    """Return the caller's scope. See :func:`own_mailboxes` for ``waits`` and the errors."""
    polled = own_mailboxes(client, waits=waits)
    if client.session.subagent:
        return Scope(polled)
    return Scope(polled, _list_related(client, records.load_own_record(client)))


def find_named_scope(client: Client, named: str, *, has_services: bool) -> Scope:
    """Return the scope of the service or session that has a name, or had it last. ``@NAME`` is only an inbox.

    :param has_services: false for sot-comm, which has none. As in a send, a registered one hides any other name.

    *Errors*: those of :func:`named_inbox`.
    """
    if has_services and (service := find_service_mailbox(client, named)):
        return Scope(Mailboxes([service]))
    try:
        inbox = named_inbox(client, named)
    except (NotHere, BadHandle):
        bearers = [] if named.startswith("@") else ask_for_bearers(client, named).sessions
        if bearers:
            return _for_label(client, bearers[0])
        if has_services and (service := find_service_mailbox(client, named, or_released=True)):
            return Scope(Mailboxes([service]))
        raise
    if named.startswith("@"):
        return Scope(Mailboxes([inbox]))
    entry = _find_entry(client, inbox.key)
    if entry is None:
        instance = next((bearer.id for bearer in ask_for_bearers(client, inbox.key).sessions), "")
    elif entry.is_on(client.box.declared_host):
        instance = entry.instance
    else:
        instance = ""
        if entry.instance:
            command = command_on(entry.host, f"log {inbox.key}")
            client.notify(shown(f"note: its replies and notices are on {entry.host}; run '{command}'"))
    return _for_session(client, [inbox], inbox.key, instance)


def find_service_mailbox(client: Client, name: str, *, or_released: bool = False) -> SessionMailbox | None:
    """Return the mailbox of the registered service with a name. The person's inbox is none. *Errors*: OSError."""
    from sotbus.wire.address import is_service  # slow to import, and a listing does not need it

    state = _find_state(client)
    if not (state and is_service(name)):
        return None
    claim = read_claim(state, name)
    is_released = claim == ""
    if claim in (None, PERSON_CLAIM) or (is_released and not or_released):
        return None
    return SessionMailbox(client.with_folder(StateMail(DEFAULTS, state, RecipientKind.SERVICE)), name.lower())


def _for_label(client: Client, bearer: Bearer) -> Scope:
    """Return the scope of a session that was named by its label. *Errors*: GateRefused."""
    entry = _find_entry(client, bearer.handle)
    has_handle = entry is not None and entry.instance == bearer.id
    inboxes = [named_inbox(client, bearer.handle)] if has_handle else []
    return _for_session(client, inboxes, bearer.handle, bearer.id)


def ask_for_bearers(client: Client, name: str) -> Bearers:
    """Return the sessions that have or had a name, if this box's node is running and knows any."""
    with suppress(SotbusError):
        return make_node_client(client, starts=False).call(BearersRequest(name), NODE_WAIT_S)
    return Bearers(sessions=[])


def list_holders_mailboxes(client: Client, name: str) -> list[SessionMailbox]:
    """Return the polled mailboxes, besides its inbox, of the session that holds a handle on this box now."""
    entry = _find_entry(client, name)
    if entry is None or not entry.is_on(client.box.declared_host):
        return []
    return _for_session(client, [], name, entry.instance).polled


def list_followed_mailboxes(client: Client, instances: set[str]) -> list[SessionMailbox]:
    """Return the ID mailboxes of the caller's process, and of the conversations that have replaced ``instances``.

    Their IDs are added to that set. Each mailbox is read only while its process stays in that conversation.
    """
    own, state = records.own_record_path(client), _find_state(client)
    boxes = []
    for path in records.paths_in(os.path.dirname(own)) if state else ():
        record = records.read(shared_files, path) or records.Record()
        if _is_file_name(record.instance) and (path == own or instances.intersection(record.lineage.follows)):
            instances.add(record.instance)
            is_ours = partial(_has_id, records.RecordReader(shared_files, path), record.instance)
            boxes.append(
                SessionMailbox(
                    client.with_folder(StateMail(DEFAULTS, state, RecipientKind.INSTANCE)), record.instance, is_ours
                )
            )
    return boxes


def _has_id(reader: records.RecordReader, instance: str) -> bool:
    record = reader.read()
    return record is None or instance in (record.instance, record.former)


def _for_session(client: Client, inboxes: list[SessionMailbox], handle: str, instance: str) -> Scope:
    """Return the scope of the session with an ID. The inbox of ``handle`` is in it only if ``inboxes`` has it."""
    boxes = Mailboxes(inboxes)
    if not _is_file_name(instance):
        return Scope(boxes)
    state = _find_state(client)
    record, is_running = _find_record(client, instance)
    services = [name for name, claim in record.services.items() if is_running and state and _holds(state, name, claim)]
    for kind, key in list_mailboxes(record, (), services, lambda name: _find_entry(client, name)):
        if kind != RecipientKind.HANDLE and state:
            boxes.append(SessionMailbox(client.with_folder(StateMail(DEFAULTS, state, kind)), key))
        elif kind == RecipientKind.HANDLE and key != handle and record.turn.activity and is_handle(key):
            # a terminal polls only one
            boxes.append(SessionMailbox(client, key))
    return Scope(boxes, _list_related(client, record))


def _list_related(client: Client, record: records.Record) -> list[SessionMailbox]:
    """List the mailboxes of a session's recent subagents and earlier conversations, without listing any folder."""
    current = (record.instance, record.former)
    earlier = [name for name in reversed(record.lineage.follows) if _is_file_name(name) and name not in current]
    keys = [
        (RecipientKind.SUBAGENT, f"{record.instance}/{agent_id}")
        for agent_id in record.subagents.finished | record.subagents.running
    ]
    keys += [(RecipientKind.INSTANCE, name) for name in dict.fromkeys(earlier)]
    if not (keys and (state := _find_state(client))):
        return []
    return [SessionMailbox(client.with_folder(StateMail(DEFAULTS, state, kind)), key) for kind, key in keys]


def _find_state(client: Client) -> str:
    """Return the node's state folder, or ``""`` if no node of this comm folder has made one."""
    state, is_announced = find_state_folder(client)
    if is_announced or (os.path.isdir(f"{state}/mail") and not is_foreign_state(client, state)):
        return state
    return ""


def _is_file_name(instance: str) -> bool:
    return bool(instance) and "/" not in instance and "\0" not in instance


def _find_record(client: Client, instance: str) -> tuple[records.Record, bool]:
    """Return a session's last record, and whether it is running."""
    stored = records.Records(client.folder, client.box)
    for record in stored.live():
        if record.instance == instance:
            return record, True
    record = records.read(shared_files, stored.path_of_id(instance)) or records.Record()
    record.instance = instance
    return record, False


def _holds(state: str, service: str, claim: str) -> bool:
    """Check whether a session's claim to a service is still valid. No claim covers the person's inbox."""
    return claim not in ("", PERSON_CLAIM) and "/" not in service and read_claim(state, service) == claim


def _find_entry(client: Client, handle: str) -> Entry | None:
    with suppress(RegistryUnreadable):
        return client.registry.find(handle)
    return None
