"""On NFS, fstat(2) and read(2) fail with ESTALE once another box has removed or replaced the open file.

Each operation runs once for each such call that it makes, and must give its usual result.
"""

from __future__ import annotations

import errno
import itertools
import os
from pathlib import Path

import pytest
from support.comm.registry_lock import Clock
from support.world import EXT4, NFS4_MOUNT, OTHER, World, entries

from sotbus.client.session.join import join, leave
from sotbus.client.session.outbox import Outbox
from sotbus.folder.mailbox import reader
from sotbus.folder.mailbox.blocks import read_signature
from sotbus.folder.registry.registry import RegistryFile
from sotbus.plugin.defaults import shared_files
from sotbus.wire.stored_message import StoredMessage

FOREIGN = f"other:{OTHER}:-:-:1:1\n"


class OtherBox:
    """Holds the registry lock until somebody waits for it, and makes one open file stale at the given call."""

    def __init__(self, world, monkeypatch, at):
        self.home, self.left, self.hit = world.home, at, None
        self.lock = Path(world.folder.registry_lock)
        self.lock.write_text(FOREIGN)
        self.holds = True
        self.stale = None
        Clock(monkeypatch, self.release)
        for name in ("fstat", "read", "pread", "close"):
            monkeypatch.setattr(os, name, self.wrap(name, getattr(os, name)))

    def release(self):
        if self.holds:
            self.holds = False
            self.lock.unlink()

    def can_replace(self, path):
        if path == self.lock:
            return self.holds
        is_private = ".tmp" in path.name or path.is_dir()
        return path.is_relative_to(self.home) and path.parent.name != "inbox" and not is_private

    def wrap(self, name, real):
        def call(fd, *arguments):
            if name == "close":
                self.stale = None if fd == self.stale else self.stale
            elif self.hit is None and self.can_replace(path := Path(os.readlink(f"/proc/self/fd/{fd}"))):
                self.left -= 1
                if self.left < 0:
                    self.hit, self.stale = f"{name} of {path.name}", fd
                    if path == self.lock:
                        self.release()
            if fd == self.stale:
                raise OSError(errno.ESTALE, os.strerror(errno.ESTALE))
            return real(fd, *arguments)

        return call


def poll(client, handle):
    seen = reader.look_at(client, handle, client.notify)
    reader.advance(client, handle, seen)
    return [StoredMessage.parse(line).text for line in seen.lines]


def joins(world):
    join(world.client("c"), name="c")
    return lambda: set(entries(world)) == {"a", "b", "c"}


def leaves(world):
    leave(world.client("b"))
    return lambda: set(entries(world)) == {"a"}


def sends(world):
    Outbox(world.client("a")).send("b", "third")
    return lambda: poll(world.client("b"), "b") == ["unread", "third"]


def polls(world):
    texts = poll(world.client("b"), "b")
    return lambda: texts == ["unread"] and poll(world.client("b"), "b") == []


def watches_the_registry(world):
    changed = RegistryFile(world.client("a")).changed()
    return lambda: changed


def watches_a_cursor(world):
    signature = read_signature(shared_files, world.folder.cursor("b"))
    return lambda: signature in (None, read_signature(shared_files, world.folder.cursor("b")))


@pytest.mark.parametrize("operation", [joins, leaves, sends, polls, watches_the_registry, watches_a_cursor])
def test_a_file_that_goes_stale_while_it_is_open_does_not_fail_an_operation(operation, tmp_path, monkeypatch):
    for at in itertools.count():
        (tmp_path / str(at)).mkdir()
        world = World(tmp_path / str(at))
        world.mountinfo.write_text(EXT4 + f"22 21 0:50 / {world.base} rw,relatime - {NFS4_MOUNT}\n")
        for name in "ab":
            join(world.client(name), name=name)
        Outbox(world.client("a")).send("b", "read")
        poll(world.client("b"), "b")
        Outbox(world.client("a")).send("b", "unread")

        with monkeypatch.context() as patch:
            other = OtherBox(world, patch, at)
            is_right = operation(world)
        other.release()
        assert is_right(), other.hit
        assert not world.notes, other.hit
        if other.hit is None:
            break
    assert at > 0
