"""The schema of ``node.db``, as the steps that lead to it from an empty database and from each stored version."""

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
    (
        "CREATE TABLE successors (instance TEXT PRIMARY KEY, successor TEXT NOT NULL, at REAL NOT NULL) WITHOUT ROWID",
        "CREATE TABLE notices ("
        " id INTEGER PRIMARY KEY AUTOINCREMENT, recipient TEXT NOT NULL, target TEXT NOT NULL,"
        " message_id TEXT NOT NULL UNIQUE, text TEXT NOT NULL, fields TEXT NOT NULL, at REAL NOT NULL,"
        " state TEXT NOT NULL, why TEXT NOT NULL, replaces TEXT NOT NULL)",
        "CREATE INDEX notices_state ON notices (state, target, recipient)",
        "CREATE TABLE jobs ("
        " id INTEGER PRIMARY KEY AUTOINCREMENT, kind TEXT NOT NULL, name TEXT NOT NULL, owner TEXT NOT NULL,"
        " owner_name TEXT NOT NULL, recipient TEXT NOT NULL,"
        " pid INTEGER NOT NULL, start INTEGER NOT NULL, pidns TEXT NOT NULL, boot TEXT NOT NULL,"
        " status TEXT NOT NULL, started REAL NOT NULL, ended REAL NOT NULL, notice INTEGER NOT NULL)",
    ),
    (
        # Whether a notice has been copied to the person's inbox, or is such a copy.
        "ALTER TABLE notices ADD COLUMN copied INTEGER NOT NULL DEFAULT 0",
        # The pauses that the person has been told of.
        "CREATE TABLE pauses (instance TEXT PRIMARY KEY, at REAL NOT NULL) WITHOUT ROWID",
        "CREATE TABLE expectations ("
        " message_id TEXT PRIMARY KEY, asker TEXT NOT NULL, name TEXT NOT NULL, kind TEXT NOT NULL,"
        " address TEXT NOT NULL, excerpt TEXT NOT NULL, at REAL NOT NULL, due REAL NOT NULL, ends TEXT NOT NULL,"
        " ended REAL NOT NULL)",
    ),
    (
        "CREATE TABLE held ("
        " number INTEGER PRIMARY KEY AUTOINCREMENT, link_id TEXT NOT NULL UNIQUE, peer TEXT NOT NULL,"
        " node TEXT NOT NULL, address TEXT NOT NULL, got TEXT NOT NULL, size INTEGER NOT NULL, at REAL NOT NULL,"
        " until REAL NOT NULL, tried_at REAL NOT NULL, tried_elapsed REAL NOT NULL)",
        "CREATE INDEX held_order ON held (peer, node, number)",
        "CREATE INDEX held_until ON held (peer, node, until)",
        "CREATE TABLE returned ("
        " link_id TEXT NOT NULL UNIQUE, message_id TEXT NOT NULL, sender TEXT NOT NULL, address TEXT NOT NULL,"
        " reason TEXT NOT NULL, detail TEXT NOT NULL, at REAL NOT NULL)",
    ),
    (
        "CREATE TABLE daemons (name TEXT PRIMARY KEY, host TEXT NOT NULL, seen REAL NOT NULL) WITHOUT ROWID",
        "CREATE TABLE daemon_offers ("
        " message_id TEXT NOT NULL, daemon TEXT NOT NULL, body_hash BLOB NOT NULL, filed INTEGER NOT NULL,"
        " at REAL NOT NULL, PRIMARY KEY (message_id, daemon)) WITHOUT ROWID",
    ),
    (
        "CREATE TABLE endings ("
        " instance TEXT PRIMARY KEY, pid INTEGER NOT NULL, start INTEGER NOT NULL, pidns TEXT NOT NULL,"
        " boot TEXT NOT NULL, how TEXT NOT NULL, at REAL NOT NULL, in_turn INTEGER NOT NULL, woken INTEGER NOT NULL,"
        " resumable INTEGER NOT NULL) WITHOUT ROWID",
        # Whether the asker got an early notice, and the deadline has yet to be checked.
        "ALTER TABLE expectations ADD COLUMN warned INTEGER NOT NULL DEFAULT 0",
        "CREATE TABLE failed_turns ("
        " session TEXT PRIMARY KEY, since REAL NOT NULL, failed_at REAL NOT NULL, attempts INTEGER NOT NULL,"
        " attempted_at REAL NOT NULL, notice INTEGER NOT NULL) WITHOUT ROWID",
        "CREATE TABLE stalls ("
        " subject TEXT NOT NULL, family TEXT NOT NULL, mark REAL NOT NULL, grouped TEXT NOT NULL, at REAL NOT NULL,"
        " PRIMARY KEY (subject, family)) WITHOUT ROWID",
        "INSERT INTO stalls VALUES ('', 'first look', 0, '', 0)",
        "INSERT INTO stalls SELECT instance, 'budget', at, '', at FROM pauses",
        "DROP TABLE pauses",
    ),
    (
        "ALTER TABLE jobs ADD COLUMN hears_more INTEGER NOT NULL DEFAULT 0",
        "ALTER TABLE jobs ADD COLUMN due REAL NOT NULL DEFAULT 0",
        "ALTER TABLE jobs ADD COLUMN expect_s INTEGER NOT NULL DEFAULT 0",
        "ALTER TABLE jobs ADD COLUMN parent INTEGER NOT NULL DEFAULT 0",
        "ALTER TABLE jobs ADD COLUMN search TEXT NOT NULL DEFAULT ''",
        "CREATE INDEX jobs_parent ON jobs (parent)",
    ),
    (
        "CREATE TABLE former_handles ("
        " instance TEXT NOT NULL, handle TEXT NOT NULL, until REAL NOT NULL,"
        " PRIMARY KEY (instance, handle)) WITHOUT ROWID",
        "CREATE TABLE passed ("
        " token TEXT NOT NULL UNIQUE, message_id TEXT NOT NULL, target TEXT NOT NULL, node TEXT NOT NULL,"
        " at REAL NOT NULL)",
        "CREATE INDEX passed_message ON passed (message_id)",
        # "unsent" lists the wakers that have yet to send the alert, as JSON. After the last one, "line" is empty.
        "CREATE TABLE alerts ("
        " key TEXT NOT NULL UNIQUE, at REAL NOT NULL, kind TEXT NOT NULL, line TEXT NOT NULL, unsent TEXT NOT NULL)",
        "CREATE TABLE notifier_failures ("
        " waker TEXT PRIMARY KEY, at REAL NOT NULL, error TEXT NOT NULL, hint TEXT NOT NULL) WITHOUT ROWID",
    ),
    (
        # The tokens of the work that waited when the stall was dismissed, separated by spaces.
        "ALTER TABLE stalls ADD COLUMN dismissed TEXT NOT NULL DEFAULT ''",
    ),
    (
        "ALTER TABLE crossings ADD COLUMN name TEXT NOT NULL DEFAULT ''",
        "CREATE INDEX kept_replies_at ON kept_replies (at)",
    ),
    (
        # The self file that a terminal's or script's session has pinned.
        "ALTER TABLE instances ADD COLUMN pin TEXT NOT NULL DEFAULT ''",
        # An agent's label may be its conversation's name. It is private until its record shows that it was registered.
        "ALTER TABLE instances ADD COLUMN private_label INTEGER NOT NULL DEFAULT 0",
        "UPDATE instances SET private_label = 1 WHERE harness <> '' AND own_label <> ''",
        "ALTER TABLE successors ADD COLUMN is_copy INTEGER NOT NULL DEFAULT 0",
    ),
    (
        "CREATE TABLE asked ("
        " message_id TEXT PRIMARY KEY, sender TEXT NOT NULL, wait_id TEXT NOT NULL,"
        " pid INTEGER NOT NULL, start INTEGER NOT NULL, pidns TEXT NOT NULL, boot TEXT NOT NULL,"
        " until_boot TEXT NOT NULL, until_up REAL NOT NULL, until_at REAL NOT NULL,"
        " ended INTEGER NOT NULL) WITHOUT ROWID",
    ),
)
"""The SQL statements that upgrade the schema, one tuple per version. Append only; never edit a released one."""
