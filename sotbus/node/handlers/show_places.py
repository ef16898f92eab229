"""The search for the terminal in which the person can answer a session."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.client.session.unprompted import list_terminals
from sotbus.machine.processes import environ_at_start
from sotbus.plugin.defaults import ancestry, read_process
from sotbus.wire.show import SessionPlace

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.machine.process_watch import Processes
    from sotbus.wire.resolve.directory import RegisteredSession

MAX_PLACES = 5


def find_places(session: RegisteredSession, processes: Processes, client: Client) -> list[SessionPlace]:
    """Return the terminal of a running session. This blocks.

    A daemon's conversation cannot be traced to its terminal, so it gets each of that program's in its project.
    """
    pid = processes.locate(session.process) if session.process else 0
    if not pid:
        return []
    if processes.is_contained(session.process):  # its variables describe the container
        return [SessionPlace(pid=pid)]
    pids = [pid]
    if session.shared and not _has_terminal(pid, processes.proc):
        wanted = session.harness, session.cwd
        pids = [found.pid for found in list_terminals(client) if (found.harness, found.root) == wanted] or pids
    return [_describe(each, processes.proc) for each in pids[:MAX_PLACES]]


def _has_terminal(pid: int, proc: str) -> bool:
    try:
        process = read_process(pid, proc)
    except OSError:
        return False
    return process is not None and bool(process.terminal)


def _describe(pid: int, proc: str) -> SessionPlace:
    """Name a process's pane only if that is its terminal. An editor or a daemon may have inherited the variables."""
    place = SessionPlace(pid=pid)
    environ = environ_at_start(pid, proc)
    socket, _, server = environ.get("TMUX", "").rpartition(",")[0].rpartition(",")
    family = ancestry(pid, proc)
    in_terminal = [process for process in family.chain if process.terminal == family.terminal]
    owner = next((process for process in family.chain if process not in in_terminal), None)
    if family.terminal and owner is not None and str(owner.pid) == server:
        place.update(tmux_socket=socket, tmux_pane=environ.get("TMUX_PANE", ""))
    return place
