"""Cancelling a job, always in the caller's own process and never in the node."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING

from sotbus.comm.session.autostart import make_node_client
from sotbus.errors import BadRequest, SotbusError
from sotbus.jobs import supervisor
from sotbus.jobs.submission import load_schedulers
from sotbus.machine.process_watch import send_signal
from sotbus.plugin.protocols import JobStatus
from sotbus.wire.operations import JobRequest

if TYPE_CHECKING:
    from sotbus.comm.session.client import Client
    from sotbus.wire.results import Job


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
