"""The fixtures that every test may use. Their helpers are in ``tests/support``.

A fixture imports its helper itself if that is slow to load, so that a run pays only for what it uses.
"""

from __future__ import annotations

import gc
import os
import shutil
import tempfile
import threading
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, settings
from support import crashes, runner, zmq_ends
from support.agents import Bench, V
from support.federation import Federation
from support.node_world import NodeWorld
from support.subagents import Parent, parent
from support.world import Clock, World

from sotbus.folder.registry.registry import Registry
from sotbus.machine import system
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.index import read_index

if TYPE_CHECKING:
    from support import instances
    from support.agent_world import Desk
    from support.push_server import PushServer
    from support.stall_night import Night

    from sotbus.state.store.store import Store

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


# The main fixtures. docs/CONTRIBUTING.md shows a test with each.


@pytest.fixture
def world(tmp_path: Path) -> World:
    """A scratch comm folder without a node, with clients in this process and commands outside it."""
    return World(tmp_path)


@pytest.fixture
def here(world: World, monkeypatch: pytest.MonkeyPatch) -> World:
    """The ``world``, with this process inside it, so that ``open_bus()`` uses its folder."""
    from support.bus.bus import enter

    return enter(world, monkeypatch)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[NodeWorld]:
    """A scratch box on which ``serve()`` starts a real node, and ``command()`` runs a command."""
    with closing(NodeWorld(tmp_path)) as box:
        yield box


@pytest.fixture
def bench(nodes: NodeWorld) -> Iterator[Bench]:
    """A running node, and ``agent()`` for processes that run commands as an agent does, without hooks."""
    made = Bench(nodes)
    yield made
    for agent in made.agents:
        agent.end()


@pytest.fixture
def one(bench: Bench) -> Parent:
    """An agent on the ``bench`` that has joined as ``one``."""
    return parent(bench)


@pytest.fixture
def two(bench: Bench) -> Parent:
    """An agent on the ``bench`` that has joined as ``two``."""
    return parent(bench, "two", V)


@pytest.fixture
def desk(nodes: NodeWorld) -> Iterator[Desk]:
    """A running node, and ``claude()`` and ``codex()`` for simulated sessions that run the real hooks."""
    from support.agent_world import Desk, kill

    made = Desk(nodes)
    yield made
    for agent in made.agents:
        kill(agent)


@pytest.fixture
def federation(tmp_path: Path) -> Iterator[Federation]:
    """Boxes with real nodes on loopback: add each with ``site()``, link them, and call ``start()``."""
    with ExitStack() as stack:
        yield Federation(tmp_path, stack)


@pytest.fixture
async def night(nodes: NodeWorld, monkeypatch: pytest.MonkeyPatch, mock_clock) -> AsyncIterator[Night]:
    """A node in this process, whose ``wait()`` lets hours pass. The test must also take ``mock_clock``."""
    from support.stall_night import Night

    made = Night(nodes, monkeypatch, mock_clock)
    await made.start()
    yield made
    made.close()


# Jobs, services and notifications.


@pytest.fixture
def gated(tmp_path: Path):
    """A function that starts a ``GatedJob`` in a session: a job that runs until the test finishes it."""
    from support.jobs import GatedJob

    jobs = []

    def start(session, *options):
        jobs.append(GatedJob(session, tmp_path, *options))
        return jobs[-1]

    yield start
    for job in jobs:
        job.close()


@pytest.fixture
def serving(tmp_path: Path):
    """A context manager that runs the service of ``support/bus/service.py`` in a process."""
    from support.bus.serving import run_service

    return partial(run_service, tmp_path)


@pytest.fixture
def push_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[PushServer]:
    """A mock push service on loopback that records the notifications that it gets."""
    from support.push_server import PushServer

    monkeypatch.setenv("no_proxy", "*")
    with PushServer() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


# Single parts of sotbus, in this process.


@pytest.fixture
def instance_node(tmp_path: Path) -> Iterator[instances.Node]:
    """A node's table of instances, with child processes that register in it."""
    from support import instances

    tmp_path.chmod(0o700)
    with closing(instances.Node(tmp_path)) as node:
        yield node


@pytest.fixture
def registry(world: World) -> Registry:
    """The registry of the ``world``, with one entry."""
    from support.comm.registry import GOOD

    world.folder.ensure()
    Path(world.folder.registry).write_bytes(GOOD)
    return Registry(world.folder, world.box(), settle_s=0.01)


@pytest.fixture
def missing_registry(registry: Registry) -> Registry:
    """A registry whose file does not exist yet."""
    from support.comm.registry import path_of

    path_of(registry).unlink()
    return registry


@pytest.fixture
def store_path(tmp_path: Path) -> Path:
    """The path of the ``store``, whose folder does not exist yet."""
    return tmp_path / "state" / "node.db"


@pytest.fixture
def store_clock() -> Clock:
    """The clock of the ``store``."""
    from support.node.store import NOW

    return Clock(NOW)


@pytest.fixture
def store(store_path: Path, store_clock: Clock) -> Iterator[Store]:
    """A node's empty database."""
    from sotbus.state.store.store import Store

    with closing(Store(str(store_path), clock=store_clock)) as store:
        yield store


@pytest.fixture
def socket_base(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A folder with a path short enough for sockets, in which every runtime folder lies."""
    path = Path(tempfile.mkdtemp(prefix="sotbus-"))
    monkeypatch.setattr("sotbus.machine.runtime_folder.RUN_USER", str(path / "user"))
    monkeypatch.setattr("sotbus.machine.runtime_folder.TMP", str(path / "tmp"))
    (path / "tmp").mkdir()
    yield path
    shutil.rmtree(path)


@pytest.fixture
def free_socket(socket_base: Path) -> Path:
    """A free path for a node's socket, in a private folder."""
    (socket_base / "run").mkdir(mode=0o700)
    return socket_base / "run" / "sotbus.sock"


@pytest.fixture
def key_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The config folder of the user ``ann``, for ``sotbus keys`` in this process. It does not exist yet."""
    for name in [name for name in os.environ if name.startswith(("SOT", "XDG"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr("sotbus.plugin.own_node.own_user", lambda *_: "ann")
    return tmp_path / "sotbus"


@pytest.fixture
def nothing_left_open() -> Iterator[None]:
    """A check that the test leaves no descriptor open, and no thread waiting for a lock."""
    from support.comm.flock import waiters

    gc.disable()  # a collection could close a descriptor of another test
    before = set(os.listdir("/dev/fd"))
    yield
    for thread in waiters():
        thread.join(10)
    after = set(os.listdir("/dev/fd"))
    gc.enable()
    assert not waiters()
    assert len(after) == len(before)


@pytest.fixture
def near() -> zmq_ends.Node:
    """The end of a ZeroMQ link that dials."""
    return zmq_ends.Node("ann", "near")


@pytest.fixture
def far() -> Iterator[zmq_ends.Node]:
    """The end of a ZeroMQ link that listens."""
    with zmq_ends.reserved() as address:
        yield zmq_ends.Node("bob", "far", listens=address)
