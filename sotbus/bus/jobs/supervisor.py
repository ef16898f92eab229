"""The script that runs one command for ``sotbus run``, waits for it, and records how it ended.

It does not import sotbus, so it stays small and survives an upgrade. It loads only two files, by their paths: the back
end for the operating system (:mod:`sotbus.machine.interface`) and :mod:`sotbus.bus.jobs.descendants`. Its standard
input is a socket to ``sotbus run``, on which three lines of JSON are exchanged:

1. It detaches from the caller, and sends its pid. The caller registers that with the node.
2. It receives the command, the paths of the job's files, and the inherited descriptors that are meant for the command.
   Bytes travel as Latin-1 text.
3. It starts the command, and sends ``null`` or the reason that it could not.

The command is not among its own arguments, so ``pkill -f train.py`` does not kill it too. The log exists only if the
command may have started, and is locked while anything can write to it. The status file first names the command's
process, and then holds its result. After writing that, the script writes the job's ID to the bell, a FIFO that a
running node reads. If none does, it runs the command that the caller has named for starting one. ``CANCEL`` ends all of
the job's processes. ``SNAPSHOT`` adds the output so far to the status file, and rings the bell too. While the
result cannot be written, the script rings with ``ID:RETURNCODE:CANCELLED``.
"""

from __future__ import annotations

import errno
import fcntl
import json
import os
import select
import signal
import socket
import subprocess
import time
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from types import ModuleType

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from sotbus.bus.jobs.descendants import Descendants, JobProcess

CANCEL = signal.SIGUSR1

SNAPSHOT = signal.SIGURG
"""The signal that asks for the output so far. It equals ``sotbus.bus.jobs.folder.SNAPSHOT``."""

KEPT_FILE = 0o1600
KEPT_FOLDER = 0o1700
"""The modes of the files and folders that it creates. ``systemd-tmpfiles`` spares a file with the sticky bit."""

GRACE_S = 10
"""Seconds between the SIGTERM and the SIGKILL that cancel a command."""

KILLED_S = 5.0
"""Seconds to wait for killed processes to exit. One that is stuck in a driver or on a mount is then reported."""

LINGER_S, BUSY_S = 1.0, 6.0
"""Seconds that a process, such as the ``tee`` of ``exec > >(tee log)``, may outlive the command unreported.

The second limit applies while one is busy: on a loaded machine it may only be waiting for its turn to exit.
"""

POLL_S = 0.05

LEFT_PROCESSES, LEFT_BYTES = 10, 100
"""The most processes to name that are still running, and the length at which each command line is cut."""

OUTPUT_BYTES = 16_384
"""The amount of the log's end that is passed to the node, which selects the last lines."""

SCANNED_BYTES = 1 << 18
"""The amount of the log's start, and of its end, that is searched for lines about submitted batch jobs."""

SUBMITTED_LINES, SUBMITTED_BYTES = 1000, 200
"""The most of these lines to report, and the length at which each is cut."""

RETRY_S = 5.0
"""Seconds between attempts to write the result. The command may have filled the disk."""

START_NODE_S = 60.0
"""Time limit of the command that starts a node, in seconds."""


class Supervisor:
    """The supervisor of one command.

    :param order: the second line of the exchange.
    :param signals: a pipe that yields the number of each signal that this process receives.
    """

    def __init__(self, order: dict[str, object], signals: int) -> None:
        self._signals = signals
        self._order = {name: _as_bytes(value) for name, value in order.items()}
        self._system = _load("system", os.fsdecode(self._order["system"]))
        finder = _load("descendants", os.path.join(os.path.dirname(__file__), "descendants.py"))
        marker = dict(self._order["environ"]).get(finder.JOB_VARIABLE.encode(), b"")
        self._processes: Descendants = finder.Descendants(
            self._system, marker.decode("utf-8", "surrogateescape"), os.fsdecode(self._order["bell"])
        )
        self._is_cancelled = self._has_rung = self._has_ended_ssh = False
        self._has_children = True
        self._running: dict[str, object] = {}
        self._result: dict[str, object] = {}

    def start(self) -> None:
        """Create the log and start the command. *Errors*: OSError; no file is left then."""
        order = self._order
        os.makedirs(os.path.dirname(order["log"]), KEPT_FOLDER, exist_ok=True)
        self._log = os.open(order["log"], os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_EXCL, KEPT_FILE)
        try:
            fcntl.flock(self._log, fcntl.LOCK_SH)
            self._began, self._began_s = time.time(), self._system.elapsed_s()
            self._command = self._spawn(order["command"])
        except OSError:
            os.unlink(order["log"])
            raise
        self._processes.command = self._command.pid
        for fd in filter(None, (order.get("stdin"), *order.get("descriptors", ()))):
            os.close(fd)  # so that the other end of a pipe sees when the command closes it
        os.chdir("/")  # so that the supervisor keeps no mount busy

    def _spawn(self, command: list[bytes]) -> subprocess.Popen[bytes]:
        try:
            return subprocess.Popen(
                command,
                stdin=self._order.get("stdin") or subprocess.DEVNULL,
                pass_fds=self._order.get("descriptors", ()),
                stdout=self._log,
                stderr=self._log,
                env=dict(self._order["environ"]),
                umask=self._order["umask"],
                start_new_session=True,  # so that a "kill 0" in the command does not reach the supervisor
            )
        except OSError as error:
            if error.errno != errno.ENOEXEC or b"/" not in command[0]:
                raise
        return self._spawn([b"/bin/sh", *command])  # a script without "#!", as in execvp(3)

    def finish(self) -> None:
        """Wait for the command, and then write its result."""
        self._running["pid"] = self._command.pid
        with suppress(OSError, IndexError):  # needed only if this process is killed
            self._running["start"] = (self._system.stat_fields(self._command.pid, self._system.PROC) or [])[19]
            self._write(self._running)
        self._reap()
        while not self._result:
            if self._wait(None):
                self._cancel()
        left = self._find_left()
        result = self._result | {
            "cancelled": self._is_cancelled,
            "left": [[process.pid, _short_command(process)] for process in left[:LEFT_PROCESSES]],
            "left_count": len(left),
            "ended_ssh": self._has_ended_ssh,
            "is_ssh": os.path.basename(self._order["command"][0]) == b"ssh",
            "may_submit": self._order.get("may_submit", False),
        }
        result["output"] = self._last_output().decode("latin-1")
        result["submitted"] = [line.decode("latin-1") for line in self._submitted_lines()]
        while not self._report(result):
            self._ring(b":%d:%d" % (self._command.returncode, self._is_cancelled))
            time.sleep(RETRY_S)
        if not self._has_rung and (start_node := self._order.get("start_node")):
            with suppress(OSError, subprocess.TimeoutExpired):
                subprocess.run(start_node, timeout=START_NODE_S, check=False)

    def _wait(self, timeout_s: float | None) -> bool:
        """Wait for a signal, collect the children that have exited, and return whether to cancel the job."""
        received = os.read(self._signals, 512) if select.select([self._signals], [], [], timeout_s)[0] else b""
        self._reap()
        if SNAPSHOT in received and not self._result:
            with suppress(OSError):
                self._write(self._running | {"output": self._last_output().decode("latin-1"), "output_at": time.time()})
                self._ring()
        return CANCEL in received

    def _reap(self) -> None:
        """Collect the children that have exited, and begin the result if the command is among them."""
        try:
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                if child[0] == self._command.pid and not self._result:
                    self._command.returncode = os.waitstatus_to_exitcode(child[1])
                    self._result = {
                        "pid": self._command.pid,
                        "returncode": self._command.returncode,
                        "duration_s": self._system.elapsed_s() - self._began_s,
                        "began": self._began,
                        "ended": time.time(),
                    }
        except ChildProcessError:
            self._has_children = False

    def _find(self) -> list[JobProcess]:
        """Return the job's processes. One search can miss a process whose parent forks it and exits meanwhile."""
        if not self._processes.are_adopted:
            return self._processes.find()
        return (self._processes.find() or self._processes.find()) if self._has_children else []

    def _wait_for(self, processes: list[JobProcess], deadline: float) -> bool:
        """Wait until these processes have exited, or until a deadline. Return whether a cancellation came meanwhile."""
        is_asked = False
        while any(map(self._processes.is_running, processes)) and time.monotonic() < deadline:
            is_asked |= self._wait(POLL_S)
        return self._wait(0) or is_asked

    def _cancel(self) -> None:
        """End the job's processes with SIGTERM, and after ``GRACE_S`` with SIGKILL.

        A process that starts after the SIGTERM may be cleaning up, so it gets its own only when the others have exited.
        """
        self._is_cancelled |= not self._result
        for number, limit_s in ((signal.SIGTERM, GRACE_S), (signal.SIGKILL, KILLED_S)):
            deadline = time.monotonic() + limit_s
            while time.monotonic() < deadline:
                found = self._find()
                if not self._result and all(process.pid != self._command.pid for process in found):
                    with suppress(OSError):  # hidepid hides a set-group-ID program even from its parent
                        os.kill(self._command.pid, number)
                if not (reached := [process for process in found if self._processes.signal(process, number)]):
                    return
                self._is_cancelled = True
                self._has_ended_ssh |= any(process.program == "ssh" for process in reached)
                for process in reached:
                    self._processes.signal(process, signal.SIGCONT)
                self._wait_for(reached, deadline)

    def _find_left(self) -> list[JobProcess]:
        """Return the processes that outlive the command, except those that are about to exit."""
        began = time.monotonic()
        while (left := self._find()) and not self._is_cancelled:
            if time.monotonic() - began >= (BUSY_S if any(process.is_busy for process in left) else LINGER_S):
                break
            if self._wait_for(left, time.monotonic() + LINGER_S):
                self._cancel()
        return left

    def _last_output(self) -> bytes:
        """Read the end of the log. A first line that is cut is left out, unless it is the only one."""
        try:
            start = max(0, os.fstat(self._log).st_size - OUTPUT_BYTES)
            data = os.pread(self._log, OUTPUT_BYTES, start)
        except OSError:
            return b""
        return (data.rstrip().partition(b"\n")[2] or data) if start else data

    def _submitted_lines(self) -> list[bytes]:
        """Find the lines near the log's start and end that contain "submit" in any case."""
        lines: list[bytes] = []
        with suppress(OSError):
            size = os.fstat(self._log).st_size
            is_huge = size > 2 * SCANNED_BYTES
            for start, end in ((0, SCANNED_BYTES), (size - SCANNED_BYTES, size)) if is_huge else ((0, size),):
                for block in self._whole_lines(start, end, size):
                    if b"submit" in block.lower():
                        found = (line for line in block.splitlines() if b"submit" in line.lower())
                        lines += (line.rstrip()[:SUBMITTED_BYTES] for line in found)
                        del lines[SUBMITTED_LINES:]
        return lines

    def _whole_lines(self, start: int, end: int, size: int) -> Iterator[bytes]:
        """Read a part of the log in small blocks, without the lines that it cuts, which could name the wrong job."""
        rest, is_cut = b"", start > 0
        for at in range(start, end, OUTPUT_BYTES):
            block, found, rest = (rest + os.pread(self._log, min(OUTPUT_BYTES, end - at), at)).rpartition(b"\n")
            if found:
                yield block.partition(b"\n")[2] if is_cut else block
                is_cut = False
            rest = rest[-OUTPUT_BYTES:]
        if end == size and not is_cut:
            yield rest

    def _report(self, result: dict[str, object]) -> bool:
        """Write the result and tell the node. Return False if that must be tried again."""
        path = self._order["status"]
        try:
            with suppress(FileExistsError):
                os.mkdir(os.path.dirname(path), KEPT_FOLDER)
            self._write(result)
            self._has_rung |= self._ring()  # before the sync, since a running node stores the result itself
            for synced in (path, os.path.dirname(path)):
                self._system.sync_file(os.open(synced, os.O_RDONLY))
        except OSError as error:
            return error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.ENFILE, errno.ENOMEM)
        return True

    def _write(self, status: dict[str, object]) -> None:
        """Replace the status file atomically. *Errors*: OSError."""
        temporary = self._order["status"] + b".new"
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, KEPT_FILE), "wb") as file:
            file.write(json.dumps(status).encode())
        os.rename(temporary, self._order["status"])

    def _ring(self, result: bytes = b"") -> bool:
        """Tell the node to read the status file. Return False if none is running; the next one reads it unasked."""
        try:
            with open(os.open(self._order["bell"], os.O_WRONLY | os.O_NONBLOCK), "wb", buffering=0) as bell:
                return bool(bell.write(b"%d%s\n" % (self._order["id"], result)))
        except OSError:
            return False


def _as_bytes(value: object) -> Any:
    """Convert the texts in a JSON value back to bytes."""
    if isinstance(value, list):
        return [_as_bytes(item) for item in value]
    return value.encode("latin-1") if isinstance(value, str) else value


def _short_command(process: JobProcess) -> str:
    return os.fsencode(" ".join(process.arguments))[:LEFT_BYTES].decode("latin-1")


def _load(name: str, path: str) -> ModuleType:
    module = ModuleType(name)
    module.__file__ = path
    SourceFileLoader(name, path).exec_module(module)
    return module


def _catch_signals() -> int:
    """Return a pipe that yields the numbers of the signals that matter, so that none interrupts other work."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    for number in (CANCEL, SNAPSHOT, signal.SIGCHLD):
        signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    return reader


def main() -> None:
    """Detach from the caller, and supervise the command that it sends."""
    if os.fork():
        os._exit(0)  # the orphan is no descendant of the agent, which may kill those when a shell command ends
    os.setsid()
    os.umask(0o077)
    signals = _catch_signals()
    with socket.socket(fileno=os.dup(0)) as caller, caller.makefile("rb") as lines:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        caller.sendall(b"%d\n" % os.getpid())
        if not (line := lines.readline()).endswith(b"\n"):
            return
        supervisor, problem = Supervisor(json.loads(line), signals), None
        try:
            supervisor.start()
        except OSError as error:
            problem = [error.errno, os.fsdecode(error.filename or "")]
        with suppress(OSError):  # the command runs on if the caller has been killed
            caller.sendall(json.dumps(problem).encode() + b"\n")
    if problem is None:
        supervisor.finish()


if __name__ == "__main__":
    main()
