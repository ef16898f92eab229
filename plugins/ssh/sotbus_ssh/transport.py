"""The transport: it dials a peer by running ``sotbus bridge`` on its box through ssh."""

from __future__ import annotations

import subprocess
from collections import Counter
from contextlib import suppress
from functools import partial

import trio

from sotbus.api import BoxFacts, DialError, Peer, StreamTransport
from sotbus_ssh import failures
from sotbus_ssh.address import SshAddress
from sotbus_ssh.process import SshStream, environment
from sotbus_ssh.settings import Settings

OPTIONS = ("-oBatchMode=yes", "-oConnectTimeout=20")

MAX_DOUBLINGS = 3

MASTER_POLL_S = 5.0
"""Seconds between checks for a new control master after a failed login. A check uses only a local socket."""


class SshTransport(StreamTransport):
    """Links to the user's own boxes, each through one ssh login. The login is the authentication."""

    def __init__(self, box: BoxFacts) -> None:
        super().__init__(box)
        self._dialled_with: dict[str, dict[str, str]] = {}
        self._settings = box.settings if isinstance(box.settings, Settings) else Settings()
        self._failed_logins: Counter[str] = Counter()

    async def connect(self, peer: Peer) -> trio.abc.Stream:
        self._dialled_with[peer.name] = environment()
        address = SshAddress.parse(peer.address or "")
        return await SshStream.open(address.command_line(peer.host, OPTIONS), partial(self._explain, peer, address))

    def _explain(self, peer: Peer, address: SshAddress, status: int | None, errors: str) -> DialError:
        if self.is_up(peer.name):
            return DialError(f"the ssh connection to {address.destination} ended")
        failure = failures.explain(address.destination, peer.host, status, errors)
        if not failure.is_login:
            return DialError(failure.text, hint=failure.hint)
        retry_s = self._settings.login_retry_s * 2 ** min(self._failed_logins[peer.name], MAX_DOUBLINGS)
        self._failed_logins[peer.name] += 1
        return DialError(failure.text, hint=failure.hint, retry_s=retry_s)

    async def wait_to_redial(self, peer: Peer, failure: Exception, delay_s: float) -> None:
        """Wait, but end the delay after a failed login once the user has opened a new control master."""
        if not (isinstance(failure, DialError) and failure.retry_s):
            del self._failed_logins[peer.name]
            await trio.sleep(delay_s)
            return
        destination = SshAddress.parse(peer.address or "").destination
        with trio.move_on_after(delay_s):
            tried = await _control_master(destination)
            while True:
                await trio.sleep(min(MASTER_POLL_S, self._settings.reconnect_max_s))
                if environment() != self._dialled_with.get(peer.name, environment()):  # another agent or ticket cache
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
        return done.stderr if done.returncode == 0 else b""
    return b""
