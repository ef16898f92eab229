"""The queue for the registry lock: for processes of one machine, and no condition for the lock itself."""

from __future__ import annotations

import fcntl
import multiprocessing
import os
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from support.paths import SUPPORT
from support.system import running
from support.world import World

from sotbus.errors import RegistryLockFailed
from sotbus.folder.registry import lock as registry_lock
from sotbus.folder.registry.lock import RegistryLock

pytestmark = [
    pytest.mark.never_rerun,
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]

FORK = multiprocessing.get_context("fork")
FOREIGN = SUPPORT / "foreign_comm.sh"


@pytest.fixture
def lock(world: World) -> RegistryLock:
    world.folder.ensure()
    return RegistryLock(world.folder, world.box(), 0.01)


@contextmanager
def head_of_queue(lock: RegistryLock) -> Iterator[None]:
    """Somebody is at the head of the queue and does not take the lock."""
    fd = os.open(lock.folder.root, os.O_RDONLY)
    fcntl.flock(fd, fcntl.LOCK_EX)
    try:
        yield
    finally:
        os.close(fd)


@pytest.mark.quick
def test_queued_joins_may_wait_longer_than_the_holder_timeout(world: World) -> None:
    names = [f"p{number}" for number in range(12)]
    with ThreadPoolExecutor(len(names)) as pool:
        done = pool.map(lambda name: world.sotbus(name, "join", env={"SOT_LOCK_WAIT_SECS": "0"}), names)
    assert [(result.returncode, result.stderr) for result in done] == [(0, "")] * len(names)
    assert len(world.client("p0").registry.agents()) == len(names)


def test_a_program_outside_the_queue_still_gets_the_lock(world: World, lock: RegistryLock) -> None:
    def work() -> None:
        while True:
            lock.hold(60).release()

    join = [str(FOREIGN), "join", "far", str(world.project("far"))]
    with running(*(FORK.Process(target=work) for _ in range(4))):
        joined = subprocess.run(join, env=world.environ(), capture_output=True, check=False)
    assert joined.returncode == 0, joined.stderr


def test_a_waiter_that_is_killed_leaves_nothing_and_keeps_nobody_waiting(lock: RegistryLock) -> None:
    def wait() -> None:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.setitimer(signal.ITIMER_REAL, 0.05)
        lock.hold(3600)

    before = set(os.listdir(lock.folder.root))
    with head_of_queue(lock):
        process = FORK.Process(target=wait)
        process.start()
        process.join()
        assert process.exitcode == -signal.SIGALRM
    assert set(os.listdir(lock.folder.root)) == before
    lock.hold(0).release()


def test_a_stopped_queue_head_does_not_block_a_free_lock(lock: RegistryLock, monkeypatch: pytest.MonkeyPatch) -> None:
    with head_of_queue(lock):
        lock.hold(0).release()
        lock.hold(0.01).release()
        monkeypatch.setattr(registry_lock, "STALLED_S", 0.05)
        lock.hold(3600).release()


def test_an_interrupt_in_the_queue_leaves_it(lock: RegistryLock) -> None:
    before = signal.signal(signal.SIGALRM, signal.default_int_handler)
    try:
        with head_of_queue(lock):
            signal.setitimer(signal.ITIMER_REAL, 0.05)
            with pytest.raises(KeyboardInterrupt):
                lock.hold(3600)
    finally:
        signal.signal(signal.SIGALRM, before)
    lock.hold(0).release()


def test_waiting_for_a_held_lock_ends_at_the_timeout(lock: RegistryLock) -> None:
    with lock.hold(0), FORK.Pool(1) as pool:
        text = pool.apply(failure_of, (lock,))
    assert "it is running" in text


def failure_of(lock: RegistryLock) -> str:
    with pytest.raises(RegistryLockFailed) as caught:
        lock.hold(0.1)
    return str(caught.value)


@pytest.mark.parametrize("mount", ["nfs4 srv:/home rw,vers=4.2,local_lock=none", "virtiofs home rw"])
def test_a_folder_shared_with_other_machines_has_no_queue(
    mount: str, world: World, lock: RegistryLock, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.mountinfo.write_text(f"21 1 0:34 / / rw - {mount}\n")
    monkeypatch.setattr(registry_lock, "wait_for_head", None)
    lock.hold(0).release()
