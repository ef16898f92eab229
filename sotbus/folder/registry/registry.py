"""Reading and updating registry.json (sot-comm v1, registry.json).

:class:`Registry` does every read and write. :class:`RegistryFile` lets a long-running process detect changes without
reading the file.
"""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from sotbus.errors import RegistryUnreadable, RegistryWriteFailed
from sotbus.folder.folder import (
    ROOT_FILES,
    ROOT_PREFIXES,
    refresh_folder,
    remove_left_temps,
    remove_quietly,
    sync_folder,
    touch_folder,
    write_synced,
)
from sotbus.folder.lock.boots import REMEDY
from sotbus.folder.registry import json_text
from sotbus.folder.registry.entry import Entry
from sotbus.folder.registry.handles import check, is_handle
from sotbus.folder.registry.lock import RegistryLock
from sotbus.machine.files import error_reason, is_there
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from sotbus.folder.context import Context
    from sotbus.folder.folder import Folder
    from sotbus.machine.box import Box


Signature = tuple[int, int, int, int, int] | None


READ_PAUSES_S = (0.0, 0.1, 0.1)
"""The pause before each retry of a failed read, in seconds: up to 3 retries in about 200 ms."""

RACY_S = 0.1
"""Minimum age, in seconds, at which the registry's modification time can be trusted to reveal the next change.

A more recent file could change again and keep the same time.
"""


class RegistryMissing(RegistryUnreadable):
    """The registry does not exist."""


class Registry:
    """A comm folder's registry. Every query reads the file again, so results are never out of date."""

    __slots__ = ("_text", "box", "folder", "lock")

    def __init__(self, folder: Folder, box: Box, *, settle_s: float | None = None) -> None:
        self.folder = folder
        self.box = box
        self._text: json_text.RegistryText | None = None
        """The text last read or written, which saves parsing the file again if it is unchanged."""
        self.lock = RegistryLock(folder, box) if settle_s is None else RegistryLock(folder, box, settle_s)

    def create(self) -> None:
        """Create an empty registry if there is none. An existing file is never replaced.

        *Durability*: the content is written to a temp file and synced, then hard-linked into place. The folder is
        synced last.
        *Errors*: :class:`RegistryWriteFailed`.
        """
        path = self.folder.registry
        if not self._is_missing() or _finish_cut_off_write(self.folder, self.box):
            return
        temp = f"{path}.new.{os.getpid()}.{int.from_bytes(os.urandom(4), 'big')}"
        try:
            write_synced(temp, json_text.SKELETON)
            try:
                os.link(temp, path)
            except OSError:
                if self._is_missing():
                    raise
            finally:
                remove_quietly(temp)
        except OSError as error:
            raise RegistryWriteFailed(
                f"FAILED: the registry could not be created ({error_reason(error)}), so nothing was written"
            ) from error
        try:
            sync_folder(self.folder.root)
        except OSError as error:
            raise RegistryWriteFailed(
                f"FAILED: the registry was created, but its folder could not be synced ({error_reason(error)}); "
                "run the command again"
            ) from error
        remove_left_temps(path, f"{path}.new.")

    def _drop_cut_off_write(self) -> None:
        """Remove the temp file that a killed writer of the registry left behind.

        Otherwise, if a user later moved the registry away, the outdated temp file could be restored in its place. The
        registry lock must be held, so that no writer is active. *Errors*: OSError.
        """
        temp = self.folder.registry + ".tmp"
        if is_there(temp) and is_there(self.folder.registry):
            remove_quietly(temp)

    def _is_missing(self) -> bool:
        """Return True if the registry is really missing, and not just being replaced.

        When an NFS client replaces a file that another process on its machine has open, it first renames the old file
        to ``.nfs...``. The registry is then briefly missing, while the writer holds the registry lock. So if the lock
        file exists, this looks again a few times before it returns True.
        """
        for pause in (0.0, *READ_PAUSES_S):
            if pause:
                time.sleep(pause)
            try:
                written = self._is_there(self.folder.registry_lock)
                if self._is_there(self.folder.registry):
                    return False
                if not written and not self._is_there(self.folder.registry_lock):
                    return True
            except OSError:
                return False
        return True

    def _is_there(self, path: str) -> bool:
        """Check whether a path exists, bypassing the NFS client's cache. *Errors*: OSError."""
        refresh_folder(self.folder.root)
        return is_there(path)

    def read(self) -> dict[str, Any]:
        """Return the whole document. *Errors*: :class:`RegistryUnreadable` if the file is missing or invalid."""
        return self._load().document()

    def _load(self) -> json_text.RegistryText:
        """Read the file, and parse it unless it is unchanged. *Errors*: RegistryUnreadable.

        Except on a local disk, invalid text is read again: sshfs may cut off a file that is replaced during the read.
        """
        pauses = iter(READ_PAUSES_S)
        while True:
            data = self._bytes()
            try:
                if (text := self._text) is None or text.data != data:
                    text = self._text = json_text.RegistryText(data)
                return text
            except json_text.NotARegistryError as error:
                pause = next(pauses, None)
                if pause is None or self.box.file_system_of(self.folder.root).own_disk:
                    raise RegistryUnreadable(
                        f"{self.folder.registry}: {error}",
                        hint=f"move {self.folder.registry} aside; the next command creates an empty registry",
                    ) from error
            time.sleep(pause)

    def agents(self) -> dict[str, Any]:
        """Return the raw entries by handle. A value may be any JSON type, so access it with :meth:`Entry.find`."""
        agents: dict[str, Any] = self.read()["agents"]
        return agents

    def find(self, handle: str) -> Entry | None:
        """Return a handle's entry, or None if it is missing or not a JSON object. *Errors*: see :meth:`read`."""
        text = self._load()
        found = text.find(handle)
        return Entry(found.entry) if found else Entry.find(text.document()["agents"], handle)

    def entry(self, handle: str) -> dict[str, Any] | None:
        """Return a handle's entry as a plain dict, or None. This is the public form of :meth:`find`.

        Programs reach it through ``Client.registry``.
        """
        entry = self.find(handle)
        return entry.fields if entry else None

    def key_of(self, name: str) -> str:
        """Return the key under which the registry stores a name that the user typed, with or without ``@``.

        A valid handle is its own key. The registry can also contain keys that are not valid handles; such a key may be
        given as it is stored, or as ``sotbus list`` displays it.

        *Errors*: :class:`BadHandle` for a name that is neither; :class:`RegistryUnreadable`.
        """
        name = name.removeprefix("@")
        if is_handle(name):
            return name
        agents = self.agents() if is_there(self.folder.registry) else {}
        if name in agents:
            return name
        return next((key for key in agents if shown(key) == name), None) or check(name)

    def _bytes(self) -> bytes:
        """Read the file's bytes, retrying if it is empty or the read fails. *Errors*: RegistryUnreadable."""
        path = self.folder.registry
        refresh_folder(self.folder.root)
        try:
            data = self.folder.files.read(path)
            if data:
                return data
        except FileNotFoundError:
            if self._is_missing():
                raise RegistryMissing(f"{path} is missing") from None
        except OSError:
            data = b""
        reason = "it is empty"
        hint = f"if this persists, move {path} aside; the next command creates an empty registry"
        for pause in READ_PAUSES_S:
            time.sleep(pause)
            try:
                touch_folder(self.folder.root)
                data = self.folder.files.read(path)
            except OSError as error:
                reason = error.strerror or errno.errorcode.get(error.errno or 0, "an error")
                if error.errno == errno.EFBIG:  # some callers show only the hint
                    hint = f"move {path} aside, because {reason}; the next command creates an empty registry"
                    break
                if isinstance(error, PermissionError):  # nothing is wrong with the registry
                    hint = (
                        f"give this user (uid {os.geteuid()}) read and write access: run 'chmod u+rw {path}' as the "
                        "file's owner"
                    )
                continue
            if data:
                return data
            reason = "it is empty"
        raise RegistryUnreadable(f"{path} cannot be read: {reason}", hint=hint)

    def update(self, change: Callable[[dict[str, Any]], bool], bound_s: float, queue_s: float = 0) -> bool:
        """Read, change and write the document under the registry lock. Return whether anything was written.

        :param change: edits the document, and returns whether it changed anything.
        :param bound_s, queue_s: see :meth:`RegistryLock.hold`.

        *Durability*: the new text is synced before it is renamed over the old one.
        *Errors*: :class:`RegistryWriteFailed`, or any exception from ``change``. Nothing is written in either case.
        """
        with self.lock.hold(bound_s, queue_s):
            return self._change(self._fresh(), change)

    def update_entry(self, handle: str, change: Callable[[dict[str, Any]], bool], bound_s: float) -> bool:
        """Change one entry like :meth:`edit`, but pass it to ``change`` as a plain dict.

        This is the public form, which programs reach through ``Client.registry``.
        """
        return self.edit(handle, lambda entry: change(entry.fields), bound_s)

    def edit(self, handle: str, change: Callable[[Entry], bool], bound_s: float) -> bool:
        """Like :meth:`update`, but change only one entry; return False if it is missing or not a JSON object.

        This is much faster, especially if the file is unchanged since this object last read or wrote it.
        """
        with self.lock.hold(bound_s):
            text = self._fresh()
            found = text.find(handle)
            if found is None:
                return self._change(text, lambda document: _change_entry(document["agents"], handle, change))
            if not change(Entry(found.entry)):
                return False
            self._replace(found.put)
            return True

    def _fresh(self) -> json_text.RegistryText:
        """Read the registry in order to update it. The lock must be held. *Errors*: RegistryWriteFailed."""
        self._check_boot()
        try:
            touch_folder(self.folder.root)  # otherwise the read could miss another box's write
            self._drop_cut_off_write()
            return self._load()
        except (OSError, RegistryUnreadable) as error:
            raise RegistryWriteFailed(
                "FAILED: the registry could not be read or updated, so nothing was written",
                hint=getattr(error, "hint", ""),
            ) from error

    def _change(self, text: json_text.RegistryText, change: Callable[[dict[str, Any]], bool]) -> bool:
        """Change and write the whole document. *Errors*: see :meth:`update`."""
        document = text.document()
        before = json_text.RegistryBaseline(text, document)
        if not change(document):
            return False
        self._replace(lambda: before.put(document))
        return True

    def _check_boot(self) -> None:
        """Refuse to write the registry if a running clone of this machine (same host name and machine ID) also uses it.

        If there is no clone, renew the file that shows this machine's activity, so that a clone can detect it in turn.
        Do nothing unless the registry is on a mount that other machines share.

        *Errors*: :class:`RegistryWriteFailed`.
        """
        boots = self.lock.boots
        if boots is None:
            return
        clone = boots.clone()
        if clone:
            raise RegistryWriteFailed(f"FAILED: {clone}, so nothing was written", hint=REMEDY)
        try:
            boots.stamp()
        except OSError:
            return  # the write reports what is wrong with the folder

    def _replace(self, make: Callable[[], json_text.RegistryText]) -> None:
        """Write the text from ``make`` to a temp file, sync it and rename it into place.

        A failure removes the temp file.
        """
        temp = self.folder.registry + ".tmp"
        step = "flushed"
        try:
            text = make()
            write_synced(temp, text.data)
            step = "renamed into place"
            rename_checked(temp, self.folder.registry)
        except (OSError, ValueError, RecursionError) as error:
            remove_quietly(temp)
            why = (error.strerror if isinstance(error, OSError) else None) or str(error)
            raise RegistryWriteFailed(
                f"FAILED: the registry update could not be {step} ({why}), so nothing was written"
            ) from error
        except BaseException:
            remove_quietly(temp)
            raise
        self._text = text


def rename_checked(temp: str, path: str) -> None:
    """Rename a file, ignoring an error if the rename did happen, as after a retransmitted NFS request.

    *Errors*: OSError.
    """
    inode = os.lstat(temp).st_ino
    try:
        os.rename(temp, path)
    except OSError:
        refresh_folder(os.path.dirname(path))
        if os.path.lexists(temp) or os.lstat(path).st_ino != inode:
            raise


def _finish_cut_off_write(folder: Folder, box: Box) -> bool:
    """Restore a missing registry from the complete temp file that a killed writer left. Return whether it now exists.

    A writer can lose the registry only on NFS, by being killed in the middle of a rename (see
    ``Registry._is_missing``).

    If the registry is missing because a user moved it away, restore nothing and return False. The caller then creates
    an empty one (sot-comm v1, registry.json).
    """
    temp = folder.registry + ".tmp"
    try:
        json_text.parse(folder.files.read(temp))
        if _was_moved_aside(folder, box, os.lstat(temp).st_ctime):
            return False
        os.link(temp, folder.registry)
    except FileExistsError:
        return True
    except (OSError, json_text.NotARegistryError):
        return False
    return True


def _was_moved_aside(folder: Folder, box: Box, since_s: float) -> bool:
    """Return True if the registry is missing because a user moved it away, or False if a killed writer lost it.

    On a local disk the result is always True: a rename is atomic there, so a killed writer cannot lose the file.

    On other mounts, the result is True if the registry's folder has a file that could be the renamed registry. Such a
    file changed after ``since_s``, and has a name that neither sot-comm programs nor the file system use.

    *Errors*: OSError.
    """
    if box.file_system_of(folder.root).coherent:
        return True
    by_programs = (
        *ROOT_PREFIXES,
        "VERSION",
        *(prefix for fs in box.file_systems.known() for prefix in fs.temp_prefixes),
    )
    with os.scandir(folder.root) as entries:
        return any(
            entry.is_file(follow_symlinks=False)
            and entry.name not in ROOT_FILES
            and not entry.name.startswith(by_programs)
            and entry.stat(follow_symlinks=False).st_ctime > since_s
            for entry in entries
        )


def _change_entry(agents: Mapping[str, Any], handle: str, change: Callable[[Entry], bool]) -> bool:
    entry = Entry.find(agents, handle)
    return entry is not None and change(entry)


class RegistryFile:
    """A detector of changes to registry.json that checks the file's status instead of reading it."""

    def __init__(self, context: Context) -> None:
        self._files = context.folder.files
        self._path = context.folder.registry
        self._known: Signature = None

    def changed(self) -> bool:
        """Return whether the registry may have changed since the last call."""
        before, self._known = self._known, self._look()
        return self._known is None or self._known != before

    def forget(self) -> None:
        """Make the next call of :meth:`changed` return True."""
        self._known = None

    def _look(self) -> Signature:
        now = self._files.fresh_stat(self._path)
        if now is None or abs(time.time() - now.st_mtime) < RACY_S:
            return None
        return now.st_dev, now.st_ino, now.st_size, now.st_mtime_ns, now.st_ctime_ns
