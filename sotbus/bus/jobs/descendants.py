"""The processes that a job has started, as its supervisor finds them.

The supervisor loads this file by its path, so it does not import sotbus.

On Linux the supervisor adopts the job's orphans, so every process of the job stays its descendant. Elsewhere a process
is recognised by its parent, its Unix session, or the job's marker in its environment. An orphan that has left the
session and hides its environment is missed there.

Some processes that a job happens to start are shared with other programs. Neither they nor their descendants are part
of the job: the node, another job, an ssh control master with its proxy, and ``SERVICES``. A tmux server is shared too,
but may be running the job's work, so it is reported and never signalled.
"""

from __future__ import annotations

import os
from contextlib import suppress
from itertools import pairwise

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

    from sotbus.machine.interface import System

JOB_VARIABLE, SUPERVISOR_SCRIPT = "SOTBUS_JOB", "/sotbus/bus/jobs/supervisor.py"
"""The signs of a job, as in :mod:`sotbus.machine.processes`."""

NODE_ARGUMENTS = {("serve", "--detached"), ("setup", "--enrol"), ("node", "--revive")}
"""The arguments with which :mod:`sotbus.client.session.autostart` and :mod:`sotbus.node.keeper` start a node."""

SERVICES = {"gpg-agent", "dirmngr", "keyboxd", "git-credential-cache--daemon", "credential-cache--daemon"}
"""The daemons that their first client starts for all of a user's programs. git runs its own as a subcommand."""

ARGUMENT_BYTES = 4096


class JobProcess:
    """A process as it was at one moment.

    :param fields: the result of :meth:`System.stat_fields`.
    """

    __slots__ = ("arguments", "has_exited", "is_busy", "is_shared", "parent", "pid", "session", "start")

    def __init__(self, pid: int, fields: list[str]) -> None:
        self.pid, self.parent, self.session, self.start = pid, int(fields[1]), int(fields[3]), fields[19]
        self.has_exited = fields[0] in "ZX" and int(fields[17]) <= 1  # other threads may outlive the first
        self.is_busy = fields[0] in "RD"
        self.arguments: list[str] = []
        self.is_shared = False

    @property
    def program(self) -> str:
        return os.path.basename(self.arguments[0]) if self.arguments else ""


class Descendants:
    """The finder of a job's processes. Create it before the command starts, and then set ``command`` to its pid.

    :param marker: the value of ``JOB_VARIABLE`` in the command's environment.
    :param bell: the path of the FIFO that the node has open.
    """

    def __init__(self, system: System, marker: str, bell: str) -> None:
        self._system, self._marker, self._bell = system, marker, bell
        self._seen: set[tuple[int, str]] = set()
        self.are_adopted = system.adopt_orphans()
        self.command = 0

    def find(self) -> list[JobProcess]:
        """Return the job's running processes, parents before their children. This reads all processes."""
        children: dict[int, list[JobProcess]] = {}
        with suppress(OSError):
            for process in filter(None, map(self._read, self._system.all_pids(self._system.PROC))):
                children.setdefault(process.parent, []).append(process)
        roots = [p for siblings in children.values() for p in siblings if self._is_root(p)]
        found = _with_descendants(roots, children)
        self._seen = {(process.pid, process.start) for process in found}
        for process in found:
            with suppress(OSError):
                words = self._system.arguments(process.pid, self._system.PROC, ARGUMENT_BYTES)
                process.arguments = [word for word in words if word]
        others = [process for process in found if process.pid != self.command]
        servers = [process for process in others if _is_tmux_server(process)]
        foreign = [*filter(self._is_foreign, others), *self._ssh_proxies(others)]
        for process in self._with_offspring(servers, roots, children):
            process.is_shared = True
        hidden = {process.pid for process in self._with_offspring(foreign, roots, children)}
        return [process for process in found if not process.has_exited and process.pid not in hidden]

    def is_running(self, process: JobProcess) -> bool:
        """Return whether a process still runs, and its pid has not been reused."""
        now = self._read(process.pid)
        return now is not None and now.start == process.start and not now.has_exited

    def signal(self, process: JobProcess, number: int) -> bool:
        """Signal a process unless it has exited. Return False if it is shared, or belongs to another user."""
        try:
            if not process.is_shared and self.is_running(process):
                os.kill(process.pid, number)
        except OSError as error:
            return isinstance(error, ProcessLookupError)
        return not process.is_shared

    def _read(self, pid: int) -> JobProcess | None:
        try:
            return JobProcess(pid, self._system.stat_fields(pid, self._system.PROC) or [])
        except (OSError, IndexError):
            return None

    def _is_root(self, process: JobProcess) -> bool:
        """Return whether a process is the job's for a reason other than that its parent is."""
        if self.are_adopted:
            return process.parent == os.getpid()
        if process.session == self.command or (process.pid, process.start) in self._seen:
            return True
        is_marked = process.parent == 1 and bool(self._marker) and self._read_marker(process) == self._marker
        return is_marked and process.pid != os.getpid()

    def _is_foreign(self, process: JobProcess) -> bool:
        """Return whether a process is a node, part of another job, or a shared service."""
        words = process.arguments
        if _is_ssh_master(process) or SERVICES.intersection([process.program, *words[1:2]]):
            return True
        if any(word.endswith(SUPERVISOR_SCRIPT) for word in words[1:3]) or _is_node(process):
            return True
        if "serve" in words and os.path.realpath(self._bell) in self._open_files(process):
            return True
        # The orphans of another job come here once their own supervisor has exited.
        return process.parent == os.getpid() and self._read_marker(process) not in ("", self._marker)

    def _ssh_proxies(self, processes: list[JobProcess]) -> list[JobProcess]:
        """Find the ``ProxyJump`` and ``ProxyCommand`` processes of control masters, which are not their children.

        A master holds the pipes to its proxy's input and output, but also those of each client that it is serving.
        """
        if not (masters := list(filter(_is_ssh_master, processes))):
            return []
        pipes = {path for master in masters for path in self._open_files(master) if path.startswith("pipe:")}
        if not pipes:  # the system does not show them
            return [process for process in processes if process.program == "ssh" and "-W" in process.arguments]
        for client in processes:
            if client.program == "ssh" and "-W" not in client.arguments:
                pipes.difference_update(self._open_files(client))
        return [process for process in processes if len(pipes.intersection(self._open_files(process))) >= 2]

    def _with_offspring(
        self, parents: list[JobProcess], roots: list[JobProcess], children: dict[int, list[JobProcess]]
    ) -> list[JobProcess]:
        """Add to ``parents`` their descendants, and the orphans in the sessions that they have created."""
        family = _with_descendants(parents, children)
        sessions = {process.session for process in family if process.session == process.pid or _is_node(process)}
        sessions.discard(self.command)
        return _with_descendants([*family, *(root for root in roots if root.session in sessions)], children)

    def _read_marker(self, process: JobProcess) -> str:
        try:
            return self._system.environ(process.pid, self._system.PROC).get(JOB_VARIABLE, "")
        except OSError:
            return ""

    def _open_files(self, process: JobProcess) -> list[str]:
        try:
            return self._system.open_files(process.pid, self._system.PROC)
        except OSError:
            return []


def _with_descendants(parents: Iterable[JobProcess], children: dict[int, list[JobProcess]]) -> list[JobProcess]:
    """List processes and their descendants, each once, and a generation at a time."""
    given = {process.pid: process for process in parents}
    found = [process for process in given.values() if process.parent not in given]
    listed = set(found)
    for process in found:
        found += (new := [child for child in children.get(process.pid, ()) if child not in listed])
        listed.update(new)
    return found


def _is_node(process: JobProcess) -> bool:
    return not NODE_ARGUMENTS.isdisjoint(pairwise(process.arguments))


def _is_ssh_master(process: JobProcess) -> bool:
    """Recognise the title that ssh takes under ``ControlPersist``: ``ssh: PATH [mux]``."""
    title = " ".join(process.arguments)
    return title.startswith("ssh: ") and (title.rstrip().endswith("[mux]") or process.session == process.pid)


def _is_tmux_server(process: JobProcess) -> bool:
    return process.program.startswith("tmux") and process.session == process.pid
