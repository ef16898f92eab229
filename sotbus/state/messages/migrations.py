"""The schema of ``messages.db``, as the steps that lead to it from an empty database and from each stored version."""

_SCHEMA = (
    "CREATE TABLE messages ("
    " message_id TEXT PRIMARY KEY, kind TEXT NOT NULL, mailbox TEXT NOT NULL, number INTEGER NOT NULL,"
    " offset INTEGER NOT NULL, thread TEXT NOT NULL, re TEXT NOT NULL, sender TEXT NOT NULL, node TEXT NOT NULL,"
    " exp TEXT NOT NULL, ts TEXT NOT NULL, moved TEXT NOT NULL) WITHOUT ROWID",
    "CREATE INDEX messages_thread ON messages (thread)",
    "CREATE INDEX messages_re ON messages (re) WHERE re <> ''",
    "CREATE INDEX messages_moved ON messages (moved) WHERE moved <> ''",
    "CREATE INDEX messages_ts ON messages (ts)",
    "CREATE TABLE mailboxes ("
    " path TEXT PRIMARY KEY, inode INTEGER NOT NULL, end INTEGER NOT NULL, lines INTEGER NOT NULL) WITHOUT ROWID",
)

MIGRATIONS = (
    _SCHEMA,
    ("ALTER TABLE messages ADD COLUMN via TEXT NOT NULL DEFAULT ''",),
    (
        "DROP INDEX messages_ts",
        "CREATE INDEX messages_mailbox ON messages (mailbox)",
        "CREATE TABLE scanned (folder TEXT PRIMARY KEY) WITHOUT ROWID",
    ),
    ("ALTER TABLE messages ADD COLUMN label TEXT NOT NULL DEFAULT ''",),
    (
        "CREATE INDEX messages_ending ON messages (lower(substr(message_id, -4)))",
        "CREATE INDEX messages_thread_ending ON messages (lower(substr(thread, -4))) WHERE thread <> message_id",
        "CREATE INDEX messages_sender ON messages (sender, ts)",
        "CREATE TABLE unlisted ("
        " path TEXT NOT NULL, offset INTEGER NOT NULL, message_id TEXT NOT NULL, thread TEXT NOT NULL,"
        " PRIMARY KEY (path, offset, message_id, thread)) WITHOUT ROWID",
        "ALTER TABLE mailboxes ADD COLUMN checksum INTEGER NOT NULL DEFAULT 0",
        "ALTER TABLE mailboxes ADD COLUMN written_ns INTEGER NOT NULL DEFAULT 0",
        "UPDATE mailboxes SET inode = 0, end = 0, lines = 0",  # they are read again, to fill the new table
        "DELETE FROM scanned",
    ),
)
"""The SQL statements that upgrade the schema, one tuple per version. Append only; never edit a released one."""
