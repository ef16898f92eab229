"""Crash recovery: searching an inbox to learn whether a message with an unknown outcome was filed.

An intent is the store's record that a line is about to be written. It stays open if the process dies before it records
the result, or if a write fails in a way that may have left the line. The line is searched for at its intended offset
first, then by message ID in the whole file, since pruning moves lines to lower offsets.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.errors import SotbusError
from sotbus.folder.mailbox.inbox import Inbox
from sotbus.folder.mailbox.search import IdSearch
from sotbus.plugin.defaults import shared_files

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.folder.folder import Folder
    from sotbus.folder.protocols import LockManager
    from sotbus.state.store.store import Intent, Store


@dataclass(frozen=True)
class Settled:
    """The result of crash recovery: how many interrupted writes turned out to be filed, and how many not.

    ``left`` maps each unreadable mailbox to its error.
    """

    filed: int
    not_filed: int
    left: dict[str, SotbusError]


def line_hash(line: bytes) -> bytes:
    """Hash a mailbox line, including its newline, for the store's record of the write (:class:`Intent`)."""
    return hashlib.sha256(line).digest()


def ids_on_disk(path: str, intents: Sequence[Intent]) -> set[str]:
    """Return the IDs of the messages in ``intents`` whose lines are in the inbox at ``path``. No lock is taken.

    ``intents`` are the store's records of earlier writes. Even a successful write's line may be missing now, if the
    mailbox or the whole folder was removed and recreated.

    *Errors*: :class:`FilingFailed` if the inbox cannot be read.
    """
    with IdSearch(shared_files, path, {intent.message_id: intent.offset for intent in intents}) as search:
        return set(search.found)


def settle(store: Store, inbox: Inbox, intents: Sequence[Intent], bound_s: float) -> set[str]:
    """Search an inbox for messages whose write had an unknown outcome, and record in the store which are there.

    Return the IDs of the messages that were found.

    :param intents: the store's records of those writes.
    :param bound_s: seconds to wait for the inbox lock.

    *Errors*: :class:`FilingFailed`; the store then still lists the outcomes as unknown.
    """
    with IdSearch(shared_files, inbox.path, {intent.message_id: intent.offset for intent in intents}) as search:
        inbox.append(search, bound_s)
    store.settle({intent.message_id: intent.message_id in search.found for intent in intents})
    return set(search.found)


def settle_open(
    store: Store, folder: Folder, manager: Callable[[], LockManager], bound_s: float, known_as: str | None = None
) -> Settled:
    """Find out, for every write to a folder that had an unknown outcome, whether the message was filed.

    The node calls this at startup, before it accepts requests.

    :param manager: returns the lock manager for the inboxes; see :meth:`WriterGate.manager`.
    :param bound_s: seconds to wait for each inbox's lock.
    :param known_as: the path that identifies the folder in the store; by default ``folder.root``.

    If a mailbox is unreadable, the outcomes of its writes stay unknown. It is searched again when a sender retries one
    of those message IDs; if that fails too, the send fails with an unknown outcome.

    *Durability*: the results are synced.
    *Errors*: StoreError.
    """
    mailboxes: dict[str, list[Intent]] = {}
    for intent in store.open_intents(known_as or folder.root):
        mailboxes.setdefault(intent.mailbox, []).append(intent)
    filed = not_filed = 0
    left: dict[str, SotbusError] = {}
    for mailbox, intents in mailboxes.items():
        try:
            found = settle(store, Inbox(folder, mailbox, manager()), intents, bound_s)
        except SotbusError as error:
            left[mailbox] = error
            continue
        filed += len(found)
        not_filed += len(intents) - len(found)
    store.flush()
    return Settled(filed, not_filed, left)
