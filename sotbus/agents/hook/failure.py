"""The hooks' part in a run of failed turns. A session whose turns end normally never imports this module."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from sotbus.client.session.failure import ERRORS, MAX_TIME, TurnEvent, add_event, catch_up, is_in_attempt
from sotbus.client.session.states import OwnRetry

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.record import Record

FLUSH_S, LOOK_S = 1.0, 0.05
"""How long a hook waits for a failed turn to appear in the transcript, and how often it looks."""

SAME_TURN_S = 3.0
"""Seconds within which two prompts are taken for one turn's. Queued prompts each run the hook."""


def note_failure(call: HookCall, record: Record, now: float) -> None:
    """Add the failed turn that a hook reports to the record. The transcript, if it shows the turn, knows more of it."""
    deadline = time.monotonic() + FLUSH_S
    while record.transcript and time.monotonic() < deadline:
        if catch_up(record.failure, call.harness.turn_events(record.transcript)):
            return
        time.sleep(LOOK_S)
    kind, resets_at = call.text("failure"), call.fields.get("resets_at")
    resets_at = resets_at if isinstance(resets_at, int | float) and 0 < resets_at < MAX_TIME else 0
    add_event(record.failure, TurnEvent(kind if kind in ERRORS else "other", now, resets_at))


def note_unreported(call: HookCall, record: Record, now: float) -> None:
    """Add to the record what has happened without a hook, before a turn that the person did not begin."""
    if record.transcript:
        catch_up(record.failure, call.harness.turn_events(record.transcript))
    was_interrupted = is_in_attempt(record) and now - record.turn.active_at > SAME_TURN_S
    if record.failure.kind and was_interrupted and not call.harness.ends_every_turn:
        record.failure.end(now, has_work=False)


def note_missed(call: HookCall, record: Record, since: float) -> None:
    """Add the turns since about a given time to a record that no hook could write then."""
    record.transcript = record.transcript or call.text("transcript_path")
    record.failure.turns_at = max(record.failure.turns_at, since - SAME_TURN_S)
    if record.transcript:
        catch_up(record.failure, call.harness.turn_events(record.transcript))


def note_wait_stopped(call: HookCall, record: Record, now: float) -> None:
    """Note in the record that the agent program will not continue by itself after all."""
    if record.transcript:
        catch_up(record.failure, call.harness.turn_events(record.transcript))
    record.failure.note_own_retry(OwnRetry.STOPPED, now)
