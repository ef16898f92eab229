"""The search for an answer in the mailboxes of a session that expects one.

The mailboxes are read because a plain send to ``@handle`` does not pass through the node.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from sotbus.comm.folder import open_regular
from sotbus.comm.mailbox.blocks import end_of_last_line, lines_between
from sotbus.config.all_boxes import is_named_for
from sotbus.node.messages.receipts import ACKED, SHOWN, UNKNOWN
from sotbus.node.sessions.directory import parse_instance
from sotbus.resolve.local import HANDLE
from sotbus.wire import message

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from sotbus.node.expect.table import Expectation, ExpectationTable
    from sotbus.wire.results import Fact

Ends = dict[str, tuple[int, int]]


def note_reading(expected: Expectation, facts: list[Fact], asked_at: float, *, is_offered: bool) -> bool:
    """Record whether a question has been read, given its receipt. Return whether it was certainly unread.

    :param asked_at: a time before the receipt was built.
    """
    times = [fact.at for fact in facts if fact.state in (SHOWN, ACKED)]
    if times or is_offered:
        expected.read_at = min(filter(None, (message.stamp(), expected.read_at, *times)))
    elif facts and all(fact.state != UNKNOWN for fact in facts):
        expected.unread_at = message.stamp(asked_at)
        return True
    return False


def find_ends(paths: Iterable[str]) -> Ends:
    """Return the inode and the current end of each of these mailboxes that can be read, by path."""
    ends = {}
    for path in paths:
        with suppress(OSError), open(open_regular(path), "rb", buffering=0) as file:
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
    """Check whether one of these mailboxes has received an answer, and move ``expected.ends`` past what is none.

    A mailbox that cannot be read is skipped, and tried again by the next call.

    :param node: this node's name.
    :param is_question: checks whether the message with a given ID has an expectation of its own.
    :param is_unread: whether the recipient has yet to see the question, so that only a reply to it counts.
    """
    for path in paths:
        with suppress(OSError), open(open_regular(path), "rb", buffering=0) as file:
            info = os.fstat(file.fileno())
            end = end_of_last_line(file.fileno(), info.st_size)
            inode, start = expected.ends.get(path, (0, 0))
            earliest = ""
            if inode != info.st_ino or start > end:  # it is new, or a prune has rewritten it
                start, earliest = 0, max(message.stamp(expected.at), expected.unread_at)
            for line in lines_between(file.fileno(), start, end):
                value = message.parse(line)
                if value and _fields(value).get("re") == expected.message_id:
                    return True
                is_later = value and not is_unread and str(value.get("ts")) >= earliest
                if value and is_later and is_answer(expected, value, node, is_question):
                    return True
            expected.ends[path] = info.st_ino, end
    return False


def is_answer(expected: Expectation, value: Mapping[str, Any], node: str, is_question: Callable[[str], bool]) -> bool:
    """Check whether a stored message that arrived after a question answers it, although it is no reply to it.

    Any message from the recipient that wakes the asker does, because models often answer with a plain send. But it must
    have been written after the question was read, which for a reply to other mail must be certain. A reply to another
    question never counts, since each question needs its own answer.
    """
    fields, written = _fields(value), message.written(value) or str(value.get("ts"))
    re = fields.get("re")
    # Unless it was held, its place in the mailbox shows that it came later, whatever its host's clock says.
    if (message.HELD_FOR in fields and written < expected.unread_at) or (re and written <= expected.read_at):
        return False
    if fields.get("quiet") or not value.get("to") or fields.get("id") == expected.message_id:
        return False
    is_from_recipient = _is_from_recipient(expected, value, node)
    return is_from_recipient and not (isinstance(re, str) and is_question(re))


def _fields(value: Mapping[str, Any]) -> Mapping[str, Any]:
    return fields if isinstance(fields := value.get("sotbus"), dict) else {}


def make_awaited_check(table: ExpectationTable, node: str, session: str) -> Callable[[Mapping[str, Any]], bool]:
    """Return a function that checks whether a session has awaited a stored message. Both block on the store.

    That is a reply to a question, or other mail that its recipient sent while it was open.
    """
    asked = table.asked_by(session)

    def is_awaited(value: Mapping[str, Any]) -> bool:
        fields = _fields(value)
        if fields.get(message.AWAITED) is True or (isinstance(re := fields.get("re"), str) and table.has(re)):
            return True
        ts = str(value.get("ts"))
        return any(
            _is_from_recipient(expected, value, node)
            and message.stamp(expected.at) <= ts
            and (not ended or ts <= message.stamp(ended))
            for expected, ended in asked
        )

    return is_awaited


def _is_from_recipient(expected: Expectation, value: Mapping[str, Any], here: str) -> bool:
    """Check a message's ``from`` and ``origin`` against the names that a question's recipient is known by."""
    sender, origin = str(value.get("from")), _fields(value).get("origin")
    name, _, node = expected.address.rpartition("@")
    name, node = (name.partition("/")[0], node) if name else (node, "")  # an @handle may be on any box
    names = {name, *expected.aliases}
    if not isinstance(origin, dict):
        return sender in names
    if not origin.get("attested"):
        return False
    is_handle = expected.kind == HANDLE
    if is_handle and node in ("", here) and sender == name:
        return True
    author = str(origin.get("id")).partition("/")[0]
    is_named = author.lower() in map(str.lower, names)
    is_recipients_user = is_handle and node != here and is_named_for(str(origin.get("node")), node.rpartition(".")[0])
    if is_named and parse_instance(author) and (is_recipients_user or message.is_from_own_user(_fields(value))):
        return True  # on a shared home, it need not run on the node that filed the question
    return node in ("", origin.get("node")) and (is_named or (is_handle and origin.get("label") == name))
