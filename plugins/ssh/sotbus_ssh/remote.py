"""Commands on a host that has nothing of sotbus, such as the login node of a cluster.

The host needs only sshd, a POSIX ``sh`` and basic tools, and no file is written there. Everything here blocks, and
nothing imports trio.
"""

from __future__ import annotations

import math
import re
import shlex
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress

from sotbus.api import DialError, shell_over_ssh, system
from sotbus_ssh import client, failures
from sotbus_ssh.attempts import LoginAttempts
from sotbus_ssh.settings import SshSettings
from sotbus_ssh.shell import NoAnswerError, Shell

_NAME = "[A-Za-z_][A-Za-z0-9_]*"

_GREETING = rf"id -u && env | LC_ALL=C sed -n 's/^\({_NAME}\)=.*/\1/p'"
"""A script that prints the user ID and the names of the environment variables."""

CHECK_S = 5.0
"""The timeout for identifying a control master. That uses only a local socket."""

CLOCK_TRIP_S, CLOCK_READINGS = 2.0, 3
"""The remote clock is read again if the answer took longer than this, as when this machine slept meanwhile."""


class RemoteSession:
    """One login, for one thread.

    :ivar uid: the user's ID on the host.
    :ivar clock_offset_s: the host's clock minus this machine's, to within about a second.
    """

    def __init__(self, destination: str, shell: Shell, uid: int, variables: Sequence[str], offset_s: float) -> None:
        self._destination, self._shell, self._variables = destination, shell, variables
        self.uid, self.clock_offset_s = uid, offset_s

    def run(
        self, argv: Sequence[str], environ: Mapping[str, str], unset: tuple[str, ...], timeout_s: float
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a program without input, in the user's home. No word is expanded. The status is 127 if it is missing.

        *Errors*: ValueError for a null character or an invalid variable name. DialError if the connection has ended,
        and subprocess.TimeoutExpired, which ends it; after either, the program may have run.

        :param environ: the variables to set.
        :param unset: the prefixes of the variables to remove first.
        """
        if not all(re.fullmatch(_NAME, name) for name in environ) or "\0" in "".join([*argv, *environ.values()]):
            raise ValueError("a command contains a null character or an invalid variable name")
        steps = [["unset", name] for name in self._variables if name.startswith(unset)]
        steps += [["export", f"{name}={value}"] for name, value in environ.items()]
        try:
            answer = self._shell.run("; ".join(map(shlex.join, [*steps, ["exec", *argv]])), timeout_s)
        except NoAnswerError:
            self._shell.close()
            raise DialError(f"the ssh connection to {self._destination} ended") from None
        except TimeoutError:
            self._shell.close()
            raise subprocess.TimeoutExpired(argv, timeout_s) from None
        return subprocess.CompletedProcess(argv, *answer)


class RemoteShell:
    """The logins to one ssh destination, with the options and the back-off of a link. Threads may share it.

    The back-off lasts as long as this object, and includes the time that this machine sleeps.

    :param login_retry_s: see :class:`SshSettings`.
    """

    def __init__(self, destination: str, login_retry_s: float = SshSettings.login_retry_s) -> None:
        self.destination = destination
        self._attempts = LoginAttempts(login_retry_s)
        self._lock = threading.Lock()
        self._refusal = DialError("")
        self._retry_at = -math.inf
        self._tried_master = b""

    @contextmanager
    def login(self, timeout_s: float, needs: str = "squeue") -> Iterator[RemoteSession]:
        """Log in for the length of a ``with`` block.

        *Errors*: ValueError for an invalid destination. DialError, which has a ``hint`` only if the user must act.
        After a refused login, it is raised again without a login until its ``retry_s`` has passed, or until there is
        a new control master.

        :param timeout_s: the timeout for the login alone.
        :param needs: a program. If ``PROGRAM --version`` fails, the session gets the environment of a login shell.
        """
        deadline = time.monotonic() + timeout_s
        with ExitStack() as stack:
            if not self._lock.acquire(timeout=max(0.0, timeout_s)):  # the other login may yet be refused
                raise DialError(f"ssh to {self.destination} is still busy with another login")
            try:
                self._keep_back_off()
                session = self._log_in(stack, needs, deadline)
            finally:
                self._lock.release()
            yield session

    def _keep_back_off(self) -> None:
        left_s = self._retry_at - system.elapsed_s()
        is_waiting = left_s > 0 and not self._attempts.has_new_environment()
        if is_waiting and self._control_master() in (b"", self._tried_master):
            raise DialError(str(self._refusal), hint=self._refusal.hint, retry_s=left_s)
        self._retry_at = -math.inf

    def _control_master(self) -> bytes:
        with suppress(OSError, subprocess.TimeoutExpired):
            done = subprocess.run(
                client.check_command(self.destination),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                timeout=CHECK_S,
                check=False,
                env=client.environment(),
                start_new_session=True,
            )
            return client.checked_master(done.stderr)
        return b""

    def _log_in(self, stack: ExitStack, needs: str, deadline: float) -> RemoteSession:
        """Log in, and try again without a control master that does not answer."""
        while True:
            avoided = self._attempts.begin()
            command = shell_over_ssh(self.destination, needs, client.options(use_masters=not avoided))
            shell = stack.enter_context(closing(Shell(command, use_masters=not avoided)))
            try:
                session = self._greet(shell, deadline)
            except (NoAnswerError, TimeoutError):
                status, log = shell.status, shell.log()
            else:
                self._attempts.failed_logins = 0
                return session
            shell.close()
            failure = failures.explain_shell(self.destination, status, log)
            error = self._attempts.fail(self.destination, avoided, failure, log, system.elapsed_s())
            if error.retry_s:
                self._refusal = DialError(str(error), hint=error.hint)
                self._retry_at = system.elapsed_s() + error.retry_s
                self._tried_master = self._control_master()
            if not self._attempts.silent_master or time.monotonic() >= deadline:
                raise error

    def _greet(self, shell: Shell, deadline: float) -> RemoteSession:
        left_s = deadline - time.monotonic()
        uid, variables = self._ask(shell, _GREETING, left_s, min(SshSettings.dead_after_s, left_s / 2))
        readings = []
        for _ in range(CLOCK_READINGS):
            asked = time.time()
            seconds, _rest = self._ask(shell, "date +%s", deadline - time.monotonic())
            trip_s = abs(time.time() - asked)
            readings.append((trip_s, seconds + 0.5 - asked - trip_s / 2))  # date rounds down
            if trip_s <= CLOCK_TRIP_S:
                break
        return RemoteSession(self.destination, shell, uid, variables, min(readings)[1])

    def _ask(self, shell: Shell, script: str, timeout_s: float, master_s: float = math.inf) -> tuple[int, list[str]]:
        """Return the number that a script prints first, and its other words."""
        status, output, errors = shell.run(script, timeout_s, master_s)
        number, *words = output.decode(errors="replace").split() or [""]
        if status or not number.isdecimal():
            said = errors.decode(errors="replace").strip().rpartition("\n")[2][: failures.MAX_LINE]
            raise DialError(
                f"the shell on {self.destination} cannot run id, env, sed or date" + (f": {said}" if said else ""),
                hint="check the PATH that your profile sets there",
            )
        return int(number), words
