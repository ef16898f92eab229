"""The Codex waker, against a fake Codex whose queue is paused."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import trio
from sotbus_codex import waker
from sotbus_codex.app_server import SOCKET
from sotbus_codex.waker import LINE, CodexWaker
from support import codex_rows

from sotbus.api import SotbusError, WakeOutcome

pytestmark = pytest.mark.quick

wsproto = pytest.importorskip("wsproto")

PROGRAM = r"""#!/bin/sh
cd "${CODEX_HOME:-$HOME/.codex}" || exit
if [ "$1" = queue ]; then
    echo "$5" >>queue
    if [ -e slow ]; then exec sleep 1000; fi
else
    read -r _; echo '{"id": 1, "result": {}}'
    read -r _; echo "{\"id\": 2, \"result\": {\"data\": [{\"id\": \"0\", \"input\": [{\"text\": \"$(cat queue)\"}]}]}}"
fi
"""


@contextmanager
def session(folder: Path, program: str = "", **environ: str) -> Iterator[dict[str, str]]:
    """The recipient of a running process."""
    if not program:  # macOS hides the environment of /bin/sh itself
        program = shutil.copy("/bin/sh", f"{tempfile.mkdtemp(dir=folder)}/agent")
    pipe = subprocess.PIPE
    with subprocess.Popen([program, "-c", "echo; read _"], cwd=folder, env=environ, stdin=pipe, stdout=pipe) as process:
        process.stdout.readline()
        yield {"harness": "codex", "conversation": "thread", "pid": str(process.pid)}


class Codex:
    """A program and a daemon that share a queue, with one message per line of a file."""

    def __init__(self, folder: Path, recipient: dict[str, str]) -> None:
        self.home = folder / ".codex"
        (self.home / SOCKET).parent.mkdir(parents=True)
        (folder / "fake").write_text(PROGRAM)
        (folder / "fake").chmod(0o755)
        self.waker = CodexWaker(str(folder / "fake"))
        self.recipient = recipient
        self.started: list[str] = []
        self.steered: list[tuple[str, str]] = []
        self.override: dict[str, Any] = {}
        self.queue = []

    @property
    def queue(self) -> list[str]:
        return (self.home / "queue").read_text().splitlines()

    @queue.setter
    def queue(self, lines: list[str]) -> None:
        (self.home / "queue").write_text("".join(f"{line}\n" for line in lines))

    async def wake(self) -> WakeOutcome:
        return await self.waker.wake(self.recipient, 1)

    def result(self, method: str, params: dict[str, Any]) -> dict[str, Any]:
        queue = self.queue
        if method == "thread/queue/list":
            return {"data": [{"id": str(n), "input": [{"text": text}]} for n, text in enumerate(queue)]}
        if method == "turn/steer":
            self.steered.append((params["expectedTurnId"], params["input"][0]["text"]))
        elif method != "initialize":
            text = queue.pop(int(params["queuedSubmissionId"]))
            self.queue = queue
            if method == "thread/queue/start":
                self.started.append(text)
        return {}

    async def serve(self, stream: trio.SocketStream) -> None:
        connection, events = wsproto.WSConnection(wsproto.ConnectionType.SERVER), wsproto.events
        with suppress(trio.BrokenResourceError):
            async for data in stream:
                connection.receive_data(data)
                for event in connection.events():
                    replies = [events.AcceptConnection()]
                    if isinstance(event, events.TextMessage):
                        request = json.loads(event.data)
                        result = self.result(request["method"], request["params"])
                        text = json.dumps({"id": request["id"], "result": result} | self.override)
                        replies = [
                            events.TextMessage('{"method": "notification"}'),
                            events.TextMessage(text[:5], message_finished=False),
                            events.TextMessage(text[5:]),
                        ]
                    await stream.send_all(b"".join(map(connection.send, replies)))


@pytest.fixture
async def codex(
    tmp_path_factory: pytest.TempPathFactory, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Codex]:
    folder = tmp_path_factory.mktemp("codex")
    for name in ("HOME", "CODEX_HOME"):
        monkeypatch.setenv(name, str(folder / "node"))
    with session(folder, HOME=str(folder)) as recipient:
        fake = Codex(folder, recipient)
        listener = trio.socket.socket(trio.socket.AF_UNIX)
        await listener.bind(str(folder / "s"))
        listener.listen()
        (fake.home / SOCKET).symlink_to(folder / "s")
        await nursery.start(trio.serve_listeners, fake.serve, [trio.SocketListener(listener)])
        yield fake


@pytest.mark.never_rerun
@pytest.mark.parametrize("left", [0, 1, 2])
async def test_a_paused_queue_starts_one_wake_line(codex: Codex, left: int) -> None:
    codex.queue = [LINE] * left
    assert await codex.wake() is WakeOutcome.WOKEN
    assert (codex.started, codex.queue) == ([LINE], [])


async def test_a_sleep_gets_the_line_as_input_and_nothing_is_queued(codex: Codex) -> None:
    transcript = codex.home / "rollout.jsonl"
    codex.recipient |= {"asleep": "1", "transcript": str(transcript)}
    codex_rows.append(transcript, codex_rows.sleep("nap"))
    assert await codex.wake() is WakeOutcome.WOKEN
    assert codex.steered == [(codex_rows.TURN, LINE)]

    codex.override = {"error": {}}
    assert await codex.wake() is WakeOutcome.HELD

    codex.override = {}
    codex_rows.append(transcript, codex_rows.result("nap"))
    assert await codex.wake() is WakeOutcome.HELD
    assert codex.queue == []


async def test_a_queue_with_a_user_message_stays_paused(codex: Codex) -> None:
    codex.queue = ["deploy"]
    await codex.wake()
    await codex.wake()
    assert (codex.started, codex.queue) == ([], ["deploy", LINE])


async def test_lines_do_not_pile_up_without_a_daemon(codex: Codex) -> None:
    (codex.home / SOCKET).unlink()
    assert [await codex.wake(), await codex.wake()] == [WakeOutcome.WOKEN] * 2
    assert codex.queue == [LINE]


@pytest.mark.parametrize("reply", [{"error": {}}, {"result": 7}, {"id": None}], ids=["error", "changed", "silent"])
async def test_an_api_failure_still_queues(codex: Codex, monkeypatch: pytest.MonkeyPatch, reply: Any) -> None:
    monkeypatch.setattr(waker, "API_S", 0.2)
    codex.override = reply
    assert await codex.wake() is WakeOutcome.WOKEN
    assert codex.queue == [LINE]


async def test_wsproto_is_optional(codex: Codex, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "wsproto", None)
    assert await codex.wake() is WakeOutcome.WOKEN
    assert codex.queue == [LINE]


@pytest.mark.never_rerun
async def test_a_timeout_after_queueing_adds_no_duplicate(codex: Codex, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waker, "QUEUE_S", 0.2)
    (codex.home / "slow").touch()
    with trio.fail_after(30):
        while not codex.queue:
            assert await codex.wake() is WakeOutcome.HELD
    assert await codex.wake() is WakeOutcome.WOKEN
    assert (codex.started, codex.queue) == ([LINE], [])


async def test_the_sessions_codex_home_outranks_its_home(codex: Codex, tmp_path: Path) -> None:
    with session(codex.home.parent, HOME=str(tmp_path), CODEX_HOME=".codex") as recipient:
        await codex.waker.wake(recipient, 1)
    assert codex.started == [LINE]


async def test_check_wakes_nobody(codex: Codex) -> None:
    assert await codex.waker.check(codex.recipient)
    assert not await codex.waker.check({**codex.recipient, "harness": "claude"})
    assert (codex.started, codex.queue) == ([], [])


async def test_check_reports_a_missing_program(tmp_path: Path) -> None:
    with session(tmp_path) as recipient, pytest.raises(SotbusError, match="cannot find") as caught:
        await CodexWaker(str(tmp_path / "none")).check(recipient)
    assert "PATH" in caught.value.hint


async def test_the_running_program_is_the_fallback_even_after_an_upgrade(tmp_path: Path) -> None:
    missing = CodexWaker(str(tmp_path / "none"))
    with session(tmp_path, str(shutil.copy("/bin/sh", tmp_path / "codex"))) as recipient:
        assert await missing.check(recipient)
        (tmp_path / "codex").unlink()
        assert await missing.check(recipient)
