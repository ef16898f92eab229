"""The node as a systemd user unit."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Mapping
from typing import Any

from sotbus.config import documents
from sotbus.config.loader import config_folder
from sotbus.errors import SotbusError
from sotbus.machine.user_manager import FINAL_STATUS, FINAL_VARIABLE, systemctl

MARK = "# Written by sotbus setup, which overwrites it. Add your own settings with: systemctl --user edit"

UNIT = """\
{mark} {name}
[Unit]
Description=sotbus node
StartLimitIntervalSec=0
ConditionHost={host}

[Service]
Type=notify
ExecStart=/bin/sh -c 'exec "$$@"' sh {command} serve
ExecReload=/bin/sh -c 'kill -HUP $$MAINPID'
SyslogIdentifier=sotbus
{environment}
Environment={final_variable}={final_status}
Restart=always
RestartPreventExitStatus={final_status}
SuccessExitStatus={final_status}
RestartSec=5
RestartSteps=5
RestartMaxDelaySec=60
WatchdogSec=60
TimeoutStopSec=15
UMask=0077

[Install]
WantedBy=default.target
"""
"""The unit file's template.

The command runs through a shell because systemd rejects quotes in an executable's path. ``NoNewPrivileges``, and the
settings that imply it, would break host-based ssh logins, which need the setuid program ssh-keysign(8).
"""

NAME = "sotbus.service"
"""The name of a unit that names no host, such as one that the user wrote."""


def units_folder(environ: Mapping[str, str]) -> str:
    return os.path.join(os.path.dirname(config_folder(environ)), "systemd/user")


def unit_path(environ: Mapping[str, str]) -> str:
    """Return the path for the node's systemd user unit file.

    Each host has its own unit, since even a home folder on a local disk may be exported to other hosts.
    Return ``""`` if no systemd user manager runs, or if it does not read units from this user's config folder.
    """
    folder = units_folder(environ)
    try:
        searched = shlex.split(systemctl("show", "--property=UnitPath", "--value").replace("\\$", "$"))
    except (SotbusError, ValueError):
        return ""
    if os.path.realpath(folder) not in map(os.path.realpath, searched):
        return ""
    if not is_foreign(f"{folder}/{NAME}"):
        return f"{folder}/sotbus-{re.sub(r'[^A-Za-z0-9.-]', '_', os.uname().nodename)}.service"
    return f"{folder}/{NAME}"


def is_foreign(path: str) -> bool:
    """Return whether a systemd unit file was written by the user, not by setup.

    Setup uses such a unit, but neither changes nor removes it.
    """
    return os.path.lexists(path) and not documents.read(path).startswith(MARK)


def unit_text(name: str, launch: Mapping[str, Any]) -> str:
    return UNIT.format(
        mark=MARK,
        name=name,
        final_variable=FINAL_VARIABLE,
        final_status=FINAL_STATUS,
        host=os.uname().nodename,
        command=" ".join(_quoted(word.replace("$", "$$")) for word in launch["command"]),
        environment="\n".join("Environment=" + _quoted(f"{key}={value}") for key, value in launch["environ"].items()),
    )


def _quoted(text: str) -> str:
    """Quote text as one literal word of a unit file (systemd.syntax(7), Quoting)."""
    escaped = re.sub(rb'[^ -~]|["\\]', lambda found: b"\\x%02x" % found[0][0], os.fsencode(text))
    return '"' + escaped.decode().replace("%", "%%") + '"'


def install(path: str, launch: Mapping[str, Any]) -> None:
    """Write and enable the unit. *Errors*: SotbusError, OSError."""
    name = os.path.basename(path)
    if not is_foreign(path):
        documents.write(path, unit_text(name, launch))
    systemctl("daemon-reload", environ=launch.get("environ"))
    systemctl("enable", name, environ=launch.get("environ"))


def remove(path: str) -> None:
    """Disable and delete the node's systemd unit. This works even if systemd is not running. *Errors*: OSError."""
    if is_foreign(path):
        return
    folder, name = os.path.split(path)
    for file in (f"{folder}/default.target.wants/{name}", path):
        if os.path.lexists(file):
            os.unlink(file)
    try:
        systemctl("daemon-reload")
    except SotbusError:
        return
