"""The built-in waker that wakes a session through its watcher.

The watcher is ``sotbus hook wait``. The agent runs it in the background and starts a turn when it exits with status 2,
so no keystroke is needed.
"""

from __future__ import annotations

import math
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import trio

from sotbus.client.session.session import namespace_mark
from sotbus.protocols import WakeOutcome
from sotbus.wire.results import WaitEnd, Woken

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.wire.resolve.directory import RegisteredSession


RETURN_S = 10.0
"""Seconds that a watcher may need to reach the node, after a wake, the end of a turn or the start of the node."""


@dataclass
class _Watcher:
    session: RegisteredSession
    runs: Callable[[], bool]
    over: trio.Event = field(default_factory=trio.Event)
    why: WaitEnd = WaitEnd.ENDED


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
        self._end(key, WaitEnd.REPLACED)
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
        key = recipient["watcher"]
        self._end(key, WaitEnd.WOKEN)
        self._woken_at[key] = time.monotonic()
        return WakeOutcome.WOKEN

    def has_just_woken(self, session: RegisteredSession) -> bool:
        """Check whether a session lacks a watcher only because that has just woken it."""
        woken_at = self._woken_at.get(watcher_key(session), -math.inf)
        return time.monotonic() - woken_at < RETURN_S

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
                self._end(key, WaitEnd.ENDED)

    def close(self) -> None:
        """End all waits because the node is stopping. The watchers then reconnect to the next node."""
        for key in tuple(self._waiting):
            self._end(key, WaitEnd.ENDED)

    def _end(self, key: str, why: WaitEnd) -> None:
        watcher = self._waiting.pop(key, None)
        if watcher is not None:
            watcher.why = why
            watcher.over.set()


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
