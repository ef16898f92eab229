"""Replies that ``ask`` has returned use no room in a mailbox, and cost its readers nothing."""

import os
import random
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from sotbus.client.session.mail import SessionMailbox, needs_attention
from sotbus.client.state_folder import StateMail
from sotbus.core.wake.backlog import read_backlog
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.folder.mailbox import cursor, prune, reader, shown_replies
from sotbus.plugin.catalog import DEFAULTS
from sotbus.state.filing import removal
from sotbus.state.filing.unread_limit import UnreadLimit
from sotbus.supervision.stalls.unread import read_unread
from sotbus.wire import message

LONG_AGO = message.stamp(1e9)


@pytest.fixture
def box(world, tmp_path):
    folder = StateMail(DEFAULTS, str(tmp_path), "instance")
    folder.ensure()
    return SessionMailbox(world.client("reader").with_folder(folder), "a")


def file_reply(box, name, text="x"):
    line = message.encode("b", "a", "repo", text, LONG_AGO, name, more={"re": "question"})
    with open(box.path, "ab") as file:
        file.write(line)
    return line


def mark(box, name):
    shown_replies.add(box.client.folder, "a", name, LONG_AGO)


def ask(box, numbers, text="x"):
    for number in numbers:
        file_reply(box, f"m{number}", text)
        mark(box, f"m{number}")


def marks_file(box):
    return Path(shown_replies.marks_path(box.client.folder, "a"))


def room(box, limit):
    return limit.room(box.client.folder, "a", os.path.getsize(box.path), [b" " * limit.max_bytes])


@pytest.mark.parametrize("seed", range(6))
def test_all_readers_agree_with_a_list_of_the_unread_replies(box, seed, monkeypatch):
    monkeypatch.setattr(shown_replies, "SUMMARY_WORTH_BYTES", 300)
    monkeypatch.setattr(shown_replies, "MARKS_AT_ONCE", 3)
    chance, limit, summary = random.Random(seed), UnreadLimit(1000, 100_000), None
    unread, unmarked = {"first": file_reply(box, "first")}, []
    for step in range(150):
        action = chance.choices(["reply", "mark", "poll", "pass over", "prune", "tear"], [12, 12, 2, 1, 1, 1])[0]
        if action == "reply":
            unread[f"m{step}"] = file_reply(box, f"m{step}", "x" * chance.randrange(1, 99))
            unmarked.append(f"m{step}")
        elif action == "mark" and unmarked:  # in any order, and also after the cursor has passed
            name = unmarked.pop(chance.randrange(len(unmarked)))
            mark(box, name)
            unread.pop(name, None)
        elif action == "poll":
            seen = box.read(print)
            lines = seen.lines[: chance.randrange(6)]
            reader.advance(box.client, "a", seen.head(lines))
            unread = {name: line for name, line in unread.items() if line[:-1] not in lines}
        elif action == "pass over":
            reader.advance(box.client, "a", box.read(print).shown_head())
        elif action == "prune":
            prune.prune(box.client, "a")
        elif action == "tear":
            with marks_file(box).open("ab") as file:
                file.write(b"spans 1 2 3")
        if chance.random() < 0.5:
            continue
        seen, summary, expected = box.read(print), read_backlog(box, summary), b"".join(unread.values())
        assert b"".join(seen.new_blocks()) == expected
        assert [line for line, was_shown in seen.flagged_lines() if not was_shown] == expected.splitlines()
        assert seen.total == summary.total == Path(box.path).read_bytes().count(b"\n")
        assert summary.unread == len(unread)
        assert room(box, limit) == (1000 - len(unread), 100_000 - len(expected))


READERS = {
    "limit": lambda box: 20 - room(box, UnreadLimit(20, 10_000))[0],
    "count": lambda box: reader.unread(box.read(print), "a"),
    "wake": lambda box: read_backlog(box, None).unread,
    "stalls": lambda box: read_unread([box], bool, None, time.time()).counts.total(),
    "hook": lambda box: not needs_attention(box.read(print), "a", time.time(), 1),
    "pass over": lambda box: not box.read(print).shown_head().has_lines,
}


@pytest.mark.parametrize("name", READERS)
def test_a_reader_reads_neither_the_earlier_replies_nor_their_marks(box, name, monkeypatch):
    monkeypatch.setattr("sotbus.folder.mailbox.blocks.BACKWARD_BLOCK_BYTES", 1024)
    file_reply(box, "unread")
    ask(box, range(1000))
    box.read(print)
    ask(box, [1000])
    read, pread = [], os.pread
    monkeypatch.setattr(os, "pread", lambda *given: read.append(pread(*given)) or read[-1])
    assert READERS[name](box) == 1
    assert sum(map(len, read)) < marks_file(box).stat().st_size / 3


def test_a_summary_is_not_used_for_other_lines_in_the_same_inode(box):
    ask(box, range(100))
    box.read(print)
    os.truncate(box.path, 0)
    for number in range(100):
        file_reply(box, f"n{number}")
    assert reader.unread(box.read(print), "a") == 100


def test_a_reply_that_comes_while_the_marks_are_removed_keeps_its_mark(box, monkeypatch):
    folder = box.client.folder

    def remove_late(path):
        with suppress(LockTimeoutError), folder.manager.hold(folder.inbox_lock("a"), True, 0):
            ask(box, [1])
        os.unlink(path)

    ask(box, [0])
    monkeypatch.setattr(shown_replies, "remove_quietly", remove_late)
    reader.advance(box.client, "a", box.read(print))
    assert reader.unread(box.read(print), "a") == 0


def test_the_replies_are_pruned_once_they_are_polled(box):
    ask(box, range(50))
    assert prune.prune(box.client, "a").pruned == 0
    reader.advance(box.client, "a", box.read(print))
    assert prune.prune(box.client, "a").pruned == 49
    assert not marks_file(box).exists()


def test_after_a_prune_no_reader_counts_from_the_start(box, monkeypatch):
    monkeypatch.setattr(cursor, "HINT_WORTH_BYTES", 50)
    ask(box, range(50))
    reader.advance(box.client, "a", box.read(print))
    prune.prune(box.client, "a")
    hint = cursor.read_hint(box.client.folder, "a")
    with open(box.path, "rb") as file:
        assert (hint.count, hint.holds(file.fileno())) == (50, True)


def test_the_replies_do_not_keep_the_mailbox_of_an_ended_session(box):
    ask(box, range(3))
    with ExitStack() as held:
        assert removal.examine(box.client.folder, "a", None, held).unread == 0
