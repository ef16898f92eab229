"""Running a command that submits a job to a batch system, in the caller's own process."""

from __future__ import annotations

import shlex
import subprocess
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.comm.session.autostart import make_node_client
from sotbus.comm.session.register import own_handle
from sotbus.config import loader
from sotbus.errors import SotbusError
from sotbus.jobs.control import JobCommand, bounded_name, cannot_start, say_not_started
from sotbus.package import BUNDLED_PLUGINS, bundled_plugins
from sotbus.plugin.manager import Plugins
from sotbus.wire.operations import CheckJobRequest, TrackRequest

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.comm.session.client import Client
    from sotbus.plugin.protocols import Scheduler
    from sotbus.wire.results import Job

LINGER_S = 2.0
"""Seconds that a submitting command may run on after it has printed the job's ID. With ``--wait``, it never exits."""


def load_schedulers(client: Client) -> list[Scheduler]:
    """Load the configured schedulers, and all bundled ones. *Errors*: ConfigError, PluginError.

    A bundled one is needed even if it is not enabled: otherwise its submitting command would be taken for the job.
    """
    config = loader.load_own(client.environ, client.box.declared_host, cached=True)
    names = [*(name for name in config.plugins if name not in BUNDLED_PLUGINS), *bundled_plugins("scheduler")]
    plugins = Plugins.load(names, lambda error: client.notify(f"warning: {error}"), if_installed=True)
    plugins.read_settings(config)
    return [scheduler for _, scheduler in plugins.schedulers()]


def submit(client: Client, command: JobCommand, scheduler: Scheduler, show: Callable[[str], object]) -> Job:
    """Run a command that submits a job, such as ``sbatch``, and track the job that it submits.

    :param show: receives each line of the command's standard output. Its other streams are the caller's.

    *Errors*: SotbusError, which says whether a job was submitted.
    """
    node, program = make_node_client(client), command.argv[0]
    try:
        node.call(CheckJobRequest(scheduler.name, command.to))
    except SotbusError as error:
        say_not_started(error)
        raise
    try:
        process = subprocess.Popen(command.argv, stdout=subprocess.PIPE, env=command.environ, umask=command.umask)
    except OSError as error:
        raise cannot_start(program, error.errno or 0, "") from error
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
    return TrackRequest(job, bounded_name(name), to, handle=own_handle(client))


def _read_job_id(process: subprocess.Popen[bytes], scheduler: Scheduler, show: Callable[[str], object]) -> str | None:
    """Show a submitting command's output up to the line with the job's ID, and return that ID, or None."""
    assert process.stdout is not None
    for data in process.stdout:
        show(line := data.decode(errors="backslashreplace").rstrip("\n"))
        if job_id := scheduler.submitted_id(line):
            return job_id
    return None
