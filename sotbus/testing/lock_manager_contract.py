"""Contract tests for a lock manager, with real processes and threads."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from fcntl import F_GETFL, fcntl
from itertools import pairwise
from pathlib import Path

import pytest

from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.protocols import LockManager
from sotbus.testing.forks import Fork, JsonChannel
from sotbus.testing.other_box import pose_as_another_box

LONG_S = 30.0
"""A lock timeout, in seconds, that only a faulty lock manager reaches."""

ROUNDS = 25
"""Minimum number of times that each of two competing threads or processes takes the lock in a test.

Both keep going until both have reached this number.
"""

INSIDE_S = 0.001
"""Seconds for which each competing thread or process holds the lock in a test.

This is far longer than acquiring the lock takes, so with a broken lock their holding times overlap.
"""

TRIES, TRY_EVERY_S = 20, 0.01
"""Number of attempts, and seconds between them, to check that a lock stays free."""

MACHINE_ID = re.compile("[0-9a-f]{32}")

Interval = tuple[int, int]
"""The times at which a lock was acquired and released.

They are in nanoseconds of CLOCK_MONOTONIC, which all processes of a machine share.
"""


class LockManagerContract:
    """Subclass as ``class TestMine(LockManagerContract)`` and define the fixture ``manager``.

    Override ``lock_path`` to test on the manager's own kind of mount, and :meth:`manager_elsewhere` if the manager does
    not survive a fork. Increase ``late_s`` and ``dead_holder_s`` on a slow machine.
    """

    late_s = 2.0
    """Seconds by which a wait for the lock may overrun its timeout before the test fails."""

    dead_holder_s = 10.0
    """How long the lock of a killed holder may remain held, in seconds."""

    lease_s = 0.0
    """The length of the manager's lease, in seconds. The suite finds it, unless a killed holder's lock ends sooner."""

    @pytest.fixture
    def manager(self) -> LockManager:
        """The lock manager under test."""
        pytest.fail(f"{type(self).__name__} must define the fixture `manager`: the lock manager to test")

    @pytest.fixture
    def lock_path(self, tmp_path: Path) -> str:
        """The path of a lock file that does not exist yet, in an existing folder."""
        return str(tmp_path / "contract.lock")

    @pytest.fixture
    def other_lock_path(self, lock_path: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
        """The path of ``lock_path`` on a box that mounts its folder elsewhere; by default, one through a symlink.

        A symlink does not expose a key that is made of the resolved path or the inode number. To test for those, return
        a path on a second mount or, if the locks are on a server, the same last two parts under another folder.
        """
        link = tmp_path_factory.mktemp("other-box") / "mount"
        link.symlink_to("/")
        yield f"{link}{os.path.abspath(lock_path)}"
        link.unlink()

    def manager_elsewhere(self, manager: LockManager) -> LockManager:
        """Return the lock manager that a second process should use; by default, ``manager`` itself.

        This is called in a forked child of the test process, which may pose as another box. Return a new manager if
        its constructor reads anything about the box, such as the host name.
        """
        return manager

    # Attributes

    def test_it_has_the_members_of_a_lock_manager(self, manager: LockManager) -> None:
        assert isinstance(manager, LockManager)

    def test_its_identity_is_one_line_of_text(self, manager: LockManager) -> None:
        identity = manager.identity
        assert isinstance(identity, str)
        assert identity.splitlines() == [identity]
        assert identity.strip() == identity

    def test_its_identity_is_the_same_each_time_and_in_every_process(self, manager: LockManager) -> None:
        with Fork(lambda line: line.send(self.manager_elsewhere(manager).identity)) as other:
            assert manager.identity == manager.identity == other.receive()

    def test_it_says_of_fresh_reads_and_of_fencing_yes_or_no(self, manager: LockManager) -> None:
        assert isinstance(manager.proves_fresh_read, bool)
        assert isinstance(manager.fences_data, bool)

    def test_it_fences_an_open_file_under_a_hold_and_lets_it_go_when_the_file_is_closed(
        self, manager: LockManager, lock_path: str
    ) -> None:
        answers = []
        for _ in range(2):
            with manager.hold(lock_path, True, 0.0):
                fd = os.open(lock_path + ".data", os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)
                try:
                    answers.append(manager.fence(fd, 0.0))
                    os.write(fd, b"line\n")
                    os.fsync(fd)
                finally:
                    os.close(fd)
        assert answers in ([True, True], [False, False])
        with open(lock_path + ".data", "rb") as file:
            assert file.read() == b"line\nline\n"

    def test_its_module_imports_no_trio(self, manager: LockManager) -> None:
        module = type(manager).__module__
        code = f"import sys, {module}; print('trio' in sys.modules)"
        environ = os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        done = subprocess.run([sys.executable, "-c", code], env=environ, capture_output=True, text=True, check=False)
        assert (done.stdout, done.stderr) == ("False\n", "")

    # The lock file

    def test_the_lock_file_is_made_where_it_is_not_there(self, manager: LockManager, lock_path: str) -> None:
        with manager.hold(lock_path, True, 0.0):
            assert os.path.isfile(lock_path)

    def test_the_lock_file_is_never_removed_or_replaced(self, manager: LockManager, lock_path: str) -> None:
        with manager.hold(lock_path, True, 0.0):
            first = os.stat(lock_path)
        for exclusive in (True, False):
            with manager.hold(lock_path, exclusive, 0.0):
                pass
            assert os.path.samestat(os.stat(lock_path), first)

    @pytest.mark.parametrize("exclusive", [True, False], ids=["exclusive", "shared"])
    def test_the_lock_file_is_opened_read_write(self, manager: LockManager, lock_path: str, exclusive: bool) -> None:
        with manager.hold(lock_path, exclusive, 0.0):
            modes = [fcntl(fd, F_GETFL) & os.O_ACCMODE for fd in _open_descriptors(lock_path)]
        assert modes, "no descriptor of the lock file is open while the lock is held"
        assert set(modes) == {os.O_RDWR}

    def test_a_lock_file_whose_folder_is_not_there_is_an_oserror(self, manager: LockManager, lock_path: str) -> None:
        nowhere = os.path.join(os.path.dirname(lock_path), "no-such-folder", "contract.lock")
        with pytest.raises(OSError):
            _is_free(manager, nowhere, True)

    # Mutual exclusion

    @pytest.mark.parametrize(
        ("theirs", "ours", "free"),
        [(True, True, False), (True, False, False), (False, True, False), (False, False, True)],
        ids=["writer-writer", "writer-reader", "reader-writer", "reader-reader"],
    )
    def test_only_readers_hold_the_lock_together(
        self, manager: LockManager, lock_path: str, theirs: bool, ours: bool, free: bool
    ) -> None:
        with self._held(manager, lock_path, theirs):
            assert _is_free(manager, lock_path, ours) is free

    def test_the_lock_of_another_file_is_another_lock(self, manager: LockManager, lock_path: str) -> None:
        with self._held(manager, lock_path, True):
            assert _is_free(manager, f"{lock_path}.other", True)

    def test_a_reader_that_leaves_does_not_release_another_reader(self, manager: LockManager, lock_path: str) -> None:
        def work(line: JsonChannel) -> None:
            own = self.manager_elsewhere(manager)
            with own.hold(lock_path, False, LONG_S):
                line.send(_is_free(own, lock_path, False))
                line.receive(4 * LONG_S)

        rule = "each shared hold must count separately, even within one process"
        with Fork(work) as readers:
            assert readers.receive() is True, rule
            assert not _is_free(manager, lock_path, True), rule

    def test_a_waiter_that_gives_up_does_not_release_the_holder(self, manager: LockManager, lock_path: str) -> None:
        with self._held(manager, lock_path, True):
            assert not _is_free(manager, lock_path, True)
            assert not _is_free(manager, lock_path, True), "a hold that timed out must not release another's lock"

    @pytest.mark.parametrize("exclusive", [True, False], ids=["exclusive", "shared"])
    def test_a_living_holder_keeps_the_lock(self, manager: LockManager, lock_path: str, exclusive: bool) -> None:
        with self._held(manager, lock_path, exclusive) as other:
            began = time.monotonic()
            other.kill()
            assert _is_free(manager, lock_path, True, self.dead_holder_s), "the lock must end with its process"
            lease_s = max(self.lease_s, time.monotonic() - began)
        with self._held(manager, lock_path, exclusive):
            is_lost = _is_free(manager, lock_path, True, 2 * lease_s)
        assert not is_lost, "the lock was lost while its holder lived; renew its lease until the block ends"

    def test_it_is_the_same_lock_under_another_mount_point(
        self, manager: LockManager, lock_path: str, other_lock_path: str
    ) -> None:
        with self._held(manager, lock_path, True):
            assert not _is_free(manager, other_lock_path, True), (
                f"{other_lock_path} must have the lock of {lock_path}; make the key of the path's last two parts"
            )

    def test_it_excludes_another_box_with_the_same_identity(self, manager: LockManager, lock_path: str) -> None:
        def work(line: JsonChannel) -> None:
            pose_as_another_box()
            own = self.manager_elsewhere(manager)
            line.receive()
            line.send([own.identity, _is_free(own, lock_path, True)])

        if _is_for_one_box(manager, lock_path):
            return
        with Fork(work) as other, manager.hold(lock_path, True, LONG_S):
            other.send("ask")
            answer = other.receive()
        if isinstance(answer, dict):
            pytest.skip(f"needs a manager that works with a false host name and st_dev: {answer['raised']}")
        assert answer != [manager.identity, True], (
            "two boxes held the lock at once; its key must not depend on the host name or on st_dev. "
            "If it is meant for one box, put the machine ID into its identity"
        )

    def test_two_processes_never_hold_it_at_once(self, manager: LockManager, lock_path: str) -> None:
        def work(line: JsonChannel) -> None:
            holds = _holds(self.manager_elsewhere(manager), lock_path)
            line.send("ready")
            line.receive()
            intervals = [next(holds) for _ in range(ROUNDS)]
            line.send("enough")
            while not line.has_more():
                intervals.append(next(holds))
            line.send(intervals)

        with Fork(work) as one, Fork(work) as other:
            both = (one, other)
            for word, answer in (("ready", "go"), ("enough", "stop")):
                for process in both:
                    assert process.receive(2 * LONG_S) == word
                for process in both:
                    process.send(answer)
            _assert_no_overlap([process.receive(2 * LONG_S) for process in both])

    def test_two_threads_never_hold_it_at_once(self, manager: LockManager, lock_path: str) -> None:
        intervals: list[list[Interval]] = [[], []]
        deadline = time.monotonic() + 2 * LONG_S

        def work(own: list[Interval]) -> None:
            holds = _holds(manager, lock_path)
            while min(map(len, intervals)) < ROUNDS and time.monotonic() < deadline:
                own.append(next(holds))

        threads = [threading.Thread(target=work, args=(own,), daemon=True) for own in intervals]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(4 * LONG_S)
        _assert_no_overlap(intervals)

    # Timeouts

    def test_a_free_lock_is_taken_with_a_bound_of_nothing(self, manager: LockManager, lock_path: str) -> None:
        assert _is_free(manager, lock_path, True)
        assert _is_free(manager, lock_path, False)

    @pytest.mark.parametrize("bound_s", [0.0, 0.3])
    @pytest.mark.parametrize("exclusive", [True, False], ids=["exclusive", "shared"])
    def test_a_held_lock_is_waited_for_to_the_bound(
        self, manager: LockManager, lock_path: str, exclusive: bool, bound_s: float
    ) -> None:
        with self._held(manager, lock_path, True):
            began = time.monotonic()
            assert not _is_free(manager, lock_path, exclusive, bound_s)
            took = time.monotonic() - began
        assert bound_s - 0.01 <= took <= bound_s + self.late_s

    def test_a_lock_that_is_released_in_time_is_got(self, manager: LockManager, lock_path: str) -> None:
        def work(line: JsonChannel) -> None:
            line.receive()
            line.send("asking")
            with self.manager_elsewhere(manager).hold(lock_path, True, LONG_S):
                line.send("got it")

        with Fork(work) as other:
            with manager.hold(lock_path, True, 0.0):
                other.send("ask")
                assert other.receive() == "asking"
                other.until_asleep()
            assert other.receive() == "got it"

    # Release

    def test_it_is_released_when_its_block_ends(self, manager: LockManager, lock_path: str) -> None:
        with self._held(manager, lock_path, True) as other:
            other.send("release")
            assert other.receive() == "released"
            assert _is_free(manager, lock_path, True)

    def test_it_is_released_when_its_block_raises(self, manager: LockManager, lock_path: str) -> None:
        def work(line: JsonChannel) -> None:
            line.send(_is_free(self.manager_elsewhere(manager), lock_path, True))

        with pytest.raises(ZeroDivisionError), manager.hold(lock_path, True, 0.0):
            raise ZeroDivisionError
        with Fork(work) as other:
            assert other.receive() is True

    def test_it_dies_with_a_holder_that_is_killed(self, manager: LockManager, lock_path: str) -> None:
        with self._held(manager, lock_path, True) as other:
            other.kill()
            assert _is_free(manager, lock_path, True, self.dead_holder_s)

    def test_a_waiter_that_is_killed_leaves_nothing_locked(self, manager: LockManager, lock_path: str) -> None:
        def work(line: JsonChannel) -> None:
            line.send("asking")
            with self.manager_elsewhere(manager).hold(lock_path, True, LONG_S):
                line.receive()

        with self._held(manager, lock_path, True) as holder, Fork(work) as waiter:
            assert waiter.receive() == "asking"
            waiter.until_asleep()
            waiter.kill()
            holder.send("release")
            assert holder.receive() == "released"
            assert _is_free(manager, lock_path, True, self.dead_holder_s)

    def test_an_exception_while_waiting_leaves_nothing_locked(self, manager: LockManager, lock_path: str) -> None:
        def work(line: JsonChannel) -> None:
            own = self.manager_elsewhere(manager)
            line.send("asking")
            try:
                with own.hold(lock_path, True, LONG_S):
                    line.send("got it")
            except KeyboardInterrupt:
                line.send("interrupted")
            line.receive()

        with self._held(manager, lock_path, True) as holder, Fork(work) as waiter:
            assert waiter.receive() == "asking"
            waiter.until_asleep()
            waiter.interrupt()
            assert waiter.receive() == "interrupted"
            holder.send("release")
            assert holder.receive() == "released"
            for _ in range(TRIES):  # a leaked background wait might acquire the lock only now
                assert _is_free(manager, lock_path, True, self.late_s)
                time.sleep(TRY_EVERY_S)

    @contextmanager
    def _held(self, manager: LockManager, path: str, exclusive: bool) -> Iterator[Fork]:
        """Start a child process that holds the lock.

        When the child is sent any value, it releases the lock, replies "released" and stays alive.
        """

        def work(line: JsonChannel) -> None:
            with self.manager_elsewhere(manager).hold(path, exclusive, LONG_S):
                line.send("held")
                line.receive(4 * max(LONG_S, self.dead_holder_s, self.lease_s))
            line.send("released")
            line.receive(4 * LONG_S)

        with Fork(work) as other:
            assert other.receive() == "held"
            yield other


def _is_free(manager: LockManager, path: str, exclusive: bool, bound_s: float = 0.0) -> bool:
    """Return whether the lock can be acquired within ``bound_s`` seconds. It is released at once."""
    try:
        with manager.hold(path, exclusive, bound_s):
            return True
    except LockTimeoutError:
        return False


def _is_for_one_box(manager: LockManager, path: str) -> bool:
    """Return whether a manager's identity names a machine, or its lock cannot be lost, as one over a network can."""
    if MACHINE_ID.search(manager.identity):
        return True
    with manager.hold(path, True, LONG_S), open(f"{path}.data", "ab+") as file:
        return manager.fences_data and not manager.fence(file.fileno(), LONG_S)


def _holds(manager: LockManager, path: str) -> Iterator[Interval]:
    """Acquire and release the lock repeatedly, yielding the interval of each hold."""
    while True:
        with manager.hold(path, True, LONG_S):
            began = time.monotonic_ns()
            time.sleep(INSIDE_S)
            ended = time.monotonic_ns()
        yield began, ended
        time.sleep(INSIDE_S)  # give a contender that polls a fair chance


def _assert_no_overlap(holders: list[list[Interval]]) -> None:
    """Assert that each contender held the lock at least ``ROUNDS`` times, and that no two holds overlap."""
    assert all(len(intervals) >= ROUNDS for intervals in holders), (
        "a holder raised an exception or never acquired the lock"
    )
    in_order = sorted(tuple(interval) for intervals in holders for interval in intervals)
    overlaps = [(earlier, later) for earlier, later in pairwise(in_order) if later[0] < earlier[1]]
    assert overlaps == []


def _open_descriptors(path: str) -> list[int]:
    """Return this process's open descriptors for a file."""
    there = os.stat(path)
    return [fd for fd in map(int, os.listdir("/dev/fd")) if _is_open_on(fd, there)]


def _is_open_on(fd: int, there: os.stat_result) -> bool:
    try:
        return os.path.samestat(os.fstat(fd), there)
    except OSError:
        return False  # the descriptor of the listing itself
