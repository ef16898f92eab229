"""Commands, hooks, the node and a sot-comm client on a cluster file system, and in a container. The mounts are told."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest
from support.comm.cluster_mounts import CONTAINER, LUSTRE, LUSTRE_LOCAL, LUSTRE_NAME, mountinfo
from support.node_world import NodeWorld
from support.paths import SUPPORT
from support.tools import require_tool
from support.world import MACHINE, OTHER

SECOND = {"SOT_SELF_HOST": "login2", "SOT_COMM_TEST_HOST": "login2", "TEST_MACHINE_ID": OTHER}


def declare(world: NodeWorld, host: str) -> None:
    (world.config / "sotbus").mkdir(parents=True, exist_ok=True)
    (world.config / "sotbus" / f"{host}.toml").write_text(f'[comm]\nshared_locks = "{LUSTRE_NAME}"\n')


@pytest.fixture
def lustre(nodes: NodeWorld) -> NodeWorld:
    """A folder on Lustre that the host ``vm`` has declared and joined as ``a``."""
    nodes.mountinfo.write_text(mountinfo(nodes.home, LUSTRE))
    declare(nodes, "vm")
    assert nodes.sotbus("a", "join", "--name", "a").returncode == 0
    assert Path(nodes.folder.manager_record).read_text() == f"shared {LUSTRE_NAME}\n{MACHINE}\n"
    return nodes


@pytest.mark.quick
@pytest.mark.never_rerun
def test_a_second_host_sends_once_it_declares_the_mount(lustre: NodeWorld) -> None:
    lustre.sotbus("b", "join", "--name", "b", env=SECOND)
    refused = lustre.sotbus("b", "send", "@a", "early", env=SECOND)
    assert refused.returncode == 1
    assert f'shared_locks = "{LUSTRE_NAME}"' in refused.stderr
    declare(lustre, "login2")
    assert lustre.sotbus("b", "send", "@a", "hello", env=SECOND).returncode == 0
    assert [line["msg"] for line in lustre.lines("a")] == ["hello"]
    turn_end = json.dumps({"session_id": "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90", "cwd": str(lustre.project("a"))})
    held = lustre.sotbus("a", "hook", "turn-end", "--harness", "claude", stdin=turn_end.encode())
    assert "New sot-comm mail for @a" in held.stdout


@pytest.mark.never_rerun
def test_the_first_hook_of_a_folder_records_the_declared_locks(nodes: NodeWorld) -> None:
    nodes.mountinfo.write_text(mountinfo(nodes.home, LUSTRE))
    declare(nodes, "vm")
    start = json.dumps({"session_id": "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90", "cwd": str(nodes.project("a"))})
    nodes.sotbus("a", "hook", "start", "--harness", "claude", stdin=start.encode())
    assert Path(nodes.folder.manager_record).read_text() == f"shared {LUSTRE_NAME}\n{MACHINE}\n"


@pytest.mark.never_rerun
def test_the_node_files_under_the_declared_locks_and_stops_after_a_remount(lustre: NodeWorld) -> None:
    lustre.sotbus("b", "join", "--name", "b")
    lustre.serve()
    assert lustre.sotbus("b", "send", "--id", "one", "@a", "by the node").returncode == 0
    lustre.mountinfo.write_text(mountinfo(lustre.home, LUSTRE_LOCAL))
    assert lustre.sotbus("b", "recipients").returncode == 0  # renews the node's snapshot, which a send may reuse
    for words in (["send", "@a", "lost"], ["init"]):
        refused = lustre.sotbus("b", *words)
        assert refused.returncode == 1
        assert "is mounted with localflock" in refused.stderr
    assert [line["msg"] for line in lustre.lines("a")] == ["by the node"]


@pytest.mark.never_rerun
def test_a_sot_comm_client_does_not_append_beside_declared_locks(lustre: NodeWorld) -> None:
    require_tool("jq", "jq")
    lustre.sotbus("b", "join", "--name", "b")
    facts = {"FOREIGN_CHECK_RECORD": "1", "FOREIGN_MACHINE_ID": MACHINE, "FOREIGN_MOUNTINFO": str(lustre.mountinfo)}
    done = subprocess.run(
        ["bash", str(SUPPORT / "foreign_comm.sh"), "send", "b", "a", "x"],
        env=lustre.environ(facts),
        capture_output=True,
        text=True,
        check=False,
    )
    assert "cannot take the inbox lock itself" in done.stdout + done.stderr
    assert lustre.lines("a") == []


@pytest.mark.parametrize("machine", ["", OTHER])
def test_a_container_without_its_hosts_machine_id_sends_through_the_node(nodes: NodeWorld, machine: str) -> None:
    nodes.sotbus("a", "join", "--name", "a")
    mounts = nodes.base / "container-mountinfo"
    mounts.write_text(mountinfo(nodes.home, "ext4 /dev/vda2 rw", CONTAINER, str(nodes.home)))
    inside = SECOND | {"TEST_MACHINE_ID": machine, "TEST_MOUNTINFO": str(mounts)}
    assert nodes.sotbus("c", "join", "--name", "c", env=inside).returncode == 0
    refused = nodes.sotbus("c", "send", "@a", "early", env=inside)
    assert refused.returncode == 1
    assert "/etc/machine-id" in refused.stderr
    nodes.serve()
    assert nodes.sotbus("c", "send", "@a", "out", env=inside).returncode == 0
    assert [line["msg"] for line in nodes.lines("a")] == ["out"]
    nodes.sotbus("a", "send", "@c", "back")
    assert "back" in nodes.sotbus("c", "poll", env=inside).stdout
