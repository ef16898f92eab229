"""The comm folder: the paths and permissions of its files, and file operations that are safe on shared mounts.

See "Layout" in the sot-comm specification.
"""

from __future__ import annotations

import errno
import os
import stat
from typing import TYPE_CHECKING

from sotbus.errors import FolderError
from sotbus.machine import files, system
from sotbus.machine.box import DefaultPlugins
from sotbus.machine.file_systems import FileSystemTable
from sotbus.machine.files import error_reason, user_name

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from sotbus.folder.protocols import LockManager

PRIVATE_FOLDER = 0o700
PRIVATE_FILE = 0o600
OTHERS = 0o077

MADE_FOLDERS = ("inbox", "self", "read")
"""The subfolders that the first command creates. ``state`` and ``probe`` are created on demand."""

ROOT_FILES = ("inbox-lock-manager", "gh-device-auth.json", "registry.json", "registry.json.tmp", ".registry.lock")
ROOT_PREFIXES = (".inbox-lock-manager.", "registry.json.new.", ".registry.lock.tmp.", ".registry.lock.reclaim.")
FOLDER_ENDINGS = {"inbox": (".jsonl", ".lock"), "read": (".cursor",), "self": (".txt",), "state": ("",), "probe": ()}
"""The suffixes of the files that :meth:`Folder.tighten` makes private, by subfolder. Others are left alone."""

SWEPT_ENTRIES = 256
"""Maximum number of directory entries that a writer scans for temp files. ``prune --ended`` finds the rest."""

LEFT_S = 60.0
"""The age, in seconds, at which a temp file is assumed to be left over from a killed writer."""


class SharedFiles:
    """Opens and reads files that other machines may write too, each as the plugin for its file system prescribes."""

    def __init__(self, file_systems: FileSystemTable) -> None:
        self.opener = file_systems.open_file
        """The replacement for open(2). Unlike :meth:`open`, it does not check that the file is a regular one."""

    def open(self, path: str, flags: int = os.O_RDONLY, mode: int = PRIVATE_FILE, *, follow: bool = False) -> int:
        """Return a descriptor of a regular file; see :func:`sotbus.machine.files.open_regular`. *Errors*: OSError."""
        return files.open_regular(path, flags, mode, follow=follow, opener=self.opener)

    def read(self, path: str, *, follow: bool = False) -> bytes:
        """Return a regular file's contents; see :func:`sotbus.machine.files.read_regular`. *Errors*: OSError."""
        return files.read_regular(path, follow=follow, opener=self.opener)

    def read_start(self, path: str, *, follow: bool = False) -> bytes:
        """Read the first 64 KiB of a small file. Retry once if another box replaced it during the read.

        *Errors*: OSError.
        """
        try:
            return self._read_start(path, follow)
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
        refresh_folder(os.path.dirname(path))
        return self._read_start(path, follow)

    def _read_start(self, path: str, follow: bool) -> bytes:
        fd = self.open(path, follow=follow)
        try:
            return os.read(fd, 1 << 16)
        finally:
            os.close(fd)

    def fresh_stat(self, path: str) -> os.stat_result | None:
        """Return a file's current status, or None on any error.

        The file is opened because that makes an NFS client ask its server, whereas stat(2) may use cached data.
        """
        refresh_folder(os.path.dirname(path))
        try:
            fd = self.open(path)
            try:
                return os.fstat(fd)
            finally:
                os.close(fd)
        except OSError:  # ESTALE too, if another box has just replaced the file
            return None


class Folder:
    """The paths of one comm folder, whose absolute path is ``root``.

    :param trusted: the name or uid of another user who may own the folder, and whose symbolic links are followed.
    :param is_named: whether the caller chose the folder, instead of leaving the default.
    :param plugins: the default plugins, which say how the folder's files are opened and appended to.
    """

    def __init__(
        self,
        root: str,
        trusted: str | int | None = None,
        *,
        is_named: bool = False,
        plugins: DefaultPlugins,
    ) -> None:
        self.plugins = plugins
        self.files = SharedFiles(plugins.file_systems)
        self.is_named = is_named
        self.root = root = os.path.abspath(root)
        self.trusted = trusted
        self.bin = f"{root}/bin"
        self.registry = f"{root}/registry.json"
        self.registry_lock = f"{root}/.registry.lock"
        self.manager_record = f"{root}/inbox-lock-manager"
        self.inboxes = f"{root}/inbox"
        self.cursors = f"{root}/read"
        self.selves = f"{root}/self"
        self.state = f"{root}/state"
        self.own_manager: LockManager | None = None
        """The lock manager to use always, if only this machine's node writes to the folder; otherwise None.

        Such a folder needs no ``inbox-lock-manager`` file to make its writers agree on a way of locking.
        """

    def inbox(self, handle: str) -> str:
        return f"{self.root}/inbox/{handle}.jsonl"

    def inbox_lock(self, handle: str) -> str:
        return f"{self.root}/inbox/{handle}.lock"

    def cursor(self, handle: str) -> str:
        return f"{self.root}/read/{handle}.cursor"

    def served_record(self, key: str) -> str:
        """Return the path of a service's record of its requests; see :mod:`sotbus.folder.mailbox.served`."""
        name = os.path.basename(self.inbox(key)).removesuffix(".jsonl")
        return f"{self.state}/sotbus-served-{name}"

    def records(self, host: str) -> str:
        """Return the folder of a host's session records."""
        return f"{self.state}/sessions/{host}"

    def ensure(self) -> None:
        """Create the root, ``inbox``, ``self`` and ``read`` with mode 0700 if they are missing.

        *Errors*: :class:`FolderError` naming the path and the system's reason; those of :meth:`check_owner`.
        """
        self.check_owner()
        path = self.root
        try:
            if not os.path.isdir(path):
                make_folders(path)
                self.check_owner()  # another user might have created it first
            for name in MADE_FOLDERS:
                path = f"{self.root}/{name}"
                if not os.path.isdir(path):
                    make_folder(path)
        except OSError as error:
            what = f"the {'comm ' if path == self.root else ''}folder {path}"
            cannot = "cannot be accessed" if _is_hidden(path) else "cannot be created"
            raise FolderError(
                f"FAILED: {what} {cannot} ({error_reason(error)}); nothing was written",
                hint="set SOT_COMM_HOME, or comm.home in the config, to another folder",
            ) from error

    def check_owner(self) -> None:
        """Check that no other user owns the comm folder or its inbox folder.

        That user could put a symbolic link there that redirects a write to any file.

        *Errors*: :class:`FolderError`, naming the owner.
        """
        uid = os.geteuid()
        for path in (self.root, self.inboxes):
            try:
                found = os.lstat(path)
            except OSError:
                suspect = uid == 0  # root must not create it in another user's folder
            else:
                suspect = found.st_uid != uid or not stat.S_ISDIR(found.st_mode)
            if suspect:
                _check_owner(path, self)

    def tighten(self) -> str | None:
        """Remove group and other permissions from the comm folder and the sot-comm files in it.

        Return a warning for the user if that could not be done, and otherwise None.

        Nothing is changed if the comm folder is ``/``, the home folder or a git checkout, or if it is already private.
        The folder itself is therefore changed last, so that the next call repeats an interrupted pass.
        """
        root = os.path.realpath(self.root)
        if root in ("/", os.path.realpath(os.path.expanduser("~"))) or os.path.lexists(root + "/.git"):
            return f"warning: {root} is a root, home or git folder; its permissions were not changed"
        try:
            if not _is_accessible_to_others(root):
                return None
        except OSError as error:
            return f"warning: {root} cannot be read ({error.strerror}); its permissions were not changed"
        for path in self._known_entries(root):
            _make_private(path)
        _make_private(root)
        still = next((path for path in (*self._known_entries(root), root) if _is_still_accessible(path)), None)
        return f"warning: {still} is still accessible to other users" if still else None

    @staticmethod
    def _known_entries(root: str) -> Iterator[str]:
        """Yield the paths that sot-comm defines in ``root`` and its direct subfolders. Symbolic links are skipped."""
        for entry in _entries(root):
            if entry.is_dir(follow_symlinks=False):
                endings = FOLDER_ENDINGS.get(entry.name)
                if endings is None:
                    continue
                yield entry.path
                for inner in _entries(entry.path):
                    if entry.name == "probe":
                        if inner.is_dir(follow_symlinks=False):
                            yield inner.path
                    elif inner.is_file(follow_symlinks=False) and inner.name.endswith(endings):
                        yield inner.path
            elif entry.is_file(follow_symlinks=False) and (
                entry.name in ROOT_FILES or entry.name.startswith(ROOT_PREFIXES)
            ):
                yield entry.path


def make_folders(path: str) -> None:
    """Create a folder and any missing parents, each with :func:`make_folder`. *Errors*: OSError."""
    above = os.path.dirname(path)
    if not os.path.lexists(above):
        make_folders(above)
    make_folder(path)


def make_folder(path: str) -> None:
    """Create a folder with mode 0700. It is not an error if another process has already created it.

    *Errors*: OSError.
    """
    try:
        os.mkdir(path, PRIVATE_FOLDER)
    except FileExistsError:
        if not os.path.isdir(path):
            raise
        return
    files.inherit_sticky(path)
    if os.geteuid() == 0:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            files.give_away(fd, path)
        finally:
            os.close(fd)


def create_file(path: str, flags: int = os.O_WRONLY, opener: Callable[[str, int, int], int] = os.open) -> int:
    """Create a new private file that belongs to the folder's owner, and return its descriptor. *Errors*: OSError."""
    return files.open_regular(path, flags | os.O_CREAT | os.O_EXCL, PRIVATE_FILE, opener=opener)


def touch_folder(path: str) -> None:
    """Open and close a folder, so that an NFS client drops its cached listing and asks the server again.

    If the folder seems to be missing, refresh its parent and try again. *Errors*: OSError.
    """
    try:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    except FileNotFoundError:
        os.close(os.open(os.path.dirname(path), os.O_RDONLY | os.O_DIRECTORY))
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    os.close(fd)


def refresh_folder(path: str) -> None:
    """Make an NFS client drop its cached listing of a folder, like :func:`touch_folder`, but ignore errors.

    The read that follows reports any error. Without this call, another machine's change may not be visible for 30 s
    (measured on NFS v4.2).
    """
    try:
        touch_folder(path)
    except OSError:
        return


def sync_folder(path: str) -> None:
    """fsync a folder, so that a name just made in it survives a power loss (fsync(2)).

    *Errors*: OSError.
    """
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        system.sync_file(fd)
    finally:
        os.close(fd)


def write_whole(fd: int, data: bytes) -> None:
    """Write all of ``data``, continuing after short writes. *Errors*: OSError, possibly after a partial write."""
    written = os.write(fd, data)
    if written == len(data):
        return
    view = memoryview(data)[written:]
    while view:
        view = view[os.write(fd, view) :]


def write_synced(path: str, data: bytes) -> None:
    """Write and sync a new private file, first removing any file or link at ``path``.

    *Errors*: OSError; the file is removed then.
    """
    remove_quietly(path)
    fd = create_file(path)
    try:
        try:
            write_whole(fd, data)
            system.sync_file(fd)
        finally:
            os.close(fd)
    except BaseException:
        remove_quietly(path)
        raise


def replace_file(path: str, data: bytes, *, sweeps: bool = True, syncs: bool = True) -> None:
    """Replace a small file atomically, by renaming a temp file over it.

    :param sweeps: also remove the temp files of killed writers, which takes a listing of the folder.
    :param syncs: sync the data before the rename. Without that, a power loss can leave the file empty, as on XFS.
        Pass False only for a cache or a hint whose readers treat an empty file as a missing one.

    *Durability*: after a power loss the file has its old or its new content. The folder is not synced.
    *Errors*: OSError; the old file is in place then.
    """
    temp = f"{path}.tmp.{os.getpid()}.{int.from_bytes(os.urandom(4), 'big')}"
    try:
        fd = create_file(temp)
        try:
            write_whole(fd, data)
            if syncs:
                system.sync_file(fd, data_only=True)
        finally:
            os.close(fd)
        os.rename(temp, path)
    except BaseException:
        remove_quietly(temp)
        raise
    if sweeps:
        remove_left_temps(path, f"{path}.tmp.")


def remove_quietly(path: str) -> None:
    """Remove a file, ignoring any error."""
    try:
        os.unlink(path)
    except OSError:
        return


def remove_left_temps(written: str, start: str) -> None:
    """Remove the temp files that killed writers left behind. Errors are ignored.

    A temp file counts as abandoned if it is more than ``LEFT_S`` seconds older than the file ``written``.

    :param written: the path of a recently written file, whose modification time serves as the current time.
    :param start: the temp files' path prefix. A file is removed only if the rest of its name consists of hexadecimal
        digits and dots.
    """
    folder, _, name = start.rpartition("/")
    try:
        last_s = os.lstat(written).st_mtime - LEFT_S
        for entry in _entries(folder, SWEPT_ENTRIES):
            rest = entry.name.removeprefix(name) if entry.name.startswith(name) else ""
            if rest and not rest.strip("0123456789abcdef.") and entry.stat(follow_symlinks=False).st_mtime < last_s:
                os.unlink(entry.path)
    except OSError:
        return  # another process removed it, or the next writer will


def close_quietly(fd: int) -> None:
    """Close a descriptor and ignore errors.

    Use it only for a file that was not written to, or has been synced. Otherwise it could hide a failed write.
    """
    try:
        os.close(fd)
    except OSError:
        return


def _entries(path: str, most: int = 0) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(path) as entries:
            return [entry for _, entry in zip(range(most), entries, strict=False)] if most else list(entries)
    except OSError:
        return []


def _is_hidden(path: str) -> bool:
    """Check whether a path cannot be examined, for example because a parent folder denies access."""
    try:
        os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError:
        return True
    return False


def _is_accessible_to_others(path: str) -> bool:
    return bool(stat.S_IMODE(os.lstat(path).st_mode) & OTHERS)


def _is_still_accessible(path: str) -> bool:
    try:
        return _is_accessible_to_others(path)
    except OSError:
        return False


def _make_private(path: str) -> None:
    """Remove all group and other permissions from a file or folder.

    Errors are ignored, because the caller, :meth:`Folder.tighten`, checks the permissions afterwards.
    """
    try:
        mode = stat.S_IMODE(os.lstat(path).st_mode)
        if mode & OTHERS:
            os.chmod(path, mode & ~OTHERS)
    except OSError:
        return


def _check_owner(path: str, folder: Folder) -> None:
    """Refuse a comm folder or inbox folder that belongs to another user or is an untrusted symbolic link.

    The comm folder may be a symbolic link that this user owns. Any other link, and any other user's folder, is accepted
    only if ``folder.trusted`` names its owner.

    A folder that is missing or cannot be examined is accepted, with one exception. The root user must not create a comm
    folder inside an untrusted user's folder, because that user could not open it.

    *Errors*: :class:`FolderError`.
    """
    what = f"the {'comm' if path == folder.root else 'inbox'} folder {path}"
    uid = os.geteuid()
    try:
        found = os.lstat(path)
        if stat.S_ISLNK(found.st_mode):
            if (found.st_uid != uid or path != folder.root) and not _is_trusted(found.st_uid, folder):
                raise _refusal(f"{what} is a symbolic link owned by {user_name(found.st_uid)}", found.st_uid)
            found = os.stat(path)
    except OSError:
        if uid != 0 or path != folder.root:
            return
        found = _nearest_above(path)
        what = f"the folder in which {path} would be created"
    if found.st_uid != uid and not _is_trusted(found.st_uid, folder):
        raise _refusal(f"{what} belongs to {user_name(found.st_uid)}, not to {user_name(uid)}", found.st_uid)


def _refusal(text: str, owner: int) -> FolderError:
    """Build the error for an untrusted folder, with a hint on how to fix it."""
    if owner == os.geteuid():
        hint = "replace the symbolic link with a real folder"
    elif os.geteuid() == 0:
        hint = f"run the command as that user (sudo -u '#{owner}' sotbus ..., or docker exec --user {owner} ...)"
    else:
        hint = "set SOT_COMM_HOME, or comm.home in the config, to a folder that you own"
    return FolderError(
        f"FAILED: {text}, so it cannot be used",
        hint=f"{hint}; to trust that user instead, set trust_owner = {owner} under [comm] in the config",
    )


def _is_trusted(uid: int, folder: Folder) -> bool:
    """Check whether the config trusts this user, by name or by uid."""
    if not isinstance(folder.trusted, str):
        return folder.trusted == uid
    import pwd

    try:
        return pwd.getpwnam(folder.trusted).pw_uid == uid
    except KeyError:
        return False


def _nearest_above(path: str) -> os.stat_result:
    """Return the status of a path's nearest existing ancestor."""
    while True:
        path = os.path.dirname(path)
        try:
            return os.stat(path)
        except OSError:
            if path == "/":
                raise
