"""The hooks' note of what a session's open dialog asks for."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.agent_text import REQUEST, read_request, store_text

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client
    from sotbus.client.session.record import Record

MAX_REQUEST = 300
"""Maximum length of a request, in characters."""

ENDING_EVENTS = ("start", "prompt", "turn-end", "turn-abort", "subagent-end")
"""The events that an agent cannot report while its own dialog is open."""


def note_dialog(event: str, call: HookCall, client: Client, record: Record) -> None:
    """Store a new dialog's request, or forget the last one if this event shows that it is over.

    A ``blocked`` event without a request only repeats that a dialog is open.
    """
    agent_id = call.text("agent_id")
    request = _shorten(call.harness.dialog_request(call.fields)) if event in ("blocked", "tool") else ""
    if event == "blocked":
        if request:
            record.dialog_at = float(client.clock())
            record.dialog_by = agent_id
            store_text(client, record, REQUEST, request, record.dialog_at)
        return
    is_answered = event == "tool" and request in ("", read_request(client, record))  # other tools may run meanwhile
    if agent_id == record.dialog_by and (is_answered or event in ENDING_EVENTS):
        record.dialog_at = 0.0
        store_text(client, record, REQUEST, "", 0.0)


def _shorten(request: str) -> str:
    """Keep only the start of the first line. Further lines may be a file's content, as in a here-document."""
    first, *rest = request.strip().splitlines() or [""]
    if len(first) > MAX_REQUEST:
        first = f"{first[:MAX_REQUEST]}..."
    return f"{first} (first of {len(rest) + 1} lines)" if rest else first
