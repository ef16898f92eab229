"""Edit a JSON or TOML settings file atomically, keeping its other content, its mode and any symbolic link to it."""

from __future__ import annotations

import json
import os
import re
import stat
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import tomli
import tomlkit
from tomlkit.exceptions import TOMLKitError

from sotbus.comm.folder import remove_quietly, sync_folder
from sotbus.errors import ConfigError
from sotbus.files import sync_file

T = TypeVar("T")


def edit(path: str, change: Callable[[Any], T], *, dry_run: bool = False) -> T:
    """Call ``change`` with the parsed file, write the file if it changed, and return the call's result.

    A missing file counts as empty. *Errors*: ConfigError; the file is unchanged then.
    """
    try:
        old = read(path)
        new, result = (_edit_json if path.endswith((".json", ".jsonc")) else edit_toml)(old, change)
        if new != old and not dry_run:
            write(path, new)
    except OSError as error:
        raise ConfigError(f"{path} cannot be edited: {error.strerror}", hint="fix that and try again") from error
    except (ValueError, TypeError, AttributeError) as error:
        raise ConfigError(f"{path} has unexpected content: {error}", hint="fix the file and try again") from error
    return result


def _edit_json(text: str, change: Callable[[Any], T]) -> tuple[str, T]:
    before, document = (json.loads(text.strip() or "{}") for _ in range(2))
    result = change(document)
    if document == before:
        return text, result
    indent = re.search(r"^[ \t]+", text, re.MULTILINE)
    return json.dumps(document, indent=indent[0] if indent else 2, ensure_ascii=False) + "\n", result


def edit_toml(text: str, change: Callable[[Any], T]) -> tuple[str, T]:
    """Return the changed text and the call's result. The change is also made to plain data, to verify tomlkit's output.

    *Errors*: ValueError.
    """
    expected = tomli.loads(text)
    result = change(expected)
    if expected == tomli.loads(text):
        return text, result
    document = tomlkit.parse(text)
    try:
        change(document)
    except TOMLKitError as error:
        raise ValueError(error) from error
    new = document.as_string()
    if _without_empty(tomli.loads(new)) != _without_empty(expected):
        raise ValueError("editing it would change other settings; write its tables with [headers]")
    return new, result


def _without_empty(value: object) -> object:
    if not isinstance(value, dict):
        return value
    return {key: kept for key, item in value.items() if (kept := _without_empty(item)) != {}}


def put(document: Any, keys: tuple[str, ...], value: object) -> bool:
    """Set a nested key unless it is set; return whether it was added."""
    first, rest = keys[0], keys[1:]
    if first in document:
        return bool(rest) and put(document[first], rest, value)
    for key in reversed(rest):
        value = {key: value}
    document[first] = value
    return True


def read(path: str) -> str:
    """A file's text, ``""`` if it is missing. *Errors*: OSError, ValueError."""
    try:
        return Path(path).read_bytes().decode("utf-8-sig")
    except FileNotFoundError:
        return ""


def write(path: str, text: str) -> None:
    """Replace a file, or the target of a link, by a synced new one. *Errors*: OSError."""
    target = Path(os.path.realpath(path))
    target.parent.mkdir(0o700, parents=True, exist_ok=True)
    fd, temporary = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.")
    try:
        with open(fd, "wb") as file:
            if target.exists():
                os.fchmod(fd, stat.S_IMODE(target.stat().st_mode))
            file.write(text.encode())
            file.flush()
            sync_file(fd)
        os.replace(temporary, target)
    finally:
        remove_quietly(temporary)
    sync_folder(str(target.parent))
