"""The walk of docs/write-a-plugin.md, from an empty folder to a passing contract suite."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

import pytest
from support.doc_examples import write_files
from support.installed import install, run
from support.paths import ROOT

from sotbus import testing

PAGE = (ROOT / "docs" / "write-a-plugin.md").read_text()
PACKAGE = ROOT / "examples" / "plugin"

LOADED = """
import json
from sotbus.api import BoxFacts
from sotbus.plugin.manager import Plugins

reports = []
plugins = Plugins.load(["filesystem", "flag"], reports.append)
wakers = plugins.wakers(BoxFacts("vm", "user", None, "/comm"))
print(json.dumps([plugins.loaded[1].described, plugins.loaded[1].hooks, [name for name, _ in wakers], len(reports)]))
"""


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The author's folder."""
    folder = tmp_path_factory.mktemp("author") / "sotbus-flag"
    return shutil.copytree(PACKAGE, folder)


@pytest.fixture(scope="module")
def target(source: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where the author's distribution is installed."""
    folder = tmp_path_factory.mktemp("installed")
    install(source, folder)
    return folder


def test_the_page_has_as_many_files_as_it_says(tmp_path: Path) -> None:
    assert write_files(PAGE, tmp_path) == [
        "pyproject.toml",
        "sotbus_flag/__init__.py",
        "tests/test_contract.py",
        "sotbus_flag/unix.py",
        "tests/test_unix.py",
        "sotbus_flag/archive.py",
        "tests/test_archive.py",
    ]
    assert len((tmp_path / "sotbus_flag/unix.py").read_text().splitlines()) < 80
    assert "Three files" in PAGE
    assert PAGE.count("```") == 2 * 7


@pytest.mark.quick
def test_the_page_shows_the_example_package(tmp_path: Path) -> None:
    shown = {name: (tmp_path / name).read_text() for name in write_files(PAGE, tmp_path)}
    files = [PACKAGE / "pyproject.toml", *PACKAGE.glob("*/*.py")]
    assert shown == {str(path.relative_to(PACKAGE)): path.read_text() for path in files}, "run 'make docs'"


def test_the_plugin_is_loaded_by_the_name_that_the_page_gives_it(target: Path, tmp_path: Path) -> None:
    assert 'plugins = ["filesystem", "flag"]' in PAGE
    done = run(target, "-c", LOADED, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == ["plugin 'flag' (sotbus-flag 0.1)", ["sotbus_wake"], ["flag"], 0]


@pytest.mark.slow
def test_the_contract_suite_and_its_own_tests_pass(target: Path, source: Path) -> None:
    done = run(target, "-m", "pytest", "-p", "no:cacheprovider", "-W", "error", cwd=source)
    assert done.returncode == 0, done.stdout
    assert re.search(r"\b59 passed in", done.stdout), done.stdout


def test_the_page_names_every_suite_and_fake() -> None:
    assert [name for name in testing.__all__ if name not in re.findall(r"\w+", PAGE)] == [
        "Hold",
        "PrivateBus",
        "private_bus",
    ]
