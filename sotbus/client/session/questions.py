"""The note, in an agent's record, of the questions that it has been shown.

It lets the end of a turn without a question do nothing. Only the node knows which of them are still open; see
:mod:`sotbus.supervision.expect.open_questions`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.record import OwnRecordEditor
from sotbus.errors import SotbusError
from sotbus.wire import message
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.client.session.client import Client
    from sotbus.client.session.record import Record
    from sotbus.folder.mailbox.reader import Snapshot

MARK = b'"ask":true'
"""The bytes that the line of a question contains. Other lines need not be parsed."""


def add_questions(record: Record, shown: Iterable[Snapshot], now_s: float) -> None:
    """Add the questions among the new lines of these snapshots to a record. *Errors*: SotbusError."""
    _add(record, _find_ids(shown), now_s)


def note_questions(client: Client, shown: Iterable[Snapshot]) -> None:
    """Do as :func:`add_questions` with the caller's own record, if the caller is an agent. Best effort."""
    try:
        if client.session.harness and (question_ids := _find_ids(shown)):
            with OwnRecordEditor(client) as record:
                _add(record, question_ids, client.clock())
    except (SotbusError, OSError):
        return


def _find_ids(shown: Iterable[Snapshot]) -> list[str]:
    question_ids = []
    for seen in shown:
        for line in seen.new_lines():
            stored = StoredMessage.parse(line) if MARK in line else None
            if stored is not None and stored.is_question:
                question_ids.append(stored.filing_id)
    return list(filter(message.is_token, question_ids))


def _add(record: Record, question_ids: list[str], now_s: float) -> None:
    record.questions.add(question_ids, message.stamp(now_s))
    if not record.turn.activity:  # without hooks, no turn's end is seen
        record.questions.forget(record.questions.shown)
