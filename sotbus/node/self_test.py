"""A test of the system calls that a node relies on, for a system on which its authors could not run them.

It uses only a scratch folder and one child process. The report holds no paths, names or IDs, so it is safe to share.
"""

from __future__ import annotations

import fcntl
import json
import os
import platform
import select
import signal
import socket
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from functools import cached_property
from importlib import metadata
from typing import Any

import trio

from sotbus.folder.lock.holder import Holder, HolderState, check_holder, own_record
from sotbus.machine import PROC, processes, runtime_folder, system
from sotbus.machine.box import Box
from sotbus.machine.files import has_no_reader
from sotbus.machine.terminals import wait_until
from sotbus.package import __version__
from sotbus.plugin.defaults import ancestry, read_process
from sotbus.state.store.database import open_database

WAIT_S = 20.0
"""The time limit of each wait. Only a failing check reaches it."""

MIN_OPEN_FILES = 1024

CLOCK_SLACK_S = 30.0
"""How far two clocks that should agree may differ. A clock that stops during sleep is soon hours behind."""

MARK = "SOTBUS_SELF_TEST"
"""A variable that only the child process has."""

CHILD = """\
import fcntl, json, os, resource, runpy, socket, sys, termios
def report(kind, error, trace):
    while trace.tb_next:
        trace = trace.tb_next
    code = trace.tb_frame.f_code
    print(f"{kind.__name__} in {code.co_name} ({os.path.basename(code.co_filename)}:{trace.tb_lineno})", flush=True)
sys.excepthook = report
system = runpy.run_path(sys.argv[2])
fcntl.ioctl(int(sys.argv[1]), termios.TIOCSCTTY, 0)
locked = open("locked", "w")
fcntl.flock(locked, fcntl.LOCK_EX)
system["allow_open_files"]()
own = {
    "stat": system["stat_fields"](os.getpid(), system["PROC"]),
    "open_files": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
}
client = socket.socket(socket.AF_UNIX)
client.connect("child.sock")
client.sendall(json.dumps(own).encode() + b"\\n")
sys.stdin.read()
"""
"""The process that the checks examine. It loads the back end as a job's supervisor does, and describes itself.

It never writes to its terminal: nobody reads that, and on macOS a process cannot exit until its output is read.
"""


class CheckFailed(Exception):
    """A call gave a wrong answer. The text is fit for the report."""


@dataclass(frozen=True)
class SelfTestReport:
    """The result of the self-test. ``results`` maps each check's name to the reason that it failed, or to ``""``."""

    results: dict[str, str]

    @property
    def has_passed(self) -> bool:
        return not any(self.results.values())

    def lines(self) -> list[str]:
        """Format the report for the maintainers."""
        packages = ", ".join(f"{name} {_version(name)}" for name in ("trio", *system.PACKAGES))
        return [
            f"sotbus {__version__}, Python {platform.python_version()}, {packages}",
            f"{system.NAME} {os.uname().release} {os.uname().machine}",
            *(f"{name:<20} {f'FAILED: {why}' if why else 'ok'}" for name, why in self.results.items()),
        ]


def run(box: Box) -> SelfTestReport:
    """Run every check. A check that raises an exception has failed."""
    with ExitStack() as stack:
        trial = _Trial(box, stack)
        checks = {
            "host and boot UUID": trial.identity,
            "mounts": trial.mounts,
            "peer credentials": trial.peer,
            "closed peer": trial.closed_peer,
            "hang-ups": trial.hang_up,
            "process facts": trial.process,
            "program and files": trial.program,
            "clocks": trial.clocks,
            "open file limit": trial.limit,
            "full sync": trial.sync,
            "SQLite": trial.sqlite,
            "event loop": trial.event_loop,
            "locks and exit": trial.locks,  # last, because it ends the child
        }
        return SelfTestReport({name: _why_failed(check) for name, check in checks.items()})


def _why_failed(check: Callable[[], None]) -> str:
    try:
        check()
    except CheckFailed as error:
        return str(error)
    except Exception as error:  # its text may contain a path, so name only its kind and its place
        place = traceback.extract_tb(error.__traceback__)[-1]
        number = f" {error.errno}" if isinstance(error, OSError) and error.errno else ""
        return f"{type(error).__name__}{number} in {place.name} ({os.path.basename(place.filename)}:{place.lineno})"
    return ""


def _version(package: str) -> str:
    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return "missing"


def _expect(is_right: object, otherwise: str) -> None:
    if not is_right:
        raise CheckFailed(otherwise)


@dataclass(frozen=True)
class _Child:
    """The running child. ``own`` is what it has found out about itself, and ``peer`` what its connection says."""

    process: subprocess.Popen[bytes]
    terminal: int
    peer: runtime_folder.PeerProcess
    own: dict[str, Any]


class _Trial:
    """The checks, and what they share. ``stack`` removes all of that."""

    def __init__(self, box: Box, stack: ExitStack) -> None:
        self._box = box
        self._stack = stack
        self._has_tried_child = False

    @cached_property
    def _folder(self) -> str:
        scratch = tempfile.TemporaryDirectory(prefix="sotbus-", dir=runtime_folder.TMP, ignore_cleanup_errors=True)
        return os.path.realpath(self._stack.enter_context(scratch))

    def _listen(self, name: str) -> socket.socket:
        listener = self._stack.enter_context(socket.socket(socket.AF_UNIX))
        listener.bind(f"{self._folder}/{name}")
        listener.listen()
        listener.settimeout(WAIT_S)
        return listener

    @cached_property
    def _child(self) -> _Child:
        _expect(not self._has_tried_child, "the child process could not be examined; see above")
        self._has_tried_child = True
        listener, terminal = self._listen("child.sock"), os.openpty()
        for fd in terminal:
            self._stack.callback(os.close, fd)
        process = subprocess.Popen(
            [sys.executable, system.SCRIPT_OPTIONS, "-c", CHILD, str(terminal[1]), system.SOURCE],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            pass_fds=[terminal[1]],
            cwd=self._folder,
            env=os.environ | {MARK: "1"},
            start_new_session=True,
        )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        assert process.stdout is not None
        ready = select.select([listener.fileno(), process.stdout.fileno()], [], [], WAIT_S)[0]  # or the child's exit
        if listener.fileno() not in ready:
            why = os.read(process.stdout.fileno(), 200).decode(errors="replace").strip() if ready else "it hangs"
            why = why if why and "/" not in why else "it has exited"
            raise CheckFailed(f"a child process could not load the back end and describe itself: {why}")
        connection = self._stack.enter_context(listener.accept()[0])
        peer = runtime_folder.peer_credentials(connection)
        connection.settimeout(WAIT_S)
        with connection.makefile("rb") as lines:
            return _Child(process, os.fstat(terminal[1]).st_rdev, peer, json.loads(lines.readline()))

    def identity(self) -> None:
        _expect(system.machine_id(), "the host UUID cannot be read")
        _expect(system.boot_id(), "the boot UUID cannot be read")

    def mounts(self) -> None:
        _expect(self._box.mount_of(os.path.expanduser("~")), "no mount contains the home folder")

    def peer(self) -> None:
        child = self._child
        _expect(child.peer.is_this_user, "the uid of a socket's peer is wrong")
        _expect(child.peer.pid == child.process.pid, "the pid of a socket's peer is wrong")

    def closed_peer(self) -> None:
        """A client sees the listener before it is accepted, and can be identified after it has closed."""
        listener = self._listen("s" * (system.MAX_SOCKET_PATH_BYTES - len(os.fsencode(self._folder)) - 1))
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(listener.getsockname())
            server = runtime_folder.peer_credentials(client)
        _expect(server.is_this_user and server.pid == os.getpid(), "a client does not see who listens")
        with suppress(ConnectionAbortedError), listener.accept()[0] as connection:
            peer = runtime_folder.peer_credentials(connection)
            _expect(peer.is_this_user and peer.pid in (0, os.getpid()), "a peer that has closed is misidentified")

    def process(self) -> None:
        child = self._child
        pid, own = child.process.pid, child.own["stat"]
        found = read_process(pid)
        if found is None:
            raise CheckFailed("a running process is not found")
        _expect((found.parent, found.session) == (os.getpid(), pid), "the parent or the session is wrong")
        _expect(found.start == own[19], "two processes read different start times")
        _expect(int(own[4]) == child.terminal, "the terminal is wrong")
        _expect(processes.arguments_of(pid)[-1:] == [system.SOURCE], "the command line is wrong")
        _expect(processes.environ_at_start(pid).get(MARK), "the environment cannot be read")
        _expect(pid in processes.own_pids(), "the list of processes is incomplete")
        _expect(ancestry(pid).readable, "the ancestors cannot be read")
        os.kill(pid, signal.SIGSTOP)
        _expect(wait_until(lambda: processes.is_stopped(pid), WAIT_S), "a stopped process seems to run")
        os.kill(pid, signal.SIGCONT)

    def program(self) -> None:
        pid = self._child.process.pid
        _expect(os.access(processes.executable_of(pid)[1], os.X_OK), "the program's path is wrong")
        _expect(os.path.samefile(processes.working_folder_of(pid), self._folder), "the working directory is wrong")
        _expect(f"{self._folder}/locked" in system.open_files(pid, PROC), "an open file is not listed")

    def clocks(self) -> None:
        before_s = system.elapsed_s()
        _expect(wait_until(lambda: system.elapsed_s() > before_s, WAIT_S), "the clock stands still")
        behind_s = time.time() - system.booted_s(PROC) - system.elapsed_s()
        _expect(abs(behind_s) < CLOCK_SLACK_S, f"the clock that counts sleep is off by {behind_s:.0f} s")
        age_s = system.age_s(int(self._child.own["stat"][19]))
        _expect(-CLOCK_SLACK_S < age_s < 10 * WAIT_S, f"a new process is {age_s:.0f} s old")

    def limit(self) -> None:
        limit = self._child.own["open_files"]
        _expect(not 0 <= limit < MIN_OPEN_FILES, f"only {limit} files can be open")

    def sync(self) -> None:
        with open(f"{self._folder}/synced", "wb", buffering=0) as file:
            file.write(b"x")
            system.sync_file(file.fileno())
        folder = os.open(self._folder, os.O_RDONLY)
        self._stack.callback(os.close, folder)
        system.sync_file(folder)

    def sqlite(self) -> None:
        writer, reader = open_database(f"{self._folder}/test.db", [["CREATE TABLE test (value)"]])
        with closing(writer), closing(reader):
            writer.execute("INSERT INTO test VALUES (1)")
            _expect(reader.execute("SELECT value FROM test").fetchall() == [(1,)], "a commit is not visible")
            _expect(writer.execute("PRAGMA journal_mode").fetchone() == ("wal",), "there is no write-ahead log")
            _expect(writer.execute("PRAGMA fullfsync").fetchone() == (1,), "commits are not fully synced")

    def event_loop(self) -> None:
        """A supervisor tells the node of a job's end through a FIFO."""
        os.mkfifo(path := f"{self._folder}/bell")
        bell = os.open(path, os.O_RDWR | os.O_NONBLOCK)
        self._stack.callback(os.close, bell)

        async def hear() -> None:
            trio.lowlevel.current_trio_token().run_sync_soon(os.write, bell, b"x")
            with trio.move_on_after(WAIT_S) as waiting:
                await trio.lowlevel.wait_readable(bell)
            _expect(not waiting.cancelled_caught, "a write to a FIFO is not noticed")

        trio.run(hear)

    def hang_up(self) -> None:
        near, far = map(self._stack.enter_context, socket.socketpair())
        far.shutdown(socket.SHUT_WR)
        _expect(not has_no_reader(near.fileno()), "a client that has only finished writing seems to be gone")
        far.close()
        _expect(has_no_reader(near.fileno()), "a closed connection is not noticed")

    def locks(self) -> None:
        """Both locks of the comm folder exclude others while their holder lives, and no longer."""
        process, start = self._child.process, self._child.own["stat"][19]
        me = own_record(self._box, fresh=True)
        _expect(me.is_one_process, "the registry lock cannot name its holder")
        holder = Holder(me.name, me.machine, me.boot, me.pidns, str(process.pid), start)
        state, _ = check_holder(holder, me)
        _expect(state == HolderState.ALIVE, "a live holder of the registry lock is not seen as alive")
        _expect(not self._can_lock(), "flock does not exclude")
        process.kill()
        _expect(wait_until(lambda: not processes.is_alive(process.pid, start), WAIT_S), "an exit is not noticed")
        process.wait()
        state, _ = check_holder(holder, me)
        _expect(state == HolderState.DEAD, "a dead holder of the registry lock is not seen as dead")
        _expect(self._can_lock(), "flock outlives its holder")

    def _can_lock(self) -> bool:
        with open(f"{self._folder}/locked", "rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
        return True
