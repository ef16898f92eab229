"""A cursor in the old timestamp form: no line that is filed after a poll may hide behind it."""

from __future__ import annotations

import time

import pytest
from support.world import World

from sotbus.folder.folder import Folder, replace_file
from sotbus.folder.mailbox import cursor
from sotbus.wire import message

HOUR_S = 3600


def line(text: str, ts: str) -> bytes:
    return f'{{"from":"a","to":"b-vm","repo":"r","msg":"{text}","ts":"{ts}"}}\n'.encode()


@pytest.fixture
def b(world: World) -> World:
    assert world.sotbus("b", "join").returncode == 0
    return world


def cursor_text(folder: Folder) -> str:
    with open(folder.cursor("b-vm"), encoding="ascii") as file:
        return file.read()


@pytest.mark.quick
@pytest.mark.spec("S70", "S71")
def test_a_poll_that_shows_nothing_turns_a_stamp_into_a_count(b: World) -> None:
    second = message.stamp(time.time() - HOUR_S)
    read = line("read", second)
    b.inbox("b-vm").write_bytes(read)
    replace_file(b.folder.cursor("b-vm"), second.encode())
    assert b.sotbus("b", "poll").stdout == "No new messages.\n"
    assert cursor_text(b.folder) == f"1 {cursor.cksum(read[:-1])}"
    with b.inbox("b-vm").open("ab") as inbox:
        inbox.write(line("of the same second", second))
    assert "of the same second" in b.sotbus("b", "poll").stdout


@pytest.mark.spec("S71")
def test_a_stamp_is_turned_into_a_count_in_an_empty_mailbox_too(b: World) -> None:
    replace_file(b.folder.cursor("b-vm"), message.stamp(time.time() + HOUR_S).encode())
    assert b.sotbus("b", "poll").stdout == "No new messages.\n"
    assert cursor_text(b.folder) == "0"


@pytest.mark.spec("S71")
def test_a_stamp_of_the_future_hides_no_mail(b: World) -> None:
    b.inbox("b-vm").write_bytes(line("one", message.stamp()))
    replace_file(b.folder.cursor("b-vm"), b"2999-01-01T00:00:00Z")
    assert b.sotbus("b", "unread").stdout == "1 1\n"
    assert "one" in b.sotbus("b", "poll").stdout
    assert b.sotbus("b", "poll").stdout == "No new messages.\n"
