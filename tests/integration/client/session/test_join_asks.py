"""A join asks this box's daemon first whether a row holds the handle (sot-comm v1, The wire: ``agent.join``)."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from support.fake_daemon import FakeDaemon
from support.node_world import NodeWorld
from support.world import World, entries, files, until

from sotbus import errors, open_bus
from sotbus.client.session import join
from sotbus.errors import SlotTaken
from sotbus.machine.processes import start_ticks

HELD = {"error": "@taken is held by a row of this box (ws-7)", "code": "held_by_row"}
OK = {"ok": True}


class Asked:
    """A fake daemon that answers ``agent.join`` and collects the requests' payloads in ``questions``."""

    def __init__(self, folder: Path, answers: Callable[[str], dict[str, Any] | None]) -> None:
        self.path = folder / "sotbus.sock"
        self.questions: list[dict[str, Any]] = []
        self.seen: list[bool] = []
        self._answers = answers
        self.listed: Callable[[str], bool] = lambda _: False
        self.fake = FakeDaemon(self.path, self._answer)

    def _answer(self, fake: FakeDaemon, conn: socket.socket) -> None:
        fake.read(conn)
        request = json.loads(fake.got[-1].split(b"\n")[1])
        answer: dict[str, Any] | None = {"error": f"unknown op: {request['op']}", "code": "unknown_op"}
        if request["op"] == "agent.join":
            self.questions.append(request["payload"])
            self.seen.append(self.listed(request["payload"]["handle"]))
            answer = self._answers(request["payload"]["handle"])
        if answer is not None:
            frame = {"v": 1, "id": request["id"], "kind": "res", "op": request["op"], "payload": answer}
            conn.sendall(json.dumps(frame).encode() + b"\n")
            conn.recv(1)


@pytest.fixture
def daemon() -> Iterator[Callable[..., Asked]]:
    folder = Path(tempfile.mkdtemp(prefix="sd-"))
    made: list[Asked] = []

    def start(answers: Callable[[str], dict[str, Any] | None]) -> Asked:
        made.append(Asked(folder, answers))
        return made[-1]

    yield start
    for one in made:
        one.fake.close()
    shutil.rmtree(folder)


@pytest.mark.quick
def test_a_handle_that_a_row_holds_is_refused_with_nothing_written_unless_repinned(
    world: World, daemon: Callable[..., Asked]
) -> None:
    asked = daemon(lambda _: HELD)
    world.folder.ensure()
    world.client("proj").ensure()
    before = files(world.home)
    env = {"SOT_SOCKET": str(asked.path)}
    done = world.sotbus("proj", "join", "--name", "taken", env=env)
    assert (done.returncode, done.stdout) == (3, "")
    assert done.stderr.startswith("@taken cannot be taken: @taken is held by a row of this box (ws-7); nothing was w")
    assert "hint: choose another name, or take this one with --repin\n" in done.stderr
    assert files(world.home) == before
    assert asked.questions == [{"workspace_id": "", "handle": "taken"}]
    assert world.sotbus("proj", "join", "--name", "taken", "--repin", env=env).returncode == 0
    assert list(entries(world)) == ["taken"]


@pytest.mark.never_rerun
def test_join_asks_the_daemon_once_before_writing_a_free_handle(world: World, daemon: Callable[..., Asked]) -> None:
    asked = daemon(lambda _: OK)
    asked.listed = lambda handle: handle in entries(world)
    for _ in range(2):
        done = world.sotbus("proj", "join", env={"SOT_SOCKET": str(asked.path)})
        assert (done.returncode, done.stderr) == (0, "")
    assert asked.questions == [{"workspace_id": "", "handle": "proj-vm"}]
    assert asked.seen == [False]


@pytest.mark.parametrize(
    ("answer", "warned"),
    [
        ({"error": "unknown op: agent.join"}, False),
        ({"error": "no such workspace: ", "code": "unknown_workspace"}, False),
        ({"error": "the comm folder cannot be read", "code": "file_failed"}, True),
        (None, True),
    ],
    ids=["no such op", "no such question", "a failure", "no answer"],
)
def test_join_succeeds_if_the_daemon_cannot_answer(
    world: World, daemon: Callable[..., Asked], answer: dict[str, Any] | None, warned: bool
) -> None:
    asked = daemon(lambda _: answer)
    done = world.sotbus("proj", "join", env={"SOT_SOCKET": str(asked.path)})
    assert (done.returncode, done.stderr.startswith("warning: cannot ask the node ")) == (0, warned)


def test_a_derived_handle_that_a_row_holds_is_left_to_it(world: World) -> None:
    asked: list[str] = []

    def ask(handle: str) -> str:
        asked.append(handle)
        return "" if handle == "proj-vm-3" else "held"

    joined = join.join(world.client("proj"), ask=ask)
    assert (joined.handle, joined.beside) == ("proj-vm-3", "proj-vm")
    assert asked == ["proj-vm", "proj-vm-2", "proj-vm-3"]
    assert list(entries(world)) == ["proj-vm-3"]


def test_a_session_in_a_row_does_not_ask(world: World) -> None:
    """It declares its handle afterwards, and the daemon decides then."""
    client = world.client("proj")
    client.environ = {"SOT_WORKSPACE_ID": "ws-1"}
    assert join.join(client, name="taken", ask=lambda _: pytest.fail("asked")).handle == "taken"


def test_a_name_that_a_row_holds_is_refused_to_a_program_too(
    world: World, daemon: Callable[..., Asked], monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = daemon(lambda _: HELD)
    for name, value in world.environ({"SOT_SOCKET": str(asked.path)}).items():
        monkeypatch.setenv(name, value)

    async def enter() -> None:
        async with open_bus("taken"):
            raise AssertionError("joined")

    with pytest.raises(SlotTaken, match="held by a row") as caught:
        trio.run(enter)
    assert isinstance(caught.value, errors.SotbusError)
    assert entries(world) == {}


def test_a_node_reserves_a_rows_handle_until_it_is_released(nodes: NodeWorld) -> None:
    """The row's entry names no process, as a 0.6 client writes it: only the node knows that it is held."""
    nodes.serve()

    def join(leaf: str, *words: str) -> subprocess.CompletedProcess[str]:
        pin = {"SOT_COMM_SELF_FILE": str(nodes.home / "self" / leaf)}
        return nodes.command("join", "--pid", str(os.getpid()), *words, env=pin)

    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as session, nodes.wire() as wire:
        wire.greet()
        given = wire.ask("sotbus.row", {"pid": session.pid, "start": int(start_ticks(session.pid) or 0)})
        row = given["workspace_id"]
        nodes.amend("taken", host="vm", workspace_id=row, root=str(nodes.base), last_seen="2026-01-01T00:00:00Z")
        assert wire.ask("agent.join", {"workspace_id": row, "handle": "taken"}) == {"ok": True}
        refused = join("b.txt", "--name", "taken")
        assert (refused.returncode, refused.stdout) == (3, "")
        assert row in refused.stderr
        assert nodes.command("leave", "--name", "taken", "--repin").returncode == 0
        assert join("b.txt", "--name", "taken").returncode == 0
        assert join("b.txt", "--name", "taken").returncode == 0
        Path(nodes.folder.registry).rename(nodes.home / "aside")
        assert join("b.txt").stdout.startswith("Joined sot-comm as @taken ")
        until(lambda: nodes.state()["rows"] == ["taken"])
        session.kill()
