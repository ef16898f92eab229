"""The handling of each hook event, such as ``start``, ``tool`` and ``turn-end``.

The plugin for each agent program translates that program's event names to these.
"""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING

from sotbus.agents.hook import reports, session
from sotbus.agents.hook.presence import Presence, note_event
from sotbus.client.session.autostart import ensure_node
from sotbus.client.session.client import Client
from sotbus.client.session.record import OwnRecordEditor, load_own_record
from sotbus.client.session.session import Project
from sotbus.errors import NotJoined, SotbusError
from sotbus.folder.folder import Folder
from sotbus.machine.files import has_no_reader
from sotbus.machine.processes import SUBAGENT_COMMENT
from sotbus.plugin.assembly import assemble
from sotbus.plugin.defaults import DefaultFolder
from sotbus.wire.activity import Activity
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.agents.hook.call import HookCall, HookLog
    from sotbus.config.loader import Config
    from sotbus.machine.box import Box


def handle(event: str, call: HookCall, box: Box, config: Config, log: HookLog) -> str:
    """Handle a hook event, and return the text to print on standard output for the agent program.

    :param event: one of :data:`sotbus.wire.hook_events.HOOK_EVENTS`, or ``rename``.

    *Errors*: SotbusError, OSError.
    """
    if event == "tool" and not call.fields.get("shown") and not Presence(call.environ, call.key, time.time).is_due():
        return ""
    folder = DefaultFolder.of(call.environ, config.comm_home, config.trust_owner)
    folder.check_owner()
    log.folder = folder  # only after the owner check: never write to another user's folder
    if event != "start" and not os.path.isdir(folder.root):
        return ""  # nobody has joined here
    note_event(folder, call.harness.name, event)
    if call.is_unprompted:
        return ""  # its first prompt joins, and gets the greeting
    client = assemble(box, call.environ, config, log, Client)
    if call.folder and not os.path.isdir(call.folder):  # a worktree that the agent has removed
        client.project = Project(os.path.realpath(call.folder), os.path.basename(call.folder))
    if event == "end":
        _end(call, client)
        return ""
    if event == "blocked" and call.fields.get("continues") is False:
        reports.report_wait_stopped(call, client)
        return ""
    if not client.session.harness and _is_orphan():
        return ""
    try:
        reports.REPORTS[event](call, client)
    except (SotbusError, OSError) as error:
        if event not in ("start", "turn-end", "subagent-tool"):  # these events can do their job without the report
            raise
        log(str(error))
    if event in ("turn-end", "turn-abort"):  # the session can be woken from now on
        ensure_node(client, 0)
    if call.tools_need_approval and (redirect := _redirect(event, call, folder)):
        return redirect
    if event == "subagent-tool" and (agent_id := call.text("agent_id")):
        return call.harness.prefix_command(call.fields, f"{SUBAGENT_COMMENT}{shown(agent_id)}\n")
    return _respond(event, call, client, log)


def _redirect(event: str, call: HookCall, folder: Folder) -> str:
    """Return the output that sends the agent from a tool to the shell, or ``""``."""
    from sotbus.agents.hook.redirect import forget_redirects, redirect_to_shell

    if event in ("prompt", "turn-end"):
        forget_redirects(call, folder)
    return redirect_to_shell(call, folder) if event == "subagent-tool" else ""


def _end(call: HookCall, client: Client) -> None:
    """Handle a conversation's end. If its handle passes on, the work state that its hooks have set must not."""
    try:
        if call.text("reason") in reports.CONTINUING_REASONS:
            Presence(client.environ, call.key, client.clock).rest(client)
    finally:
        reports.report_end(call, client)


def _is_orphan() -> bool:
    """Return whether the agent that started this hook has died, which shows as standard output having no reader.

    Such a hook must not join the bus, because nobody would release the handle.
    """
    return has_no_reader(1)


def _settle(event: str, call: HookCall, client: Client, note: Callable[[str], None]) -> bool:
    """Mark the mail that an earlier hook offered as read, if the model got it. Return whether that is in doubt."""
    if call.text("agent_id") or not load_own_record(client).mail.offer:
        return False
    from sotbus.agents.hook.offer import settle

    try:
        return settle(event, call, client)
    except (SotbusError, OSError) as error:
        note(str(error))
        return event != "turn-end"  # which must not continue the turn each time that it meets this error


def _respond(event: str, call: HookCall, client: Client, note: Callable[[str], None]) -> str:
    """Update the session's liveness and work state in the registry after a hook event, and return the hook's output."""
    presence, is_in_doubt = Presence(client.environ, call.key, client.clock), _settle(event, call, client, note)
    if event == "start":
        return _greet(event, call, client)
    if event == "turn-end":
        return _end_turn(call, client, presence, note, is_in_doubt=is_in_doubt)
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
    if event == "prompt" and call.fields.get("by_person") is not True and load_own_record(client).failure.kind:
        presence.make_due()  # the first tool call then shows that the model is back
    is_subagent = call.text("agent_id") or client.session.subagent
    may_greet = event in ("prompt", "tool") and not is_subagent and call.fields.get("text_lasts") is not False
    if may_greet and load_own_record(client).hooks.needs_greeting:
        output = _greet(event, call, client)
        presence.make_due()  # the next tool hook announces the mail that this one leaves
        return output
    if is_subagent or not (event == "tool" or (event == "prompt" and call.is_wake)):
        return ""
    if event == "tool" and is_in_doubt:  # an announcement would repeat the offered mail
        presence.make_due()
        return ""
    from sotbus.agents.hook.announce import announce_after_tool, announce_at_wake

    return (announce_after_tool if event == "tool" else announce_at_wake)(call, client)


def _greet(event: str, call: HookCall, client: Client) -> str:
    """Return the output that greets the session, and note that it needs no further greeting."""
    greeting = session.start(call, client)
    try:
        with OwnRecordEditor(client) as record:
            if event != "start" and not record.hooks.needs_greeting:
                return ""  # the hook of a parallel tool call was quicker
            record.hooks.note_greeting(call.key)
    except OSError as error:  # it may then be greeted again, which is better than never
        client.notify(str(error))
    if not greeting:
        return ""
    if event != "start" and call.shows_text:
        return call.harness.present(event, greeting, "", "")
    return call.harness.answer(event, greeting)


def _end_turn(
    call: HookCall, client: Client, presence: Presence, note: Callable[[str], None], *, is_in_doubt: bool
) -> str:
    """Handle the end of an agent's turn by checking for new mail.

    If the agent must continue, return the output that tells it why. Otherwise mark the session idle and return ``""``.

    :param is_in_doubt: whether the model may have missed the mail that a hook offered.
    """
    from sotbus.agents.hook.turn_end import TurnEnd

    output = ""
    try:
        if call.is_interactive:
            output = TurnEnd(client, call, note, is_in_doubt=is_in_doubt).output()
        if not output:
            presence.rest(client)
    finally:
        try:
            reports.report_activity(client, Activity.WORKING if output else Activity.IDLE)
        except (NotJoined, OSError) as error:
            note(str(error))
    return output
