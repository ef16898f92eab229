"""The transport: it dials a peer by running ``sotbus bridge`` on its box through ssh."""

from __future__ import annotations

import subprocess
from collections import defaultdict
from contextlib import suppress
from functools import partial

import trio

from sotbus.api import BoxFacts, DialError, Peer, StreamTransport
from sotbus_ssh import client, failures
from sotbus_ssh.address import SshAddress
from sotbus_ssh.attempts import LoginAttempts, MasterError
from sotbus_ssh.process import SshStream
from sotbus_ssh.settings import SshSettings

MASTER_POLL_S = 5.0
"""Seconds between checks for a new control master after a failed login. A check uses only a local socket."""


class SshTransport(StreamTransport):
    """Links to the user's own boxes, each through one ssh login. The login is the authentication."""

    def __init__(self, box: BoxFacts) -> None:
        super().__init__(box)
        self._settings = box.settings if isinstance(box.settings, SshSettings) else SshSettings()
        self._attempts: defaultdict[str, LoginAttempts] = defaultdict(
            lambda: LoginAttempts(self._settings.login_retry_s)
        )

    async def connect(self, peer: Peer) -> trio.abc.Stream:
        address, avoided = SshAddress.parse(peer.address or ""), self._attempts[peer.name].begin()
        command = address.command_line(peer.host, client.options(use_masters=not avoided))
        explain = partial(self._explain, peer, address.destination, avoided)
        return await SshStream.open(command, explain, self._settings.dead_after_s, use_masters=not avoided)

    def _explain(self, peer: Peer, destination: str, avoided: str, status: int | None, errors: str) -> DialError:
        if self.is_up(peer.name):
            return DialError(f"the ssh connection to {destination} ended")
        failure = failures.explain(destination, peer.host, status, errors)
        return self._attempts[peer.name].fail(destination, avoided, failure, errors, trio.current_time())

    async def wait_to_redial(self, peer: Peer, failure: Exception, delay_s: float) -> None:
        """Wait, but end the delay after a failed login once the user has opened a new control master."""
        attempts = self._attempts[peer.name]
        if attempts.silent_master:
            return
        if not (isinstance(failure, DialError) and failure.retry_s):
            if not isinstance(failure, MasterError):
                attempts.failed_logins = 0
            await trio.sleep(delay_s)
            return
        destination = SshAddress.parse(peer.address or "").destination
        with trio.move_on_after(delay_s):
            tried = await _control_master(destination)
            while True:
                await trio.sleep(min(MASTER_POLL_S, self._settings.reconnect_max_s))
                if attempts.has_new_environment():
                    return
                if await _control_master(destination) not in (b"", tried):
                    return


async def _control_master(destination: str) -> bytes:
    with suppress(OSError):
        done = await trio.run_process(
            client.check_command(destination),
            stdout=subprocess.DEVNULL,
            capture_stderr=True,
            check=False,
            env=client.environment(),
            start_new_session=True,
        )
        return client.checked_master(done.stderr)
    return b""
