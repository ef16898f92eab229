"""Wakes an idle session of Claude Code by its messaging socket: it shows the line as another session's message.

The socket is documented and its lines are not. So a session that does not begin a turn for one is never sent another.
"""

from __future__ import annotations

import json
import os
import stat
from collections.abc import Callable, Mapping

import trio

from sotbus.api import WAKE, WakeOutcome
from sotbus_claude.harness import Claude
from sotbus_claude.session_files import state_of

BOUND_S = 5.0
"""How long the session may take to begin its turn."""

LOOK_S = 0.05


class SocketWaker:
    """See :class:`sotbus.api.Waker`. :param state: what the process with a pid says of itself now."""

    def __init__(self, state: Callable[[int], Mapping[str, object]] | None = None) -> None:
        self._state = state or (lambda pid: state_of(os.environ, pid))
        self._deaf: set[str] = set()

    def facts(self, _: Mapping[str, str]) -> dict[str, str]:
        return {}

    async def wake(self, recipient: Mapping[str, str], _: int) -> WakeOutcome:
        """WOKEN once the session says that it works; REFUSED for a session without such a socket, and for one that has
        not begun a turn for a line before.
        """
        await trio.lowlevel.checkpoint()
        conversation, pid = recipient.get("conversation", ""), int(recipient.get("pid") or 0)
        if recipient.get("harness") != "claude" or not pid or conversation in self._deaf:
            return WakeOutcome.REFUSED
        state = await self._ask(pid)
        path = state.get("messagingSocketPath")
        if state.get("sessionId") != conversation or not isinstance(path, str) or not _is_ours(path):
            return WakeOutcome.REFUSED
        if state.get("status") != "idle":
            return WakeOutcome.HELD
        how = await trio.to_thread.run_sync(Claude().how_to_read, abandon_on_cancel=True)
        message = {"type": "user", "session_id": conversation, "message": {"role": "user", "content": f"{WAKE}: {how}"}}
        self._deaf.add(conversation)
        with trio.move_on_after(BOUND_S):
            try:
                async with await trio.open_unix_socket(path) as stream:
                    await stream.send_all(json.dumps(message).encode() + b"\n")
                    while (await self._ask(pid)).get("status") == "idle":
                        await trio.sleep(LOOK_S)
            except OSError:
                return WakeOutcome.REFUSED
            self._deaf.discard(conversation)
            return WakeOutcome.WOKEN
        return WakeOutcome.REFUSED

    async def _ask(self, pid: int) -> Mapping[str, object]:
        """The state, read in a thread: the home folder may be on a server that hangs."""
        return await trio.to_thread.run_sync(self._state, pid, abandon_on_cancel=True)


def _is_ours(path: str) -> bool:
    """Whether a path is a socket of this user."""
    try:
        found = os.lstat(path)
    except (OSError, ValueError):
        return False
    return stat.S_ISSOCK(found.st_mode) and found.st_uid == os.geteuid()
