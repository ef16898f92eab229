"""Tests of the inbox lock that need other processes."""

from __future__ import annotations

import multiprocessing
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support.comm.flock import waiters
from support.system import running
from support.world import until

from sotbus.folder.lock.flock import FileLock, LockTimeoutError
from sotbus.folder.lock.managers import acquire
from sotbus.plugin.defaults import shared_files

pytestmark = [
    pytest.mark.usefixtures("nothing_left_open"),
    pytest.mark.quick,
    pytest.mark.never_rerun,
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]

FORK = multiprocessing.get_context("fork")


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "a.lock")


@pytest.mark.promise("locks")
@pytest.mark.spec("S56")
def test_the_lock_excludes_other_processes_and_is_released_on_kill(path: str) -> None:
    held = FORK.Event()

    def hold() -> None:
        lock = acquire(shared_files, path, exclusive=True, bound_s=10, polling=False)
        held.set()
        signal.pause()
        lock.release()

    process = FORK.Process(target=hold)
    with running(process):
        assert held.wait(30)
        with pytest.raises(LockTimeoutError):
            acquire(shared_files, path, exclusive=False, bound_s=0, polling=True)
    process.close()
    acquire(shared_files, path, exclusive=True, bound_s=30, polling=False).release()


# ---- forks: a child shares the open files of its parent, and with them the locks (flock(2))


@contextmanager
def forked(work: Callable[[], object] = signal.pause) -> Iterator[int]:
    """A child, by fork alone, that lives as long as the block."""
    pid = os.fork()
    if pid == 0:
        try:
            work()
            os._exit(0)
        finally:
            os._exit(1)
    try:
        yield pid
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def is_free(path: str) -> bool:
    try:
        acquire(shared_files, path, exclusive=True, bound_s=0, polling=True).release()
    except LockTimeoutError:
        return False
    return True


@pytest.mark.parametrize("gives_up", [True, False])
def test_a_child_forked_while_a_lock_is_waited_for_does_not_keep_it(path: str, gives_up: bool) -> None:
    lock = acquire(shared_files, path, exclusive=True, bound_s=0, polling=False)
    got: list[FileLock] = []

    def wait() -> None:
        try:
            got.append(acquire(shared_files, path, exclusive=True, bound_s=0.02 if gives_up else 30, polling=False))
        except LockTimeoutError:
            return

    waiting = threading.Thread(target=wait)
    waiting.start()
    until(waiters)
    if gives_up:
        waiting.join()
    with forked():
        lock.release()
        waiting.join()
        for thread in waiters():
            thread.join(30)
        for one in got:
            one.release()
        assert len(got) == (not gives_up)
        assert is_free(path)


def test_a_killed_holder_releases_the_lock_although_its_child_lives(path: str) -> None:
    receiver, sender = os.pipe()

    def hold() -> None:
        acquire(shared_files, path, exclusive=True, bound_s=0, polling=False)
        with forked() as child:
            os.write(sender, f"{child}\n".encode())
            signal.pause()

    with forked(hold):
        child = int(os.read(receiver, 100))
        assert not is_free(path)
    os.close(receiver)
    os.close(sender)
    try:
        os.kill(child, 0)
        acquire(shared_files, path, exclusive=True, bound_s=10, polling=False).release()
    finally:
        os.kill(child, signal.SIGKILL)


def test_a_forked_child_that_leaves_the_block_does_not_unlock_for_its_parent(path: str) -> None:
    with acquire(shared_files, path, exclusive=True, bound_s=0, polling=False) as lock:
        pid = os.fork()
        if pid == 0:
            other = os.open("/dev/null", os.O_RDONLY)  # has the lock's number now
            lock.release()
            try:
                os.fstat(other)
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(pid, 0)[1] == 0
        assert not is_free(path)


def test_a_forked_child_does_not_rely_on_its_parents_waiter_thread(path: str) -> None:
    """It has none of its parent's threads."""
    lock = acquire(shared_files, path, exclusive=True, bound_s=0, polling=False)
    with pytest.raises(LockTimeoutError):
        acquire(shared_files, path, exclusive=True, bound_s=0.01, polling=False)

    def wait() -> None:
        acquire(shared_files, path, exclusive=True, bound_s=30, polling=False).release()

    process = FORK.Process(target=wait)
    with running(process):
        lock.release()
        process.join(30)
        assert process.exitcode == 0
    process.close()


def test_a_program_that_inherits_all_descriptors_does_not_hold_the_lock(path: str) -> None:
    lock = acquire(shared_files, path, exclusive=True, bound_s=0, polling=False)
    with subprocess.Popen(["sleep", "60"], close_fds=False) as program:
        try:
            os.close(lock.fd)  # as a kill does
            assert is_free(path)
            lock.release()
        finally:
            program.kill()
