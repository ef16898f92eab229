"""The built-in waker that runs the user's wake command.

That is any program that the user chooses, for example one that shows a desktop notification.
"""

from __future__ import annotations

import os
import signal
import subprocess
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.core.send.admission import Rates
from sotbus.errors import SotbusError
from sotbus.links.outages import RateLimited
from sotbus.protocols import WakeOutcome

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.protocols import Notification


COMMAND_TIMEOUT_S = 10.0
"""Seconds that the user's wake command may run before it is killed, together with its process group."""

COMMANDS_PER_MINUTE = 30
"""Maximum number of wakes a minute that run the command, for all sessions together."""

MAX_OUTPUT = 500
"""Maximum number of bytes of a failed command's output that are reported."""

SESSION_VARIABLES = ("watcher", "session", "handle", "address", "harness", "conversation", "pid", "owed")
"""The keys of a wake's ``recipient``, which the wake command gets as ``SOTBUS_WAKE_`` variables."""


class CommandWaker:
    """A waker that runs the user's wake command, for a session or to notify the person.

    The command's environment variables name the recipient, but never contain a message.

    :param path: the program's path.
    :param report: called with an error message, including the program's output, if the program fails.
    """

    def __init__(self, path: str, report: Callable[[str], object]) -> None:
        self._path = path
        self._report = report
        self._rates = Rates(COMMANDS_PER_MINUTE, trio.current_time)

    def __repr__(self) -> str:
        return f"<CommandWaker {self._path}>"

    def facts(self, _: Mapping[str, str]) -> dict[str, str]:
        return {}

    async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
        """Run the user's wake command. Return WOKEN if it exits with status 0, and REFUSED if it fails.

        If the command has been run too often recently, do not run it, and return HELD (try again later).
        """
        try:
            self._rates.take("")
        except RateLimited:
            return WakeOutcome.HELD
        failure = await self._run({**recipient, "unread": str(unread)}, b"")
        if failure:
            self._report(failure)
            return WakeOutcome.REFUSED
        return WakeOutcome.WOKEN

    async def notify(self, notification: Notification) -> None:
        """Run the command with a notification's body on standard input. *Errors*: SotbusError if it fails.

        The variables that name a session are empty, so that a command which types into one cannot answer its dialog.
        """
        values = dict.fromkeys(SESSION_VARIABLES, "")
        values.update(unread="0", event=" ".join(notification.kinds), title=notification.title)
        failure = await self._run(values, f"{notification.body}\n".encode())
        if failure:
            raise SotbusError(failure, hint="check [wake] command, then run 'sotbus notify'")

    async def check_notify(self) -> list[SotbusError]:
        await trio.lowlevel.checkpoint()
        return []

    async def _run(self, values: Mapping[str, str], text: bytes) -> str:
        """Run the command with these ``SOTBUS_WAKE_`` variables and this input. Return why it failed, or ``""``."""
        variables = {f"SOTBUS_WAKE_{name.upper()}": value for name, value in values.items()}
        environ = {**os.environ, **variables}
        try:
            process = await trio.lowlevel.open_process(
                [self._path],
                stdin=subprocess.PIPE if text else subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                env=environ,
                start_new_session=True,
            )
        except (OSError, ValueError) as error:  # ValueError: a NUL in a variable, such as the conversation's name
            reason = getattr(error, "strerror", None) or error
            return f"cannot run {self._path}: {reason}"
        output = bytearray()
        try:
            with trio.move_on_after(COMMAND_TIMEOUT_S) as bound:
                await _write_input(process, text)
                await _read_output(process, into=output)
                await process.wait()
        finally:
            await _kill_if_running(process)
        if process.returncode == 0:
            return ""
        if bound.cancelled_caught:
            why = f"timed out after {COMMAND_TIMEOUT_S:g}s"
        else:
            why = f"exited with status {process.returncode}"
        return f"{self._path} {why}: {output.decode('utf-8', 'replace').strip()}"


async def _write_input(process: trio.Process, text: bytes) -> None:
    if process.stdin is None:
        return
    async with process.stdin:
        with suppress(trio.BrokenResourceError):  # the command need not read its input
            await process.stdin.send_all(text)


async def _read_output(process: trio.Process, *, into: bytearray) -> None:
    """Read a process's output to its end. The first ``MAX_OUTPUT`` bytes stay in ``into`` even after a cancellation."""
    assert process.stdout is not None
    async for piece in process.stdout:
        room = MAX_OUTPUT - len(into)
        into.extend(piece[:room])


async def _kill_if_running(process: trio.Process) -> None:
    """Kill a process with its process group, and wait for it even if the caller is cancelled."""
    if process.returncode is None:
        os.killpg(process.pid, signal.SIGKILL)
        with trio.CancelScope(shield=True):
            await process.wait()
