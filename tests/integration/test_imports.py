"""What may import what, and what a cold send may import at all."""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.world import ENTRY, World

import sotbus

PACKAGE = Path(sotbus.__file__).parent
IN_TREE = ("plugins/filesystem", "plugins/nfs")

SLOW = {
    "argparse", "asyncio", "collections", "contextlib", "dataclasses", "datetime", "difflib", "enum", "functools",
    "hashlib", "importlib.metadata", "inspect", "json", "logging", "pathlib", "pluggy", "random", "re", "shutil",
    "signal", "socket", "subprocess", "tempfile", "threading", "tomli", "tomllib", "trio", "typing", "uuid", "zlib",
    "zmq",
}  # fmt: skip
"""Modules that the hot path does not need; see docs/adr/0002-cold-start.md."""


def imports(path: Path) -> set[str]:
    """Every module that a file imports outside of type checking."""
    found: set[str] = set()
    tree = ast.parse(path.read_text())
    guarded = {
        id(inner)
        for node in ast.walk(tree)
        if isinstance(node, ast.If) and isinstance(node.test, ast.Name) and node.test.id == "TYPE_CHECKING"
        for inner in ast.walk(node)
    }
    for node in ast.walk(tree):
        if id(node) in guarded:
            continue
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            found |= {node.module, *(f"{node.module}.{alias.name}" for alias in node.names)}
    return found


LAYERS = (
    ("errors", "text", "files", "address", "label", "times"),
    ("machine", "resolve"),
    ("wire", "client"),
    ("comm",),
    ("config",),
    ("runtime",),
    ("plugin",),
    ("bus", "sync", "aio", "api", "hook"),
    ("node",),
    ("setup",),
    ("doctor", "testing", "mcp"),
    ("cli", "__main__", "__init__"),
)
"""What lies below what in ``sotbus``, lowest first. A module imports its own layer and those below."""

COLD = ("errors", "text", "files", "machine", "wire", "comm")
"""What a cold send runs: the standard library is all that it needs."""

MODULES = {
    ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts).removesuffix(".__init__"): path
    for path in sorted(PACKAGE.rglob("*.py"))
}


def layer_of(module: str) -> int:
    """The layer of ``sotbus.<layer>...``."""
    name = [*module.split("."), "__init__"][1]
    for at, names in enumerate(LAYERS):
        if name in names:
            return at
    raise AssertionError(f"sotbus.{name} has no layer; give it one in LAYERS")


def modules_below(module: str) -> set[str]:
    """The modules of sotbus that a module imports."""
    return {name for name in imports(MODULES[module]) if name in MODULES}


@pytest.mark.parametrize("module", [name for name in MODULES if name.partition(".")[2].split(".")[0] in COLD])
def test_what_a_cold_send_runs_imports_only_the_standard_library(module: str) -> None:
    foreign = {top for name in imports(MODULES[module]) if (top := name.split(".")[0]) not in sys.stdlib_module_names}
    assert foreign <= ({"psutil"} if module == "sotbus.machine.macos" else {"sotbus"})


@pytest.mark.parametrize("module", MODULES)
def test_imports_point_down(module: str) -> None:
    for name in modules_below(module) - {"sotbus"}:
        assert layer_of(name) <= layer_of(module), f"{module} imports {name}"


def test_no_module_imports_itself_by_way_of_others() -> None:
    below = {module: modules_below(module) for module in MODULES}
    while True:
        above = {name for names in below.values() for name in names}
        circle = {module: names & below.keys() for module, names in below.items() if module in above}
        circle = {module: names for module, names in circle.items() if names}
        if circle == below:
            break
        below = circle
    assert below == {}


def test_only_the_command_line_imports_the_command_line() -> None:
    for path in PACKAGE.rglob("*.py"):
        if path.relative_to(PACKAGE).parts[0] != "cli" and path.name != "__main__.py":
            assert not any(f"{name}.".startswith("sotbus.cli.") for name in imports(path)), path


@pytest.mark.parametrize("settings", ["", "[message]\nmax_bytes = 300000\n"])
def test_a_cold_send_imports_nothing_that_it_does_not_need(world: World, settings: str) -> None:
    config = world.base / "c.toml"
    config.write_text(settings)
    (world.base / ".cache").mkdir()
    named = {"SOTBUS_CONFIG": str(config)}
    world.sotbus("a", "join", env=named)
    world.sotbus("b", "join", env=named)
    env = world.environ({"SOT_COMM_SELF_FILE": str(world.home / "self" / "pin-a.txt"), **named})
    done = subprocess.run(
        [sys.executable, "-S", "-X", "importtime", str(ENTRY), "send", "@b-vm", "x"],
        cwd=world.project("a"),
        env=env | {"PYTHONPATH": os.pathsep.join(str(PACKAGE.parent / path) for path in (".", *IN_TREE))},
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout == "  filed -> @b-vm\n"
    loaded = {line.rsplit("|", 1)[1].strip() for line in done.stderr.splitlines() if line.startswith("import time:")}
    assert "sotbus.comm.sending" in loaded
    assert loaded & SLOW == set()
