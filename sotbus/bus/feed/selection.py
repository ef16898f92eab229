"""The selection of messages by the name of their sender or recipient."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from sotbus.bus.feed.sieve import ODD_LABEL, Clue, choose_word
from sotbus.machine.text import SEPARATOR
from sotbus.wire import message
from sotbus.wire.address import UUID, without_label
from sotbus.wire.history import NO_END
from sotbus.wire.label import SHORT_ID

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.bus.feed.entry import FeedEntry
    from sotbus.bus.feed.naming import FeedNaming, Party
    from sotbus.wire.history import Bearer

_NO_STRING = r"none|true|false|-?inf|[-+.e\d]+|[\[{].*"
"""The ways in which a sender that is not a string may be printed, in lower case."""


def split_name(typed: str) -> tuple[str, str]:
    """Return the name in an address of any form that sotbus prints, and its node selector or ``""``."""
    name, _, selector = without_label(typed.removeprefix("@")).partition("@")
    return name, selector


class NameMatcher:
    """A test of whether a sender or recipient is the one that the user has named, in any of its conversations.

    :param typed: a name or an ID. Without ``@NODE``, it matches on every node.
    :param bearers: this node's sessions that have or had the name.
    """

    def __init__(self, naming: FeedNaming, typed: str, bearers: Sequence[Bearer]) -> None:
        self._naming = naming
        self._typed = typed
        self._may_be_pasted = any(mark in typed for mark in "@:/")
        self._name, self._selector = (part.lower() for part in split_name(typed))
        self._ids = {bearer.id for bearer in bearers}
        self._periods = [
            (bearer.handle, message.stamp(bearer.since), "~" if bearer.until == NO_END else message.stamp(bearer.until))
            for bearer in bearers
            if bearer.handle.lower() not in ("", self._name)  # the name is its label
        ]

    def has_sent(self, entry: FeedEntry) -> bool:
        if self._may_be_pasted and entry.stored.is_from(self._typed):
            return True
        if SEPARATOR in self._typed:  # a printed sender means one script, and not all of them
            return False
        return self._matches(self._naming.sender(entry.stored), entry.ts)

    def has_sent_or_received(self, entry: FeedEntry) -> bool:
        return self.has_sent(entry) or self._matches(self._naming.recipient(entry), entry.ts)

    def find_clue(self, *, may_receive: bool) -> Clue:
        """Return the clue of a line for :meth:`has_sent`, or with ``may_receive`` for :meth:`has_sent_or_received`."""
        names = [self._name, *self._ids, *(handle for handle, _, _ in self._periods)]
        if self._may_be_pasted:
            whole = self._typed.removeprefix("@")
            for form in (whole, whole.removeprefix("["), self._name):
                head = re.split("[@:/]", form)[0]
                names.append("" if re.fullmatch(_NO_STRING, head.lower(), re.DOTALL) else head)
        words = [choose_word(name, ignores_case=True, begins_string=True) for name in names]
        return Clue(words, [ODD_LABEL], ignores_case=True, in_mailbox=may_receive)

    def _matches(self, party: Party, ts: str) -> bool:
        if self._selector and not (party.is_placed and self._is_selected(party.node or self._naming.here)):
            return False
        session = party.address.partition("/")[0]
        names = (party.address, party.name, party.name.partition("/")[0], party.handle)
        if self._name in map(str.lower, filter(None, names)):
            return True
        if len(self._name) >= SHORT_ID and UUID.match(session) and session.startswith(self._name):
            return True
        if party.node:
            return False
        had_handle = any(party.address == handle and since <= ts <= until for handle, since, until in self._periods)
        return had_handle or session in self._ids

    def _is_selected(self, node: str) -> bool:
        forms = (node, node.rpartition(".")[2], self._naming.nickname(node))
        return self._selector in map(str.lower, forms)
