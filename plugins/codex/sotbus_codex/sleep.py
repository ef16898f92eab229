"""The model's tool ``clock.sleep``, which lasts up to 12 hours.

Only input for the running turn ends it early. Queued messages and the output of background hooks wait for its end.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any, NamedTuple

from sotbus.api import arguments_of, decode_json, read_lines_backwards
from sotbus_codex.transcript import EVENT

CALLS = ("function_call", "custom_tool_call")
OUTPUTS = ("function_call_output", "custom_tool_call_output")


class Sleep(NamedTuple):
    """A running sleep, with its end as a Unix time, and the ID of its turn."""

    until: float
    turn_id: str


def find_sleep(path: str) -> Sleep | None:
    """Return the sleep that the last response in a transcript has begun, unless it has returned."""
    returned = set()
    for line in read_lines_backwards(path):
        if EVENT.search(line):
            return None
        try:
            row = decode_json(line)
            item = row["payload"]
            if item["type"] in OUTPUTS:
                returned.add(item["call_id"])
            elif item["type"] in CALLS and item["call_id"] in returned:  # results are written in the order of the calls
                return None
            elif (item.get("namespace"), item.get("name")) == ("clock", "sleep"):
                return _parse_sleep(row)
        except (ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError):
            continue
    return None


def _parse_sleep(row: Any) -> Sleep:
    item = row["payload"]
    began_at = datetime.fromisoformat(row["timestamp"]).timestamp()
    length_s = decode_json(item["arguments"])["duration_ms"] / 1000
    return Sleep(began_at + length_s, item["internal_chat_message_metadata_passthrough"]["turn_id"])


def is_steerable(pid: int) -> bool:
    """Check whether a process is the daemon. ``codex --no-daemon`` and an editor's server take no input from others."""
    try:
        words = arguments_of(pid)
    except OSError:
        return False
    return "app-server" in words and "unix://" in words
