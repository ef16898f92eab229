"""The latest messages of this box, for the feed of ``sotbus top`` (docs/top.md).

They are read from the ends of the mailbox files, because much mail is written without the node.
"""

from __future__ import annotations

import heapq
import os
from contextlib import suppress
from itertools import count, islice
from typing import TYPE_CHECKING

from sotbus.bus.values import as_data, parse_message
from sotbus.comm.mailbox import reader
from sotbus.comm.session.mail import filed_at
from sotbus.errors import FolderError, SotbusError
from sotbus.resolve.local import HANDLE, SUBAGENT
from sotbus.wire import message
from sotbus.wire.results import PastMessage

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.bus.values import Message
    from sotbus.comm.session.client import Client
    from sotbus.node.messages.receipts import Receipts

FEED_LENGTH = 100

MAX_FEED_TEXT = 300
"""Maximum length of a message's text, and of each of its other fields, in the feed, in characters."""

MAILBOX_BYTES = 1 << 21
"""Number of bytes after which no more lines of one mailbox are read."""


def past_message(mail: Message, most: int, **more: object) -> PastMessage:
    """Convert a message for ``sotbus top``, with at most ``most`` characters of its text."""
    data = PastMessage(**as_data(mail, message.stamp()))
    data.update(more)
    if origin := mail.id and mail.raw["sotbus"]["origin"]:
        data["sender"] = f"{origin.get('id')}@{origin.get('node')}" if isinstance(origin, dict) else ""
    if len(mail.text) > most:
        data.update(text=mail.text[:most], cut=f"{len(mail.text) - most} more characters")
    return data


class LatestMessages:
    """A collection that keeps the newest ``FEED_LENGTH`` messages that it is given."""

    def __init__(self) -> None:
        self._heap: list[tuple[str, int, Message, str]] = []
        self._order = count(0, -1)  # a mailbox is read backwards

    def wants(self, at: str) -> bool:
        """Check whether a message with this sort key would be kept."""
        return len(self._heap) < FEED_LENGTH or at > self._heap[0][0]

    def add(self, at: str, mail: Message, to: str) -> None:
        push = heapq.heappush if len(self._heap) < FEED_LENGTH else heapq.heappushpop
        push(self._heap, (at, next(self._order), mail, to))

    def oldest_first(self) -> list[PastMessage]:
        found = [past_message(mail, MAX_FEED_TEXT, to=to) for _, _, mail, to in sorted(self._heap)]
        for data in found:
            for key, value in data.items():
                if isinstance(value, str):
                    data[key] = message.to_valid_unicode(value[:MAX_FEED_TEXT])
        return found


def read_feed(receipts: Receipts) -> list[PastMessage]:
    """Return the latest messages in this box's mailboxes and those sent to other nodes, oldest first. This blocks.

    Replies whose recipient has no mailbox are included. A mailbox that is locked or unreadable is left out.

    *Errors*: SotbusError if a folder cannot be listed.
    """
    latest, clients = LatestMessages(), receipts.index.clients
    for line in receipts.latest_kept(FEED_LENGTH):
        if (mail := parse_message(line, "")) is not None:
            latest.add(filed_at(mail.raw), mail, f"{mail.to}@{receipts.node}")
    for away in receipts.crossings.latest(FEED_LENGTH):
        if (mail := parse_message(receipts.crossings.line_of(away), "")) is not None:
            latest.add(filed_at(mail.raw), mail, away.address)
    written = [(at, kind, key) for kind, client in clients.items() for at, key in _mailboxes(client)]
    for written_s, kind, key in sorted(written, reverse=True):
        limit = message.stamp(written_s + 1)  # no line is newer than its file, whatever its writer's clock said
        if not latest.wants(limit):
            break
        with suppress(SotbusError, OSError):
            for mail in islice(_backwards(clients[kind], key), FEED_LENGTH):
                if not latest.wants(at := min(filed_at(mail.raw), limit)):
                    break
                name = mail.to if kind == SUBAGENT else key  # a subagent's file is named by a hash
                latest.add(at, mail, f"@{name}" if kind == HANDLE else f"{name}@{receipts.node}")
    return latest.oldest_first()


def _mailboxes(client: Client) -> Iterator[tuple[float, str]]:
    """Yield the time of the last write, and the key, of each mailbox in a client's folder."""
    try:
        with os.scandir(client.folder.inboxes) as entries:
            for entry in entries:
                if entry.name.endswith(".jsonl"):
                    with suppress(OSError):  # it was just removed
                        yield entry.stat().st_mtime, entry.name.removesuffix(".jsonl")
    except FileNotFoundError:
        return
    except OSError as error:
        raise FolderError(f"cannot read {client.folder.inboxes}: {error.strerror or error}") from error


def _backwards(client: Client, key: str) -> Iterator[Message]:
    history = reader.open_history(client, key, lambda _warning: None)
    if history is not None:
        with history:
            for start, line in history.backwards():
                if (mail := parse_message(line, key)) is not None:
                    yield mail
                if history.end - start > MAILBOX_BYTES:
                    return
