"""What the node reads of a large mailbox."""

import os

import pytest

from sotbus.comm.mailbox import blocks, reader
from sotbus.comm.mailbox.cursor import cksum
from sotbus.node.filing.unread_limit import UnreadLimit
from sotbus.node.messages.service_mailbox import ServiceMailbox
from sotbus.wire import message

LINE = message.encode("a", "b", "a", "x" * 1000, message.stamp())
COUNT = 8 * blocks.BLOCK_BYTES // len(LINE)


@pytest.fixture
def client(world):
    world.folder.ensure()
    world.inbox("b").write_bytes(LINE * COUNT)
    return world.client("b")


def bytes_read(monkeypatch, work):
    sizes, pread = [], os.pread

    def counted(*given):
        sizes.append(len(data := pread(*given)))
        return data

    monkeypatch.setattr(os, "pread", counted)
    return work(), sum(sizes)


def test_the_unread_limit_does_not_count_what_was_read(client, monkeypatch):
    reader.advance(client, "b", reader.look_at(client, "b", print))
    room, size = bytes_read(monkeypatch, lambda: UnreadLimit(5, 5000).room(client.folder, "b", len(LINE) * COUNT))
    assert room == (5, 5000)
    assert size < 20 * len(LINE)


def test_a_page_of_a_backlog_is_taken_from_the_first_block(client, monkeypatch):
    page, size = bytes_read(monkeypatch, lambda: ServiceMailbox(client, "b").read(""))
    assert page.more
    assert size <= len(LINE) * COUNT + 2 * blocks.BLOCK_BYTES  # one pass counts the lines


def test_a_stream_that_is_far_past_the_cursor_does_not_count_from_there(client, monkeypatch):
    mailbox = ServiceMailbox(client, "b")
    last_hash = cksum(LINE[:-1])
    mailbox.read(f"{COUNT - 2}.{last_hash}", peek=True, is_streamed=True)
    page, size = bytes_read(monkeypatch, lambda: mailbox.read(f"{COUNT - 1}.{last_hash}", peek=True, is_streamed=True))
    assert len(page.messages) == 1
    assert size < 20 * len(LINE)
