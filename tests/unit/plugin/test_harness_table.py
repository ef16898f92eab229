"""The table of harnesses, its cache, and the base class of installers."""

import ast
import os
import re

import pytest
from support.paths import ROOT

from sotbus.api import BaseHarness, Installer, SotbusError
from sotbus.client.session.conversation import conversation_uuid
from sotbus.config.loader import AGENT_PLUGINS
from sotbus.errors import PluginError
from sotbus.machine.harnesses import make_harness_kind
from sotbus.plugin import harnesses
from sotbus.plugin.catalog import Catalog
from sotbus.plugin.defaults import harnesses as table
from sotbus.plugin.harness_guard import GuardedHarness
from sotbus.plugin.index import read_index


def test_a_config_without_the_default_plugins_recognises_their_agents_without_loading_them(tmp_path, monkeypatch):
    catalog = Catalog(["filesystem"], read_index(["filesystem"], str(tmp_path), "vm"), pytest.fail)
    monkeypatch.setattr(catalog, "load", pytest.fail)
    kinds = {kind.name: kind for kind in catalog.harnesses()}
    assert tuple(kinds) == AGENT_PLUGINS
    assert "agy" in kinds["antigravity"].programs
    assert kinds["codex"].conversation({"CODEX_THREAD_ID": "t"}) == "t"


def test_a_third_partys_harness_takes_the_place_of_a_bundled_one():
    class Own(BaseHarness):
        name, parkable = "pi", True

        def runs_in(self, argv):
            return table.harness_name(argv) == "pi"

    own = Own()
    table.register([make_harness_kind(own)])
    assert table.recognise_harness(["pi"]) == "pi"
    assert harnesses.harness_named("pi") is own
    assert "pi" in table.parkable()


@pytest.mark.medium
def test_the_core_names_no_harness_in_its_code():
    names = re.compile(r"^(claude|codex|pi|opencode|hermes|antigravity|agy)$|^(CLAUDE|CODEX|PI|OPENCODE|HERMES)_")
    found = {
        str(path.relative_to(ROOT))
        for path in (ROOT / "sotbus").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and names.search(node.value)
    }
    assert found == {"sotbus/config/loader.py", "sotbus/wire/address.py"}  # the default plugins; reserved words


def test_a_conversation_keeps_its_uuid_and_any_other_id_gets_a_stable_one():
    assert conversation_uuid("a", "3F2B8C1E9A4D4E7F8B210C5D6E7F8A90") == "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
    assert conversation_uuid("a", "ses_X") == conversation_uuid("a", "ses_x") == "f191d2c8-0f58-4b6e-b237-8eca9eeaa5d1"
    assert (
        len({conversation_uuid("a", "ses_x"), conversation_uuid("b", "ses_x"), conversation_uuid("a", "\udc80")}) == 3
    )


def test_a_bug_in_an_installer_names_its_plugin(tmp_path):
    class Broken(BaseHarness):
        def installer(self, environ):
            return Files(tmp_path, hook=None)

    installer = GuardedHarness("plugin 'tide'", Broken()).installer({})
    assert installer.title == "Tide"
    with pytest.raises(PluginError, match="plugin 'tide': install raised AttributeError"):
        installer.install()


class Files(Installer):
    def __init__(self, home, **files):
        super().__init__("tide", "Tide", {"HOME": str(home)})
        self._files = {f"{home}/.tide/sotbus/{name}": text for name, text in files.items()}

    def files(self):
        return self._files


def test_an_installer_writes_updates_and_removes_its_files(tmp_path):
    folder = tmp_path / ".tide/sotbus"
    assert Files(tmp_path, old="1", run="#!/bin/sh\n").install()
    assert os.access(folder / "run", os.X_OK)
    newer = Files(tmp_path, run="#!/bin/sh\ntrue\n")
    with pytest.raises(SotbusError, match="outdated"):
        newer.check()
    assert (newer.install(), newer.install()) == (True, False)
    newer.check()
    assert os.listdir(folder) == ["run"]
    assert (Files(tmp_path).remove(), newer.remove()) == (True, False)
    assert not folder.exists()


def test_a_removal_that_is_repeated_after_a_failure_keeps_the_users_file(tmp_path):
    folder = tmp_path / ".tide/sotbus"
    folder.mkdir(parents=True)
    (folder / "first").write_text("mine")
    installer = Files(tmp_path, first="ours", second="ours")
    installer.install()
    (folder / "second").unlink()
    (folder / "second").mkdir()
    with pytest.raises(OSError, match="second"):
        installer.remove()
    (folder / "second").rmdir()
    installer.remove()
    assert {path.name: path.read_text() for path in folder.iterdir()} == {"first": "mine"}


def test_an_installer_keeps_a_file_of_the_users(tmp_path):
    folder = tmp_path / ".tide/sotbus"
    folder.mkdir(parents=True)
    (folder / "hook").write_text("mine")
    (folder / "hook.orig").write_text("older")
    installer = Files(tmp_path, hook="ours")
    installer.install()
    assert (folder / "hook.orig.orig").read_text() == "mine"
    assert Files(tmp_path, hook="newer").install()
    installer.remove()
    assert {path.name: path.read_text() for path in folder.iterdir()} == {"hook.orig": "older", "hook": "mine"}
