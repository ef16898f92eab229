"""The handling of each hook event, such as ``start``, ``tool`` and ``turn-end``.

The plugin for each agent program translates that program's event names to these.
"""

from __future__ import annotations

import os
import time

from sotbus.comm.folder import Folder
from sotbus.comm.session.autostart import ensure_node
from sotbus.comm.session.client import Client
from sotbus.comm.session.record import IDLE, WORKING
from sotbus.comm.session.session import Project
from sotbus.errors import NotJoined, SotbusError
from sotbus.hook import session
from sotbus.hook.presence import Presence, note_event
from sotbus.plugin.assembly import assemble

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.config.loader import Config
    from sotbus.hook.call import HookCall, HookLog
    from sotbus.machine.box import Box


def handle(event: str, call: HookCall, box: Box, config: Config, log: HookLog) -> str:
    """Handle a hook event, and return the text to print on standard output for the agent program.

    :param event: one of :data:`sotbus.plugin.hook_events.HOOK_EVENTS`.

    *Errors*: SotbusError, OSError.
    """
    if event == "tool" and not Presence(call.environ, call.key, time.time).is_due():
        return ""
    folder = Folder.of(call.environ, config.comm_home, config.trust_owner)
    folder.check_owner()
    log.folder = folder  # only after the owner check: never write to another user's folder
    if event != "start" and not os.path.isdir(folder.root):
        return ""  # nobody has joined here
    note_event(folder, call.harness.name, event)
    client = assemble(box, call.environ, config, log, Client)
    if call.folder and not os.path.isdir(call.folder):  # a worktree that the agent has removed
        client.project = Project(os.path.realpath(call.folder), os.path.basename(call.folder))
    if event == "end":
        session.report_end(call, client)
        return ""
    if not client.session.harness and _is_orphan():
        return ""
    try:
        session.report(event, call, client)
    except (SotbusError, OSError) as error:
        if event not in ("start", "turn-end"):  # these two events can do their job without the report
            raise
        log(str(error))
    if event in ("turn-end", "turn-abort"):  # the session can be woken from now on
        ensure_node(client, 0)
    text = _respond(event, call, client, log)
    return call.harness.answer(event, text) if text else ""


def _is_orphan() -> bool:
    """Return whether the agent that started this hook has died, which shows as standard output having no reader.

    Such a hook must not join the bus, because nobody would release the handle.
    """
    import select

    output = select.poll()
    output.register(1, 0)
    return any(flags & (select.POLLERR | select.POLLHUP) for _, flags in output.poll(0))


def _respond(event: str, call: HookCall, client: Client, note: Callable[[str], None]) -> str:
    """Update the session's liveness and work state in the registry after a hook event.

    Return the text to show to the agent, or ``""`` if there is none.
    """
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
    elif event == "prompt" and call.harness.ends_every_turn:
        presence.work(client)
    elif event in ("prompt", "tool"):
        # This postpones the next tool hook, and new mail cancels that delay. Do it before the check for mail below, so
        # that mail which arrives after the check still triggers a hook.
        presence.stamp(client)
    if event == "tool" and not call.text("agent_id"):
        from sotbus.hook.notice import notice

        return notice(client, call.harness.words)
    return ""


def _end_turn(call: HookCall, client: Client, presence: Presence, note: Callable[[str], None]) -> str:
    """Handle the end of an agent's turn by checking for new mail.

    If the agent must continue, return the text that tells it why. Otherwise mark the session idle and return ``""``.
    """
    from sotbus.hook.turn_end import TurnEnd

    reason = ""
    try:
        if call.is_interactive:
            reason = TurnEnd(client, call.key, note).reason(call.harness.words)
        if not reason:
            presence.rest(client)
    finally:
        try:
            session.note_activity(client, WORKING if reason else IDLE)
        except (NotJoined, OSError) as error:
            note(str(error))
    return reason
