"""The first step of every hook: updating the session's record.

No hook relies on an earlier one. Whichever runs first joins, follows a change of conversation, or repeats a report that
the node could not store.
"""

from __future__ import annotations

import os

from sotbus.comm import own_record
from sotbus.comm.session.record import BLOCKED, IDLE, WORKING
from sotbus.hook.presence import gate_path
from sotbus.machine.processes import start_ticks

TYPE_CHECKING = False
if TYPE_CHECKING:
    from sotbus.comm.client import Client
    from sotbus.comm.session.record import Record
    from sotbus.hook.call import HookCall

ACTIVITY = {"start": IDLE, "prompt": WORKING, "tool": WORKING, "blocked": BLOCKED, "turn-abort": IDLE}
"""The activity that each event of the main agent implies. After ``turn-end`` it depends on whether mail waits."""

CONTINUING_REASONS = ("clear", "resume")
"""Reasons for an ``end`` event after which the same process continues with another conversation."""

MAX_REMEMBERED = 64
"""Maximum number of finished subagents, and of tool uses, that a record keeps."""


def report(event: str, call: HookCall, client: Client) -> None:
    """Update the session's record, joining if necessary.

    The node reads records periodically, so it is notified only if the subagents changed or an earlier sync failed.

    *Errors*: SotbusError, OSError.
    """
    _check_caller(client)
    client.folder.ensure()
    tick, agent_id = _start_tick(client), call.text("agent_id")
    if event.startswith("subagent") and agent_id:
        call.restart()
    with own_record.Editing(client) as record:
        is_current = own_record.is_current(client, record)
        is_late = record.process.matches(client.session.running_in) and tick < record.tick
        if record.instance and not is_current and (is_late or agent_id):
            return  # it belongs to a conversation that the session has left
        was_pending, subagents = record.pending, _copy_subagents(record)
        try:
            if event == "start" or was_pending or not (is_current and record.handles and record.since):
                from sotbus.hook.session import establish

                call.restart()
                is_start = event == "start" and call.text("source") != "compact"
                establish(client, record, may_rejoin=is_start or not (is_current and record.handles))
        finally:
            if not (is_late or agent_id or event == "wait"):  # a watcher starts together with another hook
                record.tick, record.interactive = tick, call.is_interactive
                record.gate = gate_path(client.environ, call.key)
                record.transcript = call.text("transcript_path") or record.transcript
                if event in ACTIVITY and call.text("source") != "compact":
                    record.activity, record.active_at = ACTIVITY[event], float(client.clock())
            _note_subagents(event, call, record)
    if was_pending or subagents != _copy_subagents(record):
        _sync(event, call, client)


def report_end(call: HookCall, client: Client) -> None:
    """Mark the conversation as ended and release its handles. *Errors*: SotbusError, OSError."""
    from sotbus.hook import session

    session.clean_up(call, client)
    if call.text("reason") in CONTINUING_REASONS and not client.session.conversation:
        return
    _check_caller(client)
    try:
        with own_record.Editing(client) as record:
            record.ended, record.since, record.tick = True, float(client.clock()), _start_tick(client)
    finally:
        session.leave(client)
    if record.shared:  # its process lives on, so the node cannot see the end
        _sync("end", call, client)


def _start_tick(client: Client) -> int:
    """Return this process's start time in clock ticks, which orders hooks that run concurrently."""
    return int(start_ticks(os.getpid(), client.box.proc) or 0)


def _sync(event: str, call: HookCall, client: Client) -> None:
    """Ask the node to apply the record; if it refuses, the next hook retries. *Errors*: SotbusError, OSError."""
    from sotbus.comm import addresses
    from sotbus.errors import Refused

    try:
        addresses.sync(client)
    except Refused as error:
        if error.code == "unknown_op":
            from sotbus.hook.legacy import send_subagent_event

            send_subagent_event(event, call, client)
            return
        with own_record.Editing(client) as record:
            record.pending = True
        raise


def note_activity(client: Client, activity: str) -> None:
    """Store the session's activity and the current time in its record. *Errors*: GateRefused, OSError."""
    _check_caller(client)
    with own_record.Editing(client) as record:
        record.activity, record.active_at = activity, float(client.clock())


def _check_caller(client: Client) -> None:
    """Refuse a nested agent that has inherited its parent session's pinned identity. *Errors*: GateRefused."""
    client.session.check_named()
    if client.session.guarded:
        from sotbus.comm.addresses import own_handle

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
