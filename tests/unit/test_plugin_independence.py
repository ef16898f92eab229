"""The bundled plugins use only ``sotbus.api``, and the core learns what they can do from their hooks."""

import ast

import pytest
from support.paths import ROOT

from sotbus import api
from sotbus.plugin.entry_points import entry_points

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


def test_each_bundled_plugin_has_an_entry_point():
    own = {point.name for point in entry_points() if point.distribution == "sotbus"}
    assert own == {package.parent.name for package in PACKAGES}


@pytest.mark.medium
def test_the_core_has_no_list_of_plugin_names_and_imports_no_plugin_by_name():
    names = {package.parent.name for package in PACKAGES}
    lists, importers = set(), set()
    for path in (ROOT / "sotbus").rglob("*.py"):
        constants = {node.value for node in syntax_nodes(path) if isinstance(node, ast.Constant)}
        if len(constants & names) > 1:
            lists.add(str(path.relative_to(ROOT / "sotbus")))
        modules = {str(name).partition(".")[0] for name in (*constants, *imported_names(path))}
        if modules & {"sotbus_", *(package.name for package in PACKAGES)}:
            importers.add(str(path.relative_to(ROOT / "sotbus")))
    assert lists == {
        "config/loader.py",  # the default of 'plugins'
        "wire/address.py",  # the reserved words, which must be the same on every node
        "bus/jobs/descendants.py",  # the programs ssh and tmux, whether or not their plugins are installed
    }
    assert importers == {"api.py"}  # it offers two of their names to other plugins
