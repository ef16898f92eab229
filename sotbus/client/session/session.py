"""The calling session: its project, the file that stores its handle, and its process or conversation.

The file that stores the handle between commands is the *self file*. Each session has its own, so that two sessions on
one machine never take each other's handle. :func:`session_here` chooses the file by the first of these that exists:

1. a *pin*: the file's path, which the program that started the session has set in ``$SOT_COMM_SELF_FILE``;
2. a *row*: the ID under which a daemon tracks the session, in ``$SOT_WORKSPACE_ID``;
3. the nearest ancestor process that is an agent program, or the calling conversation if that process runs several;
4. the tmux pane;
5. the terminal's session leader.

In a job, only the job's own processes count as ancestors, and the outermost of them replaces 4 and 5. An agent's
conversation ID in the environment counts only if that agent is among the ancestors.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.client.session.self_file import NOPANE, TEMP_BYTES, find_row_id, row_leaf
from sotbus.errors import BadRequest, FolderError, GateRefused
from sotbus.machine import PROC
from sotbus.machine.box import MAX_LEAF_BYTES, host_problem
from sotbus.machine.harnesses import HarnessTable
from sotbus.machine.processes import (
    INITIAL_PID_NAMESPACE,
    Ancestry,
    ProcessId,
    ancestry,
    is_alive,
    pid_namespace,
    read_process,
    start_ticks,
)
from sotbus.wire.message import shown, to_valid_unicode

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.folder.folder import Folder
    from sotbus.folder.registry.entry import Entry
    from sotbus.machine.box import Box
    from sotbus.machine.processes import Process

OWN_SELF_FILE = "__sotbus-"
"""The text after the host name in the name of a self file that sotbus has chosen."""

REPIN_HINT = "unset SOT_COMM_SELF_FILE and SOT_WORKSPACE_ID, then run 'sotbus join'"

ROOT_SUFFIX = len("-01234567.txt")
"""Length of the suffix, a checksum of the project root, in the name of the file that stores a session's handle."""

SHARED_PID = "SOTBUS_SHARED_PID"
"""The environment variable that an agent's extension sets to its PID, if that process runs several conversations.

It is needed for agent programs in which only some processes run several.
"""


class Project(NamedTuple):
    """The project that a process works in: the enclosing git checkout, or else the process's working directory.

    ``root`` is the project folder's path, with symlinks resolved. ``repo`` is the project's name, which is the last
    part of ``root``. Outside a checkout, it is the last part of the path as the shell shows it, which may be a symlink.
    """

    root: str
    repo: str

    def check(self) -> None:
        """Check that the project's path and name are UTF-8 without control characters, so that they can be stored.

        *Errors*: BadRequest.
        """
        for path in (self.root, self.repo):
            if any(c < " " or c == "\x7f" for c in path):
                raise BadRequest(
                    f"FAILED: the project folder's name has a control character ({path!r}); nothing was written"
                )
            if any("\ud800" <= c <= "\udfff" for c in path):
                raise BadRequest(f"FAILED: the project folder's name is not UTF-8 ({path!r}); nothing was written")


def find_project(folder: str, logical: str | None = None) -> Project:
    """Return the project that contains a folder.

    :param logical: the folder's path as the shell shows it, with symlinks unresolved.
    """
    here = os.path.realpath(folder)
    top = here
    while not _is_checkout(top):
        above = os.path.dirname(top)
        if above == top:
            return Project(here, os.path.basename(logical or folder) or os.path.basename(here))
        top = above
    return Project(top, os.path.basename(top))


def project_here(environ: Mapping[str, str]) -> Project:
    """Return the project that contains the working directory.

    *Errors*: OSError if the directory has been removed.
    """
    here = os.getcwd()
    logical = environ.get("PWD", "")
    if os.path.isabs(logical):
        try:
            if os.path.samefile(logical, here):
                return find_project(here, logical)
        except OSError:
            pass
    return find_project(here)


def _is_checkout(folder: str) -> bool:
    """Check whether a folder is the top of a git work tree: it has a ``.git`` file, or a ``.git/HEAD``."""
    git = folder + "/.git"
    return os.path.isfile(git) or os.path.lexists(git + "/HEAD")


def agent_key(harness: str, pid: int, start: str, conversation: str, mark: str = "") -> str:
    """Return the :attr:`Session.key` of an agent's session, from its process and its conversation in that process.

    :param mark: the result of :func:`namespace_mark`, which a conversation's key does not need.
    """
    return "-".join(filter(None, (harness, str(pid), start, conversation or mark)))


def namespace_mark(pidns: str) -> str:
    """Return the text that marks the files of a session in a container, or ``""`` outside of containers.

    Two containers that start together give their agents the same pid and the same start time.
    """
    return "" if pidns in ("", INITIAL_PID_NAMESPACE) else f"ns{pidns}"


def make_slot(path: str, host: str) -> str:
    """Return the value that marks a registry entry as that of the session with this self file: the file's name.

    A file name that does not begin with this host's name may not be unique, so the inode number of the file's folder is
    then appended. The folder's path would not do, because it can differ between mounts.
    """
    leaf = to_valid_unicode(os.path.basename(path))
    if not leaf.startswith(host + "__"):
        try:
            leaf += f"-{os.stat(os.path.dirname(path)).st_ino}"
        except OSError:
            pass  # the folder is not there yet, so neither is anything that names this slot
    return leaf


def find_pin(slot: str, host: str, harness: str = "") -> str:
    """Return the :attr:`Session.pin` of the session with this slot."""
    is_chosen_by_sotbus = slot.startswith(host + OWN_SELF_FILE) or slot == host + NOPANE
    return "" if harness or is_chosen_by_sotbus else slot


def pin_in(environ: Mapping[str, str], folder: Folder, host: str) -> str:
    """Return the :attr:`Session.pin` that an environment selects for a terminal or script."""
    path = pinned_path(environ, folder, host)
    return path and find_pin(make_slot(path, host), host)


def pinned_path(environ: Mapping[str, str], folder: Folder, host: str) -> str:
    """Return the self file that an environment selects, or ``""``."""
    return _pinned_path(folder, host, environ.get("SOT_COMM_SELF_FILE", ""), environ.get("SOT_WORKSPACE_ID", ""))


def _pinned_path(folder: Folder, host: str, pin: str, row: str) -> str:
    """Return the self file that ``$SOT_COMM_SELF_FILE`` and ``$SOT_WORKSPACE_ID`` select, or ``""``."""
    if pin:
        return os.path.abspath(pin)
    return row and f"{folder.selves}/{host}__{row_leaf(row)}.txt"


class Session:
    """The identity of the calling session, and the checks that decide which registry entries it may use.

    :param own_path: the path of the session's *self file*, which stores its handle between commands. Empty if the
        agent's process runs several conversations and the calling one is unknown; :meth:`check_named` then fails.
    :param shared_path: the path of the self file that all sessions of this machine share, which other sot-comm clients
        read. None if the session is identified by ``$SOT_COMM_SELF_FILE`` or ``$SOT_WORKSPACE_ID``.
    :param row: the ID under which a daemon tracks the session (its workspace ID), or ``""``.
    :param process: the PID and start time of the session's own process; ``(0, "")`` if it is unknown or also runs other
        conversations.
    :param harness: the name of the nearest agent program among this process's ancestors, or ``""``.
    :param conversation: the calling conversation's ID if the agent's process runs several conversations, else ``""``.
    :param shared: the PID and start time of that process, or ``(0, "")``.
    :param is_apart: true for a job, and for a process that has only inherited an agent's variables. It must not take
        over the handle that was last joined on this machine, so ``shared_path`` is ignored.
    :param mark: the :func:`namespace_mark` in the names of the session's files.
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
        is_apart: bool = False,
        mark: str = "",
    ) -> None:
        self.own_path = own_path
        self._leaf = to_valid_unicode(os.path.basename(own_path))
        self._is_guarded = shared_path is None and not own_path.endswith(NOPANE)
        self.shared_path = None if shared_path == own_path or is_apart else shared_path
        self.barred = ancestors.job.split(":")[1:]
        """In a job, the handles of the session that started it."""
        self.row = row
        self.harness = harness
        self.ancestry = ancestors
        self.box = box
        self.pidns = pid_namespace(os.getpid(), box.proc) or ""
        self.process = self.identify(*process)
        """The session's own process; the PID is 0 if it has none."""
        self.conversation = conversation
        self.shared = self.identify(*shared)
        """The process that this session shares with other conversations; the PID is 0 if there is none."""
        self.subagent = ""
        """The ID of the calling subagent, or ``""``. A subagent reads only its own mailbox."""
        self.program_id = ""
        """The ID that a named program has in all its runs; ``""`` for any other session."""
        self.find_elsewhere: Callable[[Session, ProcessId], bool | None] = lambda *_: None
        """The function behind :meth:`is_alive_elsewhere`. The client sets it, since it may have to ask the node."""
        self._agent_key = ""
        if harness and not self.guarded:
            pid, start = process if process[0] else shared
            self._agent_key = agent_key(harness, pid, start, conversation, mark)

    @property
    def host(self) -> str:
        """The host name that the session's registry entry records."""
        return self.box.declared_host

    def identify(self, pid: int, start: str) -> ProcessId:
        """Return the full identity of a process in this PID namespace, given its PID and its start time from /proc."""
        return ProcessId(pid, int(start or 0), self.pidns, self.box.boot_id or "")

    def is_alive(self, pid: int, start: int) -> bool:
        """Check whether the process with this PID and start time is running in the caller's PID namespace.

        :meth:`Entry.is_alive` calls this to test the process that a registry entry names.
        """
        return is_alive(pid, start, self.box.proc)

    def is_alive_elsewhere(self, process: ProcessId) -> bool | None:
        """Check whether a process of this host runs in another PID namespace. Return None if that is unknown."""
        return self.find_elsewhere(self, process)

    @property
    def running_in(self) -> ProcessId:
        """The session's own process or, if it has none, the process that it shares with other conversations."""
        return self.process if self.process.pid else self.shared

    @property
    def key(self) -> str:
        """The name of the session's record file, without its suffix. An agent's key is the same in every directory."""
        return self._agent_key or self.slot

    @property
    def fork_path(self) -> str:
        """The path at which to store the handle if another process runs the same conversation.

        That process already owns the usual self file, so this path adds the caller's PID and start time.
        """
        return f"{self.own_path[:-ROOT_SUFFIX]}-{self.shared.pid}-{self.shared.start}{self.own_path[-ROOT_SUFFIX:]}"

    @property
    def shell_pid(self) -> int:
        """The process that the agent program has started for this tool call. Only for an agent's session."""
        chain = self.ancestry.chain
        below = chain[: chain.index(self.ancestry.layers()[0])]
        return below[-1].pid if below else os.getpid()

    def become_script(self) -> None:
        """Treat this session as a script that an agent runs, instead of as the agent itself.

        The session then lasts only as long as the process of the agent's tool call.
        """
        pid = self.shell_pid
        self.process = self.identify(pid, start_ticks(pid, self.box.proc) or "")
        self.harness, self.conversation, self.shared = "", "", self.identify(0, "")
        self.subagent = ""

    def become_fork(self) -> None:
        """Store this session's handle in a separate file, because another process runs the same conversation.

        See :attr:`fork_path`.
        """
        self.own_path = self.fork_path
        self._leaf = to_valid_unicode(os.path.basename(self.own_path))

    @property
    def slot(self) -> str:
        """The value that marks a registry entry as this session's; see :func:`make_slot`."""
        return make_slot(self.own_path, self.host)

    @property
    def pin(self) -> str:
        """The slot of a terminal or script whose environment selects its self file; ``""`` for any other session.

        It tells apart the sessions of a shell that has joined with several self files, which all have one process.
        """
        return find_pin(self.slot, self.host, self.harness)

    @property
    def guarded(self) -> bool:
        """True if the session is identified by ``$SOT_COMM_SELF_FILE`` or ``$SOT_WORKSPACE_ID``.

        A child process inherits both variables, and could use the session's handle by mistake. Such a session is
        therefore checked by :meth:`check_gate`, and each join checks that the saved handle does not belong to another
        project.
        """
        return self._is_guarded

    def entry_fields(self) -> dict[str, Any]:
        """Return the fields that identify the session in its registry entry: :attr:`slot`, conversation and process.

        The process is stored as ``pid`` and ``start``, or as ``shared_pid`` and ``shared_start`` if it also runs other
        conversations. ``pidns`` is the PID namespace in which the PID is valid.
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
        """Check whether a registry entry belongs to this session in the current project."""
        if entry is None or (entry.slot and not entry.slot.startswith(self._leaf)):
            return False  # decided without self.slot, which may need a stat call
        return bool(entry.belongs_to(slot=self.slot, process=self.process))

    def has_joined_as(self, entry: Entry) -> bool:
        """Check whether a registry entry belongs to this session.

        For an agent, the entry may be in any project. For other sessions, it must be in the current project.
        """
        if self.recorded_by(entry):
            return True
        if not self._agent_key or not entry.has_process(self.running_in.pid, self.running_in.start):
            return False
        return entry.slot[:-ROOT_SUFFIX] == self._leaf[:-ROOT_SUFFIX]

    def is_process_of(self, entry: Entry) -> bool:
        """Check whether a registry entry is this session's, or has the same process and pin in any project."""
        if self.recorded_by(entry):
            return True
        if not entry.belongs_to(process=self.process):
            return False  # decided without self.pin, which may need a stat call
        is_here = entry.is_on(self.host) and (entry.pidns == self.pidns or not (entry.pidns and self.pidns))
        return is_here and find_pin(entry.slot, entry.host, entry.harness) == self.pin

    def taken_by_another(self, entry: Entry | None) -> bool:
        """Check whether a registry entry belongs to another session that may still be running.

        That is a session on this machine, or another daemon's live row on any machine.
        """
        if entry is None or self.recorded_by(entry):
            return False
        return self.is_kept_from(entry) or entry.may_be_alive(self)

    def is_outside(self, entry: Entry | None) -> bool:
        """Check whether a registry entry is of another daemon's row, live or not, that this session is not in."""
        return entry is not None and entry.is_closed_to(self.row) and not self.recorded_by(entry)

    def is_kept_from(self, entry: Entry | None) -> bool:
        """Check whether this session is outside an entry's row, and the entry is live.

        The session may then take or remove the handle only with ``--repin``.
        """
        return entry is not None and self.is_outside(entry) and entry.is_live()

    def is_guest_in(self, entry: Entry | None) -> bool:
        """Check whether this session runs in a row, and another sot-comm program wrote that row's entry.

        The session uses the handle, but its hooks only add its ID to the entry, and keep ``last_seen`` fresh. An entry
        that reserves the handle for a row that is starting has no workspace ID yet.
        """
        return entry is not None and bool(self.row) and not entry.has_slot and entry.workspace_id in ("", self.row)

    def may_adopt(self, entry: Entry) -> bool:
        """Check whether this session may take over the handle that was last joined on this machine.

        ``entry`` is that handle's registry entry. Return False if another live session, or another daemon's row, holds
        the handle. Also return False if its holder is one of several conversations in a process, since such a
        conversation can be resumed at any time.
        """
        return not (entry.is_conversation or self.is_outside(entry) or self.taken_by_another(entry))

    def is_barred_from(self, handle: str, entry: Entry | None) -> bool:
        """Check whether this is a job, and a handle with this registry entry is one that a job may never use.

        That applies to the handles of the session that started the job, even after that session has ended. Since that
        session may change its handle later, it also applies to any agent's handle, unless the caller is an agent too.
        """
        if not self.ancestry.job:
            return False
        return handle in self.barred or (entry is not None and bool(entry.harness) and not self.harness)

    def check_not_barred(self, handle: str, entry: Entry | None) -> None:
        """Check that :meth:`is_barred_from` allows a handle. *Errors*: GateRefused."""
        if self.is_barred_from(handle, entry):
            raise GateRefused(
                f"@{shown(handle)} belongs to another session, and a job may not use it; nothing was written",
                hint="run 'sotbus join --name NAME' with another name, or send with 'sotbus send --from NAME'",
            )

    def check_named(self) -> None:
        """Check that the calling conversation is known, if the agent runs several conversations in one process.

        *Errors*: GateRefused if the environment has no conversation ID.
        """
        if not self.own_path:
            from sotbus.client.session.conversation import unnamed

            raise unnamed(self.box.harnesses, self.harness, self.shared.pid)

    def check_gate(self, entry: Entry | None, *, repin: bool = False) -> None:
        """Check that this process is not using an identity that it inherited from another agent or conversation.

        Only an identity from ``$SOT_COMM_SELF_FILE`` or ``$SOT_WORKSPACE_ID`` can be inherited. The check fails in
        these cases:

        - There is more than one agent program among this process's ancestors, so one agent has started another.
          Ancestors above the process named in ``entry`` are not counted.
        - Another conversation joined with this identity and may still be alive. This can happen because all
          conversations of one process see the same variables.

        :param entry: the registry entry of the identity's handle, if there is one.
        :param repin: allow taking the identity over from another conversation.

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
        joined = next(
            (ancestor for ancestor in chain if entry is not None and entry.has_process(ancestor.pid, ancestor.start)),
            None,
        )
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
        """Check that the name of the file that will store the handle fits the file system's limit.

        *Errors*: FolderError.
        """
        if len(os.fsencode(os.path.basename(self.own_path))) + TEMP_BYTES > MAX_LEAF_BYTES:
            raise FolderError(
                f"FAILED: the self file's name is too long ({self.own_path}); nothing was written",
                hint="use a shorter SOT_SELF_HOST, SOT_WORKSPACE_ID or SOT_COMM_SELF_FILE",
            )


def session_here(
    folder: Folder, box: Box, environ: Mapping[str, str], root: str, parent: str = "", *, below: int = 0
) -> Session:
    """Identify the calling session from the environment and the process's ancestors.

    :param root: the project's root folder. It goes into the name of the file that stores the session's handle, so a
        terminal has a separate handle in each project.
    :param parent: if the caller is a subagent, the ID of its parent conversation. It replaces the subagent's own
        conversation ID, which is the one in the environment.
    :param below: the pid of an agent that is to count as the caller's parent process, or 0.

    *Errors*: :class:`FolderError` if this machine's host name (or ``$SOT_SELF_HOST``) cannot be part of a file name.
    """
    problem = host_problem(box.declared_host)
    if problem:
        raise FolderError(
            f"FAILED: {problem}, so it cannot be used in the self file's name; nothing was written",
            hint="set SOT_SELF_HOST to a plain host name",
        )
    caller = _identify_caller(box, environ, parent, below)
    pin, row = _own_pin_and_row(caller, environ)
    path = _pinned_path(folder, box.declared_host, pin, row)
    if pin:
        return caller.make_session(path, row=find_row_id(path, box.declared_host))
    if row:
        return caller.make_session(path, row=row)

    from zlib import crc32

    root_checksum = crc32(os.fsencode(root))
    prefix = f"{folder.selves}/{box.declared_host}"
    machine_wide_path = prefix + NOPANE

    def self_file_path(name: str) -> str:
        return f"{prefix}{OWN_SELF_FILE}{name}-{root_checksum:08x}.txt"

    shared_pid, _ = caller.shared
    if shared_pid:
        own_path = ""  # an unknown conversation has no self file
        if caller.conversation:
            own_path = self_file_path(f"{caller.harness}-thread-{caller.conversation}")
        return caller.make_session(own_path, shared_path=machine_wide_path)
    if caller.job_key:
        return caller.make_session(self_file_path(caller.job_key), shared_path=machine_wide_path)

    # The session is an agent's process, a tmux pane or a terminal.
    mark = namespace_mark(pid_namespace(os.getpid(), box.proc) or "")
    key = _session_key(environ, caller.ancestors, caller.session_leader, box.proc)
    if not key:
        own_path = machine_wide_path
    elif mark:
        own_path = self_file_path(f"{key}-{mark}")
    else:
        own_path = self_file_path(key)
    return caller.make_session(own_path, shared_path=machine_wide_path, mark=mark)


class _Caller:
    """The part of a session's identity that comes from the process tree. :func:`_identify_caller` fills it in.

    The attributes without a description are the parameters of :class:`Session`.
    """

    def __init__(self, box: Box, ancestors: Ancestry) -> None:
        self.box = box
        self.ancestors = ancestors
        self.harness = ""
        self.process = (0, "")
        self.shared = (0, "")
        self.conversation = ""
        self.is_apart = bool(ancestors.job)
        self.agent: Process | None = None
        """The nearest ancestor that is an agent program."""
        self.session_leader = (0, "")
        """The result of :func:`leader`, if the caller belongs to neither an agent nor a job."""
        self.job_key = ""
        """The session's name in its self file's path, if the caller is a job or a batch task without an agent."""

    def make_session(self, own_path: str, *, shared_path: str | None = None, row: str = "", mark: str = "") -> Session:
        """Build the caller's session with these self files; see :class:`Session` for the parameters."""
        return Session(
            own_path=own_path,
            shared_path=shared_path,
            row=row,
            process=self.process,
            harness=self.harness,
            ancestors=self.ancestors,
            box=self.box,
            conversation=self.conversation,
            shared=self.shared,
            is_apart=self.is_apart,
            mark=mark,
        )


def _identify_caller(box: Box, environ: Mapping[str, str], parent: str, below: int) -> _Caller:
    """Find the agent, or else the job or terminal, that this process belongs to.

    See :func:`session_here` for ``parent`` and ``below``.
    """
    ancestors = ancestry(below or os.getpid(), box.proc, harnesses=box.harnesses)
    if below and (process := read_process(below, box.proc, harnesses=box.harnesses)):
        ancestors.chain.insert(0, process)
    caller = _Caller(box, ancestors)
    agents = ancestors.layers()
    if agents:
        agent = agents[0]
        caller.agent = agent
        caller.harness = agent.harness
        runs_several_conversations = box.harnesses.is_shared(agent.harness) or environ.get(SHARED_PID) == str(agent.pid)
        if runs_several_conversations:
            below_agent = ancestors.chain[: ancestors.chain.index(agent)]
            pids_downward = [ancestor.pid for ancestor in reversed(below_agent)]
            caller.shared = (agent.pid, agent.start)
            caller.conversation = parent or _conversation(
                box.harnesses, agent.harness, environ, pids_downward, box.proc
            )
        else:
            caller.process = (agent.pid, agent.start)
        return caller

    is_job = bool(ancestors.job)
    if not is_job and has_inherited_conversation(box.harnesses, environ):
        caller.is_apart = True
        is_job = not ancestors.complete  # such as a batch task in its own PID namespace
    if is_job:
        pid, start = _outermost(ancestors)
        if not pid:
            pid = os.getpid()
            start = start_ticks(pid, box.proc) or ""
        namespace = pid_namespace(os.getpid(), box.proc) or 0
        caller.process = (pid, start)
        caller.job_key = f"job-{namespace}-{pid}-{start}"  # with the namespace, because tasks may all be PID 1
        return caller

    caller.session_leader = leader(ancestors, box.proc)
    if is_alive(*caller.session_leader, box.proc):
        caller.process = caller.session_leader
    else:
        caller.process = _outermost(ancestors)
    return caller


def _own_pin_and_row(caller: _Caller, environ: Mapping[str, str]) -> tuple[str, str]:
    """Return ``$SOT_COMM_SELF_FILE`` and ``$SOT_WORKSPACE_ID``, with ``""`` for one that is not meant for the caller.

    An agent program's daemon passes the variables of the terminal that started it on to all its conversations. So a
    value that the daemon has too is ignored.
    """
    pin = environ.get("SOT_COMM_SELF_FILE", "")
    row = environ.get("SOT_WORKSPACE_ID", "")
    agent = caller.agent
    if agent is None or not (pin or row):
        return pin, row
    daemon = agent if caller.conversation else caller.ancestors.launcher_of(agent)
    if daemon is None:
        return pin, row
    from sotbus.client.session.conversation import environ_of_daemon

    inherited = environ_of_daemon(caller.box.harnesses, agent.harness, daemon.pid, caller.box.proc)
    if pin == inherited.get("SOT_COMM_SELF_FILE"):
        pin = ""
    if row == inherited.get("SOT_WORKSPACE_ID"):
        row = ""
    return pin, row


def has_inherited_conversation(harnesses: HarnessTable, environ: Mapping[str, str]) -> bool:
    """Check whether an agent program has put a conversation ID into this environment.

    Without the agent among the ancestors, that identifies nobody: every task of a batch job inherits the same ID.
    """
    return any(environ.get(name) for kind in harnesses.known() for name in kind.variables)


def _conversation(
    harnesses: HarnessTable, harness: str, environ: Mapping[str, str], below: Sequence[int], proc: str
) -> str:
    from sotbus.client.session.conversation import find_conversation

    return find_conversation(harnesses, harness, environ, below, proc)


def leader(ancestors: Ancestry, proc: str = PROC) -> tuple[int, str]:
    """Return the PID and start tick of the session leader (setsid(2)), or ``(0, "")`` if it is not visible.

    If the shell entered this PID namespace from outside (nsenter(1), some container tools), its leader is outside too,
    and the outermost visible ancestor in the session is used instead.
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
    """Return the PID and start tick of the outermost ancestor in this process's Unix session, or ``(0, "")``.

    It substitutes for a session leader that has exited or is not visible.
    """
    found, session = (0, ""), os.getsid(0)
    for process in ancestors.chain if ancestors.readable else ():
        if process.session != session:
            break
        found = process.pid, process.start
    return found


def _session_key(environ: Mapping[str, str], ancestors: Ancestry, process: tuple[int, str], proc: str) -> str:
    """Return a name for the calling session, based on its agent process, tmux pane or terminal; ``""`` if it has none.

    The name becomes part of the name of the file that stores the session's handle.
    """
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
    """Return the tmux server if this process runs in one of its panes, else None.

    A terminal that was opened from a pane inherits the pane's variables. It is recognized, and rejected, by having a
    different controlling terminal from the pane's process.
    """
    words = environ.get("TMUX", "").split(",")
    pane = environ.get("TMUX_PANE", "")
    if len(words) < 2 or not (pane.startswith("%") and pane[1:].isascii() and pane[1:].isdigit()):
        return None
    chain = ancestors.chain
    for at, process in enumerate(chain):
        if str(process.pid) == words[1] and at > 0:
            terminals = {ancestor.terminal for ancestor in chain[:at] if ancestor.terminal} | {ancestors.terminal} - {0}
            return process if len(terminals) <= 1 else None
    return None


def _terminal() -> int:
    """Return the device number of the terminal on stdin, stdout or stderr, or 0 if there is none."""
    for fd in (0, 1, 2):
        try:
            if os.isatty(fd):
                return os.fstat(fd).st_rdev
        except OSError:
            continue
    return 0
