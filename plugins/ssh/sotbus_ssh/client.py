"""The way in which this plugin runs the user's ssh: without a prompt, and with a log that explains a failure."""

from __future__ import annotations

import os
import re
from typing import IO

from sotbus.api import DialError
from sotbus_ssh import progress

OPTIONS = (progress.VERBOSE, "-oBatchMode=yes", "-oConnectTimeout=20")

FOLDER = os.path.dirname(os.path.abspath(__file__))

ASKPASS, PROXY_SHELL = os.path.join(FOLDER, "askpass.sh"), os.path.join(FOLDER, "proxy", "shell")

ERROR_BYTES = 1 << 20
"""How much of ssh's error output is kept to explain a failure. Each login logs about 15 KB."""

EXIT_S = 0.5
"""Seconds that ssh gets to pass on its last input and exit, before it is killed."""

STATUS_S = 3.0
"""Seconds to wait for the exit status after ssh has closed its output."""


def options(*, use_masters: bool = True) -> tuple[str, ...]:
    """Return the options for a login. :func:`environment` needs the same ``use_masters``."""
    return OPTIONS if use_masters else (*OPTIONS, "-oControlPath=none")


def environment(*, use_masters: bool = True) -> dict[str, str]:
    """Return the environment in which no ssh can prompt, and in which that of a jump host logs its progress.

    :param use_masters: whether the ssh of a jump host may use a control master.
    """
    return {
        "DISPLAY": "none",  # before OpenSSH 8.4, SSH_ASKPASS is used only if it is set
        **os.environ,
        "SSH_ASKPASS": ASKPASS,
        "SSH_ASKPASS_REQUIRE": "force",
        "SHELL": PROXY_SHELL,
        "SOTBUS_SSH_SHELL": os.environ.get("SHELL", ""),
        "SOTBUS_SSH_NO_MASTER": "" if use_masters else "1",
    }


def not_installed() -> DialError:
    return DialError("ssh is not on the node's PATH", hint="install it, then run 'sotbus setup'")


def read_log(errors: IO[bytes]) -> str:
    """Return the end of the file that is the standard error of ssh, without moving its position."""
    fd = errors.fileno()
    return os.pread(fd, ERROR_BYTES, max(0, os.fstat(fd).st_size - ERROR_BYTES)).decode(errors="replace")


def check_command(destination: str) -> list[str]:
    """Return the command that asks for a destination's control master. It never logs in."""
    return ["ssh", "-O", "check", "--", destination]


def checked_master(errors: bytes) -> bytes:
    """Return the text that identifies the master in the error output of that command, or ``b""`` if there is none."""
    found = re.search(rb"Master running \(pid=\d+\)", errors)  # the rest depends on the user's log level
    return found[0] if found else b""
