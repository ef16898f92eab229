"""Merging a stored supplement into a host's config file, and thinning a host's file that is a copy of the common one.

No setting that was in effect changes, and no new kind of key is written, since programs from before the upgrade may
still run and would refuse it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any

from sotbus.config import documents, migrations
from sotbus.config.config_file import ConfigFile, value_at
from sotbus.config.editing import Keys
from sotbus.config.loader import DEFAULT_PLUGINS, KEYS, Config
from sotbus.config.schema import FORMER_NAMES, PLUGIN
from sotbus.errors import ConfigError
from sotbus.folder.folder import sync_folder
from sotbus.folder.settings import COMMON_LEAF
from sotbus.plugin.manager import Plugins

MERGED_ENDING = ".merged"

SETUP_DEFAULTS = {("wake", "text"), ("wake", "budget"), ("wake", "retry"), ("human", "inbox")}
"""The keys that setup gave their present default values. In a host's file they would hide an edit of the common one."""

PLAIN_PLUGINS = frozenset([*DEFAULT_PLUGINS, "zmq", "ssh", "tmux", "slurm", "apprise"])
"""The plugins of the releases with a supplement whose settings neither choose a lock nor name the node."""

PLACES = ("box", "comm", "node", "topology", "plugins")
"""The tables and keys by which a process finds and files mail. Those programs read only the host's file."""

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
        if kept := [".".join(keys) for keys in _copied_keys(config) if _is_place(keys)]:
            lines.append(f"running programs need its copy of {', '.join(kept)}; after their restart, delete it there")
    if not lines or os.path.basename(config.common_path) != COMMON_LEAF:
        return lines
    common = _document(config, config.common_path)
    if config.own_path in config.paths:
        if inherited := list(_newly_inherited(config, common)):
            lines.append(f"this host now also gets from {config.common_path}: {', '.join(inherited)}")
    elif _creates_own_file(config) and any(_is_place(keys) for keys, _ in _settings(common)):
        lines.append(f"restart agents and programs from before the upgrade, which would miss {config.common_path}")
    return lines


def merge(config: Config, new_plugins: Sequence[str] = ()) -> list[str]:
    """Bring a host's stored files into today's form, and return :func:`describe`'s lines.

    Call this before editing a config, and then read the config again.

    :param new_plugins: plugins that the edit will enable. They join those of the supplement.

    *Errors*: ConfigError.
    """
    lines = describe(config)
    try:
        if _is_copy(config):
            _thin_copy(config)
        if supplement := _find_supplement(config):
            add = partial(add_supplement, config, new_plugins=new_plugins)
            documents.edit(_target(config, supplement), add, suffix=".toml")
            _correct_comments(config.own_path)
            os.rename(supplement.path, _backup_path(supplement))
            sync_folder(os.path.dirname(os.path.abspath(supplement.path)))
    except OSError as error:
        raise ConfigError(f"{error.filename} cannot be changed: {error.strerror}") from error
    return lines


def add_supplement(config: Config, document: dict[str, Any], new_plugins: Sequence[str] = ()) -> None:
    """Add the settings that a config has from its supplement to the content of its host's file."""
    supplement = _find_supplement(config)
    if supplement is None:
        return
    unknown = _unknown_keys(config, supplement)
    plugins = list(dict.fromkeys((*config.listed_plugins, *supplement.names(("extra_plugins",)), *new_plugins)))
    for keys, value in _settings(supplement.document):
        is_known = not any(keys[: len(other)] == other for other in unknown)
        is_in_effect = config.source(keys) is supplement
        if keys == ("extra_plugins",) or not (is_known and is_in_effect) or _is_redundant(config, keys, value):
            continue
        documents.put(document, keys, value)
    has_unlisted_table = not set(document.get(PLUGIN, ())) <= set(document.get("plugins", DEFAULT_PLUGINS))
    if plugins != config.listed_plugins or has_unlisted_table:
        document["plugins"] = plugins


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


def _creates_own_file(config: Config) -> bool:
    document: dict[str, Any] = {}
    add_supplement(config, document)
    return bool(document)


def _is_copy(config: Config) -> bool:
    return any(file.path == config.own_path and _COPY_MARK.search(file.text) for file in config.files)


def _is_place(keys: Keys) -> bool:
    """Return whether a process needs a setting to find and file mail. A plugin may lock inboxes, or name the node."""
    if keys[0] == PLUGIN:
        return keys[1] not in PLAIN_PLUGINS or keys in FORMER_NAMES.values()
    return keys[0] in PLACES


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
            if not _is_place(keys):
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
