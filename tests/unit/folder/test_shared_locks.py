"""``[comm] shared_locks``, and what a box is told if the lock record names another lock manager than its own."""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

import pytest
from support.comm.cluster_mounts import CEPHFS, CONTAINER, GPFS, LUSTRE, LUSTRE_LOCAL, LUSTRE_NAME, mountinfo, name
from support.comm.manager_record import Folder
from support.world import EXT4, MACHINE, NFS, NFS3_MOUNT, NFS4_MOUNT, OTHER, World

from sotbus.admin.doctor.check import CheckStatus
from sotbus.admin.doctor.checks import locks
from sotbus.admin.doctor.place import Place
from sotbus.errors import FilingFailed
from sotbus.folder.lock import declared, gate
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.folder.settings import NO_TOPOLOGY, Topology
from sotbus.machine.box import Box
from sotbus.plugin.defaults import file_systems
from sotbus.state.config import own_lock
from sotbus.state.store.database import network_mount

pytestmark = pytest.mark.never_rerun


DISK = "ext4 /dev/vda2 rw"
OVERLAY = "overlay overlay rw"
SHARED = f"shared {LUSTRE_NAME}"
SETTING = f'shared_locks = "{LUSTRE_NAME}"'
PROBE = "sotbus doctor --probe --peer"


@pytest.fixture
def folder(world: World) -> Folder:
    return Folder(world)


@pytest.fixture(autouse=True)
def _undeclared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_systems, "_declared", set())


def box_on(folder: Folder, mount: str, declares: str | None = None, machine: str | None = MACHINE) -> Box:
    folder.mount(mount)
    box = folder.world.box(machine=machine)
    box.declare_shared(declares)
    return box


@pytest.mark.parametrize("mount", [LUSTRE, GPFS, CEPHFS, NFS3_MOUNT, "wekafs default rw", "newfs default rw", OVERLAY])
def test_only_a_declaration_gives_two_boxes_one_lock_manager(folder: Folder, mount: str) -> None:
    assert gate.own_identity(folder.folder, box_on(folder, mount)) == f"none@{MACHINE}"
    for machine in (MACHINE, OTHER):
        manager = gate.writer_manager(folder.folder, box_on(folder, mount, name(mount), machine), NO_TOPOLOGY)
        assert (manager.identity, manager.fences_data) == (f"shared {name(mount)}", False)
    assert folder.path.read_text() == f"shared {name(mount)}\n{MACHINE}\n"


@pytest.mark.parametrize(
    ("mount", "reason"),
    [
        (LUSTRE_LOCAL, "with localflock"),
        (f"{LUSTRE_NAME} rw,noflock", "with noflock"),
        (f"{LUSTRE_NAME} rw,nolock,flock", "with nolock"),
        (f"{LUSTRE_NAME} rw,lazystatfs", "without flock"),
        ("nfs srv:/x rw,vers=3,nolock,local_lock=all", "with nolock"),
        ("nfs4 srv:/x rw,vers=4.2,local_lock=flock", "with local_lock=flock"),
        ("gfs2 /dev/sdb rw,localflocks", "with localflocks"),
        ("ocfs2 /dev/sdb rw,localflocks,,coherency=full", "with localflocks"),
        ("cifs //srv/x rw,vers=3.1.1,nobrl", "with nobrl"),
        ("afs #cell:home. rw,flock=local", "with flock=local"),
        (DISK, "is a local disk"),
    ],
)
def test_a_declaration_is_refused_where_locks_are_local(folder: Folder, mount: str, reason: str) -> None:
    box = box_on(folder, mount, name(mount))
    assert gate.own_identity(folder.folder, box) in (f"none@{MACHINE}", f"local {MACHINE}")
    check = locks.lock_manager(Place(folder.folder, box, plugins=str))
    assert check.status == CheckStatus.FAULT
    assert reason in check.text
    assert "remove the setting" in check.remedy


@pytest.mark.parametrize(
    ("text", "is_global"),
    [("tuneUseGlobalFileLocks   = true\n", True), ("tuneUseGlobalFileLocks = false\n", False), ("# none\n", False)],
)
def test_beegfs_needs_global_locks_in_its_config(folder: Folder, tmp_path: Path, text: str, is_global: bool) -> None:
    (tmp_path / "client.conf").write_text(text)
    box = box_on(folder, f"beegfs beegfs_nodev rw,cfgFile={tmp_path}/client.conf", "beegfs beegfs_nodev")
    assert (gate.own_identity(folder.folder, box) == "shared beegfs beegfs_nodev") is is_global


def test_a_declaration_holds_only_for_the_mount_that_it_names(folder: Folder) -> None:
    box = box_on(folder, CEPHFS, LUSTRE_NAME)
    assert gate.own_identity(folder.folder, box) == f"none@{MACHINE}"
    assert f"is on {name(CEPHFS)}" in str(declared.refusal(folder.folder.inboxes, box))


def test_the_specifications_lock_manager_wins_over_a_declaration(folder: Folder) -> None:
    assert gate.own_identity(folder.folder, box_on(folder, NFS4_MOUNT, name(NFS4_MOUNT))) == NFS


@pytest.mark.parametrize(("mount", "waits"), [(GPFS, True), (LUSTRE, False)])
def test_on_gpfs_the_lock_is_also_an_fcntl_lock(folder: Folder, mount: str, waits: bool, monkeypatch) -> None:
    monkeypatch.delattr(fcntl, "F_OFD_SETLK", raising=False)  # as in some of conda's Pythons
    manager = gate.writer_manager(folder.folder, box_on(folder, mount, name(mount)), NO_TOPOLOGY)
    path = folder.folder.inbox_lock("a")

    def gets(exclusive: bool) -> bool:
        try:
            with manager.hold(path, exclusive, 0):
                return True
        except LockTimeoutError:
            return False

    with open(path, "w+b") as far:  # another node's flock is invisible on GPFS, and its fcntl lock is not
        fcntl.lockf(far, fcntl.LOCK_SH)
        assert gets(exclusive=True) is not waits
    with open(path, "w+b") as far:
        fcntl.lockf(far, fcntl.LOCK_SH)
        assert gets(exclusive=False)
    with open(path, "w+b") as far:
        fcntl.lockf(far, fcntl.LOCK_EX | fcntl.LOCK_NB)  # every hold above has ended
        assert gets(exclusive=False) is not waits


@pytest.mark.parametrize("mount", [LUSTRE, GPFS, "wekafs default rw", "newfs default rw", OVERLAY])
def test_a_declared_mount_counts_as_shared_everywhere(folder: Folder, mount: str) -> None:
    box = box_on(folder, mount, name(mount))
    kind = file_systems.of_mount(box.mount_of(folder.folder.root))
    assert (kind.one_machine, kind.coherent, kind.own_disk) == (False, False, False)
    assert network_mount(folder.folder.root, box.mountinfo()) is not None
    assert own_lock(folder.folder, box) is None


def test_only_the_records_writer_moves_the_folder_to_declared_locks(folder: Folder) -> None:
    gate.establish(folder.folder, box_on(folder, LUSTRE), replace=True)
    assert SETTING in folder.refusal(box_on(folder, LUSTRE, LUSTRE_NAME, OTHER))
    assert (
        gate.establish(folder.folder, box_on(folder, LUSTRE, LUSTRE_NAME), replace=True) == gate.RecordOutcome.REPLACED
    )
    assert (
        gate.establish(folder.folder, box_on(folder, LUSTRE, LUSTRE_NAME, OTHER), replace=True)
        == gate.RecordOutcome.CURRENT
    )


@pytest.mark.parametrize(
    ("mount", "declares", "cause"), [(LUSTRE, None, SETTING), (LUSTRE_LOCAL, LUSTRE_NAME, "localflock")]
)
def test_a_start_without_shared_locks_does_not_take_the_folder_from_the_others(
    folder: Folder, mount: str, declares: str | None, cause: str
) -> None:
    folder.path.write_text(f"{SHARED}\n{MACHINE}\n")
    assert cause in folder.refusal(box_on(folder, mount, declares))


def test_the_writer_renews_a_declared_record_after_the_folder_has_moved(folder: Folder) -> None:
    folder.path.write_text(f"{SHARED}\n{MACHINE}\n")
    assert gate.establish(folder.folder, box_on(folder, NFS4_MOUNT), replace=True) == gate.RecordOutcome.REPLACED


def advice(folder: Folder, box: Box, recorded: str, topology: Topology = NO_TOPOLOGY) -> list[str]:
    """Return what ``send``, ``init`` or a node, and ``doctor`` say under another machine's record."""
    folder.path.write_text(f"{recorded}\n{OTHER}\n")
    with pytest.raises(FilingFailed) as send:
        gate.writer_manager(folder.folder, box, topology)
    with pytest.raises(FilingFailed) as init:
        gate.establish(folder.folder, box, replace=True, topology=topology)
    check = locks.record_manager if box.machine_id else locks.lock_manager
    doctor = check(Place(folder.folder, box, plugins=str, topology=topology))
    return [send.value.hint, f"{init.value} {init.value.hint}", doctor.remedy]


@pytest.mark.parametrize(
    ("mount", "declares", "recorded", "remedy"),
    [
        (LUSTRE, None, f"none@{OTHER}", PROBE),
        (OVERLAY, None, f"none@{OTHER}", PROBE),
        (LUSTRE_LOCAL, None, f"none@{OTHER}", "is mounted with localflock"),
        (LUSTRE_LOCAL, LUSTRE_NAME, f"none@{OTHER}", "shared_locks is refused"),
        (LUSTRE, LUSTRE_NAME, f"none@{OTHER}", f"on that machine: set {SETTING}"),
        (LUSTRE, None, SHARED, f"set {SETTING} under [comm] here"),
        (LUSTRE_LOCAL, LUSTRE_NAME, SHARED, "with flock"),
        (NFS4_MOUNT, LUSTRE_NAME, SHARED, f"mount {LUSTRE_NAME} here"),
        (NFS4_MOUNT, None, f"local {OTHER}", "sotbus link"),
        (NFS3_MOUNT, None, f"local {OTHER}", "sotbus link"),
        (NFS4_MOUNT, None, f"none@{OTHER}", "mount the folder there as here"),
        (NFS4_MOUNT, None, "nfs4 filer:/export", "mount filer:/export here"),
        (CEPHFS, None, "ceph home", "same plugins"),
    ],
)
def test_a_box_that_does_not_claim_the_folder_is_not_told_to_delete_the_record(
    folder: Folder, mount: str, declares: str | None, recorded: str, remedy: str
) -> None:
    for text in advice(folder, box_on(folder, mount, declares), recorded):
        assert remedy in text
        assert folder.path.name not in text


@pytest.mark.parametrize("machine", [MACHINE, None])
@pytest.mark.parametrize("topology", [NO_TOPOLOGY, Topology("vm")])
@pytest.mark.parametrize(("first", "root"), [(CONTAINER, "/home/ann/.sot-comm"), (CONTAINER, "/"), (EXT4, "/ann")])
def test_a_container_is_told_to_use_its_hosts_machine_id(
    folder: Folder, first: str, root: str, topology: Topology, machine: str | None
) -> None:
    folder.world.mountinfo.write_text(mountinfo(folder.world.home, DISK, first, root))
    for text in advice(folder, folder.world.box(machine=machine), f"local {OTHER}", topology):
        assert "/etc/machine-id into it" in text
        assert folder.path.name not in text


@pytest.mark.parametrize(
    ("mount", "root", "topology"),
    [
        (DISK, "/", NO_TOPOLOGY),
        ("btrfs /dev/vda3 rw,subvolid=257,subvol=/@home", "/@home", NO_TOPOLOGY),
        (LUSTRE, "/", Topology("vm")),
        (LUSTRE, "/", Topology("far", own_folder=True)),
    ],
)
def test_a_second_claim_is_told_to_delete_the_record(folder: Folder, mount: str, root: str, topology: Topology) -> None:
    folder.world.mountinfo.write_text(mountinfo(folder.world.home, mount, root=root))
    for text in advice(folder, folder.world.box(), f"none@{OTHER}", topology):
        assert os.fspath(folder.path) in text


@pytest.mark.parametrize(
    ("declares", "recorded", "remedy"),
    [(None, f"none@{OTHER}", PROBE), (LUSTRE_NAME, f"none@{OTHER}", f"on far: set {SETTING}"), (None, SHARED, SETTING)],
)
def test_a_guest_is_told_how_to_share_the_hubs_locks(
    folder: Folder, declares: str | None, recorded: str, remedy: str
) -> None:
    folder.path.write_text(f"{recorded}\n{OTHER}\n")
    with pytest.raises(FilingFailed) as caught:
        gate.writer_manager(folder.folder, box_on(folder, LUSTRE, declares), Topology("far"))
    assert remedy in caught.value.hint
