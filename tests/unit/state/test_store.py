"""The node's store: who may open it, its schema's versions, message IDs and what became of them; and the settling."""

from __future__ import annotations

import errno
import os
import sqlite3
import stat
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from support.node.store import NOW, intent
from support.world import EXT4, MACHINE, Clock, World, until

from sotbus.api import FlockManager
from sotbus.errors import ConfigError, FilingFailed
from sotbus.folder.mailbox.search import parse_message_id
from sotbus.machine.processes import ProcessId
from sotbus.state.filing.settling import settle_open
from sotbus.state.store.database import StoreError, network_mount, state_folder
from sotbus.state.store.migrations import MIGRATIONS
from sotbus.state.store.store import KEPT_S, Intent, IntentState, Store, WatchedRow
from sotbus.wire import message

MANAGER = FlockManager(f"local {MACHINE}")


def again(store: Store, clock: Clock | None = None) -> Store:
    """The store as the next process finds it."""
    store.close()
    return Store(store.path, clock=clock or store.clock)


def after_a_crash(store: Store) -> dict[str, int]:
    """What another process would find if this one died now: everything that was committed, and nothing else."""
    with sqlite3.connect(store.path) as database:
        rows = database.execute("SELECT message_id, state FROM filings").fetchall()
    database.close()
    return dict(rows)


# ---- opening


def test_the_store_is_private_with_all_its_files(store: Store, store_path: Path) -> None:
    store.intend([intent("1")])
    assert stat.S_IMODE(store_path.parent.stat().st_mode) == 0o700
    modes = {file.name: stat.S_IMODE(file.stat().st_mode) for file in store_path.parent.iterdir()}
    assert modes == dict.fromkeys(("node.db", "node.db-wal", "node.db-shm", "node.db.lock"), 0o600)


def test_a_file_that_others_can_access_is_made_private(store_path: Path) -> None:
    store_path.parent.mkdir(0o700)
    store_path.touch(0o644)
    Store(str(store_path)).close()
    assert stat.S_IMODE(store_path.stat().st_mode) == 0o600


def test_a_state_folder_that_is_open_to_others_is_refused_and_left_as_it_is(store_path: Path) -> None:
    store_path.parent.mkdir(0o755)
    with pytest.raises(
        StoreError, match=rf"accessible to other users \(mode 0755\); run 'chmod 700 {store_path.parent}'"
    ):
        Store(str(store_path))
    assert stat.S_IMODE(store_path.parent.stat().st_mode) == 0o755
    assert list(store_path.parent.iterdir()) == []


def test_a_link_in_the_stores_place_is_not_followed(store_path: Path, tmp_path: Path) -> None:
    store_path.parent.mkdir(0o700)
    store_path.symlink_to(tmp_path / "elsewhere")
    with pytest.raises(StoreError, match="cannot open"):
        Store(str(store_path))
    assert not (tmp_path / "elsewhere").exists()


@pytest.mark.never_rerun
def test_a_store_that_could_not_be_opened_is_not_left_locked(store_path: Path) -> None:
    store_path.parent.mkdir(0o700)
    store_path.write_bytes(b"no database, but as long as the header of one" * 10)
    for _ in range(2):
        with pytest.raises(StoreError, match="is damaged"):
            Store(str(store_path))


def test_a_closed_store_can_be_closed_again_and_not_used(store: Store) -> None:
    store.close()
    store.close()
    with pytest.raises(StoreError, match=r"cannot use the node's store .*node\.db"):
        store.intend([intent("1")])
    with pytest.raises(StoreError, match="cannot use"):
        store.intent_of("1")


# ---- what is in the file


def test_commits_are_synced(store: Store) -> None:
    assert store._writer.execute("PRAGMA synchronous").fetchone() == (2,)  # FULL


MORE = (("ALTER TABLE filings ADD COLUMN thread TEXT",), ("CREATE TABLE labels (label TEXT)",))


@pytest.mark.parametrize("statement", ["PRAGMA application_id", "no such statement"])
def test_only_the_change_before_an_intent_goes_without_its_sync(store, statement):
    levels = []

    def work(database):
        levels.append(database.execute("PRAGMA synchronous").fetchone()[0])
        database.execute(statement)

    for change in (store.change_before_intent, store.change):
        with suppress(StoreError):
            change(work)
    assert levels == [1, 2]


def test_an_older_file_is_migrated_and_keeps_what_it_has(store: Store, store_path: Path) -> None:
    store.intend([intent("1")])
    store.close()
    newer = Store(str(store_path), migrations=(*MIGRATIONS, *MORE))
    assert newer.intent_of("1") == intent("1")
    assert newer._reader.execute("SELECT count(*) FROM labels").fetchone() == (0,)
    assert newer._reader.execute("PRAGMA user_version").fetchone() == (len(MIGRATIONS) + 2,)
    newer.close()


def test_a_migration_that_fails_changes_nothing(store: Store, store_path: Path) -> None:
    store.intend([intent("1")])
    store.close()
    with pytest.raises(StoreError, match=r"cannot use .*: near"):
        Store(str(store_path), migrations=(*MIGRATIONS, *MORE, ("NONSENSE",)))
    before = Store(str(store_path))
    assert before.intent_of("1") == intent("1")
    columns = [row[1] for row in before._reader.execute("PRAGMA table_info (filings)")]
    assert "thread" not in columns
    before.close()


def test_a_newer_file_is_refused_and_left_as_it_is(store: Store, store_path: Path) -> None:
    store.close()
    Store(str(store_path), migrations=(*MIGRATIONS, *MORE)).close()
    before = store_path.read_bytes()
    own = len(MIGRATIONS)
    with pytest.raises(
        StoreError, match=f"has version {own + 2}, but this sotbus supports only up to {own}; upgrade sotbus"
    ):
        Store(str(store_path))
    assert store_path.read_bytes() == before


@pytest.mark.parametrize("version", [0, 1])
def test_another_programs_database_is_refused_and_left_as_it_is(version: int, store_path: Path) -> None:
    store_path.parent.mkdir(0o700)
    with sqlite3.connect(store_path) as database:
        database.execute("CREATE TABLE filings (name TEXT)")
        database.execute(f"PRAGMA user_version = {version}")
    database.close()
    before = store_path.read_bytes()
    with pytest.raises(StoreError, match=r"is another program's database; move it, or set node\.state"):
        Store(str(store_path))
    assert store_path.read_bytes() == before


@pytest.mark.parametrize("at", [0, 4096, 8192], ids=["the header", "the table", "an index"])
def test_a_damaged_file_is_reported_and_left_unchanged(at: int, store: Store, store_path: Path) -> None:
    store.intend([intent(str(number)) for number in range(200)])
    store.close()
    with open(store_path, "r+b") as file:
        file.seek(at)
        file.write(b"\xa5" * 2048)
    before = store_path.read_bytes()
    text = r"is damaged \(.*\); stop the node, move that file and .*node\.db-wal aside.*are lost"
    with pytest.raises(StoreError, match=text):
        Store(str(store_path))
    assert store_path.read_bytes() == before


@pytest.mark.never_rerun
def test_a_store_killed_before_its_schema_was_created_is_initialised_again(store_path: Path) -> None:
    store_path.parent.mkdir(0o700)
    with sqlite3.connect(store_path) as database:
        database.execute("PRAGMA journal_mode = WAL")
    database.close()
    store = Store(str(store_path))
    store.intend([intent("1")])
    store.close()


# ---- message IDs


def test_an_id_is_new_then_open_then_filed(store: Store) -> None:
    assert store.intent_of("1") is None
    store.intend([intent("1", offset=7)])
    assert store.intent_of("1") == intent("1", offset=7)
    assert store.open_intents() == [intent("1", offset=7)]
    store.settle({"1": True})
    found = store.intent_of("1")
    assert found is not None
    assert found.state == IntentState.FILED
    assert store.open_intents() == []


def test_an_intent_is_on_disk_at_once_and_a_result_with_the_next_commit(store: Store) -> None:
    store.intend([intent("1")])
    assert after_a_crash(store) == {"1": IntentState.OPEN}
    store.settle({"1": True})
    assert after_a_crash(store) == {"1": IntentState.OPEN}
    assert store.statistics().unwritten_results == 1
    store.intend([intent("2")])
    assert after_a_crash(store) == {"1": IntentState.FILED, "2": IntentState.OPEN}
    store.settle({"2": False})
    store.flush()
    assert after_a_crash(store) == {"1": IntentState.FILED, "2": IntentState.NOT_FILED}
    assert store.statistics() == type(store.statistics())(commits=3, intents=2, unwritten_results=0)
    store.flush()
    assert store.statistics().commits == 3


def test_a_deferred_statement_precedes_the_next_commit_and_outlasts_a_failed_one(store):
    insert, notes = "INSERT INTO acks VALUES (?, ?, 0)", "SELECT message_id, note FROM acks"
    store.commit(insert, ("m", "first"))
    store.defer("DELETE FROM acks WHERE message_id = ?", ("m",))
    with pytest.raises(StoreError):
        store.commit("INSERT INTO no_such_table VALUES (?)", (1,))
    assert store.read(notes) == [("m", "first")]
    store.commit(insert, ("m", "second"))
    store.defer(insert, ("n", "third"))
    store.flush_deferred()
    assert store.read(notes) == [("m", "second"), ("n", "third")]


def test_an_unfiled_id_can_be_reopened_by_a_new_intent(store: Store) -> None:
    store.intend([intent("1", offset=1)])
    store.settle({"1": False})
    store.intend([intent("1", offset=5, line=b"longer\n")])
    assert store.intent_of("1") == intent("1", offset=5, line=b"longer\n")
    assert after_a_crash(store) == {"1": IntentState.OPEN}


def test_open_intents_are_listed_in_order_by_folder_and_mailbox(store: Store) -> None:
    places = [("3", "b", "/one"), ("1", "c", "/one"), ("2", "b", "/two"), ("4", "b", "/one")]
    store.intend([intent(key, mailbox, folder=folder) for key, mailbox, folder in places])
    assert [one.message_id for one in store.open_intents("/one", "b")] == ["3", "4"]
    assert [one.message_id for one in store.open_intents("/one")] == ["3", "1", "4"]
    assert [one.message_id for one in store.open_intents()] == ["3", "1", "2", "4"]


def test_ids_are_kept_for_24_h_regardless_of_outcome(store: Store, store_clock: Clock) -> None:
    store.intend([intent("filed"), intent("open"), intent("not filed")])
    store.settle({"filed": True, "not filed": False})
    store_clock.now += KEPT_S
    store.intend([intent("young")])
    assert store.expire() == 0
    store_clock.now += 1
    assert store.expire() == 3
    assert set(store.known(["filed", "open", "not filed", "young"])) == {"young"}
    assert store.expire() == 0


def test_filing_a_retry_restarts_its_expiry_time(store: Store, store_clock: Clock) -> None:
    store.intend([intent("1")])
    store.settle({"1": False})
    store_clock.now += KEPT_S
    store.intend([intent("1")])
    store_clock.now += 1
    assert store.expire() == 0


def test_many_ids_expire_in_several_transactions(
    store: Store, store_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sotbus.state.store.store.EXPIRED_AT_ONCE", 7)
    store.intend([intent(str(number)) for number in range(20)])
    store_clock.now += KEPT_S + 1
    assert store.expire() == 20
    assert store.expire() == 0


def test_a_full_disk_is_reported_and_no_intent_is_saved(store: Store) -> None:
    store.intend([intent("1")])
    pages = store._writer.execute("PRAGMA page_count").fetchone()[0]
    store._writer.execute(f"PRAGMA max_page_count = {pages}")
    store.settle({"1": True})
    with pytest.raises(StoreError, match=r"cannot use the node's store .*node\.db: database or disk is full"):
        store.intend([intent(str(number), folder="/" + "x" * 500) for number in range(100)])
    found = store.known(map(str, range(100)))
    assert {key: one.state for key, one in found.items()} == {"1": IntentState.FILED}
    assert store.statistics().unwritten_results == 1
    store._writer.execute("PRAGMA max_page_count = 1000000")
    store.intend([intent("2")])
    assert after_a_crash(store) == {"1": IntentState.FILED, "2": IntentState.OPEN}


# ---- rows


ROWS = (
    WatchedRow("ws-1", ProcessId(5, 2**40, "4026531836", "boot"), "h"),
    WatchedRow("ws-2", ProcessId(6, 7, "", ""), ""),
)


def test_saving_rows_replaces_the_previous_ones_on_disk(store: Store, store_path: Path) -> None:
    assert store.rows() == ()
    store.keep_rows(ROWS)
    with sqlite3.connect(store_path) as database:  # as another process would find it if this one died now
        assert list(database.execute("SELECT * FROM rows")) == [
            (row.workspace_id, *row.process, row.handle) for row in ROWS
        ]
    database.close()
    store.keep_rows([ROWS[1]])
    assert store.rows() == (ROWS[1],)
    after = again(store)
    assert after.rows() == (ROWS[1],)
    after.close()


def test_a_failed_save_keeps_the_previous_rows(store: Store) -> None:
    store.keep_rows(ROWS)
    pages = store._writer.execute("PRAGMA page_count").fetchone()[0]
    store._writer.execute(f"PRAGMA max_page_count = {pages}")
    with pytest.raises(StoreError, match=r"cannot use the node's store .*node\.db: database or disk is full"):
        store.keep_rows([WatchedRow(f"ws-{number}", ProcessId(5, 7, "", ""), "h" * 64) for number in range(200)])
    assert store.rows() == ROWS
    with pytest.raises(StoreError, match="is damaged"):  # one id twice
        store.keep_rows([ROWS[0], ROWS[0]])
    assert store.rows() == ROWS


def test_a_store_of_version_1_is_brought_up_to_date_in_its_place(store_path: Path) -> None:
    old = Store(str(store_path), migrations=MIGRATIONS[:1])
    old.intend([intent("1")])
    old.close()
    store = Store(str(store_path))
    assert (store.rows(), store.intent_of("1")) == ((), intent("1"))
    store.keep_rows(ROWS)
    after = again(store)
    assert after.rows() == ROWS
    after.close()


def test_a_store_of_version_13_gains_the_tables_of_held_mail(store_path: Path) -> None:
    old = Store(str(store_path), migrations=MIGRATIONS[:13])
    old.intend([intent("1")])
    old.close()
    store = Store(str(store_path))
    assert (store.intent_of("1"), store.read("SELECT * FROM held, returned")) == (intent("1"), [])
    store.close()


# ---- several threads


def in_one_commit(store: Store, write: Callable[[Any], None], values: Sequence[Any]) -> None:
    """Write each in a thread of its own while a commit waits for the disk; the next one is theirs together."""
    threads = [threading.Thread(target=write, args=[value]) for value in values]
    with store._writing:
        for thread in threads:
            thread.start()
        until(lambda: len(store._next.tickets) == len(threads))
    for thread in threads:
        thread.join(30)


def test_intents_of_several_threads_share_a_commit(store: Store) -> None:
    in_one_commit(store, store.intend, [[intent(str(number))] for number in range(9)])
    assert store.statistics().commits == 1
    assert len(store.open_intents()) == 9


def test_a_failed_shared_commit_fails_every_caller(store: Store) -> None:
    failed: list[StoreError] = []

    def intend(number: int) -> None:
        try:
            store.intend([intent(str(number), folder=5)])  # type: ignore[arg-type]
        except StoreError as error:
            failed.append(error)

    store._writer.execute("DROP TABLE filings")
    in_one_commit(store, intend, range(4))
    assert len(failed) == 4


def test_an_interrupted_commit_fails_its_waiters(store: Store) -> None:
    """A text that SQLite cannot take is an error of another kind; whoever shares the commit must not count on it."""
    ends: list[str] = []

    def intend(text: str) -> None:
        try:
            store.intend([intent(text)])
        except Exception as error:
            ends.append(type(error).__name__)

    in_one_commit(store, intend, ("good", "\ud800"))
    assert sorted(ends) in (["StoreError", "UnicodeEncodeError"], ["StoreError", "StoreError"])
    assert store.known(["good"]) == {}


def test_a_read_does_not_wait_for_a_commit(store: Store) -> None:
    store.intend([intent("1")])
    with store._writing:
        assert store.intent_of("1") == intent("1")


def test_a_result_is_seen_while_it_is_being_written(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    store.intend([intent("1")])
    store.settle({"1": True})
    real, states = store._write, []

    def write(*args: object) -> None:
        found = store.intent_of("1")
        states.append(found.state if found else None)
        real(*args)  # type: ignore[arg-type]

    monkeypatch.setattr(store, "_write", write)
    store.flush()
    assert states == [IntentState.FILED]


# ---- the state folder


NFS = EXT4 + "30 21 0:40 / {} rw - nfs4 filer:/home rw,vers=4.2\n"


def test_the_state_folder_is_under_xdg_state_home_or_else_under_home(tmp_path: Path) -> None:
    assert state_folder({"XDG_STATE_HOME": "/s", "HOME": "/h"}, None, EXT4) == "/s/sotbus"
    assert state_folder({"HOME": "/h"}, None, EXT4) == "/h/.local/state/sotbus"
    assert state_folder({"XDG_STATE_HOME": "relative", "HOME": "/h"}, None, None) == "/h/.local/state/sotbus"
    assert state_folder({"XDG_STATE_HOME": "", "HOME": "/h"}, "", EXT4) == "/h/.local/state/sotbus"


@pytest.mark.parametrize("environ", [{"XDG_STATE_HOME": "/far/state"}, {"HOME": "/far"}])
def test_a_state_folder_on_a_network_mount_is_refused_with_the_setting_to_name_another(environ: dict[str, str]) -> None:
    with pytest.raises(ConfigError, match=r"on a network mount \(nfs4 filer:/home on /far\); set node\.state"):
        state_folder(environ, None, NFS.format("/far"))


@pytest.mark.parametrize("fstype", ["wekafs", "panfs", "dvs", "cvfs", "fuse.daos", "fuse.quobyte"])
def test_a_cluster_file_system_is_a_network_mount(fstype):
    with pytest.raises(ConfigError, match=f"network mount .{fstype}"):
        state_folder({"HOME": "/far"}, None, NFS.format("/far").replace("nfs4", fstype))


def test_a_database_on_a_network_mount_keeps_opening_only_on_the_host_that_used_it(tmp_path, monkeypatch):
    environ, mountinfo = {"XDG_STATE_HOME": str(tmp_path)}, NFS.format(tmp_path).replace("nfs4", "wekafs")
    Store(f"{tmp_path}/sotbus/node.db").close()
    assert state_folder(environ, None, mountinfo) == f"{tmp_path}/sotbus"
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(("Linux", "login2", "", "", "")))
    with pytest.raises(ConfigError, match=r"node\.state"):
        state_folder(environ, None, mountinfo)


def test_a_configured_state_folder_is_taken_as_it_is(tmp_path: Path) -> None:
    assert state_folder({"HOME": "/far"}, "/var/lib/sotbus", NFS.format("/far")) == "/var/lib/sotbus"
    assert state_folder({"HOME": "/far"}, "/far/state", NFS.format("/far")) == "/far/state"
    assert network_mount("/far/state", NFS.format("/far")) is not None


def test_a_link_into_a_network_mount_counts_as_a_network_mount(tmp_path: Path) -> None:
    (tmp_path / "far").mkdir()
    (tmp_path / "state").symlink_to(tmp_path / "far")
    mountinfo = NFS.format(os.path.realpath(tmp_path / "far"))
    with pytest.raises(ConfigError, match=r"node\.state"):
        state_folder({"XDG_STATE_HOME": str(tmp_path / "state")}, None, mountinfo)


def test_the_error_for_a_missing_home_names_the_setting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os.path, "expanduser", lambda path: path)
    with pytest.raises(ConfigError, match=r"no home folder .* set node\.state"):
        state_folder({}, None, EXT4)


@pytest.mark.parametrize(
    ("fstype", "network"),
    [("ext4", False), ("tmpfs", False), ("overlay", False), ("fuse.lxcfs", False), ("cifs", True), ("9p", True),
     ("fuse.sshfs", True), ("ceph", True), ("nfs", True)],
)  # fmt: skip
def test_which_mounts_are_network_mounts(fstype: str, network: bool) -> None:
    mountinfo = EXT4 + f"30 21 0:40 / /far rw - {fstype} source rw\n"
    assert (network_mount("/far/x", mountinfo) is not None) == network
    assert network_mount("/near/x", mountinfo) is None


@pytest.mark.parametrize("ending", ["", "-wal", ".lock"])
@pytest.mark.parametrize("replaced", [False, True])
def test_a_file_that_is_removed_under_an_open_store_is_noticed_at_the_next_commit(
    store_path: Path, ending: str, replaced: bool
) -> None:
    store = Store(str(store_path))
    store.intend([intent("1")])
    file = Path(f"{store_path}{ending}")
    away = file.rename(file.with_name("away"))
    if replaced:
        file.write_bytes(away.read_bytes())
    writes: list[Callable[[], object]] = [
        lambda: store.intend([intent("2")]),
        lambda: store.keep_rows([]),
        store.expire,
    ]
    for write in writes:
        with pytest.raises(StoreError, match=f"{file} was removed or replaced while the node was running") as caught:
            write()
        assert "restart the node" in caught.value.hint
    file.unlink(missing_ok=True)
    away.rename(file)
    store.intend([intent("2")])
    store.close()


# ---- settling


def line(message_id: str | None, text: str = "hello", to: str = "b") -> bytes:
    plain = message.encode("a", to, "r", text, message.stamp(NOW))
    return plain if message_id is None else plain[:-2] + b',"sotbus":{"id":"%s"}}\n' % message_id.encode()


def the_intent(world: World, data: bytes, offset: int, mailbox: str = "b") -> Intent:
    message_id = parse_message_id(data)
    assert message_id is not None
    return intent(message_id, mailbox, folder=world.folder.root, offset=offset, line=data)


def settle(store: Store, world: World, manager: FlockManager = MANAGER) -> tuple[int, int, dict[str, str]]:
    world.folder.ensure()
    done = settle_open(store, world.folder, lambda: manager, 0.05)
    return done.filed, done.not_filed, {mailbox: str(error) for mailbox, error in done.left.items()}


def states(store: Store) -> dict[str, int]:
    return after_a_crash(store)


def test_a_line_at_its_intended_offset_counts_as_filed(store: Store, world: World) -> None:
    world.folder.ensure()
    world.inbox("b").write_bytes(line(None) + line("1") + line("2"))
    first = len(line(None))
    store.intend([the_intent(world, line("1"), first), the_intent(world, line("2"), first + len(line("1")))])
    assert settle(store, world) == (2, 0, {})
    assert states(store) == {"1": IntentState.FILED, "2": IntentState.FILED}


def test_a_missing_line_counts_as_not_filed(store: Store, world: World) -> None:
    world.folder.ensure()
    world.inbox("b").write_bytes(line(None) + b"\n\n")
    store.intend([the_intent(world, line("1"), len(line(None))), the_intent(world, line("2"), 9000)])
    assert settle(store, world) == (0, 2, {})
    assert states(store) == {"1": IntentState.NOT_FILED, "2": IntentState.NOT_FILED}
    assert world.inbox("b").read_bytes() == line(None) + b"\n\n"


@pytest.mark.parametrize("pruned", [b"\n", b"\n" * 30 + line(None)], ids=["moved down", "moved up"])
def test_a_line_that_was_moved_is_found_by_its_id_over_the_whole_file(
    pruned: bytes, store: Store, world: World
) -> None:
    """A prune moves offsets down, also to before where the line was to be written; other lines stand there then."""
    world.folder.ensure()
    others = [line("other", text="x" * size) for size in (1, 300)]
    world.inbox("b").write_bytes(pruned + line("1") + others[0] + others[1])
    store.intend([the_intent(world, line("1"), 2 * len(line(None)))])
    assert settle(store, world) == (1, 0, {})


def test_other_bytes_at_the_intended_offset_do_not_count_as_filed(store: Store, world: World) -> None:
    world.folder.ensure()
    other = line("2", text="world")
    assert len(other) == len(line("1"))
    world.inbox("b").write_bytes(other)
    store.intend([the_intent(world, line("1"), 0)])
    assert settle(store, world) == (0, 1, {})


def test_a_line_without_its_newline_is_torn_and_was_not_filed(store: Store, world: World) -> None:
    world.folder.ensure()
    world.inbox("b").write_bytes(line(None) + line("1")[:-1])
    store.intend([the_intent(world, line("1"), len(line(None)))])
    assert settle(store, world) == (0, 1, {})
    assert world.inbox("b").read_bytes() == line(None)


def test_a_line_that_is_found_is_written_again_in_place_and_synced_before_it_counts(
    store: Store, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a sync that failed another sync of the same pages says nothing."""
    world.folder.ensure()
    data = line(None) + line("1") + line("2") + line("3")
    world.inbox("b").write_bytes(data)
    first = len(line(None))
    store.intend([the_intent(world, line("1"), first), the_intent(world, line("3"), 5)])
    calls: list[object] = []
    real_pwrite = os.pwrite

    def pwrite(fd: int, some: bytes, offset: int) -> int:
        calls.append((some[:9], offset))
        return real_pwrite(fd, some[:9], offset)

    monkeypatch.setattr(os, "pwrite", pwrite)
    monkeypatch.setattr(os, "fdatasync", lambda _: calls.append((after_a_crash(store), world.inbox("b").read_bytes())))
    found = settle(store, world)
    monkeypatch.undo()
    assert found == (2, 0, {})
    at = [first, first + len(line("1")) + len(line("2"))]
    pieces = [(line("1")[o : o + 9], at[0] + o) for o in range(0, len(line("1")), 9)]
    pieces += [(line("3")[o : o + 9], at[1] + o) for o in range(0, len(line("3")), 9)]
    assert calls == [*pieces, ({"1": IntentState.OPEN, "3": IntentState.OPEN}, data)]
    assert states(store) == {"1": IntentState.FILED, "3": IntentState.FILED}


@pytest.mark.parametrize("call", ["pwrite", "fdatasync"])
def test_a_disk_that_fails_leaves_the_intents_open(
    call: str, store: Store, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.folder.ensure()
    world.inbox("b").write_bytes(line("1"))
    store.intend([the_intent(world, line("1"), 0)])

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(os, call, fail)
    assert settle(store, world) == (0, 0, {"b": "the append failed: Input/output error"})
    monkeypatch.undo()
    assert states(store) == {"1": IntentState.OPEN}
    assert world.inbox("b").read_bytes() == line("1")
    assert settle(store, world) == (1, 0, {})


def test_an_unreadable_mailbox_does_not_stop_others_from_being_settled(store: Store, world: World) -> None:
    world.folder.ensure()
    for mailbox in "abc":
        world.inbox(mailbox).write_bytes(line("1" + mailbox))
        store.intend([the_intent(world, line("1" + mailbox), 0, mailbox)])
    with MANAGER.hold(world.folder.inbox_lock("b"), True, 0):
        assert settle(store, world) == (
            2,
            0,
            {"b": "the inbox lock for @b was held for 0.05s — nothing was appended"},
        )
    assert states(store) == {"1a": IntentState.FILED, "1b": IntentState.OPEN, "1c": IntentState.FILED}


def test_where_this_process_may_not_append_the_intents_stay_open(store: Store, world: World) -> None:
    store.intend([the_intent(world, line("1"), 0)])

    def refused() -> FlockManager:
        raise FilingFailed("the record names another machine")

    done = settle_open(store, world.folder, refused, 0)
    assert {mailbox: str(error) for mailbox, error in done.left.items()} == {"b": "the record names another machine"}
    assert states(store) == {"1": IntentState.OPEN}


def test_intents_of_another_folder_are_left_open(store: Store, world: World) -> None:
    store.intend([intent("1", folder="/elsewhere")])
    assert settle(store, world) == (0, 0, {})
    assert states(store) == {"1": IntentState.OPEN}
