"""The mail that a session or the person has sent. It lies in the mailboxes of others, and in the node's store."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.bus.feed.filters import MailFilter
from sotbus.bus.feed.sieve import ALL_LINES, Clue, choose_word
from sotbus.folder.mailbox.owner import read_owner
from sotbus.wire import message
from sotbus.wire.kinds import SenderKind

if TYPE_CHECKING:
    from sotbus.bus.feed.entry import FeedEntry
    from sotbus.bus.feed.scope import Scope
    from sotbus.client.session.mail import SessionMailbox


def build_sent_filter(scope: Scope, here: str) -> MailFilter:
    """Return the test for the messages whose answers go to a scope's mailboxes on the node ``here``."""
    boxes = [*scope.polled, *scope.related]
    services = {box.key for box in boxes if box.is_service}
    sessions = {box.key for box in boxes if box.owner is None and not box.is_service}
    taken_at = {box.key: _find_taken_at(box) for box in boxes if box.owner is not None}

    def is_sent(entry: FeedEntry) -> bool:
        if origin := entry.stored.origin:
            address = origin.id
            if origin.kind == SenderKind.SERVICE:
                is_own = address.lower() in services
            else:
                is_own = address in sessions or address.partition("/")[0] in sessions
            return is_own and origin.node == here
        handle = entry.stored.sender
        is_from_here = entry.stored.via in ("", here) and not entry.stored.other_users_node
        return is_from_here and handle in taken_at and entry.ts >= taken_at[handle]

    words = [choose_word(name, ignores_case=True, begins_string=True) for name in (*services, *sessions, *taken_at)]
    return MailFilter(is_sent, ALL_LINES.adding([Clue(words, ignores_case=True)]))


def _find_taken_at(inbox: SessionMailbox) -> str:
    """Return the time stamp before which a handle was another project's."""
    owner = read_owner(inbox.client.folder, inbox.key)
    return message.stamp(owner.taken_at) if owner and owner.taken_at else ""
