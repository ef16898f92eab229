"""The folder in which Codex keeps its files."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping


def path_in_home(environ: Mapping[str, str], name: str) -> str:
    """Return the path of one of Codex's files; ``""`` if the environment does not determine it."""
    home = environ.get("HOME")
    folder = environ.get("CODEX_HOME") or (f"{home}/.codex" if home else "")
    return f"{folder}/{name}" if folder else ""
