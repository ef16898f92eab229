"""Fixtures that every test may use."""

from __future__ import annotations

import gc
import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from support import crashes, runner
from support.agents import bench
from support.conversations import one, two
from support.federation import federation
from support.node_world import nodes
from support.push_server import push_server
from support.world import World

from sotbus.machine import system
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.index import read_index

__all__ = ["bench", "federation", "nodes", "one", "push_server", "two"]

pytest_plugins = ["support.linux_only", "support.reports", "support.suites", "support.timeouts"]


def pytest_configure(config):
    settings.register_profile("seeded", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
    settings.load_profile("seeded")
    os.environ["TZ"] = "UTC"  # commands print local time, and tests compare it with stored timestamps
    time.tzset()
    runner.isolate(is_worker=hasattr(config, "workerinput"))


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Modules and test items live for the whole run, so the garbage collector need not visit them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item):
    """Fail a test whose node has logged a crash. Unlike a fixture, this comes after all nodes have been closed."""
    expected = [pattern for mark in item.iter_markers("crashes") for pattern in mark.args]
    try:
        yield
    finally:
        found = crashes.take_unexpected(expected)
    if found:
        pytest.fail("\n".join(["a node has logged a crash:", *found[:10]]), pytrace=False)


@pytest.fixture(autouse=True, scope="session")
def private_home_and_socket():
    """No test may reach the config, the mail or the node of whoever runs it."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder, pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("XDG_")]:
            patch.delenv(name)
        patch.setenv("HOME", folder)
        system.allow_node(True)
        patch.setattr("sotbus.machine.runtime_folder.RUN_USER", folder)
        patch.setattr("sotbus.machine.runtime_folder.TMP", folder)
        yield


@pytest.fixture(autouse=True)
def usual_umask() -> Iterator[None]:
    """Every test begins with the umask that most people have; a command run in this process sets its own."""
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.fixture(autouse=True, scope="session")
def plugins_scanned():
    """Otherwise some test would pay for the scan, and write its cache into the real home."""
    read_index((), "", "")


@pytest.fixture(autouse=True)
def bundled_harnesses_only(monkeypatch):
    """The table of harnesses belongs to the process, and must not carry one test's plugins into the next."""
    monkeypatch.setattr(DEFAULTS.harnesses, "_added", {})


@pytest.fixture
def world(tmp_path: Path) -> World:
    """A comm folder of its own, on a machine whose mounts are told."""
    return World(tmp_path)
