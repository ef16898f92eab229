"""Tests of the registry lock that need other processes."""

from __future__ import annotations

import errno
import multiprocessing
import os
import re
import signal
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Iterator

import pytest
from support.comm.registry_lock import BY_HAND_CLAUSE, SETTLE_S, Clock, Folder, held
from support.paths import ROOT, TESTS
from support.system import refuse, running
from support.tools import require_root, require_tool, skip_or_fail
from support.world import EXT4, MACHINE, World

from sotbus.errors import RegistryLockFailed
from sotbus.folder.lock.flock import FileLock
from sotbus.folder.lock.holder import Holder
from sotbus.folder.registry import lock

pytestmark = [
    pytest.mark.quick,
    pytest.mark.never_rerun,
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]

FORK = multiprocessing.get_context("fork")


@pytest.fixture
def folder(world: World) -> Folder:
    return Folder(world)


@pytest.fixture
def other(folder: Folder) -> Iterator[Holder]:
    """The record of another process that is running."""
    process = subprocess.Popen(["sleep", "300"])
    try:
        yield folder.record(process.pid)
    finally:
        process.kill()
        process.wait()


def test_an_unrelated_link_to_the_temp_file_does_not_acquire_the_lock(
    folder: Folder, other: Holder, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder.hold_as(other)
    real = os.link

    def link(source: str, target: str) -> None:
        real(source, folder.world.base / "a-backup")
        real(source, target)

    monkeypatch.setattr(os, "link", link)
    assert "it is running" in folder.failure()


@pytest.mark.parametrize("fstype", ["ext4", "virtiofs"])
def test_a_forked_child_that_leaves_the_block_does_not_release_its_parents_lock(fstype: str, folder: Folder) -> None:
    folder.world.mountinfo.write_text(EXT4.replace("ext4", fstype))
    with folder.lock.hold(0) as lease:
        process = FORK.Process(target=lease.release)
        with running(process):
            process.join(30)
        assert process.exitcode == 0
        assert folder.path.exists()
    assert folder.leaves() == set()


@pytest.mark.spec("S39", "S47", "S48")
def test_a_running_holder_is_named_with_the_recovery(folder: Folder, other: Holder) -> None:
    folder.hold_as(other)
    assert re.fullmatch(held(folder, other, "it is running"), folder.failure())


@pytest.mark.spec("S47")
def test_the_reported_age_is_that_of_the_lock_file(folder: Folder, other: Holder) -> None:
    folder.hold_as(other)
    os.utime(folder.path, (0, time.time() - 90.5))
    assert re.search(r"\((90|91|92)s old\)", folder.failure())
    os.utime(folder.path, (0, time.time() + 1000))
    assert "(0s old)" in folder.failure()


@pytest.mark.spec("S44", "S46")
@pytest.mark.parametrize(("bound_s", "sleeps"), [(0, []), (0.12, [0.05, 0.05, 0.02]), (1, [0.05] * 20)])
def test_a_held_lock_is_tried_every_50_ms_until_the_timeout(
    bound_s: float, sleeps: list[float], folder: Folder, other: Holder, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder.hold_as(other)
    clock = Clock(monkeypatch)
    folder.failure(bound_s)
    assert sum(clock.sleeps) == pytest.approx(bound_s)
    assert [pause for pause in clock.sleeps if pause > 1e-6] == sleeps


@pytest.mark.parametrize("turns", [40, 10_000])
def test_a_join_outside_the_queue_waits_while_the_lock_changes_hands(
    turns: int, folder: Folder, other: Holder, monkeypatch: pytest.MonkeyPatch
) -> None:
    def pass_on() -> None:
        if len(clock.sleeps) < turns:
            folder.hold_as(folder.record(os.getppid()) if len(clock.sleeps) % 2 else other)
        else:
            folder.path.unlink()

    folder.hold_as(other)
    monkeypatch.setattr(lock, "wait_for_head", lambda *_: FileLock(-1))
    clock = Clock(monkeypatch, pass_on)
    if turns < lock.CROWD_S:
        folder.lock.hold(10, 60).release()
        assert sum(clock.sleeps) > 30
    else:
        with pytest.raises(RegistryLockFailed):
            folder.lock.hold(10, 60)
        assert sum(clock.sleeps) == pytest.approx(lock.CROWD_S)


def test_a_join_waits_for_one_holder_no_longer_than_the_timeout(
    folder: Folder, other: Holder, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder.hold_as(other)
    clock = Clock(monkeypatch)
    with pytest.raises(RegistryLockFailed, match="it is running"):
        folder.lock.hold(10, 60)
    assert sum(clock.sleeps) == pytest.approx(10)


@pytest.mark.spec("S44")
def test_a_lock_released_within_the_timeout_is_acquired(
    folder: Folder, other: Holder, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder.hold_as(other)
    clock = Clock(monkeypatch)
    clock.meanwhile = lambda: folder.path.unlink() if len(clock.sleeps) == 3 else None
    with folder.lock.hold(10) as lease:
        assert lease.record == folder.me
        assert folder.path.read_text() == f"{folder.me}\n"
    assert clock.sleeps == [0.05] * 3


def test_a_lock_that_is_gone_at_the_deadline_was_held_when_last_read(
    folder: Folder, other: Holder, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder.hold_as(other)
    real = os.path.lexists

    def lexists(path: str) -> bool:
        folder.path.unlink(missing_ok=True)
        return real(path)

    monkeypatch.setattr(os.path, "lexists", lexists)
    with pytest.raises(RegistryLockFailed) as caught:
        folder.lock.hold(0)
    assert str(caught.value) == (
        f"FAILED: registry lock {folder.path} was held by {other.described} when last read (it is running); "
        "it may have been released since. Retry."
    )


def test_an_interrupt_while_waiting_leaves_nothing_and_frees_the_turn(
    folder: Folder, other: Holder, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder.hold_as(other)

    def sleep(for_s: float) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(time, "sleep", sleep)
        with pytest.raises(KeyboardInterrupt):
            folder.lock.hold(10)
    assert folder.leaves() == {".registry.lock"}
    folder.path.unlink()
    with folder.lock.hold(0):
        pass


def test_a_child_of_the_holder_does_not_hold_the_lock(folder: Folder) -> None:
    answer = FORK.SimpleQueue()

    def child() -> None:
        try:
            folder.lock.hold(0)
        except RegistryLockFailed as error:
            answer.put(str(error))
        else:
            answer.put("taken")

    process = FORK.Process(target=child)
    with folder.lock.hold(0), running(process):
        process.join(30)
        assert re.fullmatch(held(folder, folder.me, "it is running"), answer.get())
        assert folder.path.exists()


# ---- reclaim


@pytest.mark.promise("locks")
@pytest.mark.spec("S38", "S40")
@pytest.mark.parametrize("how", ["exited", "other start", "rebooted"])
def test_a_dead_holders_lock_is_reclaimed_even_with_a_zero_timeout(
    how: str, folder: Folder, other: Holder, monkeypatch: pytest.MonkeyPatch
) -> None:
    if how == "exited":
        gone = subprocess.Popen(["true"])
        record = folder.record(gone.pid)
        gone.wait()
    elif how == "other start":
        record = folder.record(int(other.pid), start=str(int(other.start) + 1))
    else:
        record = folder.record(int(other.pid), boot="an-earlier-boot")
    folder.hold_as(record)
    clock = Clock(monkeypatch)
    with folder.lock.hold(0) as lease:
        assert folder.path.read_text() == f"{lease.record}\n" == f"{folder.me}\n"
    assert clock.sleeps == [SETTLE_S]
    assert folder.leaves() == {folder.marker(record).name}
    assert folder.marker(record).read_text() == f"{folder.me}\n"
    assert folder.marker(record).name == ".registry.lock.reclaim." + str(record).replace(":", ".")


@pytest.mark.spec("S39")
def test_free_dead_leaves_a_possibly_held_lock_without_waiting(
    folder: Folder, other: Holder, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock(monkeypatch)
    for holder in (other, folder.record(int(other.pid), name="far", machine="f" * 32, boot="another")):
        folder.hold_as(holder)
        folder.lock.free_dead()
        assert folder.path.read_text() == f"{holder}\n"
    assert clock.sleeps == []


@pytest.mark.slow
@pytest.mark.spec("S38", "S47")
@pytest.mark.parametrize("command", ["list", "whoami", "unread"])
def test_any_command_on_the_dead_holders_box_frees_its_lock(command: str, folder: Folder) -> None:
    assert folder.world.sotbus("a", "join").returncode == 0
    folder.hold_as(folder.dead())
    assert folder.world.sotbus("a", command).returncode == 0
    assert not folder.path.exists()


@pytest.mark.spec("S38", "S39", "S47", "S48")
@pytest.mark.parametrize(
    ("changed", "why", "clause"),
    [
        ({"name": "far", "machine": "f" * 32, "boot": "another"}, "it is on another machine", False),
        ({"name": "far", "boot": "another"}, "it is on another machine", False),
        ({"machine": "f" * 32, "boot": "another"}, "it is on another machine", False),
        ({"machine": "-", "boot": "another"}, "it is on another machine", False),
        ({"pidns": "4"}, "it is in another pid namespace", False),
        ({"pidns": "-"}, "it is in another pid namespace", False),
        ({"machine": "-", "boot": "-", "pidns": "-", "start": "-"}, "it is on another machine", True),
        ({"machine": "-", "boot": "x", "pidns": "-", "start": "9"}, "it is on another machine", True),
        ({"boot": "-"}, "it is in another pid namespace", True),
        ({"pid": "007"}, "its pid 007 is invalid", True),
        ({"pid": "9" * 30}, f"its pid {'9' * 30} is invalid", True),
    ],
)
def test_a_holder_not_proved_dead_is_never_forced(
    changed: dict[str, str], why: str, clause: bool, folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    gone = subprocess.Popen(["true"])
    gone.wait()
    record = folder.record(gone.pid, **changed)
    folder.hold_as(record)
    os.utime(folder.path, (0, 0))
    Clock(monkeypatch)
    more = BY_HAND_CLAUSE.format(folder.path) if clause else ""
    assert re.fullmatch(held(folder, record, why, more=more), folder.failure(5))


@pytest.mark.promise("locks")
@pytest.mark.spec("S39")
def test_a_frozen_holder_is_never_forced(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    taken = FORK.Event()

    def hold() -> None:
        folder.lock.hold(10)
        taken.set()
        signal.pause()

    process = FORK.Process(target=hold)
    with running(process):
        assert taken.wait(30)
        pid = process.pid or 0
        os.kill(pid, signal.SIGSTOP)
        os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOWAIT)
        os.utime(folder.path, (0, 0))
        with monkeypatch.context() as patch:
            Clock(patch)
            assert re.fullmatch(held(folder, folder.record(pid), "it is running"), folder.failure(60))


HOLDER = """
import os, sys
from pathlib import Path
from support.world import World
from sotbus.folder.registry.lock import RegistryLock
world = World.__new__(World)
world.mountinfo = Path({mountinfo!r})
from sotbus.comm import Folder
RegistryLock(Folder({home!r}), world.box()).hold(0)
print(Path({home!r}, ".registry.lock").read_text(), end="", flush=True)
os._exit(0)
"""


@pytest.mark.medium
@pytest.mark.spec("S38", "S39", "S47")
@pytest.mark.parametrize("own_proc", [True, False])
def test_a_holder_that_died_in_another_pid_namespace_is_never_forced(own_proc: bool, folder: Folder) -> None:
    unshare = require_tool("unshare", "util-linux")
    require_root("to make a pid namespace")
    code = textwrap.dedent(HOLDER).format(mountinfo=str(folder.world.mountinfo), home=str(folder.world.home))
    done = subprocess.run(
        [unshare, "--pid", "--fork", *(["--mount-proc"] if own_proc else []), sys.executable, "-c", code],
        capture_output=True,
        text=True,
        env={**os.environ, "PYTHONPATH": os.pathsep.join([str(TESTS), str(ROOT)])},
        timeout=60,
        check=False,
    )
    if "unshare failed" in done.stderr:
        skip_or_fail(done.stderr)
    assert done.returncode == 0, done.stderr
    name, machine, boot, pidns, pid, start = done.stdout.strip().split(":")
    record = Holder(name, machine, boot, pidns, pid, start)
    assert folder.path.read_text().strip() == str(record)
    if own_proc:
        assert (machine, boot) == (MACHINE, folder.me.boot)
        assert pidns not in ("-", folder.me.pidns)
        assert re.fullmatch(held(folder, record, "it is in another pid namespace"), folder.failure())
    else:
        assert (machine, boot, pidns, start) == ("-", "-", "-", "-")
        clause = BY_HAND_CLAUSE.format(folder.path)
        assert re.fullmatch(held(folder, record, "it is on another machine", more=clause), folder.failure())


CONTENDER = """
import os, sys, time
from pathlib import Path
from support.world import World
from sotbus.comm import Folder
from sotbus.folder.registry.lock import RegistryLock
from sotbus.errors import RegistryLockFailed
world = World.__new__(World)
world.mountinfo = Path({mountinfo!r})
lock = RegistryLock(Folder({home!r}), world.box())
inside = {inside!r}
records, overlaps = set(), 0
print(os.getpid(), flush=True)
sys.stdin.readline()
until = time.monotonic() + {for_s}
while time.monotonic() < until or not records:
    try:
        lease = lock.hold(0)
    except RegistryLockFailed:
        continue
    with lease:
        records.add(str(lease.record))
        try:
            os.close(os.open(inside, os.O_CREAT | os.O_EXCL))
        except FileExistsError:
            overlaps += 1
        else:
            time.sleep(0.0002)
            os.unlink(inside)
print(*records, overlaps, flush=True)
"""


@pytest.mark.medium
def test_two_processes_with_one_pid_in_two_pid_namespaces_are_never_inside_together(
    folder: Folder,
) -> None:
    unshare = require_tool("unshare", "util-linux")
    require_root("to make a pid namespace")
    folder.world.mountinfo.write_text(EXT4.replace("ext4", "virtiofs"))
    code = textwrap.dedent(CONTENDER).format(
        mountinfo=str(folder.world.mountinfo),
        home=str(folder.world.home),
        inside=str(folder.world.base / "inside"),
        for_s=0.5,
    )
    contenders = [
        subprocess.Popen(
            [unshare, "--pid", "--fork", "--mount-proc", "--kill-child", sys.executable, "-c", code],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, "PYTHONPATH": os.pathsep.join([str(TESTS), str(ROOT)])},
        )
        for _ in range(2)
    ]
    try:
        for contender in contenders:
            assert contender.stdout
            if contender.stdout.readline() != "1\n":
                contender.kill()
                skip_or_fail(contender.communicate()[1])
        for contender in contenders:
            assert contender.stdin
            contender.stdin.write("go\n")
            contender.stdin.flush()
        said = [contender.communicate(timeout=60) for contender in contenders]
    finally:
        for contender in contenders:
            contender.kill()
            contender.wait()
    assert [out for out, _ in said] == ["vm:-:-:-:1:- 0\n"] * 2, said


@pytest.mark.spec("S40")
def test_a_lock_that_is_taken_again_during_the_settle_is_left(
    folder: Folder, other: Holder, monkeypatch: pytest.MonkeyPatch
) -> None:
    dead = folder.dead()
    folder.hold_as(dead)

    def taken_again() -> None:
        folder.path.unlink()
        folder.hold_as(other)

    Clock(monkeypatch, taken_again)
    with pytest.raises(RegistryLockFailed) as caught:
        folder.lock.hold(0)
    assert re.fullmatch(held(folder, other, "it was taken again during the reclaim"), str(caught.value))
    assert folder.path.read_text() == f"{other}\n"


@pytest.mark.spec("S40", "S41", "S47")
def test_only_the_creator_of_the_marker_reclaims_the_lock(
    folder: Folder, other: Holder, monkeypatch: pytest.MonkeyPatch
) -> None:
    dead, reclaimer = folder.dead(), folder.record(int(other.pid), name="vm-too")
    folder.hold_as(dead)
    folder.hold_as(reclaimer, folder.marker(dead))
    clock = Clock(monkeypatch)
    why = f"it is dead, but its reclaim by vm-too pid {other.pid} did not finish: it is running"
    assert re.fullmatch(held(folder, dead, why, blocker=reclaimer), folder.failure())
    assert clock.sleeps == []


@pytest.mark.spec("S40", "S42")
def test_a_process_that_reclaimed_its_own_lock_and_died_later_is_reclaimed(folder: Folder) -> None:
    def work() -> None:
        lease = folder.lock.hold(10)
        unlink, os.unlink = os.unlink, refuse(errno.EIO)  # this process is the child
        lease.release()
        os.unlink = unlink
        folder.lock.hold(10)
        os.kill(os.getpid(), signal.SIGKILL)

    process = FORK.Process(target=work)
    with running(process):
        process.join(30)
        assert process.exitcode == -signal.SIGKILL
    assert folder.path.exists()
    with folder.lock.hold(0) as lease:
        assert lease.record == folder.me


# ---- the race


@pytest.mark.slow
@pytest.mark.spec("S36", "S40", "S41")
def test_waiters_on_a_killed_holder_get_the_lock_one_at_a_time(folder: Folder) -> None:
    inside, log = folder.world.base / "inside", folder.world.base / "log"
    log.touch()

    def die_holding() -> None:
        folder.lock.hold(30)
        os.kill(os.getpid(), signal.SIGKILL)

    def wait_and_enter(start: threading.Barrier) -> None:
        start.wait(60)
        with folder.lock.hold(30):
            os.close(os.open(inside, os.O_CREAT | os.O_EXCL))
            time.sleep(0.003)
            with open(log, "ab", buffering=0) as file:
                file.write(b"entered\n")
            os.unlink(inside)

    for number in range(1, 21):
        holder = FORK.Process(target=die_holding)
        with running(holder):
            holder.join(30)
        assert holder.exitcode == -signal.SIGKILL
        assert folder.path.exists()
        start = FORK.Barrier(3)
        waiters = [FORK.Process(target=wait_and_enter, args=(start,)) for _ in range(3)]
        with running(*waiters):
            for waiter in waiters:
                waiter.join(60)
        assert [waiter.exitcode for waiter in waiters] == [0] * 3
        assert log.read_bytes() == b"entered\n" * 3 * number
        assert not folder.path.exists()
