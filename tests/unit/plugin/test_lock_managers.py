"""Which lock manager a mount gets: the same without pluggy and with it; a stranger's only where sot-comm has none."""

from __future__ import annotations

import ast
import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from support.distributions import lay_out
from support.plugin.catalog import resolve
from support.world import EXT4, MACHINE

import sotbus
from sotbus.api import hookimpl
from sotbus.errors import PluginError, SotbusError
from sotbus.folder.lock.managers import choose
from sotbus.machine.mounts import Mount, find_mount
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.manager import Plugins

pytestmark = pytest.mark.never_rerun

if TYPE_CHECKING:
    from sotbus.folder.lock.managers import Factory

ROOT = Path(sotbus.__file__).parents[1]
IN_TREE = sorted((ROOT / "plugins").glob("*/sotbus_*"))
CASES: list[dict[str, Any]] = json.loads((ROOT / "tests" / "vectors" / "lock_identity.json").read_text())["cases"]
WAKERS = ("sotbus_claude", "sotbus_codex", "sotbus_tmux")
LIBRARIES = {
    "sotbus_apprise": ("apprise", "requests", "trio"),
    "sotbus_zmq": ("trio", "zmq"),
    "sotbus_ssh": ("trio",),
    "sotbus_slurm": ("sotbus_ssh",),
    "sotbus_nats": ("trio", "nats", "cryptography"),
    **dict.fromkeys(WAKERS, ("trio",)),
    "sotbus_codex": ("trio", "wsproto", "tomli", "tomlkit"),
}
"""What an in-tree plugin needs besides the standard library."""

NAMES = [("filesystem", "nfs"), ("nfs", "filesystem"), ("filesystem",), ("nfs",)]
STRANGER = "spool 10.0.0.7"
DISK = find_mount("/x", EXT4)
SHARE = find_mount("/", "21 1 0:50 / / rw - fuse.sshfs me@filer:/ rw\n")
"""A mount for which sot-comm has ``none@``."""


def each_case(test: Any) -> Any:
    return pytest.mark.parametrize("case", CASES, ids=lambda case: str(case["name"]))(test)


def fail(error: SotbusError) -> None:
    raise error


def chosen(case: dict[str, Any], factories: Sequence[Factory]) -> tuple[str, bool, bool]:
    """What a case's mount gets: identity, proves_fresh_read, fences_data."""
    manager = choose(find_mount(case["path"], case["mountinfo"]), case["machine_id"], factories, plugins=DEFAULTS)
    return manager.identity, manager.proves_fresh_read, manager.fences_data


# ---- the cold path and the façade


@cache
def facade(names: tuple[str, ...]) -> Plugins:
    return Plugins.load(names, fail)


@each_case
@pytest.mark.parametrize("names", NAMES, ids="+".join)
def test_the_cold_path_and_the_facade_choose_the_same(case: dict[str, Any], names: tuple[str, ...]) -> None:
    cold = resolve(names, fail)
    assert len(cold) == len(names)
    assert chosen(case, cold) == chosen(case, [partial(facade(names).lock_manager, defaults=DEFAULTS)])


@each_case
@pytest.mark.parametrize("names", NAMES[:2], ids="+".join)
def test_the_in_tree_plugins_together_choose_as_sot_comm_does(case: dict[str, Any], names: tuple[str, ...]) -> None:
    identity, fresh, fences = chosen(case, resolve(names, fail))
    assert (identity, fresh) == (case["identity"], case["proves_fresh_read"])
    assert fences
    assert (identity, fresh, fences) == chosen(case, None)


@pytest.mark.parametrize(("text", "undone"), [("Y\n", True), ("1\n", True), ("N\n", False), (None, False)])
def test_an_nfs_client_that_recovers_lost_locks_does_not_fence(
    text: str | None, undone: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    parameter = tmp_path / "recover_lost_locks"
    if text is not None:
        parameter.write_text(text)
    monkeypatch.setattr("sotbus_nfs.file_systems.RECOVER_LOST_LOCKS", str(parameter))
    nfs, disk = (Mount("/", fstype, "f:/x", ("rw",), ("vers=4.2", "local_lock=none")) for fstype in ("nfs4", "ext4"))
    assert choose(nfs, "m", plugins=DEFAULTS).fences_data is not undone
    assert choose(disk, "m", plugins=DEFAULTS).fences_data


@each_case
@pytest.mark.parametrize("names", NAMES[2:], ids="+".join)
def test_a_mount_whose_plugin_is_not_configured_gets_the_fallback_manager(
    case: dict[str, Any], names: tuple[str]
) -> None:
    own = {"filesystem": "local ", "nfs": "nfs4 "}[names[0]]
    identity, _, _ = chosen(case, resolve(names, fail))
    if case["identity"].startswith(own):
        assert identity == case["identity"]
    else:
        assert identity == (f"none@{case['machine_id']}" if case["machine_id"] else "none")


# ---- strangers


class Stranger:
    """A plugin whose lock manager is for every mount."""

    def __init__(self, identity: object = STRANGER) -> None:
        self.manager = Locks(identity)

    @hookimpl
    def sotbus_lock_manager(self, mount: Mount | None, machine_id: str | None) -> object:
        return self.manager


class Locks:
    """A lock manager under any identity; one that is an error is raised."""

    proves_fresh_read = True
    fences_data = True

    def __init__(self, identity: object) -> None:
        self._identity = identity

    @property
    def identity(self) -> Any:
        if isinstance(self._identity, Exception):
            raise self._identity
        return self._identity

    def hold(self, path: str, exclusive: bool, bound_s: float) -> AbstractContextManager[object]:
        return nullcontext()

    def fence(self, fd: int, bound_s: float) -> bool:
        return False


@each_case
@pytest.mark.parametrize("first", [True, False], ids=["first", "last"])
def test_a_third_party_lock_manager_applies_only_where_sot_comm_specifies_none(
    case: dict[str, Any], first: bool
) -> None:
    plugins = Plugins(fail)
    if first:
        plugins.add("spool", Stranger())
    for name in ("filesystem", "nfs"):
        module = __import__(f"sotbus_{name}.hooks", fromlist=["hooks"])
        plugins.add(name, module)
    if not first:
        plugins.add("spool", Stranger())
    identity, _, _ = chosen(case, [partial(plugins.lock_manager, defaults=DEFAULTS)])
    assert identity == (STRANGER if case["identity"].startswith("none@") else case["identity"])


@pytest.fixture
def spool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """A stranger's distribution on ``sys.path``; the plugin's name."""
    info = tmp_path / "spool_lock-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: spool-lock\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(
        "[sotbus]\nspool = spool_lock_hooks\n[sotbus.lock_managers]\nspool = spool_lock_hooks\n"
    )
    (tmp_path / "spool_lock_hooks.py").write_text(
        "from sotbus.api import FlockManager, hookimpl\n"
        "@hookimpl\n"
        "def sotbus_lock_manager(mount, machine_id):\n"
        f"    return FlockManager({STRANGER!r})\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    yield "spool"
    sys.modules.pop("spool_lock_hooks", None)


@each_case
def test_a_configured_third_party_manager_is_used_only_for_other_mounts(case: dict[str, Any], spool: str) -> None:
    factories = resolve(("filesystem", spool, "nfs"), fail)
    identity, fresh, fences = chosen(case, factories)
    if case["identity"].startswith("none@"):
        assert identity == STRANGER
    else:
        assert (identity, fresh, fences) == chosen(case, None)


HOOK = "from sotbus.api import hookimpl\n@hookimpl\ndef {}({}):\n    return None\n"


def test_a_command_imports_the_module_that_declares_a_lock_manager_and_no_other_of_the_plugin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    points = "[sotbus]\nbeach = beach_hooks\n[sotbus.lock_managers]\nbeach = beach_locks\n"
    lay_out(
        tmp_path,
        "beach",
        points,
        beach_hooks="raise ImportError('slow')",
        beach_locks=f"from sotbus.api import FlockManager, hookimpl\n@hookimpl\ndef sotbus_lock_manager(mount):\n"
        f"    return FlockManager({STRANGER!r})\n",
    )
    monkeypatch.syspath_prepend(tmp_path)
    manager = choose(SHARE, MACHINE, resolve(("filesystem", "beach"), fail), plugins=DEFAULTS)
    assert manager.identity == STRANGER
    with pytest.raises(PluginError, match="cannot be imported from beach_hooks"):  # the node wants all of it
        Plugins.load(["beach"], fail)


def test_a_declared_lock_manager_must_exist(tmp_path, monkeypatch):
    lay_out(
        tmp_path, "empty", "[sotbus.lock_managers]\nempty = empty_hooks\n", empty_hooks=HOOK.format("sotbus_wake", "")
    )
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(PluginError, match=r"plugin 'empty' \(empty-dist 1.0\).* has no hook sotbus_lock_manager"):
        resolve(["empty"], fail)


def test_commands_and_the_node_use_a_lock_manager_without_the_second_entry_point(spool, tmp_path):
    (tmp_path / "spool_lock-1.0.dist-info/entry_points.txt").write_text("[sotbus]\nspool = spool_lock_hooks\n")
    names = ["filesystem", spool]
    assert choose(SHARE, MACHINE, resolve(names, fail), plugins=DEFAULTS).identity == STRANGER
    assert Plugins.load(names, fail).lock_manager(SHARE, MACHINE, DEFAULTS).identity == STRANGER


def test_a_broken_plugin_that_declares_no_lock_manager_is_reported_once_and_skipped(tmp_path, monkeypatch):
    lay_out(tmp_path, "chime", "[sotbus]\nchime = chime_hooks\n", chime_hooks="raise ImportError('broken')")
    monkeypatch.syspath_prepend(tmp_path)
    reported = []
    factories = resolve(["chime", "filesystem"], reported.append)
    assert [choose(DISK, MACHINE, factories, plugins=DEFAULTS).identity for _ in range(2)] == [f"local {MACHINE}"] * 2
    assert [type(error) for error in reported] == [PluginError]


BAD_IDENTITIES = [
    pytest.param("two\nlines", id="two lines"),
    pytest.param(b"spool", id="bytes"),
    pytest.param(RuntimeError("boom"), id="raises"),
]


@pytest.mark.parametrize("bad", BAD_IDENTITIES)
@pytest.mark.parametrize(("mount", "right"), [(DISK, f"local {MACHINE}"), (SHARE, STRANGER)], ids=["disk", "share"])
def test_a_lock_manager_without_a_one_line_identity_is_reported_and_the_next_is_asked(
    bad: object, mount: Mount, right: str
) -> None:
    reported: list[SotbusError] = []
    plugins = Plugins(reported.append)
    plugins.add("odd", Stranger(bad), "odd-dist 1.0")
    plugins.add("good", Stranger(right), "good-dist 1.0")
    manager = plugins.lock_manager(mount, MACHINE, DEFAULTS)
    assert manager is not None
    assert manager.identity == right
    (error,) = reported
    assert str(error).startswith("plugin 'odd' (odd-dist 1.0): ")
    assert "identity" in str(error)


# ---- what the in-tree plugins import


def modules() -> list[Path]:
    found = [path for package in IN_TREE for path in sorted(package.rglob("*.py"))]
    assert {"sotbus_filesystem", "sotbus_nfs"} <= {path.parent.name for path in found}
    return found


@pytest.mark.parametrize("path", modules(), ids=lambda path: f"{path.parent.name}.{path.stem}")
def test_an_in_tree_plugin_imports_only_the_api_and_its_own_package(path: Path) -> None:
    own = path.relative_to(ROOT / "plugins").parts[1]
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names = [node.module or ""] if node.level == 0 else [own]
            if node.module == "sotbus":
                names = [f"sotbus.{alias.name}" for alias in node.names]
        else:
            assert not (isinstance(node, ast.Name) and node.id == "__import__")
            continue
        for name in names:
            top = name.split(".")[0]
            library = top in sys.stdlib_module_names or top in LIBRARIES.get(own, ())
            assert name == "sotbus.api" or top == own or (top != "sotbus" and library), name
