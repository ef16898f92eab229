"""The hook events by our names, and what each does. A harness plugin says which of its own events each one is."""

from __future__ import annotations

import os
import time

from sotbus.comm.autostart import ensure_node
from sotbus.comm.client import Client
from sotbus.comm.folder import Folder
from sotbus.comm.session.conversation import VARIABLES
from sotbus.comm.session.project import Project
from sotbus.comm.session.record import IDLE, WORKING
from sotbus.config import loader as configuration
from sotbus.errors import NotJoined, SotbusError
from sotbus.hook import report
from sotbus.hook.presence import Presence
from sotbus.hook.tick import note_event
from sotbus.plugin.assembly import assemble
from sotbus.plugin.harnesses import harness_named

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.hook.call import HookCall
    from sotbus.hook.log import HookLog
    from sotbus.machine.box import Box

BOUNDS_S = {
    "start": 20.0,
    "prompt": 3.0,
    "tool": 3.0,
    "subagent-tool": 3.0,
    "blocked": 3.0,
    "turn-end": 15.0,
    "turn-abort": 2.5,
    "subagent-start": 5.0,
    "subagent-end": 10.0,
    "end": 2.5,
}
"""Each event, and how long its hook may take, in seconds. A harness waits for it meanwhile."""

DIALOGS = ("", "permission_prompt", "elicitation_dialog")
"""Notifications of Claude Code for which the session waits; others only say that it is idle."""


def handle(event: str, call: HookCall, box: Box, log: HookLog) -> str:
    """Do what an event asks for; returns what the harness is to read on standard output.

    :param event: one of :data:`BOUNDS_S`.
    *Errors*: SotbusError, OSError.
    """
    if event == "tool" and not Presence(call.environ, call.key, time.time).is_due():
        return ""
    if event == "blocked" and call.text("notification_type") not in DIALOGS:
        return ""
    path = configuration.find(call.environ, box.declared_host)
    config = configuration.load(path, configuration.cache_folder(call.environ))
    folder = Folder.of(call.environ, config.comm_home, config.trust_owner)
    folder.check_owner()
    log.folder = folder  # not before: nothing is written into another user's folder
    if event != "start" and not os.path.isdir(folder.root):
        return ""  # nobody has joined here
    note_event(folder, call.harness, event)
    client = assemble(box, call.environ, config, log, Client)
    if call.folder and not os.path.isdir(call.folder):  # a worktree that the agent has removed
        client.project = Project(os.path.realpath(call.folder), os.path.basename(call.folder))
    if event == "end":
        report.report_end(call, client)
        return ""
    if not client.session.harness and _is_orphan():
        return ""
    try:
        report.report(event, call, client)
    except (SotbusError, OSError) as error:
        if event not in ("start", "turn-end"):  # these two can still do their job
            raise
        log(str(error))
    if event in ("turn-end", "turn-abort") and call.harness in VARIABLES:  # elsewhere the watcher does it
        ensure_node(client, 0)
    text = _text(event, call, client, log)
    return harness_named(call.harness).answer(event, text) if text else ""


def _is_orphan() -> bool:
    """Whether nobody reads this hook's output: its agent has died, and a join would leave a stray handle."""
    import select

    output = select.poll()
    output.register(1, 0)
    return any(flags & (select.POLLERR | select.POLLHUP) for _, flags in output.poll(0))


def _text(event: str, call: HookCall, client: Client, note: Callable[[str], None]) -> str:
    """What the agent is to read, ``""`` for nothing."""
    presence = Presence(client.environ, call.key, client.clock)
    if event == "start":
        from sotbus.hook.session import start

        return start(call, client)
    if event == "turn-end":
        return _end_turn(call, client, presence, note)
    if event == "turn-abort":
        presence.rest(client)
    elif event == "blocked":
        presence.block(client)
    elif event == "prompt" and call.harness in VARIABLES:
        presence.work(client)
    elif event in ("prompt", "tool"):
        presence.stamp(client)  # it closes the gate first, so mail that arrives after the check reopens it
    if event == "tool" and not call.text("agent_id"):
        from sotbus.hook.notice import notice

        return notice(client, lambda: harness_named(call.harness).words)
    return ""


def _end_turn(call: HookCall, client: Client, presence: Presence, note: Callable[[str], None]) -> str:
    """Why the turn must go on; otherwise the session is idle from now."""
    from sotbus.hook.turn_end import TurnEnd

    reason = ""
    try:
        if call.is_interactive:
            reason = TurnEnd(client, call.key, note).reason(lambda: harness_named(call.harness).words)
        if not reason:
            presence.rest(client)
    finally:
        try:
            report.note_activity(client, WORKING if reason else IDLE)
        except (NotJoined, OSError) as error:
            note(str(error))
    return reason
