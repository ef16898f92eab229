"""The node's summary of a mailbox equals a full read, and the node's own appends cost it no read."""

import os
import random
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.world import MACHINE

from sotbus.api import FlockManager
from sotbus.client.session.mail import SessionMailbox
from sotbus.client.session.states import PauseReason
from sotbus.client.state_folder import StateMail
from sotbus.core.wake import summaries as summaries_module
from sotbus.core.wake.backlog import read_backlog
from sotbus.core.wake.summaries import Summaries
from sotbus.errors import SotbusError
from sotbus.folder.mailbox import blocks, cursor, reader, served, shown_replies
from sotbus.folder.mailbox.inbox import Batch, Inbox
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.defaults import file_systems
from sotbus.wire import message

NOW = 1_700_000_000


class Disk:
    """A mailbox whose files get their time stamps from a clock that ticks only when it is told to.

    Every file has the same inode, as if each new one reused that of the last.
    """

    def __init__(self, box, monkeypatch):
        self.box = box
        self.now_ns = NOW * 10**9 + 1
        self.is_coherent = True
        self.reads = 0
        self.summaries = Summaries(lambda: self.now_ns)
        self._stamps = {}
        self._lines = 0
        real = summaries_module.Version

        def version(status):
            changed_ns = self._stamps.setdefault((status.st_ino, status.st_ctime_ns), self.now_ns)
            return real(status.st_dev, 1, changed_ns, status.st_size)

        def counted(*given):
            self.reads += 1
            return read_backlog(*given)

        monkeypatch.setattr(real, "of", version)
        monkeypatch.setattr(summaries_module, "read_backlog", counted)
        monkeypatch.setattr(Summaries, "_sees_changes", lambda *_: self.is_coherent)

    def tick(self):
        """Let time pass, here and for the kernel's time stamps."""
        self.now_ns += 2 * summaries_module.TICK_NS
        probe = Path(self.box.client.folder.root, "probe")
        probe.touch()
        before = probe.stat().st_ctime_ns
        while probe.stat().st_ctime_ns == before:
            time.sleep(0.001)
            probe.touch()

    def line(self, sender="b", **more):
        self._lines += 1
        stamp = message.stamp(NOW + self._lines)
        return message.encode(sender, "a", "repo", "x", stamp, f"m{self._lines:04}", more={"re": "q", **more})

    def file(self, *lines):
        """Append as the node does."""
        batch = Batch(lambda _: lines)
        Inbox(self.box.client.folder, "a", FlockManager(f"local {MACHINE}")).append(batch, 5)
        self.summaries.note_append(self.box.path, batch.appended)

    def append(self, data):
        """Append as another process does, which may yet roll that back."""
        with open(self.box.path, "ab") as file:
            file.write(data)

    def check(self, pause=""):
        found, new = self.summaries.get(self.box, pause), read_backlog(self.box, None, pause)
        assert found._replace(last=None, settled=()) == new._replace(last=None, settled=())
        return found


@pytest.fixture(params=["handle", "instance"])
def box(request, world, tmp_path):
    client = world.client("reader")
    client.ensure()
    if request.param == "instance":
        folder = StateMail(DEFAULTS, str(tmp_path), "instance")
        folder.ensure()
        client = client.with_folder(folder)
    return SessionMailbox(client, "a")


@pytest.fixture
def disk(box, monkeypatch):
    made = Disk(box, monkeypatch)
    made.file(made.line())
    return made


ACTIONS = {
    "file": 12,
    "append": 3,
    "roll back": 3,
    "tear": 1,
    "read": 3,
    "forget": 0.5,
    "prune": 1,
    "mark": 1,
    "tick": 3,
}


@pytest.mark.parametrize("seed", range(5))
def test_a_summary_equals_a_full_read(disk, box, seed, monkeypatch):
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 600)
    monkeypatch.setattr(os, "fdatasync", int)
    chance, folder, path = random.Random(seed), box.client.folder, Path(box.path)

    def any_line():
        expiring = {"exp": message.stamp(NOW + chance.randrange(200))}
        return disk.line(chance.choice("bbba"), **chance.choice([{}, {"quiet": True}, expiring, expiring]))

    for step in range(120):
        (action,) = chance.choices([*ACTIONS], [*ACTIONS.values()])
        lines = [line for line in path.read_bytes().splitlines(keepends=True) if line.endswith(b"\n")]
        if action in ("append", "roll back"):  # as every writer does
            os.truncate(path, sum(map(len, lines)))
        if action == "file":
            disk.file(*(any_line() for _ in range(chance.randrange(1, 4))))
        elif action == "append":
            disk.append(any_line())
        elif action == "roll back":  # the summary sees a line, and then another of the same length takes its place
            disk.append(disk.line("b"))
            if chance.random() < 0.5:
                disk.check()
                disk.tick()
            disk.check()
            os.truncate(path, sum(map(len, lines)))
            chance.choice([disk.append, disk.file])(disk.line("a"))
        elif action == "tear":
            disk.append(any_line()[:30])
        elif action == "read":
            seen = box.read(print)
            reader.advance(box.client, "a", seen.head(seen.lines[: chance.randrange(4)]))
        elif action == "forget":
            Path(folder.cursor("a")).unlink(missing_ok=True)
        elif action == "prune":
            disk.tick()  # the real inode differs
            Path(f"{path}.new").write_bytes(b"".join(lines[len(lines) // 2 :]))
            os.replace(f"{path}.new", path)
        elif action == "mark" and box.owner is None:
            earlier = chance.randrange(step + 5)  # perhaps of a line that is still to come
            shown_replies.add(folder, "a", f"m{earlier:04}", message.stamp(NOW + earlier))
        elif action == "tick":
            disk.tick()
        if chance.random() < 0.8:
            disk.check(chance.choice(["", "", PauseReason.MANUAL]))


def test_the_nodes_appends_need_no_read(disk):
    disk.check()
    disk.tick()
    disk.check()
    for count in range(2, 10):
        disk.file(disk.line())
        assert disk.check().unread == count
    assert disk.reads == 2


def test_a_request_that_a_service_has_finished_leaves_the_summary(disk, box):
    (line,) = box.read(print).lines
    assert disk.check().unread == 1
    done = served.ServedStep(served.StepState.DONE, 0, 1, len(line) + 1, cursor.cksum(line))
    os.makedirs(box.client.folder.state, exist_ok=True)
    served.RecordWriter(box.client.folder, "a").write([done])
    assert disk.check().unread == 0


def test_unread_mail_is_read_each_time_where_a_files_status_may_lag(disk):
    disk.is_coherent = False
    disk.check()
    disk.check()
    assert disk.reads == 2


def test_a_cursor_that_could_not_be_read_once_is_read_again(disk, box, monkeypatch):
    reader.advance(box.client, "a", box.read(print))
    disk.summaries.get(box, PauseReason.MANUAL)
    disk.tick()
    with monkeypatch.context() as patch:
        patch.setattr(cursor, "of", lambda *_: cursor.Cursor.parse(""))
        assert disk.summaries.get(box).unread == 1
    assert disk.check().unread == 0


def test_a_mailbox_that_nobody_asks_about_is_forgotten(disk, box, monkeypatch):
    other = SessionMailbox(box.client, "other")
    Path(other.path).touch()
    disk.check()
    for turns in (1, 2):
        later = time.monotonic() + turns * (summaries_module.KEPT_S + 1)
        monkeypatch.setattr(summaries_module, "time", SimpleNamespace(monotonic=lambda later=later: later))
        disk.summaries.get(other)
    reads = disk.reads
    disk.check()
    assert disk.reads == reads + 1


def test_a_missing_mailbox_has_no_summary_and_an_unreadable_one_is_an_error(box):
    assert Summaries().get(box) is None
    os.mkdir(box.path)
    with pytest.raises(SotbusError, match="cannot read the mailbox"):
        Summaries().get(box)


@pytest.mark.parametrize(("kind", "reads"), [("ext4", 1), ("nfs4", 2)])
def test_the_mailboxs_mount_decides_whether_its_status_is_trusted(box, kind, reads, monkeypatch):
    calls = []
    monkeypatch.setattr(file_systems, "of_mount", lambda _: file_systems.of_type(kind))
    monkeypatch.setattr(summaries_module, "read_backlog", lambda *given: calls.append(1) or read_backlog(*given))
    Path(box.path).write_bytes(message.encode("b", "a", "repo", "x", message.stamp(NOW)))
    summaries = Summaries(lambda: time.time_ns() + 10**10)
    assert [summaries.get(box).unread for _ in range(2)] == [1, 1]
    assert len(calls) == reads
