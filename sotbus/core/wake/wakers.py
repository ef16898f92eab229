"""The node's list of wakers, and the two that are built in: a session's watcher, and the user's wake command.

The watcher is ``sotbus hook wait``. The agent runs it in the background and starts a turn when it exits with status 2,
so no keystroke is needed. The wake command is any program that the user chooses, for example one that shows a desktop
notification.
"""

from __future__ import annotations

import math
import os
import signal
import subprocess
import time
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from sotbus.client.session.session import namespace_mark
from sotbus.core.send.admission import Rates
from sotbus.errors import SotbusError
from sotbus.links.outages import RateLimited
from sotbus.machine.processes import environ_at_start
from sotbus.protocols import WakeOutcome
from sotbus.wire.results import Woken

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.machine.process_watch import Processes
    from sotbus.protocols import Notification, Waker
    from sotbus.wire.resolve.directory import RegisteredSession


WOKEN, REPLACED, ENDED = "woken", "replaced", "ended"
"""Reasons for ending a watcher's wait: mail arrived, a newer watcher replaced it, or the session or node ended."""

HOOK, COMMAND = "hook", "command"
"""The names of the built-in wakers. Whether the command reaches a session shows only when it is run."""

RETURN_S = 10.0
"""Seconds that a watcher may need to reach the node, after a wake, the end of a turn or the start of the node."""

COMMAND_TIMEOUT_S = 10.0
"""Seconds that the user's wake command may run before it is killed, together with its process group."""

COMMANDS_PER_MINUTE = 30

MAX_OUTPUT = 500

SESSION_VARIABLES = ("watcher", "session", "handle", "address", "harness", "conversation", "pid", "owed")
"""The keys of a wake's ``recipient``, which the wake command gets as ``SOTBUS_WAKE_`` variables."""


class _Watcher:
    def __init__(self, session: RegisteredSession, runs: Callable[[], bool]) -> None:
        self.session = session
        self.runs = runs
        self.over = trio.Event()
        self.why = ENDED


class Watchers:
    """The built-in :class:`~sotbus.protocols.Waker` that wakes a session through its watcher.

    A watcher is a ``sotbus hook wait`` process that waits on a request to the node. Each session has at most one.
    """

    def __init__(self) -> None:
        self._waiting: dict[str, _Watcher] = {}
        self._woken_at: dict[str, float] = {}
        self._died_at: dict[str, float] = {}

    def __repr__(self) -> str:
        return f"<Watchers, {len(self._waiting)}>"

    def __len__(self) -> int:
        return len(self._waiting)

    async def wait(self, session: RegisteredSession, runs: Callable[[], bool]) -> Woken:
        """Wait, on behalf of a ``sotbus hook wait`` process, until its session should wake. Return why the wait ended.

        If an older ``sotbus hook wait`` process is waiting for the same session, the older one's wait ends at once.

        :param runs: returns whether the waiting process still runs. This is checked because a wake sent to a dead
            process would be lost.

        *Cancellation*: the process is no longer registered as waiting.
        """
        key = watcher_key(session)
        self._end(key, REPLACED)
        watcher = _Watcher(session, runs)
        self._waiting[key] = watcher
        try:
            await watcher.over.wait()
        finally:
            if self._waiting.get(key) is watcher:
                del self._waiting[key]
        return Woken(why=watcher.why)

    def facts(self, _: Mapping[str, str]) -> dict[str, str]:
        return {}

    async def wake(self, recipient: Mapping[str, str], _: int) -> WakeOutcome:
        """Wake a session by answering its waiting ``sotbus hook wait`` process.

        Return WOKEN, or REFUSED if the session has no such process.
        """
        if not await self.check(recipient):
            return WakeOutcome.REFUSED
        self._end(recipient["watcher"], WOKEN)
        self._woken_at[recipient["watcher"]] = time.monotonic()
        return WakeOutcome.WOKEN

    def has_just_woken(self, session: RegisteredSession) -> bool:
        """Check whether a session lacks a watcher only because that has just woken it."""
        return time.monotonic() - self._woken_at.get(watcher_key(session), -math.inf) < RETURN_S

    async def check(self, recipient: Mapping[str, str]) -> bool:
        await trio.lowlevel.checkpoint()
        return self.has(recipient["watcher"])

    def has(self, key: str) -> bool:
        """Check whether a running watcher waits under this :func:`watcher_key`. Any thread may call this."""
        watcher = self._waiting.get(key)
        return watcher is not None and watcher.runs()

    def died_at(self, key: str) -> float:
        """Return when the last watcher under this key was found killed, or 0. Any thread may call this.

        The time is in seconds since the epoch, and is kept for ``RETURN_S``.
        """
        watcher = self._waiting.get(key)
        if watcher is None:
            return self._died_at.get(key, 0.0)
        if watcher.runs():
            return 0.0
        return time.time()

    def end_without(self, is_live: Callable[[RegisteredSession], bool]) -> None:
        """End each pending :meth:`wait` whose ``sotbus hook wait`` process has exited, or whose session is not live."""
        self._woken_at = {key: at for key, at in self._woken_at.items() if time.monotonic() - at < RETURN_S}
        self._died_at = {key: at for key, at in self._died_at.items() if time.time() - at < RETURN_S}
        for key, watcher in tuple(self._waiting.items()):
            if not (watcher.runs() and is_live(watcher.session)):
                self._died_at[key] = time.time()
                self._end(key, ENDED)

    def close(self) -> None:
        """End all waits because the node is stopping. The watchers then reconnect to the next node."""
        for key in tuple(self._waiting):
            self._end(key, ENDED)

    def _end(self, key: str, why: str) -> None:
        watcher = self._waiting.pop(key, None)
        if watcher is not None:
            watcher.why = why
            watcher.over.set()


class Wakers:
    """The node's wakers, in the order in which they are tried. The first one that does not refuse handles a wake.

    :param others: pairs of name and waker, which follow the watchers.
    :param uses_hook: the config's ``wake.hook``.
    """

    def __init__(self, others: Sequence[tuple[str, Waker]], processes: Processes, *, uses_hook: bool) -> None:
        self.watchers = Watchers()
        self.uses_hook = uses_hook
        self._hook_only: Sequence[tuple[str, Waker]] = [(HOOK, self.watchers)] if uses_hook else []
        self._all = [*self._hook_only, *others]
        self._processes = processes

    def allowed(self, session: RegisteredSession) -> Sequence[tuple[str, Waker]]:
        """Return the wakers that may act on a session. One in a container is woken only through its own hook.

        The others would run programs on the host, or type into its terminals, as the session's environment directs.
        """
        return self._hook_only if self._processes.is_contained(session.process) else self._all

    def environ(self, session: RegisteredSession) -> Mapping[str, str]:
        """Return a session's environment, or nothing if it shares its process or is in a container. This may block."""
        is_shared = session.shared and session.harness
        if session.process is None or is_shared or self._processes.is_contained(session.process):
            return {}
        return environ_at_start(session.process.pid, self._processes.proc)

    async def first_reaching(self, session: RegisteredSession, environ: Mapping[str, str], transcript: str) -> str:
        """Return the name of the first waker besides the watchers that could reach a session, or ``""``.

        *Errors*: SotbusError from a waker that applies to the session but cannot wake it.
        """
        others = self.allowed(session)[len(self._hook_only) :]
        for name, waker in others:
            facts = waker.facts(environ)
            if not hasattr(waker, "check"):  # it cannot be asked, so assume that it does
                return name
            reaches = await waker.check({**describe(session, facts), "transcript": transcript})
            if reaches is None:  # it cannot tell, so go by whether it recognizes the environment
                reaches = bool(facts)
            if reaches:
                return name
        return ""


def describe(session: RegisteredSession, facts: Mapping[str, str]) -> dict[str, str]:
    """Build the dict that describes a session to a waker.

    :param facts: what the waker found in the session's environment, such as a tmux pane.
    """
    return {
        **facts,
        "watcher": watcher_key(session),
        "session": wake_key(session),
        "handle": session.handle,
        "address": str(session.instance),
        "harness": session.harness,
        "conversation": session.conversation,
        "pid": str(session.process.pid) if session.process is not None else "",
    }


def watcher_key(session: RegisteredSession) -> str:
    """Return the key under which a session's watcher (its ``sotbus hook wait`` process) is registered.

    The key normally names only the agent's process, because a watcher serves whichever conversation that process has
    open. If the process runs several sessions at once, each has its own watcher, and the key includes the session's ID.
    """
    key = ""
    process = session.process
    if process is not None:
        key = f"{process.pid}-{process.start}"
        namespace = namespace_mark(process.pidns)
        if namespace:
            key += f"-{namespace}"
    if session.shared:
        key += f"-{session.instance}"
    return key


def wake_key(session: RegisteredSession) -> str:
    """Return a string that uniquely identifies a session: its ID and its harness."""
    return f"{session.instance} {session.harness}"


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
                if process.stdin is not None:
                    async with process.stdin:
                        with suppress(trio.BrokenResourceError):  # the command need not read its input
                            await process.stdin.send_all(text)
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
            return ""
        if bound.cancelled_caught:
            why = f"timed out after {COMMAND_TIMEOUT_S:g}s"
        else:
            why = f"exited with status {process.returncode}"
        return f"{self._path} {why}: {output.decode('utf-8', 'replace').strip()}"
