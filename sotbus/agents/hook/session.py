"""The hooks' handling of a session's start and end, and their updates of the session's record file.

The record file tells the node the session's ID, handles and activity. Every hook updates it before doing anything else.

No hook relies on an earlier hook having run. So any hook may have to join the bus, record that the agent has switched
to another conversation, or repeat an update that the node could not store. This is rare, so the modules for joining are
imported only when needed.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.agents.hook.outcome import forget_turn, note_outcome
from sotbus.agents.hook.presence import FAULT_TICK, MAIL_TICK, Presence, Tick, gate_path, remove_old
from sotbus.client.session import self_file
from sotbus.client.session.autostart import ensure_node
from sotbus.client.session.record import (
    BLOCKED,
    IDLE,
    WORKING,
    OwnRecordEditor,
    Records,
    is_current,
    is_replaced,
    load_own_record,
    previous_handle,
)
from sotbus.client.session.states import Restricted
from sotbus.config.loader import cache_folder
from sotbus.errors import NotJoined, RegistryUnreadable, SlotTaken, SotbusError
from sotbus.folder.registry.entry import SPAWNING, Entry
from sotbus.machine import system
from sotbus.machine.processes import start_ticks
from sotbus.wire import wording

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client
    from sotbus.client.session.record import Record


ACTIVITY = {"start": IDLE, "prompt": WORKING, "tool": WORKING, "blocked": BLOCKED, "turn-abort": IDLE}
"""The activity (idle, working or blocked) to record for each hook event of the main agent.

``turn-end`` is missing, because the activity after it depends on whether mail is waiting.
"""

CONTINUING_REASONS = ("clear", "resume")
"""Reasons for an ``end`` event after which the same process continues with another conversation."""

NODE_WAIT_S = 2.0
"""Seconds for which the greeting waits for a starting node, since only a node gives the session an address."""

MAX_REMEMBERED = 64
"""Maximum number of finished subagents that a session's record file lists. The same limit applies to tool uses."""

STATE_FILES_KEPT_S = 30 * 86400
"""How long the hooks' state files are kept after their last write."""


def report(event: str, call: HookCall, client: Client) -> None:
    """Update the session's record file (its ID, handles and activity) after a hook event, joining the bus if needed.

    The node picks up the change when it next reads the file, which it does periodically. This function asks it to read
    the file immediately if the session's label or its list of subagents changed, or an earlier such request failed.

    *Errors*: SotbusError, OSError.
    """
    if "opened_at" in call.fields:
        from sotbus.agents.hook.predecessor import wait_for_predecessor

        wait_for_predecessor(call, client)  # first, since that one may still hold a pinned identity
    _check_caller(client)
    client.folder.ensure()
    tick = _start_tick(client)
    is_subagent = bool(call.text("agent_id"))
    if is_subagent and event.startswith("subagent"):
        call.restart()

    with OwnRecordEditor(client) as record:
        was_current = is_current(client, record)
        is_late = record.process.matches(client.session.running_in) and tick < record.tick  # a newer hook has reported
        is_late_or_subagent = is_late or is_subagent
        if record.instance and not was_current and is_late_or_subagent:
            return  # the event belongs to a conversation that the session has left
        if event == "wait" and is_replaced(client, record):
            return  # a watcher may start long after its event, so its tick does not show that it is late
        is_newest = not is_late_or_subagent and event != "wait"  # a watcher starts together with another hook
        was_pending = record.pending
        subagents_before = _copy_subagents(record)
        may_replace = not was_current and (call.text("source") == "fork" or "opened_at" in call.fields)
        if record.budget.scheduled or call.fields.get("scheduled"):
            from sotbus.agents.hook.scheduled import note_scheduled

            note_scheduled(event, call, record)

        try:
            if may_replace:
                _establish_successor(call, client, record)
            else:
                _establish_if_needed(event, call, client, record, was_current=was_current)
            if not was_current:
                _reset_earlier_mail(call, client, record)
        finally:  # record the event even if the session could not join
            if not was_current:
                record.failure.forget_conversation()
                record.restrictions = Restricted.UNKNOWN
                record.reminded = " ".join(record.questions)  # it does not know them, but their waits must still end
                record.activity_since = float(client.clock())
                record.dialog_at = 0.0
                forget_turn(record)
                record.began_at = float(client.clock())
            if event == "start" or (not was_current and record.greeted != call.key):
                record.needs_greeting = True
            if is_newest:
                _note_main_agent(event, call, client, record, tick=tick, was_current=was_current)
            if not is_subagent:
                _note_person(event, call, record)
            _note_subagents(event, call, record)
            if (is_subagent or not is_late) and (event == "blocked" or record.dialog_at):
                from sotbus.agents.hook.dialog import note_dialog

                note_dialog(event, call, client, record)
        _note_replaced_conversation(call, client, record)
        is_renamed = is_newest and _note_given_name(call.text("given_name"), record)

    if was_pending or may_replace or is_renamed or subagents_before != _copy_subagents(record):
        _sync(client)


def _establish_if_needed(event: str, call: HookCall, client: Client, record: Record, *, was_current: bool) -> None:
    """Call :func:`establish` on a ``start`` event, or if the conversation's registration is missing or incomplete.

    :param was_current: whether the record already described this conversation when the hook began.
    """
    had_handle = was_current and bool(record.handles)
    is_registered = had_handle and bool(record.since) and not _has_lost_id(client, record)
    if is_registered and not record.pending and event != "start":
        return
    call.restart()
    starts_conversation = event == "start" and call.text("source") != "compact"
    establish(client, record, may_rejoin=starts_conversation or not had_handle)


def _establish_successor(call: HookCall, client: Client, record: Record) -> None:
    """Call :func:`establish` for a conversation that may replace another one, whose handle and notices it then gets.

    A copy gets all that its original had.
    """
    from sotbus.agents.hook import copies
    from sotbus.client.session.register import lineage

    call.restart()
    original = copies.find_original(call, client, record)
    if original is not None:
        copies.take_over(client, original)
    establish(client, record, may_rejoin=True)
    if original is None or record.instance in ("", original.instance):
        return
    if call.text("source") == "fork":
        copies.inherit(record, original)
    else:
        record.follows = lineage(original)


def _reset_earlier_mail(call: HookCall, client: Client, record: Record) -> None:
    """Reset ``record.earlier`` for a new conversation. Only a one-off run records the mail that was already waiting."""
    record.earlier = {}
    if not call.is_interactive:
        from sotbus.agents.hook.one_shot import note_earlier_mail

        note_earlier_mail(client, record)


def _note_main_agent(
    event: str, call: HookCall, client: Client, record: Record, *, tick: int, was_current: bool
) -> None:
    """Store what an event of the main agent shows: the session's files and folder, its turn and its activity.

    :param tick: the start time of this hook's process, in clock ticks.
    :param was_current: whether the record already described this conversation, which then keeps its first folder.
    """
    record.interactive = call.is_interactive
    record.tick = tick
    record.gate = gate_path(client.environ, call.key)
    record.transcript = call.text("transcript_path") or record.transcript
    if not was_current or not record.folder:
        record.folder = call.folder or client.project.root
    record.mode = call.text("permission_mode") or record.mode
    if record.harness and record.instance and (event == "start" or not record.restrictions):
        _note_restrictions(call, client, record)
    if event == "prompt":
        record.woken = call.is_wake or call.fields.get("by_person") is False
    _note_turn(event, call, record, float(client.clock()))
    note_outcome(event, call, client, record)
    if event in ACTIVITY and call.text("source") != "compact":
        record.set_activity(ACTIVITY[event], float(client.clock()))


def _note_restrictions(call: HookCall, client: Client, record: Record) -> None:
    """Store the options and variables that restrict the agent, for a resume. After a failure, that is refused."""
    from sotbus.client.session import restrictions
    from sotbus.client.session.provider import find_provider

    record.restrictions = Restricted.STORED
    arguments = call.fields.get("arguments")
    names = (*call.harness.settings_variables, *call.harness.restricting_variables)
    variables = {name: call.environ[name] for name in names if name in call.environ}
    try:
        if not isinstance(arguments, list):
            arguments = system.arguments(record.pid, client.box.proc, -1)  # an empty one counts, as in --tools ""
        options = call.harness.restricting_options(call.environ, arguments[1:])
        provider = find_provider(call.harness, call.environ, record.folder, options)
        restrictions.store(client, record, restrictions.Restrictions(options, variables, record.folder, provider))
    except (SotbusError, OSError) as error:
        client.notify(f"warning: cannot store this session's restrictions, so 'spawn --resume' will refuse it: {error}")


def _note_given_name(name: str, record: Record) -> bool:
    """Store the name that the user gave the conversation, if there is one. Return whether the label has changed."""
    label_before = record.names.label
    record.names.rename(name)
    return record.names.label != label_before


def _note_person(event: str, call: HookCall, record: Record) -> None:
    """Record whether the hooks can tell the person's prompts from wakes, and resume wakes after such a prompt."""
    by_person = call.fields.get("by_person")
    if not isinstance(by_person, bool):
        return
    record.budget.sees_person = True
    if by_person and event == "prompt":
        record.budget.resume()


def _note_replaced_conversation(call: HookCall, client: Client, record: Record) -> None:
    """Record, once, which conversation of a shared process this one has replaced, if the agent program reports it.

    The input's ``replaces`` field is that conversation's ID, or true for the conversation that was active last.
    """
    if not record.shared or record.follows:
        return
    replaced_id = call.text("replaces")
    if replaced_id or call.fields.get("replaces") is True:
        from sotbus.client.session.register import note_replaced

        note_replaced(client, record, replaced_id)


def _note_turn(event: str, call: HookCall, record: Record, now: float) -> None:
    """Update the session's run of failed turns. ``record.activity`` must still be the one before this event."""
    by_person = call.fields.get("by_person") if event == "prompt" else False
    if by_person is True or event == "tool" or call.fields.get("answered") is True:
        record.failure.end(now, has_work=True)
    elif event == "prompt" and (record.failure.kind or record.activity in (WORKING, BLOCKED)):
        from sotbus.agents.hook.failure import note_unreported

        note_unreported(call, record, now)
    elif event == "prompt":
        record.failure.end(now, has_work=by_person is None and not call.is_wake)
    ends_turn = event in ("turn-end", "turn-abort") and record.activity == WORKING  # extensions repeat these while idle
    if event == "turn-abort" and call.fields.get("failure"):
        from sotbus.agents.hook.failure import note_failure

        note_failure(call, record, now)
    elif ends_turn or (event == "start" and call.text("source") != "compact"):
        record.failure.end(now, has_work=False)


def report_wait_stopped(call: HookCall, client: Client) -> None:
    """Record that the agent program will not continue by itself after a failed turn. *Errors*: GateRefused, OSError."""
    from sotbus.agents.hook.failure import note_wait_stopped

    _check_caller(client)
    with OwnRecordEditor(client) as record:
        if is_current(client, record):
            note_wait_stopped(call, record, float(client.clock()))


def report_end(call: HookCall, client: Client) -> None:
    """Mark the conversation as ended and release its handles. *Errors*: SotbusError, OSError."""
    clean_up(call, client)
    if call.text("reason") in CONTINUING_REASONS and not client.session.conversation:
        return
    _check_caller(client)
    is_moving = call.text("reason") == "moved"
    try:
        with OwnRecordEditor(client) as record:
            if is_current(client, record):  # the node may not have seen the last name
                _note_given_name(call.text("given_name"), record)
            if not (record.ended and record.closed):  # a copy may have replaced it long ago
                record.since = float(client.clock())
                record.moving = is_moving
            record.ended = True
            record.tick = _start_tick(client)
            record.closed |= call.fields.get("closed") is True or call.text("reason") in CONTINUING_REASONS
    finally:
        if not is_moving:  # its copy is starting, and mail to the handle must not fail meanwhile
            leave(client)
    if record.shared or is_moving:  # the process alone does not tell the node what has happened
        _sync(client)


def _has_lost_id(client: Client, record: Record) -> bool:
    """Check whether another sot-comm program has joined in the session's row, and so replaced the whole entry.

    The node needs the ID in the entry to know under which handle the session sends.
    """
    entry = _saved_entry(client) if client.session.row else None
    return entry is not None and client.session.is_guest_in(entry) and entry.instance != record.instance


def _saved_entry(client: Client) -> Entry | None:
    """Return the registry entry of the handle in the session's self file, or None if there is none to be read."""
    own = self_file.read(client.session.own_path)
    try:
        return client.registry.find(own.handle) if own is not None else None
    except RegistryUnreadable:
        return None


def _start_tick(client: Client) -> int:
    """Return this process's start time in clock ticks. It shows which of two concurrent hooks started first."""
    return int(start_ticks(os.getpid(), client.box.proc) or 0)


def _sync(client: Client) -> None:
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


def note_activity(client: Client, activity: str) -> None:
    """Store the session's activity, such as idle or working, and the current time in its record file.

    *Errors*: GateRefused, OSError.
    """
    _check_caller(client)
    with OwnRecordEditor(client) as record:
        record.set_activity(activity, float(client.clock()))
        record.woken = activity == WORKING  # mail has kept the turn from ending


def _check_caller(client: Client) -> None:
    """Check that this hook belongs to the session that its environment identifies.

    An agent that another agent started inherits variables such as ``$SOT_COMM_SELF_FILE``, and must not use them to act
    as its parent's session. *Errors*: GateRefused.
    """
    client.session.check_named()
    if client.session.guarded:
        from sotbus.client.session.register import own_handle

        own_handle(client)


def _copy_subagents(record: Record) -> tuple[dict[str, str], ...]:
    return dict(record.running), dict(record.finished), dict(record.tools)


def _note_subagents(event: str, call: HookCall, record: Record) -> None:
    agent_id, name, tool = call.text("agent_id"), call.text("agent_type"), call.text("tool_use_id")
    listed = call.fields.get("running_agents")
    if agent_id and event == "subagent-end":
        record.finished[agent_id] = record.running.pop(agent_id, name)
    elif agent_id and event in ("subagent-start", "subagent-tool", "prompt"):
        record.running[agent_id] = name or record.running.get(agent_id, "")
        record.finished.pop(agent_id, None)
        if tool:
            record.tools[tool] = agent_id
    elif event == "turn-end" and isinstance(listed, list):
        for ended in [agent for agent in record.running if agent not in listed]:
            record.finished[ended] = record.running.pop(ended)
    record.finished = dict(list(record.finished.items())[-MAX_REMEMBERED:])
    record.tools = dict(list(record.tools.items())[-MAX_REMEMBERED:])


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
