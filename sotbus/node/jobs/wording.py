"""The text and the fields of each notice about a job (docs/protocol.md)."""

from __future__ import annotations

import re
import time
from collections import Counter
from typing import TYPE_CHECKING

from sotbus.jobs import source
from sotbus.node.jobs.job import MAX_NAME, MAX_TEXT, RUN, describe, one_line
from sotbus.plugin.protocols import JobOutcome
from sotbus.text import counted, duration
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from sotbus.node.jobs.job import Search, TrackedJob

Notice = tuple[str, dict[str, object]]

ENDED, LATE, STUCK, SUMMARY = KINDS = ("job", "job_late", "job_stuck", "job_summary")

OUTPUT_LINES, OUTPUT_CHARACTERS, LINE_CHARACTERS = 20, 2000, 400
"""The limits of the output in a notice: the number of lines, their total length, and the length of each."""

LISTED = 10
"""Maximum number of jobs or processes that a notice names. The others are only counted."""

COLOURS = re.compile(r"\x1b\[[0-9;]*[mK]")
"""The escape sequences that colour or clear a line. They are left out of a notice; all others are made visible."""

VERBS = {
    JobOutcome.FAILED: "failed",
    JobOutcome.CANCELLED: "was cancelled",
    JobOutcome.UNKNOWN: "ended with an unknown outcome",
    JobOutcome.SUCCEEDED: "succeeded",
}
"""The words for each outcome, the worst first."""

IN_DOUBT = "a submission got no answer, so whether it created a job is unknown: look before submitting again"

ENDED_SSH = "its ssh was ended, but what that started on the other host may still run: check there"

HOW_TO_FOLLOW = (
    "To follow a job: sotbus track slurm:ID@HOST. For a new HOST, the user first runs: sotbus setup --cluster HOST"
)

OUT_OF_SIGHT = "If it left a process or a batch job on the other host, no notice covers that."


def ended(job: TrackedJob, output: str = "", notes: Sequence[str] = ()) -> Notice:
    """Build the notice of a job's end.

    :param output: the end of the job's output, or ``""``.
    :param notes: lines on what happens next.
    """
    described = describe(job)
    lines = [f"{_title(job)} {_how_it_ended(job)}.", *_facts(job, notes), *_quoted(output)]
    names = ("state", "outcome", "exit_status", "signal", "duration_s", "log", "detail")
    fields = _fields(ENDED, job, job.ended - job.started) | {name: described[name] for name in names}
    return "\n".join(lines), fields | ({"summary_follows": True} if job.search else {})


def left_running(processes: Sequence[tuple[int, str]], count: int) -> str:
    """Describe the processes that a command has left behind, for its detail."""
    named = ", ".join(f"pid {pid} ({one_line(name, MAX_NAME // 2)})" for pid, name in processes[: LISTED // 2])
    more = f" and {count - LISTED // 2} more" if count > LISTED // 2 else ""
    return (
        f"it left {counted(count, 'process', 'processes')} running, which no notice covers: {named}{more}; "
        f"to follow one: sotbus track pid:{processes[0][0]}"
    )


def submitted(
    command: TrackedJob,
    jobs: Sequence[TrackedJob],
    unfollowed: Sequence[TrackedJob],
    search: Search,
    *,
    is_followed: bool,
) -> tuple[list[str], list[str]]:
    """Describe what an ended command submitted. Return phrases for its detail, and lines for its notice.

    :param jobs: the jobs that the schedulers have confirmed.
    :param unfollowed: the unfinished ones among them that are not tracked.
    :param search: what they have left unanswered.
    :param is_followed: whether that search goes on.
    """
    left = [job for job in jobs if not job.status.outcome]
    failed = [job for job in jobs if job.status.outcome not in (None, JobOutcome.SUCCEEDED)]
    details, notes = [], []
    if left:
        details.append(f"it left {counted(len(left), 'batch job')} unfinished: {_sources(left)}")
    if failed:
        details.append(f"it submitted {counted(len(failed), 'batch job')} that did not succeed: {_sources(failed)}")
        notes += _listing(failed)
    if search.has_grounds and not search.unasked:
        details.append(f"it {_unconfirmed(search)}")
        notes.append(HOW_TO_FOLLOW)
    elif search.has_grounds:
        claim = f"it only submitted {_ids(search.claimed)}, if its output is right"
        details.append(claim if search.claimed else "it may have submitted batch jobs, which is not confirmed yet")
        if not is_followed:
            job_id = search.claimed[0] if search.claimed else "ID"
            choices = " or ".join(one_line(source.join(kind, job_id), MAX_NAME) for kind in search.unasked)
            notes.append(f"No notice follows for that; to get one: sotbus track {choices}")
    elif search.is_ssh and not jobs and command.status.outcome is JobOutcome.SUCCEEDED:
        notes.append(OUT_OF_SIGHT)
    if unfollowed:
        names, first = _sources(unfollowed), _sources(unfollowed[:1])
        notes.append(f"No notice follows for {names}; to get one: sotbus track {first}")
    if len(left) > len(unfollowed) or (search.has_grounds and search.unasked and is_followed):
        if command.status.outcome is JobOutcome.CANCELLED:
            notes.append(f"To cancel the submitted jobs too: sotbus jobs cancel {command.id}")
        notes.append("One more notice follows when the submitted jobs have ended. Do not wait or poll for it.")
    elif search.unasked and is_followed:
        names = _unasked(search)
        notes.append(f"It is not yet known whether it left jobs on {names}. If any is found, one more notice follows.")
    return details, notes


def _unasked(search: Search) -> str:
    return ", ".join(source.cluster_of(kind) or kind for kind in search.unasked)


def _unconfirmed(search: Search) -> str:
    if search.claimed:
        why = "no result is known: that went to a cluster that is not followed, or was already purged"
        return f"only submitted {_ids(search.claimed)}, if its output is right; {why}"
    return "may have submitted a batch job over ssh, but printed no ID that a cluster confirms; no job is followed"


def summary(command: TrackedJob, jobs: Sequence[TrackedJob], search: Search) -> Notice:
    """Build the notice that all the jobs that a command submitted have ended."""
    outcomes, lines = Counter(job.status.outcome for job in jobs), []
    if jobs:
        head = f"{_title(command)} submitted {counted(len(jobs), 'batch job')}, now ended: {_counts(jobs)}."
        lines += [head, *_listing(jobs)]
    if search.has_grounds:
        outcomes[JobOutcome.UNKNOWN] += len(search.claimed) or 1
        lines += [f"{_title(command)} {_unconfirmed(search)}.", HOW_TO_FOLLOW]
    elif search.unasked:
        lines.append(f"No answer has come from {_unasked(search)}; if it left jobs there too, no notice covers them.")
    fields = _fields(SUMMARY, command, time.time() - command.started)
    fields["outcome"] = next(outcome for outcome in VERBS if outcomes[outcome]).value
    return "\n".join(lines), fields | {outcome.value: outcomes[outcome] for outcome in VERBS}


def stuck(job: TrackedJob, submitted_jobs: Sequence[TrackedJob] = ()) -> Notice:
    """Build the notice that a job will never start; or, for a command, some of the jobs that it submitted."""
    waiting = [each for each in submitted_jobs or [job] if each.status.stuck and not each.ended]
    reason = describe(waiting[0]).stuck
    if submitted_jobs:
        head = f"{_title(job)} submitted {counted(len(waiting), 'batch job')} that cannot start"
        lines = [f"{head}. Its known jobs: {_counts(submitted_jobs)}.", *_listing(submitted_jobs)]
    else:
        lines = [f"{_title(job)} cannot start: {reason}.", *_facts(job, is_for_person=not job.hears_more)]
    is_all = len(waiting) == sum(not each.ended for each in submitted_jobs)
    numbers = " ".join(str(each.id) for each in ([job] if is_all else waiting[:LISTED]))
    lines.append(f"It stays pending until that changes. Remove the cause, or cancel: sotbus jobs cancel {numbers}")
    return "\n".join(lines), _fields(STUCK, job, time.time() - job.started, is_news=True) | {"reason": reason}


def late(job: TrackedJob, submitted_jobs: Sequence[TrackedJob], notes: Sequence[str], output: str) -> Notice:
    """Build the notice that a job, or those that an ended command submitted, did not end in the expected time.

    :param notes: remarks on a local job; for a batch job, the reasons that its state may be out of date.
    """
    after, state = duration(time.time() - job.started), one_line(job.status.state, MAX_NAME).lower()
    notes = [one_line(note, MAX_TEXT) for note in notes]
    if job.ended:
        counts = f": {_counts(submitted_jobs)}" if submitted_jobs else ""
        lines = [f"{_title(job)} submitted batch jobs that have not all been seen to end after {after}{counts}."]
        lines += [*_listing(submitted_jobs), *notes]
    else:
        is_seen = job.runs_here or (state and not notes)
        doing = f"is still {state or 'running'}" if is_seen else "has not been seen to end"
        lines = [f"{_title(job)} {doing} after {after}, which is longer than expected."]
        lines += [*_facts(job, notes, is_for_person=not job.hears_more), *_quoted(output)]
    lines.append(
        f"Nothing was stopped. If it hangs: sotbus jobs cancel {job.id}. A notice follows at its end, either way. "
        f"To be told again: sotbus track --expect DURATION {job.id}"
    )
    described = describe(job)
    fields = _fields(LATE, job, job.expect_s, is_news=True)
    return "\n".join(lines), fields | {name: described[name] for name in ("state", "log", "detail")}


def _fields(kind: str, job: TrackedJob, tracked_s: float, *, is_news: bool = False) -> dict[str, object]:
    """Return the fields that all notices have. ``is_news`` marks one that may go to the person instead."""
    described = describe(job)
    return {
        "kind": kind,
        "job": job.id,
        "own": job.recipient == job.owner and (job.hears_more or not is_news),
        "tracked_s": max(0, int(tracked_s)),
        "name": described.name,
        "source": described.source,
    }


def _title(job: TrackedJob) -> str:
    described = describe(job)
    return f'Job {job.id} "{described.name}"' + ("" if job.kind == RUN else f" ({described.source})")


def _how_it_ended(job: TrackedJob) -> str:
    described = describe(job)
    after = "" if described.duration_s is None else f" after {duration(described.duration_s)}"
    result = f": {described.result}" if described.result else ""
    return f"{VERBS[job.status.outcome or JobOutcome.UNKNOWN]}{after}{result}"


def _facts(job: TrackedJob, notes: Sequence[str] = (), *, is_for_person: bool = False) -> list[str]:
    described = describe(job)
    starter = described.owner if described.to or is_for_person else ""
    labelled = {"Started by": starter, "Log": described.log}
    detail = [f"Detail: {described.detail}"] if described.detail else []
    return [*detail, *notes, *(f"{label}: {text}" for label, text in labelled.items() if text)]


def _listing(jobs: Sequence[TrackedJob]) -> list[str]:
    """Describe submitted jobs, one in each line, beginning with those that need attention."""

    def rank(job: TrackedJob) -> int:
        order = [JobOutcome.FAILED, "stuck", JobOutcome.CANCELLED, JobOutcome.UNKNOWN, None, JobOutcome.SUCCEEDED]
        return order.index(job.status.outcome or ("stuck" if job.status.stuck else None))

    lines = []
    for job in sorted(jobs, key=rank)[:LISTED]:
        each = describe(job)
        doing = f"cannot start: {each.stuck}" if each.stuck else f"is {each.state.lower() or 'unfinished'}"
        parts = [_how_it_ended(job) if job.status.outcome else doing, "" if each.stuck else each.detail]
        text = "; ".join(filter(None, [*parts, each.log and f"log: {each.log}"]))
        lines.append(f'- {each.source} "{each.name}" {text}')
    return lines + [f"- and {len(jobs) - LISTED} more; 'sotbus jobs --json' lists all"] * (len(jobs) > LISTED)


def _counts(jobs: Iterable[TrackedJob]) -> str:
    def word(job: TrackedJob) -> str:
        status = job.status
        return status.outcome.value if status.outcome else one_line(status.state, MAX_NAME).lower() or "unfinished"

    return ", ".join(f"{count} {state}" for state, count in sorted(Counter(map(word, jobs)).items()))


def _sources(jobs: Sequence[TrackedJob]) -> str:
    return _some([describe(job).source for job in jobs])


def _ids(ids: Sequence[str]) -> str:
    return f"batch job{'s' * (len(ids) > 1)} {_some([one_line(each, MAX_NAME) for each in ids])}"


def _some(names: Sequence[str]) -> str:
    return ", ".join(names[:LISTED]) + (f" and {len(names) - LISTED} more" if len(names) > LISTED else "")


def _quoted(output: str) -> list[str]:
    """Quote the last lines of a job's output. Of a line that a progress bar has rewritten, keep the last version."""
    found: list[str] = []
    left = OUTPUT_CHARACTERS
    for line in reversed(output.rstrip().split("\n")[-OUTPUT_LINES:] if output.strip() else ()):
        text = shown(COLOURS.sub("", line).rstrip("\r").rpartition("\r")[2], newlines=True)
        if len(text) > LINE_CHARACTERS:
            text = f"{text[: LINE_CHARACTERS // 2]}...{text[-LINE_CHARACTERS // 2 :]}"
        if (left := left - len(text)) < 0:
            break
        found.append(f"| {text}")
    return ["Last lines of its output:", *reversed(found)] if found else []
