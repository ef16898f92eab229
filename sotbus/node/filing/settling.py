"""Finds out by its inbox whether a message was filed whose result is not known.

An intent is open where the process died between its commit and its result, and where a filing failed although its line
may be written. The line is looked for first at its intended offset, then by its message ID in the whole file, since a
prune moves lines to lower offsets.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.comm.mailbox.inbox import Inbox
from sotbus.comm.mailbox.search import IdSearch
from sotbus.errors import SotbusError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.comm.folder import Folder
    from sotbus.comm.protocols import LockManager
    from sotbus.node.store.store import Intent, Store


@dataclass(frozen=True)
class Settled:
    """How many open intents were filed, and how many not. ``left`` has the error of each mailbox that could not
    be read.
    """

    filed: int
    not_filed: int
    left: dict[str, SotbusError]


def line_hash(line: bytes) -> bytes:
    """The hash of a line, with its newline, that its intent keeps."""
    return hashlib.sha256(line).digest()


def ids_on_disk(path: str, intents: Sequence[Intent]) -> set[str]:
    """The message IDs whose line is in the inbox, as far as that can be seen without its lock.

    A line that was filed is gone where its mailbox or the whole folder was removed and made again.

    *Errors*: :class:`FilingFailed` where the inbox cannot be read.
    """
    with IdSearch(path, {intent.message_id: intent.offset for intent in intents}) as search:
        return set(search.found)


def settle(store: Store, inbox: Inbox, intents: Sequence[Intent], bound_s: float) -> set[str]:
    """Settle open intents of one inbox, and note it in the store; returns the message IDs whose line is on disk.

    :param bound_s: seconds to wait for the inbox lock.

    *Errors*: :class:`FilingFailed`: they stay open.
    """
    with IdSearch(inbox.path, {intent.message_id: intent.offset for intent in intents}) as search:
        inbox.append(search, bound_s)
    store.settle({intent.message_id: intent.message_id in search.found for intent in intents})
    return set(search.found)


def settle_open(
    store: Store, folder: Folder, manager: Callable[[], LockManager], bound_s: float, known_as: str | None = None
) -> Settled:
    """Settle every open intent of a comm folder: at a node's start, before it takes requests.

    :param manager: returns the lock manager to append under, as :meth:`WriterGate.manager`.
    :param bound_s: seconds to wait for each inbox's lock.
    :param known_as: the folder's path in the store; by default its own.

    The intents of a mailbox that cannot be read now stay open. Each is settled when its message ID comes again; where
    that fails too, the sender gets FAILED, outcome unknown.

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
