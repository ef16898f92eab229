"""The reports of hook events: one function for each event, which updates the session's record.

The record tells the node the session's ID, handles and activity. Every hook updates it before doing anything else, and
joins the bus if needed; see :mod:`.record_update`. Each function may raise SotbusError or OSError.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.agents.hook import session
from sotbus.agents.hook.record_update import open_update
from sotbus.client.session.record import OwnRecordEditor, is_current, is_replaced
from sotbus.wire.activity import Activity

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.agents.hook.record_update import RecordUpdate
    from sotbus.client.session.client import Client

CONTINUING_REASONS = ("clear", "resume")
"""Reasons for an ``end`` event after which the same process continues with another conversation."""


def report_start(call: HookCall, client: Client) -> None:
    """Record that a conversation has started, was resumed or was compacted. It then needs its greeting."""
    with open_update(call, client) as update:
        if update.is_obsolete:
            return
        update.begin(is_start=True)
        update.record.hooks.needs_greeting = True
        if update.is_newest and not call.is_compaction:
            update.record.failure.end(update.now(), has_work=False)
            _set_activity(update, Activity.IDLE)
        _close_dialog(update)


def report_prompt(call: HookCall, client: Client) -> None:
    """Record that a turn has begun. The person's prompt also ends a pause, even if its hook is late."""
    with open_update(call, client) as update:
        if update.is_obsolete:
            return
        record = update.record
        if record.budget.scheduled:
            from sotbus.agents.hook.scheduled import recognize_scheduled

            recognize_scheduled(call, record.budget)
        update.begin()
        if update.is_newest:
            _begin_turn(update)
        if update.agent_id:
            _note_running_subagent(update)
        elif call.fields.get("by_person") is True:
            record.budget.resume()
        _close_dialog(update)


def report_tool(call: HookCall, client: Client) -> None:
    """Record that a tool call has ended, which shows that the model is answering."""
    with open_update(call, client) as update:
        if update.is_obsolete:
            return
        update.begin()
        record = update.record
        if update.is_newest:
            record.failure.end(update.now(), has_work=True)
            if not record.questions.is_reminding:
                record.turn.forget_words()
            _set_activity(update, Activity.WORKING)
        if update.shows_dialog and record.turn.dialog_at:
            from sotbus.agents.hook.dialog import close_answered_dialog

            close_answered_dialog(call, client, record)


def report_blocked(call: HookCall, client: Client) -> None:
    """Record that the agent or a subagent waits for the person at a dialog."""
    from sotbus.agents.hook.dialog import open_dialog

    with open_update(call, client) as update:
        if update.is_obsolete:
            return
        update.begin()
        if update.is_newest:
            _set_activity(update, Activity.BLOCKED)
        if update.shows_dialog:
            open_dialog(call, client, update.record)


def report_turn_end(call: HookCall, client: Client) -> None:
    """Record how a turn has ended. The activity depends on whether mail waits, so :func:`report_activity` follows."""
    with open_update(call, client) as update:
        if update.is_obsolete:
            return
        update.begin()
        record = update.record
        if update.is_newest:
            _end_attempt(update)
            open_work = call.fields.get("open_work")
            record.turn.open_work = list(map(str, open_work)) if isinstance(open_work, list) else []
            was_reminded = record.questions.end_reminder()  # the words from before a reminder stay
            if call.has_last_words and not was_reminded:
                _store_last_words(update)
        still_running = call.fields.get("running_agents")
        if isinstance(still_running, list):
            record.subagents.finish_others(still_running)
        _close_dialog(update)


def report_turn_abort(call: HookCall, client: Client) -> None:
    """Record that an interrupt or an error has ended a turn."""
    with open_update(call, client) as update:
        if update.is_obsolete:
            return
        update.begin()
        record = update.record
        if update.is_newest:
            if call.fields.get("failure"):
                from sotbus.agents.hook.failure import note_failure

                note_failure(call, record, update.now())
            else:
                _end_attempt(update)
            was_reminded = record.questions.end_reminder()
            if call.has_last_words and not was_reminded:
                record.turn.forget_words()  # they are not stored, since an error's text may hold a key
            _set_activity(update, Activity.IDLE)
        _close_dialog(update)


def report_subagent_activity(call: HookCall, client: Client) -> None:
    """Record that a subagent has started, or is about to call a tool. The main agent may report the latter too."""
    with open_update(call, client, restarts=bool(call.text("agent_id"))) as update:
        if update.is_obsolete:
            return
        update.begin()
        if update.agent_id:
            _note_running_subagent(update)


def report_subagent_end(call: HookCall, client: Client) -> None:
    """Record that a subagent has finished."""
    with open_update(call, client, restarts=bool(call.text("agent_id"))) as update:
        if update.is_obsolete:
            return
        update.begin()
        if update.agent_id:
            update.record.subagents.finish(update.agent_id, call.text("agent_type"))
        _close_dialog(update)


def report_rename(call: HookCall, client: Client) -> None:
    """Record the name that the user has given the conversation. Any other event may bring that too."""
    with open_update(call, client) as update:
        if not update.is_obsolete:
            update.begin()


def report_watcher(call: HookCall, client: Client) -> None:
    """Join the bus for a ``wait`` hook, if the hook that started together with it has not done so yet."""
    with open_update(call, client) as update:
        # A watcher may start long after its event, so its tick does not show that it is late.
        if update.is_obsolete or is_replaced(client, update.record):
            return
        update.is_newest = False  # the other hook reports the turn
        update.begin()


def report_wait_stopped(call: HookCall, client: Client) -> None:
    """Record that the agent program will not continue by itself after a failed turn."""
    from sotbus.agents.hook.failure import note_wait_stopped

    session.check_caller(client)
    with OwnRecordEditor(client) as record:
        if is_current(client, record):
            note_wait_stopped(call, record, float(client.clock()))


def report_activity(client: Client, activity: Activity) -> None:
    """Record whether the agent is idle after the end of its turn, or has to continue."""
    session.check_caller(client)
    with OwnRecordEditor(client) as record:
        record.turn.set_activity(activity, float(client.clock()))
        record.turn.woken = activity == Activity.WORKING  # mail has kept the turn from ending


def report_end(call: HookCall, client: Client) -> None:
    """Mark the conversation as ended and release its handles."""
    session.clean_up(call, client)
    continues = call.text("reason") in CONTINUING_REASONS
    if continues and not client.session.conversation:
        return
    session.check_caller(client)
    is_moving = call.text("reason") == "moved"
    try:
        with OwnRecordEditor(client) as record:
            if is_current(client, record):  # the node may not have seen the last name
                record.names.rename(call.text("given_name"))
            is_closed = continues or call.fields.get("closed") is True
            record.end(float(client.clock()), is_closed=is_closed, is_moving=is_moving)
            record.hooks.tick = session.start_tick(client)
    finally:
        if not is_moving:  # its copy is starting, and mail to the handle must not fail meanwhile
            session.leave(client)
    if record.shared or is_moving:  # the process alone does not tell the node what has happened
        session.sync(client)


REPORTS = {
    "start": report_start,
    "prompt": report_prompt,
    "tool": report_tool,
    "blocked": report_blocked,
    "turn-end": report_turn_end,
    "turn-abort": report_turn_abort,
    "subagent-start": report_subagent_activity,
    "subagent-tool": report_subagent_activity,
    "subagent-end": report_subagent_end,
    "rename": report_rename,
}
"""The report for each event of a conversation that has not ended."""


def _begin_turn(update: RecordUpdate) -> None:
    call, record = update.call, update.record
    by_person = call.fields.get("by_person")
    record.turn.woken = call.is_wake or by_person is False

    if by_person is True or call.has_answered:
        record.failure.end(update.now(), has_work=True)
    elif record.failure.kind or record.turn.is_running:
        from sotbus.agents.hook.failure import note_unreported

        note_unreported(call, record, update.now())
    else:
        record.failure.end(update.now(), has_work=by_person is None and not call.is_wake)

    # An extension delivers a reminder as a prompt, which is no new turn. But it reports every end of a turn, so the
    # next prompt that is neither the person's nor a wake is that one.
    may_be_reminder = call.harness.ends_every_turn and by_person is not True and not call.is_wake
    if not (record.questions.is_reminding and may_be_reminder):
        record.questions.end_reminder()
        record.turn.forget_words()  # now, since this turn may end without a hook
    _set_activity(update, Activity.WORKING)


def _end_attempt(update: RecordUpdate) -> None:
    """End the run of failed turns, because a turn has ended without an error."""
    if update.record.turn.activity == Activity.WORKING:  # extensions repeat a turn's end while idle
        update.record.failure.end(update.now(), has_work=False)


def _set_activity(update: RecordUpdate, activity: Activity) -> None:
    if not update.call.is_compaction:
        update.record.turn.set_activity(activity, update.now())


def _store_last_words(update: RecordUpdate) -> None:
    from sotbus.client.session.agent_text import TextKind, store_text

    turn = update.record.turn
    words = update.call.text("last_words").strip()
    turn.words_at = update.now() if words else 0.0
    store_text(update.client, update.record, TextKind.LAST_WORDS, words, turn.words_at)


def _note_running_subagent(update: RecordUpdate) -> None:
    call = update.call
    update.record.subagents.note_running(update.agent_id, call.text("agent_type"), call.text("tool_use_id"))


def _close_dialog(update: RecordUpdate) -> None:
    """Forget the caller's dialog, after an event that an agent cannot report while its own dialog is open."""
    if update.shows_dialog and update.record.turn.dialog_at:
        from sotbus.agents.hook.dialog import close_dialog

        close_dialog(update.call, update.client, update.record)
