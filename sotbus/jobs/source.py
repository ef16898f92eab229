"""The name of a scheduler's job: ``slurm:4711``, or ``slurm:4711@hpc`` on a cluster that is reached over ssh.

Its *kind* names the scheduler that knows the job: ``slurm`` or ``slurm@hpc``.
"""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

from sotbus.errors import BadRequest
from sotbus.text import bounded, quoted

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from sotbus.plugin.guards import GuardedScheduler


def by_kind(schedulers: Iterable[GuardedScheduler]) -> dict[str, GuardedScheduler]:
    """Return these schedulers and those of their clusters, by kind."""
    return {kind: each for scheduler in schedulers for kind, each in scheduler.with_clusters().items()}


def cluster_of(kind: str) -> str:
    return kind.partition("@")[2]


def join(kind: str, job_id: str) -> str:
    name, at, cluster = kind.partition("@")
    return f"{name}:{job_id}{at}{cluster}"


def split(source: str, schedulers: Mapping[str, GuardedScheduler]) -> tuple[str, str]:
    """Return the kind and the ID in a job's name. A scheduler that has no clusters may use ``@`` in its IDs.

    *Errors*: BadRequest if the name is malformed, or names a cluster that is not configured.
    """
    name, _, typed = source.partition(":")
    job_id, at, cluster = typed.partition("@")
    if not job_id or "@" in name:
        hint = "use the form pid:1234, slurm:4711 or slurm:4711@CLUSTER"
        raise BadRequest(f"{quoted(source)} does not name a job", hint=hint)
    if f"{name}@{cluster}" in schedulers:
        return f"{name}@{cluster}", job_id
    if at and (name not in schedulers or schedulers[name].has("clusters")):
        known = ", ".join(cluster_of(kind) for kind in schedulers if kind.startswith(f"{name}@"))
        raise BadRequest(
            f"{quoted(cluster)} is not a configured cluster" + (f" (configured: {known})" if known else ""),
            hint=f"the user can add it with: sotbus setup --cluster {shlex.quote(bounded(cluster))}",
        )
    return name, typed
