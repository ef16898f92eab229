"""Tests of the registry that need other processes."""

from __future__ import annotations

import multiprocessing
import os
import threading
from typing import Any

import pytest
from support.comm.registry import leaves
from support.system import running
from support.world import World

from sotbus.folder.registry.registry import Registry

pytestmark = [
    pytest.mark.never_rerun,
    pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"),
]
FORK = multiprocessing.get_context("fork")


@pytest.mark.promise("locks")
@pytest.mark.spec("S21", "S22")
def test_no_write_of_another_process_or_thread_is_lost(world: World, registry: Registry) -> None:
    def add(who: str) -> None:
        own = Registry(world.folder, world.box(), settle_s=0.01)
        for number in range(5):

            def change(document: dict[str, Any], key: str = f"{who}{number}") -> bool:
                document["agents"][key] = {}
                return True

            own.update(change, 30)

    processes = [FORK.Process(target=add, args=(f"p{n}-",)) for n in range(3)]
    threads = [threading.Thread(target=add, args=(f"t{n}-",)) for n in range(2)]
    with running(*processes, wait_s=60):
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(60)
    assert [process.exitcode for process in processes] == [0] * 3
    assert set(registry.agents()) == {"a"} | {f"{who}-{n}" for who in ("p0", "p1", "p2", "t0", "t1") for n in range(5)}


@pytest.mark.spec("S24")
def test_of_20_processes_exactly_one_creates_the_registry(world: World, missing_registry: Registry) -> None:
    start = FORK.Barrier(20)
    linked = FORK.Value("i", 0)
    real_link, real_lexists = os.link, os.path.lexists

    def create() -> None:
        def link(source: str, target: str) -> None:
            real_link(source, target)
            with linked.get_lock():
                linked.value += 1

        def lexists(path: str) -> bool:
            os.path.lexists = real_lexists
            start.wait(60)
            return False

        # This process is the child: each has looked before any of them links.
        os.link = link  # type: ignore[assignment]
        os.path.lexists = lexists  # type: ignore[assignment]
        Registry(world.folder, world.box()).create()

    processes = [FORK.Process(target=create) for _ in range(20)]
    with running(*processes, wait_s=60):
        pass
    assert [process.exitcode for process in processes] == [0] * 20
    assert linked.value == 1
    assert missing_registry.agents() == {}
    assert leaves(missing_registry) == {"inbox", "self", "read", "registry.json"}
