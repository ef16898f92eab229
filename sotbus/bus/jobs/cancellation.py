"""Cancelling a job, always in the caller's own process and never in the node."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING

from sotbus.bus.jobs import source, supervisor
from sotbus.bus.jobs.source import JobKind
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import BadRequest, SotbusError
from sotbus.machine.process_watch import send_signal
from sotbus.protocols import DialError, JobStatus
from sotbus.wire.operations import JobRequest

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.client.session.client import Client
    from sotbus.plugin.guards import GuardedScheduler
    from sotbus.wire.results import FoundJob, Job


class Canceller:
    """The canceller of the jobs that one command line names. After a failed login, it tries that cluster no more.

    :param schedulers: returns the schedulers by kind. It is called only for a batch job.
    """

    def __init__(self, client: Client, schedulers: Callable[[], Mapping[str, GuardedScheduler]]) -> None:
        self._schedulers = schedulers
        self._node = make_node_client(client)
        self._failed_logins: dict[str, DialError] = {}

    def cancel(self, job_id: int) -> Job:
        """Ask a job to end, or those that an ended command submitted. Return it. *Errors*: SotbusError."""
        found = self._node.call(JobRequest(job_id))
        job = found.job
        if found.left:
            self._cancel_scheduled(job_id, [self._node.call(JobRequest(number)) for number in found.left])
        elif job.summary_follows:
            why = f"job {job_id} has ended, and the batch jobs that it may have submitted are not known yet"
            raise SotbusError(why, hint=job.trouble_hint or "try again in a minute")
        elif job.outcome or (job.source.partition(":")[0] in (JobKind.RUN, JobKind.PID) and not found.pid):
            raise BadRequest(f"job {job_id} has already ended", hint=f"to remove it, run 'sotbus jobs forget {job_id}'")
        elif found.pid:
            try:
                number = supervisor.CANCEL if job.source == JobKind.RUN else signal.SIGTERM
                send_signal(found.pid, str(found.start), number)
            except OSError as error:
                raise SotbusError(f"cannot signal process {found.pid}: {error.strerror}") from error
        else:
            self._cancel_scheduled(job_id, [found])
        return job

    def _cancel_scheduled(self, job_id: int, jobs: Sequence[FoundJob]) -> None:
        """Cancel batch jobs, with one call of each scheduler. :param job_id: the job that the user has named."""
        schedulers = self._schedulers()
        by_kind: dict[str, list[JobStatus]] = {}
        for found in jobs:
            kind, own_id = source.split(found.job.source, schedulers)
            if kind not in schedulers:
                why = f"cannot cancel job {job_id}: no plugin for {kind} is enabled"
                raise SotbusError(why, hint="run 'sotbus setup'")
            if found.needs_login:  # each refused login brings a ban closer
                raise SotbusError(f"cannot cancel job {job_id}: {found.job.trouble}", hint=found.job.trouble_hint)
            by_kind.setdefault(kind, []).append(JobStatus(own_id, found.job.state, memo=found.memo))
        for kind, statuses in by_kind.items():
            if kind in self._failed_logins:
                raise self._failed_logins[kind]
            try:
                schedulers[kind].cancel_all(statuses)
            except DialError as error:
                self._failed_logins[kind] = error
                raise
            except SotbusError as error:
                error.args = (f"cannot cancel job {job_id}: {error}",)
                raise
