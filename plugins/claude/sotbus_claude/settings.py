"""The table ``[plugin.claude]``."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class ClaudeSettings:
    """How Claude Code is woken besides its hook.

    :param socket: whether by a message to the session's own socket.
    """

    socket: bool = False
