"""The name of a scheduler's job: ``slurm:4711``, or ``slurm:4711@hpc`` on a cluster that is reached over ssh.

Its *kind* names the scheduler that knows the job: ``slurm`` or ``slurm@hpc``. A job of another box has an ID
of the same shape, ``gpu:7``.
"""

from __future__ import annotations

import shlex
from enum import StrEnum
from typing import TYPE_CHECKING

from sotbus.config.loader import CLUSTER_PLUGIN
from sotbus.errors import BadRequest
from sotbus.machine.text import bounded, quoted
from sotbus.wire.boxes import is_plain_word

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Mapping

    from sotbus.plugin.guards import GuardedScheduler


class JobKind(StrEnum):
    """The kinds of job that need no scheduler. Any other job has the kind of its scheduler."""

    RUN = "run"  # a command under a supervisor
    PID = "pid"  # a process that was already running


def by_kind(schedulers: Iterable[GuardedScheduler]) -> dict[str, GuardedScheduler]:
    """Return these schedulers and those of their clusters, by kind."""
    return {kind: each for scheduler in schedulers for kind, each in scheduler.with_clusters().items()}


def cluster_of(kind: str) -> str:
    return kind.partition("@")[2]


def is_kind(name: str, schedulers: Container[str]) -> bool:
    """Check whether the text before the colon of an ID is a kind of job. That outranks a box of the same name."""
    return name in (JobKind.PID, CLUSTER_PLUGIN) or name in schedulers


def id_prefix(box: str, node: str, schedulers: Container[str] = ()) -> str:
    """Return the ``gpu:`` of the IDs of another box's jobs. If ``box`` would be misread, use its node's full name."""
    is_clear = is_plain_word(box) and not is_kind(box, schedulers)
    return f"{box}:" if is_clear else f"{node}:"


def parse_number(text: str) -> int | None:
    """Return the number in ``7`` or ``#7``, or None for any other text."""
    digits = text.removeprefix("#")
    if digits.isascii() and digits.isdigit() and len(digits) < 16:
        return int(digits)
    return None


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
