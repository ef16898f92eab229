"""A waker that runs a program chosen by the user, for example to show a desktop notification."""

from __future__ import annotations

import os
import signal
import subprocess
from typing import TYPE_CHECKING

import trio

from sotbus.node.send.admission import RateLimited, Rates
from sotbus.plugin.protocols import WakeOutcome

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

BOUND_S = 10.0
"""Seconds that the program may run before it is killed, together with its process group."""

PER_MINUTE = 30

MAX_OUTPUT = 500


class CommandWaker:
    """A waker that runs a program. The program's environment names the recipient, but never contains a message.

    :param path: the program's path.
    :param report: called with an error message, including the program's output, if the program fails.
    """

    def __init__(self, path: str, report: Callable[[str], object]) -> None:
        self._path = path
        self._report = report
        self._rates = Rates(PER_MINUTE, trio.current_time)

    def __repr__(self) -> str:
        return f"<CommandWaker {self._path}>"

    def facts(self, _: Mapping[str, str]) -> dict[str, str]:
        return {}

    async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
        """Run the program. Return WOKEN if it exits with 0, HELD if it is rate-limited, and otherwise REFUSED."""
        try:
            self._rates.take("")
        except RateLimited:
            return WakeOutcome.HELD
        named = {f"SOTBUS_WAKE_{name.upper()}": value for name, value in recipient.items()}
        environ = {**os.environ, **named, "SOTBUS_WAKE_UNREAD": str(unread)}
        with open(os.devnull, "rb") as nothing:
            try:
                process = await trio.lowlevel.open_process(
                    [self._path],
                    stdin=nothing,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                    env=environ,
                    start_new_session=True,
                )
            except (OSError, ValueError) as error:  # ValueError: a NUL in a variable, such as the conversation's name
                self._report(f"cannot run {self._path}: {getattr(error, 'strerror', None) or error}")
                return WakeOutcome.REFUSED
        output = bytearray()
        try:
            with trio.move_on_after(BOUND_S) as bound:
                assert process.stdout is not None
                async for piece in process.stdout:
                    output += piece[: MAX_OUTPUT - len(output)]
                await process.wait()
        finally:
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)
                with trio.CancelScope(shield=True):
                    await process.wait()
        if process.returncode == 0:
            return WakeOutcome.WOKEN
        why = f"timed out after {BOUND_S:g}s" if bound.cancelled_caught else f"exited with status {process.returncode}"
        self._report(f"{self._path} {why}: {output.decode('utf-8', 'replace').strip()}")
        return WakeOutcome.REFUSED
