"""Remembers the first reply to recent messages, so that ``ask`` need not wait for the index."""

from __future__ import annotations

import os
from collections import OrderedDict
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.bus.values import message_of
from sotbus.comm.folder import open_regular
from sotbus.comm.mailbox.blocks import end_of_last_line, line_before
from sotbus.comm.mailbox.state_folder import FOLDERS
from sotbus.resolve.local import HERE, SUBAGENT

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.comm.session.client import Client
    from sotbus.node.send.outgoing import Dispatch, Outgoing

MAX_MESSAGES = 1000


class FirstReplies:
    """By message ID. It knows only messages that cannot be repeats, which may have replies from an earlier run."""

    def __init__(self) -> None:
        self._first: OrderedDict[str, Dispatch | None] = OrderedDict()

    def begun(self, new: Outgoing, sent: Dispatch) -> None:
        """Note a message for this node before it is filed: its sender and its reader may be faster than the event."""
        if sent.message_id and not new.is_repeatable and sent.node == HERE and sent.kind != SUBAGENT:
            self._first[sent.message_id] = None
            if len(self._first) > MAX_MESSAGES:
                self._first.popitem(last=False)

    def filed(self, new: Outgoing, sent: Dispatch) -> None:
        """Note a reply. For the trio thread, as :meth:`begun`."""
        if new.replied_to is not None and self.is_unanswered(new.replied_to.message_id):
            self._first[new.replied_to.message_id] = sent

    def is_unanswered(self, message_id: str) -> bool:
        """Whether a message is known to have no reply. No I/O."""
        return self._first.get(message_id, True) is None

    def line_of(self, message_id: str, clients: Mapping[str, Client]) -> bytes | None:
        """The line of a message's first reply, if that is known and still the last line of its mailbox."""
        sent = self._first.get(message_id)
        if sent is None or sent.kind not in FOLDERS:
            return None
        with suppress(OSError), open(open_regular(clients[sent.kind].folder.inbox(sent.mailbox)), "rb", 0) as file:
            _, line = line_before(file.fileno(), end_of_last_line(file.fileno(), os.fstat(file.fileno()).st_size))
            if (found := message_of(line, "")) is not None and found.id == sent.message_id:
                return line
        return None
