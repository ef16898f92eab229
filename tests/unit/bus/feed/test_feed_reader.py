"""The feed's reader and follower give what a plain sort of all lines would."""

import json
import os
import random
from datetime import datetime
from pathlib import Path

import pytest

from sotbus.bus.feed import follower, reader, search
from sotbus.bus.feed.follower import FeedFollower
from sotbus.bus.feed.mailbox_files import MailFolder
from sotbus.bus.feed.reader import BoxReader
from sotbus.client.state_folder import StateMail
from sotbus.plugin.catalog import DEFAULTS
from sotbus.wire import message
from sotbus.wire.feed import FeedQuery
from sotbus.wire.history import StoredKind, StoredLine, StoredPage

START_S = int(datetime.fromisoformat("2020-01-01T00:00:00Z").timestamp())


class Box:
    """A folder of mailboxes, and a store whose rows are texts, or None while they are being sent."""

    def __init__(self, world):
        self.folder = StateMail(DEFAULTS, str(world.base / "state"), "instance")
        self.folder.ensure()
        self.rows = []
        self.is_up = True
        self.warnings = []
        clients = {"instance": world.client("a").with_folder(self.folder)}
        self.reader = BoxReader(clients, self.read_store, self.warnings.append)

    def append(self, key, text, at_s=None, blanks=0, **fields):
        line = message.encode("x", key, "r", text, message.stamp(at_s), more=fields)
        with open(self.folder.inbox(key), "ab") as file:
            file.write(b"\n" * blanks + line)
        if at_s:
            os.utime(self.folder.inbox(key), (at_s, at_s))

    def read_store(self, request):
        if not self.is_up:
            return None
        rows = list(enumerate(self.rows, 1)) if request.kind == StoredKind.AWAY else []
        rows = rows[::-1] if request.backwards else [row for row in rows if row[0] > request.position]
        lines = [json.dumps({"msg": text, "ts": message.stamp(), "sotbus": {"id": text}}) for _, text in rows if text]
        return StoredPage(
            lines=[StoredLine(line=line, to="far@u.gpu") for line in lines],
            next=rows[-1][0] if rows else request.position,
            newest=len(self.rows) if rows else 0,
            more=False,
            sending=min((number for number, text in rows if text is None), default=0),
        )

    def search(self, most, since=""):
        with self.reader.search(lambda _: True, most, since) as found:
            return texts(found)


def texts(entries):
    return [entry.stored.text for entry in entries]


@pytest.fixture
def box(world):
    return Box(world)


@pytest.mark.parametrize("seed", range(4))
def test_a_search_equals_a_sort_of_all_lines(box, seed, monkeypatch):
    monkeypatch.setattr(reader, "SORTED_MAILBOXES", 5)
    chance = random.Random(seed)
    expected = list(map(str, range(120)))
    for number in expected:
        key = f"box{chance.randrange(int(number) // 10, 15)}"
        box.append(key, number, START_S + int(number) * 2, blanks=chance.choice((0, 0, 1, 70_000)))
    assert box.search(None) == expected
    for most in (1, 20, 119, 500):
        assert box.search(most) == expected[-most:]
    assert box.search(None, message.stamp(START_S + 100)) == expected[50:]


def test_the_last_lines_open_only_the_newest_mailboxes(box, monkeypatch):
    for number in range(50):
        box.append(f"box{number}", str(number), START_S + number * 10)
    opened, open_mailbox = [], MailFolder.open
    monkeypatch.setattr(MailFolder, "open", lambda folder, stem: opened.append(stem) or open_mailbox(folder, stem))
    assert box.search(2) == ["48", "49"]
    assert opened == ["box49", "box48"]


def test_a_writers_wrong_clock_hides_no_other_line(box):
    box.append("future", "from the future", START_S + 10**9)
    os.utime(box.folder.inbox("future"), (START_S, START_S))
    for text, at_s in (("first", START_S + 100), ("slow", START_S - 10**6), ("last", START_S + 200)):
        box.append("shared", text, at_s)
    assert box.search(2) == ["first", "last"]


def test_a_copy_is_shown_once_but_a_reused_id_hides_nothing(box):
    fields = {"id": "same", "origin": {"node": "u.vm"}}
    box.append("old", "answer", START_S, **fields)
    box.append("heir", "answer", START_S + 9, passed="token", **fields)
    box.append("heir", "another text", START_S + 10, **fields)
    with box.reader.search(lambda _: True, None) as found:
        assert [(entry.to("u.vm"), entry.stored.text) for entry in found] == [
            ("old@u.vm", "answer"),
            ("heir@u.vm", "another text"),
        ]


def test_an_unreadable_mailbox_is_reported_and_the_others_are_shown(box):
    box.append("good", "text", START_S)
    os.symlink("/dev/null", box.folder.inbox("empty"))
    os.symlink(box.folder.root, box.folder.inbox("bad"))
    assert box.search(None) == ["text"]
    assert len(box.warnings) == 1


@pytest.mark.parametrize("has_inotify", [True, False])
def test_following_reads_only_what_was_written(box, monkeypatch, has_inotify):
    if not has_inotify:
        monkeypatch.setattr("sotbus.client.watch.watch", lambda *_: (-1, -1))
    monkeypatch.setattr(follower, "SCAN_S", 0)
    box.append("idle", "old", START_S)
    box.append("busy", "old", START_S)
    following = FeedFollower(box.reader)
    opened, open_mailbox = [], MailFolder.open
    monkeypatch.setattr(MailFolder, "open", lambda folder, stem: opened.append(stem) or open_mailbox(folder, stem))
    box.append("busy", "same")
    box.append("busy", "same")
    assert texts(following.read_new()) == ["same", "same"]
    box.append("new", "first")
    assert texts(following.read_new()) == ["first"]
    assert (texts(following.read_new()), opened) == ([], ["busy", "new"])


@pytest.mark.parametrize("count", [1, 5], ids=["shorter", "longer"])
@pytest.mark.parametrize("has_read", [False, True])
def test_following_neither_misses_nor_repeats_mail_after_a_prune(box, monkeypatch, count, has_read):
    monkeypatch.setattr(follower, "SCAN_S", 0)
    for number in range(3):
        box.append("a", f"old {number}", START_S + number)
    following = FeedFollower(box.reader)
    if has_read:
        box.append("a", "seen", START_S + 10)
        assert texts(following.read_new()) == ["seen"]

    inbox = Path(box.folder.inbox("a"))
    pruned = inbox.with_suffix(".new")
    pruned.write_bytes(b"\n\n" + inbox.read_bytes().split(b"\n", 2)[2])
    pruned.replace(inbox)
    later = [f"new {number}" for number in range(count)]
    for text in later:
        box.append("a", text, START_S + 20)
    assert texts(following.read_new()) == later


def save(following, position):
    """Add a follower's changes to a position, as they come over a link."""
    return position | json.loads(json.dumps(following.take_changes()))


@pytest.mark.parametrize("is_pruned", [False, True])
def test_following_resumes_at_its_position_whatever_the_dates(box, is_pruned):
    box.rows = ["old row"]
    for key in ("read", "unread", "idle"):
        box.append(key, "older", START_S - 1)
        box.append(key, "old", START_S)
    first = FeedFollower(box.reader)
    position = save(first, {})
    box.append("read", "seen", START_S + 1)
    assert texts(first.read_new()) == ["seen"]
    position = save(first, position)
    assert first.take_changes() == {}

    for number, key in enumerate(("read", "unread", "new")):
        inbox = Path(box.folder.inbox(key))
        if is_pruned and inbox.exists():
            inbox.with_suffix(".new").write_bytes(b"\n" + inbox.read_bytes().split(b"\n", 1)[1])
            inbox.with_suffix(".new").replace(inbox)
        box.append(key, f"for {key}", START_S - 300 + number)
    box.rows.append("new row")
    assert texts(FeedFollower(box.reader, position).read_new()) == ["for read", "for unread", "for new", "new row"]


def test_since_hides_no_new_mail_of_a_box_whose_clock_is_behind(box):
    box.append("a", "old", START_S - 400)
    query = FeedQuery(since=message.stamp(START_S), follows=True)
    events = search.BoxSearch(query, box.reader, "u.vm", str, lambda _: []).run()
    assert next(events).mark
    box.append("a", "new", START_S - 300)
    assert next(events).row.message.text == "new"


def test_a_slow_send_is_not_missed_and_delays_no_other(box):
    box.rows = ["old", None]
    following = FeedFollower(box.reader)
    box.rows.append("quick")
    assert texts(following.read_new()) == ["quick"]
    box.rows[1] = "slow"
    assert texts(following.read_new()) == ["slow"]
    assert texts(following.read_new()) == []


def test_following_that_began_without_a_node_gets_what_it_has_sent_since(box):
    box.is_up = False
    following = FeedFollower(box.reader)
    assert texts(following.read_new()) == []
    box.rows, box.is_up = ["first"], True
    assert texts(following.read_new()) == ["first"]
    box.rows.append("second")
    assert texts(following.read_new()) == ["second"]


def test_a_long_run_is_counted_in_part_and_hides_no_other_request(box, monkeypatch):
    monkeypatch.setattr(search, "MAX_FOLDED", 5)
    script = {"origin": {"id": "anon", "node": "u.vm"}}
    box.append("web", "loss is nan", START_S, **script)
    for step in range(9):
        box.append("stage", f"move {step}", START_S + 1 + step, **script)
    query = FeedQuery(most=20, folds=True)
    note, *rows, _ = search.BoxSearch(query, box.reader, "u.vm", str, lambda _: []).run()
    assert "only the last 5 requests" in note.note
    assert [event.row.message.text for event in rows] == ["loss is nan", *(f"move {step}" for step in range(4, 9))]
