"""The waker that writes to Claude Code's own socket, with a stand-in for the session behind it."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
from sotbus_claude import waker as timing
from sotbus_claude.hooks import sotbus_settings, sotbus_wake
from sotbus_claude.waker import SocketWaker

from sotbus.api import BoxFacts, WakeOutcome
from sotbus.wire.wording import READ_MAIL, WAKE

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
RECIPIENT = {"harness": "claude", "conversation": U, "pid": "7"}


class Session:
    """A session with a socket. :param wakes: whether it begins a turn for a line."""

    def __init__(self, path: Path, wakes: bool) -> None:
        self.state: dict[str, object] = {"sessionId": U, "messagingSocketPath": str(path), "status": "idle"}
        self.got: list[dict[str, Any]] = []
        self._path, self._wakes = path, wakes

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[SocketWaker]:
        listener = trio.socket.socket(trio.socket.AF_UNIX)
        await listener.bind(str(self._path))
        listener.listen()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, self._hear, [trio.SocketListener(listener)])
            yield SocketWaker(lambda pid: self.state if pid == 7 else {})
            nursery.cancel_scope.cancel()

    async def _hear(self, stream: trio.SocketStream) -> None:
        async for data in stream:
            self.got.append(json.loads(data))
            if self._wakes:
                self.state["status"] = "busy"


async def test_an_idle_session_gets_one_line_and_is_woken_once_it_works(tmp_path: Path) -> None:
    session = Session(tmp_path / "socket", wakes=True)
    async with session.listening() as waker:
        assert await waker.wake(RECIPIENT, 1) is WakeOutcome.WOKEN
        assert await waker.wake(RECIPIENT, 1) is WakeOutcome.HELD, "it works"
        session.state["status"] = "idle"
        assert await waker.wake(RECIPIENT, 1) is WakeOutcome.WOKEN
    line = f"{WAKE}: {READ_MAIL}"
    assert session.got == [{"type": "user", "session_id": U, "message": {"role": "user", "content": line}}] * 2


async def test_a_session_that_does_not_react_gets_no_second_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(timing, "BOUND_S", 0.2)
    session = Session(tmp_path / "socket", wakes=False)
    async with session.listening() as waker:
        assert [await waker.wake(RECIPIENT, 1) for _ in range(3)] == [WakeOutcome.REFUSED] * 3
    assert len(session.got) == 1


@pytest.mark.parametrize(
    "changed",
    [{"harness": "codex"}, {"pid": ""}, {"pid": "8"}, {"conversation": "another"}],
    ids=["another program", "no process", "another process", "another conversation"],
)
async def test_nothing_is_written_to_another_session(tmp_path: Path, changed: dict[str, str]) -> None:
    session = Session(tmp_path / "socket", wakes=True)
    async with session.listening() as waker:
        assert await waker.wake({**RECIPIENT, **changed}, 1) is WakeOutcome.REFUSED
        (tmp_path / "file").touch()
        session.state["messagingSocketPath"] = str(tmp_path / "file")
        assert await waker.wake(RECIPIENT, 1) is WakeOutcome.REFUSED
    assert session.got == []


def test_the_socket_waker_is_off_unless_configured() -> None:
    box = BoxFacts("vm", "u", None, "/comm")
    assert sotbus_wake(box) is None
    assert sotbus_wake(replace(box, settings=sotbus_settings()())) is None
    assert isinstance(sotbus_wake(replace(box, settings=sotbus_settings()(socket=True))), SocketWaker)
