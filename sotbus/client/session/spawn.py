"""The registry entry, first task and spawn record of a session that ``sotbus spawn`` starts (docs/spawning.md).

The session gets its handle before its program runs, so that mail can be sent to it at once.
"""

from __future__ import annotations

import hashlib
import json
import os
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from sotbus.client.session import record as records
from sotbus.client.session import self_file
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.join import check_spelling, other_spelling, remove_expired_spawns
from sotbus.client.session.outbox import Outbox
from sotbus.client.session.project_inboxes import ProjectInboxes
from sotbus.client.session.register import register_session
from sotbus.client.session.self_file import SelfFile
from sotbus.errors import GateRefused, NeedsNode, NotHere, NotJoined, SlotTaken, SotbusError
from sotbus.folder.folder import make_folder, remove_quietly, replace_file
from sotbus.folder.mailbox import cursor, reader
from sotbus.folder.registry import default_handles, handles
from sotbus.folder.registry.entry import SPAWNING, Entry
from sotbus.machine.text import suggest
from sotbus.wire import message
from sotbus.wire.label import SPAWN
from sotbus.wire.message import stamp
from sotbus.wire.operations import SendRequest
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.client.session.client import Client
    from sotbus.client.session.session import Project


class Spawn:
    """A session to be started in a project. If its program fails, :meth:`undo` reverts what was written for it."""

    def __init__(self, client: Client, project: Project) -> None:
        self.handle = ""
        self._client = client
        self._project = project
        self._task = ""
        self._resumed = ""
        self._replaced: Entry | None = None
        self._earlier: dict[str, Any] = {}
        self._nonce = f"{os.getpid()}-{os.urandom(4).hex()}-{os.urandom(4).hex()}"
        self.self_file = f"{client.folder.selves}/spawn-{self._nonce}.txt"

    def __repr__(self) -> str:
        return f"<Spawn of @{self.handle or '?'} in {self._project.root}>"

    def announce(self, name: str | None, resumed: str = "", *, is_exact: bool = True) -> str:
        """Reserve an unused handle with a provisional registry entry, and return the handle.

        The handle can receive mail at once.

        :param name: the exact handle; by default it is derived from the project. It may be a dead agent's.
        :param resumed: the ID of the conversation that the session continues. It keeps an unread task.
        :param is_exact: false to take ``NAME-2`` or the like if another session holds ``name``.

        *Durability*: the registry entry is synced, as for a join.
        *Errors*: SlotTaken, BadHandle, FolderError, OSError and registry errors.
        """
        client, project = self._client, self._project
        if name is not None:
            client.session.check_not_barred(handles.check(name), None)
        project.check()
        client.ensure()

        def put(document: dict[str, Any]) -> bool:
            agents: dict[str, Any] = document["agents"]
            now = client.clock()
            remove_expired_spawns(client, agents)
            for handle in [key for key, entry in Entry.items(agents) if _exited_before_joining(client, key, entry)]:
                del agents[handle]
            held = Entry.find_or_empty(agents, name or "")
            is_rows = name is not None and client.session.is_kept_from(held)
            is_taken = is_rows or (name in agents and not _is_vacant(client, held, is_resume=bool(resumed)))
            if is_taken and is_exact:
                holder = held.describe_row() if is_rows else "another session"
                release = "" if is_rows else f", or run 'sotbus leave --name {name}' to release this one"
                raise SlotTaken(
                    f"@{name} is held by {holder}; nothing was started", hint=f"choose another name{release}"
                )
            if name is not None and is_exact:
                self.handle = name  # the inbox passes only when the session joins, so a failed spawn changes nothing
                check_spelling(agents, name)
            else:
                self.handle = self._take_default(name, agents, resumed, is_taken=is_taken)
            self._replaced = Entry.find(agents, self.handle)
            agents[self.handle] = {
                "host": client.box.declared_host,
                "workspace_id": "",
                "repo": project.repo,
                "root": project.root,
                "expertise": [],
                "status": SPAWNING,
                "joined": stamp(now),
                "last_seen": stamp(now),
                "nonce": self._nonce,
                "slot": self._slot,
            }
            return True

        client.registry.update(put, client.settings.lock_wait_s)
        if resumed:
            self._resumed = resumed
            self._earlier = _read_record(client, self.handle)
        else:
            _drop_record(client, self.handle)  # an earlier spawn's task must not reach this session
        self_file.write(self.self_file, SelfFile(self.handle, project.repo, project.root))
        return self.handle

    def _take_default(self, former: str | None, agents: dict[str, Any], resumed: str, *, is_taken: bool) -> str:
        """Choose a handle whose inbox has no other project's mail, and make that inbox this project's.

        :param former: the handle of the conversation ``resumed``, which is used if possible, or else with a number.
        :param is_taken: whether another session holds ``former``.
        """
        client = self._client
        root = self._project.root
        inboxes = ProjectInboxes(client, root, agents, resumed)

        def is_free(handle: str) -> bool:
            is_listed = handle in agents or other_spelling(agents, handle)
            return not (is_listed or handle in client.session.barred or inboxes.is_held(handle))

        if not former or inboxes.is_held(former):
            handle = handles.beside(inboxes.derive(), is_free)
        elif not is_taken:
            handle = former
        elif default_handles.is_withheld(former, root, client.box.raw_host):
            handle = handles.beside(inboxes.derive(), is_free)
        else:
            handle = handles.beside(former, is_free)
        check_spelling(agents, handle)
        inboxes.take(handle, with_mail=False)
        return handle

    def give_task(self, text: str) -> None:
        """Send the spawned session its first message.

        The message goes through the node, which gives it an ID. It is sent as plain mail only if no node serves this
        comm folder and its caller.

        *Errors*: the node's refusal; those of :meth:`Outbox.send`; GateRefused, OSError.
        """
        outbox = TaskOutbox(self._client)
        message.check_text(text, self._client.settings.max_text_bytes)
        self._task = digest(outbox.sender.handle, text)
        self.record(0, "")  # first, so that the task can be withdrawn even if this process is killed
        try:
            self._send_through_node(text, has_handle=outbox.sender.handle != SPAWN)
        except SotbusError as error:
            is_unserved = error.code == NotHere.code or getattr(error, "unattested", False)
            if not (is_unserved or isinstance(error, NeedsNode)):
                raise
            if is_unserved:
                self._client.notify(f"note: the task has no ID, so it cannot be answered with 'reply': {error}")
            outbox.send(self.handle, text)

    def _send_through_node(self, text: str, *, has_handle: bool) -> None:
        """Send the spawned session its first message through the node.

        If the node does not know the calling session, register it and send again. That gives it an address for replies.
        A script that has not joined sends anonymously instead, and the person gets the replies.
        """
        node, request = make_node_client(self._client), SendRequest(f"@{self.handle}", text)
        try:
            sent = node.call(request)
        except SotbusError as error:
            if not getattr(error, "unattested", False):
                raise
            if has_handle or self._client.session.harness:
                register_session(self._client)
            else:
                request = replace(request, sender=SPAWN)
            sent = node.call(request)
        self._task = digest(None, sent.id)
        self.record(0, "")

    def describe_program(self, pid: int, start: str, harness: str, tmux: Sequence[str]) -> None:
        """Name the program in the entry that reserves the handle, so that the node watches it until it joins.

        :param harness: its agent program, or ``""`` if its name shows none.
        :param tmux: the socket and the target by which to attach to it; empty outside tmux.

        *Errors*: registry errors.
        """
        session = self._client.session

        def change(entry: Entry) -> bool:
            if entry.nonce != self._nonce:
                return False
            entry.fields["spawned"] = {
                "host": session.host,
                "pid": pid,
                "start": start,
                "pidns": session.pidns,
                "harness": harness,
                "has_task": bool(self._task),
                "instance": self._resumed,
                "tmux": list(tmux),
            }
            return True

        self._client.registry.edit(self.handle, change, self._client.settings.lock_wait_s)

    def has_joined(self) -> bool:
        """Check whether the spawned session has joined, which replaces its provisional registry entry.

        *Errors*: RegistryUnreadable.
        """
        entry = self._client.registry.find(self.handle)
        return entry is None or entry.nonce != self._nonce

    @property
    def _slot(self) -> str:
        """The value that marks a registry entry as the spawned session's; see :attr:`Session.slot`.

        It is written into the entry that reserves the handle. When the session joins, it therefore recognizes that
        entry as its own.
        """
        return f"{os.path.basename(self.self_file)}-{os.stat(self._client.folder.selves).st_ino}"

    def undo(self) -> None:
        """Revert a failed spawn: release the reserved handle and withdraw the first message.

        A dead agent whose handle it took gets that back, since its mail waits there.

        Call this once the program no longer runs. A failure is only a warning.
        """
        if self.handle:
            try:
                _release(self._client, self.handle, self._slot, self.self_file, self._replaced)
                if self._earlier:
                    replace_file(_record_path(self._client, self.handle), json.dumps(self._earlier).encode())
            except (SotbusError, OSError) as error:
                self._client.notify(f"note: @{self.handle} may stay in the registry for ten minutes: {error}")

    def record(self, pid: int, start: str) -> None:
        """Save the spawned session's PID, start time and task in the file that :class:`Spawned` reads.

        *Errors*: OSError.
        """
        session = self._client.session
        found = {"pid": pid, "start": start, "pidns": session.pidns, "host": session.host, "task": self._task}
        path = _record_path(self._client, self.handle)
        make_folder(os.path.dirname(path))
        replace_file(path, json.dumps({**found, "slot": self._slot, "self_file": self.self_file}).encode())


class Spawned:
    """A session that ``sotbus spawn`` has started on this box, loaded from its spawn record.

    ``start`` is the start tick of its process, or ``""``.

    *Errors* of the constructor: NotHere, BadHandle.
    """

    def __init__(self, client: Client, handle: str) -> None:
        self.handle = handles.check(handle)
        self._client = client
        found = _read_record(client, handle)
        if found.get("host") != client.box.declared_host:
            spawned = (name for name in client.entries() if _read_record(client, name))
            raise NotHere(
                f"@{handle} was not started by 'sotbus spawn' on this box; nothing was stopped",
                hint=suggest(handle, spawned),
            )
        self.pid = int(found["pid"])
        self.start = str(found["start"] or "")
        self._slot = str(found["slot"])
        self._self_file = str(found["self_file"])
        self._records = records.Records(client.folder, client.box)
        self._own = records.read(client.folder.files, self._records.path(self._slot)) or records.Record()
        self._moved = self._find_moved()

    def _find_moved(self) -> dict[str, records.Record]:
        """Return the record, by its path, of the process in which the agent has gone on with its conversation."""
        if not self._own.ended:
            return {}
        moved = {}
        for path in records.paths_in(self._records.current):
            other = records.read(self._client.folder.files, path)
            if (
                other
                and other.process.pidns == self._client.session.pidns
                and self._own.instance in other.lineage.moved_from
            ):
                moved[path] = other
        return moved

    def check_stopped(self) -> None:
        """Check that the conversation does not run on under its handle, as after a resume by hand.

        *Errors*: NotHere; RegistryUnreadable.
        """
        entry = Entry.find_or_empty(self._client.registry.agents(), self.handle)
        if entry.instance == self._own.instance and entry.slot != self._slot and entry.is_alive(self._client.session):
            raise NotHere(
                f"@{self.handle} was resumed in a process that 'sotbus spawn' did not start, and is still running",
                hint="end it in its own terminal",
            )

    def processes(self) -> list[tuple[int, str]]:
        """Return the PID and start tick of each process that may run the session."""
        return [
            *((record.process.pid, str(record.process.start)) for record in self._moved.values()),
            (self.pid, self.start),
        ]

    def note_closed(self) -> None:
        """Note in the session's records, if it has any, that it is stopped on purpose. Best effort."""
        for path in filter(os.path.exists, (self._records.path(self._slot), *self._moved)):
            with suppress(OSError), records.lock(path, self._client.settings.lock_wait_s):
                if record := records.read(self._client.folder.files, path):
                    record.closed = True
                    records.write(self._client.folder.files, path, record)
                    self._records.keep(record)

    def forget(self) -> None:
        """Release the spawned session's handle, and withdraw its first message if that is unread.

        The mailbox is kept. *Errors*: registry errors.
        """
        _release(self._client, self.handle, self._slot, self._self_file)


def _is_vacant(client: Client, entry: Entry, *, is_resume: bool) -> bool:
    """Check whether a spawn may replace a registry entry, because its session has died.

    If the process is out of sight, an entry that is no longer live will do: an agent's, or for a resume, any.
    """
    if entry.is_starting(client.session):
        return False
    if (is_alive := entry.is_alive(client.session)) is False or _is_of_earlier_boot(client, entry):
        return True
    return is_alive is None and not entry.is_live() and (is_resume or bool(entry.harness))


def _is_of_earlier_boot(client: Client, entry: Entry) -> bool:
    """Check whether an entry's process ran before this box was restarted. Only the session's record names the boot."""
    if not (client.box.boot_id and entry.process and entry.is_on(client.session.host)):
        return False
    record = records.read(client.folder.files, records.Records(client.folder, client.box).path_of_id(entry.instance))
    if record is None or (record.process.pid, record.process.start) != (entry.process.pid, entry.process.start):
        return False
    return record.process.boot not in ("", client.box.boot_id)


def _release(client: Client, handle: str, slot: str, own_file: str, replaced: Entry | None = None) -> None:
    """Remove a spawned session's registry entry, its spawn record and the file that stores its handle.

    If another session has taken the handle since, that session's entry and record are kept.

    :param replaced: the entry to put back.
    """

    def drop(document: dict[str, Any]) -> bool:
        agents: dict[str, Any] = document["agents"]
        if Entry.find_or_empty(agents, handle).slot != slot:
            return False
        del agents[handle]
        if replaced is not None:
            agents[handle] = replaced.fields
        return True

    if _read_record(client, handle).get("slot") == slot:
        _drop_record(client, handle)
    client.registry.update(drop, client.settings.lock_wait_s)
    remove_quietly(own_file)


def _drop_record(client: Client, handle: str) -> None:
    """Withdraw a spawned session's first message if it is unread, and remove the file that records the spawn.

    If the message cannot be withdrawn, warn and keep the file for a retry.
    """
    if task := _read_record(client, handle).get("task"):
        try:
            withdraw(client, handle, task)
        except (SotbusError, OSError) as error:
            client.notify(f"warning: an old task may still be unread ({error}); run 'sotbus unread @{handle}' to check")
            return
    remove_quietly(_record_path(client, handle))


def _exited_before_joining(client: Client, handle: str, entry: Entry) -> bool:
    if entry.status != SPAWNING or not entry.is_on(client.box.declared_host):
        return False
    record = _read_record(client, handle)
    if record.get("slot") != entry.slot or not record.get("pid"):
        return False
    if not record.get("start"):  # it exited before its start tick could be read
        return True
    return Entry(record).is_alive(client.session) is False  # the record names its process as an entry does


def _read_record(client: Client, handle: str) -> dict[str, Any]:
    with suppress(OSError, ValueError, TypeError):
        return dict(json.loads(client.folder.files.read(_record_path(client, handle))))
    return {}


def _record_path(client: Client, handle: str) -> str:
    return f"{client.folder.state}/spawned-{handle}"


class TaskOutbox(Outbox):
    """The sender of a spawned session's first message. If the caller has no handle, it sends as ``SPAWN``.

    *Errors* of the constructor: GateRefused, RegistryUnreadable.
    """

    def _identify(self) -> tuple[dict[str, Any], SelfFile]:
        try:
            return super()._identify()
        except GateRefused:
            raise
        except NotJoined:
            project = self.client.project
            return self.client.registry.agents(), SelfFile(SPAWN, project.repo, project.root)


def digest(sender: object, text: object) -> str:
    """Hash a spawned session's first message, so that it can be recognized later without storing its text.

    Pass the sender and the text or, for a message that has an ID, None and that ID.
    """
    return hashlib.sha256(ascii((sender, text)).encode()).hexdigest()


def _is_task(line: bytes, task: str) -> bool:
    stored = StoredMessage.parse_or_empty(line)
    return task in (digest(stored.sender, stored.text), digest(None, stored.filing_id))


def withdraw(client: Client, handle: str, task: str) -> None:
    """Mark a spawned session's first message as read, so that no later holder of the handle acts on it.

    ``task`` is the message's :func:`digest`. All other unread mail stays unread, in order.

    A mailbox has only one read position, so a message after unread mail cannot be marked on its own. In that case the
    other unread messages are appended again, and the read position moves to the first of these copies.

    *Errors*: SotbusError, OSError.
    """
    seen = reader.look_at(client, handle, client.notify)
    lines = seen.lines
    at = next((at for at, line in enumerate(lines) if _is_task(line, task)), None)
    if at is None:
        return
    if at == 0:
        replace_file(client.folder.cursor(handle), cursor.written_form(seen.offset + 1, lines[0]))
        return
    inbox = client.delivery.inbox(handle)
    for line in lines[:at] + lines[at + 1 :]:
        inbox.append(line + b"\n", client.settings.inbox_lock_wait_s)
    reader.advance(client, handle, seen)
