"""The login pool: hosts that share a home folder, and get a node when an agent starts there (docs/login-pools.md).

``sotbus setup --pool`` writes ``pool.json`` in the config folder. Hooks read it, so this module imports nothing slow.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from sotbus.config.loader import pool_path
from sotbus.errors import ConfigError
from sotbus.folder.folder import SharedFiles, refresh_folder
from sotbus.machine.text import decode_text

if TYPE_CHECKING:
    from collections.abc import Mapping

VERSION = 1

HOST_VARIABLES = ("XDG_RUNTIME_DIR", "SOT_SELF_HOST", "SOT_COMM_TEST_HOST")
"""The variables of a node's environment that describe one host. They come from the process that enrols the host."""

_FIELDS = {
    "hosts": str,
    "first": str,
    "stamp": str,
    "node": dict,
    "agents": list,
    "systemd": bool,
    "permissions": bool,
    "job_variables": list,
    "job_cgroups": list,
}


@dataclass(eq=False, repr=False)
class LoginPool:
    """The content of ``pool.json``.

    - ``hosts``: the shell patterns of the hosts' names, separated by commas.
    - ``first``: the host that is the hub of the others.
    - ``stamp``: changes if setup finds new settings or code. A host whose setup record has another stamp enrols again.
    - ``node``: the ``command``, ``environ`` and ``place`` that setup saw, without the variables of one host.
    - ``agents``: the agents' plugins that a node needs.
    - ``systemd``, ``permissions``: False if the user declined systemd units, or permission rules.
    - ``job_variables``, ``job_cgroups``: the signs that a process is part of a batch job, from the scheduler plugins.
    """

    hosts: str
    first: str
    stamp: str
    node: dict[str, Any]
    agents: list[str]
    systemd: bool
    permissions: bool
    job_variables: list[str]
    job_cgroups: list[str]

    @classmethod
    def parse(cls, fields: Mapping[str, Any]) -> LoginPool:
        """Build a pool from the file's object. *Errors*: ValueError if a field is missing or has the wrong type."""
        for name, kind in _FIELDS.items():
            if not isinstance(fields.get(name), kind):
                raise ValueError(f"invalid '{name}'")
        return cls(**{name: fields[name] for name in _FIELDS})

    def admits(self, host: str) -> bool:
        return matches(self.hosts, host)

    def job_sign(self, environ: Mapping[str, str]) -> str:
        """Return the evidence that this process is part of a batch job, or ``""``.

        An ssh login that was adopted into a job may lack its variables, but is in its control group.
        """
        from sotbus.machine.confinement import control_groups

        if name := next((name for name in self.job_variables if environ.get(name)), ""):
            return f"{name} is set"
        groups = control_groups() if self.job_cgroups else ""
        return "it is in the job's control group" if any(part in groups for part in self.job_cgroups) else ""


def matches(patterns: str, host: str) -> bool:
    """Return whether a host name matches one of the comma-separated shell patterns, ignoring case."""
    from fnmatch import fnmatchcase

    return any(fnmatchcase(host.lower(), pattern) for pattern in patterns.lower().split(","))


def cards_folder(config_folder: str) -> str:
    """Return the folder in which each enrolled host describes its node to the others."""
    return f"{config_folder}/pool"


def card_path(config_folder: str, host: str) -> str:
    return f"{cards_folder(config_folder)}/{host}.toml"


def members(config_folder: str) -> list[str]:
    """Return the enrolled hosts, in order. *Errors*: OSError."""
    refresh_folder(cards_folder(config_folder))
    try:
        names = os.listdir(cards_folder(config_folder))
    except (FileNotFoundError, NotADirectoryError):
        return []
    return sorted(name.removesuffix(".toml") for name in names if name.endswith(".toml") and name[0] != ".")


def read_pool(files: SharedFiles, config_folder: str) -> LoginPool | None:
    """Read ``pool.json``, or return None if there is no pool. *Errors*: ConfigError."""
    path = pool_path(config_folder)
    refresh_folder(config_folder)
    try:
        if os.stat(path).st_uid != os.geteuid():
            return None  # root with a user's HOME must not run that user's command
    except OSError:
        return None
    import json

    try:
        fields = json.loads(decode_text(files.read(path, follow=True)))
        if not isinstance(fields, dict) or fields.get("version") != VERSION:
            raise ValueError("its format is unknown, and may be that of a newer sotbus")
        return LoginPool.parse(fields | {"node": _in_this_home(fields.get("node"), config_folder)})
    except (OSError, ValueError) as error:
        hint = "upgrade sotbus, or delete the file and run 'sotbus setup --pool PATTERN' again"
        raise ConfigError(f"{path} cannot be used: {error}", hint=hint) from error


def _in_this_home(node: Any, config_folder: str) -> object:
    """Rewrite the paths in :attr:`LoginPool.node` for a host that has the home folder elsewhere.

    A file server may have ``/export/home/ann`` where its clients have ``/home/ann``. This host's path follows from
    that of the config folder, in which the pool was found.
    """
    match node:
        case {"command": [*command], "environ": {"HOME": str(saved)} as environ}:
            saved = saved.rstrip("/")
        case _:
            return node
    inside = f"{environ.get('XDG_CONFIG_HOME') or f'{saved}/.config'}".rstrip("/").removeprefix(saved) + "/sotbus"
    home = config_folder.removesuffix(inside)
    if home in (saved, config_folder, "") or os.path.realpath(home) == os.path.realpath(saved):
        return node

    def moved(text: object) -> str:
        parts = str(text).split(":")  # as in PATH
        return ":".join(home + part[len(saved) :] if f"{part}/".startswith(f"{saved}/") else part for part in parts)

    return dict(node, command=[*map(moved, command)], environ={name: moved(environ[name]) for name in environ})
