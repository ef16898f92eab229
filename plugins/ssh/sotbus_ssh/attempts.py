"""The back-off after refused logins, and the avoidance of a control master that does not answer. No I/O.

A control master that has lost its network accepts requests until its own keep-alive ends it. If one does not answer,
the next attempt logs in without it. Nothing ends the master, which may hold the user's second factor.
"""

from __future__ import annotations

import math
import shlex
from dataclasses import dataclass, field

from sotbus.api import DialError
from sotbus_ssh import progress
from sotbus_ssh.client import environment
from sotbus_ssh.failures import SshFailure

MAX_DOUBLINGS = 3


class MasterError(DialError):
    """A control master does not answer, and the login without it was refused."""

    def __init__(self, host: str) -> None:
        super().__init__(
            f"the ssh control master for {host} does not answer, and a login without it was refused",
            hint=f"if your network has changed, run 'ssh -O exit {host}', then 'ssh -fNM {host}'",
        )


@dataclass
class LoginAttempts:
    """The state that one attempt to reach a destination leaves for the next.

    :param login_retry_s: the delay after the first refused login.
    :param silent_master: the host whose control master the next attempt avoids, because it has not answered.
    :param avoid_from: the time from which that is allowed again, after a login without the master was refused.
    :param environ: the environment of the last attempt.
    """

    login_retry_s: float
    failed_logins: int = 0
    silent_master: str = ""
    avoid_from: float = -math.inf
    environ: dict[str, str] = field(default_factory=environment)

    def has_new_environment(self) -> bool:
        """Return whether ssh may have another agent or ticket cache than in the last attempt."""
        return self.environ != environment()

    def begin(self) -> str:
        """Begin an attempt. Return the host whose control master it must avoid, or ``""``."""
        if self.has_new_environment():
            self.environ, self.avoid_from = environment(), -math.inf
        avoided, self.silent_master = self.silent_master, ""
        return avoided

    def fail(self, destination: str, avoided: str, failure: SshFailure, log: str, now: float) -> DialError:
        """Record a failed attempt, and return its error. No login may follow within the error's ``retry_s``.

        :param avoided: the result of :meth:`begin`.
        :param now: the time in seconds, by any clock that the caller keeps to.
        """
        if progress.waits_for_master(log):
            master = progress.last_jump_host(log) or shlex.quote(destination)
            if now < self.avoid_from:
                return MasterError(master)
            self.silent_master = "" if avoided else master
            return DialError(f"the ssh control master for {master} does not answer; trying without it")
        if not failure.is_login:
            return DialError(failure.text, hint=failure.hint)
        retry_s = self.login_retry_s * 2 ** min(self.failed_logins, MAX_DOUBLINGS)
        self.failed_logins += 1
        if avoided:  # asking the master again is no login, and it may get its network back
            self.avoid_from = now + retry_s
            return MasterError(avoided)
        return DialError(failure.text, hint=failure.hint, retry_s=retry_s)
