"""Tests of the Python API that need other processes."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
from pathlib import Path

import pytest
import trio
import trio.testing
from support.bus.bus import bus_of, polled, texts, two_buses
from support.world import World, held

import sotbus
from sotbus import errors
from sotbus.client.session import join
from sotbus.client.session.outbox import Outbox
from sotbus.machine import threads

pytestmark = pytest.mark.quick


@pytest.fixture
def begun(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """Set once a send is at work in its thread."""
    event = threading.Event()
    real = Outbox.file_here

    def file_here(self: Outbox, to: str, text: str, **options: object) -> object:
        event.set()
        return real(self, to, text, **options)

    monkeypatch.setattr(Outbox, "file_here", file_here)
    return event


@pytest.mark.never_rerun
async def test_a_send_that_is_cancelled_while_the_lock_is_held_returns_its_result(
    world: World, begun: threading.Event
) -> None:
    async with two_buses(world, inbox_lock_wait_s=20) as (a, b):
        with held(world.folder.inbox_lock("b")) as release:
            answers: list[str] = []

            async def send() -> None:
                with scope:
                    answers.append((await a.send("@b", "held up")).to)

            scope = trio.CancelScope()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(send)
                await trio.to_thread.run_sync(begun.wait)
                scope.cancel()
                await trio.testing.wait_all_tasks_blocked()
                assert answers == []
                release()
        assert answers == ["b"]
        assert texts(world, "b") == ["held up"]
        await a.send("@b", "next")
        assert await polled(b) == ["held up", "next"]


async def test_a_send_that_is_cancelled_while_it_waits_files_nothing(world: World, begun: threading.Event) -> None:
    async with two_buses(world, inbox_lock_wait_s=20) as (a, _):
        with held(world.folder.inbox_lock("b")) as release:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(a.send, "@b", "first")
                await trio.to_thread.run_sync(begun.wait)
                with trio.CancelScope() as scope:
                    nursery.start_soon(_cancel_when_blocked, scope)
                    await a.send("@b", "second")
                assert scope.cancelled_caught
                release()
        assert texts(world, "b") == ["first"]


async def _cancel_when_blocked(scope: trio.CancelScope) -> None:
    await trio.testing.wait_all_tasks_blocked()
    scope.cancel()


@pytest.mark.never_rerun
async def test_send_fails_and_files_nothing_after_the_lock_timeout(world: World) -> None:
    async with two_buses(world, inbox_lock_wait_s=0.05) as (a, _):
        with held(world.folder.inbox_lock("b")):
            with pytest.raises(errors.InboxLockHeld):
                await a.send("@b", "x")
            (filing,) = await a.broadcast("y")
            assert isinstance(filing[1], errors.InboxLockHeld)
    assert texts(world, "b") == []


@pytest.mark.never_rerun
async def test_iteration_keeps_waiting_while_a_writer_holds_the_inbox_lock(world: World) -> None:
    async with bus_of(world, "a") as a, bus_of(world, "b", inbox_read_wait_s=0.05) as b:
        await a.send("@b", "one")
        notified = threading.Event()
        b._reading.notify = lambda _: notified.set()
        with held(world.folder.inbox_lock("b")) as release:
            with pytest.raises(errors.InboxBusy):
                await polled(b)
            async with trio.open_nursery() as nursery:
                got: list[str] = []

                async def read() -> None:
                    got.append((await anext(b.messages())).text)

                nursery.start_soon(read)
                await trio.to_thread.run_sync(notified.wait)
                release()
        assert got == ["one"]


@pytest.mark.parametrize("apart", [True, False], ids=["two mounts", "one mount"])
async def test_a_mount_that_hangs_stalls_only_those_on_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, begun: threading.Event, apart: bool
) -> None:
    worlds = []
    for name in ("hangs", "works"):
        (tmp_path / name).mkdir()
        worlds.append(World(tmp_path / name))
    hangs, works = worlds
    monkeypatch.setattr(threads, "THREADS_PER_MOUNT", 1)
    monkeypatch.setattr(threads, "device_number", lambda path: 7 if apart and path == hangs.folder.root else 8)
    async with bus_of(works, "c") as c, bus_of(hangs, "a", inbox_lock_wait_s=20) as a:
        join.join(hangs.client("b"), name="b")
        join.join(works.client("d"), name="d")
        with held(hangs.folder.inbox_lock("b")) as release:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(a.send, "@b", "held up")
                await trio.to_thread.run_sync(begun.wait)
                if apart:
                    await c.send("@d", "at once")
                    assert texts(hangs, "b") == []
                else:
                    nursery.start_soon(c.send, "@d", "later")
                    await trio.testing.wait_all_tasks_blocked()
                    assert texts(works, "d") == []
                release()
        assert len(texts(works, "d")) == 1
        assert texts(hangs, "b") == ["held up"]


async def test_a_program_under_a_name_of_its_own_leaves_the_sessions_handle_alone(here: World) -> None:
    here.sotbus("p", "join", "--name", "session")
    before = (here.home / "self" / "pin-p.txt").read_bytes()
    async with sotbus.open_bus("work_er", expertise=["x"]) as bus:
        assert bus.handle == "work_er"
        entry = json.loads(Path(here.folder.registry).read_text())["agents"]["work_er"]
        assert (entry["pid"], entry["workspace_id"], entry["expertise"]) == (os.getpid(), "", ["x"])
        await bus.send("@session", "hello")
    assert (here.home / "self" / "pin-p.txt").read_bytes() == before
    assert not (here.home / "self" / "vm__nopane.txt").exists()
    assert texts(here, "session") == ["hello"]


def test_the_package_imports_nothing_until_a_name_is_used() -> None:
    code = (
        "import sys, sotbus; before = sorted(m for m in sys.modules if m.startswith('sotbus')); "
        "print(before, sotbus.errors.NoLiveSession.code, 'trio' in sys.modules, sotbus.api.Mount.__name__)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "['sotbus', 'sotbus.package'] no_live_session False Mount\n"
