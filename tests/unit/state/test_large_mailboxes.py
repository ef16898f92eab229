"""How much the node and programs read of a large mailbox."""

import os

import pytest

from sotbus.bus.blocking import MailboxReader
from sotbus.bus.service_reader import ServiceReader
from sotbus.client.session.mail import Mailbox
from sotbus.folder.mailbox import blocks, cursor, reader
from sotbus.folder.mailbox.cursor import cksum
from sotbus.state.filing.unread_limit import UnreadLimit
from sotbus.state.messages.service_mailbox import ServiceMailbox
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
    assert size <= 2 * blocks.BLOCK_BYTES


def test_a_stream_that_is_far_past_the_cursor_does_not_count_from_there(client, monkeypatch):
    mailbox = ServiceMailbox(client, "b")
    last_hash = cksum(LINE[:-1])
    mailbox.read(f"{COUNT - 2}.{last_hash}", peek=True, is_streamed=True)
    page, size = bytes_read(monkeypatch, lambda: mailbox.read(f"{COUNT - 1}.{last_hash}", peek=True, is_streamed=True))
    assert len(page.messages) == 1
    assert size < 20 * len(LINE)


def test_a_nearly_full_mailbox_is_counted_once_while_it_is_read(client, monkeypatch):
    limit = UnreadLimit(COUNT, 1 << 30)
    assert limit.room(client.folder, "b", len(LINE) * COUNT)[0] == 0
    reader.advance(client, "b", reader.look_at(client, "b", print).head([LINE[:-1]] * 100))
    room, size = bytes_read(monkeypatch, lambda: limit.room(client.folder, "b", len(LINE) * COUNT))
    assert room[0] == 100
    assert size < 20 * len(LINE)


def drain_iterator(client):
    mailbox = MailboxReader(Mailbox(client, "b"))
    mailbox.step()
    while mailbox.queue:
        yield [part.message.text for part in mailbox.queue]
        mailbox.shown = mailbox.queue[-1]
        mailbox.queue.clear()
        mailbox.step()


def drain_service(client):
    mailbox = ServiceReader(Mailbox(client, "b"))
    mailbox.has_more = True
    while mailbox.has_more:
        mailbox.read_ahead()
        yield [part.message.text for part in mailbox.queue if part.message.text]
        mailbox.queue.clear()


def drain_pages(client):
    position = ""
    while messages := ServiceMailbox(client, "b").read(position).messages:
        yield [found["text"] for found in messages]
        position = messages[-1]["position"]


@pytest.mark.parametrize("drain", [drain_iterator, drain_service, drain_pages])
def test_a_backlog_is_read_in_steps_that_do_not_grow_with_it(client, world, monkeypatch, drain):
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 5000)
    monkeypatch.setattr(cursor, "HINT_WORTH_BYTES", 0)
    texts = [f"{number:x>1000}" for number in range(1000)]
    texts[500] *= 20  # longer than a block
    lines = [message.encode("a", "b", "a", text, message.stamp()) for text in texts]
    lines.insert(200, b"not a message\n" * 1000)  # several blocks
    written = world.inbox("b").write_bytes(b"".join(lines))
    steps, size = bytes_read(monkeypatch, lambda: list(drain(client)))
    assert [text for step in steps for text in step] == texts
    assert max(map(len, steps)) <= 100
    assert size < 5 * written


def test_a_cursor_is_found_without_counting_although_its_reader_moves_on(client, monkeypatch):
    reader.advance(client, "b", reader.look_at(client, "b", print).head([LINE[:-1]] * (COUNT - 1)))
    with reader.UnlockedMailbox(client.folder, "b") as mailbox:
        reader.advance(client, "b", reader.look_at(client, "b", print))
        seen, size = bytes_read(monkeypatch, mailbox.unread)
    assert seen.offset == COUNT - 1
    assert size < 20 * len(LINE)
