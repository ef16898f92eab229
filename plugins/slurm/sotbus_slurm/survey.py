"""One query and search, divided among the clusters that IDs such as ``4711/lab`` name."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from sotbus.api import JobStatus, SotbusError, Submitter
from sotbus_slurm.ids import SlurmId
from sotbus_slurm.inquiry import Findings, Search, SlurmInquiry
from sotbus_slurm.search import suggested_ids
from sotbus_slurm.status import build_unanswered_status

OWN_CLUSTER = ""
"""The name, in an ID and for Slurm's programs, of the host's own cluster."""


@dataclass
class SurveyedJob:
    """A job in a survey.

    :param cluster: the cluster that its ID names.
    :param status: its last status, until its cluster has been asked.
    :param is_unanswered: whether its cluster has failed to answer.
    """

    cluster: str
    status: JobStatus
    is_unanswered: bool = False


@dataclass
class SurveyedCommand:
    """A command in a survey, the jobs that its output suggests, and those that it has been found to have submitted."""

    submitter: Submitter
    suggested: list[SlurmId]
    found: list[JobStatus] = field(default_factory=list)

    def make_search(self, cluster: str, foreign: Mapping[str, str]) -> Search:
        """Return the search for this command's jobs on one cluster. Its session is a clue only on the host's own.

        :param foreign: each cluster that an ID names, mapped to itself, or to ``OWN_CLUSTER`` if it is the host's own.
        """
        session = self.submitter.session if cluster == OWN_CLUSTER else 0
        suggested = {job_id.job: job_id for job_id in self.suggested if foreign[job_id.cluster] == cluster}
        return Search(began=self.submitter.began, ended=self.submitter.ended, session=session, suggested=suggested)


class Survey:
    """The questions of one call of ``Scheduler.survey``, and after :meth:`run` their answers."""

    def __init__(self, statuses: Sequence[JobStatus], submitters: Sequence[Submitter]) -> None:
        self.jobs = [SurveyedJob(cluster=SlurmId.parse(status.id).cluster, status=status) for status in statuses]
        self.commands = [SurveyedCommand(submitter, suggested=suggested_ids(submitter)) for submitter in submitters]

    @property
    def clusters(self) -> set[str]:
        """The clusters that must be asked: those that the IDs name, and the host's own for a command's session."""
        clusters = {job.cluster for job in self.jobs}
        for command in self.commands:
            clusters.update(job_id.cluster for job_id in command.suggested)
            if command.submitter.session:
                clusters.add(OWN_CLUSTER)
        return clusters

    def run(self, foreign: Mapping[str, str], inquire: Callable[[str], SlurmInquiry], timeout_s: float) -> None:
        """Ask each cluster. The jobs of one that fails stay unfinished, and their detail says why.

        *Errors*: SotbusError if no job's cluster answers, or if the search on the host's own cluster fails. A named
        cluster that fails has no suggested job, since its name may be any word of a command's output.

        :param foreign: each of :attr:`clusters`, mapped to itself, or to ``OWN_CLUSTER`` if it is the host's own.
        """
        errors = []
        for cluster in sorted(set(foreign.values())):
            jobs = [job for job in self.jobs if foreign[job.cluster] == cluster]
            searches = [command.make_search(cluster, foreign) for command in self.commands]
            try:
                findings = inquire(cluster).survey([job.status for job in jobs], searches, timeout_s)
            except SotbusError as error:
                if cluster == OWN_CLUSTER and any(search.has_clues for search in searches):
                    raise
                errors.append(error)
                _store_error(jobs, error)
            else:
                self._store_findings(jobs, findings)

        is_all_unanswered = all(job.is_unanswered for job in self.jobs)
        if errors and is_all_unanswered and not self.commands:
            raise errors[0]

    def _store_findings(self, jobs: Sequence[SurveyedJob], findings: Findings) -> None:
        """Give one cluster's answers to the jobs that it was asked about, and to each command."""
        for job, status in zip(jobs, findings.statuses, strict=True):
            job.status = status
        for command, result in zip(self.commands, findings.search_results, strict=True):
            command.found.extend(result.statuses)


def _store_error(jobs: Sequence[SurveyedJob], error: SotbusError) -> None:
    """Note in each of these jobs that its cluster gave no answer."""
    for job in jobs:
        job.is_unanswered = True
        job.status = build_unanswered_status(job.status, str(error))
