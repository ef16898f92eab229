"""Checks of the inbox locks and the registry lock.

The lock manager is the mechanism that locks inboxes on this mount. The file ``inbox-lock-manager`` names the one that
all writers must use.
"""

from __future__ import annotations

import os
import shlex
from contextlib import suppress

from sotbus.admin.doctor.check import Check, NotChecked, describe_error, fault, ok, warning
from sotbus.admin.doctor.checks import node as node_checks
from sotbus.admin.doctor.place import Place
from sotbus.errors import SotbusError
from sotbus.folder.lock import declared, gate, manager_record, mismatch
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.folder.lock.holder import Holder, HolderState, check_holder, own_record, parse, read_first_line
from sotbus.folder.lock.managers import NONE, fresh_read_doubt, is_fallback
from sotbus.machine.processes import start_ticks
from sotbus.plugin import unused_locks
from sotbus.plugin.default_locks import FlockManager
from sotbus.plugin.defaults import file_systems, shared_files
from sotbus.plugin.guard import GuardedLockManager
from sotbus.wire.kinds import Role

LONG_S = 60
"""Age above which the registry lock is stuck. A write takes milliseconds, and no command waits over 10 s for it."""

FIX_CONFIG = "fix the config first; it may name the folder's hub (see config)"
FIX_MOUNT = "fix the lock manager first; this box's role depends on it (see lock-manager)"
"""Remedies for a bad ``inbox-lock-manager`` file when doctor cannot tell whether this box owns the comm folder."""

TRIES = 3
"""Number of attempts to read the registry lock if its holder keeps changing."""


def lock_manager(place: Place) -> Check:
    """Check that this box has a way to lock the inboxes, called its lock manager (sot-comm v1, The lock manager)."""
    manager = place.lock_manager
    if manager is None:
        return fault(
            f"the mount of {place.folder.inboxes} is unknown, so its inbox lock is unknown",
            f"check that {place.box.mountinfo_path} is readable and that the folder exists",
        )
    if manager.identity == NONE:
        return fault(
            "this box has no machine ID, so its lock manager is 'none' and it cannot file mail",
            machine_id_remedy(place),
        )
    if refused := declared.refusal(place.folder.inboxes, place.box):
        return fault(*refused)
    if isinstance(manager, GuardedLockManager) and (cause := _why_no_lock(place, manager)):
        return fault(
            f"{manager.plugin} cannot take a lock: {cause}", "check its settings, and any server that it needs"
        )
    text = manager.identity
    if declared.named_in(file_systems, manager.identity):
        text += ": the config declares that its locks work between machines; there is no fence"
    elif is_fallback(manager.identity):
        text += ": locks apply only to processes on this machine"
    unused = [] if place.config_problem else unused_locks.find(place.config, place.box, place.folder.inboxes)
    text = "; ".join([text, *(plugin.text for plugin in unused)])
    return next((warning(text, plugin.remedy) for plugin in unused if plugin.remedy), ok(text))


def _why_no_lock(place: Place, manager: GuardedLockManager) -> str:
    """Take a reader's lock on an existing lock file, since a plugin may need a server. Return the error, if any."""
    if type(manager.inner) is FlockManager:
        return ""
    for handle in place.handles_in("inbox", ".lock")[:1]:
        try:
            with suppress(LockTimeoutError), manager.hold(place.folder.inbox_lock(handle), False, 0):
                pass
        except (SotbusError, OSError) as error:
            return describe_error(error)
    return ""


def record(place: Place) -> Check:
    """Check that the file ``inbox-lock-manager`` exists and names a lock manager."""
    path = place.folder.manager_record
    if os.path.isdir(path):
        return fault(
            f"{path} is a folder, so no mail can be filed",
            _remedy(place, f"remove it: rmdir {shlex.quote(path)}"),
        )
    try:
        found = manager_record.read(place.folder)
    except OSError as error:
        return fault(
            f"{path} cannot be read: {error.strerror or error}",
            _remedy(place, f"inspect it: ls -l {shlex.quote(path)}"),
        )
    if found is None:
        return fault(
            f"{path} is missing, so the lock manager of the inboxes is unknown{place.role_described}",
            _remedy(place),
        )
    if not found.manager:
        return fault(
            f"{path} names no lock manager{place.role_described}",
            _remedy(place, f"remove it: rm {shlex.quote(path)}"),
        )
    return ok(f"{found.manager}, written by {_writer(found)}{place.role_described}")


def record_manager(place: Place) -> Check:
    """Check that the file ``inbox-lock-manager`` names the locking mechanism that this box uses.

    Only then may this box append to inboxes directly. If the file names another mechanism, the check still passes when
    the comm folder belongs to another box and this box can forward its mail to that one.
    """
    own, machine = place.identity, place.box.machine_id
    if own is None or own == NONE:
        raise NotChecked("this box has no lock manager to compare (see lock-manager)")
    try:
        found = manager_record.read(place.folder)
    except OSError as error:
        raise NotChecked("the record cannot be read (see record)") from error
    if found is None or not found.manager:
        raise NotChecked("there is no record (see record)")
    if manager_record.allows(found, own):
        return ok(f"the record names this box's lock manager{place.role_described}")
    differs = (
        f"the record names {found.manager}, written by {_writer(found)}, but this box's lock manager is {own}, "
        f"so it cannot file mail directly{place.role_described}"
    )
    if place.config_problem is not None:
        return fault(differs, FIX_CONFIG)
    if place.role == Role.GUEST:
        way, problem = node_checks.way_to_hub(place)
        if way:
            text = f"the record names {found.manager}, so this box cannot file mail directly"
            return node_checks.hub_obstacle(place, text) or ok(f"{text}; its mail goes {way}{place.role_described}")
        if any(peer.role == Role.HUB for peer in place.peers):
            return fault(f"{differs}, so its mail goes through its hub", problem.remedy)
        remedy = gate.guest_remedy(place.folder, found, place.topology, place.box)
        return fault(differs, f"{remedy}; or forward mail through this box's node: {problem.remedy}")
    if cause := _explain(place):
        return fault(differs, cause)
    if cause := mismatch.changed_machine_id(place.folder, place.box, own, found.manager):
        return fault(differs, cause)
    if machine and found.writer == machine:
        return fault(
            f"the record names {found.manager}, this machine's lock manager before a remount; now it is {own}"
            f"{place.role_described}",
            _remedy(place),
        )
    renewal = _remedy(place, f"stop every daemon that uses the folder, rm {shlex.quote(place.folder.manager_record)}")
    if place.topology.configured:
        return fault(differs, renewal)
    if file_systems.of_lock(own).own_disk:
        return fault(differs, f"{gate.NoHubAdvice.AS_FILE_SERVER}. Otherwise {renewal}")
    return fault(differs, f"if this box owns the folder: {renewal}; otherwise mount it the same way as that machine")


def machine_id_remedy(place: Place) -> str:
    """Return how a box without a machine ID gets one. A container needs its host's, not a new one."""
    with suppress(NotChecked):
        if cause := _explain(place):
            return cause
    return "run 'sotbus init', which adds a machine ID to the config file or prints the lines to add"


def _explain(place: Place) -> str:
    """Return :func:`sotbus.folder.lock.gate.explain` for this box, or ``""`` if the record cannot be read."""
    try:
        return gate.explain(place.folder, place.box, place.identity, manager_record.read(place.folder), place.topology)
    except OSError:
        return ""


def _remedy(place: Place, first: str = "") -> str:
    """Return instructions for repairing the file ``inbox-lock-manager``: which commands to run, and on which box.

    :param first: a step to put before the others.

    *Errors*: :class:`NotChecked` if the comm folder is unknown.
    """
    if place.config_problem is not None:
        return FIX_CONFIG
    if place.identity is None and place.role == Role.GUEST:
        return FIX_MOUNT
    return gate.mend(place.topology, place.role, first)


def _writer(found: manager_record.ManagerRecord) -> str:
    return f"machine {found.writer}" if found.writer else "an unknown machine"


def registry_lock(place: Place) -> Check:
    """Check that the registry lock is free, or that the lock file names the process that holds it.

    The check fails if the lock is a folder. Older clients lock that way, and do not record the holder.
    """
    path = place.folder.registry_lock
    if os.path.isdir(path):
        return fault(
            f"{path} is a folder: it was locked by an older client that does not record the holder",
            f"stop all older clients, then run: rmdir {shlex.quote(path)}",
        )
    try:
        line = read_first_line(shared_files, path)
    except FileNotFoundError:
        return ok("free")
    except OSError as error:
        return fault(f"{path} cannot be read: {error.strerror or error}", f"inspect it: ls -l {shlex.quote(path)}")
    holder = parse(line)
    if holder is None:
        return fault(
            f"{path} names no holder ({line or 'empty'})",
            f"stop all clients on every box that uses this folder, then run: rm {shlex.quote(path)}",
        )
    age_s = _age_s(place)
    return ok(f"held by {holder.described}" + (f" ({age_s}s old)" if age_s is not None else ""))


def registry_lock_holder(place: Place) -> Check:
    """Check that the registry lock is not held by a process that is known to be dead."""
    holder, state, why = _holder_state(place)
    if state == HolderState.DEAD:
        return fault(
            f"held by {holder.described}, and {why}",
            "run 'sotbus join'; any command that writes the registry reclaims the lock",
        )
    return ok(f"{holder.name} pid {holder.pid}: {why}")


def registry_lock_age(place: Place) -> Check:
    """Check that the registry lock has not been held for too long by a process that may still be alive."""
    holder, state, why = _holder_state(place)
    if state == HolderState.DEAD:
        raise NotChecked("its holder is dead (see registry-lock-holder)")
    age_s = _age_s(place)
    if age_s is None:
        raise NotChecked("the lock is free")
    if age_s <= LONG_S:
        return ok(f"{age_s}s old")
    remedy = f"if the process is hung, run: kill {holder.pid}"
    if state != HolderState.ALIVE:
        remedy = f"if the holder is dead, run 'sotbus join' on {holder.name} to reclaim the lock"
        if not holder.provable:
            remedy = "no box can verify whether the holder is alive"
        remedy += f"; if you are sure that it is dead, run: rm {shlex.quote(place.folder.registry_lock)}"
    return fault(f"held by {holder.described} for {age_s}s: {why}", remedy)


def _holder_state(place: Place) -> tuple[Holder, str, str]:
    """Return the registry lock's holder, whether that process is alive, dead or unknown, and the reason.

    A holder is reported as dead only if a second read of the lock still names it. It might otherwise have released the
    lock and exited normally after the first read.

    *Errors*: :class:`NotChecked` if no holder can be read.
    """
    folder, box = place.folder, place.box
    me = own_record(box, fresh=fresh_read_doubt(folder.root, box) is None)
    for _ in range(TRIES):
        holder = _holder(place)
        state, why = check_holder(holder, me, lambda pid: start_ticks(pid, box.proc), lambda: _predates_boot(place))
        if state != HolderState.DEAD or _holder(place) == holder:
            return holder, state, why
    raise NotChecked("the lock's holder changed on every attempt")


def _predates_boot(place: Place) -> bool:
    """Return whether the registry lock was taken before this machine last booted.

    This decides about a lock that has this machine's ID but a different boot ID. If the lock is older than the boot,
    its holder is dead. Otherwise the holder may be running on a clone of this machine.

    The current time comes from the machine's clock, because reading the file system's would require creating a file.
    """
    boots = place.boots
    return boots is None or boots.is_over(place.folder.registry_lock, place.clock())


def _holder(place: Place) -> Holder:
    """Return the registry lock's holder. *Errors*: :class:`NotChecked` if the lock is free or names no holder."""
    try:
        holder = parse(read_first_line(shared_files, place.folder.registry_lock))
    except FileNotFoundError as error:
        raise NotChecked("the lock is free") from error
    except OSError as error:
        raise NotChecked("the holder cannot be read (see registry-lock)") from error
    if holder is None:
        raise NotChecked("the holder cannot be read (see registry-lock)")
    return holder


def _age_s(place: Place) -> int | None:
    """Return the registry lock's age in seconds, from its modification time, or None if it has been released."""
    try:
        return max(0, int(place.clock() - os.lstat(place.folder.registry_lock).st_mtime))
    except OSError:
        return None
