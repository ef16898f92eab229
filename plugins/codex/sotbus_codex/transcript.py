"""Reads the state of a turn from a Codex transcript, a file of JSON lines."""

from __future__ import annotations

import os
import re

STARTED = "task_started"

EVENT = re.compile(rb'"type": ?"event_msg", ?"payload": ?\{"type": ?"(task_started|task_complete|turn_aborted)"')
"""Text in a message cannot match, because its quotes are escaped."""

TAIL_BYTES = 4 << 20


def last_turn_event(path: str) -> str:
    """The last start or end of a turn; empty if the file is unreadable or has none near its end."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        try:
            tail = os.pread(fd, TAIL_BYTES, max(0, os.fstat(fd).st_size - TAIL_BYTES))
        finally:
            os.close(fd)
    except (OSError, ValueError):
        return ""
    events: list[bytes] = EVENT.findall(tail)
    return events[-1].decode() if events else ""
