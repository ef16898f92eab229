"""The search for an answer in the mailboxes of a session that expects one.

The mailboxes are read because plain mail need not pass through the node.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.config.all_boxes import is_named_for
from sotbus.folder.mailbox.blocks import end_of_last_line, lines_between
from sotbus.plugin.defaults import shared_files
from sotbus.state.sessions.directory import parse_instance
from sotbus.wire import message
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.receipts import ReceiptState
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from sotbus.supervision.expect.table import Expectation, ExpectationTable
    from sotbus.wire.results import Fact

Ends = dict[str, tuple[int, int]]


def note_reading(expected: Expectation, facts: list[Fact], asked_at: float, *, is_offered: bool) -> bool:
    """Record whether a question has been read, given its receipt. Return whether it was certainly unread.

    This sets ``expected.read_at`` or ``expected.unread_at``, or neither if the receipt does not say.

    :param asked_at: a time before the receipt was built.
    :param is_offered: whether a hook has given the question to the model, which counts as reading it.
    """
    read_times = [fact.at for fact in facts if fact.state in (ReceiptState.SHOWN, ReceiptState.ACKED)]
    if read_times or is_offered:
        stamps = [message.stamp(), expected.read_at, *read_times]
        expected.read_at = min(stamp for stamp in stamps if stamp)
        return False
    is_unknown = not facts or any(fact.state == ReceiptState.UNKNOWN for fact in facts)
    if is_unknown:
        return False
    expected.unread_at = message.stamp(asked_at)
    return True


def find_ends(paths: Iterable[str]) -> Ends:
    """Return the inode and the current end of each of these mailboxes that can be read, by path."""
    ends = {}
    for path in paths:
        with suppress(OSError), open(shared_files.open(path), "rb", buffering=0) as file:
            info = os.fstat(file.fileno())
            ends[path] = info.st_ino, end_of_last_line(file.fileno(), info.st_size)
    return ends


def has_answer(
    expected: Expectation,
    paths: Iterable[str],
    node: str,
    is_question: Callable[[str], bool],
    *,
    is_unread: bool = False,
) -> bool:
    """Check whether one of these mailboxes has received an answer.

    For each mailbox that holds no answer, advance ``expected.ends``, so that the next call reads only newer lines.
    A mailbox that cannot be read is skipped, and tried again by the next call.

    :param node: this node's name.
    :param is_question: checks whether the message with a given ID has an expectation of its own.
    :param is_unread: whether the recipient has yet to see the question, so that only a reply to it counts.
    """
    for path in paths:
        with suppress(OSError), open(shared_files.open(path), "rb", buffering=0) as file:
            info = os.fstat(file.fileno())
            end = end_of_last_line(file.fileno(), info.st_size)
            inode, start = expected.ends.get(path, (0, 0))
            earliest = ""
            if inode != info.st_ino or start > end:  # it is new, or a prune has rewritten it
                start = 0
                earliest = max(message.stamp(expected.at), expected.unread_at)
            for line in lines_between(file.fileno(), start, end):
                stored = StoredMessage.parse(line)
                if stored is None:
                    continue
                if stored.re == expected.message_id:
                    return True
                is_too_early = is_unread or _filed_at(stored) < earliest
                if not is_too_early and is_answer(expected, stored, node, is_question):
                    return True
            expected.ends[path] = info.st_ino, end
    return False


def is_answer(expected: Expectation, stored: StoredMessage, node: str, is_question: Callable[[str], bool]) -> bool:
    """Check whether a stored message that arrived after a question answers it, although it is no reply to it.

    Any message from the recipient that wakes the asker does, because models often answer with a plain send. But it must
    have been written after the question was read, which for a reply to other mail must be certain. A reply to another
    question never counts, since each question needs its own answer.
    """
    written_at = stored.written or _filed_at(stored)
    replied_to = stored.re

    # Unless it was held, its place in the mailbox shows that it came later, whatever its host's clock says.
    was_held = stored.held_s > 0
    if was_held and written_at < expected.unread_at:
        return False
    if replied_to and written_at <= expected.read_at:
        return False

    wakes_asker = bool(stored.to) and not stored.is_quiet
    is_question_itself = stored.filing_id == expected.message_id
    if not wakes_asker or is_question_itself:
        return False
    if not _is_from_recipient(expected, stored, node):
        return False
    answers_other_question = bool(replied_to) and is_question(replied_to)
    return not answers_other_question


def _filed_at(stored: StoredMessage) -> str:
    """Return a message's time stamp. A line without one counts as later than any question."""
    return stored.ts or "~"


def make_awaited_check(table: ExpectationTable, node: str, session: str) -> Callable[[StoredMessage], bool]:
    """Return a function that checks whether a session has awaited a stored message. Both block on the store.

    That is a reply to a question, or other mail that its recipient sent while it was open.
    """
    asked = table.asked_by(session)

    def is_awaited(stored: StoredMessage) -> bool:
        if stored.is_awaited or (stored.re and table.has(stored.re)):
            return True
        for expected, ended_at in asked:
            if _is_from_recipient(expected, stored, node) and _was_open_at(_filed_at(stored), expected, ended_at):
                return True
        return False

    return is_awaited


def _was_open_at(stamp: str, expected: Expectation, ended_at: float) -> bool:
    """Check whether an expectation was open at a time stamp. ``ended_at`` is 0 if it is still open."""
    if stamp < message.stamp(expected.at):
        return False
    return not ended_at or stamp <= message.stamp(ended_at)


def _is_from_recipient(expected: Expectation, stored: StoredMessage, here: str) -> bool:
    """Check a message's ``from`` and ``origin`` against the names that a question's recipient is known by.

    :param here: this node's name.
    """
    name, node = _split_address(expected.address)
    names = {name, *expected.aliases}
    sender = stored.sender
    origin = stored.origin
    if not origin:  # plain handle mail names its sender only in ``from``
        return sender in names
    if not origin.is_attested:
        return False

    is_handle = expected.kind == RecipientKind.HANDLE
    may_be_local = node in ("", here)  # an @handle names no node
    if is_handle and may_be_local and sender == name:
        return True

    author = origin.id.partition("/")[0]
    author_matches = author.lower() in map(str.lower, names)
    if author_matches and parse_instance(author) and _may_be_on_any_node(expected, stored, here):
        return True

    is_from_other_node = bool(node) and node != origin.node
    if is_from_other_node:
        return False
    label_matches = is_handle and name in (origin.label, origin.handle)
    return author_matches or label_matches


def _may_be_on_any_node(expected: Expectation, stored: StoredMessage, here: str) -> bool:
    """Check whether the session ID in a message's origin counts, even from another node than the question went to.

    This user's own nodes are trusted for that. So are the nodes of a remote handle's user, because on a shared home the
    session need not run on the node that filed the question.
    """
    _, node = _split_address(expected.address)
    recipient_user = node.rpartition(".")[0]
    is_remote_handle = expected.kind == RecipientKind.HANDLE and node != here
    if is_remote_handle and is_named_for(stored.origin.node, recipient_user):
        return True
    return stored.is_from_own_user


def _split_address(address: str) -> tuple[str, str]:
    """Return an address's name, without any subagent, and its node. An ``@handle`` may be on any box, so has none."""
    before, _, after = address.rpartition("@")
    if not before:
        return after, ""
    return before.partition("/")[0], after
