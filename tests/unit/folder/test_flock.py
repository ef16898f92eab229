"""The bounded flock(2) of an inbox: how it is opened, waited for, given up and released."""

from __future__ import annotations

import errno
import fcntl
import os
import threading
import time
from pathlib import Path

import pytest
from support.comm.flock import waiters
from support.world import until

from sotbus.folder.lock import waiter as lock_waiter
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.folder.lock.managers import acquire
from sotbus.plugin.defaults import shared_files

pytestmark = [
    pytest.mark.usefixtures("nothing_left_open"),
    pytest.mark.never_rerun,
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]


@pytest.fixture
def path(tmp_path: Path) -> str:
    return str(tmp_path / "a.lock")


class Kernel:
    """Notes the operations of each flock call; some of them fail."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **failing: int) -> None:
        self.calls: list[str] = []
        self.failing = failing
        self.real = fcntl.flock
        monkeypatch.setattr(fcntl, "flock", self._flock)

    def _flock(self, fd: int, operation: int) -> None:
        name = {fcntl.LOCK_EX: "EX", fcntl.LOCK_SH: "SH", fcntl.LOCK_UN: "UN"}[operation & ~fcntl.LOCK_NB]
        name += "_NB" if operation & fcntl.LOCK_NB else ""
        self.calls.append(name)
        if name in self.failing:
            raise OSError(self.failing[name], os.strerror(self.failing[name]))
        self.real(fd, operation)


@pytest.mark.spec("S56", "S73")
@pytest.mark.parametrize("exclusive", [True, False])
@pytest.mark.parametrize("polling", [True, False])
def test_the_lock_file_is_opened_read_write_whatever_the_lock(path: str, exclusive: bool, polling: bool) -> None:
    with acquire(shared_files, path, exclusive=exclusive, bound_s=0, polling=polling) as lock:
        assert fcntl.fcntl(lock.fd, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDWR
        assert os.path.samestat(os.fstat(lock.fd), os.stat(path))


@pytest.mark.spec("S9")
def test_the_lock_file_is_private_and_never_removed(path: str) -> None:
    old = os.umask(0)
    try:
        acquire(shared_files, path, exclusive=True, bound_s=0, polling=False).release()
    finally:
        os.umask(old)
    before = os.stat(path)
    assert before.st_mode & 0o777 == 0o600
    acquire(shared_files, path, exclusive=True, bound_s=0, polling=True).release()
    assert os.stat(path).st_ino == before.st_ino


@pytest.mark.spec("S56", "S73")
def test_readers_share_and_a_writer_excludes(path: str) -> None:
    with (
        acquire(shared_files, path, exclusive=False, bound_s=0, polling=False),
        acquire(shared_files, path, exclusive=False, bound_s=0, polling=False),
        pytest.raises(LockTimeoutError),
    ):
        acquire(shared_files, path, exclusive=True, bound_s=0, polling=True)
    with acquire(shared_files, path, exclusive=True, bound_s=0, polling=False), pytest.raises(LockTimeoutError):
        acquire(shared_files, path, exclusive=False, bound_s=0, polling=True)


@pytest.mark.spec("S58")
@pytest.mark.parametrize("polling", [True, False])
def test_a_zero_timeout_tries_once(path: str, polling: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    kernel = Kernel(monkeypatch)
    acquire(shared_files, path, exclusive=True, bound_s=0, polling=polling).release()
    assert kernel.calls == ["EX_NB", "UN"]


@pytest.mark.spec("S58")
def test_an_nfs4_lock_is_tried_every_15_to_25_ms_until_the_bound(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    now = [100.0]
    pauses: list[float] = []

    def sleep(for_s: float) -> None:
        pauses.append(for_s)
        now[0] += for_s

    with acquire(shared_files, path, exclusive=True, bound_s=0, polling=True):
        kernel = Kernel(monkeypatch)
        with monkeypatch.context() as patch:
            patch.setattr(time, "monotonic", lambda: now[0])
            patch.setattr(time, "sleep", sleep)
            with pytest.raises(LockTimeoutError):
                acquire(shared_files, path, exclusive=False, bound_s=2, polling=True)
        assert set(kernel.calls[:-1]) == {"SH_NB"}
        assert kernel.calls[-1] == "UN"
        assert len(kernel.calls) == len(pauses) + 2
    assert sum(pauses) == pytest.approx(2)
    assert all(0.015 <= pause <= 0.025 for pause in pauses[:-1])
    assert len(set(pauses)) > len(pauses) // 2, "the pauses are jittered"


@pytest.mark.spec("S58")
def test_any_other_lock_is_waited_for_in_the_kernels_queue(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    kernel = Kernel(monkeypatch)
    lock = acquire(shared_files, path, exclusive=True, bound_s=0, polling=False)
    real = threading.Event.wait

    def wait(event: threading.Event, timeout: float | None = None) -> bool:
        if waiters():  # only now is the lock let go, so that the wait is a wait
            lock.release()
        return real(event, timeout)

    monkeypatch.setattr(threading.Event, "wait", wait)
    with acquire(shared_files, path, exclusive=True, bound_s=30, polling=False):
        pass
    assert kernel.calls[:2] == ["EX_NB", "EX_NB"]
    assert sorted(kernel.calls[2:]) == ["EX", "UN", "UN"]


@pytest.mark.spec("S58")
@pytest.mark.parametrize("polling", [True, False])
def test_the_wait_ends_at_the_timeout(path: str, polling: bool) -> None:
    with acquire(shared_files, path, exclusive=True, bound_s=0, polling=False):
        start = time.monotonic()
        with pytest.raises(LockTimeoutError):
            acquire(shared_files, path, exclusive=True, bound_s=0.1, polling=polling)
        assert time.monotonic() - start >= 0.1


@pytest.mark.parametrize("polling", [True, False])
def test_an_interrupt_while_waiting_gives_the_lock_up(
    path: str, polling: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = threading.Event.wait

    def interrupt(for_s: float) -> None:
        raise KeyboardInterrupt

    def interrupt_if_bounded(event: threading.Event, timeout: float | None = None) -> bool:
        if timeout is None:  # the wait for a thread to have started
            return real(event)
        raise KeyboardInterrupt

    with acquire(shared_files, path, exclusive=True, bound_s=0, polling=False), monkeypatch.context() as patch:
        patch.setattr(time, "sleep", interrupt)
        patch.setattr(threading.Event, "wait", interrupt_if_bounded)
        with pytest.raises(KeyboardInterrupt):
            acquire(shared_files, path, exclusive=True, bound_s=30, polling=polling)
    acquire(shared_files, path, exclusive=True, bound_s=30, polling=False).release()


@pytest.mark.parametrize(("operation", "polling"), [("EX_NB", True), ("EX_NB", False), ("EX", False)])
def test_a_system_error_while_locking_propagates(
    path: str, operation: str, polling: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    with acquire(shared_files, path, exclusive=True, bound_s=0, polling=False):
        Kernel(monkeypatch, **{operation: errno.ENOLCK})
        with pytest.raises(OSError, match="No locks available"):
            acquire(shared_files, path, exclusive=True, bound_s=30, polling=polling)
        monkeypatch.undo()


def test_a_failed_unlock_still_closes_the_file(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    lock = acquire(shared_files, path, exclusive=True, bound_s=0, polling=False)
    with monkeypatch.context() as patch:
        Kernel(patch, UN=errno.EIO)
        lock.release()
    lock.release()
    acquire(shared_files, path, exclusive=True, bound_s=0, polling=False).release()


# ---- one waiter a lock file


def test_timed_out_callers_share_one_waiter_per_lock_file(path: str) -> None:
    before = len(os.listdir("/proc/self/fd"))
    with acquire(shared_files, path, exclusive=True, bound_s=0, polling=False):
        for exclusive in (True, False) * 10:
            with pytest.raises(LockTimeoutError):
                acquire(shared_files, path, exclusive=exclusive, bound_s=0.005, polling=False)
        assert len(waiters()) == 1
        assert len(os.listdir("/proc/self/fd")) == before + 2
    acquire(shared_files, path, exclusive=True, bound_s=30, polling=False).release()


def test_waiters_in_one_process_get_the_lock_in_order(path: str) -> None:
    got: list[int] = []

    def wait(number: int) -> None:
        with acquire(shared_files, path, exclusive=number % 2 == 0, bound_s=30, polling=False):
            got.append(number)

    threads = [threading.Thread(target=wait, args=(number,)) for number in range(6)]
    with acquire(shared_files, path, exclusive=True, bound_s=0, polling=False):
        for number, thread in enumerate(threads):
            thread.start()
            until(lambda number=number: in_line(path) > number)
    for thread in threads:
        thread.join(30)
    assert got == list(range(6))


def in_line(path: str) -> int:
    """How many calls of this process wait for a lock file."""
    found = os.stat(path)
    waiter = lock_waiter._waiters.get((found.st_dev, found.st_ino))
    return len(waiter.calls) if waiter is not None else 0


def test_a_call_polls_once_too_many_lock_files_have_waiters(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lock_waiter, "MAX_WAITERS", 0)
    lock = acquire(shared_files, path, exclusive=True, bound_s=0, polling=False)
    with pytest.raises(LockTimeoutError):
        acquire(shared_files, path, exclusive=True, bound_s=0.05, polling=False)
    assert not waiters()
    threading.Timer(0.02, lock.release).start()
    acquire(shared_files, path, exclusive=True, bound_s=30, polling=False).release()


def test_a_call_polls_if_no_thread_can_be_started(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def start(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with acquire(shared_files, path, exclusive=True, bound_s=0, polling=False):
        monkeypatch.setattr(threading.Thread, "start", start)
        with pytest.raises(LockTimeoutError):
            acquire(shared_files, path, exclusive=True, bound_s=0.05, polling=False)
    acquire(shared_files, path, exclusive=True, bound_s=30, polling=False).release()
    assert lock_waiter._waiters == {}
