"""The bound on a command's calls into its file system: which call is held against it, and which time is not."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from support import fork_server
from support.world import Clock, until

from sotbus.cli.watchdog import SAMPLE_S, BlockedCall

pytestmark = pytest.mark.quick

SOON_S = 5.0


class Watched:
    """A thread that does ``work`` again and again, and its call as another thread sees it, by a clock of the test's."""

    def __init__(self, work: Callable[[], object]) -> None:
        self.clock = Clock(0.0)
        self.rounds = 0
        self.over = False
        self._calls: list[BlockedCall] = []
        self._work = work
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()
        until(lambda: bool(self._calls))
        self.call = self._calls[0]
        self.call._clock = self.clock
        self.call._at = 0.0

    def _run(self) -> None:
        self._calls.append(BlockedCall())
        while not self.over:
            self._work()
            self.rounds += 1

    def sample_after(self, seconds: float) -> float:
        self.clock.now += seconds
        return self.call.sample()

    def settle(self) -> None:
        """Wait until two samples in a row see one call, which is the one that blocks; then begin at 0 again."""
        until(lambda: self.sample_after(SAMPLE_S) > 0)
        self.call.forget()
        assert self.sample_after(SAMPLE_S) == 0

    def end(self) -> None:
        self.over = True
        self._thread.join(SOON_S)
        assert not self._thread.is_alive()


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    ends = os.pipe()
    yield ends
    for fd in ends:
        os.close(fd)


def test_a_blocked_call_is_timed_from_its_first_sample(pipe: tuple[int, int]) -> None:
    watched = Watched(lambda: os.read(pipe[0], 1))
    watched.settle()
    assert [watched.sample_after(SAMPLE_S) for _ in range(4)] == [SAMPLE_S * n for n in (1, 2, 3, 4)]
    assert watched.call.still()
    watched.over = True
    os.write(pipe[1], b"x")
    watched.end()


def test_the_timer_resets_when_a_call_returns_even_if_the_next_is_identical(pipe: tuple[int, int]) -> None:
    watched = Watched(lambda: os.read(pipe[0], 1))
    watched.settle()
    for rounds in (1, 2, 3):
        assert watched.sample_after(SAMPLE_S) > 0
        os.write(pipe[1], b"x")
        until(lambda rounds=rounds: watched.rounds == rounds)  # type: ignore[misc]
        assert not watched.call.still()
        assert watched.sample_after(SAMPLE_S) == 0
        watched.settle()
    watched.over = True
    os.write(pipe[1], b"x")
    watched.end()


def test_a_busy_thread_does_not_count_as_blocked() -> None:
    watched = Watched(lambda: sum(range(1000)))
    for _ in range(20):
        before = watched.rounds
        until(lambda before=before: watched.rounds > before)  # type: ignore[misc]
        assert watched.sample_after(SAMPLE_S) == 0
    watched.end()


def test_time_in_which_the_process_did_not_run_is_not_counted(pipe: tuple[int, int]) -> None:
    """Another thread of a stopped process takes no samples, so the time of it lies between two of them."""
    watched = Watched(lambda: os.read(pipe[0], 1))
    watched.settle()
    assert watched.sample_after(3600) == 2 * SAMPLE_S
    assert watched.sample_after(3600) == 4 * SAMPLE_S
    watched.over = True
    os.write(pipe[1], b"x")
    watched.end()


COMMAND = """\
import os, sys, time
from sotbus.cli.watchdog import Watchdog, watchdog
from sotbus.folder.settings import Settings

watchdog.start("lock_wait_s")
watchdog.bound(Settings(lock_wait_s=0, touch_wait_s=0.2, mount_wait_s=0.4), "/folder")
fifo = sys.argv[1]

def blocks():
    os.close(os.open(fifo, os.O_RDONLY))

def works():
    end = time.monotonic() + 1.3
    while time.monotonic() < end:
        sorted(range(10_000), key=str)
"""
"""A command whose bound is 0.6 s, and what it does then."""


def start(tmp_path: Path, then: str) -> tuple[subprocess.Popen[bytes], Path]:
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo)
    command = [sys.executable, "-c", COMMAND + then, str(fifo)]
    return fork_server.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE), fifo


def test_a_command_blocked_in_a_call_is_terminated_with_a_message(tmp_path: Path) -> None:
    process, _ = start(tmp_path, "watchdog.expect('all is said', 'note: ', 3)\nblocks()")
    out, err = process.communicate(timeout=20)
    assert (process.returncode, out) == (3, b"")
    assert err.decode() == (
        "note: the file system of /folder did not answer within 0.6s; all is said\n"
        "hint: the disk is overloaded or the mount is hung; for a network mount, check that its server is reachable\n"
    )


@pytest.mark.parametrize(
    ("expected", "said", "status"),
    [
        (
            "watchdog.expect('the outcome is unknown', 'FAILED -> @b: ', 1)",
            "FAILED -> @b: {}; the outcome is unknown",
            1,
        ),
        (
            "watchdog.expect('the results above are still valid', 'note: ', 0)",
            "note: {}; the results above are still valid",
            0,
        ),
        ("pass", "FAILED: {}; the operation may or may not have completed", 130),
    ],
    ids=["send", "after the answers", "other"],
)
def test_ctrl_c_ends_a_command_in_a_call_that_takes_no_signal(
    expected: str, said: str, status: int, tmp_path: Path
) -> None:
    """The main thread blocks SIGINT here, so that it is pending as in a call on a hard mount."""
    block = "import signal\nsignal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])\n"
    patient = "watchdog.bound(Settings(mount_wait_s=3600), '/folder')\n"
    process, _ = start(tmp_path, f"{block}{patient}{expected}\nos.write(2, b'ready')\nblocks()")
    assert process.stderr is not None
    assert process.stderr.read(5) == b"ready"
    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=60)
    assert (process.returncode, out) == (status, b"")
    line = said.format("interrupted while waiting for the file system of /folder")
    assert err.decode().splitlines()[0] == line


def test_a_busy_command_may_run_past_the_timeout(tmp_path: Path) -> None:
    process, _ = start(tmp_path, "works()\nprint('done')")
    out, err = process.communicate(timeout=20)
    assert (process.returncode, out, err) == (0, b"done\n", b"")


IN_LOCK_QUEUE = """\
from sotbus.folder.lock.managers import LockTimeoutError as Expected, acquire
from sotbus.plugin.defaults import shared_files
held = acquire(shared_files, fifo + ".lock", exclusive=True, bound_s=0, polling=False)
wait = lambda: acquire(shared_files, fifo + ".lock", exclusive=True, bound_s=2, polling=False)
"""

FOR_SILENT_NODE = """\
import socket, tempfile
from sotbus.client.connection import NodeConnection
from sotbus.errors import Refused as Expected
from sotbus.wire.operations import FileRequest
with tempfile.TemporaryDirectory() as folder:
    node = socket.socket(socket.AF_UNIX)
    node.bind(folder + "/s")
    os.chmod(folder + "/s", 0o600)
    node.listen()
    connection = NodeConnection(folder + "/s", b"", time.monotonic() + 60)
wait = lambda: connection.exchange(FileRequest("a", "b", "c", False, None), b"{}", time.monotonic() + 2)
"""


@pytest.mark.parametrize("waits", [IN_LOCK_QUEUE, FOR_SILENT_NODE], ids=["lock", "node"])
def test_a_long_wait_for_another_process_is_not_a_hung_mount(waits: str, tmp_path: Path) -> None:
    process, _ = start(tmp_path, f"{waits}try:\n    wait()\nexcept Expected:\n    print('own deadline')")
    assert process.communicate(timeout=60) == (b"own deadline\n", b"")


def test_the_watchdog_and_the_command_never_both_print_a_result(
    tmp_path: Path,
) -> None:
    process, _ = start(tmp_path, "with watchdog:\n    time.sleep(1.2)\n    os.write(1, b'said')\nblocks()")
    out, err = process.communicate(timeout=20)
    assert (process.returncode, out) == (1, b"said")
    assert err.count(b"did not answer") == 1
