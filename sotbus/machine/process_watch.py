"""Watching and signalling a process safely, through a pidfd where possible, since a PID can be reused."""

from __future__ import annotations

import errno
import os
import select
import signal
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from sotbus.machine import system
from sotbus.machine.namespaces import outer_pid
from sotbus.machine.processes import INITIAL_PID_NAMESPACE, ProcessId, is_alive, pid_namespace, start_ticks

if TYPE_CHECKING:
    from sotbus.machine.box import Box
    from sotbus.machine.interface import HasOptions

PIDFD_SHARE = 8
"""The divisor of the open file limit that gives the maximum number of processes watched through pidfds.

Polling a pidfd takes a twentieth of the time of reading /proc.
"""

MAX_LOCATED = 4096
"""Maximum number of processes of other pid namespaces whose pids in this one are remembered."""


def has_ended(pidfd: int) -> bool:
    """Return whether the process that a pidfd refers to has exited. The pidfd is then readable (pidfd_open(2))."""
    poll = select.poll()
    poll.register(pidfd, select.POLLIN)
    return bool(poll.poll(0))


class _Pidfd:
    """A file descriptor that refers to one process (pidfd_open(2)).

    It is closed only when the last reference to this object is dropped, so no thread can poll a closed descriptor.
    """

    __slots__ = ("fd",)

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def __del__(self) -> None:
        os.close(self.fd)


def _open(pid: int, start: int | str, proc: str = "/proc") -> _Pidfd:
    """Open a pidfd for the process with this pid and start time.

    *Errors*: OSError if the process is not running, or if pidfds are unavailable.
    """
    opened = _Pidfd(system.open_pidfd(pid))
    if not is_alive(pid, start, proc):  # checked after the open, since the pid may be reused until then
        raise ProcessLookupError(pid)
    return opened


def send_signal(pid: int, start: str, number: int) -> None:
    """Signal a process, unless it has exited or its pid was reused. *Errors*: OSError."""
    if hasattr(signal, "pidfd_send_signal"):
        with suppress(OSError):
            opened = _open(pid, start)
            signal.pidfd_send_signal(opened.fd, number)
            return
    if is_alive(pid, start):
        with suppress(ProcessLookupError):
            os.kill(pid, number)


class Processes:
    """A thread-safe checker of whether local processes are running. It keeps pidfds to make repeat checks fast."""

    def __init__(self, box: Box) -> None:
        self.host = box.declared_host
        self.proc = box.proc
        self.pidns = pid_namespace(os.getpid(), box.proc) or ""
        self.boot = box.boot_id or ""
        self._most = os.sysconf("SC_OPEN_MAX") // PIDFD_SHARE
        self._mutex = threading.Lock()
        self._watched: dict[tuple[int, str], _Pidfd] = {}
        self._by_fd: dict[int, tuple[int, str]] = {}
        self._epoll: select.epoll | None = None
        self._version = 0
        self._located: dict[tuple[int, int, str], int] = {}
        self._seen_namespaces: set[str] = set()

    def __repr__(self) -> str:
        return f"<Processes of pid namespace {self.pidns or '?'}>"

    def named(self, pid: int, start: int, pidns: str = "") -> ProcessId:
        """Return the full identity of a process of this boot. Its pid namespace is ours, unless one is given."""
        return ProcessId(pid, start, pidns or self.pidns, self.boot)

    def runs(self, process: ProcessId) -> bool:
        """Return whether a process is running now. The kernel is asked each time.

        Return False for a process of another boot, or of a pid namespace that is not visible from here.
        """
        if process.boot != self.boot:
            return False
        if process.pidns == self.pidns:
            return self.is_alive(process.pid, process.start)
        return self.is_alive_elsewhere(process) is True

    def is_contained(self, process: ProcessId | None) -> bool:
        """Check whether a process is in another pid namespace. The paths and pids that it names mean nothing here."""
        return process is not None and process.pidns != self.pidns

    def locate(self, process: ProcessId) -> int:
        """Return a process's pid in this namespace, or 0 if it was not found. The process may have exited since.

        *Errors*: OSError if the search for a process of another namespace failed.
        """
        if process.pidns == self.pidns:
            return process.pid
        if (pid := self._located.get(process[:3])) is None:
            self.note_located(process, pid := outer_pid(process, self.proc) if process.pidns else 0)
        return pid

    def note_located(self, process: ProcessId, pid: int) -> None:
        """Remember the pid that a process of another namespace has here, or 0, so that it is not searched for."""
        if len(self._located) >= MAX_LOCATED:
            self._located.clear()
        self._located[process[:3]] = pid
        if pid:
            self.note_namespace(process.pidns)

    def note_namespace(self, pidns: str) -> None:
        """Record that this host's node has seen the processes of a namespace, so that one it cannot find has exited.

        The namespace is either below this one, or it is the container in which the node ran until its restart. That
        cannot be said of the initial namespace, which never ends.
        """
        if pidns not in ("", INITIAL_PID_NAMESPACE):
            self._seen_namespaces.add(pidns)

    def is_alive_elsewhere(self, process: ProcessId) -> bool | None:
        """Check whether a process of another pid namespace is running. Return None if that cannot be known."""
        try:
            pid = self.locate(process)
        except OSError:
            return None
        if pid:
            return self.is_alive(pid, process.start)
        is_visible = self.pidns == INITIAL_PID_NAMESPACE or process.pidns in self._seen_namespaces
        return False if is_visible and process.pidns else None

    def is_alive(self, pid: object, start: object) -> bool:
        """Return whether the process with this pid and start time is running.

        This is like :func:`sotbus.machine.processes.is_alive`, but faster for a process that was checked before.
        """
        if type(pid) is not int or pid <= 0:
            return False
        key = pid, str(start)
        try:
            opened = self._watched.get(key) or self._watch(key)
            return not has_ended(opened.fd)
        except (OSError, OverflowError):
            runs = is_alive(pid, start, self.proc)
            self._version += runs  # nothing will report its exit
            return runs

    def version(self) -> int:
        """Return a counter that changes whenever a process that this checker reported as running might have exited.

        Use it to cache results of :meth:`is_alive`: read it first, and reuse the results while it stays the same.
        """
        with self._mutex:
            while self._epoll is not None and (events := self._epoll.poll(0)):
                for fd, _ in events:
                    self._epoll.unregister(fd)
                    del self._watched[self._by_fd.pop(fd)]
                self._version += 1
            return self._version

    def _watch(self, key: tuple[int, str]) -> _Pidfd:
        """Open and keep a pidfd for the process with this ``(pid, start time)``, so that its exit is noticed.

        *Errors*: OSError, as for :func:`_open`, or if too many processes are watched.
        """
        if len(self._watched) >= self._most:
            raise OSError(errno.EMFILE, "too many processes are watched")
        opened = _open(*key, self.proc)
        with self._mutex:
            if key not in self._watched:
                self._epoll = self._epoll or select.epoll()
                self._epoll.register(opened.fd, select.EPOLLIN)
                self._watched[key], self._by_fd[opened.fd] = opened, key
        return opened


class CallingProcess:
    """The client process of a socket connection, identified by its pid and its start time.

    The start time is read when the connection is accepted. The pid alone is not enough: the connection keeps reporting
    it (unix(7), SO_PEERCRED) after the process has exited, when a new process may have the same pid.

    ``family`` is None until other code looks up the process's ancestors and caches them there. ``conversation`` is the
    conversation ID that the client sent in its opening ``hello`` request, and ``pin`` the self file that it named.

    :param pid: 0 if the client is in a pid namespace that is not visible from here.
    :param pidfd: a pidfd for the client, if the kernel provides one. This object takes ownership of it.
    """

    __slots__ = ("_pidfd", "_proc", "conversation", "family", "pid", "pin", "start")

    def __init__(self, pid: int, pidfd: int = -1, proc: str = "/proc") -> None:
        self.pid = pid
        self._pidfd = pidfd
        self._proc = proc
        self.start = self._start()
        self.family: Any = None
        self.conversation = ""
        self.pin: str | None = None

    def __repr__(self) -> str:
        return f"<CallingProcess {self.pid}, start {self.start}>"

    @classmethod
    def of(cls, sock: HasOptions, pid: int, proc: str = "/proc") -> CallingProcess:
        """Identify the process at the other end of a connection that has just been accepted."""
        return cls(pid, system.peer_pidfd(sock), proc)

    def runs(self) -> bool:
        """Return whether the process that connected is still running. A new process with its pid does not count."""
        if self._pidfd >= 0:
            return not has_ended(self._pidfd)
        return self.start != "" and self._start() == self.start

    def close(self) -> None:
        """Close the pidfd, if there is one. Call this when the connection has ended."""
        pidfd, self._pidfd = self._pidfd, -1
        if pidfd >= 0:
            os.close(pidfd)

    def _start(self) -> str:
        try:
            return (start_ticks(self.pid, self._proc) or "") if self.pid > 0 else ""
        except OSError:
            return ""
