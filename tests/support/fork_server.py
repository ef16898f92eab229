"""Starts ``sotbus`` by fork(2) from a process that has imported its modules: the imports of a node take longer than
most of what a test asks of it.

The new process has the arguments, environment, working directory, umask and standard streams of its caller. Its
``/proc/PID/environ`` and ``cmdline`` are those of the server, so a test that needs these starts a program of its own.
"""

from __future__ import annotations

import atexit
import functools
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

REQUEST_BYTES = 1 << 20

AT_START = ("PYTHON", "LANG", "LC_")
"""How variables begin that Python reads only when it starts."""


class Forked:
    """A process that the server started; its methods are those of :class:`subprocess.Popen`."""

    def __init__(self, pid: int, status: int) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self._status = status

    def poll(self) -> int | None:
        return self._read(0)

    def wait(self, timeout: float | None = None) -> int:
        status = self._read(timeout)
        if status is None:
            raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0)
        return status

    def kill(self) -> None:
        if self.poll() is None:
            os.kill(self.pid, signal.SIGKILL)

    def _read(self, timeout: float | None) -> int | None:
        if self.returncode is None and select.select([self._status], [], [], timeout)[0]:
            self.returncode = int(os.read(self._status, 16))
            os.close(self._status)
        return self.returncode


class ForkServer:
    """The server, as its one client sees it."""

    def __init__(self) -> None:
        self._control, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._control.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, REQUEST_BYTES)
        self._lock = threading.Lock()
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, __file__, str(theirs.fileno())],
                pass_fds=[theirs.fileno()],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
            )

    def start(
        self, words: Sequence[str], env: Mapping[str, str], cwd: str | Path, streams: tuple[int, int, int]
    ) -> Forked:
        umask = os.umask(0o022)
        os.umask(umask)
        request = json.dumps({"words": words, "env": dict(env), "cwd": str(cwd), "umask": umask}).encode()
        status, reports = os.pipe()
        try:
            with self._lock:
                socket.send_fds(self._control, [request], [*streams, reports])
                return Forked(int(self._control.recv(16)), status)
        finally:
            os.close(reports)

    def close(self) -> None:
        self._control.close()
        self._process.wait()


@functools.cache
def fork_server() -> ForkServer:
    """This process's server, which ends with it."""
    server = ForkServer()
    atexit.register(server.close)
    return server


def start(
    words: Sequence[str], env: Mapping[str, str], cwd: str | Path, streams: tuple[int, int, int]
) -> Forked | subprocess.Popen[bytes]:
    """Run a Python script with arguments; ``streams`` are its standard input, output and error."""
    if can_fork(env):
        return fork_server().start(words, env, cwd, streams)
    stdin, stdout, stderr = streams
    return subprocess.Popen([sys.executable, *words], env=env, cwd=cwd, stdin=stdin, stdout=stdout, stderr=stderr)


def can_fork(env: Mapping[str, str]) -> bool:
    """Whether a process of the server is as one that was started with this environment."""
    return all(
        env.get(name) == os.environ.get(name) for name in env.keys() | os.environ.keys() if name.startswith(AT_START)
    )


def next_request(control: socket.socket) -> dict[str, Any]:
    """Fork for each request, and report how each child ended; returns in the child."""
    reports: dict[int, int] = {}

    def report(*_: object) -> None:
        for pid in list(reports):
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended:
                pipe = reports.pop(pid)
                try:
                    os.write(pipe, b"%d" % os.waitstatus_to_exitcode(status))
                except BrokenPipeError:
                    pass
                os.close(pipe)

    signal.signal(signal.SIGCHLD, report)
    while True:
        data, fds, _, _ = socket.recv_fds(control, REQUEST_BYTES, 4)
        if not data:
            os._exit(0)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
        pid = os.fork()
        if pid == 0:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
            for number, fd in enumerate(fds[:3]):
                os.dup2(fd, number)
            os.closerange(3, max(*fds, *reports.values(), control.detach()) + 1)
            request: dict[str, Any] = json.loads(data)
            return request
        reports[pid] = fds.pop()
        for fd in fds:
            os.close(fd)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
        control.send(b"%d" % pid)


def main() -> None:
    import gc

    import zmq  # noqa: F401

    import sotbus.cli.main
    import sotbus.cli.serve
    import sotbus.node.checking
    import sotbus.node.node  # noqa: F401

    gc.freeze()
    request = next_request(socket.socket(fileno=int(sys.argv[1])))
    os.chdir(request["cwd"])
    os.umask(request["umask"])
    os.environ.clear()
    os.environ.update(request["env"])
    time.tzset()
    sys.argv[:] = request["words"]
    runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
