"""The transport: it dials a peer by running ``sotbus bridge`` on its box through ssh."""

from __future__ import annotations

import math
import re
import shlex
import subprocess
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import trio

from sotbus.api import BoxFacts, DialError, Peer, StreamTransport
from sotbus_ssh import failures, progress
from sotbus_ssh.address import SshAddress
from sotbus_ssh.process import SshStream, environment
from sotbus_ssh.settings import Settings

OPTIONS = (progress.VERBOSE, "-oBatchMode=yes", "-oConnectTimeout=20")

MAX_DOUBLINGS = 3

MASTER_POLL_S = 5.0
"""Seconds between checks for a new control master after a failed login. A check uses only a local socket."""


class _MasterError(DialError):
    """A control master does not answer, and the login without it was refused."""

    def __init__(self, host: str) -> None:
        super().__init__(
            f"the ssh control master for {host} does not answer, and a login without it was refused",
            hint=f"if your network has changed, run 'ssh -O exit {host}', then 'ssh -fNM {host}'",
        )


@dataclass
class _Attempts:
    """The state that one attempt to reach a peer leaves for the next.

    :param silent_master: the host whose control master the next attempt avoids, because it has not answered.
    :param avoid_from: the time from which that is allowed again, after a login without the master was refused.
    :param environ: the environment of the last attempt.
    """

    failed_logins: int = 0
    silent_master: str = ""
    avoid_from: float = -math.inf
    environ: dict[str, str] = field(default_factory=environment)


class SshTransport(StreamTransport):
    """Links to the user's own boxes, each through one ssh login. The login is the authentication.

    A control master that has lost its network accepts requests until its own keep-alive ends it. If one does not
    answer, the transport logs in without it. It never ends the master, which may hold the user's second factor.
    """

    def __init__(self, box: BoxFacts) -> None:
        super().__init__(box)
        self._settings = box.settings if isinstance(box.settings, Settings) else Settings()
        self._attempts: defaultdict[str, _Attempts] = defaultdict(_Attempts)

    async def connect(self, peer: Peer) -> trio.abc.Stream:
        address, attempts = SshAddress.parse(peer.address or ""), self._attempts[peer.name]
        if attempts.environ != environment():  # another agent or ticket cache
            attempts.environ, attempts.avoid_from = environment(), -math.inf
        avoided, attempts.silent_master = attempts.silent_master, ""
        command = address.command_line(peer.host, (*OPTIONS, "-oControlPath=none") if avoided else OPTIONS)
        explain = partial(self._explain, peer, address.destination, avoided)
        return await SshStream.open(command, explain, self._settings.dead_after_s, use_masters=not avoided)

    def _explain(self, peer: Peer, destination: str, avoided: str, status: int | None, errors: str) -> DialError:
        if self.is_up(peer.name):
            return DialError(f"the ssh connection to {destination} ended")
        attempts = self._attempts[peer.name]
        if progress.waits_for_master(errors):
            master = progress.last_jump_host(errors) or shlex.quote(destination)
            if trio.current_time() < attempts.avoid_from:
                return _MasterError(master)
            attempts.silent_master = "" if avoided else master
            return DialError(f"the ssh control master for {master} does not answer; trying without it")
        failure = failures.explain(destination, peer.host, status, errors)
        if not failure.is_login:
            return DialError(failure.text, hint=failure.hint)
        retry_s = self._settings.login_retry_s * 2 ** min(attempts.failed_logins, MAX_DOUBLINGS)
        attempts.failed_logins += 1
        if avoided:  # asking the master again is no login, and it may get its network back
            attempts.avoid_from = trio.current_time() + retry_s
            return _MasterError(avoided)
        return DialError(failure.text, hint=failure.hint, retry_s=retry_s)

    async def wait_to_redial(self, peer: Peer, failure: Exception, delay_s: float) -> None:
        """Wait, but end the delay after a failed login once the user has opened a new control master."""
        attempts = self._attempts[peer.name]
        if attempts.silent_master:
            return
        if not (isinstance(failure, DialError) and failure.retry_s):
            if not isinstance(failure, _MasterError):
                attempts.failed_logins = 0
            await trio.sleep(delay_s)
            return
        destination = SshAddress.parse(peer.address or "").destination
        with trio.move_on_after(delay_s):
            tried = await _control_master(destination)
            while True:
                await trio.sleep(min(MASTER_POLL_S, self._settings.reconnect_max_s))
                if environment() != attempts.environ:
                    return
                if await _control_master(destination) not in (b"", tried):
                    return


async def _control_master(destination: str) -> bytes:
    """Return a text that identifies the running control master for a destination, or ``b""`` if there is none."""
    with suppress(OSError):
        done = await trio.run_process(
            ["ssh", "-O", "check", "--", destination],
            stdout=subprocess.DEVNULL,
            capture_stderr=True,
            check=False,
            env=environment(),
            start_new_session=True,
        )
        if found := re.search(rb"Master running \(pid=\d+\)", done.stderr):  # the rest depends on the user's log level
            return found[0]
    return b""
