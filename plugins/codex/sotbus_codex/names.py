"""The names of conversations, in ``session_index.jsonl``, to which Codex appends a line for each change.

A generated title has the same form as a name from ``/rename``. But Codex generates one only for a conversation without
a name, after its first prompt. So a name is the user's if it is older than that prompt, or has replaced another.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.api import decode_json, read_tail
from sotbus_codex.home import path_in_home

if TYPE_CHECKING:
    from collections.abc import Mapping


def index_path(environ: Mapping[str, str]) -> str:
    """Return the path of the file; ``""`` if the environment does not determine it."""
    return path_in_home(environ, "session_index.jsonl")


def read_names(path: str, conversation: str) -> list[str]:
    """Return the names that a conversation has had, oldest first."""
    names = []
    wanted = conversation.encode("ascii", "replace")
    for line in read_tail(path).splitlines():
        if wanted not in line:
            continue
        try:
            row = decode_json(line)
            if row["id"] == conversation and isinstance(row["thread_name"], str):
                names.append(row["thread_name"])
        except (ValueError, LookupError, TypeError):
            continue
    return names
