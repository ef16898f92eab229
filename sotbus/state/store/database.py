"""The store's SQLite database: its folder and lock, and how it is opened and migrated.

In WAL mode a commit costs one sync; docs/adr/0009-sqlite-store.md has the figures of the other modes.
"""

from __future__ import annotations

import fcntl
import os
import sqlite3
import stat
import time
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING
from urllib.parse import quote

from sotbus.client.state_folder import state_path
from sotbus.errors import ConfigError, SotbusError
from sotbus.folder.folder import OTHERS, PRIVATE_FILE, PRIVATE_FOLDER, sync_folder
from sotbus.machine.files import first_line, open_regular
from sotbus.machine.mounts import find_mount
from sotbus.machine.processes import start_ticks
from sotbus.plugin.defaults import file_systems
from sotbus.state.store.cleaners import mark_database

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from sotbus.machine.mounts import Mount


SECOND_TRY_S = 0.02
"""Seconds between the two attempts to lock the store.

The first may fail because another process is testing the lock, which takes only microseconds.
"""

BRIEF, BRIEF_WAIT_S = ", for a prune", 30.0
"""The text in the store's lock file that marks a short-lived holder (a prune), and the seconds to wait for it."""

LOST = (
    "held mail, tracked jobs, mutes, acknowledgements, releases, replies stored for absent senders, records of mail "
    "sent to other nodes and the message IDs of the last 24 h are lost, so replies to that mail are refused, and a "
    "retried message may be filed twice"
)
"""The part of an error message that lists the data that cannot be rebuilt if the store is lost."""

APPLICATION_ID = 0x534F5442
"""The ID that marks a database as ours: ``SOTB`` in ASCII (SQLite, PRAGMA application_id)."""


class StoreError(SotbusError):
    """The store cannot be opened, read or written. The message names the file and the remedy."""

    code = "internal"


class StoreHeld(StoreError):
    """Another process has the store open. The message names that process."""


def state_folder(environ: Mapping[str, str], configured: str | None, mountinfo: str | None) -> str:
    """Return the folder for the node's database and mailboxes: ``configured``, or else ``$XDG_STATE_HOME/sotbus``.

    :param configured: the config's ``node.state``, if set. It is accepted even on a network mount.
    :param mountinfo: the text of proc_pid_mountinfo(5), or None if it is unreadable. The disk then counts as local.

    *Errors*: :class:`ConfigError` if the default folder is on a network mount, unless :func:`was_last_used_here`, or
    if there is no home folder. It tells the user to set ``node.state``.
    """
    path = state_path(environ, configured)
    if configured:
        return path
    if not os.path.isabs(path):
        raise ConfigError(
            "no home folder for the node's state; set node.state in the config to a folder on a local disk"
        )
    mount = network_mount(path, mountinfo)
    if mount is not None and not was_last_used_here(path):
        raise ConfigError(
            f"the state folder {path} is on a network mount ({mount.fstype} {mount.source} on {mount.point}); set "
            "node.state in the config to a folder on a local disk. Do not use a temporary folder: it holds unread "
            "mail"
        )
    return path


def network_mount(path: str, mountinfo: str | None) -> Mount | None:
    """Return the network mount that a path is on (or would be on, once created), or None for a local mount.

    The node's database should not be on a network mount. SQLite's write-ahead log works within one machine only, and
    another machine that mounts the same home folder must not open this node's database.
    """
    mount = find_mount(os.path.realpath(path), mountinfo) if mountinfo is not None else None
    return mount if file_systems.of_mount(mount).network else None


def was_last_used_here(folder: str) -> bool:
    """Check whether this host was the last to open the database in a state folder.

    A folder that is already in use on a network file system stays with that one host.
    """
    holder = (first_line(f"{folder}/node.db.lock") or "").removesuffix(BRIEF)
    return holder.endswith(f", on {os.uname().nodename}") and os.path.exists(f"{folder}/node.db")


def make_folder(path: str) -> None:
    """Create the state folder with mode 0700. *Errors*: StoreError, also if it exists and others can access it."""
    try:
        if not os.path.isdir(path):
            os.makedirs(path, PRIVATE_FOLDER, exist_ok=True)
            sync_folder(os.path.dirname(path))
    except OSError as error:
        raise StoreError(f"cannot create or use the state folder {path}: {error.strerror or error}") from error
    check_folder(path)


def check_folder(path: str) -> None:
    """Check that the state folder belongs to this user and is private. *Errors*: StoreError."""
    try:
        found = os.stat(path)
    except OSError as error:
        raise StoreError(f"cannot create or use the state folder {path}: {error.strerror or error}") from error
    mode = stat.S_IMODE(found.st_mode)
    if found.st_uid != os.geteuid():
        raise StoreError(
            f"the state folder {path} belongs to uid {found.st_uid}, not to this user (uid {os.geteuid()})",
            hint="set node.state in the config to a folder that you own",
        )
    if mode & OTHERS:
        raise StoreError(
            f"the state folder {path} is accessible to other users (mode {mode:04o}); run 'chmod 700 {path}'"
        )


def make_private(path: str) -> bool:
    """Create the database file with mode 0600, or make an existing one private. Return whether it was created.

    Call it before SQLite opens the file: closing another descriptor would drop SQLite's locks (fcntl(2)).

    *Errors*: OSError.
    """
    made = not os.path.lexists(path)
    fd = open_regular(path, os.O_RDWR | os.O_CREAT)
    try:
        if os.fstat(fd).st_mode & OTHERS:
            os.fchmod(fd, PRIVATE_FILE)
    finally:
        os.close(fd)
    if made:
        sync_folder(os.path.dirname(path))
    return made


def lock_store(path: str, is_brief: bool = False) -> int:
    """Lock the store, write this process's pid into the lock file, and return the lock's descriptor.

    :param is_brief: note in the lock file that the lock will be released within seconds, so that other processes wait
        for it instead of failing.

    *Errors*: StoreHeld if another process holds the lock; StoreError.
    """
    lock = path + ".lock"
    try:
        fd = open_regular(lock, os.O_RDWR | os.O_CREAT)
    except OSError as error:
        raise StoreError(f"cannot open the store's lock file {lock}: {error.strerror or error}") from error
    try:
        _try_lock(fd, fcntl.LOCK_EX)
        pid, note = os.getpid(), BRIEF if is_brief else ""
        os.ftruncate(fd, 0)
        os.pwrite(fd, f"pid {pid}, start {start_ticks(pid)}, on {os.uname().nodename}{note}\n".encode(), 0)
    except BlockingIOError as error:
        holder = _holder(fd)
        os.close(fd)
        raise StoreHeld(f"the node's store {path} is in use by another process: {holder}") from error
    except OSError as error:
        os.close(fd)
        raise StoreError(f"cannot lock the store's lock file {lock}: {error.strerror or error}") from error
    return fd


def _try_lock(fd: int, kind: int) -> None:
    """Take the store's lock with flock(2); ``kind`` is ``LOCK_EX`` or ``LOCK_SH``.

    If another process holds the lock, retry once, in case it was only testing the lock. If the lock file says that the
    holder will finish soon (it is deleting old mail), keep retrying for up to ``BRIEF_WAIT_S`` seconds.

    *Errors*: BlockingIOError if the lock is still held; any other OSError from flock(2).
    """
    deadline, is_last = time.monotonic() + BRIEF_WAIT_S, False
    while True:
        try:
            fcntl.flock(fd, kind | fcntl.LOCK_NB)
            return
        except BlockingIOError:
            is_brief = _holder(fd).endswith(BRIEF) and time.monotonic() < deadline
            if is_last and not is_brief:
                raise
            is_last = not is_brief
        time.sleep(SECOND_TRY_S)


class RemovalGuard:
    """A check that the open store's files have not been removed or replaced.

    Data written to a removed file would be lost when the process ends. The files are the database, its write-ahead log
    and its lock file.

    :param path: the database. It must already be open, so that its write-ahead log exists.

    *Errors*: StoreError.
    """

    def __init__(self, path: str) -> None:
        self._files = {name: _identity(name) for name in (path, f"{path}-wal", f"{path}.lock")}

    def check(self) -> None:
        """Raise StoreError if one of the files was removed or replaced."""
        for name, identity in self._files.items():
            if _identity(name) != identity:
                raise StoreError(
                    f"{name} was removed or replaced while the node was running, so the store cannot be written",
                    hint="restart the node; it will forget the message IDs of the last 24 h",
                )


def _identity(path: str) -> tuple[int, int] | None:
    """Return a file's device and inode, or None if it does not exist. *Errors*: StoreError."""
    try:
        found = os.lstat(path)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StoreError(f"cannot read {path}: {error.strerror or error}") from error
    return found.st_dev, found.st_ino


def check_unheld(path: str) -> None:
    """Check that no other process has the store open, without creating any file. *Errors*: StoreHeld, StoreError."""
    lock = path + ".lock"
    try:
        fd = open_regular(lock, os.O_RDWR)
    except (FileNotFoundError, NotADirectoryError):
        return
    except OSError as error:
        raise StoreError(f"cannot open the store's lock file {lock}: {error.strerror or error}") from error
    try:
        _try_lock(fd, fcntl.LOCK_SH)
    except BlockingIOError:
        raise StoreHeld(f"the node's store {path} is in use by another process: {_holder(fd)}") from None
    finally:
        os.close(fd)


def _holder(fd: int) -> str:
    """Read from the store's lock file the description of the process that holds the lock."""
    return os.pread(fd, 200, 0).decode("utf-8", "replace").strip() or "pid not recorded yet"


def open_database(path: str, migrations: Sequence[Sequence[str]]) -> tuple[sqlite3.Connection, sqlite3.Connection]:
    """Open and migrate the database, and return a write and a read connection. A new file gets mode 0600.

    *Durability*: each commit is synced (``synchronous=FULL``).
    *Errors*: StoreError for a schema newer than ``migrations``, another program's file, a damaged file, or an OS
    error; nothing was changed.
    """
    try:
        made = make_private(path)
    except OSError as error:
        raise StoreError(f"cannot open the node's store {path}: {error.strerror or error}") from error
    with sqlite_errors(path):
        writer = _connect(path)
        try:
            check(writer, path, len(migrations), whole=not made)
            writer.execute("PRAGMA journal_mode = WAL")
            writer.execute("PRAGMA synchronous = FULL")
            writer.execute("PRAGMA fullfsync = ON")  # on macOS a plain sync leaves the data in the drive's cache
            _migrate(writer, migrations)
            reader = _connect(path)
            reader.execute("PRAGMA query_only = ON")
        except BaseException:
            writer.close()
            raise
    mark_database(path)
    return writer, reader


def _connect(path: str) -> sqlite3.Connection:
    """Open an autocommit connection, for one thread at a time. The store's own lock keeps other processes out."""
    return sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)


@contextmanager
def read_only(path: str) -> Iterator[sqlite3.Connection]:
    """Open an existing store without locking or changing it. *Errors*: StoreError.

    If there is no write-ahead log, no process has the store open. It is then opened as immutable, because SQLite would
    otherwise create the log just to read it (SQLite, WAL, Read-Only Databases).
    """
    still = "" if os.path.exists(path + "-wal") else "&immutable=1"
    with sqlite_errors(path):
        connection = sqlite3.connect(f"file:{quote(os.fsencode(path))}?mode=ro{still}", uri=True, timeout=1)
        with closing(connection):
            yield connection


def _pragma(database: sqlite3.Connection, name: str) -> int:
    return int(database.execute(f"PRAGMA {name}").fetchone()[0])


def check(database: sqlite3.Connection, path: str, newest: int, *, whole: bool) -> None:
    """Check that a database belongs to sotbus, and that its schema version is at most ``newest``.

    :param whole: also scan the whole file for damage.

    *Errors*: StoreError for another program's database or a newer schema; sqlite3.Error for a damaged file.
    """
    version = _pragma(database, "user_version")
    empty = version == 0 and not database.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]
    if not empty and _pragma(database, "application_id") != APPLICATION_ID:
        raise StoreError(
            f"{path} is another program's database; move it, or set node.state in the config to another folder"
        )
    if version > newest:
        raise StoreError(
            f"the node's store {path} has version {version}, but this sotbus supports only up to {newest}; upgrade "
            "sotbus, or move the file aside and lose its contents"
        )
    found = database.execute("PRAGMA quick_check(1)").fetchone()[0] if whole else "ok"
    if found != "ok":
        raise sqlite3.DatabaseError(" ".join(found.split()))


def _migrate(database: sqlite3.Connection, migrations: Sequence[Sequence[str]]) -> None:
    """Upgrade the schema to the newest version in one transaction. *Errors*: sqlite3.Error; nothing has changed."""
    version = _pragma(database, "user_version")
    if version == len(migrations):
        return
    with transaction(database):
        database.execute(f"PRAGMA application_id = {APPLICATION_ID}")
        for statements in migrations[version:]:
            for statement in statements:
                database.execute(statement)
        database.execute(f"PRAGMA user_version = {len(migrations)}")


@contextmanager
def transaction(database: sqlite3.Connection) -> Iterator[None]:
    """Run the block in an immediate transaction, which is rolled back on any exception."""
    database.execute("BEGIN IMMEDIATE")
    try:
        yield
        database.execute("COMMIT")
    finally:
        if database.in_transaction:
            database.execute("ROLLBACK")


@contextmanager
def unsynced(database: sqlite3.Connection, path: str) -> Iterator[None]:
    """Leave out the sync of the block's commits. A power loss may undo them. *Errors*: StoreError."""
    try:
        with sqlite_errors(path):
            database.execute("PRAGMA synchronous = NORMAL")
        yield
    finally:
        with sqlite_errors(path):
            database.execute("PRAGMA synchronous = FULL")


@contextmanager
def sqlite_errors(path: str) -> Iterator[None]:
    """Convert SQLite's errors to StoreErrors that name the store."""
    try:
        yield
    except (sqlite3.OperationalError, sqlite3.ProgrammingError) as error:
        raise StoreError(f"cannot use the node's store {path}: {error}") from error
    except sqlite3.Error as error:
        raise StoreError(
            f"the node's store {path} is damaged ({error}); stop the node, move that file and {path}-wal aside, and "
            f"start the node again. It rebuilds sessions, fork numbers and services, and keeps all mail; {LOST}"
        ) from error
