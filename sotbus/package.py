"""The package's version, folder, bundled plugins and lazy exports.

Modules import them from here instead of from ``sotbus/__init__.py``, because that file imports the whole API.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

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


def public_names(
    package: str, homes: "dict[str, str]"
) -> "tuple[list[str], Callable[[str], object], Callable[[], list[str]]]":
    """Return a package's ``__all__``, ``__getattr__`` and ``__dir__`` for lazy exports (PEP 562).

    Each name is imported on first use, so that commands start quickly.

    :param homes: maps a module's full name to the names to export from that module, separated by spaces. Names under
        the key ``package`` are submodules, which are exported themselves.
    """
    home_of = {name: home for home, names in homes.items() for name in names.split()}

    def find(name: str) -> object:
        if name not in home_of:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        home = home_of[name]
        if home == package:
            __import__(f"{package}.{name}")
            return sys.modules[f"{package}.{name}"]
        __import__(home)
        return getattr(sys.modules[home], name)

    return sorted(home_of), find, lambda: sorted(home_of)
