"""The hooks' note of how a turn ended: its last words, and the work that will continue the agent."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client
    from sotbus.client.session.record import Record


def forget_turn(record: Record) -> None:
    """Forget the last turn of a conversation that the process has left."""
    record.words_at = 0.0
    record.open_work = ""
    record.is_reminding = False


def note_outcome(event: str, call: HookCall, client: Client, record: Record) -> None:
    """Store what an event of the main agent shows about its latest turn.

    The words of a turn are dropped when the next one begins, since that may end without a hook. The answer to a
    reminder is no new turn, so the words from before it stay.
    """
    if event == "turn-end":
        open_work = call.fields.get("open_work")
        record.open_work = " ".join(map(str, open_work)) if isinstance(open_work, list) else ""
    if record.is_reminding and not _interrupts_reminder(event, call):
        record.is_reminding = event not in ("turn-end", "turn-abort")
        return
    record.is_reminding = False
    has_words = isinstance(call.fields.get("last_words"), str)  # an extension may repeat a turn's end without them
    if event == "turn-end" and has_words:
        from sotbus.client.session.agent_text import LAST_WORDS, store_text

        words = call.text("last_words").strip()
        record.words_at = float(client.clock()) if words else 0.0
        store_text(client, record, LAST_WORDS, words, record.words_at)
    elif event in ("prompt", "tool") or (event == "turn-abort" and has_words):  # an error's text may hold a key
        record.words_at = 0.0


def _interrupts_reminder(event: str, call: HookCall) -> bool:
    """Check whether an event begins a new turn although a reminder's has not ended.

    An extension delivers the reminder as a prompt. But it reports every end of a turn, so the next prompt that is
    neither the person's nor a wake is that one.
    """
    if event != "prompt":
        return False
    return call.fields.get("by_person") is True or call.is_wake or not call.harness.ends_every_turn
