"""The bundled plugins use only ``sotbus.api``, and the core learns what they can do from their hooks."""

import ast
import runpy
from pathlib import Path

import pytest
from support.paths import ROOT

from sotbus import api
from sotbus.config.loader import DEFAULT_PLUGINS
from sotbus.package import BUNDLED_PLUGINS, bundled_plugins
from sotbus.plugin.manager import Plugins

PACKAGES = sorted(ROOT.glob("plugins/*/sotbus_*"))


def syntax_nodes(path):
    return ast.walk(ast.parse(path.read_text()))


def imported_names(path):
    """Yield the dotted name of everything that a file imports by an absolute import."""
    for node in syntax_nodes(path):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


@pytest.mark.parametrize("package", PACKAGES, ids=lambda package: package.parent.name)
def test_a_plugin_imports_only_the_api_and_no_other_plugin(package):
    names = {name for path in package.rglob("*.py") for name in imported_names(path)}
    external = {name for name in names if name.startswith("sotbus") and name.split(".")[0] != package.name}
    if package.name == "sotbus_slurm":  # a login to a cluster shares the options and the back-off of a link
        external = {name for name in external if not name.startswith("sotbus_ssh.remote.")}
    assert external
    assert external <= {"sotbus.api", *(f"sotbus.api.{name}" for name in api.__all__)}


def test_the_generated_index_is_current():
    script = runpy.run_path(str(ROOT / "bin/index_plugins.py"))
    source = script["TARGET"].read_text()
    assert script["with_current_index"](source) == source, "run 'make plugin-index'"
    assert {f"sotbus_{name}" for name in BUNDLED_PLUGINS} == {package.name for package in PACKAGES}


def test_the_index_has_the_hooks_that_pluggy_finds():
    for plugin in Plugins.load(BUNDLED_PLUGINS, pytest.fail).loaded:
        assert plugin.hooks == tuple(f"sotbus_{hook}" for hook in BUNDLED_PLUGINS[plugin.name].split())


def test_plugins_are_selected_by_hook_in_the_order_of_their_entry_points():
    assert bundled_plugins("identity", "lock_manager") == ("filesystem", "nfs", "nats")
    assert DEFAULT_PLUGINS == ("filesystem", "nfs", "claude", "codex", "pi", "opencode", "hermes", "antigravity")


@pytest.mark.medium
def test_the_core_has_no_list_of_plugin_names():
    found = set()
    for path in (ROOT / "sotbus").rglob("*.py"):
        constants = {node.value for node in syntax_nodes(path) if isinstance(node, ast.Constant)}
        if len(constants.intersection(BUNDLED_PLUGINS)) > 1:
            found.add(path.relative_to(ROOT))
    # package.py has the generated index. The reserved words of address.py must be the same on every node.
    # descendants.py names the programs ssh and tmux, whether or not their plugins are installed.
    assert found == {Path("sotbus/package.py"), Path("sotbus/wire/address.py"), Path("sotbus/bus/jobs/descendants.py")}
