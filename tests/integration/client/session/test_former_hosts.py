"""A change of host name: files under the old name are reported, and renamed on request."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from support.world import MACHINE, World, entries

from sotbus.client.session.former_hosts import former_hosts
from sotbus.comm import Box

NFS = "21 1 0:44 / / rw - nfs4 srv:/home rw,vers=4.2,local_lock=none\n"


def run(world: World, *words: str, host: str) -> subprocess.CompletedProcess[str]:
    """Run a command under a given host name, always as the same session."""
    return world.run(*words, cwd=world.project("proj"), env={"SOT_SELF_HOST": host, "SOT_WORKSPACE_ID": "ws-1"})


@pytest.fixture
def renamed(world: World) -> World:
    """A box with a session, a config, a key and peers, called ``old`` until now."""
    assert run(world, "join", "--name", "me", host="old").returncode == 0
    config = world.base / ".config" / "sotbus"
    config.mkdir(parents=True)
    for ending in (".toml", ".key", ".peers.toml", ".links.json"):
        (config / f"old{ending}").write_text("# of this box\n")
    return world


@pytest.mark.quick
def test_a_renamed_machine_keeps_its_session_config_and_key(renamed: World) -> None:
    config = renamed.base / ".config" / "sotbus"
    assert run(renamed, "whoami", host="new").returncode == 1
    done = run(renamed, "init", "--rename", "old", host="new")
    assert done.returncode == 0, done
    assert done.stdout.count("renamed  ") == 5
    assert {"new.toml", "new.key", "new.peers.toml"} <= set(os.listdir(config))
    assert not [name for name in (*os.listdir(config), *os.listdir(renamed.home / "self")) if name.startswith("old")]
    assert (entries(renamed)["me"]["host"], entries(renamed)["me"]["slot"]) == ("new", "new__ws-1.txt")
    assert "me" in run(renamed, "whoami", host="new").stdout
    again = run(renamed, "init", "--rename", "old", host="new")
    assert (again.returncode, "nothing was moved" in again.stderr) == (1, True)


def test_a_rename_that_failed_is_finished_by_the_next_one(renamed: World) -> None:
    temp = renamed.home / "registry.json.tmp"
    temp.mkdir()
    assert run(renamed, "init", "--rename", "old", host="new").returncode == 1
    temp.rmdir()
    done = run(renamed, "init", "--rename", "old", host="new")
    assert done.returncode == 0, done
    assert (entries(renamed)["me"]["host"], entries(renamed)["me"]["slot"]) == ("new", "new__ws-1.txt")


def test_a_session_that_has_joined_again_keeps_its_new_handle_alone(renamed: World) -> None:
    assert run(renamed, "join", "--name", "newer", host="new").returncode == 0
    assert run(renamed, "init", "--rename", "old", host="new").returncode == 0
    assert "newer" in run(renamed, "whoami", host="new").stdout
    assert entries(renamed)["newer"]["slot"] == "new__ws-1.txt"
    assert not {"slot", "pid"} & set(entries(renamed)["me"])


def test_doctor_and_serve_check_report_the_old_host_name(renamed: World) -> None:
    for words in (["doctor"], ["serve", "--check"]):
        done = run(renamed, *words, host="new")
        assert "sotbus init --rename old" in done.stdout + done.stderr, done


def test_existing_files_under_the_new_host_name_are_kept(renamed: World) -> None:
    config = renamed.base / ".config" / "sotbus"
    (config / "new.toml").write_text("# newer\n")
    assert run(renamed, "init", "--rename", "old", host="new").returncode == 0
    assert (config / "new.toml").read_text() == "# newer\n"
    assert (config / "old.toml").read_text() == "# of this box\n"


def test_on_a_shared_mount_only_a_stamp_of_this_machine_counts(renamed: World) -> None:
    renamed.mountinfo.write_text(NFS)
    box, folder = renamed.box("new"), str(renamed.base / ".config" / "sotbus")
    assert former_hosts(renamed.folder, box, folder, entries(renamed)) == []
    state = Path(renamed.folder.state)
    state.mkdir(exist_ok=True)
    (state / f"box.far.{'f' * 32}").write_text(f"{box.boot_id}\n")
    stamp = state / f"box.old.{MACHINE}"
    stamp.write_text(f"{box.boot_id}\n")
    assert former_hosts(renamed.folder, box, folder, entries(renamed)) == ["old"]
    stamp.write_text("a-clone-that-runs\n")
    assert former_hosts(renamed.folder, box, folder, {}) == []
    os.utime(stamp, (1, 1))
    assert former_hosts(renamed.folder, box, folder, {}) == ["old"]
    assert former_hosts(renamed.folder, box, folder, entries(renamed)) == []


def test_a_container_that_mounts_the_folder_is_not_a_former_host(renamed: World) -> None:
    box, folder = renamed.box("new"), renamed.base / ".config" / "sotbus"
    agents = entries(renamed)
    assert former_hosts(renamed.folder, box, str(folder), agents) == ["old"]
    agents["me"]["pidns"] = "1"
    assert former_hosts(renamed.folder, box, str(folder), agents) == []
    (folder / "old.key").unlink()
    agents["me"]["last_seen"] = "2026-01-01T00:00:00Z"
    assert former_hosts(renamed.folder, box, str(folder), agents) == []


def test_a_config_that_names_another_comm_folder_is_found_by_the_machines_id(world: World) -> None:
    config = world.base / ".config" / "sotbus"
    assert run(world, "init", host="old").returncode == 0
    (config / "far.toml").write_text("# synced from another machine\n")
    (config / "config.toml").write_text(f"# {Box.here({}).machine_id}\n")
    done = run(world, "poll", host="new")
    assert "its former name old" in done.stderr
    assert run(world, "init", "--rename", "far", host="new").returncode == 1
    assert run(world, "init", "--rename", "old", host="new").returncode == 0
    assert not (config / "old.toml").exists()
    assert "former name" not in run(world, "poll", host="new").stderr


def test_the_not_joined_error_mentions_the_old_host_name(renamed: World) -> None:
    done = run(renamed, "poll", host="new")
    assert "this machine has files under its former name old; run 'sotbus init --rename old'" in done.stderr


def client_files(world: World, *hosts: str) -> Path:
    """The config folder of a home on this machine's disk, with the keys of hosts that mount it."""
    config = world.base / ".config" / "sotbus"
    config.mkdir(parents=True, exist_ok=True)
    world.folder.ensure()
    Path(world.folder.state).mkdir(exist_ok=True)
    for host in hosts:
        for ending in (".toml", ".key"):
            (config / f"{host}{ending}").write_text("# of a workstation\n")
    return config


LOCAL = f"local {MACHINE}\n{MACHINE}\n"

SIGNS_OF_SHARING = {
    "no record": {},
    "a client's record": {"inbox-lock-manager": f"nfs4 fs:/home\n{'f' * 32}\n"},
    "a client's node": {"inbox-lock-manager": LOCAL, "state/node.ws3": ""},
    "a client's stamp": {"inbox-lock-manager": LOCAL, f"state/box.ws1.{'f' * 32}": "boot\n"},
    "a second key": {"inbox-lock-manager": LOCAL, "ws1.key": ""},
    "the server's config": {"inbox-lock-manager": LOCAL, "fs.toml": ""},
    "a guest": {"inbox-lock-manager": LOCAL, "fs.peers.toml": '[peers."ann.ws1"]\nrole = "guest"\n'},
    "a link, and a copied config": {"fs.peers.toml": '[peers."ann.ws3"]\n', "ws3.toml": f"# {MACHINE}\n"},
}


@pytest.mark.parametrize("sign", SIGNS_OF_SHARING)
def test_a_file_servers_client_is_no_former_name(world: World, sign: str) -> None:
    config = client_files(world, "ws3")
    for name, text in SIGNS_OF_SHARING[sign].items():
        (config / name if name.endswith((".toml", ".key")) else world.home / name).write_text(text)
    assert former_hosts(world.folder, world.box("fs"), str(config), {}) == []


def test_a_file_server_does_not_take_the_files_of_a_client_with_a_session(renamed: World) -> None:
    """All machines give their first PID namespace the same number, so the session looks like one of this machine."""
    config = client_files(renamed)
    (renamed.home / "state" / "node.old").touch()
    before = sorted(os.listdir(config)), entries(renamed)
    done = run(renamed, "init", "--rename", "old", host="fs")
    assert (done.returncode, "another box" in done.stderr) == (1, True)
    assert (sorted(os.listdir(config)), entries(renamed)) == before
    assert "--rename" not in run(renamed, "doctor", host="fs").stdout


def test_a_renamed_file_server_finds_only_its_own_name(world: World) -> None:
    config = client_files(world, "old", "ws3")
    (config / "old.peers.toml").write_text('[peers."ann.ws3"]\nrole = "guest"\n')
    (config / "ws3.peers.toml").write_text('[peers."ann.old"]\nrole = "hub"\n')
    for name in ("node.old", "node.ws3", f"sotbus-node.old.{MACHINE}.lock"):
        (world.home / "state" / name).touch()
    assert former_hosts(world.folder, world.box("fs"), str(config), {}) == ["old"]


def test_the_only_key_on_an_unshared_disk_is_this_machines(world: World) -> None:
    config = client_files(world, "old")
    (world.home / "inbox-lock-manager").write_text(LOCAL)
    assert former_hosts(world.folder, world.box("new"), str(config), {}) == ["old"]
