"""A spawned agent that has not joined: its row, its handle and its report."""

import os
import signal
import subprocess
import time
from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest
from support.address_node import Folder
from support.stall_night import HOUR, MINUTE, Night
from support.world import until

from sotbus.client.session.recipient_note import handle_note
from sotbus.client.session.spawn import Spawn
from sotbus.client.session.starting import judge_spawn
from sotbus.errors import SlotTaken
from sotbus.folder.mailbox import reader
from sotbus.machine.processes import start_ticks
from sotbus.state.sessions.rows import Rows

REPORT = [("new", "unjoined")]


@pytest.fixture
async def night(nodes, monkeypatch, mock_clock) -> AsyncIterator[Night]:
    made = Night(nodes, monkeypatch, mock_clock)

    def read_registry(_folder):
        return SimpleNamespace(agents=made.client.registry.agents(), at=float("inf"))

    monkeypatch.setattr(Folder, "recent", read_registry)
    await made.start()
    yield made
    made.close()


@pytest.fixture
def spawn(nodes):
    """A function that spawns a program as ``new``, and returns its process."""
    client, started = nodes.client("new"), []

    def start(harness, task="", command=("cat",)):
        client.clock = time.time
        process = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)
        started.append(process)
        made = Spawn(client, client.project)
        made.announce("new")
        if task:
            made.give_task(task)
        made.describe_program(process.pid, start_ticks(process.pid), harness, ("/tmp/t", "%3"))
        return process

    yield start
    for process in started:
        with process:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)


def states(night):
    rows = night.parts.handlers.overview._sessions.rows(night.client.registry.agents(), "vm", lambda *_: True)
    return [local.row.state for local in rows if local.row.handle == "new"]


@pytest.mark.never_rerun
async def test_a_spawn_at_a_dialog_is_reported_once_and_leaves_with_its_process(night, spawn, mock_clock):
    process = spawn("claude", "task")
    assert await night.wait(4.5 * MINUTE) == []
    assert await night.wait(MINUTE) == REPORT
    assert "'tmux -S /tmp/t attach -t %3'" in night.reports()[0][0]
    await night.start()
    assert await night.wait(2 * MINUTE) == []
    assert [need.dismiss for need in await night.needs()] == ["sotbus despawn new"]
    assert states(night) == ["starting"]
    assert "dialog" in handle_note(night.client, "new", night.client.registry.find("new"))
    process.communicate()
    await night.wait(MINUTE)
    assert (await night.needs(), states(night), len(night.reports())) == ([], [], 1)


async def test_a_spawn_keeps_its_handle_while_it_runs(night, spawn, mock_clock):
    process = spawn("claude")
    mock_clock.jump(HOUR)
    assert Rows(night.client.box, night.store).held(night.client.registry.agents()) == {"new"}
    with pytest.raises(SlotTaken):
        spawn("claude")
    process.communicate()
    spawn("claude")


@pytest.mark.parametrize(
    ("harness", "task", "is_reported"),
    [
        *((harness, "", True) for harness in ("claude", "pi", "hermes")),
        *((harness, task, bool(task)) for harness in ("codex", "opencode", "antigravity") for task in ("", "task")),
        ("", "task", False),
    ],
)
async def test_only_an_agent_that_should_have_joined_is_reported(night, spawn, mock_clock, harness, task, is_reported):
    spawn(harness, task)
    assert bool(await night.wait(6 * MINUTE)) is is_reported


async def test_an_agent_that_has_read_its_task_without_hooks_is_not_reported(night, spawn, mock_clock):
    spawn("claude", "task")
    reader.advance(night.client, "new", reader.look_at(night.client, "new", print))
    assert await night.wait(6 * MINUTE) == []


async def test_an_agent_is_found_below_a_wrapper(night, spawn, mock_clock):
    spawn("", "task", ("bash", "-c", "(exec -a claude cat); true"))
    until(lambda: judge_spawn(night.client, "new", night.client.registry.find("new")))
    assert await night.wait(6 * MINUTE) == REPORT
