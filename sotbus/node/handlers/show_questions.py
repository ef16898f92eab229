"""The open questions that ``sotbus show`` lists for a session."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from sotbus.folder.registry.entry import age_s
from sotbus.wire.show import ShownQuestion
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.sessions.names import SessionNames
    from sotbus.state.sessions.successors import Successors
    from sotbus.supervision.expect.asks import Waits
    from sotbus.supervision.expect.open_questions import OpenQuestions
    from sotbus.supervision.expect.table import ExpectationTable
    from sotbus.wire.resolve.directory import RegisteredSession

MAX_QUESTIONS = 20
"""Maximum number of questions of each direction. The oldest are listed."""

MAX_TEXT = 100
"""Maximum length of a question's text, in characters."""


class SessionQuestions:
    """The lister of the questions that a session owes or awaits an answer to. It blocks. *Errors*: SotbusError."""

    def __init__(
        self,
        owed: OpenQuestions,
        expected: ExpectationTable,
        waits: Waits,
        receipts: Receipts,
        names: SessionNames,
        successors: Successors,
    ) -> None:
        self._owed = owed
        self._expected = expected
        self._waits = waits
        self._receipts = receipts
        self._names = names
        self._successors = successors

    def list_owed(self, session: RegisteredSession) -> list[ShownQuestion]:
        """List the questions that a running session has read and not answered."""
        index = self._receipts.index
        found = []
        for question in self._owed.find(session)[:MAX_QUESTIONS]:
            filed = index.find(question.id)
            text = _read_text(index.line_of(filed)) if filed else ""
            age = age_s(question.asked_at) or 0
            found.append(self._describe(question.id, question.sender, age, text))
        return found

    def list_awaited(self, asker: str) -> list[ShownQuestion]:
        """List the questions for which a session ID or service name has an expectation, or waits in ``ask``."""
        found = {}
        for sent in self._expected.pending():
            if self._successors.current(sent.asker.partition("/")[0]) == asker:
                age = time.time() - sent.at
                found[sent.message_id] = self._describe(sent.message_id, sent.name or sent.address, age, sent.excerpt)
        for message_id in set(self._waits.asked_by(asker)) - found.keys():
            if question := self._find_sent(message_id):
                found[message_id] = question
        return _oldest(found.values())

    def _find_sent(self, message_id: str) -> ShownQuestion | None:
        index, crossings = self._receipts.index, self._receipts.crossings
        if crossing := crossings.own(message_id):
            to = f"{crossing.name}@{crossing.node}" if crossing.name else crossing.address
            return self._describe(message_id, to, time.time() - crossing.at, _read_text(crossings.line_of(crossing)))
        if filed := self._receipts.recent.get(message_id) or index.find(message_id):
            return self._describe(message_id, filed.mailbox, age_s(filed.ts) or 0, _read_text(index.line_of(filed)))
        return None

    def _describe(self, message_id: str, peer: str, age: float, text: str) -> ShownQuestion:
        name = self._names.of(peer.removesuffix(f"@{self._receipts.node}"))
        return ShownQuestion(id=message_id, peer=name or peer, age_s=max(0, int(age)), text=text[:MAX_TEXT])


def _read_text(line: bytes | None) -> str:
    return StoredMessage.parse_or_empty(line).text


def _oldest(questions: Iterable[ShownQuestion]) -> list[ShownQuestion]:
    return sorted(questions, key=lambda question: -question.age_s)[:MAX_QUESTIONS]
