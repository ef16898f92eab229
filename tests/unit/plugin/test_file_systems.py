"""Knowledge of file systems lives in plugins, and a third party can supply all of it."""

import ast
import os
import re
import sys
from pathlib import Path

import pytest
from support.plugin.catalog import resolve
from support.world import MACHINE

import sotbus
from sotbus.admin.doctor import checkup
from sotbus.admin.doctor.place import Place
from sotbus.api import FilingFailed, Mount, stale_read_reason
from sotbus.comm import Inbox, Outbox, join
from sotbus.errors import PluginError
from sotbus.folder.lock.managers import choose
from sotbus.machine import system
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.defaults import file_systems
from sotbus.plugin.manager import Plugins

GROUPS = ("sotbus", "sotbus.lock_managers")

LUSTRE = """
import os
from sotbus.api import FileSystem, FlockManager, SotbusError, hookimpl

opened = []

def check(mount):
    raise SotbusError("no flock option", hint="remount " + mount.point)

class Lustre(FileSystem):
    types = {"lustre", "ext4"}
    lock_name = "lustre"
    network = polling = fresh_reads = True
    checks = [("lustre-flock", check)]

    def open(self, path, flags, mode):
        if path.endswith("bug.jsonl"):
            raise KeyError(path)
        opened.append(os.path.basename(path))
        return os.open(path, flags, mode)

@hookimpl
def sotbus_file_systems():
    return [Lustre()]

@hookimpl
def sotbus_lock_manager(mount):
    return FlockManager("lustre " + mount.source)
"""


@pytest.fixture
def mount(world, monkeypatch):
    """Pretends that the test's folder is on another file system."""
    for table in ("_added", "_device_types", "_recent"):
        monkeypatch.setattr(file_systems, table, {})
    monkeypatch.setattr("sotbus.machine.file_systems.MOUNTINFO", str(world.mountinfo))
    device = world.base.stat().st_dev
    return lambda text: world.mountinfo.write_text(f"21 1 {os.major(device)}:{os.minor(device)} / / rw - {text}\n")


@pytest.fixture
def client(world, install, mount):
    install("lustre", LUSTRE, GROUPS)
    mount("lustre mds:/home rw")
    client = world.client("a")
    client.box.lock_managers = resolve(["filesystem", "lustre"], pytest.fail)
    client.ensure()
    join(client, name="a")
    return client


def test_a_send_uses_a_third_partys_capabilities(client, world):
    Outbox(client).send("a", "hello")
    assert b"hello" in world.inbox("a").read_bytes()
    manager = client.writer_gate.manager().inner
    assert (manager.identity, manager.polling, manager.leased) == ("lustre mds:/home", True, True)
    assert {"a.jsonl", "a.lock", "registry.json", ".registry.lock"} <= set(sys.modules["lustre"].opened)
    assert list(world.home.glob("state/box.*")), "fresh reads between machines need the protection against clones"


def test_doctor_runs_a_third_partys_checks(client):
    place, checks = Place(client.folder, client.box, plugins=str), dict(checkup.all_checks())
    own, other = (checkup.examine(name, checks[name], place) for name in ("lustre-flock", "nfs-recovery"))
    assert (own.status, own.remedy, other.status) == ("fault", "remount /", "skipped")


def test_a_bug_in_a_plugins_open_fails_only_that_append(client):
    with pytest.raises(FilingFailed, match="lustre") as caught:
        Inbox(client.folder, "bug", client.writer_gate.manager()).append(b"{}\n", 0)
    assert not caught.value.outcome_unknown


def test_a_plugin_cannot_replace_a_specified_file_system(client):
    assert file_systems.of_type("ext4").own_disk


@pytest.mark.parametrize("result", ["[Lustre]", "Lustre()", "1 / 0"])
def test_an_invalid_description_stops_the_command(install, result):
    install("lustre", LUSTRE.replace("[Lustre()]", result), GROUPS)
    with pytest.raises(PluginError, match="sotbus_file_systems"):
        resolve(["lustre"], pytest.fail)


def test_a_description_that_commands_would_miss_is_refused(install):
    install("lustre", LUSTRE)
    with pytest.raises(PluginError) as caught:
        Plugins.load(["lustre"], pytest.fail)
    assert "sotbus.lock_managers" in caught.value.hint


def test_opening_a_file_on_sshfs_refreshes_its_size(tmp_path, monkeypatch):
    refreshed = []
    monkeypatch.setattr(system, "refresh_status", refreshed.append)
    fd = file_systems.of_type("fuse.sshfs").open(str(tmp_path / "inbox"), os.O_RDONLY | os.O_CREAT, 0o600)
    os.close(fd)
    assert refreshed == [fd]


def test_omitting_a_bundled_plugin_removes_only_its_lock_manager():
    nfs = Mount("/", "nfs4", "filer:/", (), ("vers=4.2", "local_lock=none"))
    assert choose(nfs, MACHINE, resolve(["filesystem"], pytest.fail), plugins=DEFAULTS).identity == f"none@{MACHINE}"
    assert file_systems.of_mount(nfs).network
    assert stale_read_reason(nfs) is None


@pytest.mark.medium
def test_the_core_names_no_file_system_identity_prefix_or_mount_option():
    names = {name for kind in file_systems.defaults() for name in kind.types}
    pattern = re.compile(r"^local $|^\.nfs|nfs4|nocto|local_lock|vers=|/nfs/")
    package, found = Path(sotbus.__file__).parent, set()
    for path in package.rglob("*.py"):
        nodes = list(ast.walk(ast.parse(path.read_text())))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        texts = [str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings]
        found |= {(str(path.relative_to(package)), text) for text in texts if text in names or pattern.search(text)}
    assert found == {("config/loader.py", "nfs")}  # the plugin's name
