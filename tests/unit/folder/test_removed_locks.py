"""Lock files that a cleaner removes under their holders: nobody's line is lost."""

from __future__ import annotations

import fcntl
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.world import MACHINE, World

from sotbus.api import FlockManager
from sotbus.errors import FilingFailed, InboxLockHeld
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.folder.lock.managers import acquire
from sotbus.folder.mailbox.inbox import Batch, Inbox
from sotbus.plugin.defaults import shared_files

pytestmark = pytest.mark.never_rerun

OLD, LINE = b'{"old":1}\n', b'{"new":1}\n'
LATE_S = 30.0
"""A bound that only what hangs reaches."""


@pytest.fixture(params=[f"local {MACHINE}", f"none@{MACHINE}"])
def inbox(world: World, request: pytest.FixtureRequest) -> Inbox:
    world.folder.ensure()
    world.inbox("h").write_bytes(OLD)
    return Inbox(world.folder, "h", FlockManager(request.param))


@contextmanager
def in_thread(work: Callable[[], object]) -> Iterator[list[BaseException]]:
    """Work beside the block; what it raised."""
    errors: list[BaseException] = []

    def run() -> None:
        try:
            work()
        except BaseException as error:
            errors.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield errors
    finally:
        thread.join(LATE_S)
        assert not thread.is_alive()


def test_two_writers_under_two_lock_files_exclude_each_other(inbox: Inbox) -> None:
    inside, go_on = threading.Event(), threading.Event()

    def choose(offset: int) -> list[bytes]:
        inside.set()
        assert go_on.wait(LATE_S)
        return [b'{"slow":1}\n']

    with in_thread(lambda: inbox.append(Batch(choose), 0.0)) as errors:
        assert inside.wait(LATE_S)
        os.unlink(inbox.lock_path)
        try:
            with pytest.raises(InboxLockHeld):
                inbox.append(LINE, 0.05)
        finally:
            go_on.set()
    assert errors == []
    inbox.append(LINE, 0.0)
    assert Path(inbox.path).read_bytes() == OLD + b'{"slow":1}\n' + LINE


def test_an_inbox_that_was_replaced_meanwhile_is_opened_again(inbox: Inbox) -> None:
    """As a prune does whose lock file was removed."""
    path = Path(inbox.path)
    with path.open("rb") as old:
        fcntl.flock(old, fcntl.LOCK_EX)
        with in_thread(lambda: inbox.append(LINE, LATE_S)) as errors:
            deadline = time.monotonic() + LATE_S
            while inbox.path not in open_files() and time.monotonic() < deadline:
                time.sleep(0.001)
            path.with_name("new").write_bytes(b"\n" + OLD)
            path.with_name("new").rename(path)
            fcntl.flock(old, fcntl.LOCK_UN)
    assert errors == []
    assert path.read_bytes() == b"\n" + OLD + LINE


def open_files() -> set[str]:
    """The files that this process has open for writing."""
    found = set()
    for fd in os.listdir("/proc/self/fd"):
        try:
            if os.stat(f"/proc/self/fd/{fd}", follow_symlinks=False).st_mode & 0o200:
                found.add(os.readlink(f"/proc/self/fd/{fd}"))
        except OSError:
            continue
    return found


def test_half_a_line_of_a_program_that_has_the_inbox_open_is_not_cut(world: World) -> None:
    """One that locks nothing but the lock file, such as a 0.6 client."""
    world.folder.ensure()
    world.inbox("h").write_bytes(OLD)
    inbox = Inbox(world.folder, "h", FlockManager(f"local {MACHINE}"))
    other = os.open(inbox.path, os.O_WRONLY | os.O_APPEND)
    os.write(other, b'{"half":')
    with pytest.raises(InboxLockHeld):
        inbox.append(LINE, 0.05)
    os.write(other, b"1}\n")
    inbox.append(LINE, 0.0)  # a whole line may be followed at once
    os.write(other, b"torn")
    os.close(other)
    inbox.append(LINE, 0.0)
    assert Path(inbox.path).read_bytes() == OLD + b'{"half":1}\n' + LINE + LINE


def test_a_reader_does_not_keep_a_torn_tail(inbox: Inbox) -> None:
    with Path(inbox.path).open("ab") as dead:
        dead.write(b"torn")
    with Path(inbox.path).open("rb"):
        inbox.append(LINE, 0.0)
    assert Path(inbox.path).read_bytes() == OLD + LINE


@pytest.mark.parametrize("exclusive", [True, False])
def test_a_waiter_switches_to_a_recreated_lock_file(exclusive: bool, tmp_path: Path) -> None:
    path = str(tmp_path / "a.lock")
    first = acquire(shared_files, path, exclusive=True, bound_s=0, polling=False)
    with in_thread(lambda: acquire(shared_files, path, exclusive=exclusive, bound_s=0.3, polling=False)) as errors:
        deadline = time.monotonic() + LATE_S
        while not any(thread.name == "sotbus-flock" for thread in threading.enumerate()):
            assert time.monotonic() < deadline
        os.unlink(path)
        second = acquire(shared_files, path, exclusive=True, bound_s=0, polling=False)
        first.release()
    assert [type(error) for error in errors] == [LockTimeoutError]
    second.release()
    acquire(shared_files, path, exclusive=True, bound_s=LATE_S, polling=False).release()


def test_a_repeatedly_removed_lock_file_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = str(tmp_path / "a.lock")
    real = fcntl.flock

    def removed(fd: int, operation: int) -> None:
        real(fd, operation)
        if operation != fcntl.LOCK_UN:
            os.unlink(path)

    monkeypatch.setattr(fcntl, "flock", removed)
    with pytest.raises(LockTimeoutError):
        acquire(shared_files, path, exclusive=True, bound_s=0.0, polling=False)


def test_a_repeatedly_removed_inbox_is_reported_as_a_held_lock(inbox: Inbox, monkeypatch: pytest.MonkeyPatch) -> None:
    real = fcntl.flock

    def removed(fd: int, operation: int) -> None:
        real(fd, operation)
        if operation != fcntl.LOCK_UN and os.readlink(f"/proc/self/fd/{fd}") == inbox.path:
            os.unlink(inbox.path)

    monkeypatch.setattr(fcntl, "flock", removed)
    with pytest.raises(FilingFailed):
        inbox.append(LINE, 0.05)
