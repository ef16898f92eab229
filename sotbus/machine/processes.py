"""Process information: start times, parents, and the agent programs among a process's ancestors."""

import os
from collections.abc import Mapping
from typing import NamedTuple

from sotbus.machine import system
from sotbus.machine.harnesses import HarnessTable, is_interpreter

DEAD_STATES = ("Z", "X")
"""The states of a process that has exited: zombie and dead (proc_pid_stat(5), field 3)."""

MAX_ANCESTORS = 64
"""Maximum length of a chain of ancestors. A longer chain is treated as unreadable."""

JOB_VARIABLE = "SOTBUS_JOB"
"""The environment variable that marks the processes of a job. Its value is different for each job."""

SUBAGENT_COMMENT = "# sotbus subagent "
"""The start of the line that a hook puts before a subagent's shell command. The subagent's ID follows.

Claude Code gives a subagent's shell the same ancestors and variables as its parent's. Unlike an assignment, a comment
does not change which permission rules match the command.
"""

SUPERVISOR_SCRIPT = "/sotbus/bus/jobs/supervisor.py"
"""The end of the path of the script that is the parent of a local job."""

RELAY_OPTIONS, RELAY_SCRIPT = "-IS", "/sotbus/agents/mcp/relay.py"
"""Python's options for the script that is the parent of the MCP server, and the end of its path."""

ANCESTRY_ATTEMPTS = 3
"""How often to read a chain of ancestors, in case one of them exits meanwhile, as a background command's shell does."""

INITIAL_PID_NAMESPACE = system.INITIAL_PID_NAMESPACE
"""The inode number of the pid namespace outside all containers (Linux ``PROC_PID_INIT_INO``).

macOS has no pid namespaces, so sot-comm uses the word ``darwin`` there.
"""


class ProcessId(NamedTuple):
    """The identity of a process: its PID, start time, PID namespace and the kernel's boot ID.

    A PID alone is not enough, because it is reused after its process has exited.
    """

    pid: int
    start: int
    """The start time, in clock ticks since boot."""
    pidns: str
    """The inode of the PID namespace, or ``""`` if it is unknown."""
    boot: str
    """The kernel's boot ID, or ``""`` if it is unknown."""

    def matches(self, other: "ProcessId") -> bool:
        """Return whether two identities have the same PID, start time and, if both know it, PID namespace."""
        is_same_namespace = self.pidns == other.pidns or not (self.pidns and other.pidns)
        return self.pid > 0 and self.pid == other.pid and self.start == other.start and is_same_namespace


class Process(NamedTuple):
    """A snapshot of one process.

    :param session: the pid of its session leader, or 0 if that is outside this pid namespace.
    :param start: its start time in clock ticks since boot (proc_pid_stat(5), field 22).
    :param harness: the name of the agent program that it runs, or ``""``.
    :param terminal: the device number of its controlling terminal, or 0.
    :param wrapper: whether it is an interpreter that runs the agent program, perhaps with a native binary as its child.
    :param server: whether it is a private server that the agent program's terminal interface started.
    :param launcher: whether it is the agent program's daemon, which starts a process for each conversation.
    :param supervisor: whether it is the supervisor of a job.
    :param relay: whether it is the relay between an MCP client and the server.
    :param node: whether it is a node that was started on demand.
    """

    pid: int
    parent: int
    session: int
    start: str
    harness: str
    terminal: int
    wrapper: bool
    server: bool = False
    launcher: bool = False
    supervisor: bool = False
    relay: bool = False
    node: bool = False


def stat_fields(pid: int | str, proc: str = "/proc") -> list[str] | None:
    """Return the fields of /proc/<pid>/stat that follow the command name, or None if there is no such process.

    :raises OSError: the process exists and cannot be read; PermissionError if ``hidepid`` hides it.
    """
    return system.stat_fields(pid, proc)


def arguments_of(pid: int, proc: str = "/proc", max_bytes: int = -1) -> list[str]:
    """Return a process's command line, without empty arguments.

    :raises OSError: the process has exited or cannot be read.
    """
    return [word for word in system.arguments(pid, proc, max_bytes) if word]


def environ_at_start(pid: int, proc: str = "/proc") -> dict[str, str]:
    """Return a process's initial environment; empty if it has exited or is not dumpable (PR_SET_DUMPABLE(2const))."""
    try:
        return system.environ(pid, proc)
    except OSError:
        return {}


def find_subagent(
    harness: str, environ: Mapping[str, str], shell_pid: int, proc: str = "/proc", *, harnesses: HarnessTable
) -> str:
    """Return the ID of the subagent that runs a command, from its variables or its shell's comment, or ``""``.

    :param shell_pid: the process that the agent program started for the command.
    """
    kind = harnesses.named(harness)
    if kind is not None and kind.subagent_variable:
        return kind.subagent(environ)
    try:
        command_line = " ".join(arguments_of(shell_pid, proc))
    except OSError:
        return ""
    agent_id, newline, _ = command_line.partition(SUBAGENT_COMMENT)[2].partition("\n")
    return agent_id if newline else ""


def executable_of(pid: int, proc: str = "/proc") -> tuple[str, str]:
    """Return the file name of a process's program, and a path that runs it. On Linux the path outlasts an upgrade.

    :raises OSError: the process has exited or cannot be read.
    """
    return system.executable(pid, proc)


def working_folder_of(pid: int, proc: str = "/proc") -> str:
    """Return a process's working directory.

    :raises OSError: the process has exited or cannot be read.
    """
    return system.working_folder(pid, proc)


def own_pids(proc: str = "/proc") -> list[int]:
    """Return the pids of this user's processes, in ascending order.

    :raises OSError: the processes cannot be listed.
    """
    return system.own_pids(proc)


def start_ticks(pid: int | str, proc: str = "/proc") -> str | None:
    """Return a process's start time in clock ticks since boot, as a string, or None if there is no such process.

    :raises OSError: the process exists, but its stat file cannot be read or contains no start time.
    """
    fields = stat_fields(pid, proc)
    if fields is None:
        return None
    if len(fields) < 20 or not fields[19].isascii() or not fields[19].isdigit():
        raise OSError(f"/proc/{pid}/stat contains no start time")
    return fields[19]


def pid_namespace(pid: int | str, proc: str = "/proc") -> str | None:
    """Return the inode number of a process's pid namespace (pid_namespaces(7)), or None if it cannot be read."""
    return system.pid_namespace(pid, proc)


def is_alive(pid: object, start: object, proc: str = "/proc") -> bool:
    """Return whether the local process with this pid and start time is running; False if that cannot be determined."""
    if type(pid) is not int or pid <= 0 or start is None:
        return False
    try:
        fields = stat_fields(pid, proc)
    except OSError:
        return False
    return fields is not None and len(fields) > 19 and fields[19] == str(start) and fields[0] not in DEAD_STATES


def has_exited(pid: int, start: int, proc: str = "/proc") -> bool:
    """Return whether the local process with this pid and start time has exited; False if that cannot be determined."""
    try:
        fields = stat_fields(pid, proc)
    except OSError:
        return False
    if fields is None:
        return True
    return len(fields) > 19 and (fields[19] != str(start) or fields[0] in DEAD_STATES)


def is_stopped(pid: int, proc: str = "/proc") -> bool:
    """Return whether a process is stopped by a signal, as after Ctrl-Z; False if that is unknown."""
    try:
        return (stat_fields(pid, proc) or [""])[0] == "T"
    except OSError:
        return False


def read_process(pid: int, proc: str = "/proc", *, harnesses: HarnessTable) -> Process | None:
    """Read a process's current state. Return None if it has exited.

    :raises OSError: the process exists but cannot be read.
    """
    fields = stat_fields(pid, proc)
    if fields is None or len(fields) < 20:
        return None
    try:
        argv = arguments_of(pid, proc, 4096)
    except (FileNotFoundError, ProcessLookupError):
        return None
    name = harnesses.recognise_harness(argv)
    wrapper, server = bool(name) and is_interpreter(argv), bool(name) and harnesses.is_server(name, argv)
    launcher = bool(name) and harnesses.is_launcher(name, argv)
    parent, session, terminal = int(fields[1]), int(fields[3]), int(fields[4])
    supervisor = is_interpreter(argv) and next((word for word in argv[1:] if word[0] != "-"), "").endswith(
        SUPERVISOR_SCRIPT
    )
    return Process(
        pid,
        parent,
        session,
        fields[19],
        name,
        terminal,
        wrapper=wrapper,
        server=server,
        launcher=launcher,
        supervisor=supervisor,
        relay=len(argv) > 2 and argv[1] == RELAY_OPTIONS and argv[2].endswith(RELAY_SCRIPT),
        node=argv[-3:-1] == ["serve", "--detached"],
    )


class Ancestry(NamedTuple):
    """A process's ancestors, nearest first, excluding the process itself.

    - ``readable``: false if reading an ancestor failed, or if there are more than ``MAX_ANCESTORS``.
    - ``complete``: true only if the chain is readable and reaches the machine's init process. It is false in a nested
      pid namespace, such as a container, because an agent program outside the namespace would be invisible.
    - ``terminal``: the controlling terminal of the process itself.
    - ``job``: the marker of the job that the process is part of, or ``""``. The chain then ends with the job.

    If /proc hides an ancestor (the mount option ``hidepid``), the chain ends just below that ancestor. This leaves
    ``readable`` true. ``complete`` is then false, unless the hidden ancestor is init.
    """

    chain: list[Process]
    readable: bool
    complete: bool
    terminal: int = 0
    job: str = ""

    def layers(self) -> list[Process]:
        """Return the ancestors that are agent programs, nearest first, with one process for each agent.

        An agent may consist of a parent and a child process, and is then represented by the child. There are three such
        pairs: an interpreter and the native binary that it runs, a terminal interface and its private server, and a
        daemon and the process that it started for a conversation.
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
        """Return the daemon process that started the agent process ``agent``, or None if no daemon did.

        Only the nearest agent program above ``agent`` is considered. It must be the same program, running as a daemon.
        """
        above = next((process for process in self.chain[self.chain.index(agent) + 1 :] if process.harness), None)
        return above if above is not None and above.launcher and above.harness == agent.harness else None


def ancestry(pid: int, proc: str = "/proc", *, harnesses: HarnessTable) -> Ancestry:
    """Collect a process's ancestors, from its parent to the root of the process tree or of its job. Never raises."""
    for _ in range(ANCESTRY_ATTEMPTS):
        found = _all_ancestors(pid, proc, harnesses)
        if found.readable:
            break
    chain = found.chain
    supervised = next((at + 1 for at, process in enumerate(chain) if process.supervisor), 0)
    job = _job_marker(pid, proc)
    # A supervisor adopts the node that its job has started. Any other process may have cleared the job's environment.
    if supervised and not any(process.node for process in chain[:supervised]):
        del chain[supervised:]
        markers = (_job_marker(process.pid, proc) for process in chain)
        job = job or next(filter(None, markers), "unknown")
    elif job:  # a scheduler's job, or a process that has outlived its parent
        while chain and _job_marker(chain[-1].pid, proc) != job:
            chain.pop()
    return found._replace(job=job)


def _job_marker(pid: int, proc: str) -> str:
    return (os.environ if pid == os.getpid() else environ_at_start(pid, proc)).get(JOB_VARIABLE, "")


def _all_ancestors(pid: int, proc: str, harnesses: HarnessTable) -> Ancestry:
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
                process = read_process(parent, proc, harnesses=harnesses)
            except PermissionError:
                break
            if process is None:
                return Ancestry(chain, readable=False, complete=False)
            chain.append(process)
            parent = process.parent
    except (OSError, ValueError):
        return Ancestry(chain, readable=False, complete=False)
    return Ancestry(chain, True, parent <= 1 and pid_namespace(pid, proc) == INITIAL_PID_NAMESPACE, terminal)
