"""The package's version, folder, default plugins and lazy exports.

Modules import them from here instead of from ``sotbus/__init__.py``, because that file imports the whole API.
"""

import os
import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

__version__ = "0.8.0"

FOLDER = os.path.dirname(os.path.abspath(__file__))

default_plugins: "Callable[[], Any]"
"""Returns this process's :class:`sotbus.plugin.catalog.DefaultPlugins`, for the packages below ``sotbus.plugin``.

Importing ``sotbus`` sets it.
"""


def export_lazily(package: str, **others: str) -> "tuple[list[str], Callable[[str], object], Callable[[], list[str]]]":
    """Return a module's ``__all__``, ``__getattr__`` and ``__dir__``, so that it imports each export on first use.

    The exports are the lines ``from MODULE import NAME as NAME`` under the module's ``if TYPE_CHECKING``, so type
    checkers and programs see the same list.

    :param others: further names, each with its module.
    """
    module = sys.modules[package]
    loader: Any = module.__loader__
    homes = dict(others)
    for line in loader.get_data(module.__file__).decode().splitlines():
        match line.split():
            case ["from", home, "import", name, "as", _]:
                homes[name] = home

    def find(name: str) -> object:
        if name not in homes:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        if homes[name] == package:
            return import_module(f"{package}.{name}")
        return getattr(import_module(homes[name]), name)

    return sorted(homes), find, lambda: sorted(homes)
