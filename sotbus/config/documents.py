"""Editing of a JSON, TOML or YAML settings file that preserves its other text, its encoding, mode and links."""

from __future__ import annotations

import errno
import os
import stat
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from sotbus.config.baseline import Baseline
from sotbus.config.syntax.json_text import JsonSyntax
from sotbus.config.syntax.patch import Syntax, added, patch, plain
from sotbus.config.syntax.toml_text import TomlSyntax
from sotbus.errors import ConfigError
from sotbus.folder.folder import remove_quietly, sync_folder
from sotbus.machine import system
from sotbus.machine.files import read_regular
from sotbus.machine.text import decode_text, encode_like, syntax_error

T = TypeVar("T")

READ_ONLY = (errno.EROFS, errno.EACCES, errno.EPERM)

NOT_REPLACEABLE = (errno.EBUSY, errno.EXDEV, *READ_ONLY)
"""The error numbers from replacing a file that is a mount point or is in a read-only folder.

Such a file may still be writable in place.
"""


class ManualEditError(ConfigError):
    """A settings file that only the user can change. ``instructions`` are lines that show the change."""

    def __init__(self, text: str, instructions: Sequence[str]) -> None:
        super().__init__(text, hint="change it by hand")
        self.instructions = instructions


def load(path: str, *, suffix: str = "") -> dict[str, Any]:
    """Parse a file. A missing one counts as empty. *Errors*: ConfigError.

    :param suffix: selects the format, if the file's own does not: ``.json``, ``.jsonc``, ``.yaml`` or ``.toml``.
    """
    with _explained(path):
        data = _syntax(suffix or path).loads(read(path))
        if not isinstance(data, dict):
            raise ValueError("it is not a table of settings")
        return data


def edit(
    path: str, change: Callable[[Any], T], *, dry_run: bool = False, suffix: str = "", baseline: Baseline | None = None
) -> T:
    """Edit a settings file: call ``change`` on its parsed data, save the changes, and return ``change``'s result.

    :param suffix: see :func:`load`.
    :param baseline: lets an edit be undone exactly. Pass the same object to the edit that adds a setting and to the one
        that removes it. The removal then leaves the file as it was, or deletes it if the first edit created it.

    *Errors*: ConfigError, or ManualEditError for a read-only file or an unsupported layout; nothing is changed then.
    """
    syntax = _syntax(suffix or path)
    with _explained(path):
        original = _read_bytes(path)
        text = decode_text(original)
        old = plain(syntax.loads(text))
        result = change(new := plain(old))
        new = plain(new)
        if baseline:
            baseline.keep(old, new)
        try:
            edited = patch(syntax, text, old, new)
        except ValueError as error:
            raise ManualEditError(f"{path}: {error}", _instructions(path, syntax, old, new)) from error
        if edited == text or dry_run:
            return result
        if baseline and not old and os.path.exists(path):
            baseline.note_file(text)
        final = baseline.restore_file(edited) if baseline and not new else edited
        try:
            _save(path, syntax, final, original)
        except OSError as error:
            if error.errno in READ_ONLY:
                raise ManualEditError(f"{path} is read-only", _instructions(path, syntax, old, new)) from error
            raise
    return result


def edit_toml(text: str, change: Callable[[Any], T]) -> tuple[str, T]:
    """Let ``change`` modify the data parsed from TOML text; return the updated text and ``change``'s result.

    *Errors*: ValueError.
    """
    syntax = TomlSyntax()
    old = syntax.loads(text)
    result = change(new := plain(old))
    return patch(syntax, text, old, plain(new)), result


def put(document: Any, keys: tuple[str, ...], value: object) -> bool:
    """Set the value at the key path ``keys``, unless that key already exists. Return whether it was added."""
    first, rest = keys[0], keys[1:]
    if first in document:
        return bool(rest) and put(document[first], rest, value)
    for key in reversed(rest):
        value = {key: value}
    document[first] = value
    return True


def discard(document: Any, keys: Sequence[str]) -> None:
    """Delete a nested key if it is set, and the tables that this leaves empty."""
    first, *rest = keys
    if not rest:
        document.pop(first, None)
    elif isinstance(table := document.get(first), dict) and table:
        discard(table, rest)
        if len(table) == 0:
            del document[first]


def read(path: str) -> str:
    """Return a file's text, or ``""`` if it is missing. *Errors*: OSError, ValueError."""
    return decode_text(_read_bytes(path))


def write(path: str, text: str) -> None:
    """Write text as UTF-8; see :func:`write_bytes`. *Errors*: OSError."""
    write_bytes(path, text.encode())


def write_bytes(path: str, data: bytes) -> None:
    """Write data to a new file, sync it to disk, and rename it over ``path``, following symlinks. *Errors*: OSError.

    A file that cannot be replaced, or has other hard links, is overwritten in place. That is not atomic.
    """
    target = Path(os.path.realpath(path))
    if not (target.is_file() and target.stat().st_nlink > 1):
        try:
            _replace(target, data)
            return
        except OSError as error:
            if error.errno not in NOT_REPLACEABLE or not target.is_file():
                raise
    _overwrite(target, data)


def _syntax(name: str) -> Syntax:
    if name.endswith((".yaml", ".yml")):
        from sotbus.config.syntax.yaml_text import YamlSyntax

        return YamlSyntax()
    return JsonSyntax(has_comments=name.endswith(".jsonc")) if name.endswith((".json", ".jsonc")) else TomlSyntax()


@contextmanager
def _explained(path: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ConfigError(f"{path} cannot be used: {error.strerror}", hint="fix that and try again") from error
    except (ValueError, TypeError, AttributeError, RecursionError) as error:
        raise ConfigError(
            f"{path} has unexpected content: {syntax_error(error)}", hint="fix the file and try again"
        ) from error


def _instructions(path: str, syntax: Syntax, old: Any, new: Any) -> list[str]:
    parts = ((f"Remove from {path}:", added(new, old)), (f"Add to {path}:", added(old, new)))
    return [line for title, part in parts if part for line in (title, *syntax.dumps(part).rstrip().split("\n"))]


def _read_bytes(path: str) -> bytes:
    try:
        return read_regular(path, follow=True)
    except FileNotFoundError:
        return b""


def _save(path: str, syntax: Syntax, text: str | None, original: bytes) -> None:
    """Write a file, or delete it if ``text`` is None. A symlink or a mount point is emptied instead of deleted."""
    if os.path.exists(path) and not os.access(path, os.W_OK):  # replacing it would override the user's choice
        raise OSError(errno.EACCES, os.strerror(errno.EACCES))
    if text is None and not os.path.islink(path):
        remove_quietly(path)
    if text is not None or os.path.lexists(path):
        write_bytes(path, encode_like(original, syntax.dumps({}) if text is None else text))


def _replace(target: Path, data: bytes) -> None:
    target.parent.mkdir(0o700, parents=True, exist_ok=True)
    fd, temporary = tempfile.mkstemp(dir=target.parent, prefix=f".{target.name}.")
    try:
        with open(fd, "wb") as file:
            if target.exists():
                os.fchmod(fd, stat.S_IMODE(target.stat().st_mode))
            file.write(data)
            file.flush()
            system.sync_file(fd)
        os.replace(temporary, target)
    finally:
        remove_quietly(temporary)
    sync_folder(str(target.parent))


def _overwrite(target: Path, data: bytes) -> None:
    size = target.stat().st_size
    try:
        with open(target, "ab") as file:  # grow it first, so that a full disk leaves the old text intact
            file.write(b"\n" * (len(data) - size))
    except OSError as error:
        if error.errno not in READ_ONLY:
            os.truncate(target, size)
        raise
    with open(target, "r+b") as file:
        file.write(data)
        file.truncate()
        system.sync_file(file.fileno())
