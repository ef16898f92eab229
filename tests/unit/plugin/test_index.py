"""The cached entry points always equal a fresh scan."""

import json
import shutil
import sys
from unittest.mock import Mock

import pytest

from sotbus.plugin import index


@pytest.fixture
def scan(monkeypatch):
    spy = Mock(wraps=index.entry_points)
    monkeypatch.setattr(index, "entry_points", spy)
    return spy


@pytest.fixture
def read(tmp_path, monkeypatch):
    """Read the index as a new process would."""

    def read(host="vm"):
        monkeypatch.setattr(index, "_last", None)
        return index.read_index(["tide"], str(tmp_path / "cache"), host)

    return read


@pytest.fixture
def found(read):
    def found(host="vm"):
        points = read(host).points
        return sorted((point.group, point.version) for point in points if point.name == "tide")

    return found


def test_install_upgrade_and_uninstall_are_noticed(install, found, scan):
    assert found() == []
    info = install("tide")
    assert found() == found() == [("sotbus", "1")]
    assert scan.call_count == 2
    shutil.rmtree(info)
    info = install("tide", version="2")
    assert found() == [("sotbus", "2")]
    shutil.rmtree(info)
    assert found() == []


def test_entry_points_that_change_in_place_are_noticed(install, found):
    install("tide", groups=[])
    assert found() == []
    install("tide")
    assert found() == [("sotbus", "1")]
    install("tide", groups=["sotbus.lock_managers"])
    assert found() == [("sotbus.lock_managers", "1")]


def test_a_second_distribution_with_the_plugin_is_noticed(install, found):
    install("tide")
    found()
    install("tide", version="2", distribution="other")
    assert found() == [("sotbus", "1"), ("sotbus", "2")]


def test_environments_and_hosts_that_share_a_home_keep_their_own_cache(install, found, scan, tmp_path, monkeypatch):
    users = [("a", "/venv", "1"), ("b", "/venv", "2"), ("a", "/other", "3")]
    for *_, version in users:
        install("tide", version=version, site=tmp_path / version)
    for host, prefix, version in users * 2:
        with monkeypatch.context() as patch:
            patch.setattr(sys, "path", [str(tmp_path / version), *sys.path])
            patch.setattr(sys, "prefix", prefix)
            assert found(host) == [("sotbus", version)]
    assert scan.call_count == len(users)


@pytest.mark.parametrize(
    "damage",
    [
        b"",
        b'{"dig\xff',
        {"points": [[1]]},
        {"points": 7},
        {"sources": None},
        {"sources": {"/gone.py": "1 1"}},
        {"hooks": 1},
        {"harnesses": {"pi": {}}},
    ],
)
def test_a_damaged_cache_is_rebuilt(install, found, scan, tmp_path, damage):
    install("tide")
    found()
    [path] = (tmp_path / "cache").iterdir()
    if isinstance(damage, dict):
        kept = json.loads(path.read_text())
        kept["document"] |= damage
        damage = json.dumps(kept).encode()
    path.write_bytes(damage)
    assert found() == found() == [("sotbus", "1")]
    assert scan.call_count == 2


def test_a_cache_that_cannot_be_written_costs_only_a_scan(install, found, tmp_path):
    install("tide")
    (tmp_path / "cache").touch()
    assert found() == found() == [("sotbus", "1")]


def test_the_hooks_of_bundled_and_other_plugins_come_from_the_same_scan(install, read, scan):
    install("tide", "from sotbus.api import hookimpl\n@hookimpl\ndef sotbus_wake(): pass")
    for _ in range(2):
        hooks = read().hooks
        assert (hooks["tide"], hooks["pi"]) == (["sotbus_wake"], ["sotbus_harness"])
    assert scan.call_count == 1


def test_a_hook_that_is_added_to_an_installed_module_is_noticed(install, read):
    info = install("tide")
    assert not read().may_have("tide", "sotbus_wake")
    (info.parent / "tide.py").write_text("from sotbus.api import hookimpl\n@hookimpl\ndef sotbus_wake(): pass")
    del sys.modules["tide"]
    assert read().may_have("tide", "sotbus_wake")


def test_the_cache_is_made_in_a_home_without_a_cache_folder(tmp_path, monkeypatch):
    monkeypatch.setattr(index, "_last", None)
    index.read_index([], str(tmp_path / ".cache/sotbus"), "vm")
    assert len(list(tmp_path.glob(".cache/sotbus/plugins-*.json"))) == 1


def test_only_local_file_systems_are_opened_without_their_plugin(read):
    read()
    plain = set(index.read_index((), "", "vm").plain_types)
    assert {"tmpfs", "overlay"} <= plain
    assert plain.isdisjoint({"nfs", "nfs4", "fuse.sshfs", "lustre"})
