"""The origin of a Codex conversation, which it calls a thread (as of 0.177.4).

``/new``, ``/clear``, ``/cd`` and ``/worktree`` each open a new thread, and Codex ends the one that the terminal has
left. No hook names that one. After ``/side``, ``codex fork`` and a ``/fork`` in the same folder, both threads go on.
"""

from __future__ import annotations

from sotbus.api import decode_json

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

SIDE_CHAT = "tui_side_chat"

TIME_DIGITS = 12
"""A thread's ID is a UUID of version 7, which begins with its creation time in milliseconds (RFC 9562)."""


def read_origin(transcript: str) -> Mapping[str, object]:
    """Return the first row of a transcript, which describes the thread; it is empty if that cannot be read."""
    try:
        with open(transcript, "rb") as file:
            return dict(decode_json(file.readline())["payload"])
    except (OSError, ValueError, LookupError, TypeError):
        return {}


def describe_start(conversation: str, source: object, transcript: str) -> dict[str, object]:
    """Return the input fields of a ``start`` hook that let sotbus find the conversation which this one replaces."""
    try:
        opened_at = int(conversation.replace("-", "")[:TIME_DIGITS], 16) / 1000
    except ValueError:
        return {}
    if source in ("startup", "clear"):
        return {"opened_at": opened_at}
    origin = read_origin(transcript) if source == "fork" else {}
    if not origin.get("forked_from_id") or origin.get("thread_source") == SIDE_CHAT:
        return {}
    return {"opened_at": opened_at, "forked_from": origin["forked_from_id"]}
