"""``inbox-lock-manager``: who writes it, who keeps it, and who may append under it."""

from __future__ import annotations

import errno
import os
import re

import pytest
from support.comm.manager_record import Folder, foreign
from support.system import refuse, syncs_and_links
from support.world import LOCAL, MACHINE, NFS, NFS3_MOUNT, NFS4_MOUNT, OTHER, World

from sotbus.errors import FilingFailed
from sotbus.folder.lock import gate
from sotbus.folder.lock.gate import (
    ReaderGate,
    RecordOutcome,
    determine_role,
    establish,
    refusal,
    writer_manager,
)
from sotbus.folder.lock.manager_record import ManagerRecord, allows, reads_under_lock
from sotbus.folder.settings import NO_TOPOLOGY, Topology
from sotbus.machine.box import Box
from sotbus.wire.kinds import Role

pytestmark = [
    pytest.mark.never_rerun,
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]
HERE_NONE = f"none@{MACHINE}"
CANNOT = "this box cannot take the inbox lock itself, and no daemon is reachable to file it"


@pytest.fixture
def folder(world: World) -> Folder:
    return Folder(world)


# ---- the hub's rule


@pytest.mark.spec("S61", "S62", "S66")
@pytest.mark.parametrize(
    ("mount", "manager"),
    [
        ("ext4 /dev/vdb rw", LOCAL),
        ("nfs4 filer.example:/export rw,vers=4.2,local_lock=none", NFS),
        ("nfs4 filer.example:/export rw,vers=4.2,local_lock=all", f"none@{MACHINE}"),
        ("nfs filer.example:/export rw,vers=3,local_lock=none", f"none@{MACHINE}"),
        ("fuse.sshfs u@far:/ rw", f"none@{MACHINE}"),
        ("overlay overlay rw", f"none@{MACHINE}"),
        ("tmpfs tmpfs rw", f"none@{MACHINE}"),
    ],
)
def test_a_hub_records_its_manager_and_its_machine(mount: str, manager: str, folder: Folder) -> None:
    folder.mount(mount)
    assert establish(folder.folder, folder.world.box(), replace=True) == RecordOutcome.CREATED
    assert folder.path.read_text() == f"{manager}\n{MACHINE}\n"
    assert folder.path.stat().st_mode & 0o777 == 0o600
    assert folder.leaves() == {"inbox-lock-manager"}
    assert writer_manager(folder.folder, folder.world.box(), Topology("vm")).identity == manager


@pytest.mark.spec("S6", "S66")
def test_a_record_is_synced_and_then_linked(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    log = syncs_and_links(monkeypatch)
    establish(folder.folder, folder.world.box(), replace=True)
    temp = log[0].removeprefix("fsync ")
    assert re.fullmatch(rf"\.inbox-lock-manager\.{MACHINE}\.{os.getpid()}\.\d+", temp)
    assert log == [f"fsync {temp}", f"link {temp}"]


@pytest.mark.spec("S66")
@pytest.mark.parametrize("replace", [True, False])
@pytest.mark.parametrize("rest", [f"\n{MACHINE}\n", f"\n{OTHER}\n", "\n", "", "\n\nmore\n"])
def test_a_record_that_names_this_manager_is_kept_whoever_wrote_it(rest: str, replace: bool, folder: Folder) -> None:
    folder.path.write_text(LOCAL + rest)
    before = folder.facts()
    assert establish(folder.folder, folder.world.box(), replace=replace) == RecordOutcome.CURRENT
    assert folder.facts() == before


@pytest.mark.spec("S66")
def test_a_hub_replaces_what_its_own_machine_wrote_before_a_remount(folder: Folder) -> None:
    folder.path.write_text(f"{NFS}\n{MACHINE}\n")
    before = folder.path.stat().st_ino
    assert establish(folder.folder, folder.world.box(), replace=True) == RecordOutcome.REPLACED
    assert folder.path.read_text() == f"{LOCAL}\n{MACHINE}\n"
    assert folder.path.stat().st_ino != before
    assert folder.leaves() == {"inbox-lock-manager"}


@pytest.mark.spec("S66")
@pytest.mark.parametrize(
    ("writer", "said"),
    [
        (f"\n{OTHER}\n", f"machine {OTHER}"),
        ("\n\n", "an unknown machine"),
        ("\n", "an unknown machine"),
        ("", "an unknown machine"),
    ],
)
@pytest.mark.parametrize("manager", ["", f"local {OTHER}", NFS, LOCAL + " ", LOCAL + "\r", LOCAL.upper(), "none"])
def test_another_machines_record_is_refused_with_the_recovery(
    manager: str, writer: str, said: str, folder: Folder
) -> None:
    folder.path.write_bytes((manager + writer).encode())
    assert folder.refusal(folder.world.box()) == foreign(folder, manager, said, LOCAL)


@pytest.mark.spec("S63", "S66")
@pytest.mark.parametrize("record", [None, f"none\n{MACHINE}\n", "none\n\n", f"{LOCAL}\n{MACHINE}\n"])
@pytest.mark.parametrize("machine", [None, ""])
def test_a_machine_without_an_id_writes_no_record_and_never_appends(
    machine: str | None, record: str | None, folder: Folder
) -> None:
    if record is not None:
        folder.path.write_text(record)
    box = folder.world.box(machine=machine)
    assert folder.refusal(box) == (
        f"this hub has no machine id, so it cannot own the inbox lock record at {folder.path}: "
        "give this machine a machine id (/etc/machine-id on Linux), then restart the daemon"
    )
    assert folder.path.exists() is (record is not None)
    with pytest.raises(FilingFailed):
        writer_manager(folder.folder, box, NO_TOPOLOGY)
    assert folder.path.exists() is (record is not None)


def test_nothing_is_recorded_if_the_mounts_are_unknown(folder: Folder) -> None:
    folder.world.mountinfo.unlink()
    assert folder.refusal(folder.world.box()) == (
        f"the mount of {folder.folder.inboxes} is unknown, so its inbox lock is unknown"
    )
    assert not folder.path.exists()


@pytest.mark.spec("S66")
def test_a_folder_in_the_records_place_is_refused(folder: Folder) -> None:
    folder.path.mkdir()
    assert folder.refusal(folder.world.box()) == (
        f"the inbox lock record at {folder.path} cannot be used: it is a folder, not a regular file"
    )
    assert folder.path.is_dir()


def test_a_dangling_link_in_the_records_place_is_not_written_through(folder: Folder) -> None:
    folder.path.symlink_to("nowhere")
    with pytest.raises(FilingFailed, match="it is a symbolic link"):
        establish(folder.folder, folder.world.box(), replace=True)
    assert folder.path.is_symlink()
    assert folder.leaves() == {"inbox-lock-manager"}


@pytest.mark.parametrize(("call", "number"), [("fsync", errno.EIO), ("link", errno.EPERM)])
def test_a_record_that_cannot_be_made_leaves_nothing(
    call: str, number: int, folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, call, refuse(number))
    assert folder.refusal(folder.world.box()) == (
        f"the inbox lock record at {folder.path} cannot be used: {os.strerror(number)}"
    )
    assert folder.leaves() == set()


def test_a_record_that_cannot_be_replaced_leaves_no_temp_file(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    folder.path.write_text(f"{NFS}\n{MACHINE}\n")
    monkeypatch.setattr(os, "rename", refuse(errno.EIO))
    folder.refusal(folder.world.box())


@pytest.mark.spec("S66")
@pytest.mark.parametrize("machine", [MACHINE, OTHER])
def test_a_record_created_just_before_the_link_is_validated(
    machine: str, folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = os.link

    def link(source: str, target: str) -> None:
        folder.path.write_text(f"local {machine}\n{machine}\n")
        real(source, target)

    monkeypatch.setattr(os, "link", link)
    if machine == MACHINE:
        assert establish(folder.folder, folder.world.box(), replace=True) == RecordOutcome.CURRENT
    else:
        with pytest.raises(FilingFailed) as caught:
            establish(folder.folder, folder.world.box(), replace=True)
        assert str(caught.value) == foreign(folder, f"local {OTHER}", f"machine {OTHER}", LOCAL)
    assert folder.path.read_text() == f"local {machine}\n{machine}\n"
    assert folder.leaves() == {"inbox-lock-manager"}


# ---- who may append


@pytest.mark.spec("S61", "S66")
def test_a_command_on_a_fresh_folder_stands_in_for_the_hub(folder: Folder) -> None:
    assert writer_manager(folder.folder, folder.world.box(), NO_TOPOLOGY).identity == LOCAL
    assert folder.path.read_text() == f"{LOCAL}\n{MACHINE}\n"


@pytest.mark.spec("S63", "S66")
def test_the_second_box_of_one_folder_is_refused_with_the_recovery(folder: Folder) -> None:
    writer_manager(folder.folder, folder.world.box(), NO_TOPOLOGY)
    with pytest.raises(FilingFailed) as caught:
        writer_manager(folder.folder, folder.world.box("far", OTHER), NO_TOPOLOGY)
    assert str(caught.value) == CANNOT
    recovery = foreign(folder, LOCAL, f"machine {MACHINE}", f"local {OTHER}")
    assert caught.value.hint.startswith(f"{recovery}. Here, the folder is on the disk of far, so far has a new machine")
    assert folder.path.read_text() == f"{LOCAL}\n{MACHINE}\n"


def test_a_file_server_is_told_to_keep_the_record_of_its_clients(folder: Folder) -> None:
    folder.path.write_text(f"{NFS}\n{OTHER}\n")
    with pytest.raises(FilingFailed) as caught:
        writer_manager(folder.folder, folder.world.box(), NO_TOPOLOGY)
    advice, _, recovery = caught.value.hint.partition(". Otherwise: ")
    assert "is their file server and must keep the record" in advice
    assert recovery == foreign(folder, NFS, f"machine {OTHER}", LOCAL)


@pytest.mark.spec("S63", "S66")
def test_a_stand_in_does_not_replace_its_machines_record_after_a_remount(folder: Folder) -> None:
    writer_manager(folder.folder, folder.world.box(), NO_TOPOLOGY)
    folder.mount("nfs4 filer.example:/export rw,vers=4.2,local_lock=none")
    with pytest.raises(FilingFailed) as caught:
        writer_manager(folder.folder, folder.world.box(), NO_TOPOLOGY)
    assert str(caught.value) == CANNOT
    assert caught.value.hint == (
        f"this hub's inbox lock is now {NFS} but its record says {LOCAL}: restart this daemon to re-record it after "
        "the remount; or run 'sotbus init'"
    )


def test_a_config_without_the_mounts_plugin_is_not_taken_for_a_remount(folder: Folder) -> None:
    box = folder.world.box()
    writer_manager(folder.folder, box, NO_TOPOLOGY)
    box.lock_managers = ()
    with pytest.raises(FilingFailed) as caught:
        writer_manager(folder.folder, box, NO_TOPOLOGY)
    assert "add 'filesystem'" in caught.value.hint
    assert "remount" not in caught.value.hint


@pytest.mark.spec("S73")
def test_reads_take_the_lock_only_on_a_box_that_may_append(folder: Folder) -> None:
    box = folder.world.box()
    assert reads_under_lock(folder.folder, folder.world.box(machine=None)) is None
    establish(folder.folder, box, replace=True)
    manager = reads_under_lock(folder.folder, box)
    assert manager is not None
    assert manager.identity == LOCAL
    assert reads_under_lock(folder.folder, folder.world.box(machine=OTHER)) is None
    assert reads_under_lock(folder.folder, folder.world.box(machine=None)) is None
    folder.path.unlink()
    folder.path.mkdir()
    with pytest.raises(OSError, match="not a regular file"):
        reads_under_lock(folder.folder, box)


# ---- a box in a topology


def hint(folder: Folder, topology: Topology, *, box: Box | None = None) -> str:
    """Why a command may not append, which changes nothing; the answer itself is sot-comm's words."""
    before = folder.facts()
    with pytest.raises(FilingFailed) as caught:
        writer_manager(folder.folder, box or folder.world.box(), topology)
    assert str(caught.value) == CANNOT
    assert (folder.facts(), folder.leaves() - {folder.path.name}) == (before, set())
    return caught.value.hint


@pytest.mark.parametrize("record", [None, f"{NFS}\n{OTHER}\n", f"local {MACHINE}\n{MACHINE}\n", "", "none\n\n"])
@pytest.mark.parametrize("machine", [MACHINE, None])
@pytest.mark.parametrize("mount", [NFS4_MOUNT, NFS3_MOUNT, "overlay overlay rw"])
@pytest.mark.parametrize("replace", [True, False])
@pytest.mark.parametrize("topology", [Topology("far"), Topology(relayed=True)])
def test_a_guest_never_writes_the_record(
    topology: Topology, replace: bool, mount: str, machine: str | None, record: str | None, folder: Folder
) -> None:
    folder.mount(mount)
    if record is not None:
        folder.path.write_text(record)
    before = folder.facts()
    box = folder.world.box(machine=machine)
    assert establish(folder.folder, box, replace=replace, topology=topology) == RecordOutcome.LEFT
    if record is None or not (record.startswith(NFS) and mount == NFS4_MOUNT):
        hint(folder, topology, box=box)
    assert folder.facts() == before
    assert folder.leaves() <= {folder.path.name}


@pytest.mark.spec("S65", "S66")
@pytest.mark.parametrize("topology", [Topology("VM"), Topology("far", own_folder=True)])
@pytest.mark.parametrize(
    ("mount", "manager"), [(NFS4_MOUNT, NFS), (NFS3_MOUNT, HERE_NONE), ("ext4 /dev/vdb rw", LOCAL)]
)
def test_a_hub_by_topology_makes_renews_and_uses_the_record_on_any_mount(
    mount: str, manager: str, topology: Topology, folder: Folder
) -> None:
    folder.mount(mount)
    box = folder.world.box()
    assert establish(folder.folder, box, replace=True, topology=topology) == RecordOutcome.CREATED
    assert establish(folder.folder, box, replace=True, topology=topology) == RecordOutcome.CURRENT
    assert writer_manager(folder.folder, box, topology).identity == manager
    folder.path.write_text(f"nfs4 before:/\n{MACHINE}\n")
    assert establish(folder.folder, box, replace=True, topology=topology) == RecordOutcome.REPLACED
    assert folder.path.read_text() == f"{manager}\n{MACHINE}\n"


@pytest.mark.spec("S66")
def test_a_box_that_owns_its_folder_on_nfs_is_refused_under_another_machines_record(folder: Folder) -> None:
    folder.mount(NFS3_MOUNT)
    folder.path.write_text(f"{NFS}\n{OTHER}\n")
    box, topology = folder.world.box(), Topology("far", own_folder=True)
    said = foreign(folder, NFS, f"machine {OTHER}", HERE_NONE)
    with pytest.raises(FilingFailed) as caught:
        establish(folder.folder, box, replace=True, topology=topology)
    assert str(caught.value) == said
    assert hint(folder, topology) == said


@pytest.mark.spec("S63")
def test_a_guest_whose_manager_the_record_names_appends_itself(folder: Folder) -> None:
    folder.mount(NFS4_MOUNT)
    folder.path.write_text(f"{NFS}\n{OTHER}\n")
    assert writer_manager(folder.folder, folder.world.box(), Topology("far")).identity == NFS
    assert writer_manager(folder.folder, folder.world.box(machine=None), Topology("far")).identity == NFS


@pytest.mark.spec("S63")
@pytest.mark.parametrize(
    ("topology", "who"),
    [
        (Topology("vm"), "this box is the folder's hub"),
        (Topology("far"), "this box is the hub of its own folder, and a linked box of far"),
        (
            Topology(relayed=True),
            "this box is the hub of its own folder, and a linked box of the hub at $SOT_RELAY_ENDPOINT",
        ),
    ],
)
def test_a_command_in_a_topology_creates_no_record_and_says_how_to_create_it(
    topology: Topology, who: str, folder: Folder
) -> None:
    assert hint(folder, topology) == (
        f"no inbox lock record at {folder.path}, and {who}; run 'sotbus init' (or start its node)"
    )
    assert folder.leaves() == set()


@pytest.mark.spec("S63")
def test_a_guest_without_a_record_is_told_what_the_hub_has_to_run(folder: Folder) -> None:
    folder.mount(NFS4_MOUNT)
    assert hint(folder, Topology("far")) == (
        f"this box is a guest of far, and there is no inbox lock record at {folder.path}; on far: run 'sotbus init' "
        "(or start its node)"
    )


@pytest.mark.spec("S63")
@pytest.mark.parametrize(
    ("record", "remedy"),
    [
        (NFS, "mount filer.example:/export here as far does (NFS v4 with local_lock=none), or send from far"),
        (
            f"none@{OTHER}",
            "on far: mount the folder as NFS v4 with local_lock=none on far and here; then run 'sotbus init' (or "
            "start its node); or send from far",
        ),
        (
            f"local {OTHER}",
            "send from far if the folder is on its local disk; otherwise run 'sotbus doctor' there",
        ),
        ("ceph mon:/", "mount the folder here as far does, with the same plugins, or send from far"),
    ],
)
def test_a_guest_under_another_manager_is_told_both_and_what_to_do(record: str, remedy: str, folder: Folder) -> None:
    folder.mount(NFS3_MOUNT)
    folder.path.write_text(f"{record}\n{OTHER}\n")
    assert hint(folder, Topology("far")) == (
        f"this box is a guest of far, and the inbox lock record names {record} and this box's lock manager is "
        f"{HERE_NONE}; {remedy}"
    )


def test_a_guest_reports_a_record_that_names_no_manager(folder: Folder) -> None:
    folder.mount(NFS3_MOUNT)
    folder.path.touch()
    assert hint(folder, Topology("far")) == (
        "this box is a guest of far, and the inbox lock record names nothing and this box's lock manager is "
        f"{HERE_NONE}; on far: delete {folder.path}; then run 'sotbus init' (or start its node)"
    )


def test_a_box_with_an_unknown_mount_counts_as_a_guest_and_says_so(folder: Folder) -> None:
    folder.world.mountinfo.unlink()
    assert hint(folder, Topology("far")) == (
        f"this box counts as a guest of far, because the mount of {folder.folder.inboxes} is unknown"
    )


def test_a_remount_changes_the_role_at_the_next_filing(folder: Folder) -> None:
    box, topology = folder.world.box(), Topology("far")
    folder.mount(NFS3_MOUNT)
    assert determine_role(folder.folder, box, topology) == Role.GUEST
    assert hint(folder, topology).startswith("this box is a guest of far, and there is no inbox lock record")
    folder.mount("ext4 /dev/vdb rw")
    assert determine_role(folder.folder, box, topology) == Role.HUB
    assert "this box is the hub of its own folder" in hint(folder, topology)
    assert establish(folder.folder, box, replace=True, topology=topology) == RecordOutcome.CREATED
    assert writer_manager(folder.folder, box, topology).identity == LOCAL
    folder.mount(NFS4_MOUNT)
    assert determine_role(folder.folder, box, topology) == Role.GUEST
    assert "names local" in hint(folder, topology)
    assert establish(folder.folder, box, replace=True, topology=topology) == RecordOutcome.LEFT


# ---- the route of one filing


@pytest.mark.spec("S63", "S66")
@pytest.mark.parametrize(
    ("record", "own", "may"),
    [
        (NFS, NFS, True),
        (LOCAL, LOCAL, True),
        (HERE_NONE, HERE_NONE, True),
        ("none", "none", False),
        ("", "", False),
        (NFS, HERE_NONE, False),
        (NFS, None, False),
        (None, NFS, False),
    ],
)
def test_only_the_recorded_lock_manager_may_append(record, own, may):
    assert allows(None if record is None else ManagerRecord(record, OTHER), own) is may


@pytest.mark.spec("S66")
def test_each_refusal_of_a_filing_has_the_specified_words(folder: Folder) -> None:
    box = folder.world.box()
    theirs = ManagerRecord(NFS, OTHER)
    ours = ManagerRecord(NFS, MACHINE)
    assert refusal(folder.folder, box, LOCAL, theirs, Role.GUEST) == (
        "a forwarded frame reached a daemon that is not its folder's hub (vm)"
    )
    assert refusal(folder.folder, box, LOCAL, None) == (
        f"no inbox lock record at {folder.path}: restart this daemon to write it"
    )
    assert refusal(folder.folder, box, LOCAL, theirs) == foreign(folder, NFS, f"machine {OTHER}", LOCAL)
    assert refusal(folder.folder, box, LOCAL, ours) == (
        f"this hub's inbox lock is now {LOCAL} but its record says {NFS}: "
        "restart this daemon to re-record it after the remount"
    )
    assert refusal(folder.folder, box, LOCAL, ManagerRecord("redis db:6379", MACHINE)).endswith(
        ": add the plugin of that lock to the config or, if no box uses it any more, restart this daemon"
    )
    assert refusal(folder.folder, box, "none", None) == (
        f"this hub has no machine id, so it cannot own the inbox lock record at {folder.path}: "
        "give this machine a machine id (/etc/machine-id on Linux), then restart the daemon"
    )


def test_a_reader_keeps_a_local_disks_lock_manager_only_while_the_record_stands(folder, monkeypatch):
    asked = []
    monkeypatch.setattr(gate, "RECENT_S", 0)
    monkeypatch.setattr(gate, "reads_under_lock", lambda *given: asked.append(given) or reads_under_lock(*given))
    folder.path.write_text(f"{LOCAL}\n{MACHINE}\n")
    reader = ReaderGate(folder.folder, folder.world.box(), NO_TOPOLOGY)
    assert ([reader.reader_manager().identity for _ in range(3)], len(asked)) == ([LOCAL] * 3, 1)
    folder.path.write_text(f"{NFS}\n{OTHER}\n")
    assert reader.reader_manager() is None
    folder.mount(NFS4_MOUNT)
    assert ([reader.reader_manager().identity for _ in range(2)], len(asked)) == ([NFS] * 2, 4)
