"""Reads the state of a turn, and what the model has received, from a Codex transcript, a file of JSON lines."""

from __future__ import annotations

import json
import re

from sotbus.api import read_tail

STARTED = "task_started"

EVENT = re.compile(rb'"type": ?"event_msg", ?"payload": ?\{"type": ?"(task_started|task_complete|turn_aborted)"')
"""Text in a message cannot match, because its quotes are escaped."""

RESPONSES = ("reasoning", "function_call", "custom_tool_call")
"""The kinds of item, besides its messages, that only the model produces."""


def last_turn_event(path: str) -> str:
    """The last start or end of a turn; empty if the file is unreadable or has none near its end."""
    events: list[bytes] = EVENT.findall(read_tail(path))
    return events[-1].decode() if events else ""


def has_shown(path: str, token: str) -> bool:
    """Check whether the model has responded to a request that contained the token.

    A hook can run between two items of one response. Newer transcripts number the items, and say for each response
    which ones the model had been sent.
    """
    before, found, after = read_tail(path).partition(token.encode())
    offered = None
    for line in (before.rpartition(b"\n")[2] + found + after).split(b"\n")[:-1] if found else ():
        try:
            row = json.loads(line)
            item, numbers = row["payload"], row.get("metadata") or {}
            if row["type"] != "response_item":
                continue
            if offered is None:
                offered = numbers.get("history_sequence", 0) if found in line else None
                continue
            is_response = item["type"] in RESPONSES or item.get("role") == "assistant"
            if is_response and numbers.get("sampled_through_sequence", offered) >= offered:
                return True
        except (ValueError, LookupError, TypeError, AttributeError):
            continue
    return False
