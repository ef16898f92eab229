"""The origin of a Codex conversation, which it calls a thread (as of 0.177.4).

``/new``, ``/clear``, ``/cd`` and ``/worktree`` each open a new thread, and Codex ends the one that the terminal has
left. No hook names that one. After ``/side``, ``codex fork`` and a ``/fork`` in the same folder, both threads go on.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from sotbus.api import decode_json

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


def find_opening_time(conversation: str) -> float:
    """Return the Unix time at which a thread was opened, or 0 if its ID does not show that."""
    try:
        return int(conversation.replace("-", "")[:TIME_DIGITS], 16) / 1000
    except ValueError:
        return 0.0


def is_side_chat(codex_home: str, conversation: str) -> bool:
    """Check whether a thread comes from ``/side``. Its transcript is in the folder of its first day."""
    from pathlib import Path

    day = time.strftime("%Y/%m/%d", time.localtime(find_opening_time(conversation)))
    transcripts = (path for path in Path(codex_home, "sessions", day).glob("*.jsonl") if conversation in path.name)
    return any(read_origin(str(path)).get("thread_source") == SIDE_CHAT for path in transcripts)


def describe_start(conversation: str, source: object, transcript: str) -> dict[str, object]:
    """Return the input fields of a ``start`` hook that let sotbus find the conversation which this one replaces."""
    if not (opened_at := find_opening_time(conversation)):
        return {}
    if source in ("startup", "clear"):
        return {"opened_at": opened_at}
    origin = read_origin(transcript) if source == "fork" else {}
    if not origin.get("forked_from_id") or origin.get("thread_source") == SIDE_CHAT:
        return {}
    return {"opened_at": opened_at, "forked_from": origin["forked_from_id"]}
