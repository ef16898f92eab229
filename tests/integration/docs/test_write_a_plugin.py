"""The walk of docs/write-a-plugin.md, from an empty folder to a passing contract suite."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from support.doc_examples import code_blocks, page_section, write_files
from support.installed import install, run
from support.paths import ROOT
from support.redis_server import free_port
from support.tools import require_tool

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

EXCHANGE = """
until box one sotbus peers | grep 'two: up'; do sleep 0.1; done
box one sotbus join web
box two sotbus join trainer
box one sotbus ask trainer@two 'which checkpoint?' &
id=$(box two sotbus poll --wait | grep -o '01[0-9A-Z]\\{24\\}')
box two sotbus reply $id 'step 4200'
wait $!
"""

OUTAGE = """
kill $server
until box one sotbus node | grep 'link .*down.*cannot use Redis'; do sleep 0.1; done
box one sotbus doctor || echo doctor failed
{restart}
server=$!
until box one sotbus peers | grep 'two: up'; do sleep 0.1; done
until box one sotbus node | grep 'connected to Redis'; do sleep 0.1; done
box one sotbus send trainer@two 'after the outage'
box two sotbus poll --wait
box one sotbus doctor
kill $server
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
        "sotbus_flag/redis.py",
    ]
    assert len((tmp_path / "sotbus_flag/redis.py").read_text().splitlines()) < 90
    assert "Three files" in PAGE
    assert PAGE.count("```") == 2 * 5


@pytest.mark.quick
def test_the_page_shows_or_links_each_file_of_the_example_package(tmp_path: Path) -> None:
    shown = {name: (tmp_path / name).read_text() for name in write_files(PAGE, tmp_path)}
    files = [PACKAGE / "pyproject.toml", *PACKAGE.glob("*/*.py")]
    files = [path for path in files if f"](../{path.relative_to(ROOT)})" not in PAGE]
    assert shown == {str(path.relative_to(PACKAGE)): path.read_text() for path in files}, "run 'make docs'"


def test_the_plugin_is_loaded_by_the_name_that_the_page_gives_it(target: Path, tmp_path: Path) -> None:
    assert '`"flag"` to `extra_plugins`' in PAGE
    done = run(target, "-c", LOADED, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == ["plugin 'flag' (sotbus-flag 0.1)", ["sotbus_wake"], ["flag"], 0]


@pytest.mark.slow
def test_the_contract_suite_and_its_own_tests_pass(target: Path, source: Path) -> None:
    require_tool("redis-server", "redis-server")
    done = run(target, "-m", "pytest", "-p", "no:cacheprovider", "-W", "error", cwd=source)
    assert done.returncode == 0, done.stdout
    assert re.search(r"\b94 passed, 1 skipped in", done.stdout), done.stdout


@pytest.mark.slow
def test_the_transport_links_two_boxes_and_reports_its_server(target: Path, tmp_path: Path) -> None:
    require_tool("redis-server", "redis-server")
    configs, box, *_, cleanup = code_blocks(page_section("tutorial.md", "Two boxes on one machine"), "sh")
    [start] = code_blocks(PAGE, "sh")
    box = box.replace("env -i", f"env -i PYTHONPATH={target}")
    port = free_port()
    start = start.replace("7700", str(port))
    outage = OUTAGE.format(restart=start.splitlines()[0])
    command = ["bash", "-ec", configs + box + start + EXCHANGE + outage + cleanup]
    environ = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}"}
    with subprocess.Popen(command, cwd=tmp_path, env=environ, stdout=subprocess.PIPE, start_new_session=True) as shell:
        try:
            output, _ = shell.communicate(timeout=90)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    assert shell.returncode == 0, output
    assert b"] step 4200" in output
    assert f"its transport reports: cannot use Redis at 127.0.0.1:{port}".encode() in output
    assert b"doctor failed" in output
    assert b"] after the outage" in output


def test_the_page_names_every_suite_and_fake() -> None:
    assert [name for name in testing.__all__ if name not in re.findall(r"\w+", PAGE)] == [
        "PrivateBus",
        "private_bus",
    ]
