"""Reads Codex's ``.rules`` files, which list the commands that run outside its sandbox without a dialog."""

from __future__ import annotations

import ast
import glob
import shlex
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, product

from sotbus.api import decode_text, read_whole

MAX_PREFIXES = 1000
"""The most combinations of one rule's alternatives that are examined."""


def allowed_commands(folder: str) -> Iterator[tuple[str, str]]:
    """Yield the allowed prefixes of a settings folder, as :meth:`sotbus.api.Installer.allowed_commands` does."""
    for path in sorted(glob.glob(f"{glob.escape(folder)}/rules/*.rules")):
        for prefix in map(shlex.join, _allowed_prefixes(path)):
            yield f"{path} allows the prefix [{prefix}]", f"{prefix.replace('*', '_')} *"  # Codex has no wildcards


def _allowed_prefixes(path: str) -> Iterator[tuple[str, ...]]:
    """Yield the prefixes that a file allows. It is in Starlark, which Python can parse; computed rules are skipped."""
    try:
        nodes = ast.walk(ast.parse(decode_text(read_whole(path))))
    except (OSError, SyntaxError, ValueError, RecursionError):
        return
    for call in nodes:
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Name) and call.func.id == "prefix_rule":
            given = dict(zip(("pattern", "decision"), call.args, strict=False))
            given |= {keyword.arg: keyword.value for keyword in call.keywords if keyword.arg}
            with suppress(KeyError, TypeError, ValueError):
                if "decision" not in given or ast.literal_eval(given["decision"]) == "allow":
                    pattern = ast.literal_eval(given["pattern"])
                    choices = (map(str, word if isinstance(word, list) else [word]) for word in pattern)
                    yield from islice(product(*choices), MAX_PREFIXES)
