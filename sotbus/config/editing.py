"""Changes that commands make to the config, written so that every earlier release can still read the config file.

A script may have an older sotbus in its own environment, and that refuses a config file with a key or a plugin that it
does not know. Such settings go into the supplement, a second file that those releases do not read.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, TypeVar

from sotbus.comm.folder import remove_quietly
from sotbus.config import documents
from sotbus.config.config_file import value_at
from sotbus.config.loader import DEFAULT_PLUGINS, Config
from sotbus.config.schema import PLUGIN

T = TypeVar("T")

Keys = tuple[str, ...]

UNIVERSAL_KEYS = frozenset({("box", "machine_id"), ("node", "state"), ("topology", "folder"), ("topology", "hub")})
"""The keys that commands add to the config file. Every release knows them, and needs them to find and file mail.

Never extend this with a key that the first release refuses.
"""

HEADER = """\
# More settings for sotbus on this host, in the syntax of the config file beside this one.
# Put new settings and plugins here: an older sotbus, as in a script's own venv, refuses what it does not know there.
# The config file wins, except that these plugins are loaded in addition to its own.

"""


def belongs_in_config(config: Config, keys: Keys) -> bool:
    """Return whether :meth:`ConfigEdit.set` would write a key to the config file, not to the supplement."""
    source = config.source(keys)
    return keys in UNIVERSAL_KEYS if source is None else source.path != config.supplement


class ConfigEdit:
    """The parsed config file and supplement during :func:`edit`. A key is changed in the file that sets it."""

    def __init__(self, config: dict[str, Any], supplement: dict[str, Any]) -> None:
        self.config, self.supplement = config, supplement

    def get(self, keys: Keys) -> Any:
        """Return the value in effect, or None if neither file sets the key."""
        return value_at(self._holder(keys), keys)

    def set(self, keys: Keys, value: object) -> None:
        document = self._holder(keys)
        if not documents.put(document, keys, value):
            value_at(document, keys[:-1])[keys[-1]] = value

    def discard(self, keys: Keys, *, keep_table: bool = False) -> None:
        """Delete a key from both files, and the tables that this leaves empty.

        :param keep_table: keep such a table in the config file, where the user may have written its header.
        """
        documents.discard(self.supplement, keys)
        if not keep_table:
            documents.discard(self.config, keys)
        elif isinstance(table := value_at(self.config, keys[:-1]), dict):
            table.pop(keys[-1], None)

    def withdraw(self, keys: Keys, value: object, *, keep_table: bool = False) -> None:
        """Delete a key that a command has set to ``value``, unless the user has changed it since.

        If the supplement has the key, the command wrote it there, and any in the config file is the user's.

        :param keep_table: see :meth:`discard`.
        """
        if (written := value_at(self.supplement, keys)) == value:
            documents.discard(self.supplement, keys)
        elif written is None and value_at(self.config, keys) == value:
            self.discard(keys, keep_table=keep_table)

    def enable(self, plugin: str) -> bool:
        """Add a plugin, and return True unless it is enabled already."""
        if plugin in (*self.config.get("plugins", DEFAULT_PLUGINS), *self.supplement.get("plugins", ())):
            return False
        self.supplement.setdefault("plugins", []).append(plugin)
        return True

    def disable(self, plugin: str) -> bool:
        """Remove a plugin, unless it still has a table. Return whether it was removed from the config file's list."""
        if self.get((PLUGIN, plugin)) is not None:
            return False
        if plugin in self.supplement.get("plugins", ()):
            self.supplement["plugins"].remove(plugin)
            if not self.supplement["plugins"]:
                del self.supplement["plugins"]
        elif plugin in self.config.get("plugins", ()):  # releases before 0.4.0 added it there
            self.config["plugins"].remove(plugin)
            return True
        return False

    def discard_default_plugins(self) -> None:
        """Delete the config file's list of plugins if it equals the default."""
        if tuple(self.config.get("plugins", ())) == DEFAULT_PLUGINS:
            del self.config["plugins"]

    def _holder(self, keys: Keys) -> dict[str, Any]:
        setting = (document for document in (self.config, self.supplement) if value_at(document, keys) is not None)
        return next(setting, self.config if keys in UNIVERSAL_KEYS else self.supplement)


def edit(config: str, supplement: str, change: Callable[[ConfigEdit], T]) -> T:
    """Let ``change`` edit a config file and its supplement, and return its result.

    The supplement is created when it gets a setting, and deleted when nothing but its header is left.

    *Errors*: see :func:`sotbus.config.documents.edit`; OSError.
    """

    def change_both(main: dict[str, Any]) -> T:
        return documents.edit(supplement, lambda more: change(ConfigEdit(main, more)), suffix=".toml")

    is_new = not os.path.lexists(supplement)
    result = documents.edit(config, change_both, suffix=".toml")
    text = documents.read(supplement)
    if is_new and text:
        documents.write(supplement, HEADER + text)
    elif text.strip() == HEADER.strip() and not os.path.islink(supplement):
        remove_quietly(supplement)
    return result
