"""``sotbus doctor --probe`` proves a lock that excludes, and finds one that does not."""

from __future__ import annotations

import os
import re
import select
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

import pytest
from faults.faultfs import MountedFaultFS
from support.system import pidfd_open
from support.world import ENTRY, World

from sotbus.admin.doctor.check import Check, CheckStatus
from sotbus.admin.doctor.place import Place
from sotbus.admin.doctor.prove import probe
from sotbus.admin.doctor.prove.contender import Contender
from sotbus.folder.lock import gate

pytestmark = [pytest.mark.faults, pytest.mark.slow]


def made(world: World) -> Place:
    """A comm folder with its record, to be probed."""
    world.folder.ensure()
    box = world.box()
    gate.establish(world.folder, box, replace=True)
    return Place(world.folder, box, plugins=lambda: "none")


def probed(place: Place) -> dict[str, Check]:
    return {check.name: check for check in probe.run(place)}


def test_a_local_disk_is_proved_and_nothing_is_left_behind(world: World) -> None:
    checks = probed(made(world))
    assert list(checks) == [name for name, _ in probe.PROOFS]
    assert [(check.name, check.text) for check in checks.values() if check.status != CheckStatus.OK] == []
    assert os.listdir(world.folder.inboxes) == []


def test_a_mount_that_grants_every_flock_fails_with_the_count(faultfs_granting: MountedFaultFS, tmp_path: Path) -> None:
    world = World(tmp_path, faultfs_granting.mount / "comm")
    checks = probed(made(world))
    assert checks["probe-exclusion"].status == CheckStatus.FAULT
    assert "process 1 got it for writing while process 2 held it for writing" in checks["probe-exclusion"].text
    assert re.search(r"[1-9]\d* of \d+ holds overlapped", checks["probe-exclusion"].text)
    assert checks["probe-readers"].status == CheckStatus.FAULT
    assert checks["probe-death"].status == CheckStatus.FAULT
    assert os.listdir(world.folder.inboxes) == []


def test_a_mount_with_the_kernels_own_flock_passes(faultfs: MountedFaultFS, tmp_path: Path) -> None:
    checks = probed(made(World(tmp_path, faultfs.mount / "comm")))
    assert [(check.name, check.text) for check in checks.values() if check.status != CheckStatus.OK] == []


def test_a_line_that_is_found_half_written_under_the_lock_is_a_fault(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def torn(self: Contender, writer: int, numbers: Sequence[int], seconds: float) -> int:
        with open(self.inbox.path, "ab") as file:
            file.write(b"torn by a writer that nobody excludes")
        return append(self, writer, numbers, seconds)

    append = Contender.append
    monkeypatch.setattr(Contender, "append", torn)
    assert re.search("[12] were found half written", probed(made(world))["probe-append"].text)


def test_the_other_process_that_dies_is_reported_and_what_follows_is_skipped(world: World) -> None:
    with closing(probe.run(made(world))) as run:
        assert next(run).status == CheckStatus.OK
        for pid in workers_of(world):
            os.kill(pid, signal.SIGKILL)
        left = [check for check in run if check.status != CheckStatus.OK]
    assert left[0].text == "the test did not finish: process 2 stopped the test"
    assert {check.status for check in left[1:]} == {CheckStatus.SKIPPED}
    assert os.listdir(world.folder.inboxes) == []


def test_a_folder_that_is_not_there_is_not_probed_and_not_made(world: World) -> None:
    checks = probed(Place(world.folder, world.box(), plugins=lambda: "none"))
    assert {check.status for check in checks.values()} == {CheckStatus.SKIPPED}
    assert not world.home.exists()


def test_the_processes_end_with_a_probe_that_is_killed(world: World) -> None:
    made(world)
    with started(world) as process:
        while not (pids := workers_of(world)):
            assert process.poll() is None
        watched = [pidfd_open(pid) for pid in pids]
        process.kill()
    for descriptor in watched:
        try:
            assert ended(descriptor)
        finally:
            os.close(descriptor)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
@pytest.mark.parametrize("after_s", [0, 0.3])
def test_a_signal_that_ends_the_probe_leaves_none_of_its_files(world: World, number: int, after_s: float) -> None:
    made(world)
    inboxes = Path(world.folder.inboxes)
    with started(world) as process:
        while not list(inboxes.glob(".sotbus-probe-*")) and process.poll() is None:
            time.sleep(0.01)
        time.sleep(after_s)  # from one proof into another
        process.send_signal(number)
    assert process.returncode == 128 + number
    assert not list(inboxes.glob(".sotbus-probe-*"))


def ended(pidfd: int) -> bool:
    """Whether a process ends within ten seconds (pidfd_open(2): readable at its end)."""
    poll = select.poll()
    poll.register(pidfd, select.POLLIN)
    return bool(poll.poll(10_000))


def started(world: World) -> subprocess.Popen[bytes]:
    """``sotbus doctor --probe`` as a process of its own."""
    return subprocess.Popen(
        [sys.executable, str(ENTRY), "doctor", "--probe"],
        cwd=world.project("a"),
        env=world.environ(),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )


def workers_of(world: World) -> list[int]:
    """The processes of the probe that work in this world."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            words = path.read_bytes()
            if b"prove.worker" in words and os.fsencode(world.home) in words:
                found.append(int(path.parent.name))
    return found
