"""The calling session: its project, its self file, and the process or conversation that it belongs to.

Two sessions of one box and one folder must never take each other's handle, whether or not a launcher pinned anything.
:mod:`sotbus.comm.session.session` finds out which session this process belongs to.

The key is the pin, else the row, else the nearest agent harness, or its conversation where one process of it runs
several, else the tmux pane, else the terminal's session leader.
"""

from __future__ import annotations

import os

from sotbus.comm.session.self_file import NOPANE, TEMP_BYTES, row_leaf, row_of
from sotbus.errors import BadRequest, FolderError, GateRefused
from sotbus.machine import harnesses
from sotbus.machine.box import MAX_LEAF_BYTES, host_problem
from sotbus.machine.processes import Ancestry, ProcessId, ancestry, is_alive, pid_namespace, start_ticks
from sotbus.wire.message import shown, unicode_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

    from sotbus.comm.folder import Folder
    from sotbus.comm.registry.entry import Entry
    from sotbus.machine.box import Box
    from sotbus.machine.processes import Process


class Project:
    """``root`` is canonical, ``repo`` the folder's name as it was written before links were resolved."""

    __slots__ = ("repo", "root")

    def __init__(self, root: str, repo: str) -> None:
        self.root = root
        self.repo = repo

    def check(self) -> None:
        """Refuse a folder whose path a self file or a registry could not carry. *Errors*: BadRequest."""
        for path in (self.root, self.repo):
            if any(c < " " or c == "\x7f" for c in path):
                raise BadRequest(
                    f"FAILED: the project folder's name has a control character ({path!r}); nothing was written"
                )
            if any("\ud800" <= c <= "\udfff" for c in path):
                raise BadRequest(f"FAILED: the project folder's name is not UTF-8 ({path!r}); nothing was written")


def project_of(folder: str, logical: str | None = None) -> Project:
    """The project around a folder. :param logical: the same folder as the shell names it, with its links."""
    here = os.path.realpath(folder)
    top = here
    while not _is_checkout(top):
        above = os.path.dirname(top)
        if above == top:
            return Project(here, os.path.basename(logical or folder) or os.path.basename(here))
        top = above
    return Project(top, os.path.basename(top))


def project_here(environ: Mapping[str, str]) -> Project:
    """The project around this process's directory.

    *Errors*: OSError where the directory is gone.
    """
    here = os.getcwd()
    logical = environ.get("PWD", "")
    if os.path.isabs(logical):
        try:
            if os.path.samefile(logical, here):
                return project_of(here, logical)
        except OSError:
            pass
    return project_of(here)


def _is_checkout(folder: str) -> bool:
    """Whether git takes this folder for the top of a work tree: a ``.git`` file, or a ``.git`` folder with a HEAD."""
    git = folder + "/.git"
    return os.path.isfile(git) or os.path.lexists(git + "/HEAD")


REPIN_HINT = "unset SOT_COMM_SELF_FILE and SOT_WORKSPACE_ID, then run 'sotbus join'"

ROOT_SUFFIX = len("-01234567.txt")
"""Length of the end of a self file's name that tells one session's projects apart."""


class Session:
    """This process's session.

    :param own_path: the self file that is this session's alone.
    :param shared_path: the box's ``nopane`` file, written for other clients; None for a pin or a row.
    :param row: the workspace id its registry entry gets, or ``""``.
    :param process: pid and start tick that a join records; ``(0, "")`` where it is not known, or runs other
        conversations too.
    :param harness: the name of the nearest harness among the ancestors, or ``""``.
    :param conversation: the harness's conversation, where its process runs several; ``""`` otherwise.
    :param shared: pid and start tick of the process that runs this conversation and others.
    :param retired: the self file that earlier releases gave to all conversations of that process, or ``""``.

    ``slot`` names the session's self file in its registry entry, which shows whose entry it is. ``own_path`` is ``""``
    where the call's conversation is not known; such a session may do nothing.
    """

    def __init__(
        self,
        own_path: str,
        shared_path: str | None,
        row: str,
        process: tuple[int, str],
        harness: str,
        ancestors: Ancestry,
        box: Box,
        *,
        conversation: str = "",
        shared: tuple[int, str] = (0, ""),
        retired: str = "",
    ) -> None:
        self.own_path = own_path
        self._leaf = unicode_of(os.path.basename(own_path))
        self.shared_path = shared_path if shared_path != own_path else None
        self.row = row
        self.harness = harness
        self.ancestry = ancestors
        self.box = box
        self.pidns = pid_namespace(os.getpid(), box.proc) or ""
        self.process = self.identify(*process)
        """Its own process; the PID is 0 if it has none."""
        self.conversation = conversation
        self.shared = self.identify(*shared)
        """The process that it shares with other conversations; the PID is 0 if there is none."""
        self.retired = retired
        self.subagent = ""
        """The ID of the subagent that calls, where the harness gives it a conversation ID of its own."""
        self._agent_key = ""
        if harness and not self.guarded:
            pid, start = process if process[0] else shared
            self._agent_key = "-".join(filter(None, (harness, str(pid), start, conversation)))

    @property
    def host(self) -> str:
        """The host name in its registry entry."""
        return self.box.declared_host

    def identify(self, pid: int, start: str) -> ProcessId:
        """Return the identity of a process in this PID namespace, given its start tick as /proc shows it."""
        return ProcessId(pid, int(start or 0), self.pidns, self.box.boot_id or "")

    def is_alive(self, pid: int, start: int) -> bool:
        """Check whether a process runs in this PID namespace, for :meth:`Entry.is_alive`."""
        return is_alive(pid, start, self.box.proc)

    @property
    def running_in(self) -> ProcessId:
        """Its process, whether or not other conversations share it."""
        return self.process if self.process.pid else self.shared

    @property
    def key(self) -> str:
        """The name of its record. An agent's key is the same in every directory."""
        return self._agent_key or self.slot

    @property
    def fork_path(self) -> str:
        """Its self file if another process runs the same conversation, and has the usual file."""
        return f"{self.own_path[:-ROOT_SUFFIX]}-{self.shared.pid}-{self.shared.start}{self.own_path[-ROOT_SUFFIX:]}"

    def become_script(self) -> None:
        """Act as a script that lives as long as the harness's tool call, and not as the agent."""
        chain = self.ancestry.chain
        below = chain[: chain.index(self.ancestry.layers()[0])]
        pid = below[-1].pid if below else os.getpid()
        self.process = self.identify(pid, start_ticks(pid, self.box.proc) or "")
        self.harness, self.conversation, self.shared = "", "", self.identify(0, "")

    def become_fork(self) -> None:
        self.own_path = self.fork_path
        self._leaf = unicode_of(os.path.basename(self.own_path))

    @property
    def slot(self) -> str:
        """The self file's name; for a private file with its folder's inode, the same through every mount of it."""
        leaf = self._leaf
        if not leaf.startswith(self.box.declared_host + "__"):
            try:
                leaf += f"-{os.stat(os.path.dirname(self.own_path)).st_ino}"
            except OSError:
                pass  # the folder is not there yet, so neither is anything that names this slot
        return leaf

    @property
    def guarded(self) -> bool:
        """Whether the environment gave the slot (a pin, a row): the conflict guard and the agent gate hold there."""
        return self.shared_path is None and not self.own_path.endswith(NOPANE)

    def entry_fields(self) -> dict[str, Any]:
        """The registry entry's fields about the session: its slot, its conversation and its process.

        ``pidns`` is the pid namespace in which the pid means anything. A conversation has no ``pid`` of its own:
        the process that it shares with others is ``shared_pid``.
        """
        fields: dict[str, Any] = {"slot": self.slot}
        if self.conversation:
            fields["conversation"] = self.conversation
        if self.process.pid:
            fields |= {"pid": self.process.pid, "start": self.process.start}
        elif self.shared.pid:
            fields |= {"shared_pid": self.shared.pid, "shared_start": self.shared.start}
        if len(fields) > 1 and self.pidns:
            fields["pidns"] = self.pidns
        return fields

    def recorded_by(self, entry: Entry | None) -> bool:
        """Check whether a registry entry is this session's in this project."""
        if entry is None or (entry.slot and not entry.slot.startswith(self._leaf)):
            return False  # without reading self.slot, which may ask the file system
        return bool(entry.belongs_to(slot=self.slot, process=self.process))

    def has_joined_as(self, entry: Entry) -> bool:
        """Check whether a registry entry is this session's; for an agent, in any project."""
        if self.recorded_by(entry):
            return True
        if not self._agent_key or not entry.has_process(self.running_in.pid, self.running_in.start):
            return False
        return entry.slot[:-ROOT_SUFFIX] == self._leaf[:-ROOT_SUFFIX]

    def is_process_of(self, entry: Entry) -> bool:
        """Check whether a registry entry is this session's, or records its process, in any project."""
        return self.recorded_by(entry) or (entry.is_on(self.host) and bool(entry.belongs_to(process=self.process)))

    def taken_by_another(self, entry: Entry | None) -> bool:
        """Check whether another session of this box holds a registry entry, and may be alive."""
        return entry is not None and not self.recorded_by(entry) and entry.may_be_alive(self)

    def may_adopt(self, entry: Entry) -> bool:
        """Check whether this session may use an entry that only the box's shared self file names.

        It never may use a conversation's, which can be resumed at any time and has a self file of its own.
        """
        return not entry.is_conversation and not self.taken_by_another(entry)

    def check_named(self) -> None:
        """Refuse a call whose harness runs several conversations and does not name this one. *Errors*: GateRefused."""
        if not self.own_path:
            from sotbus.comm.session.conversation import unnamed

            raise unnamed(self.harness, self.shared.pid)

    def check_gate(self, entry: Entry | None, *, repin: bool = False) -> None:
        """Refuse a pin or a row that a nested agent or another conversation merely inherited.

        At most one harness may lie between this process and the one that joined, that one included; where no joined
        process is among the ancestors, between this process and the top of its tree. All conversations of one process
        inherit its environment; the one that joined with the pin keeps it.

        :param repin: take it over from another conversation.

        *Errors*: :class:`GateRefused`.
        """
        self.check_named()
        if not self.guarded:
            return
        if not self.ancestry.readable:
            raise GateRefused(
                "cannot read all of this process's ancestors, so it may not use a pinned identity; nothing was written",
                hint=REPIN_HINT,
            )
        chain = self.ancestry.chain
        joined = next((one for one in chain if entry is not None and entry.has_process(one.pid, one.start)), None)
        below = chain[: chain.index(joined) + 1] if joined is not None else chain
        layers = Ancestry(below, readable=True, complete=True).layers()
        if len(layers) > 1:
            raise GateRefused(
                f"another agent ({layers[0].harness}, pid {layers[0].pid}) runs between this process and the session "
                "that owns this identity, so this process may not use it; nothing was written",
                hint=REPIN_HINT,
            )
        other = entry.conversation if entry is not None else ""
        if entry is None or repin or not self.conversation or not other or other == self.conversation:
            return
        if entry.may_be_alive(self):
            raise GateRefused(
                f"another conversation of {self.harness} holds this identity ({shown(other)[:64]}), so this "
                "conversation may not use it; nothing was written",
                hint="unset SOT_COMM_SELF_FILE and SOT_WORKSPACE_ID, or run 'sotbus join --repin' to take it over",
            )

    def check_names(self) -> None:
        """Refuse a self file whose name no file system takes, before anything is written. *Errors*: FolderError."""
        if len(os.fsencode(os.path.basename(self.own_path))) + TEMP_BYTES > MAX_LEAF_BYTES:
            raise FolderError(
                f"FAILED: the self file's name is too long ({self.own_path}); nothing was written",
                hint="use a shorter SOT_SELF_HOST, SOT_WORKSPACE_ID or SOT_COMM_SELF_FILE",
            )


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
