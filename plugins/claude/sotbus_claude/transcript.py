"""Proof from a Claude Code transcript, a file of JSON lines, that the model has received a hook's output."""

from __future__ import annotations

import json

from sotbus.api import read_tail


def has_shown(path: str, token: str) -> bool:
    """Check whether the model has begun a response since the token entered the conversation.

    An API error is stored as a response too. So is each block of a response, and a hook can run between two blocks.
    """
    before, _, after = read_tail(path).partition(token.encode())
    for line in after.split(b"\n")[1:-1]:
        try:
            row = json.loads(line) if b'"assistant"' in line else {}
            response = row["message"]
            is_own = row["type"] == "assistant" and not row.get("isSidechain") and response["model"] != "<synthetic>"
            if is_own and not row.get("isApiErrorMessage") and json.dumps(response["id"]).encode() not in before:
                return True
        except (ValueError, LookupError, TypeError):
            continue
    return False
