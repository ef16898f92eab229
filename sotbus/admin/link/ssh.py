"""Reach another box's :class:`LocalBox` through one connection of the user's ``ssh``.

The far end, ``sotbus link --stdio``, greets first and then answers one JSON line for each request. Its lines have a
prefix, because the user's shell profile may print too. It undoes uncommitted changes when the connection ends.
"""

from __future__ import annotations

import json
import math
import os
import select
import shlex
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import IO, Any

from sotbus.admin.link.local import LocalBox
from sotbus.admin.link.pool import open_box
from sotbus.admin.link.remote_command import SshRoute, ssh_line
from sotbus.admin.link.side import Side
from sotbus.errors import BadRequest, SotbusError
from sotbus.machine import ssh_command
from sotbus.machine.box import Box
from sotbus.machine.ssh_command import SSH_FAILED
from sotbus.machine.text import bounded, quoted
from sotbus.package import __version__
from sotbus.wire.boxes import command_on
from sotbus.wire.message import shown
from sotbus.wire.releases import is_older

PROTOCOL = 1
"""The form of the greeting and of the lines. The requests need no number, since both ends run the same release."""

GREET = "greet"
"""The first request, which states the caller's release."""

PREFIX = b"sotbus-link: "

MAX_LINE_BYTES = 1 << 20
"""Maximum size of a response line: enough for a peers file with thousands of entries."""

MAX_OTHER_LINES = 1000

CONNECT_S = 10
"""The ssh connection timeout, in seconds, for a destination that sotbus chose instead of the user."""

NOTICE_S, START_S = 5.0, 75.0
"""How long after the login to tell the user that sotbus has not answered yet, and to give up.

Some sites ask for a second factor only after the login, and allow a minute for it.
"""

POLL_S = 0.1

KEPT_ERROR_LINES = 50

EXIT_S = 30.0
"""How long the remote ``sotbus link --stdio`` may take to undo its changes and exit."""


@contextmanager
def connect(
    destination: str,
    command: str = "",
    *,
    is_guess: bool = False,
    say: Callable[[str], None] = lambda _: None,
    onward: str = "",
) -> Iterator[Side]:
    """Connect to a box over ssh, and yield a :class:`Side` that runs link operations there. *Errors*: SotbusError.

    :param command: the command that starts sotbus on that box. It is split into words as a shell would split it.
    :param is_guess: whether ``destination`` was guessed. If so, ssh gives up connecting after ``CONNECT_S`` seconds.
    :param say: shows a line that tells the user what this function waits for.
    :param onward: a host to which ``destination`` logs in, without a prompt; the side is then that host.
    """
    if not ssh_command.is_destination(destination):
        raise BadRequest(f"{quoted(destination)} is not an ssh destination", hint="use [USER@]HOST or an ssh alias")
    try:
        words = ssh_command.sotbus_words(["link", "--stdio"], shlex.split(command))
        words = ssh_command.build(onward, words, ssh_command.HOP_OPTIONS) if onward else words
        ssh = ssh_command.build(destination, words)
    except ValueError as error:
        raise BadRequest(f"invalid --remote-command: {error}", hint="check its shell quoting") from None
    settings = ssh_command.settings(destination)
    # With a jump host, the timeout would include the time that the user takes to log in there.
    if is_guess and not settings.keys() & {"proxyjump", "proxycommand"}:
        ssh = ssh_command.build(destination, words, [f"-oConnectTimeout={CONNECT_S}"])
    title = f"{onward} through {destination}" if onward else destination
    say(f"Connecting to {title} with ssh ...")
    with closing(_Connection(ssh, destination, onward or destination)) as connection:
        greeting = connection.greet(title, say)
        client, _, server, *_ = [*str(greeting.get("connection")).split(), "", "", ""]
        side = Side(connection.call, title, [onward or settings.get("hostname", "")], [destination, command])
        side.hosts += [side.facts.host, server]
        side.client_address, side.server_address = client, server
        yield side


@contextmanager
def connect_through_hub(route: SshRoute, say: Callable[[str], None]) -> Iterator[Side]:
    """Do as :func:`connect` for a route with ``onward``: the hub logs in there by its own way, as for ``sotbus on``."""
    title = f"{route.name} through {route.destination}"
    say(f"Connecting to {title} with ssh ...")
    with closing(_Connection(ssh_line(route, ["link", "--stdio"]), route.destination, route.name)) as connection:
        try:
            connection.greet(title, say)
        except SotbusError as error:
            if not connection.is_greeted:
                error.hint = f"check that '{command_on(route.name, 'node')}' works without a prompt on {route.host}"
            raise
        yield Side(connection.call, title, [])


def require_same_release(first: str, first_release: str, second: str, second_release: str) -> None:
    """Check that two boxes run the same release; ``""`` is one too old to say. *Errors*: SotbusError."""
    if first_release == second_release:
        return
    older = first if is_older(first_release, second_release) else second
    raise SotbusError(
        f"sotbus must be upgraded on {older}: {first} runs {_describe(first_release)}, and {second} runs "
        f"{_describe(second_release)}; nothing was changed",
        hint="both boxes need the same release. Upgrade it, run 'sotbus setup' there, and run this command again",
    )


def _describe(release: str) -> str:
    return bounded(release) or "an older release"


class _Connection:
    def __init__(self, command: list[str], first_hop: str, destination: str) -> None:
        reader, writer = os.pipe()
        self._unsent, self._input = os.fdopen(reader, "rb"), os.fdopen(writer, "wb")
        os.write(writer, b" ")  # see _is_logged_in; the far end reads it as part of the first request
        try:  # ssh asks for passwords on the terminal, not on these pipes
            process = subprocess.Popen(command, stdin=reader, stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0)
        except OSError as error:
            self._unsent.close()
            self._input.close()
            hint = "install an OpenSSH client, or use 'sotbus link --invite'"
            raise SotbusError(f"cannot run ssh: {error.strerror}", hint=hint) from error
        assert process.stdout is not None
        assert process.stderr is not None
        self._process, self._output, self._received = process, process.stdout, b""
        self._first_hop, self._destination = first_hop, destination
        self._last_errors: deque[str] = deque(maxlen=KEPT_ERROR_LINES)
        self.is_greeted = False
        self._errors = threading.Thread(target=_show_errors, args=(process.stderr, self._last_errors), daemon=True)
        self._errors.start()

    def greet(self, title: str, say: Callable[[str], None]) -> dict[str, Any]:
        """Exchange greetings, check the far end's release, and return its greeting."""
        greeting = self._read_greeting(say)
        self.is_greeted = True
        require_same_release("this box", __version__, title, str(greeting.get("release", "")))
        self.call(GREET, __version__)
        return greeting

    def _read_greeting(self, say: Callable[[str], None]) -> dict[str, Any]:
        """Wait for the far end's first line. Only the time after the login is limited: the user may be typing."""
        where, check_at = self._destination, time.monotonic() + NOTICE_S
        with self._unsent:
            while not self._is_logged_in():
                if time.monotonic() >= check_at:
                    check_at = math.inf
                    if ssh_command.has_master(self._first_hop):
                        say(
                            f"The ssh control master for {self._first_hop} has not answered. If your network has "
                            f"changed, run 'ssh -O exit {shlex.quote(self._first_hop)}' in another terminal."
                        )
                with suppress(TimeoutError):
                    return self.read(POLL_S)
        with suppress(TimeoutError):
            return self.read(NOTICE_S)
        say(f"Logged in to {where}; waiting up to {START_S:.0f} s for its shell to start sotbus ...")
        with suppress(TimeoutError):
            return self.read(START_S)
        raise SotbusError(
            f"logged in to {where}, but its shell did not start sotbus",
            hint=f"check that 'ssh {shlex.quote(where)} echo ok' prints ok. If a startup file such as ~/.bashrc "
            "starts another shell (exec zsh) or asks a question, do that only in interactive shells: "
            "case $- in *i*) exec zsh -l;; esac",
        )

    def _is_logged_in(self) -> bool:
        """Return whether ssh has taken the first byte of its input, which it does only once the session is open."""
        return not select.select([self._unsent], [], [], 0)[0]

    def call(self, name: str, *values: object) -> object:
        with suppress(BrokenPipeError):  # the read below reports a closed connection
            self._input.write(json.dumps([name, *values]).encode() + b"\n")
            self._input.flush()
        answer = self.read()
        if "error" in answer:
            raise SotbusError(str(answer["error"]), hint=str(answer.get("hint", "")))
        return answer.get("result")

    def read(self, wait_s: float | None = None) -> dict[str, Any]:
        """Return the next answer. *Errors*: SotbusError; TimeoutError after ``wait_s`` seconds."""
        deadline = None if wait_s is None else time.monotonic() + wait_s
        for _ in range(MAX_OTHER_LINES):
            line = self._read_line(deadline)
            if line.startswith(PREFIX):
                with suppress(ValueError, RecursionError):
                    if isinstance(answer := json.loads(line.removeprefix(PREFIX)), dict):
                        return answer
                break
        raise SotbusError(f"{self._destination} sent an invalid response", hint="check what its shell profile prints")

    def _read_line(self, deadline: float | None) -> bytes:
        while b"\n" not in self._received and len(self._received) < MAX_LINE_BYTES:
            wait_s = None if deadline is None else max(0.0, deadline - time.monotonic())
            if not select.select([self._output], [], [], wait_s)[0]:
                raise TimeoutError
            if not (more := self._output.read(MAX_LINE_BYTES)):
                raise self._ended()
            self._received += more
        line, _, self._received = self._received.partition(b"\n")
        return line

    def _ended(self) -> SotbusError:
        self.close()
        status, where = self._process.returncode, self._destination
        if self.is_greeted:
            return SotbusError("the ssh connection was lost", hint="run this command again")
        if known := ssh_command.explain_remote_exit(
            self._first_hop, where, status, "\n".join(self._last_errors.copy())
        ):
            return SotbusError(known[0], hint=known[1])
        if status == SSH_FAILED:
            hint = f"check that 'ssh -v {shlex.quote(where)}' works, or use 'sotbus link --invite', which needs no ssh"
            return SotbusError(f"cannot connect to {where} with ssh", hint=hint)
        hint = "run 'sotbus doctor' there, or give the command that starts it with --remote-command"
        return SotbusError(f"sotbus did not start on {where} (exit status {status})", hint=hint)

    def close(self) -> None:
        with suppress(BrokenPipeError):
            self._input.close()
        self._unsent.close()
        self._output.close()
        try:
            self._process.wait(EXIT_S if self.is_greeted else 1)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._errors.join(0.5)  # a ControlPersist master keeps the pipe open


def _show_errors(stream: IO[bytes], kept: deque[str]) -> None:
    """Show the error output of ssh and of the remote command, with control characters escaped, and keep it."""
    with stream, suppress(OSError):
        for line in iter(partial(stream.readline, MAX_LINE_BYTES), b""):
            kept.append(shown(line.decode(errors="replace").rstrip()))
            os.write(2, f"  | {kept[-1]}\n".encode())


def serve(box: Box) -> None:
    """Serve ``sotbus link --stdio``. The caller has logged in as this user, so its requests are trusted."""
    local: LocalBox | None = None
    caller_release = ""
    _answer(protocol=PROTOCOL, release=__version__, connection=os.environ.get("SSH_CONNECTION", ""))
    try:
        for line in sys.stdin.buffer:
            try:
                name, *values = json.loads(line)
                if name == GREET:
                    (caller_release,) = values
                    _answer(result=None)
                    continue
                require_same_release("your box", caller_release, box.declared_host, __version__)
                local = local or open_box(box)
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
