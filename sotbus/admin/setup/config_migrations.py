"""Merging a stored supplement into a host's config file, and thinning a host's file that is a copy of the common one.

No setting that was in effect changes.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import count
from typing import Any

from sotbus.config import documents, migrations
from sotbus.config.config_file import ConfigFile, value_at
from sotbus.config.editing import Keys
from sotbus.config.loader import KEYS, Config
from sotbus.config.schema import PLUGIN
from sotbus.errors import ConfigError
from sotbus.folder.folder import sync_folder
from sotbus.folder.settings import COMMON_LEAF
from sotbus.plugin.manager import Plugins

MERGED_ENDING = ".merged"

SETUP_DEFAULTS = {("wake", "text"), ("wake", "budget"), ("wake", "retry"), ("human", "inbox")}
"""The keys that setup gave their present default values. In a host's file they would hide an edit of the common one."""

OUTDATED_COMMENTS = {
    r'# "sotbus setup" and "sotbus link" put most settings into .*\n# If a script has an older .*': (
        "# <host>.toml is read over config.toml, key by key."
    ),
    r' "sotbus setup" writes true\.\n# (text|retry) = false': r"\n# \1 = true",
    r' "sotbus setup" writes 30\.\n# budget = 0': r"\n# budget = 30",
    r" to the supplement\.$": ".",
}
"""The patterns of the comments from ``sotbus init`` that are no longer true, and their replacements."""

_COPY_MARK = re.compile(rf"^# Copied from {re.escape(COMMON_LEAF)}, which this host no longer reads.*\n", re.MULTILINE)


def describe(config: Config) -> list[str]:
    """Return what :func:`merge` would do and what follows from it, or nothing if there is nothing to merge."""
    supplement = _find_supplement(config)
    lines = []
    if supplement:
        target = _target(config, supplement)
        lines.append(f"merge {supplement.path} into {target}, and keep it as {_backup_path(supplement)}")
        lines += [f"leave out the unknown key {'.'.join(keys)}" for keys in _unknown_keys(config, supplement)]
    if _is_copy(config):
        lines.append(f"let {config.own_path} follow {COMMON_LEAF}, from which it was copied")
    if not lines or os.path.basename(config.common_path) != COMMON_LEAF:
        return lines
    common = _document(config, config.common_path)
    if config.own_path in config.paths and (inherited := list(_newly_inherited(config, common))):
        lines.append(f"this host now also gets from {config.common_path}: {', '.join(inherited)}")
    return lines


def merge(config: Config) -> list[str]:
    """Bring a host's stored files into today's form, and return :func:`describe`'s lines.

    Call this before editing a config, and then read the config again.

    *Errors*: ConfigError.
    """
    lines = describe(config)
    try:
        if _is_copy(config):
            _thin_copy(config)
        if supplement := _find_supplement(config):
            documents.edit(_target(config, supplement), partial(add_supplement, config), suffix=".toml")
            _correct_comments(config.own_path)
            os.rename(supplement.path, _backup_path(supplement))
            sync_folder(os.path.dirname(os.path.abspath(supplement.path)))
    except OSError as error:
        raise ConfigError(f"{error.filename} cannot be changed: {error.strerror}") from error
    return lines


def add_supplement(config: Config, document: dict[str, Any]) -> None:
    """Add the settings that a config has from its supplement to the content of its host's file."""
    supplement = _find_supplement(config)
    if supplement is None:
        return
    unknown = _unknown_keys(config, supplement)
    for keys, value in _settings(supplement.document):
        is_known = not any(keys[: len(other)] == other for other in unknown)
        is_in_effect = config.source(keys) is supplement
        if keys == ("extra_plugins",) or not (is_known and is_in_effect) or _is_redundant(config, keys, value):
            continue
        documents.put(document, keys, value)
    if added := [name for name in supplement.names(("extra_plugins",)) if name not in config.listed_plugins]:
        document["extra_plugins"] = list(dict.fromkeys((*added, *document.get("extra_plugins", ()))))


def _find_supplement(config: Config) -> ConfigFile | None:
    """Return the supplement, unless it sets nothing: a container's recipe may create an empty one to mount it."""
    return next((file for file in config.files if migrations.is_supplement(file.path) and file.document), None)


def _target(config: Config, supplement: ConfigFile) -> str:
    """Return the file that has the same readers as a supplement."""
    is_common = supplement.path == migrations.supplement_of(config.common_path)
    return config.common_path if is_common else config.own_path


def _backup_path(supplement: ConfigFile) -> str:
    first = supplement.path + MERGED_ENDING
    if not os.path.lexists(first):
        return first
    return next(path for number in count(2) if not os.path.lexists(path := f"{first}.{number}"))


def _unknown_keys(config: Config, supplement: ConfigFile) -> list[Keys]:
    problems = Plugins.find_ignored(config)
    return [tuple(map(str, problem.keys)) for problem in problems if problem.file == supplement.path]


def _is_redundant(config: Config, keys: Keys, value: object) -> bool:
    """Return whether setup wrote a value that the host also gets without it."""
    if keys not in SETUP_DEFAULTS:
        return False
    default = next(key.default for key in KEYS if (key.table, key.name) == keys)
    inherited = value_at(_document(config, config.common_path), keys)
    return value == default and inherited in (None, default)


def _newly_inherited(config: Config, common: Mapping[str, Any]) -> Iterator[str]:
    for keys, _ in _settings(common):
        source = config.source(keys)
        is_used = keys[0] != PLUGIN or keys[1] in config.plugins
        if is_used and source and source.path == config.common_path:
            yield ".".join(keys)


def _is_copy(config: Config) -> bool:
    return any(file.path == config.own_path and _COPY_MARK.search(file.text) for file in config.files)


def _copied_keys(config: Config) -> list[Keys]:
    """Return the settings that a host's file has in common with the file that it was copied from."""
    common = _document(config, config.common_path)
    supplement = _find_supplement(config)
    hidden = supplement.document if supplement else {}
    own = _settings(_document(config, config.own_path))
    return [keys for keys, value in own if value == value_at(common, keys) and value_at(hidden, keys) in (None, value)]


def _thin_copy(config: Config) -> None:
    def drop_copies(document: dict[str, Any]) -> None:
        for keys in _copied_keys(config):
            documents.discard(document, keys)

    text, _ = documents.edit_toml(documents.read(config.own_path), drop_copies)
    documents.write(config.own_path, _COPY_MARK.sub("", text))


def _correct_comments(path: str) -> None:
    text = corrected = documents.read(path)
    for pattern, replacement in OUTDATED_COMMENTS.items():
        corrected = re.sub(pattern, replacement, corrected, flags=re.MULTILINE)
    if corrected != text and os.access(path, os.W_OK):
        documents.write(path, corrected)


def _document(config: Config, path: str) -> dict[str, Any]:
    return next((file.document for file in config.files if file.path == path), {})


def _settings(table: Mapping[str, Any], above: Keys = ()) -> Iterator[tuple[Keys, object]]:
    """Yield each value of a document that is not a table, with its keys."""
    for name, value in table.items():
        if isinstance(value, dict):
            yield from _settings(value, (*above, name))
        else:
            yield (*above, name), value
