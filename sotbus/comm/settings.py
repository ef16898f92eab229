"""Bounds and limits of one client: the environment's, the config's, or the defaults."""

from __future__ import annotations

from sotbus.wire.message import MAX_TEXT_BYTES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

LOCK_WAIT_S = 10.0
"""Registry lock: a join, a leave, a spawn, a work-state declaration (``SOT_LOCK_WAIT_SECS``)."""

TOUCH_WAIT_S = 1.0
"""Registry lock: the best-effort ``last_seen`` touch of a send or a poll."""

INBOX_LOCK_WAIT_S = 2.0
"""Inbox lock of an append (``SOT_INBOX_LOCK_WAIT_SECS``)."""

INBOX_READ_WAIT_S = 3.0
"""Shared inbox lock of a reader (``SOT_INBOX_READ_WAIT_SECS``)."""

MOUNT_WAIT_S = 10.0
"""How long a call into the folder's file system may take, without waits for locks, before the mount counts as hung."""

WAIT_VARIABLES = {
    "lock_wait_s": "SOT_LOCK_WAIT_SECS",
    "inbox_lock_wait_s": "SOT_INBOX_LOCK_WAIT_SECS",
    "inbox_read_wait_s": "SOT_INBOX_READ_WAIT_SECS",
}
"""Each wait, and the variable that overrides the config file."""


class Settings:
    """Waits are in seconds, ``max_text_bytes`` in bytes of UTF-8. ``node_socket``, ``agent_socket`` and
    ``node_state`` are the configured paths, or None; ``terminal`` is the program that a new session runs in.
    ``setup_record`` is the file that ``sotbus setup`` writes; ``autostart_config`` is the config file, if it enables
    autostart.
    """

    def __init__(
        self,
        *,
        lock_wait_s: float = LOCK_WAIT_S,
        touch_wait_s: float = TOUCH_WAIT_S,
        inbox_lock_wait_s: float = INBOX_LOCK_WAIT_S,
        inbox_read_wait_s: float = INBOX_READ_WAIT_S,
        mount_wait_s: float = MOUNT_WAIT_S,
        node_socket: str | None = None,
        agent_socket: str | None = None,
        node_state: str | None = None,
        max_text_bytes: int = MAX_TEXT_BYTES,
        terminal: str | None = None,
        setup_record: str | None = None,
        autostart_config: str | None = None,
    ) -> None:
        self.lock_wait_s = lock_wait_s
        self.touch_wait_s = touch_wait_s
        self.inbox_lock_wait_s = inbox_lock_wait_s
        self.inbox_read_wait_s = inbox_read_wait_s
        self.mount_wait_s = mount_wait_s
        self.node_socket = node_socket
        self.agent_socket = agent_socket
        self.node_state = node_state
        self.max_text_bytes = max_text_bytes
        self.terminal = terminal
        self.setup_record = setup_record
        self.autostart_config = autostart_config

    @classmethod
    def of(cls, environ: Mapping[str, str], max_text_bytes: int = MAX_TEXT_BYTES, **configured: Any) -> Settings:
        """The environment's waits, else the configured values, else the defaults.

        :param configured: as for the constructor; None for a value that is not configured.

        A variable that is not a number of seconds is ignored.
        """
        configured["max_text_bytes"] = max_text_bytes
        values = {name: value for name, value in configured.items() if value is not None}
        for name, variable in WAIT_VARIABLES.items():
            wait_s = seconds(environ.get(variable, ""))
            if wait_s is not None:
                values[name] = wait_s
        return cls(**values)


def seconds(text: str) -> float | None:
    """A wait from the environment: digits, maybe with a fraction, at most a day; None for another text."""
    whole, _, fraction = text.strip().partition(".")
    if (
        not whole.isascii()
        or not whole.isdigit()
        or len(whole) > 5
        or (fraction and not (fraction.isascii() and fraction.isdigit()))
    ):
        return None
    return min(float(f"{whole}.{fraction or 0}"), 86400.0)
