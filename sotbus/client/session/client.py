"""The client of a comm folder, which identifies the calling session and finds its handle.

The registry and the locks are imported when they are first used: a send through the node needs neither.
"""

from __future__ import annotations

import os
import time
from functools import cached_property
from typing import TYPE_CHECKING, Any

from sotbus.client.session import self_file
from sotbus.client.session.self_file import SelfFile
from sotbus.client.session.session import Project, Session, pinned_path, project_here, session_here
from sotbus.errors import FolderError, NotJoined, RegistryUnreadable, SotbusError
from sotbus.folder.context import Context
from sotbus.folder.settings import NO_TOPOLOGY
from sotbus.machine.files import is_there
from sotbus.machine.processes import find_subagent

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.client.session.record import Record
    from sotbus.folder.folder import Folder
    from sotbus.folder.registry.entry import Entry
    from sotbus.folder.registry.registry import Registry
    from sotbus.folder.settings import Settings, Topology
    from sotbus.machine.box import Box
    from sotbus.machine.processes import ProcessId

NO_HANDLE = "no_handle"
"""The ``subcode`` of a session that has not joined, unlike one that may no longer use its handle."""


def _not_joined(_client: Client) -> NotJoined:
    """Return the error for a session without a handle, worded as in the sot-comm scripts."""
    return NotJoined("Not joined — run comm-join.sh first.", hint="run 'sotbus join'")


def _without_handle(error: NotJoined) -> NotJoined:
    """Mark the error of a session that has no handle at all, and return it."""
    error.subcode = NO_HANDLE
    return error


class Client(Context):
    """A comm folder with its settings, its registry and the calling session, shared by the operations of one command.

    :param notify: receives notes and warnings for the user.
    :param topology: says which machine (the hub) owns the comm folder; by default this one does.
    :param clock: seconds since the epoch.
    :param has_others: checks whether this box's node could forward to other boxes; called only if no node is running.
    """

    def __init__(
        self,
        folder: Folder,
        box: Box,
        environ: Mapping[str, str],
        settings: Settings,
        *,
        notify: Callable[[str], None],
        topology: Topology = NO_TOPOLOGY,
        clock: Callable[[], float] = time.time,
        registry: Registry | None = None,
        has_others: Callable[[], bool] = lambda: False,
    ) -> None:
        super().__init__(folder, box, environ, settings, notify=notify, topology=topology, clock=clock)
        self.has_others = has_others
        if registry is not None:
            self.registry = registry
        self.not_joined: Callable[[Client], NotJoined] = _not_joined
        """A function that builds the error for a session without a handle."""
        self.register_caller: Callable[[Client], bool] = lambda _: False
        """A function that registers a caller that has joined but is unknown to the node, and returns whether it has."""
        self.bus_name = ""
        """The name that a Python program gave its ``Bus``, or ``""``.

        One process can open several buses, and each is a separate session.
        """
        self.as_person = False
        """Whether requests to the node are made as the person, instead of as the calling session.

        Only the command line sets this; see :func:`sotbus.cli.context.is_person`.
        """
        self.answers_to = ""
        """The person's mailbox on the box where they typed the command, if that is another."""
        self.acts_for = 0
        """The pid of the agent for which the node does a hook's work, or 0.

        The session is then identified as if that process had started the caller. Such a client only writes files.
        """
        self.edited: Record | None = None
        """The session's stored state while it is being edited; otherwise None.

        :class:`sotbus.client.session.record.OwnRecordEditor` sets this while it holds the record file's lock.
        """
        self._session: Session | None = None
        self._project: Project | None = None

    @cached_property
    def registry(self) -> Registry:
        from sotbus.folder.registry.registry import Registry  # a send through the node does not read it

        return Registry(self.folder, self.box)

    def with_folder(self, folder: Folder) -> Client:
        """Return a client with the same settings for another folder, such as a mail folder of the node."""
        return Client(folder, self.box, self.environ, self.settings, notify=self.notify, clock=self.clock)

    @property
    def session(self) -> Session:
        """The calling session, identified on first use. *Errors*: FolderError for an invalid host name."""
        if self._session is None:
            self._session = self._session_in(self.project.root)
        return self._session

    def _session_in(self, root: str) -> Session:
        """Identify the calling session in the project at ``root``.

        A subagent is treated as the session of its parent conversation. Two kinds of caller get a separate session: a
        second process that runs the same conversation as another, and a script that an agent runs with a
        ``$SOT_COMM_SELF_FILE`` of the script's own.
        """
        session = session_here(self.folder, self.box, self.environ, root, below=self.acts_for)
        if session.conversation and session.shared.pid and (parent := self._parent_of(session)):
            subagent = session.conversation
            session = session_here(self.folder, self.box, self.environ, root, parent, below=self.acts_for)
            session.subagent = subagent
        elif session.harness:
            session.subagent = find_subagent(
                session.harness, self.environ, session.shell_pid, self.box.proc, harnesses=self.box.harnesses
            )
        session.find_elsewhere = self._find_elsewhere
        if session.conversation and session.shared.pid and not session.guarded and self._is_fork(session):
            session.become_fork()
        elif session.guarded and session.harness and self._is_script(session):
            session.become_script()
        return session

    def _find_elsewhere(self, session: Session, process: ProcessId) -> bool | None:
        from sotbus.client.session.elsewhere import is_alive_elsewhere

        return is_alive_elsewhere(self, session, process)

    def _parent_of(self, session: Session) -> str:
        """Return the ID of the parent conversation if the session is a subagent in the same process, else ``""``."""
        if not session.guarded and os.path.lexists(session.own_path):
            return ""
        from sotbus.client.session.record import Records

        for record in Records(self.folder, self.box).live():
            if (
                record.process.matches(session.shared)
                and session.conversation in record.subagents.running | record.subagents.finished
            ):
                return record.native
        return ""

    def _is_script(self, session: Session) -> bool:
        """Check whether the caller is a script that an agent runs, with a ``$SOT_COMM_SELF_FILE`` of the script's own.

        The variable selects a session record. The caller is such a script if the agent's hooks report the agent's
        activity in some other record.
        """
        from sotbus.client.session import record

        def is_agent(found: record.Record | None) -> bool:
            if found is None or not found.turn.activity or not found.process.matches(session.running_in):
                return False
            return session.conversation.lower() in ("", found.conversation)

        records = record.Records(self.folder, self.box)
        return not is_agent(record.read(self.folder.files, records.path(session.key))) and any(
            map(is_agent, records.live())
        )

    def _is_fork(self, session: Session) -> bool:
        """Check whether the caller is a fork: a second process that runs the same conversation as another.

        It is if the other process owns the conversation's registry entry, or did when the caller joined.
        """
        if os.path.lexists(session.fork_path):
            return True
        usual = self_file.read(self.folder.files, session.own_path)
        try:
            entry = self.registry.find(usual.handle) if usual else None
        except RegistryUnreadable:
            return False
        if entry is None or not entry.is_conversation or entry.process is None or entry.process.matches(session.shared):
            return False
        return session.recorded_by(entry) and entry.may_be_alive(session)

    @property
    def project(self) -> Project:
        """The project of the working directory, read once. *Errors*: :class:`SotbusError` if it was removed."""
        if self._project is None:
            try:
                self._project = project_here(self.environ)
            except OSError as error:
                if not self._follow_agent(self._session_in(""), ""):
                    raise SotbusError(f"the working directory cannot be read: {error.strerror}") from error
        assert self._project is not None
        return self._project

    @project.setter
    def project(self, project: Project) -> None:
        self._project = project

    def enter_project(self, project: Project) -> None:
        """Act in another project from now on. The session is identified again, since its self file depends on that."""
        self._project = project
        self._session = None

    def _follow_agent(self, session: Session, folder: str) -> bool:
        """Switch to a project in which this agent has joined, preferably one that contains ``folder``.

        This lets an agent keep its handle after it changes directory. Returns False if there is no such project.
        """
        if not session.harness:
            return False
        from sotbus.client.session.record import load_own_record

        before, self._session = self._session, session
        record = load_own_record(self)
        self._session = before
        if session.guarded and not (record.turn.activity and record.process.matches(session.running_in)):
            return False  # a script's own $SOT_COMM_SELF_FILE is valid in one project only
        for root in filter(None, (record.root_for(folder), *record.handles)):
            there = self._session_in(root)
            own = self_file.read(self.folder.files, there.own_path)
            if own is not None and own.root == root:
                there.subagent = session.subagent  # an MCP call may have named it
                self._project, self._session = Project(root, own.repo), there
                return True
        return False

    def ensure(self) -> None:
        """Create the folder and the registry if they are missing. *Errors*: FolderError, RegistryWriteFailed."""
        self.folder.ensure()
        self.registry.create()

    def entries(self) -> dict[str, Any]:
        """Return the registry's entries without creating a missing comm folder, for read-only commands.

        *Errors*: those of :meth:`ensure`; RegistryUnreadable; OSError.
        """
        if not is_there(self.folder.root):
            return {}
        self.ensure()
        return self.registry.agents()

    def identity(
        self, agents: Mapping[str, Any] | None = None, *, adopt: bool = False, check: bool = True, reads: bool = False
    ) -> SelfFile:
        """Return this session's handle and project, after checking that it may use them.

        The handle is the first of these that exists:

        1. The handle in the session's *self file* for this project, which stores it between commands.
        2. For an agent, its handle in another project. This client then switches to that project.
        3. The handle that was last joined on this machine, if it is for this project and no other live session holds
           it.

        :param agents: the registry's entries, if the caller has already read them.
        :param adopt: in case 3, register this session as the handle's holder, so that no other session takes it too.
        :param check: fail if another session has since taken this session's handle.
        :param reads: True if the caller only reads mail. A handle that is now registered to another project then causes
            a note instead of an error.

        *Errors*: :class:`NotJoined`; :class:`GateRefused`.
        """
        from sotbus.folder.registry.entry import Entry

        if self.as_person:
            raise _without_handle(NotJoined("Not joined: you act as the person, who has no handle"))
        if agents is None:
            try:
                agents = self.registry.agents()
            except RegistryUnreadable:
                agents = None
        session, root = self.session, self.project.root
        session.check_named()
        own = self_file.read(self.folder.files, session.own_path)
        if own is not None and own.root == root:
            entry = Entry.find(agents, own.handle) if agents is not None else None
            session.check_gate(entry)
            session.check_not_barred(own.handle, entry)
            if check:
                self._check_still_ours(own, entry, reads)
            return own
        if self._follow_agent(session, root):
            return self.identity(agents, check=check, reads=reads)
        if own is not None:
            self.notify(f"note: ignoring {session.own_path}: it holds @{own.handle} for another project, {own.root}")
        elif self_file.legacy(self.folder.files, session.own_path)[0]:
            self.notify(f"note: ignoring {session.own_path}: it has no valid root= line")
        shared = self._shared()
        if shared is not None and shared.root == root and agents is not None:
            entry = Entry.find(agents, shared.handle)
            if entry is not None and session.is_outside(entry):
                problem = f"@{shared.handle}, the handle last joined on this machine, belongs to {entry.describe_row()}"
                refusal = NotJoined(f"Not joined: {problem}", hint="run 'sotbus join' to take another handle")
                raise _without_handle(refusal)
            if entry is not None and session.may_adopt(entry):
                self._check_still_ours(shared, entry)
                if not entry.has_slot or session.recorded_by(entry) or not adopt or self._adopt(shared):
                    return shared
        raise _without_handle(self.not_joined(self))

    def saved_handle(self) -> str:
        """Return the handle that a self file has for the caller, unchecked, or ``""``. *Errors*: FolderError.

        This does not identify the session. Until something else has, only a pinned file counts.
        """
        if self._session is None:
            path = pinned_path(self.environ, self.folder, self.box.declared_host)
            saved = self_file.read(self.folder.files, path) if path else None
            return saved.handle if saved else ""
        saved = self_file.read(self.folder.files, self._session.own_path)
        return saved.handle if saved else self.foreign_handle()

    def foreign_handle(self) -> str:
        """Return the handle under which another sot-comm program has joined for this session, or ``""``.

        Outside a row, such a program saves it only in the machine-wide self file. *Errors*: FolderError.
        """
        saved = self_file.read(self.folder.files, self.session.own_path) or self._shared()
        if saved is None or saved.root != self.project.root:
            return ""
        try:
            entry = self.registry.find(saved.handle)
        except RegistryUnreadable:
            return ""
        is_foreign = entry is not None and not entry.has_slot and not self.session.is_outside(entry)
        return saved.handle if is_foreign else ""

    def _shared(self) -> SelfFile | None:
        """Return the handle and project that were last joined on this machine, from the file that its sessions share.

        Return None if there is no usable file. Also return None if the caller is one of several conversations in a
        process, because the handle may belong to another of them.
        """
        if self.session.shared_path is None or self.session.conversation:
            return None
        try:
            return self_file.read(self.folder.files, self.session.shared_path)
        except FolderError as error:
            self.notify(f"note: {error}")
            return None

    def _check_still_ours(self, identity: SelfFile, entry: Entry | None, reads: bool = False) -> None:
        """Check that the handle was not taken by another project, a live session on this box or a foreign row."""
        if entry is not None and self.session.is_outside(entry):
            raise NotJoined(
                f"@{identity.handle} belongs to {entry.describe_row()}, so this session cannot use it",
                hint="run 'sotbus join' to take a handle for this session",
            )
        root = entry.root if entry else ""
        elsewhere = root not in ("", identity.root)
        if elsewhere and not reads:
            raise NotJoined(
                f"your sot-comm identity '@{identity.handle}' is registered to a DIFFERENT project's root ('{root}'), "
                "so this session cannot use it",
                hint="run 'sotbus join' to take a handle for this project",
            )
        if entry is not None and self.session.taken_by_another(entry):
            raise NotJoined(
                f"@{identity.handle} has been taken by another session ({entry.describe_process()}), so this session "
                "cannot use it",
                hint="run 'sotbus join' to take another handle",
            )
        if elsewhere:
            self.notify(
                f"note: @{identity.handle} is registered to another project's root ({root}); run 'sotbus join' before "
                "you send"
            )

    def _adopt(self, shared: SelfFile) -> bool:
        """Take over a dead session's handle, and return whether that succeeded.

        This process is recorded in the handle's registry entry, and the handle is saved in this session's self file.
        """
        from sotbus.client.session.record import harness_instance
        from sotbus.folder.registry.entry import PROCESS_FIELDS

        session = self.session
        adopted: list[bool] = []

        def change(entry: Entry) -> bool:
            if entry.root != shared.root or not session.may_adopt(entry):
                return False
            entry.remove(*PROCESS_FIELDS)
            if entry.harness and (not entry.instance or entry.instance != harness_instance(self)):
                entry.remove("harness", "instance")  # the ID and its mail stay with the agent's conversation
            entry.fields.update(session.entry_fields())
            adopted.append(True)
            return True

        try:
            self.registry.edit(shared.handle, change, self.settings.touch_wait_s)
            if adopted:
                self_file.write(session.own_path, shared)
        except (SotbusError, OSError):
            return False
        return bool(adopted)
