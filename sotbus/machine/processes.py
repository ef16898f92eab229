"""Processes as /proc shows them: start ticks, parents, and the agent harnesses among a process's ancestors."""

from __future__ import annotations

import errno
import os

from sotbus.machine import IS_MACOS
from sotbus.machine.harnesses import harness_of, is_interpreter, is_launcher, is_server

if IS_MACOS:
    from sotbus.machine import macos

STAT_BYTES = 4096
"""More than a process's stat line can have: 52 numbers and a name of 64 bytes (proc_pid_stat(5))."""

DEAD_STATES = ("Z", "X")
"""A zombie runs nothing any more (proc_pid_stat(5), field 3)."""

MAX_ANCESTORS = 64
"""A longer chain is refused as unreadable."""

INITIAL_PID_NAMESPACE = "darwin" if IS_MACOS else "4026531836"
"""Inode of the machine's first pid namespace (Linux ``PROC_PID_INIT_INO``); sot-comm's fixed word on macOS."""


class ProcessId(tuple[int, int, str, str]):
    """The identity of a process. A PID alone is not one, because it is reused after its process has exited.

    Written by hand because ``NamedTuple`` is slow to import (docs/adr/0002-cold-start.md).
    """

    __slots__ = ()

    def __new__(cls, pid: int, start: int, pidns: str, boot: str) -> ProcessId:
        return tuple.__new__(cls, (pid, start, pidns, boot))

    def __getnewargs__(self) -> tuple[int, int, str, str]:
        return self.pid, self.start, self.pidns, self.boot

    @property
    def pid(self) -> int:
        return self[0]

    @property
    def start(self) -> int:
        """The start time, in clock ticks since boot."""
        return self[1]

    @property
    def pidns(self) -> str:
        """The inode of the PID namespace; ``""`` if it is unknown."""
        return self[2]

    @property
    def boot(self) -> str:
        """The kernel's boot ID; ``""`` if it is unknown."""
        return self[3]

    def matches(self, other: ProcessId) -> bool:
        """Check whether both have the same PID and start tick. Unlike ``==``, it needs no namespace or boot ID."""
        return self.pid > 0 and self.pid == other.pid and self.start == other.start


class Process:
    """A process: pid, parent's pid, start in clock ticks since boot (proc_pid_stat(5) field 22), harness or "".

    ``session`` is the pid of its session's leader, 0 where that is outside of this pid namespace. ``terminal`` is the
    device number of its controlling terminal, 0 without one. ``wrapper``: an interpreter runs the harness, which may
    run a native child of its own. ``server``: it is the private server of the harness's terminal that started it.
    ``launcher``: it is the harness's daemon, which starts a process for each conversation.
    """

    __slots__ = ("harness", "launcher", "parent", "pid", "server", "session", "start", "terminal", "wrapper")

    def __init__(
        self,
        pid: int,
        parent: int,
        session: int,
        start: str,
        harness: str,
        terminal: int,
        *,
        wrapper: bool,
        server: bool = False,
        launcher: bool = False,
    ) -> None:
        self.pid = pid
        self.parent = parent
        self.session = session
        self.start = start
        self.harness = harness
        self.terminal = terminal
        self.wrapper = wrapper
        self.server = server
        self.launcher = launcher


def stat_fields(pid: int | str, proc: str = "/proc") -> list[str] | None:
    """The fields of /proc/<pid>/stat after the command's last ``)``, or None where there is no such process.

    :raises OSError: the process exists and cannot be read; PermissionError if ``hidepid`` hides it.
    """
    try:
        if IS_MACOS:
            return macos.stat_fields(int(pid))
        fd = os.open(f"{proc}/{pid}/stat", os.O_RDONLY | os.O_CLOEXEC)
        try:
            data = os.read(fd, STAT_BYTES)
        finally:
            os.close(fd)
    except ProcessLookupError:
        return None
    except FileNotFoundError:
        if proc == "/proc" and _is_hidden(int(pid)):
            raise PermissionError(errno.EPERM, f"/proc hides process {pid}") from None
        return None
    return data[data.rfind(b")") + 1 :].decode("ascii", "replace").split()


def _is_hidden(pid: int) -> bool:
    """Whether another process exists although /proc has no entry for it (proc(5), ``hidepid=2``)."""
    if pid <= 0 or pid == os.getpid():
        return False
    try:
        os.kill(pid, 0)
    except (ProcessLookupError, OverflowError):
        return False
    except PermissionError:
        pass
    return True


def arguments_of(pid: int, proc: str = "/proc", max_bytes: int = -1) -> list[str]:
    """A process's command line, without empty words. :raises OSError: it has exited or cannot be read."""
    if IS_MACOS:
        return [word for word in macos.arguments(pid) if word]
    with open(f"{proc}/{pid}/cmdline", "rb") as file:
        return [os.fsdecode(word) for word in file.read(max_bytes).split(b"\0") if word]


def start_ticks(pid: int | str, proc: str = "/proc") -> str | None:
    """When a process started, in clock ticks since boot, as digits; None where there is no such process.

    :raises OSError: the entry exists and cannot be read, or holds no start.
    """
    fields = stat_fields(pid, proc)
    if fields is None:
        return None
    if len(fields) < 20 or not fields[19].isascii() or not fields[19].isdigit():
        raise OSError(f"/proc/{pid}/stat contains no start time")
    return fields[19]


def pid_namespace(pid: int | str, proc: str = "/proc") -> str | None:
    """The digits of ``pid:[...]``, the inode of the process's pid namespace (pid_namespaces(7))."""
    if IS_MACOS:
        return INITIAL_PID_NAMESPACE
    try:
        link = os.readlink(f"{proc}/{pid}/ns/pid")
    except OSError:
        return None
    digits = link[5:-1] if link.startswith("pid:[") and link.endswith("]") else ""
    return digits if digits.isascii() and digits.isdigit() else None


def is_alive(pid: object, start: object, proc: str = "/proc") -> bool:
    """Whether the process that a registry entry records (pid, start tick) runs here. False where it cannot be known."""
    if type(pid) is not int or pid <= 0 or start is None:
        return False
    try:
        fields = stat_fields(pid, proc)
    except OSError:
        return False
    return fields is not None and len(fields) > 19 and fields[19] == str(start) and fields[0] not in DEAD_STATES


def is_stopped(pid: int, proc: str = "/proc") -> bool:
    """Whether a signal, such as Ctrl-Z's, has stopped a process. False if that cannot be known."""
    try:
        return (stat_fields(pid, proc) or [""])[0] == "T"
    except OSError:
        return False


def read_process(pid: int, proc: str = "/proc") -> Process | None:
    """A process now, or None where it is gone. :raises OSError: it exists and cannot be read."""
    fields = stat_fields(pid, proc)
    if fields is None or len(fields) < 20:
        return None
    try:
        argv = arguments_of(pid, proc, 4096)
    except (FileNotFoundError, ProcessLookupError):
        return None
    name = harness_of(argv)
    wrapper, server = bool(name) and is_interpreter(argv), bool(name) and is_server(name, argv)
    launcher = bool(name) and is_launcher(name, argv)
    parent, session, terminal = int(fields[1]), int(fields[3]), int(fields[4])
    return Process(pid, parent, session, fields[19], name, terminal, wrapper=wrapper, server=server, launcher=launcher)


class Ancestry:
    """A process's ancestors, nearest first, itself left out.

    ``complete`` is false where an ancestor could not be read, where there are too many, or where the walk ended at the
    top of a pid namespace that is not the machine's first, so that a harness outside of it cannot be seen.
    ``readable`` is false only in the first two cases. ``terminal`` is the process's own controlling terminal.

    A process that ``hidepid`` hides ends the chain, which is readable. It is complete only if that process is init.
    """

    __slots__ = ("chain", "complete", "readable", "terminal")

    def __init__(self, chain: list[Process], readable: bool, complete: bool, terminal: int = 0) -> None:
        self.chain = chain
        self.readable = readable
        self.complete = complete
        self.terminal = terminal

    def layers(self) -> list[Process]:
        """Harnesses, nearest first. A native child and the wrapper that runs it, of one name, are one: the child.

        So are a private server and the terminal that started it, and a conversation's process and its launcher.
        """
        found: list[Process] = []
        previous: Process | None = None
        for process in self.chain:
            wraps = previous is not None and (previous.server or (process.wrapper and not previous.wrapper))
            is_same = wraps and previous is not None and previous.harness == process.harness
            if process.harness and not is_same and not (found and process is self.launcher_of(found[-1])):
                found.append(process)
            previous = process
        return found

    def launcher_of(self, agent: Process) -> Process | None:
        """Return the daemon that started an agent in this chain, if one did."""
        above = next((one for one in self.chain[self.chain.index(agent) + 1 :] if one.harness), None)
        return above if above is not None and above.launcher and above.harness == agent.harness else None


def ancestry(pid: int, proc: str = "/proc") -> Ancestry:
    """Walk from a process's parent to the top of its tree. Never raises."""
    chain: list[Process] = []
    try:
        fields = stat_fields(pid, proc)
        if fields is None:
            return Ancestry(chain, readable=False, complete=False)
        parent, terminal = int(fields[1]), int(fields[4])
        while parent > 0:
            if len(chain) >= MAX_ANCESTORS:
                return Ancestry(chain, readable=False, complete=False)
            try:
                process = read_process(parent, proc)
            except PermissionError:
                break
            if process is None:
                return Ancestry(chain, readable=False, complete=False)
            chain.append(process)
            parent = process.parent
    except (OSError, ValueError):
        return Ancestry(chain, readable=False, complete=False)
    return Ancestry(chain, True, parent <= 1 and pid_namespace(pid, proc) == INITIAL_PID_NAMESPACE, terminal)
