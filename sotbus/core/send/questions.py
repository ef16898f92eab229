"""The latest messages that have no reply yet, so that a wait for the first reply need not search the mailboxes.

Every reply passes through the send pipeline. So if this process has generated a message's ID, and no send has named
that ID since, there is no reply. In every other case the mailboxes decide.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sotbus.state.values import Dispatch, Outgoing, Sender

MAX_OPEN = 1000
"""Number of messages that are followed. A wait usually begins just after its send."""


@dataclass(slots=True)
class TrackedQuestion:
    """A message that may get a reply.

    :param is_open: whether it is known to have none.
    :param reply: the first reply's mailbox line once that is on disk, or ``b""`` if it must be searched for.
    """

    sender: Sender
    is_open: bool = True
    reply: bytes = b""


class Questions:
    """The open questions, by message ID. Only a request that is waiting keeps an answered one. Trio thread only."""

    def __init__(self) -> None:
        self._open: OrderedDict[str, TrackedQuestion] = OrderedDict()

    def add(self, sender: Sender, message_id: str) -> None:
        """Follow a message whose ID was just generated, before anybody can reply to it."""
        self._open[message_id] = TrackedQuestion(sender)
        if len(self._open) > MAX_OPEN:
            _, oldest = self._open.popitem(last=False)
            oldest.is_open = False

    def find(self, sender: Sender, message_id: str) -> TrackedQuestion:
        """Return a sender's own open question. For any other ID, return one of which nothing is known."""
        question = self._open.get(message_id)
        if question is not None and question.sender == sender:
            return question
        return TrackedQuestion(sender, is_open=False)

    def close(self, new: Outgoing, sent: Dispatch | None) -> None:
        """Close the question that a send has replied to, if any. Even a send that has failed may leave a reply.

        :param sent: the result of the send, or None if it has failed.
        """
        question = self._open.pop(str(new.fields.get("re", "")), None)
        if question is not None:
            question.is_open = False
            question.reply = b"" if sent is None else sent.reply_line
