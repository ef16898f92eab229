"""The hooks' note of what a session's open dialog asks for."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.agent_text import TextKind, read_request, store_text

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client
    from sotbus.client.session.record import Record

MAX_REQUEST = 300
"""Maximum length of a request, in characters."""


def open_dialog(call: HookCall, client: Client, record: Record) -> None:
    """Store a new dialog's request. A ``blocked`` event without a request only repeats that a dialog is open."""
    if request := _shorten(call.harness.dialog_request(call.fields)):
        record.turn.open_dialog(call.text("agent_id"), float(client.clock()))
        store_text(client, record, TextKind.REQUEST, request, record.turn.dialog_at)


def close_answered_dialog(call: HookCall, client: Client, record: Record) -> None:
    """Call :func:`close_dialog` if the tool call that has ended may be the dialog's. Other tools may run meanwhile."""
    request = _shorten(call.harness.dialog_request(call.fields))
    if request in ("", read_request(client, record)):
        close_dialog(call, client, record)


def close_dialog(call: HookCall, client: Client, record: Record) -> None:
    """Forget the last dialog, unless another agent than the calling one has opened it."""
    if call.text("agent_id") == record.turn.dialog_by:
        record.turn.close_dialog()
        store_text(client, record, TextKind.REQUEST, "", 0.0)


def _shorten(request: str) -> str:
    """Keep only the start of the first line. Further lines may be a file's content, as in a here-document."""
    first, *rest = request.strip().splitlines() or [""]
    if len(first) > MAX_REQUEST:
        first = f"{first[:MAX_REQUEST]}..."
    return f"{first} (first of {len(rest) + 1} lines)" if rest else first
