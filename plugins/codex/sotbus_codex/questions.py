"""The questions that Codex's model asks without a dialog. It goes on working, and the answer comes as a prompt."""

from __future__ import annotations

from typing import Any

from sotbus.api import WAKE, decode_json, read_tail

TOOL_NAME = b'"request_user_input_async"'
PROMPT_TYPES = (b'"UserMessage"', b'"user_message"')
"""Text in a message matches none of these, because its quotes are escaped. Older transcripts have the second type."""

MALFORMED = (ValueError, LookupError, TypeError, AttributeError, RecursionError)


def read_open_question(path: str) -> str:
    """Return the last question in a transcript, or ``""`` if the user has written since. A wake does not count."""
    tail = read_tail(path)
    found_at = tail.rfind(TOOL_NAME)
    while found_at >= 0:
        start = tail.rfind(b"\n", 0, found_at) + 1
        line, _, later = tail[start:].partition(b"\n")
        if question := _parse_question(line):
            return "" if any(map(_is_users_prompt, later.split(b"\n"))) else question
        found_at = tail.rfind(TOOL_NAME, 0, start)
    return ""


def _parse_question(line: bytes) -> str:
    """Return the first question of a call to the tool, or ``""`` for any other row."""
    try:
        arguments = decode_json(decode_json(line)["payload"]["arguments"])
        return str(arguments["questions"][0]["title"].strip())
    except MALFORMED:
        return ""


def _is_users_prompt(line: bytes) -> bool:
    if not any(name in line for name in PROMPT_TYPES):
        return False
    try:
        return not _prompt_text(decode_json(line)["payload"]).startswith(WAKE)
    except MALFORMED:
        return False


def _prompt_text(event: Any) -> str:
    if event["type"] == "user_message":
        return str(event["message"])
    return "".join(part.get("text", "") for part in event["item"]["content"])
