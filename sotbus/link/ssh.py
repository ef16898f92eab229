"""Reach another box's :class:`LocalBox` through one connection of the user's ``ssh``.

The far end, ``sotbus link --stdio``, greets first and then answers one JSON line for each request. Its lines have a
prefix, because the user's shell profile may print too. It undoes uncommitted changes when the connection ends.
"""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import IO, Any

from sotbus.errors import EX_USAGE, BadRequest, SotbusError
from sotbus.link.local import LocalBox
from sotbus.link.side import Side
from sotbus.machine.box import Box
from sotbus.text import quoted
from sotbus.wire.message import shown

PROTOCOL = 1

PREFIX = b"sotbus-link: "

MAX_LINE_BYTES = 1 << 20
"""Maximum size of a response line: enough for a peers file with thousands of entries."""

MAX_OTHER_LINES = 1000

OPTIONS = ("-T", "-oRemoteCommand=none", "-oClearAllForwardings=yes", "-oServerAliveInterval=15")
"""The ssh options that override a user's settings for interactive logins, as scp(1) does.

Port forwarding is turned off, because it would mislead the tests of which box can reach which.
"""

CONNECT_S = 10
"""The ssh connection timeout, in seconds, for a destination that sotbus chose instead of the user."""

EXIT_S = 30.0
"""How long the remote ``sotbus link --stdio`` may take to undo its changes and exit."""

FIND = (
    'for p in sotbus "$HOME/.local/bin/sotbus"; do command -v "$p" >/dev/null && exec "$p" link --stdio; done; '
    'exec "${SHELL:-sh}" -l -c "exec sotbus link --stdio"'
)
"""A shell script that finds sotbus: on the PATH, in ``~/.local/bin``, or on the PATH of a login shell."""

SSH_FAILED, NOT_FOUND = 255, (126, 127)
"""Exit statuses of ssh(1) and of a shell."""


@contextmanager
def connect(destination: str, command: str = "", *, is_guess: bool = False) -> Iterator[Side]:
    """Connect to a box over ssh, and yield a :class:`Side` that runs link operations there. *Errors*: SotbusError.

    :param command: the command that starts sotbus on that box. It is split into words as a shell would split it.
    :param is_guess: whether ``destination`` was guessed. If so, ssh gives up connecting after ``CONNECT_S`` seconds.
    """
    if not destination or destination.startswith("-") or " " in destination or not destination.isprintable():
        raise BadRequest(f"{quoted(destination)} is not an ssh destination", hint="use [USER@]HOST or an ssh alias")
    ssh = ["ssh", *OPTIONS, *([f"-oConnectTimeout={CONNECT_S}"] if is_guess else []), "--", destination]
    with closing(_Connection([*ssh, remote_command(command)], destination)) as connection:
        greeting = connection.read()
        if greeting.get("protocol") != PROTOCOL:
            raise SotbusError(
                f"sotbus on {destination} uses an incompatible link protocol",
                hint="install the same version on both boxes",
            )
        connection.is_greeted = True
        client, _, server, *_ = [*str(greeting.get("connection")).split(), "", "", ""]
        side = Side(connection.call, destination, [_host_name(destination)], [destination, command])
        side.hosts += [side.facts.host, server]
        side.client_address, side.server_address = client, server
        yield side


def remote_command(command: str) -> str:
    """Build the remote command line, quoted so that only a leading ``~/`` is expanded. *Errors*: BadRequest."""
    try:
        words = [*shlex.split(command), "link", "--stdio"] if command.strip() else ["sh", "-c", FIND]
    except ValueError as error:
        raise BadRequest(f"invalid --remote-command: {error}", hint="check its shell quoting") from None
    return " ".join(f"~/{shlex.quote(word[2:])}" if word.startswith("~/") else shlex.quote(word) for word in words)


def _host_name(destination: str) -> str:
    """Return the host name that the user's ssh config gives a destination."""
    done = subprocess.run(["ssh", "-G", "--", destination], stdin=subprocess.DEVNULL, capture_output=True, check=False)
    settings = dict(line.partition(" ")[::2] for line in done.stdout.decode(errors="replace").splitlines())
    return settings.get("hostname", "")


class _Connection:
    def __init__(self, command: list[str], destination: str) -> None:
        try:  # ssh asks for passwords on the terminal, not on these pipes
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        except OSError as error:
            hint = "install an OpenSSH client, or use 'sotbus link --invite'"
            raise SotbusError(f"cannot run ssh: {error.strerror}", hint=hint) from error
        assert process.stdin is not None
        assert process.stdout is not None
        self._process, self._input, self._output = process, process.stdin, process.stdout
        self._destination = destination
        self.is_greeted = False
        self._errors = threading.Thread(target=_show_errors, args=(process.stderr,), daemon=True)
        self._errors.start()

    def call(self, name: str, *values: object) -> object:
        with suppress(BrokenPipeError):  # the read below reports a closed connection
            self._input.write(json.dumps([name, *values]).encode() + b"\n")
            self._input.flush()
        answer = self.read()
        if "error" in answer:
            raise SotbusError(str(answer["error"]), hint=str(answer.get("hint", "")))
        return answer.get("result")

    def read(self) -> dict[str, Any]:
        for _ in range(MAX_OTHER_LINES):
            line = self._output.readline(MAX_LINE_BYTES)
            if not line:
                raise self._ended()
            if line.startswith(PREFIX):
                with suppress(ValueError, RecursionError):
                    if isinstance(answer := json.loads(line.removeprefix(PREFIX)), dict):
                        return answer
                break
        raise SotbusError(f"{self._destination} sent an invalid response", hint="check what its shell profile prints")

    def _ended(self) -> SotbusError:
        self.close()
        status, where = self._process.returncode, self._destination
        if self.is_greeted:
            return SotbusError("the ssh connection was lost", hint="run this command again")
        if status == SSH_FAILED:
            hint = f"check that 'ssh {shlex.quote(where)}' works, or use 'sotbus link --invite', which needs no ssh"
            return SotbusError(f"cannot connect to {where} with ssh", hint=hint)
        problem = "was not found" if status in NOT_FOUND else "is too old" if status == EX_USAGE else "did not start"
        hint = "install this version of sotbus there, or give its path with --remote-command"
        return SotbusError(f"sotbus {problem} on {where} (exit status {status})", hint=hint)

    def close(self) -> None:
        with suppress(BrokenPipeError):
            self._input.close()
        self._output.close()
        try:
            self._process.wait(EXIT_S if self.is_greeted else 1)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._errors.join(0.5)  # a ControlPersist master keeps the pipe open


def _show_errors(stream: IO[bytes]) -> None:
    """Show the error output of ssh and of the remote command, with control characters escaped."""
    with stream, suppress(OSError):
        for line in iter(partial(stream.readline, MAX_LINE_BYTES), b""):
            os.write(2, f"  | {shown(line.decode(errors='replace').rstrip())}\n".encode())


def serve(box: Box) -> None:
    """Serve ``sotbus link --stdio``. The caller has logged in as this user, so its requests are trusted."""
    local: LocalBox | None = None
    _answer(protocol=PROTOCOL, connection=os.environ.get("SSH_CONNECTION", ""))
    try:
        for line in sys.stdin.buffer:
            try:
                name, *values = json.loads(line)
                local = local or LocalBox(box)
                result = getattr(local, name)(*values)
            except (SotbusError, OSError, ValueError, TypeError, AttributeError) as error:
                _answer(error=str(error), hint=getattr(error, "hint", ""))
            else:
                _answer(result=result)
    finally:
        if local:
            local.close()


def _answer(**fields: object) -> None:
    sys.stdout.buffer.write(b"\n" + PREFIX + json.dumps(fields).encode() + b"\n")
    sys.stdout.buffer.flush()
