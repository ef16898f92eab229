"""Copying the common config file for one host, and finding later edits of it that the host therefore misses.

A comment in the copy holds a hash of each setting that was copied, so that the record is renamed, deleted and
overwritten together with the file. A host's file that the user wrote has none, and replaces the common one on purpose.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

import tomli

from sotbus.comm.session.pool import members, read_pool
from sotbus.config import documents, loader
from sotbus.errors import ConfigError

COPIED = f"# Copied from {loader.COMMON_LEAF}"
TEMPLATE = "# Every setting of sotbus"
"""The start of the file that ``sotbus init`` writes if there is no common one."""

_MARK = re.compile(rf"^(?:({re.escape(COPIED)}).*: (.*)|({TEMPLATE}))", re.MULTILINE)


class MissedEdit(NamedTuple):
    """An edit of the common config file ``path`` that has no effect on this host."""

    path: str
    text: str
    remedy: str


def mark_copy(text: str) -> str:
    """Return the text of a host's copy of the common file, given the text of that file. *Errors*: ValueError."""
    hashes = " ".join(_hash(key, value) for key, value in _settings(tomli.loads(text))) or "none"
    return f"{COPIED}, which this host no longer reads. Hashes of its settings, to notice edits there: {hashes}\n{text}"


def copy(common: str, own: str) -> None:
    """Create a host's config file ``own`` from the common one, which may be missing. *Errors*: OSError, ValueError."""
    documents.write(own, mark_copy(documents.read(common)))


def missed_edit(environ: Mapping[str, str], host: str, config: str | None) -> MissedEdit | None:
    """Describe the settings of the common file that would apply to a host if it still read that file.

    These are the ones that were added, changed or deleted there after a command wrote the host's file, unless that file
    has its own value. A host of a login pool gets its settings from the first host, whose file is then examined.

    :param config: the config file in use.
    """
    folder = loader.config_folder(environ)
    common = f"{folder}/{loader.COMMON_LEAF}"
    if config != loader.host_file(environ, host) or config == common or not os.path.lexists(common):
        return None
    with suppress(ConfigError, OSError, TypeError, ValueError):  # the checks of the host's own files report these
        if not _MARK.search(documents.read(config)) and (pool := read_pool(folder)) and host in members(folder):
            config = loader.host_file(environ, host := pool.first)
        if mark := _MARK.search(documents.read(config)):
            return _compare(common, config, loader.supplement_file(environ, host), mark)
    return None


def _compare(common: str, config: str, supplement: str, mark: re.Match[str]) -> MissedEdit | None:
    own, more = (dict(_settings(documents.load(path))) for path in (config, supplement))
    copied = (mark[2] or "").split()
    try:
        new = dict(_settings(documents.load(common)))
    except ConfigError as error:
        return MissedEdit(common, f"{os.path.basename(config)} replaces it, and {error}", "correct or delete it")

    def is_missed(key: str) -> bool:
        is_inherited = _hash(key, own[key]) in copied if key in own else True
        is_edited = _hash(key, new[key]) not in copied if key in new else True
        return is_inherited and is_edited and _in_effect(key, new, more) != _in_effect(key, own, more)

    if missed := list(filter(is_missed, new | own)):
        return MissedEdit(
            common,
            f"{', '.join(missed)} changed in {loader.COMMON_LEAF}, which {os.path.basename(config)} replaces",
            f"make the same change in {config}, and run 'sotbus setup'. If it is meant only for other hosts, delete "
            f"the line '{mark[1] or mark[3]}...' there",
        )
    return None


def _in_effect(key: str, config: Mapping[str, Any], supplement: Mapping[str, Any]) -> object:
    if key == "plugins" and isinstance(names := config.get(key, list(loader.DEFAULT_PLUGINS)), list):
        return {*map(str, names), *supplement.get(key, ())}
    default = next((known.default for known in loader.KEYS if known.path == key), None)
    return config.get(key, supplement.get(key, default))


def _settings(table: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, object]]:
    for name, value in table.items():
        if isinstance(value, dict):
            yield from _settings(value, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", value


def _hash(key: str, value: object) -> str:
    return hashlib.sha256(f"{key}={value!r}".encode()).hexdigest()[:8]
