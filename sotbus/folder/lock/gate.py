"""The check of whether this machine may append to the inboxes of a comm folder.

Writers exclude each other only if they use the same way of locking, called a *lock manager*. The machine that owns the
folder (the *hub*) therefore names its lock manager in the *lock record*, the file ``inbox-lock-manager``. Other
machines (*guests*) may append only if theirs is the same.

See "The lock manager" in the sot-comm specification.
"""

from __future__ import annotations

import os
import select
import threading
import time
from enum import StrEnum
from typing import TYPE_CHECKING

from sotbus.errors import CannotAppend, FilingFailed
from sotbus.folder.folder import remove_left_temps, remove_quietly, write_synced
from sotbus.folder.lock.manager_record import ManagerRecord, allows, read, reads_under_lock
from sotbus.folder.lock.managers import NONE, declared_name, inbox_lock_manager, is_fallback
from sotbus.folder.settings import NO_TOPOLOGY
from sotbus.machine import mounts, system
from sotbus.machine.files import error_reason, is_there
from sotbus.wire.kinds import Role

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.folder.folder import Folder
    from sotbus.folder.lock.boots import Boots
    from sotbus.folder.protocols import LockManager
    from sotbus.folder.settings import Topology
    from sotbus.machine.box import Box


class RecordOutcome(StrEnum):
    """The effect of :func:`establish` on the file ``inbox-lock-manager``."""

    CREATED = "created"
    CURRENT = "current"
    """It was already correct."""
    REPLACED = "replaced"
    LEFT = "left"
    """This machine does not own the comm folder, and so writes no record."""


RECENT_S = 0.2
"""How long :class:`WriterGate` reuses its result unchecked, in seconds: a tenth of the inbox lock's timeout."""


class NoHubAdvice(StrEnum):
    """The advice for a machine whose way of locking differs from the recorded one, if no hub is configured.

    A file server may then be taking the folder from its own clients.
    """

    MOUNT_ALIKE = (
        "if the folder belongs to another machine, mount it here as that machine does (same server name, export and "
        "options)"
    )
    AS_FILE_SERVER = (  # for a machine that has the folder on its own disk
        "if other boxes use the folder, this box is their file server and must keep the record: see 'Adding the file "
        "server' in the manual's lab.md"
    )


def own_identity(folder: Folder, box: Box) -> str | None:
    """Return the identity of this box's lock manager for the inboxes, or None if their mount is unknown."""
    manager = inbox_lock_manager(folder.inboxes, box)
    return manager.identity if manager is not None else None


def determine_role(folder: Folder, box: Box, topology: Topology) -> str:
    """Return ``HUB`` if this machine owns the comm folder, or ``GUEST`` if it uses another machine's.

    A remount can change the result.
    """
    return topology.role_on(own_identity(folder, box), box)


def establish(folder: Folder, box: Box, *, replace: bool, topology: Topology = NO_TOPOLOGY) -> RecordOutcome:
    """Ensure that the folder's ``inbox-lock-manager`` file names this machine's lock manager (way of locking).

    Only the machine that owns the folder (the hub) writes the file; on any other machine this does nothing.

    :param replace: overwrite a file that names another lock manager, if :func:`may_replace` allows it.
        ``sotbus init`` sets this, and so does the hub's node when it starts.

    *Durability*: the file is synced before it is linked or renamed into place.
    *Errors*: :class:`FilingFailed`, with the recovery steps, if the file cannot be created, or if it still names
    another lock manager.
    """
    own = own_identity(folder, box)
    if topology.role_on(own, box) == Role.GUEST:
        return RecordOutcome.LEFT
    has_own = own not in (None, NONE)
    try:
        record = read(folder)
        if record is None and has_own:
            try:
                _put(folder, box, own, os.link)
                return RecordOutcome.CREATED
            except OSError:
                record = read(folder)  # another process may have created it first
                if record is None:
                    raise
        if allows(record, own):
            return RecordOutcome.CURRENT
        if replace and record is not None and has_own and may_replace(folder, box, record):
            _put(folder, box, own, os.rename)
            return RecordOutcome.REPLACED
    except OSError as error:
        raise FilingFailed(
            f"the inbox lock record at {folder.manager_record} cannot be used: {error_reason(error)}"
        ) from error
    raise FilingFailed(
        refusal(folder, box, own, record, Role.HUB, topology), hint=refusal_hint(folder, box, own, record, topology)
    )


def may_replace(folder: Folder, box: Box, record: ManagerRecord) -> bool:
    """Check whether this machine, as the hub, may replace a record that names another lock manager than its own.

    It may if it wrote the record, unless that declares the locks of the folder's present mount as shared. A start with
    an incomplete config would otherwise take the folder from all other boxes.
    """
    if record.writer != box.machine_id:
        return False
    mount = box.mount_of(folder.inboxes)
    return mount is None or record.manager != declared_name(mount)


def _put(folder: Folder, box: Box, own: str | None, put: Callable[[str, str], None]) -> None:
    """Write the ``inbox-lock-manager`` file, naming the lock manager ``own`` and this machine.

    A synced temp file is moved into place with ``put``, which is ``os.link`` or ``os.rename``. *Errors*: OSError.
    """
    start = f"{folder.root}/.inbox-lock-manager."
    temp = f"{start}{box.machine_id or NONE}.{os.getpid()}.{int.from_bytes(os.urandom(4), 'big')}"
    write_synced(temp, f"{own}\n{box.machine_id or ''}\n".encode("utf-8", "surrogateescape"))
    try:
        put(temp, folder.manager_record)
    finally:
        remove_quietly(temp)
    remove_left_temps(folder.manager_record, start)


def explain(folder: Folder, box: Box, own: str | None, record: ManagerRecord | None, topology: Topology) -> str:
    """Say why a box that is not a guest lacks the recorded lock manager, and what to do instead of renewing the record.

    Return ``""`` if the record must be renewed: it is missing, this machine wrote it before a remount, or two boxes
    claim the folder. Also return ``""`` if this box has no lock manager, unless that is because it is a container.
    """
    from sotbus.folder.lock import mismatch

    if own is None or record is None:
        return ""
    if own == NONE:
        mount = box.mount_of(folder.inboxes)
        return mismatch.in_container(mount, box, record.writer) if mount else ""
    if record.writer == box.machine_id:
        if may_replace(folder, box, record):
            return mismatch.lacks_plugin(folder, box, own, record.manager)
        cause = mismatch.lacks_declaration(folder, box, record.manager)
        return f"{cause}. To stop sharing the folder instead, {mismatch.RENEWING}"
    return mismatch.explain(folder, box, topology, own, record.manager, record.writer)


def refusal_hint(folder: Folder, box: Box, own: str | None, record: ManagerRecord | None, topology: Topology) -> str:
    """Return the advice to show beside a :func:`refusal` that says to delete the record, or ``""``."""
    if record is None or own is None or own == NONE or record.writer == box.machine_id:
        return ""
    from sotbus.folder.lock import mismatch

    if explain(folder, box, own, record, topology):
        return ""
    if cause := mismatch.changed_machine_id(folder, box, own, record.manager):
        return cause
    if topology.configured:
        return ""
    return NoHubAdvice.AS_FILE_SERVER if box.file_systems.of_lock(own).own_disk else NoHubAdvice.MOUNT_ALIKE


def refusal(
    folder: Folder,
    box: Box,
    own: str | None,
    record: ManagerRecord | None,
    role: str = Role.HUB,
    topology: Topology = NO_TOPOLOGY,
) -> str:
    """Return a message that says why this machine may not append to the inboxes, and how to fix that."""
    path = folder.manager_record
    if role == Role.GUEST:
        return f"a forwarded frame reached a daemon that is not its folder's hub ({box.declared_host})"
    if own is None:
        return f"{_no_mount_reason(folder)}, so its inbox lock is unknown"
    if record is not None and (cause := explain(folder, box, own, record, topology)):
        return f"{_differs(own, record)}: {cause}"
    if own == NONE:
        return (
            f"this hub has no machine id, so it cannot own the inbox lock record at {path}: "
            "give this machine a machine id (/etc/machine-id on Linux), then restart the daemon"
        )
    if record is None:
        return f"no inbox lock record at {path}: restart this daemon to write it"
    if box.machine_id and record.writer == box.machine_id:
        remedy = "restart this daemon to re-record it after the remount"
        if not is_fallback(record.manager) and box.file_systems.of_lock(record.manager) is mounts.UNKNOWN:
            remedy = "add the plugin of that lock to the config or, if no box uses it any more, restart this daemon"
        return f"this hub's inbox lock is now {own} but its record says {record.manager}: {remedy}"
    return f"{_differs(own, record)}: stop every daemon on this comm folder, delete {path}, then start the hub"


def _differs(own: str, record: ManagerRecord) -> str:
    writer = f"machine {record.writer}" if record.writer else "an unknown machine"
    return (
        f"the inbox lock record names {record.manager}, written by {writer}, a different lock manager from this hub's "
        f"{own}"
    )


def _no_mount_reason(folder: Folder) -> str:
    """Explain why this machine cannot choose a way of locking (a lock manager) for a folder."""
    try:
        if is_there(folder.inboxes):
            return f"the mount of {folder.inboxes} is unknown"
    except OSError as error:
        return f"{folder.inboxes} cannot be read ({error.strerror})"
    return f"{folder.inboxes} is missing (it was moved, removed or unmounted)"


def mend(topology: Topology, role: str, first: str = "") -> str:
    """Return instructions for repairing a missing or outdated ``inbox-lock-manager`` file.

    Only the comm folder's owner (the hub) may write the file, so other machines are told to run the steps there.

    :param first: a step to put before the others.
    """
    steps = (f"{first}; then " if first else "") + "run 'sotbus init'"
    if topology.configured:
        steps += " (or start its node)"
    return f"on {topology.hub_name}: {steps}" if role == Role.GUEST else steps


def guest_remedy(folder: Folder, record: ManagerRecord | None, topology: Topology, box: Box | None = None) -> str:
    """Return advice for a guest that is not allowed to append to the comm folder's inboxes.

    A guest is a machine that mounts another machine's comm folder.
    The advice says how to fix the mount, or where else to send from. With ``box``, it also covers its declared locks.
    """
    from sotbus.folder.lock import mismatch

    hub = topology.hub_name
    if record is None:
        return mend(topology, Role.GUEST)
    manager = record.manager
    if not manager:
        return mend(topology, Role.GUEST, f"delete {folder.manager_record}")
    if box is not None and (advice := mismatch.advise_guest(folder, box, manager, hub)):
        return f"{advice}; or send from {hub}"
    file_systems = folder.plugins.file_systems
    kind = file_systems.of_lock(manager)
    if kind.own_disk:
        return f"send from {hub} if the folder is on its local disk; otherwise run 'sotbus doctor' there"
    if kind.shared_as:
        export = manager.partition(" ")[2]
        return f"mount {export} here as {hub} does ({kind.shared_as}), or send from {hub}"
    if is_fallback(manager):
        both = f"mount the folder as {file_systems.for_sharing().shared_as} on {hub} and here"
        return f"{mend(topology, Role.GUEST, both)}; or send from {hub}"
    return f"mount the folder here as {hub} does, with the same plugins, or send from {hub}"


def guest_reason(
    folder: Folder, own: str | None, record: ManagerRecord | None, topology: Topology, box: Box | None = None
) -> str:
    """Explain why a machine that uses another's comm folder may not append to its inboxes, and what to do.

    ``own`` is the identity of this machine's lock manager, or None if its mount is unknown.
    """
    if own is None:
        hub = topology.hub_name
        return f"this box counts as a guest of {hub}, because {_no_mount_reason(folder)}"
    if record is None:
        why = f"there is no inbox lock record at {folder.manager_record}"
    else:
        why = f"the inbox lock record names {record.manager or 'nothing'} and this box's lock manager is {own}"
    return f"this box is a guest of {topology.hub_name}, and {why}; {guest_remedy(folder, record, topology, box)}"


def writer_manager(folder: Folder, box: Box, topology: Topology) -> LockManager:
    """Return the lock manager (the way of locking) that this process must use to append to the folder's inboxes.

    The folder's ``inbox-lock-manager`` file must name that lock manager. If the file is missing, it is created first,
    unless a hub (a machine that owns the folder) is configured.

    *Errors*: :class:`FilingFailed` if this process may not append; the hint says why, and how to fix it.
    """
    manager = inbox_lock_manager(folder.inboxes, box)
    own = manager.identity if manager is not None else None
    role = topology.role_on(own, box)
    try:
        record = read(folder)
    except OSError as error:
        reason = f"the inbox lock record at {folder.manager_record} cannot be read: {error_reason(error)}"
    else:
        if manager is not None and allows(record, own):
            from sotbus.folder.lock.boots import REMEDY, clone_in  # a reader does not need it

            clone = clone_in(folder, box, own)
            if clone:
                raise FilingFailed(clone, hint=REMEDY)
            return manager
        if role == Role.GUEST:  # a node would forward the message, but a command cannot
            reason = guest_reason(folder, own, record, topology, box)
        elif record is None and manager is not None and own != NONE and not topology.configured:
            try:
                establish(folder, box, replace=False)
                return manager
            except FilingFailed as error:
                reason = str(error)
        else:
            reason = _hub_reason(folder, box, own, record, topology)
    raise CannotAppend("this box cannot take the inbox lock itself, and no daemon is reachable to file it", hint=reason)


def _hub_reason(folder: Folder, box: Box, own: str | None, record: ManagerRecord | None, topology: Topology) -> str:
    """Explain why a command on the machine that owns the comm folder may not append to inboxes, and what to run."""
    if record is None and own not in (None, NONE):
        described = topology.described_on(own, box)
        return f"no inbox lock record at {folder.manager_record}, and {described}; {mend(topology, Role.HUB)}"
    reason = refusal(folder, box, own, record, Role.HUB, topology)
    if explain(folder, box, own, record, topology):
        return reason
    if own == NONE:
        return reason + "; or run 'sotbus init', which can store a machine id in the config"
    if own is not None and record is not None:
        if box.machine_id and record.writer == box.machine_id:
            return reason + "; or run 'sotbus init'"
        hint = refusal_hint(folder, box, own, record, topology)
        if isinstance(hint, NoHubAdvice):  # this box might not be the hub, which alone may delete the record
            return f"{hint}. Otherwise: {reason}"
        if hint:
            return f"{reason}. Here, {hint}"
    return reason


class WriterGate:
    """A thread-safe cache of :func:`writer_manager`, which decides whether and how this machine may lock inboxes.

    Every append to an inbox consults this cache.

    A result is reused unchecked for ``RECENT_S`` seconds. After that it is computed again if the file
    ``inbox-lock-manager``, the inbox folder or the mounts have changed. To detect a remount at once, the cache polls an
    open mountinfo file (proc_pid_mountinfo(5)).
    """

    def __init__(self, folder: Folder, box: Box, topology: Topology) -> None:
        self.folder = folder
        self.box = box
        self.topology = topology
        self._record = folder.manager_record
        self._answer: LockManager | None = None
        self._asked_at = 0.0
        self._mutex = threading.Lock()
        self._fingerprint: tuple[int, ...] | None = None
        self._local = False
        self._boots: Boots | None = None
        self._watched: int | None = None
        self._poll: select.poll | None = None

    def close(self) -> None:
        """Close the mountinfo file now, instead of when the gate is collected. The gate must not be in use."""
        watched, self._watched, self._poll = self._watched, None, None
        if watched is not None:
            os.close(watched)

    __del__ = close

    def manager(self) -> LockManager:
        """Return the lock manager to use for an append. *Errors*: :class:`FilingFailed`; see :func:`writer_manager`."""
        if self.folder.own_manager is not None:
            return self.folder.own_manager
        with self._mutex:
            return self._ask()

    def _ask(self) -> LockManager:
        if (cached := self._find_cached()) is not None:
            return cached
        before = self._begin_anew()
        answer = writer_manager(self.folder, self.box, self.topology)
        self._keep(answer, before)
        if not self._local:
            from sotbus.folder.lock.boots import Boots  # a reader does not need it

            self._boots = Boots.on(self.box.mount_of(self.folder.root), self.folder, self.box)
        return answer

    def _find_cached(self) -> LockManager | None:
        now = time.monotonic()
        if self._answer is None or now < self._asked_at + RECENT_S:
            return self._answer
        if self._mounts_changed() or not self._still_holds(self._answer):
            return None
        self._asked_at = now
        return self._answer

    def _begin_anew(self) -> tuple[int, ...] | None:
        """Drop the cached result, and return the fingerprint from before the next one is computed."""
        self._answer = None
        self._asked_at = time.monotonic()
        self._watch()
        return self._read_fingerprint()

    def _keep(self, answer: LockManager, before: tuple[int, ...] | None) -> None:
        self._answer = answer
        self._fingerprint = before if before == self._read_fingerprint() else None
        self._local = self.box.file_systems.of_lock(answer.identity).own_disk

    def _still_holds(self, answer: LockManager) -> bool:
        """Check whether the cached lock manager is still valid, given that the mounts are unchanged.

        Unless the disk is local, the ``inbox-lock-manager`` file is read again, because stat(2) might not show another
        machine's change at once.
        """
        if self._local:
            return self._fingerprint is not None and self._fingerprint == self._read_fingerprint()
        try:
            inboxes = os.stat(self.folder.inboxes)
            if self._fingerprint is None or self._fingerprint[:2] != (inboxes.st_dev, inboxes.st_ino):
                return False
            clone = self._boots is not None and self._boots.clone()
            return not clone and allows(read(self.folder), answer.identity)
        except OSError:
            return False

    def _read_fingerprint(self) -> tuple[int, ...] | None:
        """Return stat(2) fields that change if the inbox folder is replaced or the ``inbox-lock-manager`` file changes.

        Return None if stat(2) fails for either.
        """
        try:
            inboxes = os.stat(self.folder.inboxes)
            record = os.stat(self._record)
        except OSError:
            return None
        return inboxes.st_dev, inboxes.st_ino, record.st_dev, record.st_ino, record.st_ctime_ns, record.st_size

    def _mounts_changed(self) -> bool:
        return self._poll is None or bool(self._poll.poll(0))

    def _watch(self) -> None:
        """Start watching for mount changes. Use a new descriptor, because the old one may have an event pending."""
        if self._watched is not None:
            os.close(self._watched)
        self._watched = self._poll = None
        try:
            self._watched = system.open_mount_changes(self.box.mountinfo_path)
        except OSError:
            return
        self._poll = select.poll()
        self._poll.register(self._watched, select.POLLERR | select.POLLPRI)


class ReaderGate(WriterGate):
    """The same cache for :func:`reads_under_lock`, in a program that keeps reading. Only a local disk's is kept."""

    def reader_manager(self) -> LockManager | None:
        """Return the result of :func:`reads_under_lock`. *Errors*: OSError."""
        with self._mutex:
            if (cached := self._find_cached()) is not None:
                return cached
            before = self._begin_anew()
            answer = reads_under_lock(self.folder, self.box)
            if answer is not None and self.box.file_systems.of_lock(answer.identity).own_disk:
                self._keep(answer, before)
            return answer
