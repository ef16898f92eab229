"""One query and search, divided among the clusters that IDs such as ``4711/lab`` name."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from sotbus.api import JobStatus, SotbusError, Submitter
from sotbus_slurm.ids import SlurmId
from sotbus_slurm.inquiry import Search, SlurmInquiry
from sotbus_slurm.search import suggested_ids
from sotbus_slurm.tracking import unanswered


class Survey:
    """The questions of one call of ``Scheduler.survey``, and after :meth:`run` their answers.

    :ivar clusters: the clusters that must be asked, with ``""`` for the host's own.
    """

    def __init__(self, jobs: Sequence[JobStatus], submitters: Sequence[Submitter]) -> None:
        self.statuses = list(jobs)
        self.found: list[list[JobStatus]] = [[] for _ in submitters]
        self._named = [SlurmId.parse(job.id).cluster for job in jobs]
        self._submitters = [(submitter, suggested_ids(submitter)) for submitter in submitters]
        self.clusters = {*self._named, *(job.cluster for _, ids in self._submitters for job in ids)}
        if any(submitter.session for submitter in submitters):
            self.clusters.add("")

    def run(self, foreign: Mapping[str, str], inquire: Callable[[str], SlurmInquiry], timeout_s: float) -> None:
        """Ask each cluster. The jobs of one that fails stay unfinished, and their detail says why.

        *Errors*: SotbusError if no job's cluster answers, or if the search on the host's own cluster fails. A named
        cluster that fails has no suggested job, since its name may be any word of a command's output.

        :param foreign: each of :attr:`clusters`, mapped to itself, or to ``""`` if it is the host's own.
        """
        errors = []
        for cluster in sorted(set(foreign.values())):
            indices = [index for index, name in enumerate(self._named) if foreign[name] == cluster]
            jobs, searches = [self.statuses[index] for index in indices], self._searches(cluster, foreign)
            try:
                statuses, found, _ = inquire(cluster).survey(jobs, searches, timeout_s)
            except SotbusError as error:
                if not cluster and any(each.session or each.suggested for each in searches):
                    raise
                statuses, found = [unanswered(job, str(error)) for job in jobs], [[] for _ in searches]
                errors += [error] * len(jobs)
            for index, status in zip(indices, statuses, strict=True):
                self.statuses[index] = status
            for known, more in zip(self.found, found, strict=True):
                known.extend(more)
        if errors and len(errors) == len(self.statuses) and not self._submitters:
            raise errors[0]

    def _searches(self, cluster: str, foreign: Mapping[str, str]) -> list[Search]:
        return [
            Search(
                submitter.began,
                submitter.ended,
                0 if cluster else submitter.session,
                {job.job: job for job in ids if foreign[job.cluster] == cluster},
            )
            for submitter, ids in self._submitters
        ]
