"""The ``Scheduler`` for Slurm on this machine, and for each cluster that is reached over ssh."""

from __future__ import annotations

import math
import os
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from sotbus.api import JobStatus, SotbusError, Submitter
from sotbus_slurm import programs, sbatch, ssh_submission
from sotbus_slurm.history import JobHistory
from sotbus_slurm.ids import SlurmId
from sotbus_slurm.programs import LocalHost, MissingProgramError, SlurmHost, SlurmPrograms
from sotbus_slurm.settings import SlurmSettings

if TYPE_CHECKING:
    from sotbus_ssh.remote import RemoteSession, RemoteShell

    from sotbus_slurm.inquiry import SlurmInquiry

FIND_S = 18.0
"""The time limit of :meth:`SlurmScheduler.find`, for which a user waits."""

PROGRAM_S = 60.0
"""The time limit of any other call of a program, and of a login. A busy controller can take tens of seconds."""

REMOTE_INTERVAL_S = 60.0
"""The minimum time between two queries over ssh. Each is a login."""

NOT_FOUND = 127
"""The exit status of a shell that cannot find a program."""


class _Scheduler(ABC):
    """The part that is the same wherever Slurm's programs run. What it must remember of a job is in its ``memo``."""

    name = "slurm"

    _log_prefix = ""
    _own_cluster = ""

    @abstractmethod
    def _connect(self, timeout_s: float) -> AbstractContextManager[SlurmHost]: ...

    def assume(self, job_id: str, began: float = 0.0, ended: float = 0.0) -> JobStatus:
        history = JobHistory(first_submitted=int(began), last_submitted=math.ceil(max(began, ended)))
        return JobStatus(str(SlurmId.parse(job_id)), memo=history.dump())

    def find(self, job_id: str) -> JobStatus | None:
        wanted, deadline = SlurmId.parse(job_id), time.monotonic() + FIND_S
        with self._connect(FIND_S) as host:
            inquiry = self._inquiry(host, self._foreign(host, wanted.cluster, FIND_S / 3))
            return inquiry.find(wanted, max(1, round(deadline - time.monotonic())))

    def query(self, jobs: Sequence[JobStatus]) -> Sequence[JobStatus]:
        return self.survey(jobs, ())[0]

    def survey(
        self, jobs: Sequence[JobStatus], submitters: Sequence[Submitter]
    ) -> tuple[list[JobStatus], list[list[JobStatus]]]:
        from sotbus_slurm.survey import Survey

        survey = Survey(jobs, list(map(self._searchable, submitters)))
        if survey.clusters:
            with self._connect(PROGRAM_S) as host:
                foreign = {name: self._foreign(host, name, PROGRAM_S) for name in survey.clusters}
                survey.run(foreign, partial(self._inquiry, host), PROGRAM_S)
        statuses = [job.status for job in survey.jobs]
        found = [command.found for command in survey.commands]
        return statuses, found

    def find_log(self, job: JobStatus, task: str) -> str:
        from sotbus_slurm.job_logs import find_task_log

        return find_task_log(job, task)

    def cancel(self, job: JobStatus) -> None:
        self.cancel_all([job])

    def cancel_all(self, jobs: Sequence[JobStatus]) -> None:
        clusters = [SlurmId.parse(job.id).cluster for job in jobs]
        with self._connect(PROGRAM_S) as host:
            for job, cluster in zip(jobs, clusters, strict=True):
                self._inquiry(host, self._foreign(host, cluster, PROGRAM_S)).cancel(job, PROGRAM_S)

    def _searchable(self, submitter: Submitter) -> Submitter:
        """Return a submitter without the clues that mean nothing to this scheduler."""
        return replace(submitter, session=0)

    def _inquiry(self, host: SlurmHost, cluster: str) -> SlurmInquiry:
        from sotbus_slurm.inquiry import SlurmInquiry  # most commands that load this plugin ask Slurm nothing

        return SlurmInquiry(SlurmPrograms(host, cluster), self._log_prefix)

    def _foreign(self, host: SlurmHost, cluster: str, timeout_s: float) -> str:
        """Return a cluster's name, or ``""`` if it is the host's own, which answers even while slurmdbd is down."""
        if cluster and not self._own_cluster:
            with suppress(SotbusError):
                self._own_cluster = SlurmPrograms(host).own_cluster(timeout_s)
        return "" if cluster.lower() == self._own_cluster.lower() else cluster


class SlurmScheduler(_Scheduler):
    """The adapter for the Slurm of this machine."""

    job_variables = ("SLURM_JOB_ID", "SLURM_JOBID")

    job_cgroups = ("/slurm/uid_", "slurmstepd.scope/")
    """The paths with cgroups v1 and v2. They also show a login that pam_slurm_adopt has moved into a job."""

    def __init__(self, settings: SlurmSettings) -> None:
        self.interval_s = settings.interval_s
        self.clusters = {name: RemoteSlurmScheduler(name, settings.interval_s) for name in settings.clusters}
        self._settings = settings

    def detect(self, environ: Mapping[str, str]) -> Mapping[str, str] | None:
        return programs.detect(environ)

    def is_submission(self, argv: Sequence[str]) -> bool:
        return sbatch.is_submission(argv)

    def submitted_id(self, line: str) -> str | None:
        return sbatch.submitted_id(line)

    def may_have_submitted(self, status: int, errors: str) -> bool:
        return sbatch.may_have_submitted(status, errors)

    def _connect(self, timeout_s: float) -> AbstractContextManager[SlurmHost]:  # noqa: ARG002
        return nullcontext(LocalHost(self._settings))

    def _searchable(self, submitter: Submitter) -> Submitter:
        settings = self._settings
        has_slurm = settings.programs or settings.conf or settings.conf_server or self.detect(os.environ)
        return submitter if has_slurm else replace(submitter, session=0, ids=())


class RemoteSlurmScheduler(_Scheduler):
    """The adapter for a cluster that is reached over ssh. Each call that asks Slurm is one login."""

    def __init__(self, destination: str, interval_s: float = REMOTE_INTERVAL_S) -> None:
        self.destination = destination
        self.interval_s = max(REMOTE_INTERVAL_S, interval_s)
        self._log_prefix = f"{destination}:"
        self._may_be_parsable = True
        self._shells: dict[str, RemoteShell] = {}

    def detect(self, environ: Mapping[str, str]) -> Mapping[str, str] | None:  # noqa: ARG002
        return None

    def is_submission(self, argv: Sequence[str]) -> bool:
        """Recognise a submission, and note whether its ID will be a bare number, which a profile may print too."""
        words = ssh_submission.sbatch_words(argv, self.destination)
        self._may_be_parsable = not words or "--parsable" in words
        return bool(words)

    def submitted_id(self, line: str) -> str | None:
        return sbatch.submitted_id(line, may_be_parsable=self._may_be_parsable)

    def may_have_submitted(self, status: int, errors: str) -> bool:
        return ssh_submission.may_have_submitted(status, errors)

    def check(self) -> list[str]:
        from sotbus_slurm.cluster_check import check_cluster

        return check_cluster(self.destination, partial(self._connect, PROGRAM_S), PROGRAM_S)

    @contextmanager
    def _connect(self, timeout_s: float) -> Iterator[SlurmHost]:
        from sotbus_ssh.remote import RemoteShell

        # All threads must get the same shell, since it keeps the back-off.
        shell = self._shells.setdefault(self.destination, RemoteShell(self.destination))
        with shell.login(timeout_s, needs="squeue") as session:
            yield _RemoteHost(self.destination, session)


class _RemoteHost:
    """A login node during one login, as a :class:`SlurmHost`."""

    clock_slack_s = 10.0

    def __init__(self, destination: str, session: RemoteSession) -> None:
        self._destination, self._session = destination, session
        self.uid, self.clock_offset_s = session.uid, session.clock_offset_s

    def run(self, program: str, arguments: list[str], timeout_s: float) -> subprocess.CompletedProcess[bytes]:
        done = self._session.run([program, *arguments], programs.FIXED_VARIABLES, programs.IGNORED_VARIABLES, timeout_s)
        if done.returncode == NOT_FOUND:
            raise MissingProgramError(
                f"{program} was not found on {self._destination}",
                hint="make your login shell there put Slurm on the PATH, for example with 'module load slurm'",
            )
        return done
