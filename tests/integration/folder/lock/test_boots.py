"""Two machines of one host name and machine id in one comm folder: a clone's lock is not one of before a reboot."""

from __future__ import annotations

import json
import multiprocessing
import os
import time
from pathlib import Path

import pytest
import trio
from support.world import EXT4, MACHINE, World

from sotbus.admin.doctor.check import CheckStatus
from sotbus.admin.doctor.checks import box as box_checks
from sotbus.admin.doctor.checks import locks as lock_checks
from sotbus.admin.doctor.place import Place
from sotbus.api import ancestry
from sotbus.client.session.former_hosts import other_names
from sotbus.client.session.join import join
from sotbus.client.session.outbox import Outbox
from sotbus.comm import Box
from sotbus.errors import FilingFailed, RegistryLockFailed, RegistryWriteFailed
from sotbus.folder.lock.boots import ALIVE_S, Boots
from sotbus.folder.registry.lock import RegistryLock
from sotbus.folder.registry.registry import Registry
from sotbus.state.sessions.registry_view import FolderView
from sotbus.wire.message import stamp

NFS = "22 21 0:50 / {} rw,relatime - nfs4 filer:/home rw,vers=4.2,local_lock=none\n"
SETTLE_S = 0.02
FORK = multiprocessing.get_context("fork")

pytestmark = [
    pytest.mark.quick,
    pytest.mark.never_rerun,
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]


class Shared:
    """A comm folder on an NFS mount, and the machines that share it."""

    def __init__(self, world: World) -> None:
        world.folder.ensure()
        world.mountinfo.write_text(EXT4 + NFS.format(world.home))
        self.world = world
        self.path = Path(world.folder.registry_lock)

    def machine(self, boot: str, *, up_s: float = 3600, name: str = "vm", machine: str = MACHINE) -> Box:
        """A machine that runs for so long, in this process."""
        proc = self.world.base / f"proc-{boot}"
        proc.mkdir()
        (proc / "stat").write_text(f"cpu  1 2 3\nbtime {int(time.time() - up_s)}\nprocesses 7\n")
        (proc / "self").symlink_to("/proc/self")
        box = Box(name, name, machine, boot, str(self.world.mountinfo), str(proc))
        run_on(box)
        return box

    def lock(self, box: Box) -> RegistryLock:
        return RegistryLock(self.world.folder, box, SETTLE_S)

    def registry(self, box: Box) -> Registry:
        return Registry(self.world.folder, box, settle_s=SETTLE_S)

    def boots(self, box: Box) -> Boots:
        found = Boots.on(box.mount_of(self.world.folder.root), self.world.folder, box)
        assert found is not None
        return found

    def age(self, path: str | Path, seconds: float) -> None:
        then = time.clock_gettime(time.CLOCK_REALTIME) - seconds  # the server's, whatever a test does to time.time
        os.utime(path, (then, then))


def run_on(box: Box) -> None:
    """Let this process and those above it be the machine's."""
    for pid in [os.getpid(), *(process.pid for process in ancestry(os.getpid()).chain)]:
        path = Path(box.proc, str(pid))
        if not path.is_symlink():
            path.symlink_to(f"/proc/{pid}")


@pytest.fixture
def shared(world: World) -> Shared:
    return Shared(world)


def count_up(document: dict[str, object]) -> bool:
    document["count"] = int(str(document.get("count", 0))) + 1
    return True


def test_a_clones_live_lock_is_not_mistaken_for_a_pre_reboot_lock(shared: Shared) -> None:
    first, clone = shared.machine("boot-a"), shared.machine("boot-b", up_s=1800)
    with shared.lock(first).hold(0):
        held = shared.path.read_text()
        with pytest.raises(RegistryLockFailed) as caught:
            _in_a_child(shared.lock(clone))
        assert "it may be another machine with the same host name and machine id" in str(caught.value)
        assert "systemd-machine-id-setup" in caught.value.hint
        assert shared.path.read_text() == held


def _in_a_child(lock: RegistryLock) -> None:
    """Try the lock in another process: in this one the two would share its mutex. *Errors*: its RegistryLockFailed."""
    answers = FORK.SimpleQueue()

    def work() -> None:
        run_on(lock.box)
        try:
            lock.hold(0).release()
        except RegistryLockFailed as error:
            answers.put((str(error), error.hint))
        else:
            answers.put(None)

    process = FORK.Process(target=work)
    process.start()
    process.join(30)
    said = answers.get()
    if said is not None:
        raise RegistryLockFailed(said[0], hint=said[1])


@pytest.mark.parametrize("skew_s", [0, 7200, -7200])
def test_a_pre_reboot_lock_is_reclaimed_regardless_of_the_clock(
    skew_s: float, shared: Shared, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server's clock goes by itself; only how long this machine has run is its own."""
    before, now = shared.machine("boot-a"), shared.machine("boot-b", up_s=60)
    shared.lock(before).hold(0)._mutex.release()  # type: ignore[union-attr]  # it died with its machine
    shared.age(shared.path, 90)
    real = time.time
    stat = Path(now.proc, "stat")
    stat.write_text(f"btime {int(real() + skew_s - 60)}\n")
    monkeypatch.setattr(time, "time", lambda: real() + skew_s)
    with shared.lock(now).hold(0) as lease:
        assert lease.record.boot == "boot-b"
    shared.path.write_text(f"{lease.record}\n".replace("boot-b", "boot-a"))
    shared.age(shared.path, 30)  # since this boot
    with pytest.raises(RegistryLockFailed):
        shared.lock(now).hold(0)


@pytest.mark.parametrize("stat", [None, "cpu 1\n", "btime soon\n"])
def test_another_boots_lock_is_not_reclaimed_if_the_boot_time_is_unknown(stat: str | None, shared: Shared) -> None:
    before, now = shared.machine("boot-a"), shared.machine("boot-b")
    shared.lock(before).hold(0)._mutex.release()  # type: ignore[union-attr]
    shared.age(shared.path, 10**6)
    Path(now.proc, "stat").unlink()
    if stat is not None:
        Path(now.proc, "stat").write_text(stat)
    with pytest.raises(RegistryLockFailed):
        shared.lock(now).hold(0)


def test_on_a_local_disk_another_boot_counts_as_ended_and_no_stamp_is_kept(shared: Shared) -> None:
    shared.world.mountinfo.write_text(EXT4)
    before, now = shared.machine("boot-a"), shared.machine("boot-b")
    shared.lock(before).hold(0)._mutex.release()  # type: ignore[union-attr]
    registry = shared.registry(now)
    registry.create()
    assert registry.update(count_up, 0)
    assert not Path(shared.world.folder.state).exists()


def test_of_two_clones_that_change_the_registry_one_is_refused_by_name_and_no_change_is_lost(shared: Shared) -> None:
    boxes = [shared.machine("boot-a"), shared.machine("boot-b", up_s=1800)]
    shared.registry(boxes[0]).create()
    done = [FORK.SimpleQueue() for _ in boxes]
    start = FORK.Barrier(2)

    def work(number: int) -> None:
        registry, acknowledged, refusals = shared.registry(boxes[number]), 0, set()
        run_on(boxes[number])
        start.wait(30)
        for _ in range(25):
            try:
                acknowledged += registry.update(count_up, 10)
            except RegistryWriteFailed as error:
                refusals.add(str(error).partition("(boot ")[0])
        done[number].put((acknowledged, sorted(refusals)))

    processes = [FORK.Process(target=work, args=(number,)) for number in range(2)]
    for process in processes:
        process.start()
    for process in processes:
        process.join(60)
    winner, loser = sorted((queue.get() for queue in done), reverse=True)
    assert winner == (25, [])
    assert loser == (
        0,
        [
            (
                f"FAILED: another machine with the same host name (vm) and machine id ({MACHINE}) is using this comm "
                "folder "
            )
        ],
    )
    assert json.loads(Path(shared.world.folder.registry).read_text())["count"] == 25


def test_a_clone_neither_joins_nor_files_while_the_other_is_alive(shared: Shared) -> None:
    first, clone = shared.machine("boot-a"), shared.machine("boot-b", up_s=1800)
    one, two = shared.world.client("one", box=first), shared.world.client("two", box=clone)
    handle = join(one).handle
    Outbox(one).send(handle, "before")
    with pytest.raises(RegistryWriteFailed) as refused:
        join(two)
    assert "(boot boot-a, seen " in str(refused.value)
    assert "hostnamectl set-hostname" in refused.value.hint
    with pytest.raises(FilingFailed, match=r"another machine with the same host name \(vm\)"):
        Outbox(shared.world.client("one", box=clone)).send(handle, "from the clone")
    seen = FolderView(two, trio.CapacityLimiter(1))._look(0.0)
    assert seen.manager is None
    assert "another machine with the same host name (vm)" in seen.refusal
    Outbox(one).send(handle, "after")
    texts = [json.loads(line)["msg"] for line in shared.world.inbox(handle).read_text().splitlines()]
    assert texts == ["before", "after"]


def test_the_stamp_is_taken_over_after_a_reboot_or_once_the_clone_is_gone(shared: Shared) -> None:
    before, now = shared.machine("boot-a"), shared.machine("boot-b", up_s=60)
    shared.registry(before).create()
    assert shared.registry(before).update(count_up, 0)
    stamp = Path(shared.boots(now).path)
    assert stamp.read_text() == "boot-a\n"
    assert stamp.stat().st_mode & 0o777 == 0o600

    shared.age(stamp, 90)  # before this boot
    assert shared.registry(now).update(count_up, 0)
    assert stamp.read_text() == "boot-b\n"

    clone = shared.machine("boot-c")
    shared.age(stamp, ALIVE_S - 5)
    with pytest.raises(RegistryWriteFailed):
        shared.registry(clone).update(count_up, 0)
    shared.age(stamp, ALIVE_S + 5)
    assert shared.registry(clone).update(count_up, 0)
    assert [path.name for path in stamp.parent.iterdir()] == [f"box.vm.{MACHINE}"]


def test_a_stamp_is_renewed_once_a_minute(shared: Shared) -> None:
    box = shared.machine("boot-a")
    shared.registry(box).create()
    shared.registry(box).update(count_up, 0)
    stamp = Path(shared.boots(box).path)
    first = stamp.stat().st_ino
    shared.registry(box).update(count_up, 0)
    assert stamp.stat().st_ino == first
    shared.age(stamp, 61)
    shared.registry(box).update(count_up, 0)
    assert time.time() - stamp.stat().st_mtime < 30


def place_of(shared: Shared, box: Box) -> Place:
    return Place(shared.world.folder, box, plugins=lambda: "none", environ=shared.world.environ())


def test_doctor_names_a_clone_and_another_machine_of_the_same_host_name(shared: Shared) -> None:
    first, clone = shared.machine("boot-a"), shared.machine("boot-b", up_s=1800)
    shared.registry(first).create()
    assert shared.registry(first).update(count_up, 0)
    files = sorted(os.listdir(shared.world.folder.state))
    assert box_checks.one_machine(place_of(shared, first)).status == CheckStatus.OK

    found = box_checks.one_machine(place_of(shared, clone))
    assert found.status == CheckStatus.FAULT
    assert f"the same host name (vm) and machine id ({MACHINE})" in found.text
    assert "systemd-machine-id-setup" in found.remedy

    namesake = box_checks.one_machine(place_of(shared, shared.machine("boot-c", machine="f" * 32)))
    assert namesake.status == CheckStatus.FAULT
    assert f"machine {MACHINE} uses this comm folder with the same host name, vm" in namesake.text
    assert "lost locks" in namesake.text
    shared.age(shared.boots(first).path, ALIVE_S + 5)
    assert box_checks.one_machine(place_of(shared, clone)).status == CheckStatus.OK
    assert sorted(os.listdir(shared.world.folder.state)) == files


def test_doctor_does_not_report_a_clones_lock_as_pre_reboot(shared: Shared) -> None:
    first, clone = shared.machine("boot-a"), shared.machine("boot-b", up_s=1800)
    with shared.lock(first).hold(0):
        assert lock_checks.registry_lock_holder(place_of(shared, clone)).status == CheckStatus.OK
        shared.age(shared.path, 3600)
        assert "has rebooted since" in lock_checks.registry_lock_holder(place_of(shared, clone)).text


def test_a_reinstalled_machine_is_not_taken_for_a_namesake(shared: Shared) -> None:
    before = shared.machine("boot-a")
    shared.registry(before).create()
    assert shared.registry(before).update(count_up, 0)
    shared.age(shared.boots(before).path, 120)
    found = box_checks.one_machine(place_of(shared, shared.machine("boot-b", up_s=60, machine="f" * 32)))
    assert (found.status, found.remedy) == (CheckStatus.OK, "")
    before.machine_id = "f" * 32  # without a reboot
    found = box_checks.one_machine(place_of(shared, before))
    assert (found.status, "a new ID" in found.text) == (CheckStatus.OK, True)


def test_a_machine_that_was_renamed_by_a_reboot_is_told_how_long_to_wait(shared: Shared) -> None:
    before = shared.machine("boot-a", name="old")
    shared.registry(before).create()
    assert shared.registry(before).update(count_up, 0)
    shared.age(shared.boots(before).path, 120)
    after = shared.machine("boot-b", up_s=60, name="new")

    def doubt(seen_ago_s: float):
        agents = {"me": {"host": "old", "last_seen": stamp(time.time() - seen_ago_s)}}
        return other_names(shared.world.folder, after, str(shared.world.base), agents)["old"]

    assert (doubt(120).passes, "--rename old' in 8m" in doubt(90).hint) == (True, True)
    assert (doubt(10).passes, "another box" in doubt(10).text) == (False, True)
    assert doubt(601) is None
