"""The hooks' dealings with a session's membership: checking the caller, joining, greeting and leaving.

Few hooks have to join, so the modules for that are imported only when needed.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.agents.hook.presence import FAULT_TICK, MAIL_TICK, Presence, Tick, remove_old
from sotbus.client.session import self_file
from sotbus.client.session.autostart import ensure_node
from sotbus.client.session.record import (
    OwnRecordEditor,
    Records,
    load_own_record,
    previous_handle,
)
from sotbus.config.loader import cache_folder
from sotbus.errors import NotJoined, RegistryUnreadable, SlotTaken
from sotbus.folder.registry.entry import SPAWNING, Entry
from sotbus.machine.processes import start_ticks
from sotbus.plugin.defaults import shared_files
from sotbus.wire import wording

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client
    from sotbus.client.session.record import Record


NODE_WAIT_S = 2.0
"""Seconds for which the greeting waits for a starting node, since only a node gives the session an address."""

STATE_FILES_KEPT_S = 30 * 86400
"""How long the hooks' state files are kept after their last write."""


def has_lost_id(client: Client, record: Record) -> bool:
    """Check whether another sot-comm program has joined in the session's row, and so replaced the whole entry.

    The node needs the ID in the entry to know under which handle the session sends.
    """
    entry = _saved_entry(client) if client.session.row else None
    return entry is not None and client.session.is_guest_in(entry) and entry.instance != record.instance


def _saved_entry(client: Client) -> Entry | None:
    """Return the registry entry of the handle in the session's self file, or None if there is none to be read."""
    own = self_file.read(shared_files, client.session.own_path)
    try:
        return client.registry.find(own.handle) if own is not None else None
    except RegistryUnreadable:
        return None


def start_tick(client: Client) -> int:
    """Return this process's start time in clock ticks. It shows which of two concurrent hooks started first."""
    return int(start_ticks(os.getpid(), client.box.proc) or 0)


def sync(client: Client) -> None:
    """Ask the node to read the session's record file now. If the node refuses, the next hook asks again.

    *Errors*: SotbusError, OSError.
    """
    from sotbus.client.session import register
    from sotbus.errors import Refused

    try:
        register.sync(client)
    except Refused:
        with OwnRecordEditor(client) as record:
            record.pending = True
        raise


def check_caller(client: Client) -> None:
    """Check that this hook belongs to the session that its environment identifies.

    An agent that another agent started inherits variables such as ``$SOT_COMM_SELF_FILE``, and must not use them to act
    as its parent's session. *Errors*: GateRefused.
    """
    client.session.check_named()
    if client.session.guarded:
        from sotbus.client.session.register import own_handle

        own_handle(client)


def establish(client: Client, record: Record, *, may_rejoin: bool) -> None:
    """Give the conversation that runs this hook a session ID and a handle.

    If the session already has a suitable handle, it is registered under that. Otherwise it joins the bus.

    :param record: the session's record file, which the caller must have open for editing.
    :param may_rejoin: false to do nothing instead of joining. Pass false if the session had a handle earlier: it can
        only lack one now by having left on purpose.

    *Errors*: see :func:`sotbus.client.session.register.join`.
    """
    from sotbus.client.session import register

    client.ensure()  # a self file may be older than the registry
    handle = _own_handle(client)
    previous = "" if client.session.guarded else previous_handle(client)
    if client.session.row and not client.session.recorded_by(_saved_entry(client)):
        record.made_self_file = False  # another program's join has rewritten it
    if handle and previous in ("", *record.handles.values()):
        register.register(client, handle)
    elif may_rejoin and not (client.session.row and _leaves_join_to_row(client)):
        is_new = not os.path.lexists(client.session.own_path)
        _join(client)
        record.made_self_file |= is_new


def _leaves_join_to_row(client: Client) -> bool:
    """Check whether a join would replace what another sot-comm program wrote for the session's row.

    That is the row's live entry, or its self file while the handle in it has moved to another row. That program's own
    join puts both right, and the next hook then finds the handle.
    """
    session, saved = client.session, _saved_entry(client)
    if saved is not None and not saved.has_slot and session.is_kept_from(saved):
        return True
    entries = (entry for _, entry in Entry.items(client.registry.agents()))
    return any(entry.workspace_id and session.is_guest_in(entry) and entry.is_live() for entry in entries)


def _own_handle(client: Client) -> str:
    """Return the handle that this session has joined under, or ``""`` if it has not joined.

    A handle that an earlier, ended session left behind does not count.
    """
    try:
        handle = client.identity(reads=True).handle
    except NotJoined:
        return ""
    entry, session = client.registry.find(handle), client.session
    if entry is None or not os.path.lexists(session.own_path):
        return ""
    if entry.status == SPAWNING and not session.is_guest_in(entry):
        return ""
    return handle if not entry.has_slot or not session.harness or entry.may_be_alive(session) else ""


def start(call: HookCall, client: Client) -> str:
    """Handle a session's start, and return a greeting with its handle and usage instructions. *Errors*: NotJoined."""
    from sotbus.client.session.node_presence import is_contained
    from sotbus.client.session.recipient_note import will_be_woken
    from sotbus.client.session.register import why_no_address
    from sotbus.config.loader import load_own
    from sotbus.plugin.own_node import own_node_name

    handle = client.identity(reads=True).handle
    Presence(client.environ, call.key, client.clock).stamp(client)
    ensure_node(client, NODE_WAIT_S)
    _remove_old_files(client)
    if client.environ.get("SOT_COMM_HOOKS") == "quiet":
        return ""
    if reason := why_no_address(client, handle):
        return wording.greeting_without_node(handle, reason, is_shell_only=call.harness.is_shell_only())
    is_woken = will_be_woken(client)
    if is_contained(client):
        jobs = wording.CONTAINED if is_woken else wording.CONTAINED_WITHOUT_WAKE
    else:
        config = load_own(client.environ, client.box.declared_host, lenient=True)
        jobs = wording.job_usage(is_woken=is_woken, clusters=config.clusters)
    return wording.greeting(handle, own_node_name(client), call.harness.how_to_use(), jobs, client.settings.human_inbox)


def _join(client: Client) -> str:
    """Join the bus, and return the handle.

    If another session already holds the handle in ``$SOT_COMM_NAME``, use the default handle instead. That is common: a
    session's child processes inherit the variable, and so do all conversations of one process.
    """
    from sotbus.client.session import register

    expertise = register.parse_expertise(client.environ.get("SOT_COMM_EXPERTISE", "")) or register.last_topics(client)
    if expertise:
        expertise = _valid_topics(client, expertise)
    try:
        return register.join(client, expertise=expertise).handle
    except SlotTaken as error:
        if not client.environ.get("SOT_COMM_NAME"):
            raise
        client.notify(str(error))
    client.environ = {**client.environ, "SOT_COMM_NAME": ""}
    return register.join(client, expertise=expertise).handle


def _valid_topics(client: Client, words: list[str]) -> list[str]:
    """Return the topics that a join accepts, and warn of the others. They must not keep an agent off the bus."""
    from sotbus.wire.topics import MAX_TOPIC, MAX_TOPICS, listed_topics, split_topics

    topics = listed_topics(words)
    if topics != split_topics(words):
        limits = f"at most {MAX_TOPICS}, of 1 to {MAX_TOPIC} printable characters"
        client.notify(f"warning: some of this session's topics are left out; a session has {limits}")
    return topics


def _remove_old_files(client: Client) -> None:
    before_s = client.clock() - STATE_FILES_KEPT_S
    remove_old(client.folder.state, (MAIL_TICK, FAULT_TICK), before_s)
    remove_old(cache_folder(client.environ), ("hook-",), before_s)
    Records(client.folder, client.box).remove_old()


def clean_up(call: HookCall, client: Client) -> None:
    """Remove the files that the hooks kept for a conversation."""
    Presence(client.environ, call.key, client.clock).forget()
    for ending in ("", ".ends", ".tool-ends", ".stop", ".declined"):
        Tick(client.folder, f"{MAIL_TICK}{call.key}{ending}").remove()


def leave(client: Client) -> None:
    """Release the agent's handle in each project that it has joined."""
    from sotbus.client.session import join

    record = load_own_record(client)
    for _ in range(max(1, len(record.handles))):
        try:
            handle = client.identity(check=False).handle
        except NotJoined:
            return
        if client.session.row:
            _leave_row(client, record, handle)
            return
        if os.path.lexists(client.session.own_path):  # otherwise the handle comes from the shared self file
            join.leave(client)


def _leave_row(client: Client, record: Record, handle: str) -> None:
    """Remove what the hooks wrote for a session in a row. The rest is kept, since the row outlives its agent."""
    from sotbus.client.session import join

    def remove_id(entry: Entry) -> bool:
        if not client.session.is_guest_in(entry) or not record.instance or entry.instance != record.instance:
            return False
        entry.remove("instance")
        return True

    if client.session.is_guest_in(client.registry.find(handle)):
        client.registry.edit(handle, remove_id, client.settings.lock_wait_s)
    else:
        join.leave(client, keeps_self_file=not record.made_self_file)
