"""``sotbus doctor --peer``: two boxes prove on one folder whether they may share it, and name what is against it."""

from __future__ import annotations

import errno
import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from support import fork_server
from support.comm.cluster_mounts import GPFS, LUSTRE, LUSTRE_LOCAL, mountinfo
from support.world import ENTRY, World, until

from sotbus.admin.doctor.check import Check, CheckStatus, NotProved
from sotbus.admin.doctor.place import Place
from sotbus.admin.doctor.prove import pair, peer, probe, proofs
from sotbus.admin.doctor.prove.contender import counted_lines, line
from sotbus.admin.doctor.prove.pair import PEER_FILES, BoxDescription, Pair
from sotbus.admin.doctor.prove.peer import party_here
from sotbus.api import FlockManager
from sotbus.folder.lock import gate
from sotbus.plugin.defaults import shared_files

NFS4 = "21 1 0:2 / / rw,relatime - nfs4 srv:/x rw,vers=4.2,local_lock=none\n"
A, B, C = "a" * 32, "b" * 32, "c" * 32
BOXES = {"box-a": A, "box-b": B}
NAMES = [peer.FOUND, *(name for name, _ in peer.STEPS)]
HOURS_48 = 172_800


@pytest.fixture(autouse=True)
def brisk(monkeypatch: pytest.MonkeyPatch) -> None:
    """The lock's proof in little time."""
    monkeypatch.setattr(pair, "TRY_S", 0.02)
    monkeypatch.setattr(proofs, "CONTEND_S", 0.5)


@pytest.fixture
def shared(world: World) -> World:
    """A comm folder on what each box takes for the same NFS mount."""
    world.mountinfo.write_text(NFS4)
    world.folder.ensure()
    return world


def only(monkeypatch: pytest.MonkeyPatch, *names: str) -> None:
    """Make only these of the proofs that need both boxes' work."""
    steps = [step for number, step in enumerate(peer.STEPS) if number < 3 or step[0] in names]
    monkeypatch.setattr(peer, "STEPS", steps)


def place_of(world: World, host: str, machine: str | None, manager: object = None) -> Place:
    place = Place(world.folder, world.box(host, machine), plugins=lambda: "none")
    if manager is not None:
        place.__dict__["lock_manager"] = manager
    return place


def runs_of(*places: Place, own: Mapping[str, Sequence[Check]] = {}, wait_s: float = 20) -> list[list[Check]]:
    """The checks of several runs at the same time, each in a thread of its own."""
    made: list[list[Check]] = [[] for _ in places]

    def work(number: int, place: Place) -> None:
        made[number] += peer.run(place, own.get(place.box.declared_host, ()), wait_s)

    threads = [threading.Thread(target=work, args=each) for each in enumerate(places)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(90)
        assert not thread.is_alive()
    return made


def both(
    world: World, managers: Mapping[str, object] = {}, own: Mapping[str, Sequence[Check]] = {}
) -> tuple[dict[str, Check], str]:
    """The checks of two boxes by name, and the verdict: the same on both, with nothing left behind."""
    places = [place_of(world, host, machine, managers.get(host)) for host, machine in BOXES.items()]
    one, other = runs_of(*places, own=own)
    assert one == other
    assert left_in(world) == []
    return {check.name: check for check in one}, peer.verdict(one)


def left_in(world: World) -> list[str]:
    """The names of what the runs have in ``inbox/``."""
    return [name for name in os.listdir(world.folder.inboxes) if name.startswith(PEER_FILES)]


def faults(checks: Mapping[str, Check]) -> list[str]:
    return [name for name, check in checks.items() if check.status == CheckStatus.FAULT]


class Apart(FlockManager):
    """A lock of this box's own, as ``local_lock=flock`` gives: it excludes its own processes and no others."""

    def hold(self, path: str, exclusive: bool, bound_s: float) -> Any:
        return super().hold(f"{path}.{id(self)}", exclusive, bound_s)

    def fence(self, fd: int, bound_s: float) -> bool:
        return False


class Unshared(FlockManager):
    """A lock that knows no readers."""

    def hold(self, path: str, exclusive: bool, bound_s: float) -> Any:
        return super().hold(path, True, bound_s)


class Failing(FlockManager):
    """A lock that the system refuses, or whose plugin has a bug."""

    error: Exception

    def hold(self, path: str, exclusive: bool, bound_s: float) -> Any:
        raise self.error


@pytest.mark.quick
def test_two_boxes_whose_lock_excludes_may_share_the_folder(shared: World) -> None:
    checks, verdict = both(shared)
    assert list(checks) == NAMES
    assert [(check.name, check.text) for check in checks.values() if check.status != CheckStatus.OK] == []
    assert checks["peer-lock-manager"].text == "nfs4 srv:/x on both"
    holds, waited = map(int, re.findall(r"(\d+) holds, (\d+) contended", checks["peer-exclusion"].text)[0])
    assert holds > waited >= proofs.MIN_MEETINGS
    assert re.fullmatch(
        r"verdict: (box-[ab]) and (?!\1)box-[ab] may share this folder: the lock is exclusive .*", verdict
    )


def test_a_non_exclusive_lock_fails_the_exclusion_and_append_probes(shared: World) -> None:
    checks, verdict = both(shared, {host: Apart("nfs4 srv:/x") for host in BOXES})
    assert faults(checks) == ["peer-exclusion", "peer-readers", "peer-append", "peer-death"]
    text = checks["peer-exclusion"].text
    assert "box-a got it for writing while box-b held it for writing" in text
    assert "box-b got it for reading while box-a held it for writing" in text
    assert re.search(r"[1-9]\d* of \d+ holds overlapped", text)
    assert "box-a got it for writing while box-b held it for reading" in checks["peer-readers"].text
    assert re.search("[1-9]\\d* overlapped another append", checks["peer-append"].text)
    assert verdict.startswith("verdict: do NOT let box-")
    assert "the lock is not exclusive between them, " in verdict
    assert verdict.endswith(checks["peer-exclusion"].remedy)


def test_a_lock_that_excludes_a_second_reader_is_a_fault(shared: World, monkeypatch: pytest.MonkeyPatch) -> None:
    only(monkeypatch, "peer-exclusion", "peer-readers")
    checks, _ = both(shared, {host: Unshared("nfs4 srv:/x") for host in BOXES})
    assert faults(checks) == ["peer-readers"]
    assert "box-a did not get it for reading while box-b held it for reading" in checks["peer-readers"].text


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("peer-exclusion", r"contention for the lock \(\d+ holds, \d+ contended\)"),
        ("peer-append", "concurrent appends \\(18 lines, \\d+ writer changes\\)"),
    ],
)
def test_too_little_contention_is_retried_and_then_inconclusive(
    shared: World, monkeypatch: pytest.MonkeyPatch, name: str, text: str
) -> None:
    only(monkeypatch, name)
    monkeypatch.setattr(proofs, "MIN_MEETINGS", 1_000_000)
    monkeypatch.setattr(proofs, "LINES", 3)
    checks, verdict = both(shared)
    assert faults(checks) == [name]
    assert re.fullmatch(f"inconclusive: too (little|few) {text}", checks[name].text)
    assert re.match(f"verdict: could not verify that \\S+ and \\S+ may share this folder: see {name}; try", verdict)


def test_different_lock_managers_are_a_fault_even_if_the_lock_works(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    only(monkeypatch)
    world.folder.ensure()
    checks, verdict = both(world)
    assert faults(checks) == ["peer-lock-manager"]
    assert f"box-a has local {A} (ext4 /dev/vda2 on /)" in checks["peer-lock-manager"].text
    assert f"box-b has local {B}" in checks["peer-lock-manager"].text
    assert "do NOT" in verdict


def test_a_relevant_local_fault_is_reported_on_both_boxes(shared: World, monkeypatch: pytest.MonkeyPatch) -> None:
    only(monkeypatch)
    skew = Check("clock-skew", CheckStatus.FAULT, "late", "ntp")
    open_ = Check("probe-append", CheckStatus.FAULT, "inconclusive", "try again", proved=False)
    checks, verdict = both(shared, own={"box-b": [skew, open_, Check("mount", CheckStatus.OK, "fine")]})
    assert checks["peer-own-checks"].text == "probe-append failed on box-b (inconclusive)"
    assert "could not verify that" in verdict
    checks, verdict = both(
        shared, own={"box-b": [open_], "box-a": [Check("nfs-recovery", CheckStatus.FAULT, "on", "echo N")]}
    )
    assert checks["peer-own-checks"].text.startswith("nfs-recovery failed on box-a (on); probe-append failed on box-b")
    assert verdict.endswith("share this folder: one of them failed its own checks; on box-a: echo N")


def test_two_runs_on_one_box_prove_nothing_and_each_says_so(shared: World) -> None:
    for checks in runs_of(place_of(shared, "box-a", A), place_of(shared, "box-a", A)):
        assert checks[0].text.startswith("both runs are on the same box (box-a: ")
        assert checks[0].remedy.startswith("run 'sotbus doctor --probe --peer' on the other box")
        assert {check.status for check in checks[1:]} == {CheckStatus.SKIPPED}
    assert left_in(shared) == []


def test_a_clones_run_is_a_partner_and_told_to_change_its_machine_id(
    shared: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    only(monkeypatch)
    places = [place_of(shared, "box-a", A) for _ in range(2)]
    places[1].box.boot_id = "another"
    for checks in runs_of(*places):
        assert [check.name for check in checks if check.status == CheckStatus.FAULT] == ["peer-names"]
        assert "one is a clone of the other" in checks[1].text


@pytest.mark.slow
def test_of_five_runs_that_come_at_once_four_are_in_two_pairs(shared: World) -> None:
    found: dict[str, str] = {}

    def work(host: str) -> None:
        with suppress(NotProved), closing(Pair(place_of(shared, host, host * 32))) as mine:
            mine.make(PEER_FILES)
            mine.find(4)
            met = mine.meet(host=host)
            found[host] = met[1 - mine.role]["host"]
            mine.meet()

    threads = [threading.Thread(target=work, args=(host,)) for host in "abcde"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert len(found) == 4
    assert {partner: host for host, partner in found.items()} == found
    assert left_in(shared) == []


def test_files_of_killed_runs_are_ignored_and_removed_after_a_day(shared: World) -> None:
    left = [Path(f"{shared.folder.inboxes}/{PEER_FILES}{name}") for name in ("0~7", "00+", "000~1")]
    for path in left:
        (path / "proof" / "inbox").mkdir(parents=True)
    os.utime(left[-1], (time.time() - HOURS_48,) * 2)
    [checks] = runs_of(place_of(shared, "box-a", A), wait_s=0.3)
    assert checks[0].text == "no other box joined the test within 0.3s"
    assert str(shared.home) in checks[0].remedy
    assert sorted(left_in(shared)) == sorted(path.name for path in left[:-1])


def test_another_version_of_sotbus_is_named(shared: World, monkeypatch: pytest.MonkeyPatch) -> None:
    def versioned(place: Place, own: Sequence[Check]) -> BoxDescription:
        return replace(party_here(place, own), version="9.9" if place.box.declared_host == "box-b" else "1.0")

    monkeypatch.setattr(peer, "party_here", versioned)
    checks, verdict = both(shared)
    assert re.search(r"box-b runs (sotbus )?9\.9", checks["peer-found"].text)
    assert "install the same version of sotbus on both boxes" in verdict


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("error", "text"),
    [(OSError(errno.EIO, "Input/output error"), "Input/output error"), (RuntimeError("boom"), "RuntimeError: boom")],
)
def test_a_side_that_fails_is_named_on_both_and_the_other_proofs_go_on(
    shared: World, monkeypatch: pytest.MonkeyPatch, error: Exception, text: str
) -> None:
    monkeypatch.setattr(Failing, "error", error, raising=False)
    checks, verdict = both(shared, {"box-b": Failing("nfs4 srv:/x")})
    assert faults(checks) == ["peer-exclusion", "peer-readers", "peer-append", "peer-death"]
    assert checks["peer-exclusion"].text == f"the test did not finish: box-b reports: {text}"
    assert "could not verify" in verdict


def test_a_box_without_a_lock_manager_is_named_and_what_needs_no_lock_is_proved(shared: World) -> None:
    places = [place_of(shared, host, machine) for host, machine in BOXES.items()]
    places[1].box.mountinfo_path = "/nonexistent"
    one, other = ({check.name: check for check in checks} for checks in runs_of(*places))
    assert one == other
    assert faults(one) == ["peer-lock-manager"]
    assert "box-b has an unknown lock manager (unknown mount)" in one["peer-lock-manager"].text
    assert one["peer-append"] == Check(
        "peer-append", CheckStatus.SKIPPED, "box-b has no lock manager (see lock-manager)"
    )
    assert one["peer-rename"].status == CheckStatus.OK


@pytest.mark.parametrize(
    ("name", "leaf", "text"),
    [
        ("peer-rename", "text", "box-a read stale or missing content after \\d of 20 renames"),
        ("peer-append", "mail.jsonl", r"out of 5: box-\w [1-9], box-\w [1-9]"),
    ],
)
def test_a_read_that_is_stale_is_a_fault(
    shared: World, monkeypatch: pytest.MonkeyPatch, name: str, leaf: str, text: str
) -> None:
    old: dict[int, list[bytes]] = {}
    read = proofs._read

    def stale_read(path: str) -> bytes:
        seen = old.setdefault(threading.get_ident(), [])
        if os.path.basename(path) != leaf or len(seen) > 3:
            return read(path)
        seen.append(read(path))
        return seen[0]

    only(monkeypatch, name)
    monkeypatch.setattr(proofs, "_read", stale_read)
    checks, verdict = both(shared)
    assert re.search(text, checks[name].text)
    assert checks[name].remedy.startswith("mount it on both boxes without nocto")
    assert "do NOT" in verdict


@pytest.mark.parametrize(
    ("number", "times", "text"),
    [
        (errno.ENOENT, 99, "box-a did not find 20 of 20 new files whose names it had looked up earlier"),
        (errno.ESTALE, 99, "box-b did not find 20 of 20 new files whose names it had looked up earlier"),
        (errno.ESTALE, 1, "were visible immediately"),
    ],
)
def test_the_rename_probe_detects_cached_misses_and_retries_estale(
    shared: World, monkeypatch: pytest.MonkeyPatch, number: int, times: int, text: str
) -> None:
    failed: list[tuple[int, str]] = []

    read_file = shared_files.read

    def opened(path: str) -> bytes:
        key = threading.get_ident(), path
        if "/name-" in path and failed.count(key) < times:
            failed.append(key)
            raise OSError(number, os.strerror(number))
        return read_file(path)

    only(monkeypatch, "peer-rename")
    monkeypatch.setattr(shared_files, "read", opened)
    assert text in both(shared)[0]["peer-rename"].text
    assert failed


def test_the_lock_of_a_killed_process_that_stays_held_is_a_fault(
    shared: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    left: list[Any] = []

    @contextmanager
    def held_on(mine: Pair) -> Iterator[None]:
        left.append(mine.contender().lock(exclusive=True))
        left[-1].__enter__()
        yield

    only(monkeypatch, "peer-death")
    monkeypatch.setattr(pair, "FREE_S", 0.1)
    monkeypatch.setattr(proofs, "_held_by_a_process", held_on)
    checks, _ = both(shared)
    left[0].__exit__(None, None, None)
    assert re.search(
        r"box-\w did not get the lock within 10s after its holder, .* was killed", checks["peer-death"].text
    )


def test_a_mount_that_hangs_is_a_fault_within_the_bound_and_the_rest_is_skipped(
    shared: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    let_go = threading.Event()

    class Hanging(FlockManager):
        def hold(self, path: str, exclusive: bool, bound_s: float) -> Any:
            let_go.wait(30)
            return super().hold(path, exclusive, bound_s)

    monkeypatch.setattr(probe, "STEP_S", 2)
    one, other = runs_of(place_of(shared, "box-a", A, Hanging("nfs4 srv:/x")), place_of(shared, "box-b", B))
    let_go.set()
    assert [check.name for check in one if check.status == CheckStatus.FAULT] == ["peer-exclusion"]
    assert one[4].text.startswith("timed out after 2s; the file system may not be responding")
    assert one[-1] == Check("peer-death", CheckStatus.SKIPPED, "not run, because peer-exclusion timed out")
    assert "could not verify" in peer.verdict(one)
    assert "could not verify" in peer.verdict(other)
    assert left_in(shared) == []


def test_without_a_folder_nothing_is_probed_or_created(world: World) -> None:
    [checks] = runs_of(place_of(world, "box-a", A))
    assert {check.status for check in checks} == {CheckStatus.SKIPPED}
    assert peer.verdict(checks) == "verdict: inconclusive: there is no comm folder (see folder)"
    assert not world.home.exists()


@pytest.fixture
def pair_of_two(shared: World) -> Pair:
    """Two boxes that have found each other."""
    found = Pair(place_of(shared, "box-a", A))
    found.labels = list(BOXES)
    found.parties = [
        replace(party_here(place_of(shared, host, machine), ()), boot=host, client=host)
        for host, machine in BOXES.items()
    ]
    return found


@pytest.mark.parametrize(
    ("change", "status", "text"),
    [
        ({}, CheckStatus.OK, f"box-a is machine {A}, box-b is {B}"),
        ({"boot": "box-a"}, CheckStatus.OK, "they share a kernel"),
        ({"machine": A}, CheckStatus.FAULT, f"both boxes have the machine ID {A}"),
        ({"host": "box-a"}, CheckStatus.FAULT, "both boxes have the host name box-a"),
        ({"client": "box-a"}, CheckStatus.FAULT, "both boxes' NFS clients have the same name (box-a)"),
    ],
)
def test_boxes_that_have_one_name_are_told_what_to_change(
    pair_of_two: Pair, change: dict[str, str], status: str, text: str
) -> None:
    first, second = pair_of_two.parties
    pair_of_two.parties = [first, replace(second, **change)]  # type: ignore[arg-type]
    verdict = peer.names(pair_of_two)
    assert verdict.status == status
    assert text in verdict.text


@pytest.mark.parametrize(
    ("change", "remedy"),
    [
        (
            {"fstype": "nfs", "source": "srv:/x", "point": "/home", "lock_manager": f"none@{B}"},
            "on box-b, mount srv:/x on /home with vers=4.2,local_lock=none",
        ),
        (
            {"fstype": "xfs", "source": "/dev/sda1", "lock_manager": f"local {B}"},
            "on box-b, where the folder is local, mount the export as the other box does and use that mount",
        ),
        (
            {"fstype": "fuse.sshfs", "source": "s:", "lock_manager": f"none@{B}"},
            "on box-b, put the folder on NFS v4 with local_lock=none instead of fuse.sshfs",
        ),
        (
            {"source": "10.0.0.1:/x", "lock_manager": "nfs4 10.0.0.1:/x"},
            "use the same server and export names on both: on box-b, mount srv:/x as box-a does",
        ),
        ({}, "file mail into this folder from only one box until the locks of nfs4 srv:/x work"),
    ],
)
def test_the_remedy_gives_mount_instructions(pair_of_two: Pair, change: dict[str, str], remedy: str) -> None:
    first, second = pair_of_two.parties
    pair_of_two.parties = [first, replace(second, **change)]  # type: ignore[arg-type]
    assert peer.mount_advice(pair_of_two.parties, pair_of_two.labels) == remedy
    assert peer.lock_managers(pair_of_two).status == (CheckStatus.FAULT if change else CheckStatus.OK)


@pytest.mark.parametrize(
    ("text", "counts"),
    [
        (line(0, 0) + line(1, 0) + line(0, 1) + line(1, 1), {}),
        (line(0, 0) + line(1, 0) + line(1, 1), {"lost": 1, "turns": 1}),
        (line(0, 0) + line(1, 0) + line(0, 1) + line(1, 1) + line(1, 1), {"strange": 1}),
        (line(0, 0) + line(1, 0) + line(0, 1) + line(1, 1)[:50], {"lost": 1, "strange": 1, "turns": 2}),
        (
            line(0, 0) + line(1, 0) + line(0, 1) + b"\0" * 7 + line(1, 1),
            {"lost": 1, "strange": 1, "nuls": 7, "turns": 2},
        ),
    ],
)
def test_counted_lines_finds_lost_and_corrupt_lines(text: bytes, counts: dict[str, int]) -> None:
    assert counted_lines(text, (2, 2)) == {"lost": 0, "strange": 0, "nuls": 0, "turns": 3, **counts}


@pytest.fixture
def joined(shared: World) -> World:
    """A comm folder in which the doctor finds no fault, on either box."""
    done = shared.sotbus("a", "join", env=box_environ("box-a"))
    assert done.returncode == 0, done.stderr
    gate.establish(shared.folder, shared.box("box-a", A), replace=True)
    return shared


def box_environ(host: str) -> dict[str, str]:
    return {"SOT_SELF_HOST": host, "SOT_COMM_TEST_HOST": host, "TEST_MACHINE_ID": BOXES[host]}


@contextmanager
def started(world: World, host: str, *words: str) -> Iterator[subprocess.Popen[bytes]]:
    """The doctor of a box as a process of its own, which is ended after the test."""
    with fork_server.Popen(
        [sys.executable, str(ENTRY), "doctor", *words],
        cwd=world.base,
        env=world.environ(box_environ(host)),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.slow
def test_the_command_on_two_boxes_says_the_same_and_ends_with_the_verdict(joined: World) -> None:
    with started(joined, "box-a", "--probe", "--peer") as a, started(joined, "box-b", "--peer", "--json") as b:
        shown, told = a.communicate(timeout=120)
        listed, told_too = b.communicate(timeout=120)
    rows = json.loads(listed)
    assert [row["name"] for row in rows][-len(NAMES) :] == NAMES
    assert [row["name"] for row in rows][-len(NAMES) - 1] == "probe-clock"
    assert [(row["name"], row["text"]) for row in rows if row["status"] == CheckStatus.FAULT] == []
    assert (a.returncode, b.returncode) == (0, 0)
    lines = shown.decode().splitlines()
    for row in rows[-len(NAMES) :]:
        assert any(re.fullmatch(rf"  ok +{row['name']} +{re.escape(row['text'])}", line) for line in lines)
    assert re.fullmatch(r"verdict: box-[ab] and box-[ab] may share this folder: .*", lines[-1])
    assert len(told.decode().splitlines()) == 2
    assert told_too.decode().splitlines()[-1] == lines[-1]
    for text in (told, told_too):
        waiting, found = text.decode().splitlines()[:2]
        assert waiting.startswith("sotbus doctor: waiting up to 60s for the other box; run 'sotbus doctor")
        assert re.match(r"sotbus doctor: found box-[ab] and box-[ab]; the test takes", found)
    assert left_in(joined) == []


@pytest.mark.slow
def test_peer_without_a_partner_exits_1_with_a_remedy(joined: World) -> None:
    with started(joined, "box-a", "--peer", "--wait", "0.2") as process:
        shown, told = process.communicate(timeout=120)
    assert process.returncode == 1
    lines = shown.decode().splitlines()
    assert lines[-1].startswith("verdict: inconclusive: no other box joined the test within 0.2s; run 'sotbus doctor")
    assert lines[-2].startswith("1 fault ")
    assert told.decode().splitlines() == [
        "sotbus doctor: waiting up to 0.2s for the other box; run 'sotbus doctor --probe --peer' there now, on "
        "the same comm folder"
    ]


@pytest.mark.slow
def test_a_signal_while_it_waits_leaves_no_file(joined: World) -> None:
    with started(joined, "box-a", "--peer") as process:
        until(lambda: left_in(joined))
        process.send_signal(signal.SIGTERM)
        process.communicate(timeout=60)
    assert process.returncode == 128 + signal.SIGTERM
    assert left_in(joined) == []


@pytest.mark.slow
def test_ctrl_c_in_the_middle_ends_both_runs_and_leaves_no_file(joined: World) -> None:
    with started(joined, "box-a", "--peer") as a, started(joined, "box-b", "--peer") as b:
        for process in (a, b):
            assert process.stderr is not None
            told = [process.stderr.readline() for _ in range(2)]
            assert told[1].startswith(b"sotbus doctor: found box-")
        a.send_signal(signal.SIGINT)
        a.communicate(timeout=60)
        shown, _ = b.communicate(timeout=120)
    assert (a.returncode, b.returncode) == (130, 1)
    text = shown.decode()
    assert re.search("fault +peer-\\S+ +the test did not finish: box-a stopped the test", text)
    assert text.splitlines()[-1].startswith("verdict: could not verify that box-")
    assert left_in(joined) == []


@pytest.mark.slow
def test_a_run_whose_other_side_is_killed_ends_with_no_verdict(joined: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pair, "MEET_S", 1.0)
    with started(joined, "box-b", "--peer") as process, closing(peer.run(place_of(joined, "box-a", A), (), 60)) as run:
        assert next(run).status == CheckStatus.OK
        process.kill()
        checks = [check for check in run if check.status != CheckStatus.OK]
    assert checks[0].text == "the test did not finish: box-b did not reach the same step within 1s"
    assert {check.status for check in checks[1:]} == {CheckStatus.SKIPPED}
    assert left_in(joined) == []


def test_wait_without_peer_is_a_usage_error(world: World) -> None:
    done = world.run("doctor", "--wait", "3", cwd=world.base)
    assert (done.returncode, done.stdout) == (2, "")
    assert "--wait" in done.stderr
    assert not world.home.exists()


def on_mounts(world: World, mounts: Mapping[str, str]) -> tuple[dict[str, Check], str]:
    """The checks and the verdict of two boxes that see the folder on these mounts."""
    places = [place_of(world, host, machine) for host, machine in BOXES.items()]
    for place in places:
        path = world.base / f"mountinfo-{place.box.declared_host}"
        path.write_text(mountinfo(world.home, mounts[place.box.declared_host]))
        place.box.mountinfo_path = str(path)
    one, other = runs_of(*places)
    assert one == other
    return {check.name: check for check in one}, peer.verdict(one)


def test_an_undeclared_mount_is_tested_as_declared(shared: World, monkeypatch: pytest.MonkeyPatch) -> None:
    only(monkeypatch, "peer-readers", "peer-death")
    checks, verdict = on_mounts(shared, dict.fromkeys(BOXES, GPFS))
    assert faults(checks) == []
    assert 'set shared_locks = "gpfs home" under [comm]' in verdict
    assert "share a kernel" in verdict


@pytest.mark.parametrize(
    ("other", "remedy"),
    [
        (LUSTRE_LOCAL, "with flock"),
        ("lustre 10.1.0.1@tcp:/home rw,flock", "use the same server and export names on both"),
    ],
)
def test_no_declaration_is_proposed_for_unlike_mounts(
    shared: World, monkeypatch: pytest.MonkeyPatch, other: str, remedy: str
) -> None:
    only(monkeypatch)
    checks, verdict = on_mounts(shared, {"box-a": LUSTRE, "box-b": other})
    assert faults(checks) == ["peer-lock-manager"]
    assert remedy in verdict
    assert "shared_locks" not in verdict
