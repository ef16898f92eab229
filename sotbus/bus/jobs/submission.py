"""Running a command that submits a job to a batch system, in the caller's own process."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import threading
import time
from contextlib import ExitStack, suppress
from dataclasses import replace
from typing import IO, TYPE_CHECKING

from sotbus.bus.jobs import inputs, source
from sotbus.bus.jobs.control import JobCommand, bounded_name, cannot_start, say_not_started
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.register import own_handle
from sotbus.config import loader
from sotbus.errors import SotbusError
from sotbus.machine.files import read_regular
from sotbus.machine.text import decode_text
from sotbus.plugin.catalog import Catalog
from sotbus.plugin.manager import Plugins
from sotbus.wire.operations import CheckJobRequest, TrackRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.client.session.client import Client
    from sotbus.plugin.guards import GuardedScheduler
    from sotbus.wire.results import Job

LINGER_S = 2.0
"""Seconds that a submitting command may run on after it has printed the job's ID. With ``--wait``, it never exits."""

ERROR_BYTES = 8192
"""The amount of the end of a submitting command's standard error that its scheduler gets to see."""

SCRIPT_BYTES = 1 << 16
"""The size up to which a file on a command line is searched for a remote submission."""


def load_schedulers(client: Client) -> dict[str, GuardedScheduler]:
    """Load the configured schedulers and Slurm's, and their clusters, by kind. *Errors*: ConfigError, PluginError.

    Slurm's is needed even if it is not enabled: otherwise its submitting command would be taken for the job.
    """
    config = loader.load_own(client.environ, client.box.declared_host, lenient=True)

    def warn(error: SotbusError) -> None:
        client.notify(f"warning: {error}")

    catalog = Catalog.of(config, client.environ, client.box.declared_host, warn)
    names = dict.fromkeys([*catalog.having("sotbus_scheduler"), loader.CLUSTER_PLUGIN])
    plugins = Plugins.load(names, warn, if_installed=True)
    plugins.read_settings(config)
    return source.by_kind(scheduler for _, scheduler in plugins.schedulers())


def submit(
    client: Client, command: JobCommand, kind: str, scheduler: GuardedScheduler, show: Callable[[str], object]
) -> Job:
    """Run a command that submits a job, such as ``sbatch``, and track the job that it submits.

    :param show: receives each line of the command's standard output. Its standard error goes to the caller's.

    *Errors*: SotbusError, which says whether a job was submitted.
    """
    node = make_node_client(client)
    try:
        node.call(CheckJobRequest(kind, command.to, command.expect_s))
    except SotbusError as error:
        say_not_started(error)
        raise
    is_local, began = not source.cluster_of(kind), time.time()
    with ExitStack() as stack:
        stdin = None
        if not (is_local or _has_no_script(command)):
            stdin = inputs.open_stdin(command.argv, command.stdin, client.notify)
            stack.callback(os.close, stdin)
        name = source.join(kind, _run(command, stdin, kind, scheduler, show))
    request = track_request(client, name, command.name, command.to, command.expect_s)
    try:
        return node.call(replace(request, submitted=True, submitted_at=began))
    except SotbusError as error:
        if error.code == "not_found":
            error.args = (f"a job was submitted as {name}, but cannot be followed: {error}",)
            error.hint = "do not submit it again; no notice will come, so check on it with the batch system's commands"
        else:
            error.args = (f"{name} was submitted, but may not be tracked: {error}",)
            error.hint = f"do not submit it again; run 'sotbus track {shlex.quote(name)}'"
        raise


def may_submit_over_ssh(command: JobCommand, schedulers: Collection[GuardedScheduler]) -> bool:
    """Guess whether a local command submits a job over ssh: it, or a script in it, has ``ssh`` and ``sbatch``."""
    program = shutil.which(command.argv[0], path=command.environ.get("PATH"))
    texts = list(command.argv)
    for path in filter(None, [program, *command.argv[1:4]]):
        with suppress(OSError, ValueError):  # a descriptor's data is the job's, and must not be consumed
            if not path.startswith("/dev/") and os.path.isfile(path) and os.path.getsize(path) <= SCRIPT_BYTES:
                lines = decode_text(read_regular(path)).splitlines()
                texts += [line for line in lines if not line.lstrip().startswith("#")]
    words = set(re.findall(r"\w[\w-]*", " ".join(texts)))
    return "ssh" in words and any(scheduler.is_submission([word]) for scheduler in schedulers for word in words)


def track_request(client: Client, job: str, name: str, to: str, expect_s: int) -> TrackRequest:
    """Build the request that tracks a job for the caller. *Errors*: GateRefused."""
    return TrackRequest(job, bounded_name(name), to, handle=own_handle(client), expect_s=expect_s)


def _run(
    command: JobCommand, stdin: int | None, kind: str, scheduler: GuardedScheduler, show: Callable[[str], object]
) -> str:
    """Run a submitting command, and return the ID of its job. *Errors*: SotbusError."""
    program, errors, pipe = shlex.quote(command.argv[0]), bytearray(), subprocess.PIPE
    try:
        process = subprocess.Popen(
            command.argv,
            stdin=stdin,
            stdout=pipe,
            stderr=pipe,
            env=command.environ,
            umask=command.umask,
            close_fds=False,
        )
    except OSError as error:
        raise cannot_start(command.argv[0], error.errno or 0, "") from error
    copier = threading.Thread(target=_copy_errors, args=(process.stderr, errors), daemon=True)
    copier.start()
    try:
        job_id = _read_job_id(process, scheduler, show)
        with suppress(subprocess.TimeoutExpired):
            process.wait(LINGER_S if job_id else None)
    finally:
        process.terminate()
        process.wait()
        assert process.stdout is not None
        process.stdout.close()
        copier.join(LINGER_S / 4)  # a control master that ssh has left behind may keep the pipe open
    if job_id is not None:
        return job_id
    track = f"run 'sotbus track {source.join(kind, 'ID')}'"
    if not process.returncode:
        raise SotbusError(f"{program} printed no job ID; no job is tracked", hint=f"if it submitted a job, {track}")
    failed = f"{program} failed with status {process.returncode}"
    if scheduler.may_have_submitted(process.returncode, errors.decode(errors="replace")):
        hint = f"look before submitting again; if the job is there, {track}"
        raise SotbusError(f"{failed}; whether it submitted a job is unknown", hint=hint, outcome_unknown=True)
    is_missing = source.cluster_of(kind) and b"not found" in errors
    hint = f"if only a login shell finds it, use: ssh {source.cluster_of(kind)} \"bash -lc 'COMMAND'\""
    raise SotbusError(f"{failed}; no job is tracked", hint=hint if is_missing else "")


def _has_no_script(command: JobCommand) -> bool:
    """Check whether a remote submission takes its script from standard input.

    Any other one must not get the caller's: ssh would swallow the rest of a loop's input.
    """
    for word in reversed(" ".join(command.argv).split()):
        if not word.startswith("-") or word.startswith("--wrap"):
            return os.path.basename(word.strip("'\"")) == "sbatch"
    return False


def _copy_errors(stream: IO[bytes], kept: bytearray) -> None:
    """Copy a stream to this process's standard error, and keep its end."""
    while data := os.read(stream.fileno(), 1 << 16):
        kept[:] = (kept + data)[-ERROR_BYTES:]
        with suppress(OSError):
            os.write(2, data)
    stream.close()


def _read_job_id(
    process: subprocess.Popen[bytes], scheduler: GuardedScheduler, show: Callable[[str], object]
) -> str | None:
    """Show a submitting command's output up to the line with the job's ID, and return that ID, or None."""
    assert process.stdout is not None
    for data in process.stdout:
        show(line := data.decode(errors="backslashreplace").rstrip("\r\n"))
        if job_id := scheduler.submitted_id(line):
            return job_id
    return None
