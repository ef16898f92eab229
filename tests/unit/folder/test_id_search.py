"""Looking for message IDs in an inbox: what is searched without the lock, and what is filed once without a store."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable

import pytest
from support.world import MACHINE, World

from sotbus.api import FlockManager
from sotbus.errors import Conflict, FilingFailed, InboxLockHeld
from sotbus.folder.mailbox import blocks
from sotbus.folder.mailbox import search as message_ids
from sotbus.folder.mailbox.inbox import Inbox
from sotbus.folder.mailbox.search import IdSearch, append_once, find_lines, parse_message_id
from sotbus.plugin.defaults import shared_files
from sotbus.wire import message

MANAGER = FlockManager(f"local {MACHINE}")
LATER = float("inf")


def line(message_id: str | None, text: str = "hello") -> bytes:
    return message.encode("a", "b", "r", text, "2026-05-29T18:04:00Z", message_id)


@pytest.fixture
def inbox(world: World) -> Inbox:
    world.folder.ensure()
    return Inbox(world.folder, "b", MANAGER)


def write(inbox: Inbox, data: bytes) -> None:
    with open(inbox.path, "wb") as file:
        file.write(data)


def read(inbox: Inbox) -> bytes:
    with open(inbox.path, "rb") as file:
        return file.read()


@pytest.mark.parametrize(
    ("stored", "found"),
    [
        (line("7"), "7"),
        (line(None), None),
        (line(None, text='"sotbus":{"id":"7"}'), None),
        (b'{"sotbus":{"id":7}}\n', None),
        (b'{"sotbus":"7"}\n', None),
        (b'{"sotbus":[{"id":"7"}]}\n', None),
        (b'{"sotbus":{"id":"7"}\n', None),
        (b'{"sotbus":{"id":"\\u2603"}}\n', "\u2603"),
        (b"\n", None),
    ],
)
def test_the_message_id_of_a_line(stored: bytes, found: str | None) -> None:
    assert parse_message_id(stored) == found


@pytest.mark.parametrize("few", [0, message_ids.FEW], ids=["all IDs at once", "each by itself"])
@pytest.mark.parametrize("block", [1100, 1500, 1 << 20])
def test_a_search_finds_lines_wherever_a_block_ends(
    inbox: Inbox, monkeypatch: pytest.MonkeyPatch, block: int, few: int
) -> None:
    monkeypatch.setattr(message_ids, "BLOCK_BYTES", block)
    monkeypatch.setattr(message_ids, "FEW", few)
    ids = [f'{number} of \u2603 \\ "x"' for number in range(40)]
    fake = line(None, text='"sotbus":{"id":"0"}')
    nested = b'{"more":{"sotbus":{"id":"0"}}}\n'
    parts = [b"\n", fake, nested]
    for number, one in enumerate(ids):
        parts += [line(one, text="y" * (37 * number % 2500)), line(None), b"\n" * (number % 3)]
    write(inbox, b"".join(parts) + nested)
    with open(inbox.path, "rb") as file:
        end = os.fstat(file.fileno()).st_size
        found = find_lines(file.fileno(), {*ids, "0", "nobody's"}, 0, end)
        assert found.keys() == set(ids)
        for one, (begin, stands) in found.items():
            assert parse_message_id(stands) == one
            assert os.pread(file.fileno(), len(stands), begin) == stands
        begin = found[ids[20]][0]
        assert find_lines(file.fileno(), ids, begin, end).keys() == set(ids[20:])


def test_existing_lines_are_searched_without_the_lock(inbox: Inbox, monkeypatch: pytest.MonkeyPatch) -> None:
    """A large mailbox was locked for seconds, and all its senders waited."""
    write(inbox, line(None) * 50_000 + line("1") + line(None) * 50_000)
    size = os.path.getsize(inbox.path)
    read_bytes = {True: 0, False: 0}
    real = os.pread

    def pread(fd: int, count: int, offset: int) -> bytes:
        with open(inbox.lock_path, "a") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                locked = False
            except BlockingIOError:
                locked = True
        data = real(fd, count, offset)
        read_bytes[locked] += len(data)
        return data

    monkeypatch.setattr(os, "pread", pread)
    with IdSearch(shared_files, inbox.path, {"1": None, "not there": 50}) as search:
        inbox.append(search, 0)
    assert search.found.keys() == {"1"}
    assert read_bytes[False] > size
    assert read_bytes[True] < 1000


def test_a_line_at_its_expected_offset_needs_no_search(inbox: Inbox, monkeypatch: pytest.MonkeyPatch) -> None:
    write(inbox, line(None) + line("1") + line(None) * 50_000)
    sizes: list[int] = []

    def read_block(fd: int, size: int, at: int) -> bytes:
        sizes.append(size)
        return blocks.read_block(fd, size, at)

    monkeypatch.setattr(message_ids, "read_block", read_block)
    with IdSearch(shared_files, inbox.path, {"1": len(line(None))}) as search:
        assert search.found == {"1": (len(line(None)), line("1"))}
        assert len(sizes) == 1


def pruned(inbox: Inbox) -> None:
    write_as = inbox.path + ".new"
    with open(write_as, "wb") as file:
        file.write(b"\n" + line("1") + line("3"))
    os.replace(write_as, inbox.path)


def cut_back(inbox: Inbox) -> None:
    write(inbox, line(None) + line("3"))


def filed(inbox: Inbox) -> None:
    inbox.append(line("2"), 0)
    inbox.append(line("3"), 0)


@pytest.mark.parametrize(
    ("change", "found"),
    [(pruned, {"1", "3"}), (cut_back, {"3"}), (filed, {"1", "2", "3"}), (lambda inbox: os.remove(inbox.path), set())],
    ids=["pruned", "cut back", "more was filed", "removed"],
)
def test_changes_between_the_search_and_the_lock_are_seen(
    inbox: Inbox, change: Callable[[Inbox], None], found: set[str]
) -> None:
    write(inbox, line(None) + line("1"))
    with IdSearch(shared_files, inbox.path, {"1": None, "2": None, "3": None}) as search:
        change(inbox)
        inbox.append(search, 0)
    assert search.found.keys() == found
    data = read(inbox)
    assert all(data[begin : begin + len(stands)] == stands for begin, stands in search.found.values())


def test_an_inbox_that_cannot_be_read_is_an_error_that_names_it(inbox: Inbox) -> None:
    os.mkdir(inbox.path)
    with (
        pytest.raises(FilingFailed, match=f"the inbox {inbox.path} cannot be read: it is a folder"),
        IdSearch(shared_files, inbox.path, {"1": None}),
    ):
        pass


# ---- filing once without a store


def test_a_line_with_an_id_is_filed_once(inbox: Inbox) -> None:
    for text in ("one", "two"):
        for _ in range(3):
            append_once(inbox, text, line(text, text), LATER)
    assert read(inbox) == line("one", "one") + line("two", "two")
    with pytest.raises(Conflict, match="the message ID one is already used by a message"):
        append_once(inbox, "one", line("one", "another text"), LATER)
    assert read(inbox) == line("one", "one") + line("two", "two")


def test_concurrent_filings_of_one_id_write_one_line(inbox: Inbox, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another process files it after the search without the lock."""
    real = Inbox.append

    def append(self: Inbox, work: bytes | message_ids.IdSearch, bound_s: float) -> None:
        monkeypatch.undo()
        append_once(inbox, "one", line("one"), LATER)
        real(self, work, bound_s)

    monkeypatch.setattr(Inbox, "append", append)
    append_once(inbox, "one", line("one"), LATER)
    assert read(inbox) == line("one")


def test_a_held_mailbox_is_waited_for_no_longer_than_the_deadline(inbox: Inbox) -> None:
    with MANAGER.hold(inbox.lock_path, True, 0), pytest.raises(InboxLockHeld):
        append_once(inbox, "one", line("one"), 0.0)
    assert not os.path.exists(inbox.path)
