"""Starting a command under a supervisor, always in the caller's own process and never in the node."""

from __future__ import annotations

import errno
import json
import os
import shlex
import socket
import subprocess
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, BinaryIO, NamedTuple

from sotbus.bus.jobs import inputs, supervisor
from sotbus.bus.jobs.folder import JobFolder
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.register import own_handle
from sotbus.errors import BadRequest, SotbusError
from sotbus.machine import installation, system
from sotbus.wire.message import to_valid_unicode
from sotbus.wire.operations import SuperviseRequest

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.client.session.client import Client
    from sotbus.wire.results import Job

NOT_STARTED = "nothing was started"

START_S = 60.0
"""Seconds to wait for each answer of the supervisor. A program on a busy network mount can be slow to start."""


class JobCommand(NamedTuple):
    """A command to run as a job, with the settings that it inherits from the caller, and the options of ``run``."""

    argv: Sequence[str]
    environ: Mapping[str, str]
    umask: int
    name: str
    to: str
    expect_s: int = 0
    stdin: bool = False
    may_submit: bool = False


def start(client: Client, command: JobCommand) -> Job:
    """Start a command under a supervisor, and return its job once the command runs.

    The node learns of the job before the command starts, so no command ever runs untracked.

    *Errors*: SotbusError: the command was not started, unless ``outcome_unknown``.
    """
    try:
        stdin = inputs.open_stdin(command.argv, command.stdin, client.notify)
    except SotbusError as error:
        say_not_started(error)
        raise
    descriptors = inputs.other_descriptors(command.argv, client.notify)
    ours, theirs = socket.socketpair()
    with ours, ours.makefile("rb") as answers:
        ours.settimeout(START_S)
        with theirs, ExitStack() as stack:
            stack.callback(os.close, stdin)  # the supervisor's own standard input is the socket
            script = [installation.python(), system.SCRIPT_OPTIONS, supervisor.__file__]
            quiet = subprocess.DEVNULL  # an agent waits until its command's output is closed
            subprocess.run(
                script,
                stdin=theirs.fileno(),
                stdout=quiet,
                stderr=quiet,
                pass_fds=[*descriptors, stdin],
                env=command.environ,
                check=False,
            )
        if not (pid := _answer(answers)):
            raise SotbusError(f"the supervisor ({shlex.join(script)}) did not start; {NOT_STARTED}")
        name = command.name or shlex.join(command.argv)
        try:
            found = make_node_client(client).call(
                SuperviseRequest(int(pid), bounded_name(name), command.to, own_handle(client), command.expect_s)
            )
        except SotbusError as error:
            say_not_started(error)
            raise
        folder, job = JobFolder(found.state_folder), found.job
        paths = {"log": folder.log(job.id), "status": folder.status(job.id), "bell": folder.bell}
        order = {
            **{name: _as_text(path) for name, path in paths.items()},
            "id": job.id,
            "system": _as_text(system.SOURCE),
            "command": list(map(_as_text, command.argv)),
            "environ": [list(map(_as_text, item)) for item in command.environ.items()],
            "umask": command.umask,
            "may_submit": command.may_submit,
            "stdin": stdin,
            "descriptors": descriptors,
            "start_node": list(map(_as_text, _starts_node(client))),
        }
        with suppress(OSError):  # reported below, as a missing answer
            ours.sendall(json.dumps(order).encode() + b"\n")
        if not (answer := _answer(answers)):
            why = f"the supervisor of job {job.id} did not answer; the command may have started"
            raise SotbusError(why, hint="run 'sotbus jobs' to check", outcome_unknown=True)
    if problem := json.loads(answer):
        raise cannot_start(command.argv[0], *problem)
    return job


def _starts_node(client: Client) -> list[str]:
    """Return a command that starts a crashed node, as any request does; it is empty if autostart is off."""
    config = client.settings.autostart_config
    return [*installation.command(), "jobs", "--config", os.path.abspath(config)] if config else []


def _answer(answers: BinaryIO) -> bytes:
    """Read one line from the supervisor. Return ``b""`` if it has died or does not answer."""
    try:
        return answers.readline()
    except OSError:
        return b""


def _as_text(word: str) -> str:
    """Convert an argument or path to the text in which the supervisor receives its exact bytes."""
    return os.fsencode(word).decode("latin-1")


def bounded_name(name: str) -> str:
    """Convert a job's name to text that fits in a request. The node shortens it further for display."""
    return to_valid_unicode(name[:200])


def say_not_started(error: SotbusError) -> None:
    """Reword an error of the node, which is known to have happened before the command was started."""
    reason = str(error).removesuffix("; nothing was sent").removesuffix("; the outcome is unknown")
    error.args, error.outcome_unknown = (f"{reason}; {NOT_STARTED}",), False


def cannot_start(program: str, number: int, path: str) -> BadRequest:
    """Build the error for a command that could not be started.

    :param number, path: the errno, and the file that it concerns: the program or the log.
    """
    where, hint = "", "check the program's name and permissions; for shell syntax, use: sotbus run -- sh -c 'COMMAND'"
    if path not in ("", program):
        where, hint = f" ({path})", ""
    elif number == errno.ENOENT and os.path.isfile(program):
        hint = "check its '#!' line and line endings" if "/" in program else f"for the file here, write ./{program}"
    return BadRequest(f"cannot run {shlex.quote(program)}: {os.strerror(number)}{where}; {NOT_STARTED}", hint=hint)
