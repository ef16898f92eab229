"""A tracked job, and how it is described in ``sotbus jobs`` and in its notice.

Names, output and a scheduler's texts are untrusted, so each is escaped and bounded here.
"""

from __future__ import annotations

import re
import signal
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.plugin.protocols import JobOutcome
from sotbus.text import duration
from sotbus.wire import results
from sotbus.wire.message import shown, stamp

if TYPE_CHECKING:
    from sotbus.machine.processes import ProcessId
    from sotbus.plugin.protocols import JobStatus

RUN, PID = "run", "pid"
"""The kinds of job that need no scheduler: a command under a supervisor, and a process that was already running."""

MAX_NAME, MAX_TEXT = 80, 1000
"""Maximum length of a job's name or state, and of its detail or log path, in characters after escaping."""

OUTPUT_LINES, OUTPUT_CHARACTERS, LINE_CHARACTERS = 20, 2000, 400
"""The limits of the output in a notice: the number of lines, their total length, and the length of each."""

COLOURS = re.compile(r"\x1b\[[0-9;]*[mK]")
"""The escape sequences that colour or clear a line. They are left out of a notice; all others are made visible."""

VERBS = {
    JobOutcome.SUCCEEDED: "succeeded",
    JobOutcome.FAILED: "failed",
    JobOutcome.CANCELLED: "was cancelled",
    JobOutcome.UNKNOWN: "ended with an unknown outcome",
}


@dataclass(frozen=True)
class TrackedJob:
    """A job that the node tracks, or has tracked.

    :param kind: ``run`` for a supervised command, ``pid`` for a tracked process, or the name of a scheduler.
    :param owner: the caller that started the job, as a session ID or an address; ``""`` if it was in no session.
    :param owner_name: the name under which the owner sent mail at that time.
    :param recipient: who gets the notice (see :class:`~sotbus.node.notices.Notice`); ``""`` for nobody.
    :param process: the supervisor, or the tracked process; None for a scheduler's job.
    :param started: when tracking began, in seconds since the epoch. ``ended`` is 0 until the job has ended.
    :param notice: the number of the job's notice, or 0.
    """

    id: int
    kind: str
    name: str
    owner: str
    owner_name: str
    recipient: str
    process: ProcessId | None
    status: JobStatus
    started: float
    ended: float = 0.0
    notice: int = 0


def describe(job: TrackedJob) -> results.Job:
    """Build a job's entry for ``sotbus jobs``, without the state of its notice."""
    status = job.status
    return results.Job(
        id=job.id,
        name=_line(job.name or status.name, MAX_NAME),
        source=RUN if job.kind == RUN else _line(f"{job.kind}:{status.id}", MAX_NAME),
        state=_line(status.state, MAX_NAME),
        outcome=status.outcome.value if status.outcome else "",
        exit_status=status.exit_status,
        signal=status.signal,
        started=stamp(job.started),
        ended=stamp(job.ended) if job.ended else "",
        duration_s=None if status.duration_s is None else round(status.duration_s, 3),
        log=_line(status.log, MAX_TEXT),
        detail=_line(status.detail, MAX_TEXT),
        result=_result(job),
        owner=job.owner_name,
        to="" if job.recipient == job.owner else job.recipient,
    )


def notice_fields(job: TrackedJob) -> dict[str, object]:
    """Return the structured fields of an ended job's notice (docs/protocol.md)."""
    names = ("name", "source", "state", "outcome", "exit_status", "signal", "duration_s", "log", "detail")
    described = describe(job)
    return {
        "kind": "job",
        "job": job.id,
        "own": job.recipient == job.owner,
        "tracked_s": max(0, int(job.ended - job.started)),
        **{name: described[name] for name in names},
    }


def notice_text(job: TrackedJob, output: str) -> str:
    """Return the text of an ended job's notice.

    :param output: the end of the job's output, or ``""``.
    """
    described, outcome = describe(job), job.status.outcome or JobOutcome.UNKNOWN
    source = "" if job.kind == RUN else f" ({described.source})"
    after = "" if described.duration_s is None else f" after {duration(described.duration_s)}"
    result = f": {described.result}" if described.result else ""
    lines = [f'Job {job.id} "{described.name}"{source} {VERBS[outcome]}{after}{result}.']
    if described.detail:
        lines.append(f"Detail: {described.detail}")
    if described.to and described.owner:
        lines.append(f"Started by: {described.owner}")
    if described.log:
        lines.append(f"Log: {described.log}")
    if last := _last_lines(output):
        lines += ["Last lines of its output:", *(f"| {line}" for line in last)]
    return "\n".join(lines)


def _result(job: TrackedJob) -> str:
    """Describe how a job ended, such as ``exit status 3`` or ``TIMEOUT, signal 15 (SIGTERM)``; ``""`` until then."""
    status = job.status
    parts = [_line(status.state, MAX_NAME)] if status.state else []
    if status.exit_status is not None:
        parts.append(f"exit status {status.exit_status}")
    if status.signal is not None:
        names = {member.value: f" ({member.name})" for member in signal.Signals}
        parts.append(f"signal {status.signal}{names.get(status.signal, '')}")
    return ", ".join(parts) if status.outcome else ""


def _last_lines(output: str) -> list[str]:
    """Select the last lines of a job's output. Of a line that a progress bar has rewritten, keep the last version."""
    found: list[str] = []
    left = OUTPUT_CHARACTERS
    for line in reversed(output.rstrip().split("\n")[-OUTPUT_LINES:] if output.strip() else ()):
        text = shown(COLOURS.sub("", line).rstrip("\r").rpartition("\r")[2], newlines=True)
        if len(text) > LINE_CHARACTERS:
            text = f"{text[: LINE_CHARACTERS // 2]}...{text[-LINE_CHARACTERS // 2 :]}"
        if (left := left - len(text)) < 0:
            break
        found.append(text)
    return found[::-1]


def _line(text: str, most: int) -> str:
    """Escape a text so that it is one printable line, and cut it to ``most`` characters."""
    escaped = shown(text[: most + 1])
    return escaped if len(escaped) <= most else f"{escaped[: most - 3]}..."
