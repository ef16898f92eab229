"""Helpers for the unit and integration tests of ``sotbus prune``."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from support.world import LOCAL, World

from sotbus.api import FlockManager
from sotbus.folder.mailbox import cursor, prune, reader
from sotbus.folder.mailbox.inbox import Inbox
from sotbus.wire import message

NOW = 1_700_000_000.0
DAY_S = 86_400
OLD = message.stamp(NOW - 2 * DAY_S)

NFS = "22 1 0:40 / / rw - nfs4 filer.example:/home rw,vers=4.2,local_lock=none\n"


def line(text: str, ts: str = OLD, to: str = "a-vm") -> bytes:
    return message.encode("z-vm", to, "z", text, ts)


def lines(count: int, what: str = "m", ts: str = OLD) -> list[bytes]:
    return [line(f"{what}{n}", ts) for n in range(count)]


class Mailbox:
    """@a-vm's mail: laid as a test says, read as a poll does, pruned by a client whose clock is told."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.client = world.client("a", now=NOW)
        self.client.ensure()
        self.inbox = world.inbox("a-vm")
        self.cursor = Path(world.folder.cursor("a-vm"))

    def lay(self, shown: Sequence[bytes], unread: Sequence[bytes] = (), tail: bytes = b"") -> bytes:
        """An inbox whose first lines a poll has shown; answers its bytes."""
        data = b"".join([*shown, *unread]) + tail
        self.inbox.write_bytes(data)
        self.inbox.chmod(0o600)
        self.cursor.write_bytes(cursor.written_form(len(shown), shown[-1][:-1] if shown else b""))
        return data

    def prune(self) -> prune.Plan:
        return prune.prune(self.client, "a-vm")

    def poll(self) -> list[str]:
        """The texts that a poll shows now."""
        seen = reader.look_at(self.client, "a-vm", self.world.notes.append)
        reader.advance(self.client, "a-vm", seen)
        return texts(seen.lines)

    def append(self, data: bytes) -> None:
        Inbox(self.world.folder, "a-vm", FlockManager(LOCAL)).append(data, 5)

    def names(self) -> list[str]:
        return sorted(path.name for path in self.inbox.parent.iterdir())


def texts(found: Sequence[bytes]) -> list[str]:
    values = (message.parse(one) for one in found)
    return [value["msg"] for value in values if value is not None]
