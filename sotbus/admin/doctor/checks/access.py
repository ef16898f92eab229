"""Diagnosis of permission errors: why this user cannot access a path, and how to fix that."""

from __future__ import annotations

import errno
import os
import shlex
import stat

from sotbus.admin.doctor.check import Check, fault
from sotbus.machine.files import user_name

DENIED = (errno.EACCES, errno.EPERM)


def unreadable(path: str, error: OSError) -> Check:
    """Return the fault for a path that could not be read."""
    if error.errno not in DENIED:
        return fault(f"{path} cannot be read: {error.strerror or error}", f"inspect it: ls -ld {shlex.quote(path)}")
    return denied(path)


def denied(path: str) -> Check:
    """Return the failed check, with a remedy, for a path that this user may not read and write.

    If the user may not enter one of the parent folders, the remedy is for the topmost such folder. Otherwise it is for
    the path itself. ``chown`` is suggested only for something that root owns inside a folder of this user's, never for
    another user's files.
    """
    at = _find_blocking_path(path)
    here, above = os.stat(at), os.stat(os.path.dirname(at) or "/")
    uid, quoted = os.geteuid(), shlex.quote(at)
    through = "" if at == path else f" because of {at}"
    text = f"this user (uid {uid}) has no read and write access to {path}{through}"
    if here.st_uid == uid:
        mode, needed = ("u+rwx", 0o700) if stat.S_ISDIR(here.st_mode) else ("u+rw", 0o600)
        if here.st_mode & needed == needed:
            return _refused_by_the_mount(text, at)
        return fault(f"{text}: its mode is {stat.S_IMODE(here.st_mode):04o}", f"run: chmod {mode} {quoted}")
    text += f", which belongs to {user_name(here.st_uid)}"
    if here.st_uid == 0 and above.st_uid == uid:
        return fault(text, f"as root: chown -R {uid} {quoted}")
    return fault(text, "use a comm folder of your own: set SOT_COMM_HOME to its path, then run 'sotbus init'")


def _refused_by_the_mount(text: str, path: str) -> Check:
    """Return the failed check for a path that is inaccessible although this user owns it and its mode allows access."""
    if os.statvfs(path).f_flag & os.ST_RDONLY:
        return fault(f"{text}: {os.strerror(errno.EROFS)}", "remount it read-write")
    acl = f"its ACL (getfacl {shlex.quote(path)})"
    if os.geteuid() == 0:
        return fault(
            f"{text}, although its mode allows access; an export with root_squash maps root to the user nobody",
            f"run sotbus as the owner of this home; otherwise check whether the export is read-only, and check {acl}",
        )
    return fault(
        f"{text}, although its mode allows access",
        f"check whether the file server exports it read-only (exportfs -v), and check {acl}",
    )


def _find_blocking_path(path: str) -> str:
    """Return the topmost parent folder that this user may not search, or else the path itself."""
    parts = path.split("/")
    for end in range(2, len(parts)):
        above = "/".join(parts[:end])
        if not os.access(above, os.X_OK, effective_ids=os.access in os.supports_effective_ids):
            return above
    return path
