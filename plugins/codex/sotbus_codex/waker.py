"""Wakes an idle Codex conversation with ``codex queue``: a queued message starts a turn (seen with 0.177.3).

Esc or a denied approval pauses the queue until the user's next turn ends. An experimental method of Codex's daemon
restarts it; ``codex --no-daemon`` has no equivalent. Codex is never typed into.

A model that sleeps in its turn gets the same line as input for that turn, also through the daemon.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Mapping
from contextlib import suppress

import trio

from sotbus.api import WAKE, SotbusError, WakeOutcome, arguments_of, environ_at_start, executable_of, working_folder_of
from sotbus_codex.app_server import AppServer, connect
from sotbus_codex.sleep import find_sleep
from sotbus_codex.transcript import last_turn_event

LINE = f"{WAKE}: unless it is shown below, read it with the sotbus tool 'inbox'"
"""The line in the sot-comm specification names a command, which cannot run in Codex's sandbox.

A queued line becomes the person's prompt, so it holds no mail. The prompt's hook adds that.
"""

QUEUE_S = 15.0
"""Timeout of ``codex queue``."""

API_S = 6.0
"""Timeout of each of the two app-server connections. The node allows a whole wake 30 seconds."""


class CodexWaker:
    """See :class:`sotbus.api.Waker`. :param command: the name or path of the Codex program."""

    def __init__(self, command: str = "codex") -> None:
        self._command = command

    def facts(self, _: Mapping[str, str]) -> dict[str, str]:
        return {}

    async def check(self, recipient: Mapping[str, str]) -> bool:
        """Whether this waker serves the session. Runs no program. *Errors*: SotbusError if a wake would fail."""
        if await self._program(recipient) is None:
            return False
        if await trio.to_thread.run_sync(_is_stuck, recipient, abandon_on_cancel=True):
            raise SotbusError(
                "an interrupt has paused the queue of 'codex --no-daemon'", hint="type any prompt into that session"
            )
        return True

    async def wake(self, recipient: Mapping[str, str], _: int) -> WakeOutcome:
        """WOKEN once the line is queued; HELD on a timeout; REFUSED for another harness, or if Codex fails."""
        try:
            program = await self._program(recipient)
        except SotbusError:
            return WakeOutcome.REFUSED
        if program is None:
            return WakeOutcome.REFUSED
        thread = recipient["conversation"]
        environ = await trio.to_thread.run_sync(_environ, _pid(recipient), abandon_on_cancel=True)
        if recipient.get("asleep"):
            return await _end_sleep(environ or os.environ, thread, recipient["transcript"])
        if environ is None:
            return await _queue(program, None, thread)
        is_queued = await _is_queued(program, environ, thread)
        outcome = WakeOutcome.WOKEN if is_queued else await _queue(program, environ, thread)
        if outcome is WakeOutcome.WOKEN:
            await _unpause(environ, thread)
        return outcome

    async def _program(self, recipient: Mapping[str, str]) -> str | None:
        """The path of Codex; None for another harness's session."""
        if recipient.get("harness") != "codex" or not recipient.get("conversation"):
            await trio.lowlevel.checkpoint()
            return None
        if found := await trio.to_thread.run_sync(shutil.which, self._command, abandon_on_cancel=True):
            return os.fsdecode(found)
        with suppress(OSError):
            name, running = executable_of(_pid(recipient))
            if name == "codex":
                return running
        raise SotbusError(
            f"the node cannot find '{self._command}'", hint="add its folder to the node's PATH and restart the node"
        )


def _is_stuck(recipient: Mapping[str, str]) -> bool:
    """Whether the last turn was interrupted, in a process that has no API to restart its queue."""
    try:
        is_daemon = "app-server" in arguments_of(_pid(recipient))
    except OSError:
        return False
    return not is_daemon and last_turn_event(recipient.get("transcript", "")) == "turn_aborted"


def _environ(pid: int) -> dict[str, str] | None:
    """The node's environment with the session's ``HOME`` and ``CODEX_HOME``; None if the session's is unreadable."""
    if not (own := environ_at_start(pid)):
        return None
    environ = {name: value for name, value in os.environ.items() if name != "CODEX_HOME"}
    try:
        for name in filter(own.get, ("HOME", "CODEX_HOME")):
            environ[name] = os.path.join(working_folder_of(pid), own[name])  # it may be relative
    except OSError:
        return None
    return environ


def _pid(recipient: Mapping[str, str]) -> int:
    """The pid of the session's process; -1, which no process has, if it is unknown."""
    pid = recipient.get("pid", "")
    return int(pid) if pid.isdecimal() else -1


async def _queue(program: str, environ: Mapping[str, str] | None, thread: str) -> WakeOutcome:
    words = [program, "queue", "--thread", thread, "--message", LINE]
    null = subprocess.DEVNULL
    with trio.move_on_after(QUEUE_S):
        try:
            await trio.run_process(words, env=environ, stdin=null, stdout=null, stderr=null)
        except (OSError, subprocess.CalledProcessError):
            return WakeOutcome.REFUSED
        return WakeOutcome.WOKEN
    return WakeOutcome.HELD


async def _end_sleep(environ: Mapping[str, str], thread: str, transcript: str) -> WakeOutcome:
    """Add the wake line to a sleeping turn. HELD if that fails, or if the sleep is over and hooks announce the mail."""
    sleep = await trio.to_thread.run_sync(find_sleep, transcript, abandon_on_cancel=True)
    if sleep is None:
        return WakeOutcome.HELD
    outcome = WakeOutcome.HELD
    line = [{"type": "text", "text": LINE}]
    with trio.move_on_after(API_S), suppress(Exception):
        async with connect(environ) as server:
            await server.call("turn/steer", threadId=thread, expectedTurnId=sleep.turn_id, input=line)
            outcome = WakeOutcome.WOKEN
    return outcome


async def _is_queued(program: str, environ: Mapping[str, str], thread: str) -> bool:
    """Whether an earlier wake left its line: the queue is paused, or the command timed out after it had queued."""
    ours: list[str] = []
    with trio.move_on_after(API_S), suppress(Exception):  # no change in an experimental API may prevent a wake
        async with connect(environ, program) as server:
            ours, _ = await _list(server, thread)
    return bool(ours)


async def _unpause(environ: Mapping[str, str], thread: str) -> None:
    """Start the wake line if it is still queued. Codex rejects this during a turn."""
    with trio.move_on_after(API_S), suppress(Exception):  # on any failure, the line stays queued
        async with connect(environ) as server:
            ours, has_others = await _list(server, thread)
            for duplicate in ours[1:]:
                await server.call("thread/queue/delete", threadId=thread, queuedSubmissionId=duplicate)
            if ours and not has_others:  # after our turn, Codex would run the messages that the user has paused
                await server.call("thread/queue/start", threadId=thread, queuedSubmissionId=ours[0])


async def _list(server: AppServer, thread: str) -> tuple[list[str], bool]:
    """The IDs of the queued wake lines, and whether anything else may be queued."""
    page = await server.call("thread/queue/list", threadId=thread)
    ours = [one["id"] for one in page["data"] if [part.get("text") for part in one["input"]] == [LINE]]
    return ours, len(ours) < len(page["data"]) or bool(page.get("nextCursor"))
