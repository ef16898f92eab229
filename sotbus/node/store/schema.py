"""The schema of the store's SQLite database, and the code that opens, checks and migrates it.

In WAL mode a commit costs one sync; docs/adr/0009-sqlite-store.md has the figures of the other modes.
"""

from __future__ import annotations

import sqlite3
from contextlib import contextmanager
from typing import TYPE_CHECKING

from sotbus.node.store.database import StoreError, make_private

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

LOST = (
    "mutes, acknowledgements, releases, replies stored for absent senders, records of mail sent to other nodes and "
    "the message IDs of the last 24 h are lost, so replies to that mail are refused, and a retried message may be "
    "filed twice"
)
"""The part of an error message that lists the data that cannot be rebuilt if the store is lost."""

APPLICATION_ID = 0x534F5442
"""The ID that marks a database as ours: ``SOTB`` in ASCII (SQLite, PRAGMA application_id)."""

MIGRATIONS: tuple[tuple[str, ...], ...] = (
    (
        "CREATE TABLE filings ("
        " message_id TEXT NOT NULL UNIQUE, folder TEXT NOT NULL, mailbox TEXT NOT NULL, body_hash BLOB NOT NULL,"
        " offset INTEGER NOT NULL, size INTEGER NOT NULL, line_hash BLOB NOT NULL,"
        " state INTEGER NOT NULL, at REAL NOT NULL)",
        "CREATE INDEX filings_at ON filings (at)",
        "CREATE INDEX filings_open ON filings (folder, mailbox) WHERE state = 0",
    ),
    (
        "CREATE TABLE rows ("
        " workspace_id TEXT NOT NULL UNIQUE, pid INTEGER NOT NULL, start INTEGER NOT NULL,"
        " pidns TEXT NOT NULL, boot TEXT NOT NULL, handle TEXT NOT NULL)",
    ),
    (
        "CREATE TABLE instances ("
        " uuid TEXT NOT NULL, fork INTEGER NOT NULL, harness TEXT NOT NULL, native TEXT NOT NULL,"
        " own_label TEXT NOT NULL, handle TEXT NOT NULL, cwd TEXT NOT NULL,"
        " pid INTEGER NOT NULL, start INTEGER NOT NULL, pidns TEXT NOT NULL, boot TEXT NOT NULL,"
        " shared INTEGER NOT NULL, ended TEXT NOT NULL, since REAL NOT NULL, seen REAL NOT NULL,"
        " PRIMARY KEY (uuid, fork, harness)) WITHOUT ROWID",
        "CREATE TABLE forks (uuid TEXT PRIMARY KEY, last INTEGER NOT NULL) WITHOUT ROWID",
        "CREATE TABLE services ("
        " key TEXT PRIMARY KEY, name TEXT NOT NULL, pid INTEGER NOT NULL, start INTEGER NOT NULL,"
        " pidns TEXT NOT NULL, boot TEXT NOT NULL, since REAL NOT NULL) WITHOUT ROWID",
        "CREATE TABLE sends ("
        " message_id TEXT PRIMARY KEY, sender TEXT NOT NULL, target TEXT NOT NULL, key TEXT NOT NULL,"
        " text_hash BLOB NOT NULL, kind TEXT NOT NULL, mailbox TEXT NOT NULL, address TEXT NOT NULL,"
        " waits TEXT NOT NULL, name TEXT NOT NULL, at REAL NOT NULL) WITHOUT ROWID",
        "CREATE UNIQUE INDEX sends_key ON sends (sender, target, key) WHERE key <> ''",
        "CREATE INDEX sends_at ON sends (at)",
    ),
    (
        "ALTER TABLE sends RENAME TO sends_3",
        "CREATE TABLE sends ("
        " message_id TEXT PRIMARY KEY, sender TEXT NOT NULL, target TEXT NOT NULL, text_hash BLOB NOT NULL,"
        " kind TEXT NOT NULL, mailbox TEXT NOT NULL, address TEXT NOT NULL, waits TEXT NOT NULL, name TEXT NOT NULL,"
        " at REAL NOT NULL) WITHOUT ROWID",
        "INSERT INTO sends SELECT message_id, sender, target, text_hash, kind, mailbox, address, waits, name, at"
        " FROM sends_3",
        "CREATE TABLE send_keys ("
        " sender TEXT NOT NULL, target TEXT NOT NULL, key TEXT NOT NULL, message_id TEXT NOT NULL,"
        " PRIMARY KEY (sender, target, key)) WITHOUT ROWID",
        "INSERT INTO send_keys SELECT sender, target, key, message_id FROM sends_3 WHERE key <> ''",
        "DROP TABLE sends_3",
        "CREATE INDEX sends_at ON sends (at)",
    ),
    (
        "CREATE TABLE children ("
        " uuid TEXT NOT NULL, fork INTEGER NOT NULL, agent_id TEXT NOT NULL, name TEXT NOT NULL,"
        " pid INTEGER NOT NULL, start INTEGER NOT NULL, pidns TEXT NOT NULL, boot TEXT NOT NULL, since REAL NOT NULL,"
        " PRIMARY KEY (uuid, fork, agent_id)) WITHOUT ROWID",
    ),
    ("ALTER TABLE sends ADD COLUMN header TEXT NOT NULL DEFAULT ''",),
    (
        "CREATE TABLE acks (message_id TEXT PRIMARY KEY, note TEXT NOT NULL, at REAL NOT NULL) WITHOUT ROWID",
        "CREATE TABLE kept_replies ("
        " message_id TEXT PRIMARY KEY, re TEXT NOT NULL, thread TEXT NOT NULL, line BLOB NOT NULL,"
        " at REAL NOT NULL) WITHOUT ROWID",
        "CREATE INDEX kept_replies_thread ON kept_replies (thread)",
        "CREATE TABLE mutes ("
        " recipient TEXT NOT NULL, sender TEXT NOT NULL, until REAL NOT NULL,"
        " PRIMARY KEY (recipient, sender)) WITHOUT ROWID",
    ),
    ("ALTER TABLE services ADD COLUMN token BLOB NOT NULL DEFAULT x''",),
    (
        "CREATE TABLE wakes ("
        " session TEXT PRIMARY KEY, totals TEXT NOT NULL, at REAL NOT NULL, is_repeat INTEGER NOT NULL,"
        " by TEXT NOT NULL) WITHOUT ROWID",
    ),
    ("ALTER TABLE sends ADD COLUMN node TEXT NOT NULL DEFAULT ''",),
    (
        "CREATE TABLE crossings ("
        " link_id TEXT NOT NULL UNIQUE, message_id TEXT NOT NULL, thread TEXT NOT NULL, re TEXT NOT NULL,"
        " sender TEXT NOT NULL, origin TEXT NOT NULL, via TEXT NOT NULL, peer TEXT NOT NULL, kind TEXT NOT NULL,"
        " recipient TEXT NOT NULL, node TEXT NOT NULL, waits TEXT NOT NULL, filed INTEGER NOT NULL, at REAL NOT NULL,"
        " line BLOB NOT NULL)",
        "CREATE INDEX crossings_re ON crossings (re) WHERE re <> ''",
        "CREATE INDEX crossings_thread ON crossings (thread) WHERE re <> ''",
    ),
)
"""The SQL statements that upgrade the schema, one tuple per version. Append only; never edit a released one."""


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
            _migrate(writer, migrations)
            reader = _connect(path)
            reader.execute("PRAGMA query_only = ON")
        except BaseException:
            writer.close()
            raise
    return writer, reader


def _connect(path: str) -> sqlite3.Connection:
    """Open an autocommit connection, for one thread at a time. The store's own lock keeps other processes out."""
    return sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)


def _pragma(database: sqlite3.Connection, name: str) -> int:
    return int(database.execute(f"PRAGMA {name}").fetchone()[0])


def check(database: sqlite3.Connection, path: str, newest: int, *, whole: bool) -> None:
    """Reject a database that is another program's, too new, or damaged. *Errors*: StoreError, sqlite3.Error."""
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
