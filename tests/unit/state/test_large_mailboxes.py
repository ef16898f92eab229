"""How much the node and programs read of a large mailbox."""

import os
import random
from argparse import Namespace

import pytest

from sotbus.agents.mcp import mail as mcp_mail
from sotbus.bus import long_texts
from sotbus.bus.blocking import MailboxReader
from sotbus.bus.service_reader import ServiceReader
from sotbus.bus.values import parse_message
from sotbus.cli import poll_page
from sotbus.client.session.mail import Mailboxes, SessionMailbox
from sotbus.client.state_folder import StateMail
from sotbus.folder.mailbox import blocks, cursor, reader, shown_replies
from sotbus.folder.mailbox.cursor import cksum
from sotbus.machine.output_limits import OutputLimits, PageSize
from sotbus.plugin.catalog import DEFAULTS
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


def test_a_page_of_the_mcp_inbox_reads_little_more_than_it_shows(client, monkeypatch):
    monkeypatch.setattr(mcp_mail, "own_mailboxes", lambda *_, **__: Mailboxes([SessionMailbox(client, "b")]))
    (page, _), size = bytes_read(monkeypatch, lambda: mcp_mail.read(client))
    assert page["more"]
    room = OutputLimits().tool_page
    assert 0 <= room.room - room.measure(mcp_mail.escaped(page)) < len(LINE)
    assert size < blocks.BLOCK_BYTES / 8


def test_the_rest_of_a_message_that_was_just_read_is_found_at_once(client, world, monkeypatch):
    long = message.encode("a", "b", "a", "y" * 40_000, message.stamp())
    world.inbox("b").write_bytes(long + LINE * COUNT)
    reader.advance(client, "b", reader.look_at(client, "b", print).head([long[:-1]]))
    monkeypatch.setattr(long_texts, "own_mailboxes", lambda _: Mailboxes([SessionMailbox(client, "b")]))
    monkeypatch.setattr(long_texts, "subagent_mailboxes", lambda *_: [])
    wanted = parse_message(long[:-1], "")
    found, size = bytes_read(monkeypatch, lambda: long_texts.find(client, long_texts.fingerprint(wanted)))
    assert found == wanted
    assert size < blocks.BLOCK_BYTES / 2


@pytest.mark.parametrize("count", [300, COUNT])
def test_a_poll_counts_the_rest_exactly_or_says_that_it_has_stopped(client, world, monkeypatch, count):
    def poll():
        snapshots = [reader.look_at(client, "b", print, lazy=True)]
        pager = poll_page.Pager(client, Namespace(json=False, raw=True), PageSize(12_500, 2000))
        page = pager.select(snapshots)
        return page.count, poll_page.describe_rest(snapshots, page.snapshots)

    world.inbox("b").write_bytes(LINE * count)
    (shown, words), size = bytes_read(monkeypatch, poll)
    assert 0 < shown < 20
    if count == 300:
        assert words == f"{count - shown} more messages are"
    else:
        assert 300 < int(words.removeprefix("at least ").split()[0]) < COUNT
    assert size < 3 * blocks.BLOCK_BYTES


@pytest.mark.parametrize("seed", range(5))
def test_a_lazy_snapshot_equals_a_counted_one(client, world, monkeypatch, seed):
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 200)
    chance = random.Random(seed)
    world.inbox("b").write_bytes(b"")
    for _ in range(30):
        with world.inbox("b").open("ab") as file:
            file.write(b"".join(chance.choices([b"\n", b"x", b"y" * 30, b"z" * 300, b"end\n"], k=chance.randrange(9))))
        lazy, counted = (reader.look_at(client, "b", print, lazy=is_lazy) for is_lazy in (True, False))
        for name in ("has_lines", "new_bytes", "shrank", "offset", "end", "last", "last_start", "lines", "total"):
            assert getattr(lazy, name) == getattr(counted, name), name
        reader.advance(client, "b", lazy.head(lazy.lines[: chance.randrange(3)]))


@pytest.mark.parametrize("later", [0, 200])
@pytest.mark.parametrize("lazy", [False, True])
def test_a_snapshot_passes_a_shown_reply(client, tmp_path, lazy, later):
    folder, stamp = StateMail(DEFAULTS, str(tmp_path), "instance"), message.stamp()
    folder.ensure()
    with open(folder.inbox("b"), "wb") as file:
        file.write(message.encode("a", "b", "a", "x", stamp, "m", more={"re": "question"}) + LINE * later)
    shown_replies.add(folder, "b", "m", stamp)
    seen = reader.look_at(client.with_folder(folder), "b", print, lazy=lazy)
    assert (seen.shown_head().total, seen.total, seen.new_bytes) == (1, 1 + later, later * len(LINE))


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
    mailbox = MailboxReader(SessionMailbox(client, "b"))
    mailbox.step()
    while mailbox.queue:
        yield [part.message.text for part in mailbox.queue]
        mailbox.shown = mailbox.queue[-1]
        mailbox.queue.clear()
        mailbox.step()


def drain_service(client):
    mailbox = ServiceReader(SessionMailbox(client, "b"))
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
