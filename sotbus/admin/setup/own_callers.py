"""The user's own settings that run sotbus. ``setup --remove`` names them, but never edits them."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import suppress

from sotbus.admin.setup.plan import SetupPlan
from sotbus.admin.setup.record import SetupRecord
from sotbus.machine.files import read_whole
from sotbus.node import systemd

FILES = (".bashrc", ".bash_profile", ".profile", ".zshrc", ".config/fish/config.fish", ".ssh/authorized_keys")
"""The files in the home folder that may load the completion, or run sotbus at a login."""

CALL = re.compile(rb"[^#]*\bsotbus[\"']?\s+[a-z]")
"""A line that runs a command of sotbus, outside a comment."""

CRONTAB_S = 5.0


def note(plan: SetupPlan, record: SetupRecord) -> None:
    """Add a note that lists the places which will fail once sotbus is uninstalled, if there are any."""
    places = [place for name, text in _read_settings() for place in _find_calls(name, text)]
    if record.unit and systemd.is_foreign(record.unit):
        places.append(record.unit)
    if places:
        plan.notes.append(f"If you uninstall sotbus, also remove your own calls of it: {'; '.join(places)}.")


def _read_settings() -> Iterator[tuple[str, bytes]]:
    """Yield the name and the content of each readable file, and of the crontab."""
    for name in FILES:
        with suppress(OSError):
            yield f"~/{name}", read_whole(os.path.expanduser(f"~/{name}"))
    with suppress(OSError, subprocess.TimeoutExpired):
        listed = subprocess.run(
            ["crontab", "-l"], stdin=subprocess.DEVNULL, capture_output=True, timeout=CRONTAB_S, check=False
        )
        yield "your crontab", listed.stdout


def _find_calls(name: str, text: bytes) -> list[str]:
    return [f"{name}, line {number}" for number, line in enumerate(text.splitlines(), 1) if CALL.match(line)]
