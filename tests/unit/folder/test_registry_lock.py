"""The registry lock: take, release, wait, and the reclaim from a holder that is proved dead."""

from __future__ import annotations

import errno
import os
import re
import threading
import time
from itertools import pairwise
from pathlib import Path

import pytest
from support.comm.registry_lock import BY_HAND_CLAUSE, SETTLE_S, Clock, Folder, held
from support.system import refuse
from support.world import EXT4, World

from sotbus.errors import RegistryLockFailed
from sotbus.folder.lock import holder
from sotbus.folder.lock.holder import Holder, link_record
from sotbus.folder.registry.lock import RegistryLock
from sotbus.folder.settings import Settings
from sotbus.plugin.defaults import shared_files

pytestmark = [
    pytest.mark.never_rerun,
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]


@pytest.fixture
def folder(world: World) -> Folder:
    return Folder(world)


def by_hand(folder: Folder, why: str) -> str:
    """A pattern of the words of a lock that only a person can remove."""
    return (
        re.escape(f"FAILED: registry lock {folder.path} still held (")
        + r"\d+s"
        + re.escape(f" old): {why}. If its holder is dead, remove {folder.path} by hand and retry.")
    )


# ---- take and release


@pytest.mark.spec("S29", "S35", "S37")
def test_a_held_lock_is_one_line_with_its_holder_and_release_removes_it(folder: Folder) -> None:
    with folder.lock.hold(0) as lease:
        assert folder.path.read_text() == f"{folder.me}\n"
        assert folder.path.stat().st_mode & 0o777 == 0o600
        assert folder.leaves() == {".registry.lock"}
        assert lease.record == folder.me
    assert folder.leaves() == set()


@pytest.mark.spec("S34", "S35", "S36")
def test_the_record_is_whole_in_a_temp_file_before_it_is_linked(
    folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[tuple[str, str, str]] = []
    real = os.link

    def link(source: str, target: str) -> None:
        seen.append((source, target, Path(source).read_text()))
        real(source, target)

    monkeypatch.setattr(os, "link", link)
    with folder.lock.hold(0):
        pass
    [(temp, target, text)] = seen
    stem = f"{folder.world.home}/.registry.lock.tmp.{str(folder.me).replace(':', '.')}"
    assert re.fullmatch(re.escape(stem) + r"\.x[0-9a-f]{8}", temp)
    assert (target, text) == (str(folder.path), f"{folder.me}\n")


def test_a_process_with_the_same_record_does_not_take_the_others_link_for_its_own(
    folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    record = Holder("vm", "-", "-", "-", "1", "-")  # as two containers have on a mount that proves no fresh read
    target, home = str(folder.path), str(folder.world.home)
    real = os.link
    taken: list[bool] = []

    def link(source: str, target: str) -> None:
        if not taken:
            taken.append(False)
            with monkeypatch.context() as patch:  # the other one is at its link, its temp file still there
                patch.setattr(holder, "remove_quietly", str)
                taken[0] = link_record(shared_files, target, home, record)
        real(source, target)

    monkeypatch.setattr(os, "link", link)
    assert link_record(shared_files, target, home, record) is False
    assert taken == [True]


def test_interrupt_just_after_the_link_removes_the_lock(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    folder.world.mountinfo.write_text(EXT4.replace("ext4", "virtiofs"))  # nobody could prove the holder dead
    real = os.link

    def link(source: str, target: str) -> None:
        real(source, target)
        raise KeyboardInterrupt

    monkeypatch.setattr(os, "link", link)
    with pytest.raises(KeyboardInterrupt):
        folder.lock.hold(0)
    assert folder.leaves() == set()


@pytest.mark.spec("S35")
def test_lock_is_taken_if_only_the_reply_to_link_was_lost(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    real = os.link

    def link(source: str, target: str) -> None:
        real(source, target)
        raise FileExistsError(errno.EEXIST, "File exists")

    monkeypatch.setattr(os, "link", link)
    with folder.lock.hold(0):
        assert folder.leaves() == {".registry.lock"}
    assert folder.leaves() == set()


def test_a_link_that_cannot_be_made_fails_at_once(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock(monkeypatch)
    monkeypatch.setattr(os, "link", refuse(errno.EPERM))
    with pytest.raises(RegistryLockFailed) as caught:
        folder.lock.hold(10)
    assert str(caught.value) == (
        f"FAILED: registry lock {folder.path} cannot be taken: "
        f"cannot hard-link in {folder.world.home}: Operation not permitted"
    )
    assert clock.sleeps == []
    assert folder.leaves() == set()


def test_a_full_disk_fails_the_acquire_and_leaves_nothing(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "write", refuse(errno.ENOSPC))
    with pytest.raises(RegistryLockFailed, match="cannot be taken: No space left on device"):
        folder.lock.hold(0)
    assert folder.leaves() == set()


def test_a_lease_releases_once(folder: Folder) -> None:
    lease = folder.lock.hold(0)
    lease.release()
    with folder.lock.hold(0):
        lease.release()
        assert folder.path.exists()


@pytest.mark.parametrize("fstype", ["ext4", "virtiofs"])
def test_a_release_leaves_a_lock_that_another_process_took_meanwhile(fstype: str, folder: Folder) -> None:
    folder.world.mountinfo.write_text(EXT4.replace("ext4", fstype))
    lease = folder.lock.hold(0)
    own = folder.path.read_text()
    folder.path.unlink()  # by a person, while this process was frozen
    folder.path.write_text(own if fstype == "virtiofs" else f"{folder.dead()}\n")
    lease.release()
    assert folder.path.exists()


def test_out_of_descriptors_a_release_still_removes_its_lock(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    lease = folder.lock.hold(0)
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refuse(errno.EMFILE))
        lease.release()
    assert folder.leaves() == set()


# ---- waiting


@pytest.mark.spec("S44", "S45")
def test_timeouts_come_from_the_specification_and_the_environment() -> None:
    assert (Settings().lock_wait_s, Settings().touch_wait_s) == (10, 1)
    assert Settings.of({"SOT_LOCK_WAIT_SECS": "0.2"}).lock_wait_s == 0.2
    assert Settings.of({"SOT_LOCK_WAIT_SECS": "soon"}).lock_wait_s == 10
    assert Settings.of({"SOT_LOCK_WAIT_SECS": "5"}).touch_wait_s == 1


def test_wait_times_out_if_the_lock_vanishes_before_each_read(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    tries: list[str] = []

    def link(source: str, target: str) -> None:
        tries.append(target)
        raise FileExistsError(errno.EEXIST, "File exists")

    monkeypatch.setattr(os, "link", link)
    with pytest.raises(RegistryLockFailed) as caught:
        folder.lock.hold(0)
    assert str(caught.value) == (
        f"FAILED: registry lock {folder.path} was not taken by the deadline: another process took it each time it was "
        "released. Retry."
    )
    assert len(tries) == 2


def test_threads_of_one_process_take_turns(folder: Folder) -> None:
    inside: list[int] = []
    most: list[int] = []

    def work(number: int) -> None:
        own = RegistryLock(folder.world.folder, folder.world.box(), SETTLE_S)
        for _ in range(10):
            with own.hold(60):
                inside.append(number)
                most.append(len(inside))
                time.sleep(0.0005)
                inside.remove(number)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert most == [1] * 60
    assert folder.leaves() == set()


@pytest.mark.parametrize("bound_s", [0, 0.05])
def test_a_thread_waits_for_its_turn_within_the_timeout(bound_s: float, folder: Folder) -> None:
    said: list[str] = []

    def work() -> None:
        try:
            folder.lock.hold(bound_s).release()
        except RegistryLockFailed as error:
            said.append(str(error))

    with folder.lock.hold(0):
        thread = threading.Thread(target=work)
        thread.start()
        thread.join(30)
        assert folder.path.exists()
    assert said == [
        f"FAILED: registry lock {folder.path} was not tried: "
        "another thread of this process held its turn past the bound"
    ]


@pytest.mark.spec("S38")
def test_any_process_frees_a_dead_holders_lock(folder: Folder) -> None:
    folder.lock.free_dead()
    assert folder.leaves() == set()
    dead = folder.dead()
    folder.hold_as(dead)
    folder.lock.free_dead()
    assert folder.leaves() == {folder.marker(dead).name}


@pytest.mark.spec("S32", "S39")
@pytest.mark.parametrize(
    ("mount", "doubt"),
    [
        ("fuse.sshfs x rw", "the comm home's filesystem (fuse.sshfs) does not prove a fresh read"),
        ("overlay overlay rw", "the comm home's filesystem (overlay) does not prove a fresh read"),
        ("nfs4 s:/e rw,vers=4.2,nocto", "the comm home is mounted nocto, so no read of it is proved fresh"),
        ("nfs s:/e rw,vers=3", ""),
        ("nfs4 s:/e rw,vers=4.2,local_lock=flock", ""),
        ("tmpfs tmpfs rw", ""),
        ("xfs /dev/vdb rw", ""),
    ],
)  # fmt: skip
def test_only_a_mount_that_proves_fresh_reads_lets_this_box_prove_a_death(
    mount: str, doubt: str, folder: Folder
) -> None:
    folder.world.mountinfo.write_text(EXT4 + f"22 21 0:50 / {folder.world.home} rw,relatime - {mount}\n")
    dead = folder.dead()
    folder.hold_as(dead)
    if doubt:
        assert re.fullmatch(held(folder, dead, doubt), folder.failure())
    else:
        with folder.lock.hold(0) as lease:
            assert lease.record == folder.me


@pytest.mark.spec("S32")
def test_on_a_mount_without_fresh_reads_the_lock_is_taken_without_proof_fields(folder: Folder) -> None:
    folder.world.mountinfo.write_text(EXT4.replace("ext4", "fuse.sshfs"))
    with folder.lock.hold(0):
        assert folder.path.read_text() == f"vm:-:-:-:{os.getpid()}:-\n"


@pytest.mark.spec("S40")
def test_a_lock_that_is_gone_after_the_settle_is_taken(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    folder.hold_as(folder.dead())
    Clock(monkeypatch, lambda: folder.path.unlink(missing_ok=True))
    with folder.lock.hold(0) as lease:
        assert lease.record == folder.me


def test_a_lock_that_is_garbage_after_the_settle_is_left(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    dead = folder.dead()
    folder.hold_as(dead)
    Clock(monkeypatch, lambda: folder.hold_as("garbage"))
    with pytest.raises(RegistryLockFailed) as caught:
        folder.lock.hold(0)
    assert re.fullmatch(held(folder, dead, "its record changed during the reclaim"), str(caught.value))
    assert folder.path.read_text() == "garbage\n"


@pytest.mark.spec("S48")
def test_error_suggests_manual_removal_if_the_reclaimer_is_unprovable(folder: Folder) -> None:
    dead, reclaimer = folder.dead(), Holder("far", "-", "-", "-", "5", "-")
    folder.hold_as(dead)
    folder.hold_as(reclaimer, folder.marker(dead))
    why = "it is dead, but its reclaim by far pid 5 did not finish: it is on another machine"
    more = BY_HAND_CLAUSE.format(folder.path)
    assert re.fullmatch(held(folder, dead, why, blocker=reclaimer, more=more), folder.failure(0.5))


@pytest.mark.spec("S42")
@pytest.mark.parametrize("length", [1, 2, 5])
def test_a_dead_reclaimer_is_bypassed_with_another_marker(length: int, folder: Folder) -> None:
    records = [folder.dead(start) for start in range(1, length + 2)]
    folder.hold_as(records[0])
    for record, reclaimer in pairwise(records):
        folder.hold_as(reclaimer, folder.marker(record))
    with folder.lock.hold(5) as lease:
        assert lease.record == folder.me
    assert folder.marker(records[-1]).read_text() == f"{folder.me}\n"
    assert folder.leaves() == {folder.marker(record).name for record in records}


def test_a_lock_naming_a_bypassed_reclaimer_is_removed_after_the_settle(
    folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = folder.dead(1), folder.dead(2)
    folder.hold_as(first)
    folder.hold_as(second, folder.marker(first))
    Clock(monkeypatch, lambda: folder.hold_as(second))
    with folder.lock.hold(5) as lease:
        assert lease.record == folder.me


@pytest.mark.spec("S41")
def test_a_marker_that_this_process_made_earlier_lets_it_finish(
    folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    dead = folder.dead()
    folder.hold_as(dead)
    folder.hold_as(folder.me, folder.marker(dead))
    clock = Clock(monkeypatch)
    with folder.lock.hold(0) as lease:
        assert lease.record == folder.me
    assert clock.sleeps == [SETTLE_S]


@pytest.mark.spec("S43")
@pytest.mark.parametrize("loop", [(1,), (1, 2), (1, 2, 3, 2)])
def test_a_cycle_of_markers_ends_the_reclaim_chain(
    loop: tuple[int, ...], folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    Clock(monkeypatch)
    walk = [folder.dead(start) for start in loop]
    if len(set(loop)) == len(loop):
        walk.append(walk[0])
    folder.hold_as(walk[0])
    for record, reclaimer in pairwise(walk):
        folder.hold_as(reclaimer, folder.marker(record))
    why = (
        f"its reclaim marker {folder.marker(walk[-2])} names {walk[-1]}, which its reclaim chain already holds, "
        "so no reclaim can pass it"
    )
    assert re.fullmatch(by_hand(folder, why), folder.failure(0.5))


def test_following_a_reclaim_chain_stops_at_the_timeout(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = folder.dead(1), folder.dead(2)
    folder.hold_as(first)
    folder.hold_as(second, folder.marker(first))
    clock = Clock(monkeypatch)
    real = os.link

    def slow_link(source: str, target: str) -> None:
        clock.now += 10
        real(source, target)

    monkeypatch.setattr(os, "link", slow_link)
    why = "its reclaim chain was still being walked at the deadline"
    assert re.fullmatch(held(folder, first, why, blocker=second), folder.failure(5))


def test_a_marker_that_cannot_be_made_leaves_the_lock(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    dead = folder.dead()
    folder.hold_as(dead)
    real = os.link

    def link(source: str, target: str) -> None:
        if ".reclaim." in target:
            raise OSError(errno.ENOSPC, "No space left on device")
        real(source, target)

    monkeypatch.setattr(os, "link", link)
    assert "it is dead, but its reclaim marker cannot be created" in folder.failure()


@pytest.mark.parametrize("how", ["empty", "garbage", "folder"])
def test_a_marker_that_names_nobody_leaves_the_lock(how: str, folder: Folder) -> None:
    dead = folder.dead()
    folder.hold_as(dead)
    if how == "folder":
        folder.marker(dead).mkdir()
    else:
        folder.marker(dead).write_text("garbage\n" if how == "garbage" else "")
    why = f"it is dead, but its reclaim marker {folder.marker(dead)} cannot be read"
    assert re.fullmatch(held(folder, dead, why), folder.failure())


# ---- a stale lock of this very process


def test_the_next_acquire_repairs_a_failed_release(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    lease = folder.lock.hold(0)
    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", refuse(errno.EIO))
        lease.release()
    assert folder.path.exists()
    for _ in range(2):
        with folder.lock.hold(0):
            assert folder.path.read_text() == f"{folder.me}\n"
        assert not folder.path.exists()


# ---- what is no record


def _folder(path: Path) -> None:
    path.mkdir()
    (path / "pid").write_text("1")


@pytest.mark.spec("S43")
def test_a_lock_that_is_a_folder_needs_manual_removal(folder: Folder) -> None:
    _folder(folder.path)
    assert re.fullmatch(by_hand(folder, "held by an older version that records no holder"), folder.failure())
    assert (folder.path / "pid").read_text() == "1"


@pytest.mark.parametrize(
    ("data", "shown"),
    [
        (b"", "empty"),
        (b"\n", "empty"),
        (b"\nvm:m:b:n:1:2\n", "empty"),
        (b"garbage\n", "garbage"),
        (b"a:b:c:d:5\n", "a:b:c:d:5"),
        (b"a:b:c:d:e:f\n", "a:b:c:d:e:f"),
        (b"\xff\xfe", "\ufffd\ufffd"),
    ],
)
def test_a_lock_without_a_holder_needs_manual_removal(data: bytes, shown: str, folder: Folder) -> None:
    folder.path.write_bytes(data)
    assert re.fullmatch(by_hand(folder, f"its record names no holder ({shown})"), folder.failure())
    assert folder.path.read_bytes() == data


def test_a_fifo_in_the_locks_place_is_not_waited_for(folder: Folder) -> None:
    os.mkfifo(folder.path)
    assert re.fullmatch(by_hand(folder, "its record names no holder (empty)"), folder.failure())


def test_a_link_in_the_locks_place_is_not_followed(folder: Folder) -> None:
    outside = folder.world.base / "outside"
    folder.hold_as(folder.dead(), outside)
    folder.path.symlink_to(outside)
    assert folder.failure() == (
        f"FAILED: registry lock {folder.path} was not taken by the deadline: "
        "its record cannot be read (Too many levels of symbolic links). Retry."
    )
    assert outside.exists()


@pytest.mark.parametrize("field", ["name", "machine", "start"])
@pytest.mark.parametrize("evil", ["../../evil", "/etc/x", "..", "a\0b"])
def test_a_record_cannot_name_a_path_outside_the_folder(field: str, evil: str, folder: Folder) -> None:
    record = folder.record(os.getpid(), **{"start": "1", field: evil})
    folder.hold_as(record)
    made: list[str] = []
    before = sorted(str(path) for path in folder.world.base.rglob("*"))
    real = os.link

    def link(source: str, target: str) -> None:
        made.append(target)
        real(source, target)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "link", link)
        if evil == "..":  # no slash: a file name like any other
            folder.lock.hold(0).release()
        else:
            assert re.fullmatch(by_hand(folder, f"its record names no holder ({record})"), folder.failure())
            assert sorted(str(path) for path in folder.world.base.rglob("*")) == before
    assert {os.path.dirname(path) for path in made} == {str(folder.world.home)}
