"""The package's version, folder, bundled plugins and lazy exports.

Modules import them from here instead of from ``sotbus/__init__.py``, because that file imports the whole API.
"""

import os
import sys
from importlib import import_module

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

__version__ = "0.7.0"

FOLDER = os.path.dirname(os.path.abspath(__file__))

# Generated from the plugins by `make plugin-index`. Do not edit.
BUNDLED_PLUGINS = {
    "filesystem": "delivery file_systems lock_manager",
    "nfs": "delivery file_systems lock_manager",
    "zmq": "addresses delivery settings",
    "nats": "addresses delivery identity server_config settings",
    "ssh": "addresses delivery environment pairing settings",
    "claude": "harness settings wake",
    "codex": "harness wake",
    "pi": "harness",
    "opencode": "harness settings",
    "hermes": "harness",
    "antigravity": "harness",
    "tmux": "wake",
    "slurm": "scheduler settings",
    "apprise": "environment settings wake",
}
"""The hooks that each bundled plugin implements, without ``sotbus_``. Plugin NAME is in the package ``sotbus_NAME``.

Commands use this index because reading the entry points and importing the plugins takes longer than a whole send.
"""


def bundled_plugins(*hooks: str) -> tuple[str, ...]:
    """Return the bundled plugins that implement any of these hooks, in the order of their entry points."""
    wanted = set(hooks)
    return tuple([name for name, own in BUNDLED_PLUGINS.items() if not wanted.isdisjoint(own.split())])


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
