"""The user's systemd manager, as ``systemctl --user`` shows it."""

from __future__ import annotations

import codecs
import os
import shlex
import subprocess
from collections.abc import Mapping

from sotbus.errors import SotbusError

WAIT_S = 100.0
"""The default timeout of ``systemctl``, in seconds: a little longer than systemd waits for a unit to start."""

QUERY_S = 3.0
"""The timeout of a call that waits for no unit, in seconds."""

FINAL_STATUS = 78
"""The exit status after which the node's unit is not restarted: EX_CONFIG of sysexits.h."""

FINAL_VARIABLE = "SOTBUS_FINAL_STATUS"
"""The variable by which a unit says that it honours such a status. Older units would restart the node after it."""


def systemctl(*words: str, environ: Mapping[str, str] | None = None, wait_s: float = WAIT_S) -> str:
    """Run ``systemctl --user`` and return its output. *Errors*: SotbusError.

    :param environ: the node's environment. Its runtime folder is used if this process has none, as in cron.
    """
    command, own = ["systemctl", "--user", *words], dict(os.environ)
    if not own.get("XDG_RUNTIME_DIR") and (runtime := (environ or {}).get("XDG_RUNTIME_DIR")):
        own["XDG_RUNTIME_DIR"] = runtime
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, env=own, timeout=wait_s, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        reason = str(error)
    else:
        if done.returncode == 0:
            return os.fsdecode(done.stdout)
        reason = " ".join(done.stderr.decode(errors="replace").split())
    raise SotbusError(
        f"'{shlex.join(command)}' failed: {reason}",
        hint="run 'sotbus serve --check', or 'sotbus setup --no-systemd' to run the node without systemd",
    )


def unit_properties(unit: str, names: tuple[str, ...], environ: Mapping[str, str]) -> dict[str, str]:
    """Return some properties of a unit; ``""`` for any that systemd does not report. *Errors*: SotbusError."""
    shown = systemctl("show", f"--property={','.join(names)}", unit, environ=environ, wait_s=QUERY_S)
    return dict.fromkeys(names, "") | _assignments(shown)


def manager_environment() -> dict[str, str]:
    """Return the variables that the manager gives to every unit, or ``{}`` if it does not answer."""
    try:
        found = _assignments(systemctl("show-environment", wait_s=QUERY_S))
    except SotbusError:
        return {}
    return {name: _unquoted(value) for name, value in found.items()}


def _assignments(text: str) -> dict[str, str]:
    return dict(line.partition("=")[::2] for line in text.split("\n") if line)


def _unquoted(value: str) -> str:
    """Undo the shell's ``$'...'`` quoting, which systemctl(1) uses for a value with special characters."""
    if not value.startswith("$'"):
        return value
    return os.fsdecode(codecs.decode(os.fsencode(value[2:-1]), "unicode_escape").encode("latin-1"))
