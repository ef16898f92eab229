"""The questions that an agent has read and not answered, and whose askers still wait (docs/adr/0028-questions.md).

An agent's record says which questions it has been shown. Everything else comes from the mailboxes and the receipts, so
it does not matter what happened while no node ran.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from sotbus.folder.mailbox.withdrawals import Withdrawals
from sotbus.folder.registry.handles import is_handle
from sotbus.wire import message
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.questions import OpenQuestion, OpenQuestionList
from sotbus.wire.receipts import ReceiptState
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from sotbus.client.session.record import Record
    from sotbus.core.wake.mail import SessionMail
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.sessions.successors import Successors
    from sotbus.state.values import Indexed
    from sotbus.wire.resolve.directory import RegisteredSession

MAX_SENT = 100
"""Number of a session's latest messages among which an answer by ``send`` is looked for."""


class _Unanswered(NamedTuple):
    """A question in an agent's record that is neither answered nor marked as ``turn_ended``.

    :param shown_id: the ID under which it was shown. It has another if it was moved from a subagent to its parent.
    :param is_read: false if a hook has only offered it.
    :param has_response: the agent has responded in a way that may not end the wait, such as an acknowledgement.
    """

    shown_id: str
    entry: Indexed
    stored: StoredMessage
    is_read: bool
    has_response: bool


class OpenQuestions:
    """The owner of "which questions does this session still have to answer?". Its methods block.

    *Errors*: SotbusError, OSError.
    """

    def __init__(self, receipts: Receipts, mail: SessionMail, successors: Successors) -> None:
        self._receipts = receipts
        self._index = receipts.index
        self._mail = mail
        self._successors = successors

    def find(self, session: RegisteredSession) -> list[OpenQuestion]:
        """Return a running session's open questions, in the order of their reading. An acknowledgement closes one."""
        return self.survey(session).questions

    def survey(self, session: RegisteredSession) -> OpenQuestionList:
        """Do as :meth:`find`, and also name the questions that the session's record no longer needs."""
        record = self._mail.record(session)
        if record is None:
            return OpenQuestionList(questions=[], settled=[])
        unanswered = list(self._find_unanswered(session, record))
        silent = (question for question in unanswered if question.is_read and not question.has_response)
        awaited = [question for question in silent if self._marks(question.entry).is_awaited(question.stored)]
        settled = record.questions.shown.keys() - {question.shown_id for question in unanswered}
        return OpenQuestionList(questions=list(map(_describe, awaited)), settled=list(settled))

    def end_waits(self, session: RegisteredSession, record: Record) -> list[str]:
        """Mark a session's unanswered questions as ``turn_ended``, and return their IDs.

        That includes those for which nobody waits now, since an ``ask`` that is repeated with its key waits again.

        *Durability*: synced when this returns.
        """
        ended = []
        for question in self._find_unanswered(session, record):
            if question.is_read:
                self._marks(question.entry).end_turn(question.stored)
                ended.append(question.entry.message_id)
        return ended

    def _find_unanswered(self, session: RegisteredSession, record: Record) -> Iterator[_Unanswered]:
        if not record.questions.shown:
            return
        mailboxes = self._mail.keys(session, None)
        self._index.refresh(RecipientKind.INSTANCE, RecipientKind.SERVICE, RecipientKind.SUBAGENT)  # for the replies
        for shown_id in record.questions.shown:
            entry = self._index.find(shown_id, mailboxes)
            if entry is None or not self._is_for(session, mailboxes, entry):  # a container can write any record
                continue
            entry = self._index.first_of(entry)
            states = {fact.state for fact in self._receipts.of(entry)}
            if ReceiptState.REPLIED in states or self._has_reply_on_its_way(entry):
                continue
            stored = StoredMessage.parse_or_empty(self._index.line_of(entry))
            if not stored.is_question or stored.is_for_service:
                continue
            if self._marks(entry).has_turn_ended(stored):
                continue
            # A plain send ends an expectation, but not an ``ask``. A question with an expiry may be from either.
            may_be_ask = stored.deadline is not None
            may_be_expected = not may_be_ask or bool(stored.expiry)
            has_sent = may_be_expected and self._is_answered_by_send(record, shown_id, stored)
            if may_be_ask or not has_sent:
                has_response = has_sent or ReceiptState.ACKED in states
                yield _Unanswered(
                    shown_id, entry, stored, is_read=ReceiptState.SHOWN in states, has_response=has_response
                )

    def _is_for(self, session: RegisteredSession, mailboxes: Collection[tuple[str, str]], entry: Indexed) -> bool:
        """Check whether a message is for a session, one of its subagents, or a conversation that it has replaced."""
        if (entry.kind, entry.mailbox) in mailboxes:
            return True
        if entry.kind not in (RecipientKind.INSTANCE, RecipientKind.SUBAGENT):
            return False
        addressed = entry.mailbox.partition("/")[0]
        return str(session.instance) in (addressed, self._successors.current(addressed))

    def _has_reply_on_its_way(self, question: Indexed) -> bool:
        """Check for a reply that is held for another node, or that this node has not seen confirmed."""
        return any(sent.re == question.message_id for sent in self._receipts.crossings.thread(question.thread))

    def _is_answered_by_send(self, record: Record, shown_id: str, question: StoredMessage) -> bool:
        """Check whether a session has sent the asker a message that ends its expectation; see :func:`is_answer`."""
        for line in self._sent_to_asker(record.instance, question, since=record.questions.shown[shown_id]):
            sent = StoredMessage.parse_or_empty(line)
            if not sent.is_quiet and not self._is_question(record, sent.re):
                return True
        return False

    def _is_question(self, record: Record, message_id: str) -> bool:
        """Check whether a message that a session has replied to is a question, which its record may have forgotten."""
        if message_id in record.questions.shown:
            return True
        entry = self._index.known(message_id) if message_id else None
        return entry is not None and StoredMessage.parse_or_empty(self._index.line_of(entry)).is_question

    def _sent_to_asker(self, instance: str, question: StoredMessage, since: str) -> Iterator[bytes]:
        """Yield the lines that a session has sent to a question's sender since a time stamp, here or to other nodes."""
        origin = question.origin
        node = origin.node
        asker = origin.id
        names = {asker, asker.partition("/")[0], origin.label, origin.handle} - {""}
        for handle in filter(is_handle, names):
            self._index.update_mailbox(RecipientKind.HANDLE, handle)

        for entry in self._index.sent_by(instance, self._receipts.node, MAX_SENT):
            # several hosts may share the inboxes
            may_be_asker = entry.kind == RecipientKind.HANDLE or node == self._receipts.node
            if may_be_asker and entry.mailbox in names and entry.ts >= since:
                yield self._index.line_of(entry) or b""
        for sent in self._receipts.crossings.sent_by(instance, MAX_SENT):
            may_be_asker = sent.recipient.startswith("@") or sent.node == node or not sent.filed
            if may_be_asker and sent.recipient.removeprefix("@") in names and message.stamp(sent.at) >= since:
                yield self._receipts.crossings.line_of(sent)

    def _marks(self, entry: Indexed) -> Withdrawals:
        return Withdrawals(self._index.clients[entry.kind].folder, entry.mailbox)


def _describe(question: _Unanswered) -> OpenQuestion:
    entry = question.entry
    is_with_subagent = entry.kind == RecipientKind.SUBAGENT and question.shown_id == entry.message_id
    return OpenQuestion(
        id=question.shown_id,
        sender=entry.label or question.stored.sender,
        asked_at=entry.ts,
        from_person=question.stored.is_from_person,
        child=entry.mailbox.partition("/")[2] if is_with_subagent else "",
    )
