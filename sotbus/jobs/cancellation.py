"""Cancelling a job, always in the caller's own process and never in the node."""

from __future__ import annotations

import signal
from functools import cached_property
from typing import TYPE_CHECKING

from sotbus.comm.session.autostart import make_node_client
from sotbus.errors import BadRequest, SotbusError
from sotbus.jobs import source, supervisor
from sotbus.jobs.submission import load_schedulers
from sotbus.machine.process_watch import send_signal
from sotbus.plugin.protocols import DialError, JobStatus
from sotbus.text import quoted
from sotbus.wire.operations import JobRequest

if TYPE_CHECKING:
    from sotbus.comm.session.client import Client
    from sotbus.plugin.guards import GuardedScheduler
    from sotbus.wire.results import FoundJob, Job


class Canceller:
    """The canceller of the jobs that one command line names. After a failed login, it tries that cluster no more."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._node = make_node_client(client)
        self._failed_logins: dict[str, DialError] = {}

    @cached_property
    def _schedulers(self) -> dict[str, GuardedScheduler]:
        return load_schedulers(self._client)

    def number_of(self, name: str) -> int:
        """Return the number of the job that is tracked as ``name``, such as ``slurm:4711``. *Errors*: SotbusError.

        If there are several, it is the latest of the unfinished ones, or else the latest.
        """
        kind, typed = source.split(name, self._schedulers)
        if kind in self._schedulers:
            name = source.join(kind, self._schedulers[kind].assume(typed).id)
        if found := [(not job.outcome, job.id) for job in self._node.jobs() if job.source == name]:
            return max(found)[1]
        raise BadRequest(f"no job is tracked as {quoted(name)}", hint="run 'sotbus jobs' to list jobs")

    def cancel(self, job_id: int) -> Job:
        """Ask a job to end, or those that an ended command submitted. Return it. *Errors*: SotbusError."""
        found = self._node.call(JobRequest(job_id))
        job = found.job
        if found.left:
            for number in found.left:
                self._cancel_scheduled(self._node.call(JobRequest(number)))
        elif job.summary_follows:
            why = f"job {job_id} has ended, and the batch jobs that it may have submitted are not known yet"
            raise SotbusError(why, hint=job.trouble_hint or "try again in a minute")
        elif job.outcome or (job.source.partition(":")[0] in ("run", "pid") and not found.pid):
            raise BadRequest(f"job {job_id} has already ended", hint=f"to remove it, run 'sotbus jobs forget {job_id}'")
        elif found.pid:
            try:
                send_signal(found.pid, str(found.start), supervisor.CANCEL if job.source == "run" else signal.SIGTERM)
            except OSError as error:
                raise SotbusError(f"cannot signal process {found.pid}: {error.strerror}") from error
        else:
            self._cancel_scheduled(found)
        return job

    def _cancel_scheduled(self, found: FoundJob) -> None:
        job = found.job
        kind, own_id = source.split(job.source, self._schedulers)
        if kind not in self._schedulers:
            raise SotbusError(f"cannot cancel job {job.id}: no plugin for {kind} is enabled", hint="run 'sotbus setup'")
        if found.needs_login:  # each refused login brings a ban closer
            raise SotbusError(f"cannot cancel job {job.id}: {job.trouble}", hint=job.trouble_hint)
        if kind in self._failed_logins:
            raise self._failed_logins[kind]
        try:
            self._schedulers[kind].cancel(JobStatus(own_id, job.state, memo=found.memo))
        except DialError as error:
            self._failed_logins[kind] = error
            raise
        except SotbusError as error:
            error.args = (f"cannot cancel job {job.id}: {error}",)
            raise
