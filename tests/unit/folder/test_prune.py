"""``sotbus prune``: what goes, that every count and hash stays right, and that nobody at work meanwhile loses mail."""

from __future__ import annotations

import errno
import fcntl
import io
import itertools
import os
import pty
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.comm.prune import DAY_S, NFS, NOW, OLD, Mailbox, line, lines, texts
from support.world import MACHINE, Clock, World

from sotbus.cli import prune
from sotbus.client.session.client import Client
from sotbus.errors import FolderError, InboxBusy
from sotbus.folder.mailbox import blocks, cursor, reader
from sotbus.folder.mailbox import prune as pruning
from sotbus.folder.mailbox.reader import take_snapshot
from sotbus.folder.settings import Settings
from sotbus.plugin.defaults import shared_files
from sotbus.wire import message, plain_lines

OVERLAY = "22 1 0:40 / / rw - overlay overlay rw\n"


@pytest.fixture
def mailbox(world: World) -> Mailbox:
    return Mailbox(world)


# What goes and what stays


def test_prune_replaces_read_lines_except_the_last_with_newlines(mailbox: Mailbox) -> None:
    shown, unread = lines(4), lines(2, "new")
    before = mailbox.lay(shown, unread, b'{"torn":')
    text = mailbox.cursor.read_bytes()
    plan = mailbox.prune()
    assert mailbox.inbox.read_bytes() == b"\n\n\n" + shown[3] + b"".join(unread) + b'{"torn":'
    assert (plan.done, plan.lines, plan.shown, plan.pruned, plan.size) == (True, 6, 4, 3, len(before))
    assert plan.freed == len(before) - mailbox.inbox.stat().st_size
    assert mailbox.cursor.read_bytes() == text
    assert mailbox.inbox.stat().st_mode & 0o777 == 0o600
    assert mailbox.names() == ["a-vm.jsonl", "a-vm.lock"]
    assert mailbox.poll() == ["new0", "new1"]


@pytest.mark.parametrize("worth", [0, plain_lines.WORTH_BYTES])
def test_recent_and_undated_lines_are_kept(mailbox: Mailbox, worth: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plain_lines, "WORTH_BYTES", worth)
    goes = line("goes", message.stamp(NOW - DAY_S - 1))
    stays = [
        line("a day old to the second", message.stamp(NOW - DAY_S)),
        line("ahead", message.stamp(NOW + 999)),
        line("no stamp", "yesterday"),
        line("no calendar", "2020-13-45T00:00:00Z"),
        b'{"msg":"no ts"}\n',
        b"no json\n",
        b"[1]\n",
        line("no UTF-8: ?").replace(b"?", b"\xff"),
    ]
    last = line("last")
    mailbox.lay([goes, *stays, goes, last])
    plan = mailbox.prune()
    assert mailbox.inbox.read_bytes() == b"\n" + b"".join(stays) + b"\n" + last
    assert (plan.pruned, plan.recent, plan.undated) == (2, 2, 6)


def test_a_second_prune_finds_nothing_and_writes_nothing(mailbox: Mailbox) -> None:
    mailbox.lay(lines(3), lines(1, "new"))
    assert mailbox.prune().done
    before = mailbox.inbox.stat()
    plan = mailbox.prune()
    assert (plan.done, plan.freed, plan.lines) == (False, 0, 4)
    after = mailbox.inbox.stat()
    assert (after.st_ino, after.st_ctime_ns) == (before.st_ino, before.st_ctime_ns)


@pytest.mark.parametrize(
    ("text", "kept_from"),
    [
        ("", 0),
        ("oops", 0),
        ("0", 0),
        ("9 1-1", 0),  # past the end: everything is new
        ("3", 2),  # a bare count
        ("3 1-1", 1),  # its line was cut back: a reader steps back one
        ("6 1-1", 4),  # one past the end
    ],
)
def test_prune_removes_only_lines_that_a_poll_would_not_show(mailbox: Mailbox, text: str, kept_from: int) -> None:
    all_lines = lines(5)
    mailbox.lay(all_lines)
    mailbox.cursor.write_text(text)
    expected = take_snapshot(shared_files, str(mailbox.inbox), cursor.Cursor.parse(text))
    mailbox.prune()
    assert mailbox.inbox.read_bytes() == b"\n" * kept_from + b"".join(all_lines[kept_from:])
    found = take_snapshot(shared_files, str(mailbox.inbox), cursor.Cursor.parse(text))
    assert (found.offset, found.total, found.lines) == (expected.offset, expected.total, expected.lines)


def test_an_inbox_read_by_time_is_left_alone_until_a_poll_has_counted_it(mailbox: Mailbox) -> None:
    data = mailbox.lay(lines(3))
    mailbox.cursor.write_text(OLD)
    plan = mailbox.prune()
    assert plan.skipped.startswith("its cursor is a time")
    assert (mailbox.inbox.read_bytes(), mailbox.cursor.read_text()) == (data, OLD)
    mailbox.append(line("later", message.stamp(NOW - 1)))
    assert mailbox.poll() == ["later"]
    assert mailbox.prune().pruned == 3


def test_an_inbox_that_is_a_link_is_left_alone(mailbox: Mailbox, tmp_path: Path) -> None:
    mailbox.lay(lines(3))
    mailbox.inbox.rename(tmp_path / "elsewhere")
    mailbox.inbox.symlink_to(tmp_path / "elsewhere")
    with pytest.raises(FolderError, match="it is a symbolic link"):
        mailbox.prune()
    assert mailbox.inbox.is_symlink()


@pytest.mark.slow
@settings(deadline=None, max_examples=100)
@given(
    choices=st.lists(st.sampled_from([line("old"), line("now", message.stamp(NOW)), b"\n", b"junk\n"]), max_size=14),
    count=st.integers(0, 14),
    block=st.sampled_from([1, 7, 1 << 20]),
    worth=st.sampled_from([0, plain_lines.WORTH_BYTES]),
    tail=st.sampled_from([b"", b"torn"]),
)
def test_counts_and_hashes_are_right_for_every_cursor_that_there_may_be(
    tmp_path_factory: pytest.TempPathFactory, choices: list[bytes], count: int, block: int, worth: int, tail: bytes
) -> None:
    """The cursor itself, and the ones that a poll in flight may still write: all from it up to the end."""
    mailbox = Mailbox(World(tmp_path_factory.mktemp("prune")))
    count = min(count, len(choices))
    mailbox.lay(choices[:count], choices[count:], tail)
    text = mailbox.cursor.read_text()
    later = [cursor.written_form(n, choices[n - 1][:-1]).decode() for n in range(max(count, 1), len(choices) + 1)]
    path = str(mailbox.inbox)
    before = [take_snapshot(shared_files, path, cursor.Cursor.parse(one)) for one in (text, *later)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(blocks, "BLOCK_BYTES", block)
        patch.setattr(plain_lines, "WORTH_BYTES", worth)
        plan = mailbox.prune()
    after = [take_snapshot(shared_files, path, cursor.Cursor.parse(one)) for one in (text, *later)]
    facts = [(one.offset, one.total, one.lines, one.cut_back, one.last) for one in before]
    assert [(one.offset, one.total, one.lines, one.cut_back, one.last) for one in after] == facts
    data = mailbox.inbox.read_bytes()
    assert data.endswith(tail)
    assert len(data) == len(b"".join(choices) + tail) - plan.freed
    kept = [one for one in choices if one.strip() and one != line("old")]
    assert [one + b"\n" for one in data.split(b"\n") if one + b"\n" in kept] == kept


def test_a_recent_message_after_many_old_ones_stays_whole(mailbox: Mailbox) -> None:
    recent = lines(2, "recent", message.stamp(NOW))
    mailbox.lay([*lines(300), *recent])
    mailbox.prune()
    assert mailbox.inbox.read_bytes() == b"\n" * 300 + b"".join(recent)


# Where a prune may not be


@pytest.mark.never_rerun
@pytest.mark.parametrize(
    ("mounts", "machine", "why"),
    [
        (NFS, MACHINE, "locked by nfs4 filer.example:/home"),
        (OVERLAY, MACHINE, f"locked by none@{MACHINE}"),
        (OVERLAY, None, "this hub has no machine id"),
    ],
)
def test_only_a_local_lock_manager_lets_an_inbox_be_replaced(
    world: World, mounts: str, machine: str | None, why: str
) -> None:
    mailbox = Mailbox(world)
    data = mailbox.lay(lines(3))
    world.mountinfo.write_text(mounts)
    client = world.client("a", now=NOW, box=world.box(machine=machine))
    for work in (pruning.survey, pruning.prune):
        with pytest.raises(FolderError) as refused:
            work(client, "a-vm")
        assert str(refused.value).startswith("FAILED: ")
        assert why in str(refused.value)
        assert str(refused.value).endswith("; nothing was pruned")
    assert mailbox.inbox.read_bytes() == data
    assert mailbox.names() == ["a-vm.jsonl"]
    assert not Path(world.folder.manager_record).exists()


def test_a_folder_whose_record_names_another_manager_is_refused(mailbox: Mailbox) -> None:
    data = mailbox.lay(lines(3))
    Path(mailbox.world.folder.manager_record).write_text("local other\nother\n")
    with pytest.raises(FolderError, match="written by machine other"):
        mailbox.prune()
    assert mailbox.inbox.read_bytes() == data


@pytest.mark.never_rerun
def test_held_inbox_lock_is_reported_after_the_timeout(mailbox: Mailbox) -> None:
    data = mailbox.lay(lines(3))
    mailbox.client.settings = Settings(inbox_lock_wait_s=0.05, inbox_read_wait_s=5)
    with open(mailbox.world.folder.inbox_lock("a-vm"), "w+") as lock:
        fcntl.flock(lock, fcntl.LOCK_SH)
        with pytest.raises(InboxBusy, match="being written — nothing was pruned") as busy:
            mailbox.prune()
        assert busy.value.exit_status == 75
        fcntl.flock(lock, fcntl.LOCK_EX)
        mailbox.client.settings = Settings(inbox_read_wait_s=0.05)
        with pytest.raises(InboxBusy):
            pruning.survey(mailbox.client, "a-vm")
    assert mailbox.inbox.read_bytes() == data
    assert mailbox.names() == ["a-vm.jsonl", "a-vm.lock"]


# Failures


class FailingError(OSError):
    """The disk's answer."""

    def __init__(self, code: int) -> None:
        super().__init__(code, os.strerror(code))


def failing(work: Callable[..., Any], calls_before: int, code: int = errno.EIO) -> Callable[..., Any]:
    """A system call that fails once, after it has worked so often."""
    left = [calls_before]

    def call(*args: Any, **more: Any) -> Any:
        left[0] -= 1
        if left[0] == -1:
            raise FailingError(code)
        return work(*args, **more)

    return call


@pytest.mark.parametrize(
    ("name", "calls_before", "code"),
    [
        ("write", 0, errno.ENOSPC),
        ("write", 1, errno.ENOSPC),  # under the lock, what was filed meanwhile
        ("fsync", 0, errno.EIO),
        ("fsync", 1, errno.EIO),  # under the lock
        ("fsync", 2, errno.EIO),  # the folder's, after the rename
        ("link", 0, errno.EPERM),
        ("rename", 0, errno.EIO),
    ],
)
def test_a_disk_that_is_full_or_fails_leaves_the_inbox_as_it_was_and_no_temp_file(
    mailbox: Mailbox, monkeypatch: pytest.MonkeyPatch, name: str, calls_before: int, code: int
) -> None:
    data = mailbox.lay(lines(3), lines(1, "new"), b"torn, so that something is left to copy under the lock")
    mailbox.client.writer_gate.manager()  # the record is there by now
    inode = mailbox.inbox.stat().st_ino
    with monkeypatch.context() as patch:
        patch.setattr(os, name, failing(getattr(os, name), calls_before, code))
        with pytest.raises(FolderError) as failed:
            mailbox.prune()
    why = os.strerror(code)
    assert str(failed.value) == f"FAILED: the inbox of @a-vm could not be pruned ({why}); it is unchanged"
    assert (mailbox.inbox.read_bytes(), mailbox.inbox.stat().st_ino) == (data, inode)
    assert mailbox.names() == ["a-vm.jsonl", "a-vm.lock"]
    mailbox.append(line("later"))
    assert mailbox.poll() == ["new0", "later"]
    assert mailbox.prune().done


def test_an_interrupt_removes_the_temp_file(mailbox: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    data = mailbox.lay(lines(3))

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(pruning, "sync_folder", interrupted)
        with pytest.raises(KeyboardInterrupt):
            mailbox.prune()
    assert mailbox.inbox.read_bytes() == data
    assert mailbox.names() == ["a-vm.jsonl", "a-vm.lock"]


@pytest.mark.never_rerun
def test_temp_files_of_killed_prunes_are_removed_and_those_of_running_ones_kept(mailbox: Mailbox) -> None:
    mailbox.lay(lines(1))
    inbox = mailbox.inbox
    for name in ("a-vm.jsonl.prune.1.2", "a-vm.jsonl.prune.1.2.old", "a-vm.jsonl.prune.3.4"):
        (inbox.parent / name).write_bytes(b"x")
    others = ["a-vm.jsonl.prune.1.2.jsonl", "a-vm.jsonl.prune.1.2.lock", "a-vm.jsonl.prune.x.2", "b-vm.jsonl.prune.1.2"]
    for name in others:
        (inbox.parent / name).write_bytes(b"x")
    with open(inbox.parent / "a-vm.jsonl.prune.3.4") as living:
        fcntl.flock(living, fcntl.LOCK_EX)
        assert not mailbox.prune().done
    assert mailbox.names() == sorted(["a-vm.jsonl", "a-vm.lock", "a-vm.jsonl.prune.3.4", *others])


def before_the_lock(monkeypatch: pytest.MonkeyPatch, meanwhile: Callable[[], object]) -> None:
    """Have something happen once after a prune has written its temp file and before it takes the inbox's lock."""
    locked = pruning._locked

    def hooked(client: Client, handle: str, inbox_fd: int | None = None) -> Any:
        monkeypatch.setattr(pruning, "_locked", locked)
        meanwhile()
        return locked(client, handle, inbox_fd)

    monkeypatch.setattr(pruning, "_locked", hooked)


@pytest.mark.never_rerun
def test_a_line_filed_between_the_copy_and_the_lock_is_in_the_new_inbox(
    mailbox: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown = lines(3)
    mailbox.lay(shown, lines(1, "new"), b"torn")
    before_the_lock(monkeypatch, lambda: mailbox.append(line("meanwhile")))
    assert mailbox.prune().done
    assert mailbox.inbox.read_bytes() == b"\n\n" + shown[2] + line("new0") + line("meanwhile")
    assert mailbox.poll() == ["new0", "meanwhile"]


def test_a_poll_that_spans_the_rename_loses_and_repeats_nothing(
    mailbox: Mailbox,
) -> None:
    mailbox.lay(lines(4), lines(3, "new"))
    seen = reader.look_at(mailbox.client, "a-vm", mailbox.world.notes.append)
    assert mailbox.prune().pruned == 3
    mailbox.append(line("after"))
    assert texts(seen.lines) == ["new0", "new1", "new2"]
    reader.advance(mailbox.client, "a-vm", seen)
    assert mailbox.poll() == ["after"]
    assert mailbox.poll() == []
    assert mailbox.prune().pruned == 4
    assert mailbox.poll() == []


def test_a_slower_poll_that_sets_the_cursor_back_shows_again_only_what_another_poll_showed(mailbox: Mailbox) -> None:
    """As other clients may: ours leaves a cursor alone that went further."""
    mailbox.lay(lines(2), lines(3, "new"))
    slow = reader.look_at(mailbox.client, "a-vm", mailbox.world.notes.append)
    mailbox.append(line("late"))
    assert mailbox.poll() == ["new0", "new1", "new2", "late"]
    mailbox.append(line("unread"))
    assert mailbox.prune().pruned == 5
    mailbox.cursor.write_bytes(cursor.written_form(slow.total, slow.last))
    assert mailbox.poll() == ["late", "unread"]
    assert mailbox.poll() == []


@pytest.mark.never_rerun
def test_a_cursor_rewound_before_the_lock_causes_a_new_plan(mailbox: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    shown = lines(4)
    mailbox.lay(shown)
    before_the_lock(monkeypatch, lambda: mailbox.cursor.write_bytes(cursor.written_form(2, shown[1][:-1])))
    assert mailbox.prune().pruned == 1
    assert mailbox.inbox.read_bytes() == b"\n" + b"".join(shown[1:])
    assert mailbox.names() == ["a-vm.jsonl", "a-vm.lock"]


def test_two_concurrent_prunes_have_the_result_of_one(mailbox: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    shown = lines(4)
    mailbox.lay(shown, lines(1, "new"))
    plans: list[pruning.Plan] = []
    before_the_lock(monkeypatch, lambda: plans.append(mailbox.prune()))
    plans.append(mailbox.prune())
    assert [plan.done for plan in plans] == [True, False]
    assert mailbox.inbox.read_bytes() == b"\n" * 3 + shown[3] + line("new0")
    assert mailbox.names() == ["a-vm.jsonl", "a-vm.lock"]


def test_prune_removes_the_offset_hint_and_a_stale_hint_is_harmless(mailbox: Mailbox) -> None:
    mailbox.lay([], [line("x" * 900 + str(n)) for n in range(100)])
    assert len(mailbox.poll()) == 100
    hint = Path(cursor.hint_path(mailbox.world.folder, "a-vm"))
    old = hint.read_bytes()
    assert mailbox.prune().pruned == 99
    assert not hint.exists()
    hint.write_bytes(old)
    mailbox.append(line("new"))
    assert mailbox.poll() == ["new"]


def test_progress_is_shown_on_one_terminal_line(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal, other = pty.openpty()
    clock = Clock(0.0)
    with os.fdopen(other, "w") as stderr:
        monkeypatch.setattr(sys, "stderr", stderr)
        progress = prune.ProgressLine(clock)
        progress("a-vm", 1, 100)  # too early to be worth a line
        clock.now = 1.0
        progress("a-vm", 50, 100)
        progress("a-vm", 51, 100)  # too soon after the one before
        clock.now = 2.0
        progress("a-vm", 9, 10)
        progress.clear()
        progress.clear()
    written = b"\r@a-vm: 50% of 100 bytes\r@a-vm: 90% of 10 bytes \r" + b" " * 22 + b"\r"
    seen = b""
    with suppress(OSError):  # EIO ends a terminal whose other side is closed
        while part := os.read(terminal, 1000):  # which hands over what it has, not all of it at once
            seen += part
    assert seen == written
    os.close(terminal)


def test_no_progress_is_shown_without_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    stderr = io.StringIO()
    monkeypatch.setattr(sys, "stderr", stderr)
    clock = Clock(0.0)
    progress = prune.ProgressLine(clock)
    clock.now = 9.0
    progress("a-vm", 1, 2)
    progress.clear()
    assert stderr.getvalue() == ""


def test_a_prune_of_many_blocks_reports_progress(mailbox: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    shown = [line("x" * 500, ts) for ts in (OLD, message.stamp(NOW)) for _ in range(20)]
    mailbox.lay(shown, shown)
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 1000)
    told: list[tuple[str, int, int]] = []
    pruning.prune(mailbox.client, "a-vm", lambda *one: told.append(one))
    assert len(told) > 30
    total = sum(map(len, shown)) * 2
    assert all(handle == "a-vm" and 0 < done <= total == all_ for handle, done, all_ in told)


def test_a_large_inbox_is_synced_in_parts(mailbox: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    unread = lines(40, "x" * 500)
    mailbox.lay(lines(2), unread)
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 1000)
    monkeypatch.setattr(pruning, "SYNC_EVERY_BYTES", 5000)
    synced: list[int] = []
    fdatasync = os.fdatasync

    def counted(fd: int) -> None:
        synced.append(os.fstat(fd).st_size)
        fdatasync(fd)

    monkeypatch.setattr(os, "fdatasync", counted)
    assert mailbox.prune().done
    steps = [after - before for before, after in itertools.pairwise(synced)]
    assert len(synced) >= 3
    assert max(steps) < 5000 + 2000
