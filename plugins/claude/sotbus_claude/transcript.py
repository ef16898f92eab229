"""Facts from a Claude Code transcript, a file of JSON lines, such as that the model has received a hook's output."""

from __future__ import annotations

import re

from sotbus.api import decode_json, encode_json, read_tail

INTERRUPTED = "[Request interrupted by user"

NAME_ROW = b'{"type":"custom-title",'
"""The beginning of a row with a name. A generated title has another type."""

MOVED_ROW = b'{"type":"continued-in",'
"""The beginning of the last row of a conversation that has gone on in the background, under another ID."""


def has_shown(path: str, token: str) -> bool:
    """Check whether the model has begun a response since the token entered the conversation.

    An API error is stored as a response too. So is each block of a response, and a hook can run between two blocks.
    """
    before, _, after = read_tail(path).partition(token.encode())
    for line in after.split(b"\n")[1:-1]:
        try:
            row = decode_json(line) if b'"assistant"' in line else {}
            response = row["message"]
            is_own = row["type"] == "assistant" and not row.get("isSidechain") and response["model"] != "<synthetic>"
            if is_own and not row.get("isApiErrorMessage") and encode_json(response["id"]).encode() not in before:
                return True
        except (ValueError, LookupError, TypeError):
            continue
    return False


def last_given_name(path: str) -> str:
    """Return the conversation's last name from ``/rename`` or ``--name``, or ``""``."""
    _, found, after = read_tail(path).rpartition(NAME_ROW)
    try:
        name = decode_json(found + after.partition(b"\n")[0])["customTitle"] if found else ""
    except (ValueError, LookupError):
        return ""
    return name if isinstance(name, str) and not is_branch_title(name) else ""


def is_branch_title(name: str) -> bool:
    """Check whether ``/branch`` has made up a name, which it then stores as the user's."""
    return re.search(r" \(Branch( \d+)?\)$", name) is not None


def has_moved(path: str) -> bool:
    """Check whether the conversation has gone on in a background session, and has had no message since."""
    _, found, after = read_tail(path).rpartition(MOVED_ROW)
    return bool(found) and b'"parentUuid"' not in after


def was_interrupted(path: str) -> bool:
    """Check whether the last message of the main conversation is the mark that Esc leaves."""
    for line in reversed(read_tail(path).split(b"\n")):
        try:
            row = decode_json(line)
            if row["type"] in ("user", "assistant") and not row.get("isSidechain"):
                return row["type"] == "user" and bool(row["message"]["content"][-1]["text"].startswith(INTERRUPTED))
        except (ValueError, LookupError, TypeError, AttributeError):
            if b'"message"' in line:
                return False
    return False
