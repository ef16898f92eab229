"""Changes that commands make to the config. They go into the host's own file, which no other host reads."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, TypeVar

from sotbus.config import documents
from sotbus.config.config_file import value_at
from sotbus.config.loader import DEFAULT_PLUGINS, Config
from sotbus.config.schema import PLUGIN
from sotbus.folder.folder import remove_quietly

T = TypeVar("T")

Keys = tuple[str, ...]


class ConfigEdit:
    """The content of a host's config file during :func:`edit`, over that of the common file, which is not changed."""

    def __init__(self, document: dict[str, Any], common: dict[str, Any]) -> None:
        self.document = document
        self._common = common

    def get(self, keys: Keys) -> Any:
        """Return the value in effect, or None if neither file sets the key."""
        own = self.get_own(keys)
        return value_at(self._common, keys) if own is None else own

    def get_own(self, keys: Keys) -> Any:
        """Return the value in the host's file, or None."""
        return value_at(self.document, keys)

    def set(self, keys: Keys, value: object) -> None:
        if not documents.put(self.document, keys, value):
            value_at(self.document, keys[:-1])[keys[-1]] = value

    def set_list(self, keys: Keys, values: list[str]) -> None:
        """Set a list. An empty one is written only to override the common file."""
        if values or value_at(self._common, keys):
            self.set(keys, values)
        else:
            self.discard(keys)

    def discard(self, keys: Keys, *, keep_table: bool = False) -> None:
        """Delete a key from the host's file, and the tables that this leaves empty.

        :param keep_table: keep such a table, because the user may have written its header.
        """
        if not keep_table:
            documents.discard(self.document, keys)
        elif isinstance(table := self.get_own(keys[:-1]), dict):
            table.pop(keys[-1], None)

    def withdraw(self, keys: Keys, value: object, *, keep_table: bool = False) -> None:
        """Delete a key that a command has set to ``value``, unless the user has changed it since.

        :param keep_table: see :meth:`discard`.
        """
        if self.get_own(keys) == value:
            self.discard(keys, keep_table=keep_table)

    def enable(self, plugin: str) -> bool:
        """Add a plugin, and return True unless it is enabled already."""
        listed = self.document.get("plugins", self._inherited_plugins)
        if plugin in (*listed, *self._common.get("extra_plugins", ()), *self.document.get("extra_plugins", ())):
            return False
        self.document.setdefault("extra_plugins", []).append(plugin)
        return True

    def disable(self, plugin: str) -> None:
        """Remove a plugin from the host's lists, unless it still has a table. Delete a list that then says nothing."""
        if self.get((PLUGIN, plugin)) is not None:
            return
        for name, without_effect in (("extra_plugins", []), ("plugins", self._inherited_plugins)):
            if plugin in self.document.get(name, ()):
                self.document[name].remove(plugin)
                self.withdraw((name,), without_effect)

    @property
    def _inherited_plugins(self) -> list[str]:
        return list(self._common.get("plugins", DEFAULT_PLUGINS))


def edit(config: Config, change: Callable[[ConfigEdit], T]) -> T:
    """Let ``change`` edit the host's file of a config, and return its result.

    The file is created when it gets a setting. If there is a common file, it is deleted when nothing is left.

    *Errors*: see :func:`sotbus.config.documents.edit`.
    """
    has_common = config.common_path != config.own_path and os.path.lexists(config.common_path)
    common = documents.load(config.common_path, suffix=".toml") if has_common else {}
    result = documents.edit(config.own_path, lambda own: change(ConfigEdit(own, common)), suffix=".toml")
    if has_common and _is_blank(config.own_path) and not os.path.islink(config.own_path):
        remove_quietly(config.own_path)
    return result


def _is_blank(path: str) -> bool:
    """Return whether a config file has neither a setting nor a comment."""
    has_setting = any(value != {} for value in documents.load(path, suffix=".toml").values())
    return not has_setting and "#" not in documents.read(path)
