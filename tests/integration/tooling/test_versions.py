"""Which versions ``make versions`` takes, and what is said of a dependency that is too old."""

from __future__ import annotations

import ast
import re
import shutil
import sys
from pathlib import Path

import pytest
import tomli
import trio
import versions
from support.world import World

from sotbus.machine.threads import OLDEST_TRIO

PROJECT = tomli.loads((versions.ROOT / "pyproject.toml").read_text())["project"]


def test_every_dependency_has_a_minimum_version_and_the_trio_check_agrees() -> None:
    pins = dict(pin.split("==", 1) for pin in versions.oldest(PROJECT["dependencies"]))
    assert pins.keys() == {"pluggy", "psutil", "pyyaml", "pyzmq", "shtab", "tomli", "tomlkit", "trio", "webencodings"}
    assert pins["trio"] == ".".join(map(str, OLDEST_TRIO))
    with pytest.raises(ValueError, match="'trio' in pyproject"):
        versions.oldest(["trio"])


def interpreter(path: Path, says: str) -> None:
    path.parent.mkdir(parents=True)
    path.write_text(f"#!/bin/sh\n{says}\n")
    path.chmod(0o755)


def test_the_newest_python_is_the_highest_version_that_runs(tmp_path: Path) -> None:
    environ = {"PATH": str(tmp_path / "bin"), "HOME": str(tmp_path)}
    interpreter(tmp_path / "bin" / "python3.19", "exit 127")  # a shim of pyenv
    interpreter(tmp_path / ".pyenv/versions/3.11.9/bin/python3", "echo 3 11 9")
    assert versions.newest_python(environ, (3, 11)) is None
    for version in ("3 9 18", "3 12 1", "3 13 0"):
        interpreter(tmp_path / f".pyenv/versions/{version.replace(' ', '.')}/bin/python3", f"echo {version}")
    assert versions.newest_python(environ, (3, 11)) == (f"{tmp_path}/.pyenv/versions/3.13.0/bin/python3", (3, 13, 0))


@pytest.mark.parametrize(("no_skip", "status"), [("", 0), ("1", 1)])
def test_a_missing_python_is_named_and_fails_in_ci(monkeypatch, capsys, no_skip, status):
    monkeypatch.setenv("SOTBUS_NO_SKIP", no_skip)
    monkeypatch.setattr(versions, "build_wheel", lambda: "wheel")
    monkeypatch.setattr(versions, "run", lambda *_: None)
    monkeypatch.setattr(versions, "newest_python", lambda _environ, _above: None)
    assert versions.main([]) == status
    assert "NOT RUN on a newer Python" in capsys.readouterr().out


def test_every_imported_package_is_declared_with_a_lower_bound():
    declared = {re.match(r"[\w-]+", pin)[0] for pin in versions.oldest(versions.requirements(PROJECT))}
    imported = set()
    for path in (*versions.ROOT.glob("sotbus/**/*.py"), *versions.ROOT.glob("plugins/**/*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                imported |= {alias.name.partition(".")[0] for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and not node.level:
                imported.add(node.module.partition(".")[0])
    third_party = {name for name in imported - sys.stdlib_module_names if not name.startswith("sotbus")}
    names = {"zmq": "pyzmq", "nats": "nats-py", "yaml": "pyyaml"}
    needed = {names.get(name, name.replace("_", "-")) for name in third_party}
    assert needed - declared == {"pytest"}  # for the contract suites, which only tests import


@pytest.mark.slow
@pytest.mark.parametrize("words", [("serve",), ("serve", "--check"), ("watch",)], ids=" ".join)
def test_an_old_trio_in_the_path_is_named_in_a_sentence(world: World, tmp_path: Path, words: tuple[str, ...]) -> None:
    old = tmp_path / "old" / "trio"
    shutil.copytree(Path(trio.__file__).parent, old, ignore=shutil.ignore_patterns("_tests", "__pycache__"))
    (old / "_version.py").write_text('__version__ = "0.28.0"\n')
    world.sotbus("a", "join")
    done = world.run(*words, cwd=world.project("a"), env={"PYTHONPATH": str(old.parent)})
    assert done.returncode == 1
    assert f"trio 0.28.0 in {old} is too old; sotbus needs 0.29 or newer\nhint: " in done.stderr
    assert "Traceback" not in done.stderr
