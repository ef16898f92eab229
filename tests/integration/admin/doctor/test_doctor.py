"""The doctor finds each seeded fault by its name, says nothing else, and changes nothing."""

from __future__ import annotations

import errno
import fcntl
import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from support.paths import ROOT, SUPPORT
from support.world import EXT4, MACHINE, World

from sotbus.admin.doctor import checkup
from sotbus.admin.doctor.check import Check, CheckStatus, ok
from sotbus.admin.doctor.checks import folder as folder_checks
from sotbus.admin.doctor.checks.access import denied
from sotbus.admin.doctor.checks.box import loadable
from sotbus.admin.doctor.place import Place
from sotbus.admin.doctor.prove import peer, probe, round_trip
from sotbus.cli.doctor import place_here
from sotbus.comm import Box, Folder
from sotbus.config.loader import Config
from sotbus.errors import ConfigError, PluginError, RegistryUnreadable
from sotbus.folder.folder import SharedFiles
from sotbus.folder.lock.holder import own_record
from sotbus.folder.mailbox.cursor import cksum
from sotbus.folder.registry.lock import RegistryLock
from sotbus.folder.settings import NO_TOPOLOGY, Topology
from sotbus.wire.message import stamp

pytestmark = pytest.mark.quick

DOCS = ROOT / "docs" / "doctor.md"
OTHER_MACHINE = "f" * 32
HOLDS_AND_DIES = """
import os, sys
from sotbus.comm import Box, Folder
from sotbus.folder.registry.lock import RegistryLock
boot = open("/proc/sys/kernel/random/boot_id").read().strip()
RegistryLock(Folder(sys.argv[1]), Box("vm", "vm", sys.argv[2], boot, sys.argv[3])).hold(5)
os._exit(0)
"""


def box_named(host: str) -> Box:
    return Box(host, host, None, None)


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A comm folder in which two sessions have worked."""
    base = tmp_path_factory.mktemp("made")
    world = World(base)
    for name, *words in (
        ("a", "join"),
        ("b", "join"),
        ("a", "send", "@b-vm", "one"),
        ("b", "poll"),
        ("a", "send", "@b-vm", "two"),
        ("b", "send", "@a-vm", "three"),
    ):
        done = world.sotbus(name, *words)
        assert done.returncode == 0, done.stderr
    return world.home


@pytest.fixture
def seeded(made: Path, world: World) -> World:
    """A sound folder of the test's own, to be spoiled."""
    shutil.copytree(made, world.home)
    (world.base / "tmp").mkdir()
    return world


def without_a_node(world: World) -> dict[str, str]:
    """An environment in whose runtime folder nothing listens, whatever runs on this machine."""
    return world.environ({"XDG_RUNTIME_DIR": str(world.base), "XDG_CONFIG_HOME": str(world.base / "config")})


def place_of(world: World, *, box: Box | None = None, ahead_s: float = 0, topology: Topology = NO_TOPOLOGY) -> Place:
    return Place(
        world.folder,
        box or world.box(),
        plugins=lambda: "none",
        topology=topology,
        environ=without_a_node(world),
        clock=lambda: time.time() + ahead_s,
    )


def checks_of(place: Place) -> dict[str, Check]:
    return {check.name: check for check in checkup.run(place)}


def faults_of(place: Place) -> dict[str, Check]:
    return {name: check for name, check in checks_of(place).items() if check.status == CheckStatus.FAULT}


def edit_registry(world: World, change: Callable[[dict[str, Any]], object]) -> None:
    path = Path(world.folder.registry)
    document = json.loads(path.read_text())
    change(document["agents"])
    path.write_text(json.dumps(document))


def write(path: str | Path, text: str) -> None:
    Path(path).write_text(text)
    os.chmod(path, 0o600)


def lock_by(world: World, record: str, age_s: int) -> None:
    write(world.folder.registry_lock, record + "\n")
    then = time.time() - age_s
    os.utime(world.folder.registry_lock, (then, then))


def snapshot(root: Path) -> dict[str, tuple[int, int, int, int, bytes]]:
    """Everything about each entry that a command could change, access times left out."""
    found = {}
    for path in sorted([root, *root.rglob("*")]):
        info = path.lstat()
        data = path.read_bytes() if path.is_file() else b""
        found[str(path)] = (info.st_ino, info.st_mode, info.st_mtime_ns, info.st_ctime_ns, data)
    return found


def test_a_healthy_folder_passes_every_check_in_order(seeded: World) -> None:
    checks = checks_of(place_of(seeded))
    assert list(checks) == [name for name, _ in checkup.all_checks()]
    assert {name: check.text for name, check in checks.items() if check.status == CheckStatus.FAULT} == {}
    skipped = {name for name, check in checks.items() if check.status == CheckStatus.SKIPPED}
    lock_checks = {"registry-lock-holder", "registry-lock-age"}
    assert skipped == {
        "all-boxes",
        "targets",
        "held-mail",
        "hooks",
        "human-inbox",
        "run-rules",
        "identity",
        "link-clocks",
        "linger",
        "login-pool",
        "nfs-recovery",
        "node-config",
        *lock_checks,
    }
    assert all((check.remedy != "") == (check.status == CheckStatus.FAULT) for check in checks.values())


def torn(world: World) -> None:
    with open(world.inbox("b-vm"), "ab") as file:
        file.write(b'{"from":"a-vm","to"')


def stamps_ahead(world: World) -> None:
    edit_registry(world, lambda agents: agents["b-vm"].update(last_seen=stamp(time.time() + 3600)))


def put(name: str, text: str) -> Callable[[World], object]:
    """Writes a file of the comm folder."""
    return lambda world: write(world.home / name, text)


def folder_at(name: str) -> Callable[[World], object]:
    """Makes a folder where a file of the comm folder belongs."""

    def make(world: World) -> None:
        (world.home / name).unlink(missing_ok=True)
        (world.home / name).mkdir(0o700)

    return make


SEEDS: dict[str, tuple[Callable[[World], object], str, str]] = {
    "torn tail": (torn, "torn-tail", "19 bytes at the end of @b-vm"),
    "empty registry": (put("registry.json", ""), "registry-empty", "is empty"),
    "registry that is not JSON": (put("registry.json", "{"), "registry-json", "not JSON"),
    "registry whose agents are no object": (put("registry.json", '{"agents": []}'), "registry-json", "not an object"),
    "registry missing": (lambda world: os.unlink(world.folder.registry), "registry", "is missing"),
    "registry a folder": (folder_at("registry.json"), "registry", "not a regular file"),
    "entry that is no object": (
        lambda world: edit_registry(world, lambda agents: agents.update(c=None)),
        "registry-entries",
        "@c",
    ),
    "entry under what is no handle": (
        lambda world: edit_registry(world, lambda agents: agents.update({"../x": {}})),
        "registry-entries",
        "'../x'",
    ),
    "loose file": (lambda world: os.chmod(world.inbox("b-vm"), 0o644), "permissions", "inbox/b-vm.jsonl is 0644"),
    "loose folder": (lambda world: os.chmod(world.home, 0o750), "permissions", ". is 0750"),
    "record of another manager": (
        put("inbox-lock-manager", f"nfs4 srv:/x\n{OTHER_MACHINE}\n"),
        "record-manager",
        f"machine {OTHER_MACHINE}",
    ),
    "stale record of this machine": (
        put("inbox-lock-manager", f"nfs4 srv:/x\n{MACHINE}\n"),
        "record-manager",
        "before a remount",
    ),
    "record missing": (lambda world: os.unlink(world.folder.manager_record), "record", "is missing"),
    "record a folder": (folder_at("inbox-lock-manager"), "record", "is a folder"),
    "record empty": (put("inbox-lock-manager", ""), "record", "names no lock manager"),
    "lock a folder": (folder_at(".registry.lock"), "registry-lock", "an older client"),
    "lock that names no holder": (put(".registry.lock", "hello\n"), "registry-lock", "names no holder (hello)"),
    "lock held for an hour by another machine": (
        lambda world: lock_by(world, f"far:{OTHER_MACHINE}:boot:4026531836:77:5", 3600),
        "registry-lock-age",
        "far pid 77 start 5 for 3600s",
    ),
    "lock held for an hour by a process that runs": (
        lambda world: lock_by(world, str(own_record(world.box(), fresh=True)), 3600),
        "registry-lock-age",
        "it is running",
    ),
    "lock of a machine that has rebooted": (
        lambda world: lock_by(world, f"vm:{MACHINE}:earlier:4026531836:77:5", 3600),
        "registry-lock-holder",
        "has rebooted since",
    ),
    "cursor that is garbage": (put("read/b-vm.cursor", "twelve"), "cursor-text", "past timestamp): @b-vm"),
    "cursor with a stamp of the future": (
        put("read/b-vm.cursor", "2999-01-01T00:00:00Z"),
        "cursor-text",
        "past timestamp): @b-vm",
    ),
    "cursor that is empty": (put("read/b-vm.cursor", ""), "cursor-text", "@b-vm"),
    "cursor that is a folder": (folder_at("read/c.cursor"), "cursor-text", "@c (it is a folder"),
    "cursor past the end": (
        put("read/b-vm.cursor", "7 1-1"),
        "cursor-end",
        "@b-vm is at line 7, but its inbox has 2 lines",
    ),
    "cursor of an inbox that is gone": (
        put("read/gone.cursor", "1"),
        "cursor-end",
        "@gone is at line 1, but its inbox has 0 lines",
    ),
    "self file without a root": (put("self/vm__row1.txt", "a-vm\nrepo=a\n"), "self-files", "no valid root= line"),
    "self file that cannot be read": (folder_at("self/vm__row1.txt"), "self-files", "cannot be read"),
    "self file of an unknown handle": (
        put("self/vm__row1.txt", "nobody\nrepo=a\nroot=/a\n"),
        "self-handles",
        "@nobody of",
    ),
    "stamp an hour ahead": (stamps_ahead, "clock-skew", "last_seen of @b-vm (host vm) is 3"),
    "part missing": (lambda world: shutil.rmtree(world.home / "read"), "folder-parts", "read is missing"),
}


@pytest.mark.parametrize("seed", SEEDS)
def test_a_seeded_fault_fails_only_its_own_check(seeded: World, seed: str) -> None:
    spoil, name, text = SEEDS[seed]
    spoil(seeded)
    found = faults_of(place_of(seeded))
    assert list(found) == [name], found
    assert text in found[name].text
    assert found[name].remedy


@pytest.mark.parametrize(
    "seed",
    [
        "loose file",
        "loose folder",
        "record missing",
        "registry missing",
        "empty registry",
        "entry under what is no handle",
    ],
)
def test_the_remedys_command_fixes_it(seeded: World, seed: str) -> None:
    spoil, name, _ = SEEDS[seed]
    spoil(seeded)
    remedy = faults_of(place_of(seeded))[name].remedy
    quoted = re.match(r"run '(.*?)'", remedy)
    command = quoted[1] if quoted else remedy.removeprefix("run: ").split(";")[0]
    entry = SUPPORT / "sotbus_command.py"
    script = f'sotbus() {{ "{sys.executable}" "{entry}" "$@"; }}\n{command}'
    done = subprocess.run(["sh", "-c", script], env=seeded.environ(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert name not in faults_of(place_of(seeded))


def test_one_command_fixes_many_loose_permissions(seeded: World) -> None:
    paths = [seeded.home, seeded.home / "registry.json"]
    for number in range(12):
        paths.append(seeded.inbox(f"h{number}"))
        paths[-1].touch()
    for path in paths:
        os.chmod(path, 0o755)
    remedy = faults_of(place_of(seeded))["permissions"].remedy
    assert len(remedy) < 500
    subprocess.run(["sh", "-c", remedy.removeprefix("run: ")], check=True)
    assert faults_of(place_of(seeded)) == {}


def test_a_lock_whose_holder_is_dead_is_found(seeded: World) -> None:
    subprocess.run(
        [sys.executable, "-c", HOLDS_AND_DIES, str(seeded.home), MACHINE, str(seeded.mountinfo)], check=True, timeout=60
    )
    found = faults_of(place_of(seeded))
    assert list(found) == ["registry-lock-holder"]
    assert "it has exited" in found["registry-lock-holder"].text


def test_a_briefly_held_lock_is_reported_as_ok(seeded: World) -> None:
    box = seeded.box()
    with RegistryLock(seeded.folder, box).hold(5):
        checks = checks_of(place_of(seeded))
    assert checks["registry-lock"].text.startswith(f"held by vm pid {os.getpid()} ")
    assert (checks["registry-lock-holder"].status, checks["registry-lock-age"].status) == (
        CheckStatus.OK,
        CheckStatus.OK,
    )


@pytest.mark.parametrize(
    "prepare",
    [
        lambda world: lock_by(world, f"far:{OTHER_MACHINE}:boot:4026531836:77:5", 3),
        lambda world: write(world.folder.cursor("b-vm"), f"3 {cksum(b'gone')}"),
        lambda world: write(world.folder.cursor("b-vm"), "2026-01-01T00:00:00Z"),
    ],
    ids=["a young lock of another machine", "a cursor after an append that was cut back", "a stamp as a cursor"],
)
def test_harmless_and_self_healing_states_pass(seeded: World, prepare: Callable[[World], None]) -> None:
    prepare(seeded)
    assert faults_of(place_of(seeded)) == {}


@pytest.mark.parametrize(
    ("box", "faults"),
    [({"machine": None}, ["machine-id", "lock-manager"]), ({"host": "a/b"}, ["host-name"])],
)
def test_a_box_without_a_usable_name_is_at_fault(seeded: World, box: dict[str, Any], faults: list[str]) -> None:
    assert list(faults_of(place_of(seeded, box=seeded.box(**box)))) == faults


def test_a_lock_with_an_unverifiable_holder_gets_a_remedy(seeded: World) -> None:
    lock_by(seeded, "far:-:-:-:77:-", 3600)
    remedy = faults_of(place_of(seeded))["registry-lock-age"].remedy
    assert remedy.startswith("no box can verify whether the holder is alive")
    assert f"rm {seeded.folder.registry_lock}" in remedy


def test_a_clock_an_hour_behind_the_stamps_is_found_with_the_handle_and_the_seconds(seeded: World) -> None:
    found = faults_of(place_of(seeded, ahead_s=-3600))
    assert list(found) == ["clock-skew"]
    assert re.search(r"@b-vm \(host vm\) is 3[4-6]\d\ds ahead of this box's clock", found["clock-skew"].text)


def test_a_past_write_by_a_fast_clock_is_detected(seeded: World) -> None:
    hour_ago = time.time() - 7200
    edit_registry(seeded, lambda agents: agents["a-vm"].update(last_seen=stamp(hour_ago + 3600)))
    edit_registry(seeded, lambda agents: agents.pop("b-vm"))
    edit_registry(seeded, lambda agents: agents["a-vm"].update(joined=stamp(hour_ago)))
    os.utime(seeded.folder.registry, (hour_ago, hour_ago))
    text = faults_of(place_of(seeded))["clock-skew"].text
    assert re.search("last_seen of @a-vm \\(host vm\\) is 3(599|600)s ahead of the registry's modification time", text)


def test_a_torn_tail_that_a_writer_is_just_writing_is_no_fault(seeded: World) -> None:
    torn(seeded)
    with open(seeded.folder.inbox_lock("b-vm"), "r+b") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        checks = checks_of(place_of(seeded))
    assert checks["torn-tail"].status == CheckStatus.OK
    assert checks["torn-tail"].text == "none; being written now: @b-vm"


def test_a_handle_shared_by_an_exited_process_passes(seeded: World) -> None:
    write(seeded.home / "self" / "vm__sotbus-codex-999999-5-0011aabb.txt", "a-vm\nrepo=a\nroot=/a\n")
    assert faults_of(place_of(seeded)) == {}


def test_self_files_of_ended_or_resumable_sessions_pass(seeded: World) -> None:
    for name in ("vm__sotbus-leader-999999-5-0011aabb.txt", "vm__sotbus-tmux-999999-5-3-0011aabb.txt"):
        write(seeded.home / "self" / name, "nobody\nrepo=a\nroot=/a\n")
    write(seeded.home / "self" / "vm__sotbus-codex-thread-t-1-0011aabb.txt", "nobody\nrepo=a\nroot=/a\n")
    write(seeded.home / "self" / "vm__nopane.txt", "nobody\nrepo=a\nroot=/a\n")
    write(seeded.home / "self" / "far__row.txt", "nobody\nrepo=a\nroot=/a\n")
    contained = f"vm__sotbus-claude-{os.getpid()}-1-ns{os.stat('/proc/self/ns/pid').st_ino}-0123abcd.txt"
    write(seeded.home / "self" / contained, "nobody\nrepo=a\nroot=/a\n")
    check = checks_of(place_of(seeded))["self-handles"]
    assert (check.status, check.text) == (CheckStatus.OK, "every handle is listed; 3 files left by exited sessions")


def test_leftover_temp_files_and_markers_are_named_and_no_fault(seeded: World) -> None:
    for name in (".registry.lock.tmp.x", ".registry.lock.reclaim.y", "registry.json.tmp", "self/pin-a.txt.tmp.abc"):
        write(seeded.home / name, "")
    write(seeded.home / "inbox" / ".sotbus-probe-vm-1.lock", "")
    write(seeded.home / "read" / "a-vm.cursor.tmp.5.6", "")
    checks = checks_of(place_of(seeded))
    assert checks["leftovers"].status == CheckStatus.OK
    assert checks["leftovers"].text.startswith("6 temp files and reclaim markers: .registry.lock.reclaim.y")
    assert not [check for check in checks.values() if check.status == CheckStatus.FAULT]


def test_doctor_changes_nothing_even_in_a_damaged_folder(seeded: World) -> None:
    for spoil in (torn, stamps_ahead, folder_at("inbox-lock-manager")):
        spoil(seeded)
    os.chmod(seeded.inbox("a-vm"), 0o644)
    write(seeded.inbox("new"), "torn and without a lock file")
    before = snapshot(seeded.base)
    assert set(faults_of(place_of(seeded))) == {"torn-tail", "clock-skew", "record", "permissions"}
    assert snapshot(seeded.base) == before


def test_a_box_without_setup_gets_a_remedy_and_no_files(world: World) -> None:
    checks = checks_of(place_of(world))
    assert [name for name, check in checks.items() if check.status == CheckStatus.FAULT] == ["folder"]
    assert checks["folder"].remedy == "run 'sotbus setup', or 'sotbus init' if you use no agents"
    assert not world.home.exists()


@pytest.mark.parametrize(
    ("line", "name", "text"),
    [
        ("21 1 0:2 / / ro,relatime - ext4 /dev/vda2 rw", "mount", "read-only"),
        ("21 1 0:2 / / rw,nocto - nfs4 srv:/x rw,vers=4.2,local_lock=none", "mount", "nocto"),
    ],
)
def test_an_unsuitable_mount_is_a_fault(seeded: World, line: str, name: str, text: str) -> None:
    seeded.mountinfo.write_text(line + "\n")
    assert text in faults_of(place_of(seeded))[name].text


def test_an_nfs_client_that_recovers_lost_locks_is_reported(
    seeded: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seeded.mountinfo.write_text("21 1 0:2 / / rw - nfs4 srv:/x rw,vers=4.2,local_lock=none\n")
    write(seeded.folder.manager_record, f"nfs4 srv:/x\n{OTHER_MACHINE}\n")
    parameter = tmp_path / "recover_lost_locks"
    monkeypatch.setattr("sotbus_nfs.file_systems.RECOVER_LOST_LOCKS", str(parameter))
    parameter.write_text("N\n")
    assert faults_of(place_of(seeded)) == {}
    parameter.write_text("Y\n")
    assert list(faults_of(place_of(seeded))) == ["nfs-recovery"]


NFS4 = "21 1 0:2 / / rw - nfs4 srv:/x rw,vers=4.2,local_lock=none\n"
NFS3 = "21 1 0:2 / / rw - nfs srv:/x rw,vers=3,local_lock=none\n"
RUN = "run 'sotbus init' (or start its node)"
HUB = "the hub at $SOT_RELAY_ENDPOINT"
BY_NODE = "or forward mail through this box's node: run 'sotbus serve'"
OWN = "this box is the hub of its own folder, and a linked box of far"


@pytest.mark.parametrize(
    ("mount", "manager", "topology", "role", "where"),
    [
        (NFS4, "nfs4 srv:/x", Topology("VM"), "this box is the folder's hub", ""),
        (EXT4, f"local {MACHINE}", Topology("far"), OWN, ""),
        (NFS3, f"none@{MACHINE}", Topology("far", own_folder=True), OWN, ""),
        (NFS4, "nfs4 srv:/x", Topology("far"), "this box is a guest of far", "on far: "),
        (NFS3, f"none@{MACHINE}", Topology(relayed=True), f"this box is a guest of {HUB}", f"on {HUB}: "),
    ],
)
def test_the_remedy_for_a_missing_record_depends_on_the_role(
    seeded: World, mount: str, manager: str, topology: Topology, role: str, where: str
) -> None:
    seeded.mountinfo.write_text(mount)
    path = seeded.folder.manager_record
    write(path, "")
    check = faults_of(place_of(seeded, topology=topology))["record"]
    assert check.text == f"{path} names no lock manager; {role}"
    assert check.remedy == f"{where}remove it: rm {path}; then {RUN}"
    os.unlink(path)
    check = faults_of(place_of(seeded, topology=topology))["record"]
    assert check.text == f"{path} is missing, so the lock manager of the inboxes is unknown; {role}"
    assert check.remedy == where + RUN
    write(path, f"{manager}\n{OTHER_MACHINE}\n")
    checks = checks_of(place_of(seeded, topology=topology))
    assert checks["record"] == Check("record", CheckStatus.OK, f"{manager}, written by machine {OTHER_MACHINE}; {role}")
    assert checks["record-manager"].text == f"the record names this box's lock manager; {role}"


def differing(world: World, record: str, topology: Topology) -> Check:
    """The fault of a folder whose record names another lock manager than this box's, beside its node's where it
    needs one: none runs."""
    write(world.folder.manager_record, record)
    found = faults_of(place_of(world, topology=topology))
    needs_node = topology.configured and not topology.names("vm")
    assert list(found) == (["record-manager", "node"] if needs_node else ["record-manager"])
    return found["record-manager"]


def test_a_guest_with_another_lock_manager_is_told_to_remount_or_forward(seeded: World) -> None:
    seeded.mountinfo.write_text(NFS3)
    check = differing(seeded, f"nfs4 srv:/x\n{OTHER_MACHINE}\n", Topology("far"))
    assert check.text == (
        f"the record names nfs4 srv:/x, written by machine {OTHER_MACHINE}, but this box's lock manager is "
        f"none@{MACHINE}, so it cannot file mail directly; this box is a guest of far"
    )
    assert check.remedy == f"mount srv:/x here as far does (NFS v4 with local_lock=none), or send from far; {BY_NODE}"


def test_a_guest_is_never_told_to_write_a_record_that_its_own_machine_once_wrote(seeded: World) -> None:
    seeded.mountinfo.write_text(NFS4)
    check = differing(seeded, f"local {MACHINE}\n{MACHINE}\n", Topology("far"))
    assert "this box is a guest of far" in check.text
    assert check.remedy == (
        f"send from far if the folder is on its local disk; otherwise run 'sotbus doctor' there; {BY_NODE}"
    )


@pytest.mark.parametrize("topology", [Topology("vm"), Topology("far")])
def test_a_hub_is_told_to_renew_its_record_or_to_begin_another(seeded: World, topology: Topology) -> None:
    check = differing(seeded, f"nfs4 srv:/x\n{MACHINE}\n", topology)
    assert "this machine's lock manager before a remount" in check.text
    assert topology.described_on(f"local {MACHINE}", box_named("vm")) in check.text
    assert check.remedy == RUN
    check = differing(seeded, f"nfs4 srv:/x\n{OTHER_MACHINE}\n", topology)
    assert check.remedy == f"stop every daemon that uses the folder, rm {seeded.folder.manager_record}; then {RUN}"


def test_a_lone_box_with_another_machines_record_gets_both_remedies(seeded: World) -> None:
    check = differing(seeded, f"nfs4 srv:/x\n{OTHER_MACHINE}\n", NO_TOPOLOGY)
    keep, _, renew = check.remedy.partition(". Otherwise ")
    assert "is their file server and must keep the record" in keep
    assert renew == f"stop every daemon that uses the folder, rm {seeded.folder.manager_record}; then run 'sotbus init'"


def test_an_unknown_role_must_be_fixed_first(seeded: World) -> None:
    path = Path(seeded.folder.manager_record)
    path.unlink()
    place = Place(seeded.folder, seeded.box(), plugins=lambda: "none", config_problem=ConfigError("x"))
    assert faults_of(place)["record"].remedy == ("fix the config first; it may name the folder's hub (see config)")
    write(path, f"nfs4 srv:/x\n{OTHER_MACHINE}\n")
    place = Place(seeded.folder, seeded.box(), plugins=lambda: "none", config_problem=ConfigError("x"))
    assert faults_of(place)["record-manager"].remedy == (
        "fix the config first; it may name the folder's hub (see config)"
    )
    path.unlink()
    seeded.mountinfo.unlink()
    found = faults_of(place_of(seeded, topology=Topology("far")))
    assert "counts as a guest of far, because its mount is unknown" in found["record"].text
    assert found["record"].remedy == ("fix the lock manager first; this box's role depends on it (see lock-manager)")
    assert faults_of(place_of(seeded, topology=Topology("vm")))["record"].remedy == RUN


def test_the_doctor_takes_the_topology_from_config_and_environment(
    seeded: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = seeded.base / "c.toml"
    path.write_text('[topology]\nhub = "far"\nfolder = "own"\n')
    for name, value in {"SOT_COMM_HOME": str(seeded.home), "SOTBUS_CONFIG": str(path)}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("SOT_RELAY_ENDPOINT", raising=False)
    topology = place_here(seeded.box()).topology
    assert (topology.hub, topology.own_folder, topology.relayed) == ("far", True, False)
    path.write_text("")
    monkeypatch.setenv("SOT_RELAY_ENDPOINT", "ssh:hub")
    topology = place_here(seeded.box()).topology
    assert (topology.hub, topology.own_folder, topology.relayed) == (None, False, True)


def test_a_check_that_raises_is_a_fault_and_the_rest_still_run(seeded: World) -> None:
    def raises(place: Place) -> Check:
        raise RuntimeError("boom")

    checks = list(checkup.run(place_of(seeded), [("broken", raises), ("after", lambda _: ok("fine"))]))
    assert (checks[0].name, checks[0].status) == ("broken", CheckStatus.FAULT)
    assert "RuntimeError: boom" in checks[0].text
    assert checks[1] == Check("after", CheckStatus.OK, "fine")


def denies(path: str, *_: object) -> bytes:
    raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)


def test_the_remedy_for_an_unreadable_registry_is_chmod(seeded: World, monkeypatch: pytest.MonkeyPatch) -> None:
    path = seeded.folder.registry
    os.chmod(path, 0o000)
    monkeypatch.setattr(SharedFiles, "read", staticmethod(denies))
    with pytest.raises(RegistryUnreadable) as caught:
        seeded.client("a").registry.read()
    assert f"chmod u+rw {path}" in caught.value.hint
    assert "aside" not in caught.value.hint
    found = faults_of(place_of(seeded))
    assert list(found) == ["registry"]
    assert found["registry"].text.endswith(f"has no read and write access to {path}: its mode is 0000")
    assert found["registry"].remedy == f"run: chmod u+rw {path}"


@pytest.mark.medium
@pytest.mark.parametrize("part", ["", "/inbox"])
def test_a_folder_of_another_user_is_not_taken_from_them(
    seeded: World, monkeypatch: pytest.MonkeyPatch, part: str
) -> None:
    path, real = f"{seeded.home}{part}", os.access
    monkeypatch.setattr(os, "access", lambda at, *how, **more: at != path and real(at, *how, **more))
    monkeypatch.setattr(os, "geteuid", lambda: 54321)
    checks = checks_of(place_of(seeded))
    found = checks["folder-parts" if part else "folder"]
    owner = os.stat(path).st_uid
    assert f"this user (uid 54321) has no read and write access to {path}, which belongs to " in found.text
    assert f"uid {owner}" in found.text
    assert (found.status, "chown" in found.remedy) == (CheckStatus.FAULT, False)
    assert "SOT_COMM_HOME" in found.remedy
    if not part:
        faults = [name for name, check in checks.items() if check.status == CheckStatus.FAULT]
        assert faults == ["folder"], "nothing else is judged of a folder that may not be searched"


@pytest.mark.medium
@pytest.mark.parametrize(
    ("read_only", "uid", "said"),
    [(True, 0, "Read-only file system"), (False, 0, "root_squash"), (False, 54321, "exportfs -v")],
)
def test_denied_access_despite_the_mode_is_blamed_on_the_mount(
    seeded: World, monkeypatch: pytest.MonkeyPatch, read_only: bool, uid: int, said: str
) -> None:
    real = os.access
    here = SimpleNamespace(st_uid=uid, st_mode=0o40700)
    monkeypatch.setattr(os, "access", lambda at, *how, **more: at != str(seeded.home) and real(at, *how, **more))
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    monkeypatch.setattr(os, "stat", lambda *_, **__: here)
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=os.ST_RDONLY if read_only else 0))
    found = denied(str(seeded.home))
    assert said in f"{found.text} {found.remedy}"
    assert "chown" not in found.remedy


def test_an_inaccessible_subfolder_is_not_reported_as_missing(seeded: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(folder_checks, "is_there", lambda path: path == str(seeded.home) or bool(denies(path)))
    found = faults_of(place_of(seeded))
    assert list(found) == ["folder-parts"]
    assert "has no read and write access to" in found["folder-parts"].text


def test_free_space_is_checked_in_the_state_folder_too(seeded: World, monkeypatch: pytest.MonkeyPatch) -> None:
    state, real = str(seeded.base / ".local" / "state" / "sotbus"), os.statvfs
    assert "state" not in checks_of(place_of(seeded))["space"].text
    os.makedirs(state)
    assert "; the node's state folder: " in checks_of(place_of(seeded))["space"].text
    full = SimpleNamespace(f_bavail=1, f_frsize=4096, f_blocks=9, f_files=9, f_favail=9)
    monkeypatch.setattr(os, "statvfs", lambda path: full if path == state else real(path))
    assert faults_of(place_of(seeded))["space"].text == f"only 4.0 KiB free in {state}"


def test_a_check_that_hangs_is_a_fault_and_the_rest_are_skipped(seeded: World) -> None:
    let_go = threading.Event()

    def hangs(place: Place) -> Check:
        let_go.wait(30)
        return ok("late")

    checks = list(checkup.run(place_of(seeded), [("hangs", hangs), ("after", lambda _: ok("fine"))], bound_s=0.05))
    let_go.set()
    assert [(check.name, check.status) for check in checks] == [
        ("hangs", CheckStatus.FAULT),
        ("after", CheckStatus.SKIPPED),
    ]


def test_a_plugin_load_error_fails_the_plugins_check(seeded: World) -> None:
    def judge() -> str:
        raise PluginError("plugin 'x' cannot be imported", hint="install it")

    found = faults_of(Place(seeded.folder, seeded.box(), plugins=judge))
    assert (found["plugins"].text, found["plugins"].remedy) == ("plugin 'x' cannot be imported", "install it")


def test_configured_plugins_are_checked_by_loading_them() -> None:
    config = Config()
    assert loadable(config) == "loaded: filesystem, nfs, claude, codex, pi and 3 more"
    config.plugin_tables = {"nfs": {"x": 1}}
    with pytest.raises(ConfigError, match=r"\[plugin.nfs\] belongs to a plugin that has no settings"):
        loadable(config)
    config.plugins, config.plugin_tables = (), {}
    assert loadable(config) == "none configured"
    config.plugins = ("no-such-plugin",)
    with pytest.raises(PluginError, match="no-such-plugin"):
        loadable(config)


@pytest.fixture
def bare_environment(world: World, monkeypatch: pytest.MonkeyPatch) -> World:
    for name in [*os.environ]:
        if name.startswith(("SOT", "XDG")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(world.base))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(world.base))
    return world


def test_a_config_that_cannot_be_used_is_a_fault_and_no_folder_is_guessed(
    bare_environment: World, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    config = tmp_path / "c.toml"
    config.write_text("[comm]\nhom = 1\n")
    monkeypatch.setenv("SOTBUS_CONFIG", str(config))
    found = faults_of(place_here(bare_environment.box()))
    assert list(found) == ["config", "folder"]
    assert "hom" in found["config"].text
    assert "see config" in found["folder"].text


def test_an_explicit_folder_is_checked_despite_an_invalid_config(
    bare_environment: World, made: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.copytree(made, bare_environment.home)
    monkeypatch.setenv("SOTBUS_CONFIG", "/nonexistent/c.toml")
    monkeypatch.setenv("SOT_COMM_HOME", str(bare_environment.home))
    assert list(faults_of(place_here(bare_environment.box()))) == ["config"]


def test_no_home_is_a_fault_of_the_folder(bare_environment: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "")
    found = faults_of(place_here(bare_environment.box()))
    assert "set HOME" in found["folder"].remedy


def test_doctor_exits_0_on_a_healthy_box_and_lists_every_check_in_json(seeded: World) -> None:
    done = seeded.run("doctor", "--json", cwd=seeded.base)
    assert (done.returncode, done.stderr) == (0, "")
    rows = json.loads(done.stdout)
    assert [row["name"] for row in rows] == [name for name, _ in checkup.all_checks()]
    assert all(list(row) == ["name", "status", "text", "remedy"] for row in rows)
    assert {row["status"] for row in rows} == {"ok", "skipped"}


def test_doctor_exits_1_and_prints_a_fault_last_with_its_remedy(seeded: World) -> None:
    torn(seeded)
    edit_registry(seeded, lambda agents: agents.update({"\x1b[2J": {}}))
    done = seeded.run("doctor", cwd=seeded.base)
    assert (done.returncode, done.stderr) == (1, "")
    lines = done.stdout.splitlines()
    assert lines[0] == f"{seeded.home} on vm"
    assert [line.split()[:2] for line in lines[-5:-1:2]] == [["fault", "registry-entries"], ["fault", "torn-tail"]]
    assert lines[-2].split()[0] == "->"
    assert lines[-1] == "2 faults in 36 checks, 14 skipped"
    columns = {line.index(line.split()[1]) for line in lines[1:-1] if not line.split()[0].startswith("->")}
    assert len(columns) == 1
    assert "\x1b" not in done.stdout


def test_the_docs_list_exactly_the_existing_checks() -> None:
    rows = re.findall(r"^\|.*", DOCS.read_text().partition("## Checks")[2], flags=re.MULTILINE)
    documented = re.findall(r"`([a-z][a-z-]+)`", "".join(rows))
    proofs = [(round_trip.NAME, None), *probe.PROOFS, (peer.FOUND, None), *peer.STEPS]
    assert documented == [name for name, _ in [*checkup.all_checks(), *proofs]]


def test_a_folder_in_the_way_of_the_comm_folder_is_named(tmp_path: Path, world: World) -> None:
    write(world.home, "a file")
    found = faults_of(Place(Folder(str(world.home)), world.box(), plugins=lambda: "none"))
    assert list(found) == ["folder"]
    assert "is not a folder" in found["folder"].text
