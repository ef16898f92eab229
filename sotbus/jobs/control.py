"""Starting, submitting and cancelling a job, always in the caller's own process and never in the node."""

from __future__ import annotations

import errno
import json
import os
import shlex
import signal
import socket
import subprocess
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from sotbus.comm.session.autostart import make_node_client
from sotbus.comm.session.register import own_handle
from sotbus.config import loader
from sotbus.errors import BadRequest, SotbusError
from sotbus.jobs import supervisor
from sotbus.jobs.folder import JobFolder
from sotbus.machine import installation, system
from sotbus.machine.process_watch import send_signal
from sotbus.package import BUNDLED_PLUGINS, bundled_plugins
from sotbus.plugin.manager import Plugins
from sotbus.plugin.protocols import JobStatus
from sotbus.wire.message import to_valid_unicode
from sotbus.wire.operations import CheckJobRequest, JobRequest, SuperviseRequest, TrackRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from typing import BinaryIO

    from sotbus.comm.session.client import Client
    from sotbus.plugin.protocols import Scheduler
    from sotbus.wire.results import Job

NOT_STARTED = "nothing was started"

START_S = 60.0
"""Seconds to wait for each answer of the supervisor. A program on a busy network mount can be slow to start."""

LINGER_S = 2.0
"""Seconds that a submitting command may run on after it has printed the job's ID. With ``--wait``, it never exits."""


class JobCommand(NamedTuple):
    """A command to run as a job, with the settings that it inherits from the caller, and the options of ``run``."""

    argv: Sequence[str]
    environ: Mapping[str, str]
    umask: int
    name: str
    to: str


def load_schedulers(client: Client) -> list[Scheduler]:
    """Load the configured schedulers, and all bundled ones. *Errors*: ConfigError, PluginError.

    A bundled one is needed even if it is not enabled: otherwise its submitting command would be taken for the job.
    """
    config = loader.load_own(client.environ, client.box.declared_host, cached=True)
    names = [*(name for name in config.plugins if name not in BUNDLED_PLUGINS), *bundled_plugins("scheduler")]
    plugins = Plugins.load(names, lambda error: client.notify(f"warning: {error}"), if_installed=True)
    plugins.read_settings(config)
    return [scheduler for _, scheduler in plugins.schedulers()]


def start(client: Client, command: JobCommand) -> Job:
    """Start a command under a supervisor, and return its job once the command runs.

    The node learns of the job before the command starts, so no command ever runs untracked.

    *Errors*: SotbusError: the command was not started, unless ``outcome_unknown``.
    """
    ours, theirs = socket.socketpair()
    with ours, ours.makefile("rb") as answers:
        ours.settimeout(START_S)
        with theirs:
            script = [installation.python(), system.SCRIPT_OPTIONS, supervisor.__file__]
            quiet = subprocess.DEVNULL  # an agent waits until its command's output is closed
            subprocess.run(script, stdin=theirs.fileno(), stdout=quiet, stderr=quiet, env=command.environ, check=False)
        if not (pid := _answer(answers)):
            raise SotbusError(f"the supervisor ({shlex.join(script)}) did not start; {NOT_STARTED}")
        name = command.name or shlex.join(command.argv)
        try:
            found = make_node_client(client).call(
                SuperviseRequest(int(pid), _bounded_name(name), command.to, own_handle(client))
            )
        except SotbusError as error:
            _say_not_started(error)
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
            "start_node": list(map(_as_text, _starts_node(client))),
        }
        with suppress(OSError):  # reported below, as a missing answer
            ours.sendall(json.dumps(order).encode() + b"\n")
        if not (answer := _answer(answers)):
            why = f"the supervisor of job {job.id} did not answer; the command may have started"
            raise SotbusError(why, hint="run 'sotbus jobs' to check", outcome_unknown=True)
    if problem := json.loads(answer):
        raise _cannot_start(command.argv[0], *problem)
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


def _bounded_name(name: str) -> str:
    """Convert a job's name to text that fits in a request. The node shortens it further for display."""
    return to_valid_unicode(name[:200])


def _say_not_started(error: SotbusError) -> None:
    """Reword an error of the node, which is known to have happened before the command was started."""
    reason = str(error).removesuffix("; nothing was sent").removesuffix("; the outcome is unknown")
    error.args, error.outcome_unknown = (f"{reason}; {NOT_STARTED}",), False


def _cannot_start(program: str, number: int, path: str) -> BadRequest:
    """Build the error for a command that could not be started.

    :param number, path: the errno, and the file that it concerns: the program or the log.
    """
    where, hint = "", "check the program's name and permissions; for shell syntax, use: sotbus run -- sh -c 'COMMAND'"
    if path not in ("", program):
        where, hint = f" ({path})", ""
    elif number == errno.ENOENT and os.path.isfile(program):
        hint = "check its '#!' line and line endings" if "/" in program else f"for the file here, write ./{program}"
    return BadRequest(f"cannot run {shlex.quote(program)}: {os.strerror(number)}{where}; {NOT_STARTED}", hint=hint)


def submit(client: Client, command: JobCommand, scheduler: Scheduler, show: Callable[[str], object]) -> Job:
    """Run a command that submits a job, such as ``sbatch``, and track the job that it submits.

    :param show: receives each line of the command's standard output. Its other streams are the caller's.

    *Errors*: SotbusError, which says whether a job was submitted.
    """
    node, program = make_node_client(client), command.argv[0]
    try:
        node.call(CheckJobRequest(scheduler.name, command.to))
    except SotbusError as error:
        _say_not_started(error)
        raise
    try:
        process = subprocess.Popen(command.argv, stdout=subprocess.PIPE, env=command.environ, umask=command.umask)
    except OSError as error:
        raise _cannot_start(program, error.errno or 0, "") from error
    with process:
        try:
            job_id = _read_job_id(process, scheduler, show)
            with suppress(subprocess.TimeoutExpired):
                process.wait(LINGER_S if job_id else None)
        finally:
            process.terminate()
    if job_id is None:
        how = f"failed with status {process.returncode}" if process.returncode else "printed no job ID"
        hint = "" if process.returncode else f"if it submitted a job, run 'sotbus track {scheduler.name}:ID'"
        raise SotbusError(f"{shlex.quote(program)} {how}; no job is tracked", hint=hint)
    source = f"{scheduler.name}:{job_id}"
    try:
        return node.call(track_request(client, source, command.name, command.to).replace(submitted=True))
    except SotbusError as error:
        error.args = (f"{source} was submitted, but may not be tracked: {error}",)
        error.hint = f"do not submit it again; run 'sotbus track {source}'"
        raise


def track_request(client: Client, job: str, name: str, to: str) -> TrackRequest:
    """Build the request that tracks a job for the caller. *Errors*: GateRefused."""
    return TrackRequest(job, _bounded_name(name), to, handle=own_handle(client))


def _read_job_id(process: subprocess.Popen[bytes], scheduler: Scheduler, show: Callable[[str], object]) -> str | None:
    """Show a submitting command's output up to the line with the job's ID, and return that ID, or None."""
    assert process.stdout is not None
    for data in process.stdout:
        show(line := data.decode(errors="backslashreplace").rstrip("\n"))
        if job_id := scheduler.submitted_id(line):
            return job_id
    return None


def cancel(client: Client, job_id: int) -> Job:
    """Ask a job to end, and return it. Its notice follows once it has ended. *Errors*: SotbusError."""
    found = make_node_client(client).call(JobRequest(job_id))
    job = found.job
    kind, _, own_id = job.source.partition(":")
    if job.outcome or (kind in ("run", "pid") and not found.pid):
        raise BadRequest(f"job {job_id} has already ended", hint=f"to remove it, run 'sotbus jobs forget {job_id}'")
    if found.pid:
        try:
            send_signal(found.pid, str(found.start), supervisor.CANCEL if kind == "run" else signal.SIGTERM)
        except OSError as error:
            raise SotbusError(f"cannot signal process {found.pid}: {error.strerror}") from error
        return job
    for scheduler in load_schedulers(client):
        if scheduler.name == kind:
            scheduler.cancel(JobStatus(own_id, job.state, memo=found.memo))
            return job
    raise SotbusError(f"cannot cancel job {job_id}: no plugin for {kind} is enabled", hint="run 'sotbus setup'")
