"""Replacement of the fork server of :mod:`multiprocessing`, after a change of the environment.

With the start method ``forkserver``, the default on Linux since Python 3.14, each worker inherits the environment that
the server started with. The standard library has no public way to start another server.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from multiprocessing.process import BaseProcess


class RetiredServer(NamedTuple):
    """A fork server that gets no new workers.

    :param alive_fd: the pipe that keeps it running while this process does.
    :param workers: the processes that it may have started.
    """

    pid: int
    alive_fd: int
    workers: set[BaseProcess]

    def stop(self) -> None:
        """Kill the server. Closing the pipe is not enough, since forks of this process keep it open."""
        with suppress(ChildProcessError):  # someone else has waited for it, or this process is a fork of its parent
            ended_pid, _ = os.waitpid(self.pid, os.WNOHANG)
            if not ended_pid:
                os.kill(self.pid, signal.SIGKILL)
                os.waitpid(self.pid, 0)
        os.close(self.alive_fd)


class ForkServers:
    """The retired fork servers of this process. Each runs on while it has workers, since it reports their exits."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._retired: list[RetiredServer] = []

    def retire(self) -> None:
        """Make the next worker start a new fork server, and stop the earlier ones whose workers have all ended."""
        module = sys.modules.get("multiprocessing.forkserver")
        if module is None:
            return
        from multiprocessing import active_children

        current = module._forkserver
        with self._lock, current._lock:
            running = set(active_children())
            if current._forkserver_pid is not None:
                workers = running.difference(*(server.workers for server in self._retired))
                self._retired.append(RetiredServer(current._forkserver_pid, current._forkserver_alive_fd, workers))
                current._forkserver_pid = None
            idle = [server for server in self._retired if server.workers.isdisjoint(running)]
            for server in idle:
                self._retired.remove(server)
                server.stop()
