"""The reason why ssh ended, from its exit status and its error output. No I/O."""

from __future__ import annotations

import re
import shlex
from typing import NamedTuple

SSH_FAILED, NOT_FOUND, USAGE = 255, (126, 127), 2

MAX_LINE = 300

BRIDGE = "sotbus bridge: "

_OTHER_HOST = re.compile(rf"^{BRIDGE}this box is (\S+), not \S+$", re.MULTILINE)

_HOST_KEY = re.compile(r"Host key verification failed|asks for input: The authenticity", re.IGNORECASE)

_REFUSED = re.compile(r"Permission denied \(|Too many authentication failures|a jump host asks for input")

_NETWORK = re.compile(
    r"^ssh: connect to host|Could not resolve hostname|open failed: connect failed|^Timeout, server"
    r"|(Connection|Operation) timed out|_exchange_identification|banner exchange|Connection reset|Broken pipe"
    r"|closed by remote host|Connection closed by UNKNOWN|System is (booting up|going down)",
    re.MULTILINE,
)
"""The messages of a failure that sshd does not count against the user, and that may end by itself."""


class Failure(NamedTuple):
    """A reason for the user, and the remedy if the link will not return by itself.

    :param is_login: whether the server may have counted a failed login.
    """

    text: str
    hint: str = ""
    is_login: bool = False


def explain(destination: str, host: str, status: int | None, errors: str) -> Failure:
    """Explain why ssh ended before the other node had answered. An unknown failure counts as a failed login.

    :param host: the box that was linked.
    :param errors: the end of the standard error of ssh, which includes banners and the output of shell profiles.
    """
    ssh = f"ssh {shlex.quote(destination)}"
    where, login = f"ssh to {destination}", f"run '{ssh}'"
    if other := _OTHER_HOST.search(errors):
        errors, where = errors[other.end() :], f"{destination} led to {other[1]}, and ssh from there to {host}"
        login = f"on {other[1]}, run 'ssh {host}'"
    lines = [line.strip().rstrip(".:")[:MAX_LINE] for line in errors.splitlines() if line.strip()]

    def first(pattern: re.Pattern[str]) -> str:
        return next((line for line in lines if pattern.search(line)), "")

    if said := next((line for line in reversed(lines) if line.startswith(BRIDGE)), ""):
        return Failure(f"on {host}: {said.removeprefix(BRIDGE)}")
    if status is None or status <= 0:  # the node closed the stream, or ssh was killed
        return Failure(f"{where} ended before the node there answered")
    if status != SSH_FAILED:
        said = f" on {host} (exit status {status})" + (f": {lines[-1]}" if lines else "")
        if status in (*NOT_FOUND, USAGE):
            hint = f"install this version of sotbus there, then run 'sotbus link {shlex.quote(destination)}'"
            return Failure(f"sotbus {'is too old' if status == USAGE else 'was not found'}{said}", hint)
        # Some sites ask for a second factor after the login, and count each refusal.
        return Failure(f"sotbus did not start{said}", "run 'sotbus doctor' there", is_login=True)
    if line := first(_HOST_KEY):
        return Failure(f"{where} failed: {line}", f"{login} and check the host key", is_login=True)
    line = first(_REFUSED)
    if not line and (network := first(_NETWORK)):
        return Failure(f"{where} failed: {network}")
    if other:
        hint = f"{login} and make it work without a prompt"
    else:
        hint = (
            f"make '{ssh}' work without a prompt: run 'ssh-add' or 'kinit', or keep a control master "
            f"open with 'ssh -fNM {shlex.quote(destination)}', which needs ControlPath in your ssh config"
        )
    return Failure(f"{where} failed: {line or (lines[-1] if lines else 'no reason given')}", hint, is_login=True)
