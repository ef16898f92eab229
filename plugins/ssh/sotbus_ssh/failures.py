"""The reason why ssh ended, from its exit status and its error output. No I/O.

The phase that the connection reached decides whether a login may have failed. Words only select the line to show and
the remedy, and excuse a failure after the key exchange.
"""

from __future__ import annotations

import re
import shlex
from typing import NamedTuple

from sotbus.api import explain_remote_exit
from sotbus_ssh import progress
from sotbus_ssh.progress import Phase

SSH_FAILED = 255

MAX_LINE = 300

BRIDGE = "sotbus bridge: "

_OTHER_HOST = re.compile(rf"{BRIDGE}this box is (\S+), not \S+$", re.MULTILINE)

_HOST_KEY = re.compile(r"Host key verification failed|asks for input: The authenticity", re.IGNORECASE)

_REFUSED = re.compile(r"Permission denied \(|Too many authentication failures|a jump host asks for input")

_INTERRUPTED = re.compile(
    r"^Timeout, server|(Connection|Operation|port \d+) timed out|Connection reset|Broken pipe|Network is unreachable"
    r"|No route to host|^Connection to \S+ closed by remote host|System is (booting up|going down)"
)
"""The messages of a failure after the key exchange that sshd does not count against the user."""

_LASTING = re.compile(r"Unable to negotiate|bad configuration options|Bad owner or permissions|environment variable")
"""The messages of a failure before the key exchange that will not end by itself."""

_PYTHON_RAN = re.compile(
    r"^Traceback \(most recent call last\)|^Fatal Python error|No module named |cannot import name |can't open file "
)
"""The messages of a Python whose packages are incomplete, as during a reinstall. They prove that the login worked."""

_CONSEQUENCE = re.compile(
    r"UNKNOWN port 65535|_exchange_identification: Connection closed|stdio forwarding failed|^write: Broken pipe"
)
"""The messages that only say that a proxy or a connection has ended. An earlier one may say why."""


class SshFailure(NamedTuple):
    """A reason for the user, and the remedy if the link will not return by itself.

    :param is_login: whether the server may have counted a failed login.
    """

    text: str
    hint: str = ""
    is_login: bool = False


def explain(destination: str, host: str, status: int | None, errors: str) -> SshFailure:
    """Explain why ssh ended before the other node had answered.

    A failure before the key exchange is an outage. An unexplained one after it counts as a failed login.

    :param host: the box that was linked.
    :param errors: the standard error of ssh, with its debug log, banners and the output of shell profiles.
    """
    where, login = f"ssh to {destination}", ""
    if other := _OTHER_HOST.search(errors):
        errors, where = errors[other.end() :], f"{destination} led to {other[1]}, and ssh from there to {host}"
        login = f"on {other[1]}, run 'ssh {host}'"
    phase, lines = progress.phase(errors), _lines(errors)
    has_session = status != SSH_FAILED or phase is Phase.LOGGED_IN
    if status and has_session and (known := explain_remote_exit(destination, host, status, "\n".join(lines))):
        return SshFailure(*known)
    if said := next((line for line in reversed(lines) if line.startswith(BRIDGE)), ""):
        return SshFailure(f"on {host}: {said.removeprefix(BRIDGE)}")
    if status is None or status <= 0:  # the node closed the stream, or ssh was killed
        return SshFailure(f"{where} ended before the node there answered")
    if status != SSH_FAILED:  # some sites ask for a second factor after the login, and count each refusal
        said = f"sotbus did not start on {host} (exit status {status})" + (f": {_last(lines)}" if lines else "")
        return SshFailure(said, "run 'sotbus doctor' there", is_login=not any(map(_PYTHON_RAN.search, lines)))
    return _explain_login(destination, where, login, phase, lines)


def explain_shell(destination: str, status: int | None, errors: str) -> SshFailure:
    """Explain why a remote ``sh`` has not answered. See :func:`explain`."""
    where, phase, lines = f"ssh to {destination}", progress.phase(errors), _lines(errors)
    if status is None or status < 0:
        if phase is Phase.LOGGED_IN:
            return SshFailure(f"{where} logged in, but the shell there did not answer in time")
        if not any(map(_REFUSED.search, lines)):
            return SshFailure(f"{where} timed out")
        status = SSH_FAILED
    has_session = status != SSH_FAILED or phase is Phase.LOGGED_IN
    # With that status, only causes that do not concern sotbus are recognised.
    if has_session and (known := explain_remote_exit(destination, destination, SSH_FAILED, "\n".join(lines))):
        return SshFailure(*known)
    if status != SSH_FAILED:
        said = f"sh did not start on {destination} (exit status {status})" + (f": {_last(lines)}" if lines else "")
        return SshFailure(
            said, f"make 'ssh {shlex.quote(destination)} sh -c date' work without a prompt", is_login=True
        )
    return _explain_login(destination, where, "", phase, lines)


def _lines(errors: str) -> list[str]:
    return [line.rstrip(".:")[:MAX_LINE] for line in progress.messages(errors)]


def _last(lines: list[str]) -> str:
    return next((line for line in reversed(lines) if not _CONSEQUENCE.search(line)), "the connection was closed")


def _explain_login(destination: str, where: str, hop: str, phase: Phase, lines: list[str]) -> SshFailure:
    """Explain a failure of ssh itself.

    :param hop: the advice to repeat a login within a pool by hand, if it is that login which failed.
    """
    ssh, last = f"ssh {shlex.quote(destination)}", _last(lines)
    login = hop or f"run '{ssh}'"

    def first(pattern: re.Pattern[str]) -> str:
        return next((line for line in lines if pattern.search(line)), "")

    if line := first(_HOST_KEY):
        return SshFailure(f"{where} failed: {line}", f"{login} and check the host key", is_login=True)
    if not (refusal := first(_REFUSED)):
        if phase is Phase.CONNECTING:
            return SshFailure(
                f"{where} failed: {last}", f"{login} and correct what it reports" if first(_LASTING) else ""
            )
        if line := first(_INTERRUPTED):
            return SshFailure(f"{where} failed: {line}")
    if hop:
        hint = f"{login} and make it work without a prompt"
    else:
        hint = (
            f"make '{ssh}' work without a prompt: run 'ssh-add' or 'kinit', or keep a control master "
            f"open with 'ssh -fNM {shlex.quote(destination)}', which needs ControlPath in your ssh config"
        )
    return SshFailure(f"{where} failed: {refusal or last}", hint, is_login=True)
