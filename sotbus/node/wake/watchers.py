"""Wakes a session by its own watcher: ``sotbus hook wait``, which ends with status 2 once it is told to.

The agent runs it in the background and starts a turn at that status, so no keystroke is needed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

from sotbus.plugin.protocols import WakeOutcome
from sotbus.wire.results import Woken

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from sotbus.resolve.directory import RegisteredSession

WOKEN, REPLACED, ENDED = "woken", "replaced", "ended"
"""Why a watcher's wait is over: mail waits; a newer watcher has its place; the session, or the node, ends."""


class _Watcher:
    def __init__(self, session: RegisteredSession, runs: Callable[[], bool]) -> None:
        self.session = session
        self.runs = runs
        self.over = trio.Event()
        self.why = ENDED


class Watchers:
    """The watchers of this node's sessions, one for each. The core's own :class:`~sotbus.plugin.protocols.Waker`."""

    def __init__(self) -> None:
        self._waiting: dict[str, _Watcher] = {}

    def __repr__(self) -> str:
        return f"<Watchers, {len(self._waiting)}>"

    def __len__(self) -> int:
        return len(self._waiting)

    async def wait(self, session: RegisteredSession, runs: Callable[[], bool]) -> Woken:
        """Wait until a session is to wake; an older watcher of it is over at once.

        :param runs: whether the watcher's process still runs. A wake given to a killed one would be lost.

        *Cancellation*: the watcher's place is free.
        """
        key = watcher_key(session)
        self._end(key, REPLACED)
        own = self._waiting[key] = _Watcher(session, runs)
        try:
            await own.over.wait()
        finally:
            if self._waiting.get(key) is own:
                del self._waiting[key]
        return Woken(why=own.why)

    def facts(self, _: Mapping[str, str]) -> dict[str, str]:
        return {}

    async def wake(self, recipient: Mapping[str, str], _: int) -> WakeOutcome:
        """WOKEN where the session has a watcher."""
        if not await self.check(recipient):
            return WakeOutcome.REFUSED
        self._end(recipient["watcher"], WOKEN)
        return WakeOutcome.WOKEN

    async def check(self, recipient: Mapping[str, str]) -> bool:
        await trio.lowlevel.checkpoint()
        watcher = self._waiting.get(recipient["watcher"])
        return watcher is not None and watcher.runs()

    def end_without(self, is_live: Callable[[RegisteredSession], bool]) -> None:
        """Drop the watchers that have ended, or whose sessions have."""
        for key, watcher in tuple(self._waiting.items()):
            if not (watcher.runs() and is_live(watcher.session)):
                self._end(key, ENDED)

    def close(self) -> None:
        """The node ends; the watchers look for the next one."""
        for key in tuple(self._waiting):
            self._end(key, ENDED)

    def _end(self, key: str, why: str) -> bool:
        watcher = self._waiting.pop(key, None)
        if watcher is not None:
            watcher.why = why
            watcher.over.set()
        return watcher is not None


def watcher_key(session: RegisteredSession) -> str:
    """A watcher belongs to a process, and serves whichever conversation that process has open."""
    process = f"{session.process.pid}-{session.process.start}" if session.process else ""
    return f"{process}-{session.instance}" if session.shared else process


def key_of(session: RegisteredSession) -> str:
    """What tells a session from all others, as text."""
    return f"{session.instance} {session.harness}"
