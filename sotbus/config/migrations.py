"""Reading a stored supplement, ``<host>.supplement.toml``, as part of the config.

Commands once wrote their settings to that file. It is read below the config file that it supplemented, its unknown keys
are ignored, and its ``plugins`` are extra ones. :mod:`sotbus.admin.setup.config_migrations` merges it into the host's
file.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from sotbus.config.config_file import ConfigFile
from sotbus.folder.settings import COMMON_LEAF

if TYPE_CHECKING:
    from sotbus.config.table import Lines

SUPPLEMENT_ENDING = ".supplement.toml"


class Supplement(ConfigFile):
    """A parsed supplement, whose key ``plugins`` appears as ``extra_plugins``."""

    def __init__(self, path: str, text: str, document: dict[str, Any]) -> None:
        renamed = {"extra_plugins" if name == "plugins" else name: value for name, value in document.items()}
        super().__init__(path, text, renamed)

    def lines(self) -> Lines:
        return {("extra_plugins",) if keys == ("plugins",) else keys: line for keys, line in super().lines().items()}


def is_supplement(path: str) -> bool:
    return path.endswith(SUPPLEMENT_ENDING)


def supplement_of(path: str) -> str:
    """Return the path of a config file's supplement."""
    return path.removesuffix(".toml") + SUPPLEMENT_ENDING


def with_supplement(paths: list[str], own: str, common: str) -> list[str]:
    """Return the existing files of a config, with its supplement in its place among them if there is one.

    :param own, common: the config's pair of files.
    """
    is_named = os.path.basename(common) != COMMON_LEAF
    if is_named and os.path.lexists(supplement_of(common)):
        return [*paths, supplement_of(common)]
    supplement = supplement_of(own)
    if not os.path.lexists(supplement):
        return paths
    if own in paths and not is_named:  # the common file was not read then
        return [own, supplement, *paths[1:]]
    return [*paths, supplement]
