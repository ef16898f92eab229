"""The system calls of an append to an existing inbox on a local disk."""

import fcntl
import os
from collections import Counter
from unittest.mock import patch

from support.world import World

from sotbus.api import FlockManager
from sotbus.folder.mailbox.inbox import Inbox


def test_an_append_examines_each_file_once_and_syncs_once(world: World) -> None:
    world.folder.ensure()
    inbox = Inbox(world.folder, "reader", FlockManager("local machine"))
    inbox.append(b"first\n", 1)
    calls: Counter[str] = Counter()

    def counting(module, name):
        real = getattr(module, name)

        def call(*arguments):
            calls[name] += 1
            return real(*arguments)

        return call

    names = ("open", "stat", "fstat", "lstat", "pread", "write", "fsync", "fdatasync", "close")
    with (
        patch.multiple(os, **{name: counting(os, name) for name in names}),
        patch.object(fcntl, "flock", counting(fcntl, "flock")),
    ):
        inbox.append(b"second\n", 1)
    assert calls == {"open": 2, "fstat": 2, "flock": 4, "lstat": 2, "pread": 1, "write": 1, "fdatasync": 1, "close": 2}
