"""The command and the environment that the node is started with."""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from sotbus.config.loader import Config
from sotbus.machine import installation
from sotbus.machine.files import read_whole
from sotbus.plugin.defaults import harnesses
from sotbus.plugin.entry_points import entry_points

INHERITED = (
    *("HOME", "USER", "LOGNAME", "LANG", "LC_ALL", "TZ", "PYTHONPATH"),
    *("XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME", "XDG_RUNTIME_DIR"),
    *("SOT_SELF_HOST", "SOT_COMM_TEST_HOST", "SOT_RELAY_ENDPOINT"),
)
"""The environment variables that setup passes on to the node.

They describe the user and the box. Variables that belong to one terminal or agent session are left out.
"""

FIXED = frozenset({*INHERITED, "PATH", "SOTBUS_CONFIG", "SOT_COMM_HOME", "SOT_SOCKET", "NOTIFY_SOCKET"})
"""The variables that a plugin cannot have saved or renewed, because they locate the node's files and sockets."""

READ_AT_EXEC = ("LD_", "DYLD_", "PYTHON")
"""The beginnings of the names of variables that have no effect if a running process sets them."""

FINGERPRINT = "SOTBUS_FINGERPRINT"
"""The variable that holds a hash of the code, config and environment. Setup restarts a node whose hash differs."""


def describe(
    environ: Mapping[str, str], config: Config, comm_home: str, state: str, renewed: Sequence[str] = ()
) -> dict[str, Any]:
    """Return how to start the node: a dict of its ``command``, its ``environ`` and its ``state`` folder.

    :param renewed: the variables that plugins need. A command that starts the node passes on its own values. The saved
        ones are not part of the result, because they may be secrets (:mod:`sotbus.config.variables`).

    *Errors*: OSError.
    """
    own = inherited(environ, renewed) | {
        "SOTBUS_CONFIG": os.path.abspath(config.path or config.own_path),
        "SOT_COMM_HOME": comm_home,
    }
    launch = {"command": installation.command(), "environ": own, "state": state}
    launch |= {"renewed": list(renewed)} if renewed else {}
    own[FINGERPRINT] = fingerprint(launch, config)
    return launch


def inherited(environ: Mapping[str, str], renewed: Sequence[str]) -> dict[str, str]:
    """Return the part of setup's environment that the node is started with. :param renewed: see :func:`describe`."""
    folders = f"{environ.get('PATH', '')}:{os.defpath}".split(":")
    early = (name for name in renewed if name.startswith(READ_AT_EXEC))
    names = (*INHERITED, *early, *(name for kind in harnesses.known() for name in kind.harness.settings_variables))
    path = ":".join(dict.fromkeys(filter(os.path.isabs, folders)))
    return {name: environ[name] for name in names if environ.get(name)} | {"PATH": path}


def fingerprint(value: object, config: Config) -> str:
    """Return a hash of a JSON value, the settings in a config's files, and the installed code. *Errors*: OSError.

    It leaves out ``[link]``. A reload applies that table, so a new colleague restarts no node.
    """
    settings = [{name: item for name, item in file.document.items() if name != "link"} for file in config.files]
    digest = hashlib.sha256(json.dumps([value, *filter(None, settings)], default=str).encode())
    for path in _source_files():
        digest.update(read_whole(path))
    return digest.hexdigest()[:16]


def _source_files() -> list[Path]:
    """List the source files of sotbus and of the installed plugins."""
    packages = {"sotbus", *(point.module.partition(".")[0] for point in entry_points())}
    folders = [folder for spec in map(find_spec, packages) if spec for folder in spec.submodule_search_locations or ()]
    return sorted(path for folder in folders for path in Path(folder).rglob("*.py"))
