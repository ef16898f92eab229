"""Which session this process belongs to: the key of its own self file, and the process that a join records.

The key is the pin, else the row, else the nearest agent harness, or its conversation where one process of it runs
several, else the tmux pane, else the terminal's session leader.
"""

from __future__ import annotations

import os

from sotbus.comm.session.self_file import NOPANE, row_leaf, row_of
from sotbus.comm.session.session import Session
from sotbus.errors import FolderError
from sotbus.machine import harnesses
from sotbus.machine.box import host_problem
from sotbus.machine.processes import Ancestry, ancestry, is_alive, pid_namespace, start_ticks

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.comm.folder import Folder
    from sotbus.machine.box import Box
    from sotbus.machine.processes import Process

SHARED_PID = "SOTBUS_SHARED_PID"
"""Set by an extension to its process's pid, where only some processes of a harness run several conversations."""


def session_here(folder: Folder, box: Box, environ: Mapping[str, str], root: str, parent: str = "") -> Session:
    """This process's session, by the environment and its ancestors.

    :param root: the project root; it is part of the own file's name, so that a terminal that moves between two projects
        keeps the handle it has in each.
    :param parent: the conversation to use instead of the one that the environment names, which is its subagent.

    *Errors*: :class:`FolderError` where the declared host cannot name a file; nothing was made.
    """
    problem = host_problem(box.declared_host)
    pin, row = environ.get("SOT_COMM_SELF_FILE", ""), environ.get("SOT_WORKSPACE_ID", "")
    if problem:
        raise FolderError(
            f"FAILED: {problem}, so it cannot be used in the self file's name; nothing was written",
            hint="set SOT_SELF_HOST to a plain host name",
        )
    ancestors = ancestry(os.getpid(), box.proc)
    layers = ancestors.layers()
    harness = layers[0] if layers else None
    process = shared = session_leader = (0, "")
    conversation, hidden = "", ""
    if harness is None:
        if not ancestors.complete:
            hidden, conversation = _hidden_harnesses(environ)
        if not conversation:
            session_leader = leader(ancestors, box.proc)
            process = session_leader if is_alive(*session_leader, box.proc) else _outermost(ancestors)
    elif harnesses.is_shared(harness.harness) or environ.get(SHARED_PID) == str(harness.pid):
        between = [one.pid for one in ancestors.chain[: ancestors.chain.index(harness)]]
        shared = (harness.pid, harness.start)
        conversation = parent or _conversation(harness.harness, environ, between[::-1], box.proc)
    else:
        process = (harness.pid, harness.start)
    if harness and (pin or row) and (daemon := harness if conversation else ancestors.launcher_of(harness)):
        from sotbus.comm.session.conversation import environ_of_daemon

        inherited = environ_of_daemon(harness.harness, daemon.pid, box.proc)
        pin = "" if pin == inherited.get("SOT_COMM_SELF_FILE") else pin
        row = "" if row == inherited.get("SOT_WORKSPACE_ID") else row
    name = harness.harness if harness else ""
    base = f"{folder.selves}/{box.declared_host}__"

    def made(own: str, nopane: str | None, row: str, retired: str = "") -> Session:
        return Session(
            own, nopane, row, process, name, ancestors, box, conversation=conversation, shared=shared, retired=retired
        )

    if pin:
        pin = os.path.abspath(pin)
        return made(pin, None, row_of(pin, box.declared_host))
    if row:
        return made(f"{base}{row_leaf(row)}.txt", None, row)
    from zlib import crc32

    ending = f"-{crc32(os.fsencode(root)):08x}.txt"
    nopane = base + NOPANE[2:]
    if shared[0]:
        retired = f"{base}sotbus-{name}-{shared[0]}-{shared[1]}{ending}"
        return made(f"{base}sotbus-{name}-thread-{conversation}{ending}" if conversation else "", nopane, "", retired)
    key = hidden or _key(environ, ancestors, session_leader, box.proc)
    return made(f"{base}sotbus-{key}{ending}" if key else nopane, nopane, "")


def _conversation(harness: str, environ: Mapping[str, str], below: Sequence[int] = (), proc: str = "/proc") -> str:
    from sotbus.comm.session.conversation import conversation_of

    return conversation_of(harness, environ, below, proc)


def _hidden_harnesses(environ: Mapping[str, str]) -> tuple[str, str]:
    """The key of a session whose harness may be out of sight, and its conversation if that shares a process.

    One ID in the environment may be inherited from an outer harness, but all of them together are the innermost one's.
    """
    parts, conversations = [], []
    for kind in harnesses.known():
        named = kind.conversation(environ) if kind.variables else ""
        if named and kind.one_process_each:
            parts.append(f"{kind.name}-{row_leaf(named)[:64]}")
        elif named:
            conversations.append(_conversation(kind.name, environ))
            parts.append(f"{kind.name}-thread-{conversations[-1]}")
    return "-".join(parts), next(iter(conversations), "")


def leader(ancestors: Ancestry, proc: str = "/proc") -> tuple[int, str]:
    """Pid and start tick of the session leader (setsid(2)), or ``(0, "")`` where it cannot be seen.

    A shell that entered this pid namespace from outside (nsenter(1), some container tools) left its leader there: the
    outermost ancestor of that session stands for it.
    """
    pid = os.getsid(0)
    if pid == 0:
        return _outermost(ancestors)
    try:
        start = start_ticks(pid, proc)
    except OSError:
        start = None
    return (pid, start) if start else (0, "")


def _outermost(ancestors: Ancestry) -> tuple[int, str]:
    """The outermost ancestor in this process's session, or ``(0, "")``. It replaces an exited or hidden leader."""
    found, session = (0, ""), os.getsid(0)
    for process in ancestors.chain if ancestors.readable else ():
        if process.session != session:
            break
        found = process.pid, process.start
    return found


def _key(environ: Mapping[str, str], ancestors: Ancestry, process: tuple[int, str], proc: str) -> str:
    """The part of the own self file's name that identifies a session outside a row; ``""`` where nothing does."""
    layers = ancestors.layers()
    if layers:
        return f"{layers[0].harness}-{layers[0].pid}-{layers[0].start}"
    server = _tmux_server(environ, ancestors)
    if server is not None:
        return f"tmux-{server.pid}-{server.start}-{environ['TMUX_PANE'][1:]}"
    if process[0]:
        return f"leader-{process[0]}-{process[1]}"
    sid, terminal = os.getsid(0), _terminal()
    if sid > 0:
        return f"sid-{sid}-{terminal}"
    return f"ns-{pid_namespace(os.getpid(), proc) or 0}-{terminal}" if terminal else ""


def _tmux_server(environ: Mapping[str, str], ancestors: Ancestry) -> Process | None:
    """The tmux server whose pane this process works in; None in a terminal that only inherited a pane's variables.

    The pane's own process is the server's child; another terminal opened from it has another controlling terminal.
    """
    words = environ.get("TMUX", "").split(",")
    pane = environ.get("TMUX_PANE", "")
    if len(words) < 2 or not (pane.startswith("%") and pane[1:].isascii() and pane[1:].isdigit()):
        return None
    chain = ancestors.chain
    for at, process in enumerate(chain):
        if str(process.pid) == words[1] and at > 0:
            terminals = {one.terminal for one in chain[:at] if one.terminal} | {ancestors.terminal} - {0}
            return process if len(terminals) <= 1 else None
    return None


def _terminal() -> int:
    """The device number of the terminal on a standard stream, 0 without one."""
    for fd in (0, 1, 2):
        try:
            if os.isatty(fd):
                return os.fstat(fd).st_rdev
        except OSError:
            continue
    return 0
