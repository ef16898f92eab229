"""Joining and leaving: how a session chooses, takes and releases a handle (sot-comm v1, Handles and registry.json).

The handle is chosen under the registry lock, so two sessions cannot both get it. This module changes only the comm
folder; :mod:`sotbus.client.session.register` adds the calls to the node.
"""

from __future__ import annotations

import os
from contextlib import suppress
from enum import StrEnum
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.client.session import self_file, service_mark
from sotbus.client.session.record import (
    OwnRecordEditor,
    Records,
    choose_id,
    harness_instance,
    own_record_path,
    previous_handle,
)
from sotbus.client.session.self_file import SelfFile
from sotbus.errors import (
    FilingFailed,
    FolderError,
    RegistryUnreadable,
    RegistryWriteFailed,
    SlotTaken,
)
from sotbus.folder.folder import sync_folder
from sotbus.folder.mailbox import reader
from sotbus.folder.registry import default_handles, handles
from sotbus.folder.registry.entry import LIVE_S, Entry
from sotbus.folder.registry.json_text import PROTOCOL_VERSION
from sotbus.machine import system
from sotbus.machine.files import error_reason
from sotbus.machine.processes import start_ticks
from sotbus.machine.text import quoted
from sotbus.wire.message import shown, stamp

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.client.session.client import Client
    from sotbus.client.session.project_inboxes import ProjectInboxes
    from sotbus.machine.processes import ProcessId


NO_HANDLE = "FAILED: the registry could not be read, so no handle was derived; nothing was written"
NOT_REMOVED = "FAILED: the registry could not be read; nothing was removed"

QUEUE_S = 60.0
"""Maximum time that a join queues for the registry lock behind other processes of this machine, in seconds."""

Row = tuple[str, str, str]
"""The workspace ID, host and project root that identify a *row*, a session that a daemon watches."""


def choose_handle(
    client: Client,
    agents: dict[str, Any],
    wanted: str | None,
    repin: bool,
    rows: Mapping[str, bool],
    previous: str,
    inboxes: ProjectInboxes,
    *,
    as_sot_comm: bool = False,
) -> tuple[str, str]:
    """Choose the handle for a join. Call with the registry lock held.

    ``wanted`` is used if it is given. Otherwise the first available of these is: ``previous``, the handle saved for
    this session, the handle last joined on this machine, and a name derived from the project.

    Return ``(handle, "")``. If the derived name was taken, the handle gets a number, and the second item is the taken
    name: ``("api-vm-2", "api-vm")``.

    :param rows: the daemon's answers so far, by handle. True means that the daemon knows a session with that handle.
    :param previous: the handle that a resumed conversation had, or ``""``.
    :param inboxes: says which names the inboxes of other projects hold. That does not count with ``as_sot_comm``.
    :param as_sot_comm: see :func:`join`.

    *Errors*: SlotTaken if ``wanted`` is unavailable. With ``repin``, it is taken even from a live session.
    GateRefused if the caller is a job and ``wanted`` is its agent's handle.
    """
    session = client.session
    root = client.project.root
    if wanted is not None:
        _check_wanted(client, agents, wanted, repin=repin)
        return wanted, ""

    def is_taken(handle: str) -> bool:
        if rows.get(handle) or other_spelling(agents, handle) or _is_held(client, agents, handle):
            return True
        return not as_sot_comm and inboxes.is_held(handle)

    def is_free_for_project(handle: str) -> bool:
        if is_taken(handle):
            return False
        return handle not in agents or Entry.find_or_empty(agents, handle).root == root

    if handles.is_handle(previous) and not is_taken(previous) and _may_resume(client, Entry.find(agents, previous)):
        return previous, ""

    saved = self_file.read(client.folder.files, session.own_path)
    if saved is not None and saved.root == root and is_free_for_project(saved.handle):
        return saved.handle, ""

    if session.shared_path is not None and not session.conversation:
        last_joined = self_file.read(client.folder.files, session.shared_path)
        if last_joined is not None and last_joined.root == root and is_free_for_project(last_joined.handle):
            entry = Entry.find(agents, last_joined.handle)
            is_withheld = not as_sot_comm and _is_withheld_leftover(client, last_joined.handle, entry)
            if _may_adopt(client, entry) and not is_withheld:
                return last_joined.handle, ""

    derived = handles.derive(root, client.box.raw_host, agents) if as_sot_comm else inboxes.derive()
    handle = handles.beside(derived, is_free_for_project)
    if handle == derived:
        return handle, ""
    return handle, derived


def _check_wanted(client: Client, agents: dict[str, Any], wanted: str, *, repin: bool) -> None:
    """Check that the session may take a handle that it asked for by name. *Errors*: see :func:`choose_handle`."""
    check_spelling(agents, wanted)
    if wanted not in agents:
        human_name = client.settings.human_inbox.partition("@")[0]
        if wanted.lower() == human_name.lower():
            raise SlotTaken(
                f"{wanted} is the name of the person's inbox; nothing was written",
                hint="choose another name, or run 'sotbus human' to use that inbox",
            )
    client.session.check_not_barred(wanted, Entry.find(agents, wanted))
    if _is_held(client, agents, wanted) and not repin:
        entry = Entry.find_or_empty(agents, wanted)
        if client.bus_name and service_mark.is_served_elsewhere(entry, client.session.host):
            raise SlotTaken(
                f"@{wanted} is being served on {shown(entry.host)} ({entry.describe_process()}); nothing was written",
                hint=f"stop it there; if that box is off, try again after {LIVE_S // 60} minutes",
            )
        if entry.may_be_alive(client.session):
            holder = f"another live session on this box ({entry.describe_process()}, in {shown(entry.root)})"
        else:
            holder = entry.describe_row()
        raise SlotTaken(
            f"@{wanted} is held by {holder}; nothing was written",
            hint="choose another name, or take this one with --repin",
        )


def _is_held(client: Client, agents: dict[str, Any], handle: str) -> bool:
    """Check whether another session may still be using a handle, or the caller is a job that is barred from it."""
    entry = Entry.find(agents, handle)
    if client.session.is_barred_from(handle, entry):
        return True
    return client.session.taken_by_another(entry) and not superseded(agents, handle)


def _may_resume(client: Client, entry: Entry | None) -> bool:
    """Check whether a resumed conversation may have its handle back, given that handle's registry entry.

    If there is an entry, sotbus must have written it on this machine, for the same project or the same conversation.
    """
    if entry is None:
        return True
    is_same_owner = entry.root == client.project.root or entry.instance == harness_instance(client)
    return is_same_owner and entry.has_slot and entry.is_on(client.session.host)


def _may_adopt(client: Client, entry: Entry | None) -> bool:
    """Check whether the session may take the handle last joined on this machine. No agent takes another agent's."""
    if entry is None or not client.session.may_adopt(entry):
        return False
    both_are_agents = bool(client.session.harness and entry.harness)
    return not both_are_agents


def _is_withheld_leftover(client: Client, handle: str, entry: Entry | None) -> bool:
    """Check whether another session has left a handle that this project no longer gets, since others share its inbox.

    An entry that another program wrote may be the caller's own.
    """
    is_leftover = entry is not None and entry.has_slot and not client.session.recorded_by(entry)
    return is_leftover and default_handles.is_withheld(handle, client.project.root, client.box.raw_host)


def other_spelling(agents: Mapping[str, Any], handle: str) -> str:
    """Return the registered handle that differs from a new handle only in case, or ``""``.

    The two would share an inbox on macOS, which ignores case in file names. On other systems the result is always
    ``""``.
    """
    if not system.IGNORES_CASE or handle in agents:
        return ""
    return next((listed for listed in agents if listed.lower() == handle.lower()), "")


def check_spelling(agents: Mapping[str, Any], handle: str) -> None:
    """Check that a new handle would not share another's inbox; see :func:`other_spelling`. *Errors*: SlotTaken."""
    if listed := other_spelling(agents, handle):
        raise SlotTaken(
            f"@{handle} would share the inbox of @{listed}, because macOS ignores case; nothing was written",
            hint="choose another name",
        )


def owner_before(client: Client, agents: Mapping[str, Any], inboxes: ProjectInboxes, handle: str) -> str | None:
    """Return the root of the project that last held a handle.

    Return None if that was the caller's project, and ``""`` if it is unknown.
    """
    own, root = self_file.read(client.folder.files, client.session.own_path), Entry.find_or_empty(agents, handle).root
    if root == client.project.root or (own is not None and (own.handle, own.root) == (handle, client.project.root)):
        return None
    return root or inboxes.find_other_root(handle)


def leave_others(client: Client, agents: dict[str, Any], kept: str) -> list[str]:
    """Delete this session's registry entries other than the one for ``kept``, and return their handles.

    A session that is identified by ``$SOT_COMM_SELF_FILE`` or ``$SOT_WORKSPACE_ID`` has one handle across all projects.
    Any other session has one per project, so only its entries in this project are deleted.
    """
    session, own = client.session, self_file.read(client.folder.files, client.session.own_path)
    host, root, guarded = client.box.declared_host, client.project.root, session.guarded
    left: list[str] = []
    for handle, entry in Entry.items(agents):
        if handle == kept or not entry.is_on(host):
            continue
        if not guarded and entry.root != root:
            continue
        if entry.has_slot:
            is_own = session.recorded_by(entry)
        else:  # another program wrote it
            row = entry.workspace_id
            named = own is not None and (own.handle, own.root) == (handle, entry.root)
            is_held = session.is_outside(entry) or session.taken_by_another(entry)
            is_own = (named or (row != "" and row == session.row)) and not is_held
        if is_own:
            left.append(handle)
    for handle in left:
        del agents[handle]
    return left


def superseded(agents: Mapping[str, Any], handle: str) -> bool:
    """Check whether a handle's entry is outdated, because its session has since joined under another handle.

    See :func:`moved_rows`.
    """
    entry = Entry.find(agents, handle)
    return entry is not None and has_moved(entry, moved_rows(agents))


def moved_rows(agents: Mapping[str, Any]) -> dict[Row, str]:
    """Return the time of each session's latest join through a sot-comm program other than sotbus.

    Sessions are keyed by workspace ID, host and project; those without a workspace ID are left out. Entries that other
    programs wrote are recognized by having no ``slot`` field.

    Such a program does not remove a session's old entry when the handle changes. :func:`has_moved` uses these times to
    recognize the outdated entries.
    """
    found: dict[Row, str] = {}
    for _, entry in Entry.items(agents):
        if not entry.has_slot and entry.workspace_id:
            row = _row_key(entry)
            found[row] = max(found.get(row, ""), entry.joined)
    return found


def has_moved(entry: Entry, moved: Mapping[Row, str]) -> bool:
    """Check whether a registry entry that sotbus wrote is outdated, because its session has changed handles.

    This detects a session that has since joined through another sot-comm program, which leaves the old entry behind.
    The session is recognized by its workspace ID, host and project.

    :param moved: the result of :func:`moved_rows`.
    """
    return entry.has_slot and moved.get(_row_key(entry), "") >= (entry.joined or "0")


def _row_key(entry: Entry) -> Row:
    return entry.workspace_id, entry.host, entry.root


def explain_qualified(
    client: Client, agents: dict[str, Any], inboxes: ProjectInboxes, handle: str, *, as_sot_comm: bool = False
) -> str:
    """Say that another project holds the first-choice handle (``folder-host``), or return ``""`` if none does.

    See :func:`join` for ``as_sot_comm``.
    """
    bare = default_handles.candidates(client.project.root, client.box.raw_host, as_sot_comm=as_sot_comm)[0]
    if handle == bare:
        return ""
    entry = Entry.find(agents, bare)
    if entry is not None and entry.root != client.project.root and entry.is_live(client.clock()):
        return (
            f"WARNING: @{bare} is in use in another project, so this session is @{handle}; mail to the shorter name "
            "goes to the other project"
        )
    if not inboxes.is_held(bare):
        return ""
    return (
        f"note: @{bare} belongs to the project {shown(inboxes.find_other_root(bare))}, so this session is @{handle}; "
        f"if that project has moved here, 'sotbus join {bare}' takes its name and mail"
    )


def warn_of_live_owner(client: Client, agents: dict[str, Any], wanted: str) -> None:
    """Warn if an explicitly requested handle is about to be taken from a live session of another project."""
    entry = Entry.find_or_empty(agents, wanted)
    root = entry.root
    if root in ("", client.project.root) or client.session.recorded_by(entry):
        return
    if entry.is_live(client.clock()) and not entry.service_ended:
        client.notify(
            f"WARNING: @{wanted} was taken over from a live session in {shown(root)} on "
            f"{shown(entry.host)}; its mail now goes to this session"
        )


def remove_expired_spawns(client: Client, agents: dict[str, Any]) -> None:
    """Remove the expired entries of spawned sessions that never joined, unless they still run. Their mail is kept."""
    before = stamp(client.clock() - LIVE_S)
    for handle, entry in list(Entry.items(agents)):
        if entry.is_spawning and entry.last_seen < before and not entry.is_starting(client.session):
            del agents[handle]


class Joined(NamedTuple):
    """The result of :func:`join`.

    :param handle: the session's handle.
    :param others: the other handles in the registry.
    :param beside: the name that was taken, if the handle got a number: ``api-vm`` for ``api-vm-2``. Otherwise ``""``.
    :param left: the session's earlier handles, now released, each with its count of unread messages (None if unknown).
    :param before: the root folder of the project that last held ``handle``, if that was another project; else ``""``.
    :param waiting: the senders of the unread mail that the join found in the mailbox. Collected only if the handle may
        have been another project's, or if the join was asked to mark that mail as read (``fresh``).
    """

    handle: str
    others: list[str]
    beside: str
    left: Mapping[str, int | None]
    before: str
    waiting: Sequence[str]


def join(
    client: Client,
    *,
    name: str | None = None,
    expertise: Sequence[str] = (),
    repin: bool = False,
    fresh: bool = False,
    pid: int | None = None,
    watch: Callable[[tuple[int, str]], str] | None = None,
    ask: Callable[[str], str] | None = None,
    as_sot_comm: bool = False,
) -> Joined:
    """Give the calling session a handle.

    This writes the session's registry entry, the self file that stores the handle between commands, and an empty inbox.
    The session's previous handle is released in the same registry write; its mailbox and read position are kept.

    Other sot-comm programs do not append to an inbox unless the file ``inbox-lock-manager`` says how to lock it. If
    that file is missing and this machine may write it, it is created too.

    :param name: the exact handle. The default is ``$SOT_COMM_NAME``, then the handle that this session or the resumed
        conversation already had, then a name derived from the project.
    :param repin: allow taking over another project's self file, or the handle of another live session on this machine
        or of another daemon's live row.
    :param fresh: mark the mail that is already in the mailbox as read.
    :param pid: the process that determines the session's lifetime; by default the agent, or else the session leader.
    :param watch: asks the node to keep the handle live while a process runs, given the PID and start time. It returns
        the workspace ID that the node gives the session, or ``""``.
    :param ask: asks this machine's daemon whether another session holds a handle. It returns the daemon's explanation
        if so, else ``""``. It is called before any write, without the registry lock, and only if the caller has no
        workspace ID.
    :param as_sot_comm: derive the name exactly as sot-comm does, and take it with its mail; see
        :mod:`sotbus.folder.registry.default_handles` and :mod:`sotbus.client.session.project_inboxes`.

    *Durability*: the registry entry, the inbox and the inbox's folder are synced.
    *Errors*: :class:`SlotTaken`, :class:`BadHandle`, and those of :func:`sotbus.wire.topics.read_topics`, before
    anything is written; registry errors; :class:`FolderError` if the entry was written, but the self file or the inbox
    could not be.
    """
    session = client.session
    project = client.project
    wanted = name
    if wanted is None:
        wanted = client.environ.get("SOT_COMM_NAME") or None

    # Check the request before anything is written.
    if wanted is not None:
        handles.check(wanted)
    if expertise and not as_sot_comm:  # sot-comm has no rules for topics
        from sotbus.wire.topics import read_topics

        expertise = read_topics(map(str, expertise))
    project.check()
    session.check_named()
    session.check_names()
    _check_slot(client, repin)
    saved = self_file.read(client.folder.files, session.own_path)
    saved_entry = None
    if saved is not None:
        with suppress(RegistryUnreadable):
            saved_entry = client.registry.find(saved.handle)
    session.check_gate(saved_entry, repin=repin)
    if pid is not None:
        session.process = _process(client, pid)

    # Prepare the comm folder, and have the node watch the session.
    client.ensure()
    takes_by_force = wanted is not None and repin
    if session.row or takes_by_force:  # a workspace ID that `watch` gives below does not count
        ask = None
    if watch is not None and not session.row and session.process.pid:
        session.row = watch((session.process.pid, str(session.process.start)))
    warning = client.folder.tighten()
    if warning:
        client.notify(warning)

    # Take a handle in the registry.
    has_pinned_handle = session.guarded and saved is not None
    previous = "" if has_pinned_handle else previous_handle(client)
    claim = _Claim(
        client, wanted=wanted, previous=previous, repin=repin, expertise=expertise, ask=ask, as_sot_comm=as_sot_comm
    )
    claim.take_handle()
    if repin:  # only then can the previous holder be alive
        Records(client.folder, client.box).note_takeover(claim.handle, session.key, client.settings.lock_wait_s)
    if claim.why_qualified:
        client.notify(claim.why_qualified)
    _warn_of_other_protocol(client, claim.protocol_version)

    # Write the session's files.
    _write_identity(client, SelfFile(claim.handle, project.repo, project.root))
    with suppress(FilingFailed):  # the join is valid; a send reports why this box may not append
        client.writer_gate.manager()

    # Report the unread mail under the released handles and the new one.
    unread_counts = {handle: reader.count_unread_mail(client, handle) for handle in claim.released}
    waiting: Sequence[str] = []
    if fresh or claim.former_root is not None:
        waiting = reader.waiting(client, claim.handle, pass_over=fresh)
    return Joined(
        handle=claim.handle,
        others=claim.others,
        beside=claim.beside,
        left=unread_counts,
        before=claim.former_root or "",
        waiting=waiting,
    )


class _Claim:
    """The registry's part of a join: choosing a handle, confirming it with the daemon, and writing its entry.

    See :func:`join` and :func:`choose_handle` for the parameters. The public attributes hold the outcome once
    :meth:`take_handle` has returned; :class:`Joined` describes ``handle``, ``beside`` and ``others``.
    """

    def __init__(
        self,
        client: Client,
        *,
        wanted: str | None,
        previous: str,
        repin: bool,
        expertise: Sequence[str],
        ask: Callable[[str], str] | None,
        as_sot_comm: bool,
    ) -> None:
        self._client = client
        self._wanted = wanted
        self._previous = previous
        self._repin = repin
        self._expertise = expertise
        self._ask = ask
        self._as_sot_comm = as_sot_comm
        self._answers: dict[str, bool] = {}
        """Each handle that the daemon was asked about, and whether another session holds it."""
        self._must_ask = False
        """True if the daemon has yet to confirm that the latest choice is free."""

        self.handle = ""
        self.beside = ""
        self.others: list[str] = []
        self.released: list[str] = []
        """The session's earlier handles, whose entries were deleted."""
        self.why_qualified = ""
        """The result of :func:`explain_qualified`, unless the handle was requested by name."""
        self.former_root: str | None = None
        """The result of :func:`owner_before`."""
        self.protocol_version: object = None
        """The registry's ``protocol_version`` field, which may be any JSON value."""

    def take_handle(self) -> None:
        """Choose a handle, and write the session's registry entry under it.

        The daemon is never asked while the registry lock is held. If the choice made under the lock still needs its
        answer, the lock is released without a write, and the attempt is repeated after asking.

        *Errors*: SlotTaken; GateRefused; registry errors.
        """
        if self._ask is not None:  # choose and ask before locking, so that most joins take the lock only once
            with suppress(RegistryUnreadable):  # the write reports it
                self._choose(self._client.registry.agents())
        unreadable = NO_HANDLE if self._wanted is None else ""
        while True:
            self._ask_daemon_if_needed()
            _update(self._client, self._put_entry, unreadable, QUEUE_S)
            if not self._must_ask:
                return

    def _choose(self, agents: dict[str, Any]) -> ProjectInboxes:
        """Set ``handle`` and ``beside`` to the best available choice, and note whether the daemon must confirm it.

        Return the view of the inboxes on which the choice rests.
        """
        from sotbus.client.session.project_inboxes import (
            ProjectInboxes,  # hooks that do not join import this module too
        )

        session = self._client.session
        resumed = harness_instance(self._client) if self._previous else ""
        inboxes = ProjectInboxes(self._client, self._client.project.root, agents, resumed)
        self.handle, self.beside = choose_handle(
            self._client,
            agents,
            wanted=self._wanted,
            repin=self._repin,
            rows=self._answers,
            previous=self._previous,
            inboxes=inboxes,
            as_sot_comm=self._as_sot_comm,
        )
        if self._ask is None or self.handle in self._answers:
            self._must_ask = False
        else:
            is_already_own = session.recorded_by(Entry.find(agents, self.handle))
            self._must_ask = not is_already_own
        return inboxes

    def _ask_daemon_if_needed(self) -> None:
        """Ask the daemon whether another session holds the chosen handle, and keep the answer for the next choice.

        *Errors*: SlotTaken if it is held and was requested by name.
        """
        if self._ask is None or not self._must_ask:
            return
        why_held = self._ask(self.handle)
        if why_held and self._wanted is not None:
            raise SlotTaken(
                f"@{self._wanted} cannot be taken: {shown(why_held)}; nothing was written",
                hint="choose another name, or take this one with --repin",
            )
        self._answers[self.handle] = bool(why_held)

    def _put_entry(self, document: dict[str, Any]) -> bool:
        """Choose a handle and put its entry into the registry's document. Call with the registry lock held.

        Return False, so that nothing is written, if the daemon must be asked first.
        """
        client = self._client
        agents: dict[str, Any] = document["agents"]
        inboxes = self._choose(agents)
        if self._must_ask:
            return False
        if self._wanted is None:
            self.why_qualified = explain_qualified(client, agents, inboxes, self.handle, as_sot_comm=self._as_sot_comm)
        else:
            warn_of_live_owner(client, agents, self._wanted)
        self.former_root = owner_before(client, agents, inboxes, self.handle)
        inboxes.take(self.handle, with_mail=self._wanted is not None or self._as_sot_comm)

        now = stamp(client.clock())
        remove_expired_spawns(client, agents)
        agents[self.handle] = _entry(client, agents, self.handle, now, self._expertise)
        self.released = leave_others(client, agents, self.handle)
        self.others = sorted(other for other in agents if other != self.handle)
        self.protocol_version = document.get("protocol_version")
        return True


def _warn_of_other_protocol(client: Client, version: object) -> None:
    """Warn if the registry's ``protocol_version`` field is missing, or is not the version that sotbus implements."""
    if version == PROTOCOL_VERSION and not isinstance(version, bool):  # True equals 1
        return
    description = "without a protocol version" if version is None else f"protocol v{quoted(version)}"
    client.notify(
        f"WARNING: registry {description} != client v{PROTOCOL_VERSION}: "
        "another release wrote this registry; update sotbus or that release before you rely on delivery"
    )


def _update(client: Client, change: Callable[[dict[str, Any]], bool], unreadable: str, queue_s: float = 0) -> None:
    """Apply ``change`` to the registry under its lock.

    ``unreadable``, unless it is empty, replaces the error message for a registry that cannot be read.
    """
    try:
        client.registry.update(change, client.settings.lock_wait_s, queue_s)
    except RegistryWriteFailed as error:
        if unreadable and isinstance(error.__cause__, RegistryUnreadable):
            raise RegistryWriteFailed(unreadable, hint=error.hint) from error
        raise


def _entry(client: Client, agents: dict[str, Any], handle: str, now: str, expertise: Sequence[str]) -> dict[str, Any]:
    """Build the session's registry entry: the sot-comm fields, followed by those that sotbus adds."""
    session, project = client.session, client.project
    entry: dict[str, Any] = {
        "host": client.box.declared_host,
        "workspace_id": session.row,
        "repo": project.repo,
        "root": project.root,
        "expertise": list(expertise),
        "status": "idle",
        "joined": now,
        "last_seen": now,
    }
    if session.harness:
        entry["harness"] = session.harness
    entry["instance"] = choose_id(client, agents)
    if client.bus_name:
        entry |= service_mark.inherit(client, Entry.find_or_empty(agents, handle), now)
    return entry | session.entry_fields()


def _process(client: Client, pid: int) -> ProcessId:
    """Return the identity of the process with this PID. *Errors*: FolderError if there is no such process."""
    try:
        start = start_ticks(pid, client.box.proc)
    except OSError:
        start = None
    if start is None:
        raise FolderError(f"FAILED: process {pid} does not exist on this machine, so nothing was written")
    return client.session.identify(pid, start)


def _check_slot(client: Client, repin: bool) -> None:
    """Check that a join may overwrite the session's self file, which stores its handle between commands.

    :param repin: allow overwriting the self file of another project.

    *Errors*: SlotTaken if ``$SOT_COMM_SELF_FILE`` or ``$SOT_WORKSPACE_ID`` selects the self file of another project;
    FolderError if the file at that path is not a self file.
    """
    session, project = client.session, client.project
    # In the self-file folder, even a damaged file is a self file. Elsewhere, it could be anything.
    if os.path.dirname(session.own_path) != client.folder.selves:
        self_file.check_replaceable(client.folder.files, session.own_path)
    if repin or not session.guarded:
        return
    there = self_file.read(client.folder.files, session.own_path)
    other, repo = self_file.legacy(client.folder.files, session.own_path)
    if there is not None and there.root != project.root:
        raise SlotTaken(
            f"{session.own_path} holds @{there.handle} for another project ({there.root}); nothing was written",
            hint="join from that project, or use --repin to reassign the file to this one",
        )
    if there is None and other and repo not in ("", project.repo):
        raise SlotTaken(
            f"{session.own_path} holds @{other} for another project; nothing was written",
            hint="use --repin to reassign the file to this project",
        )


def _write_identity(client: Client, identity: SelfFile) -> None:
    """Finish a join: save the handle in the session's self file and the machine-wide one, and create the inbox.

    The registry entry must already exist. *Errors*: FolderError.
    """
    session, folder = client.session, client.folder
    step = session.own_path
    try:
        self_file.write(session.own_path, identity)
        if session.shared_path is not None:
            step = session.shared_path
            self_file.write(session.shared_path, identity)
        step = folder.inbox(identity.handle)
        fd = client.folder.files.open(step, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        try:
            system.sync_file(fd)
        finally:
            os.close(fd)
        sync_folder(folder.inboxes)
    except OSError as error:
        raise FolderError(
            f"FAILED: @{identity.handle} is in the registry, but {step} could not be written ({error_reason(error)}); "
            "fix that and join again"
        ) from error


class LeaveOutcome(StrEnum):
    """The effect of :func:`leave` on a handle's registry entry."""

    REMOVED = "removed"
    OTHERS_HANDLE = "another's"  # another session has taken the handle, so the entry is kept
    ABSENT = "absent"


def leave(
    client: Client, name: str | None = None, *, repin: bool = False, keeps_self_file: bool = False
) -> tuple[str, LeaveOutcome]:
    """Release a handle by deleting its registry entry. Its inbox and read position are kept.

    By default, release the calling session's handle, and also delete the files that store it between commands.

    :param name: a handle to release instead, as ``sotbus list`` shows it, even if it is not valid. Only its registry
        entry is deleted.
    :param repin: allow ``name`` to be the handle of another daemon's live row.
    :param keeps_self_file: true to delete only the entry of the session's own handle.

    Return the handle and the outcome.

    *Errors*: :class:`NotJoined` and :class:`BadHandle`, before any file is created; registry errors, and
    :class:`SlotTaken` for another daemon's live row, after which nothing has been written.
    """
    identity = client.identity(check=False) if name is None else None
    try:
        handle = identity.handle if identity else client.registry.key_of(name or "")
    except RegistryUnreadable as error:
        raise RegistryWriteFailed(NOT_REMOVED, hint=error.hint) from error
    client.ensure()
    found: list[LeaveOutcome] = []

    def drop(document: dict[str, Any]) -> bool:
        agents: dict[str, Any] = document["agents"]
        if handle not in agents:
            found.append(LeaveOutcome.ABSENT)
            return False
        entry = Entry.find_or_empty(agents, handle)
        client.session.check_not_barred(handle, entry)
        if identity is None and not repin and client.session.is_kept_from(entry) and not superseded(agents, handle):
            raise SlotTaken(
                f"@{shown(handle)} is held by {entry.describe_row()}; nothing was removed",
                hint="end that row with the program that started it, or add --repin to remove the entry anyway",
            )
        if identity is not None and (
            entry.root not in ("", identity.root)
            or client.session.is_outside(entry)
            or client.session.taken_by_another(entry)
            or (entry.host and not entry.is_on(client.box.declared_host) and not client.session.recorded_by(entry))
        ):
            found.append(LeaveOutcome.OTHERS_HANDLE)
            return False
        del agents[handle]
        found.append(LeaveOutcome.REMOVED)
        return True

    _update(client, drop, NOT_REMOVED)
    if identity is not None:
        if not keeps_self_file:
            _drop_self_files(client, identity)
        _record_leave(client, identity)
    return handle, found[0]


def _record_leave(client: Client, identity: SelfFile) -> None:
    """Note in the session's record file that it has released its handle. Best effort.

    The node learns of it from there, because it does not read the self files in which sessions store handles.
    """
    if os.path.exists(own_record_path(client)):
        with suppress(OSError), OwnRecordEditor(client) as record:
            record.left[identity.root] = identity.handle


def _drop_self_files(client: Client, identity: SelfFile) -> None:
    """Remove the files that store a session's handle between commands, if they name this handle and project.

    The machine-wide self file is removed before the session's own, so that an interrupted leave can be repeated.
    """
    for path in filter(None, (client.session.shared_path, client.session.own_path)):
        there = self_file.read(client.folder.files, path)
        if there is not None and (there.handle, there.root) == (identity.handle, identity.root):
            try:
                os.unlink(path)
            except FileNotFoundError:
                continue
            except OSError as error:
                client.notify(f"note: {path} could not be removed ({error.strerror})")
