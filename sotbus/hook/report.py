"""What every hook does first: bring the session's record up to date with what the hook can see.

No hook relies on an earlier one. Whichever runs first joins, follows a change of conversation, or repeats a report
that the node could not store.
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
"""What an event of the main agent implies. At ``turn-end`` it depends on whether the turn is held."""

GOES_ON = ("clear", "resume")
"""Reasons for an end after which the same process goes on with another conversation."""

REMEMBERED = 64
"""How many finished subagents and tool uses a record keeps."""


def report(event: str, call: HookCall, client: Client) -> None:
    """Update the record, and tell the node what cannot wait for its next pass. *Errors*: SotbusError, OSError."""
    _check_caller(client)
    client.folder.ensure()
    tick, agent_id = _own_tick(client), call.text("agent_id")
    if event.startswith("subagent") and agent_id:
        call.restart()
    with own_record.Editing(client) as record:
        is_current = own_record.is_current(client, record)
        is_late = record.process == client.session.running_in and tick < record.tick
        if record.instance and not is_current and (is_late or agent_id):
            return  # it belongs to a conversation that the session has left
        was_pending, subagents = record.pending, _subagents_of(record)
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
    if was_pending or subagents != _subagents_of(record):
        _sync(event, call, client)


def report_end(call: HookCall, client: Client) -> None:
    """Park the conversation and give its handles back. *Errors*: SotbusError, OSError."""
    from sotbus.hook import session

    session.clean_up(call, client)
    if call.text("reason") in GOES_ON and not client.session.conversation:
        return
    _check_caller(client)
    try:
        with own_record.Editing(client) as record:
            record.ended, record.since, record.tick = True, float(client.clock()), _own_tick(client)
    finally:
        session.leave(client)
    if record.shared:  # its process lives on, so the node cannot see the end
        _sync("end", call, client)


def _own_tick(client: Client) -> int:
    return int(start_ticks(os.getpid(), client.box.proc) or 0)


def _sync(event: str, call: HookCall, client: Client) -> None:
    """Have the node apply the record; if it cannot, the next hook tries again. *Errors*: SotbusError, OSError."""
    from sotbus.comm import addresses
    from sotbus.errors import Refused

    try:
        addresses.sync(client)
    except Refused as error:
        if error.code == "unknown_op":
            _tell_older_node(event, call, client)
            return
        with own_record.Editing(client) as record:
            record.pending = True
        raise


def _tell_older_node(event: str, call: HookCall, client: Client) -> None:
    """A node of release 0.1.0 that still runs after an upgrade reads no records, and needs each subagent event."""
    from sotbus.comm.own_daemon import node_of
    from sotbus.wire.operations import ToolRequest, TurnRequest

    agent_id = call.text("agent_id")
    requests: dict[str, TurnRequest | ToolRequest] = {
        "subagent-start": TurnRequest("begin", agent_id, call.text("agent_type")),
        "subagent-end": TurnRequest("end", agent_id),
        "subagent-tool": ToolRequest("begin", call.text("tool_use_id"), agent_id),
    }
    if event in requests and agent_id:
        node_of(client).call(requests[event])


def note_activity(client: Client, activity: str) -> None:
    """*Errors*: GateRefused, OSError."""
    _check_caller(client)
    with own_record.Editing(client) as record:
        record.activity, record.active_at = activity, float(client.clock())


def _check_caller(client: Client) -> None:
    """Keep a nested agent away from the record of the session whose pin it inherited. *Errors*: GateRefused."""
    client.session.check_named()
    if client.session.guarded:
        from sotbus.comm.addresses import own_handle

        own_handle(client)


def _subagents_of(record: Record) -> tuple[dict[str, str], ...]:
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
        for ended in [one for one in record.running if one not in listed]:
            record.finished[ended] = record.running.pop(ended)
    record.finished = dict(list(record.finished.items())[-REMEMBERED:])
    record.tools = dict(list(record.tools.items())[-REMEMBERED:])
