"""What the wake loop reads to know who has mail: the same answers as a full read, for much less work."""

import os
import random
from pathlib import Path
from types import SimpleNamespace

import pytest

from sotbus.client.session.mail import SessionMailbox, needs_attention
from sotbus.client.state_folder import StateMail
from sotbus.core.wake import changes as changes_module
from sotbus.core.wake.backlog import read_backlog
from sotbus.core.wake.changes import Changes
from sotbus.core.wake.wakers import wake_key
from sotbus.folder.mailbox import blocks, reader, shown_replies
from sotbus.machine import system
from sotbus.machine.processes import ProcessId
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.defaults import file_systems
from sotbus.wire import message
from sotbus.wire.address import Instance
from sotbus.wire.resolve.directory import RegisteredSession

NOW = 1_700_000_000


@pytest.fixture
def client(world):
    made = world.client("reader")
    made.ensure()
    return made


def append(path, text="x", sender="b", **more):
    with open(path, "ab") as file:
        file.write(message.encode(sender, "a", "repo", text, message.stamp(NOW), more=more))


@pytest.mark.parametrize("seed", range(8))
def test_the_running_summary_agrees_with_a_full_read(client, seed, monkeypatch):
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 400)
    chance, box, summary = random.Random(seed), SessionMailbox(client, "a"), None
    append(box.path)
    for step in range(80):
        with open(box.path, "rb") as file:
            lines = file.readlines()
        action = chance.choices(["append", "poll", "prune", "cut back"], [12, 1, 1, 1])[0]
        if action == "poll":
            reader.advance(client, "a", box.read(print))
        elif action == "prune":
            with open(box.path + ".new", "wb") as file:
                file.writelines(lines[len(lines) // 2 :])
            os.replace(box.path + ".new", box.path)
        else:
            if action == "cut back":
                os.truncate(box.path, sum(map(len, lines[:-1])))
            for number in range(chance.randrange(1, 4)):
                expiring = {"exp": message.stamp(NOW + chance.randrange(10))}
                more = chance.choice([{}, {"quiet": True}, {"sender": "a"}, expiring, expiring, expiring])
                append(box.path, f"{step} {number}", **more)
        summary, seen = read_backlog(box, summary), box.read(print)
        assert (summary.total, summary.unread) == (seen.total, reader.unread(seen, "a"))
        for after in range(max(0, seen.total - 4), seen.total + 1):
            now = NOW + chance.randrange(10)
            assert summary.asks(message.stamp(now), after) == needs_attention(seen, "a", now, after)


def test_mail_in_a_mailbox_that_has_shrunk_since_the_last_wake_is_new(client):
    box = SessionMailbox(client, "a")
    for _ in range(3):
        append(box.path)
    woken = read_backlog(box, None)
    assert not woken.asks(message.stamp(NOW), after=woken.total)
    os.unlink(box.path)
    append(box.path)
    assert read_backlog(box, woken).asks(message.stamp(NOW), after=woken.total)


@pytest.mark.parametrize("more", [{"id": "m"}, {"quiet": True}, {"exp": message.stamp(NOW)}], ids=str)
def test_one_more_message_costs_the_same_beside_a_long_backlog(client, more, monkeypatch):
    box = SessionMailbox(client, "a")
    for _ in range(2000):
        append(box.path, **more)
    summary, read, pread = read_backlog(box, None), [], os.pread
    append(box.path, **more)
    monkeypatch.setattr(os, "pread", lambda *given: read.append(pread(*given)) or read[-1])
    summary = read_backlog(box, summary)
    assert summary.unread == 2001
    assert sum(map(len, read)) < 3 * blocks.TAIL_BLOCK_BYTES
    assert len(summary.asking) <= 1


@pytest.mark.parametrize("seed", range(6))
def test_a_summary_that_follows_a_reader_equals_a_new_one(client, tmp_path, seed, monkeypatch):
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 400)
    folder = StateMail(DEFAULTS, str(tmp_path), "instance")
    folder.ensure()
    chance, box, summary = random.Random(seed), SessionMailbox(client.with_folder(folder), "a"), None
    for step in range(150):
        action = chance.choices(["append", "read", "mark", "forget"], [12, 3, 3, 0.2])[0]
        if action == "append":
            expiring = {"exp": message.stamp(NOW + chance.randrange(10))}
            more = chance.choice([{}, {"quiet": True}, expiring, expiring]) | {"re": "question"}
            with open(box.path, "ab") as file:
                sender = chance.choice("bbba" if seed % 2 else "b")  # its own lines are not its mail
                file.write(message.encode(sender, "a", "repo", "x", message.stamp(NOW + step), f"m{step}", more=more))
        elif action == "read":
            seen = box.read(print)
            reader.advance(box.client, "a", seen.head(seen.lines[: chance.randrange(4)]))
        elif action == "mark":
            earlier = chance.randrange(step + 1)
            shown_replies.add(folder, "a", f"m{earlier}", message.stamp(NOW + earlier))
        else:
            Path(folder.cursor("a")).unlink(missing_ok=True)
        summary, new = read_backlog(box, summary), read_backlog(box, None)
        assert summary._replace(last=None, settled=()) == new._replace(last=None, settled=())


def test_a_long_backlog_is_not_read_again_while_its_reader_advances(client, monkeypatch):
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 1000)
    box = SessionMailbox(client, "a")
    for _ in range(2000):
        append(box.path, "x" * 100)
    summary, read, pread = read_backlog(box, None), [], os.pread
    reader.advance(client, "a", box.read(print, one_block=True))
    monkeypatch.setattr(os, "pread", lambda *given: read.append(pread(*given)) or read[-1])
    assert 1990 < read_backlog(box, summary).unread < 2000
    assert sum(map(len, read)) < os.path.getsize(box.path) / 10


class Sessions(list):
    """Stands in for the instances and their mail: each session reads the inbox of its handle."""

    version = 0

    def __init__(self, client, count):
        self.folder = client.folder
        super().__init__(self.session(number) for number in range(count))
        paths = lambda one: (self.folder.inbox(one.handle),)  # noqa: E731
        mail = SimpleNamespace(clients={"handle": client}, version=int, paths=paths)
        mail.unfinished_reads = lambda _: 0
        self.changes = Changes(self, mail)

    def session(self, number):
        instance = Instance(f"3f2b8c1e-9a4d-4e7f-8b21-{number:012}")
        return RegisteredSession(instance, "claude", handle=f"h{number}", process=ProcessId(1, 1, "", ""))

    def running(self):
        return list(self)

    def changed(self, *filed, is_full=True):
        return sorted(self.changes.sessions[key].handle for key in self.changes.since_last(filed, is_full=is_full))


@pytest.fixture(params=[True, False], ids=["inotify", "polling"])
def coherent(request, monkeypatch):
    monkeypatch.setattr(file_systems, "of_mount", lambda _: SimpleNamespace(coherent=request.param))
    return request.param


def test_only_the_sessions_with_new_mail_are_reported(client, coherent, monkeypatch):
    sessions, inbox = Sessions(client, 50), client.folder.inbox
    append(inbox("h1"))
    assert sessions.changed() == ["h1"]
    append(inbox("h2"))
    append(inbox("h3"))
    append(inbox("nobody"))
    assert sessions.changed(inbox("h2"), is_full=False) == (["h2", "h3"] if coherent else ["h2"])
    assert sessions.changed() == ([] if coherent else ["h3"])
    checked, lstat, fresh_stat = set(), os.lstat, changes_module.shared_files.fresh_stat
    monkeypatch.setattr(os, "lstat", lambda path: checked.add(path) or lstat(path))
    monkeypatch.setattr(changes_module.shared_files, "fresh_stat", lambda path: checked.add(path) or fresh_stat(path))
    assert sessions.changed() == []
    assert len(checked) == (0 if coherent else 50)


def test_mail_that_replaces_a_torn_line_of_its_length_is_reported(client, coherent):
    sessions, inbox = Sessions(client, 1), client.folder.inbox("h0")
    append(inbox)
    Path(inbox).write_bytes(Path(inbox).read_bytes().replace(b"\n", b" "))
    os.utime(inbox, (NOW, NOW))
    sessions.changed()
    os.truncate(inbox, 0)
    append(inbox)
    assert sessions.changed() == ["h0"]


@pytest.mark.parametrize("coherent", [False], indirect=True)
def test_another_boxs_mail_is_noticed_although_stat_gives_a_cached_size(client, coherent, monkeypatch):
    sessions, inbox = Sessions(client, 1), client.folder.inbox("h0")
    append(inbox)
    sessions.changed()
    cached, lstat = os.lstat(inbox), os.lstat
    monkeypatch.setattr(os, "lstat", lambda path: cached if path == inbox else lstat(path))
    append(inbox)
    assert sessions.changed() == ["h0"]


def test_a_new_session_finds_the_mail_that_came_before_it_and_an_ended_one_is_forgotten(client, coherent):
    sessions, inbox = Sessions(client, 1), client.folder.inbox
    append(inbox("h7"))
    assert (sessions.changed(), sessions.changes.is_read(inbox("h7"))) == ([], False)
    sessions[0], sessions.version = sessions.session(7), 1
    assert sessions.changes.is_read(inbox("h7"))
    assert sessions.changed(is_full=False) == ["h7"]
    assert (list(sessions.changes.sessions), sessions.changes.is_read(inbox("h0"))) == ([wake_key(sessions[0])], False)


@pytest.mark.skipif(system.libc() is None, reason="needs inotify")
@pytest.mark.parametrize("coherent", [True], indirect=True)
async def test_a_write_that_has_ended_a_wait_is_still_reported(client, coherent):
    sessions = Sessions(client, 2)
    sessions.changed()
    append(client.folder.inbox("h1"))
    assert await sessions.changes.wait_written() == {client.folder.inbox("h1")}
    assert sessions.changed(is_full=False) == ["h1"]


def test_mail_is_noticed_after_the_comm_folder_was_replaced(client, coherent):
    sessions = Sessions(client, 2)
    sessions.changed()
    os.rename(client.folder.root, client.folder.root + ".old")
    os.makedirs(client.folder.inboxes)
    for handle in ("h0", "h1"):
        append(client.folder.inbox(handle))
        assert sessions.changed() == [handle]


def test_mail_is_noticed_in_an_inbox_that_is_a_link(client, coherent, tmp_path):
    sessions = Sessions(client, 1)
    os.symlink(tmp_path / "elsewhere", client.folder.inbox("h0"))
    assert sessions.changed() == []
    append(tmp_path / "elsewhere")
    assert sessions.changed() == ["h0"]


def test_a_write_without_an_event_is_found_by_the_sweep(client, monkeypatch):
    monkeypatch.setattr(changes_module.FolderWatch, "written", lambda _: set())
    clock = SimpleNamespace(monotonic=lambda: 1.0)
    monkeypatch.setattr(changes_module, "time", clock)
    sessions = Sessions(client, 1)
    sessions.changed()
    append(client.folder.inbox("h0"))
    assert sessions.changed() == []
    clock.monotonic = lambda: 1.0 + changes_module.SWEEP_S
    assert sessions.changed() == ["h0"]


@pytest.mark.parametrize("seed", range(4))
def test_the_running_summary_leaves_out_the_replies_that_ask_has_shown(client, tmp_path, seed):
    folder = StateMail(DEFAULTS, str(tmp_path), "instance")
    folder.ensure()
    chance, box, summary = random.Random(seed), SessionMailbox(client.with_folder(folder), "a"), None
    unread = []
    for step in range(60):
        action = chance.choices(["reply", "mark", "poll"], [5, 6, 1])[0]
        if action == "reply":
            append(box.path, id=f"m{step}", re="question")
            unread.append(f"m{step}")
        elif action == "poll":
            reader.advance(box.client, "a", box.read(print))
            unread.clear()
        elif unread:
            shown_replies.add(folder, "a", unread.pop(chance.randrange(len(unread))), message.stamp(NOW))
        summary = read_backlog(box, summary)
        assert summary.unread == reader.unread(box.read(print), "a") == len(unread)
        assert summary.asks(message.stamp(NOW)) == needs_attention(box.read(print), "a", NOW) == bool(unread)
