"""The text and the fields of each notice about a job (docs/protocol.md)."""

from __future__ import annotations

import time
from collections import Counter
from typing import TYPE_CHECKING

from sotbus.bus.jobs import source
from sotbus.bus.jobs.log_text import COLOURS
from sotbus.bus.jobs.source import JobKind
from sotbus.machine.text import counted, duration
from sotbus.protocols import JobOutcome
from sotbus.supervision.jobs.job import MAX_NAME, MAX_TEXT, describe, one_line
from sotbus.wire.message import shown
from sotbus.wire.notices import NoticeKind

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from sotbus.supervision.jobs.job import JobSearch, TrackedJob

Notice = tuple[str, dict[str, object]]

KINDS = (NoticeKind.JOB, NoticeKind.JOB_LATE, NoticeKind.JOB_STUCK, NoticeKind.JOB_SUMMARY)

OUTPUT_LINES = 20
OUTPUT_CHARACTERS = 2000
LINE_CHARACTERS = 400
"""The limits of the output in a notice: the number of lines, their total length, and the length of each."""

LISTED = 10
"""Maximum number of jobs or processes that a notice names. The others are only counted."""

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
    fields = _fields(NoticeKind.JOB, job, tracked_s=job.ended - job.started)
    for name in ("state", "outcome", "exit_status", "signal", "duration_s", "log", "detail"):
        fields[name] = described[name]
    if job.search:
        fields["summary_follows"] = True
    return "\n".join(lines), fields


def left_running(processes: Sequence[tuple[int, str]], count: int) -> str:
    """Describe the processes that a command has left behind, for its detail."""
    most_named = LISTED // 2
    named = ", ".join(f"pid {pid} ({one_line(name, MAX_NAME // 2)})" for pid, name in processes[:most_named])
    if count > most_named:
        named += f" and {count - most_named} more"
    first_pid, _ = processes[0]
    return (
        f"it left {counted(count, 'process', 'processes')} running, which no notice covers: {named}; "
        f"to follow one: sotbus track pid:{first_pid}"
    )


def submitted(
    command: TrackedJob,
    jobs: Sequence[TrackedJob],
    unfollowed: Sequence[TrackedJob],
    search: JobSearch,
    *,
    is_followed: bool,
) -> tuple[list[str], list[str]]:
    """Describe what an ended command submitted. Return phrases for its detail, and lines for its notice.

    :param jobs: the jobs that the schedulers have confirmed.
    :param unfollowed: the unfinished ones among them that are not tracked.
    :param search: what they have left unanswered.
    :param is_followed: whether that search goes on.
    """
    unfinished = [job for job in jobs if not job.status.outcome]
    failed = [job for job in jobs if job.status.outcome not in (None, JobOutcome.SUCCEEDED)]
    details = _submission_details(unfinished, failed, search)

    notes = _listing(failed)
    if search.has_grounds:
        if not search.unasked:
            notes.append(HOW_TO_FOLLOW)
        elif not is_followed:
            notes.append(_how_to_track_unconfirmed(search))
    elif search.is_ssh and not jobs and command.status.outcome is JobOutcome.SUCCEEDED:
        notes.append(OUT_OF_SIGHT)
    if unfollowed:
        example = describe(unfollowed[0]).source
        notes.append(f"No notice follows for {_sources(unfollowed)}; to get one: sotbus track {example}")

    follows_some_jobs = len(unfinished) > len(unfollowed)
    search_continues = is_followed and bool(search.unasked)
    summary_follows = follows_some_jobs or (search_continues and search.has_grounds)
    if summary_follows:
        if command.status.outcome is JobOutcome.CANCELLED:
            notes.append(f"To cancel the submitted jobs too: sotbus jobs cancel {command.id}")
        notes.append("One more notice follows when the submitted jobs have ended. Do not wait or poll for it.")
    elif search_continues:
        names = _unasked(search)
        notes.append(f"It is not yet known whether it left jobs on {names}. If any is found, one more notice follows.")
    return details, notes


def _submission_details(unfinished: Sequence[TrackedJob], failed: Sequence[TrackedJob], search: JobSearch) -> list[str]:
    """Return a phrase each for a command's unfinished, failed and unconfirmed batch jobs, if it has any."""
    details = []
    if unfinished:
        details.append(f"it left {counted(len(unfinished), 'batch job')} unfinished: {_sources(unfinished)}")
    if failed:
        details.append(f"it submitted {counted(len(failed), 'batch job')} that did not succeed: {_sources(failed)}")
    if not search.has_grounds:
        return details
    if not search.unasked:
        details.append(f"it {_unconfirmed(search)}")
    elif search.claimed:
        details.append(f"it only submitted {_ids(search.claimed)}, if its output is right")
    else:
        details.append("it may have submitted batch jobs, which is not confirmed yet")
    return details


def _how_to_track_unconfirmed(search: JobSearch) -> str:
    """Suggest ``sotbus track`` for an unconfirmed job, on each scheduler that has not answered."""
    job_id = search.claimed[0] if search.claimed else "ID"
    choices = " or ".join(one_line(source.join(kind, job_id), MAX_NAME) for kind in search.unasked)
    return f"No notice follows for that; to get one: sotbus track {choices}"


def _unasked(search: JobSearch) -> str:
    return ", ".join(source.cluster_of(kind) or kind for kind in search.unasked)


def _unconfirmed(search: JobSearch) -> str:
    if search.claimed:
        why = "no result is known: that went to a cluster that is not followed, or was already purged"
        return f"only submitted {_ids(search.claimed)}, if its output is right; {why}"
    return "may have submitted a batch job over ssh, but printed no ID that a cluster confirms; no job is followed"


def summary(command: TrackedJob, jobs: Sequence[TrackedJob], search: JobSearch) -> Notice:
    """Build the notice that all the jobs that a command submitted have ended."""
    outcomes = Counter(job.status.outcome for job in jobs)
    lines = []
    if jobs:
        head = f"{_title(command)} submitted {counted(len(jobs), 'batch job')}, now ended: {_counts(jobs)}."
        lines += [head, *_listing(jobs)]
    if search.has_grounds:
        outcomes[JobOutcome.UNKNOWN] += max(1, len(search.claimed))  # a suspected submission counts as one job
        lines += [f"{_title(command)} {_unconfirmed(search)}.", HOW_TO_FOLLOW]
    elif search.unasked:
        lines.append(f"No answer has come from {_unasked(search)}; if it left jobs there too, no notice covers them.")
    worst_outcome = next(outcome for outcome in VERBS if outcomes[outcome])
    fields = _fields(NoticeKind.JOB_SUMMARY, command, tracked_s=time.time() - command.started)
    fields["outcome"] = worst_outcome.value
    for outcome in VERBS:
        fields[outcome.value] = outcomes[outcome]
    return "\n".join(lines), fields


def stuck(job: TrackedJob, submitted_jobs: Sequence[TrackedJob] = ()) -> Notice:
    """Build the notice that a job will never start; or, for a command, some of the jobs that it submitted."""
    batch_jobs = submitted_jobs or [job]
    unfinished = [batch_job for batch_job in batch_jobs if not batch_job.ended]
    stuck_jobs = [batch_job for batch_job in unfinished if batch_job.status.stuck]
    reason = describe(stuck_jobs[0]).stuck
    if submitted_jobs:
        head = f"{_title(job)} submitted {counted(len(stuck_jobs), 'batch job')} that cannot start"
        lines = [f"{head}. Its known jobs: {_counts(submitted_jobs)}.", *_listing(submitted_jobs)]
    else:
        lines = [f"{_title(job)} cannot start: {reason}.", *_facts(job, is_for_person=not job.hears_more)]
    if len(stuck_jobs) == len(unfinished):
        to_cancel = str(job.id)  # cancelling a command cancels all of its jobs
    else:
        to_cancel = " ".join(str(stuck_job.id) for stuck_job in stuck_jobs[:LISTED])
    lines.append(f"It stays pending until that changes. Remove the cause, or cancel: sotbus jobs cancel {to_cancel}")
    fields = _fields(NoticeKind.JOB_STUCK, job, tracked_s=time.time() - job.started, is_news=True)
    fields["reason"] = reason
    return "\n".join(lines), fields


def late(job: TrackedJob, submitted_jobs: Sequence[TrackedJob], notes: Sequence[str], output: str) -> Notice:
    """Build the notice that a job, or those that an ended command submitted, did not end in the expected time.

    :param notes: remarks on a local job; for a batch job, the reasons that its state may be out of date.
    """
    after = duration(time.time() - job.started)
    notes = [one_line(note, MAX_TEXT) for note in notes]
    if job.ended:
        counts = f": {_counts(submitted_jobs)}" if submitted_jobs else ""
        lines = [f"{_title(job)} submitted batch jobs that have not all been seen to end after {after}{counts}."]
        lines += [*_listing(submitted_jobs), *notes]
    else:
        state = one_line(job.status.state, MAX_NAME).lower()
        if job.runs_here:
            doing = f"is still {state or 'running'}"
        elif state and not notes:  # the scheduler's state is up to date
            doing = f"is still {state}"
        else:
            doing = "has not been seen to end"
        lines = [f"{_title(job)} {doing} after {after}, which is longer than expected."]
        lines += [*_facts(job, notes, is_for_person=not job.hears_more), *_quoted(output)]
    lines.append(
        f"Nothing was stopped. If it hangs: sotbus jobs cancel {job.id}. A notice follows at its end, either way. "
        f"To be told again: sotbus track --expect DURATION {job.id}"
    )
    described = describe(job)
    fields = _fields(NoticeKind.JOB_LATE, job, tracked_s=job.expect_s, is_news=True)
    for name in ("state", "log", "detail"):
        fields[name] = described[name]
    return "\n".join(lines), fields


def _fields(kind: NoticeKind, job: TrackedJob, tracked_s: float, *, is_news: bool = False) -> dict[str, object]:
    """Return the fields that all notices have. ``is_news`` marks one that may go to the person instead."""
    described = describe(job)
    goes_to_person = is_news and not job.hears_more
    return {
        "kind": kind,
        "job": job.id,
        "own": job.recipient == job.owner and not goes_to_person,
        "tracked_s": max(0, int(tracked_s)),
        "name": described.name,
        "source": described.source,
    }


def _title(job: TrackedJob) -> str:
    described = describe(job)
    title = f'Job {job.id} "{described.name}"'
    if job.kind == JobKind.RUN:
        return title
    return f"{title} ({described.source})"


def _how_it_ended(job: TrackedJob) -> str:
    """Describe a job's outcome, with its duration and result if they are known."""
    described = describe(job)
    text = VERBS[job.status.outcome or JobOutcome.UNKNOWN]
    if described.duration_s is not None:
        text += f" after {duration(described.duration_s)}"
    if described.result:
        text += f": {described.result}"
    return text


def _facts(job: TrackedJob, notes: Sequence[str] = (), *, is_for_person: bool = False) -> list[str]:
    """Return the lines that follow a notice's first: the job's detail, the notes, its owner and its log."""
    described = describe(job)
    lines = []
    if described.detail:
        lines.append(f"Detail: {described.detail}")
    lines.extend(notes)
    is_for_another = bool(described.to) or is_for_person
    if is_for_another and described.owner:
        lines.append(f"Started by: {described.owner}")
    if described.log:
        lines.append(f"Log: {described.log}")
    return lines


def _listing(jobs: Sequence[TrackedJob]) -> list[str]:
    """Describe submitted jobs, one in each line, beginning with those that need attention."""
    listed = sorted(jobs, key=_listing_rank)[:LISTED]
    lines = [_listing_line(job) for job in listed]
    if len(jobs) > LISTED:
        lines.append(f"- and {len(jobs) - LISTED} more; 'sotbus jobs --json' lists all")
    return lines


def _listing_rank(job: TrackedJob) -> int:
    """Return a job's sort key in a listing: the more attention it needs, the lower."""
    order = [JobOutcome.FAILED, "stuck", JobOutcome.CANCELLED, JobOutcome.UNKNOWN, "unfinished", JobOutcome.SUCCEEDED]
    if job.status.outcome:
        return order.index(job.status.outcome)
    if job.status.stuck:
        return order.index("stuck")
    return order.index("unfinished")


def _listing_line(job: TrackedJob) -> str:
    """Describe a submitted job in one line: its end or state, its detail and its log."""
    described = describe(job)
    if job.status.outcome:
        text = _how_it_ended(job)
    elif described.stuck:
        text = f"cannot start: {described.stuck}"
    else:
        text = f"is {described.state.lower() or 'unfinished'}"
    if described.detail and not described.stuck:
        text += f"; {described.detail}"
    if described.log:
        text += f"; log: {described.log}"
    return f'- {described.source} "{described.name}" {text}'


def _counts(jobs: Iterable[TrackedJob]) -> str:
    """Count jobs by outcome, or by state while they have none: ``1 failed, 2 pending``."""
    counts: Counter[str] = Counter()
    for job in jobs:
        if job.status.outcome:
            word = job.status.outcome.value
        else:
            word = one_line(job.status.state, MAX_NAME).lower() or "unfinished"
        counts[word] += 1
    return ", ".join(f"{count} {word}" for word, count in sorted(counts.items()))


def _sources(jobs: Sequence[TrackedJob]) -> str:
    return _some([describe(job).source for job in jobs])


def _ids(ids: Sequence[str]) -> str:
    noun = "batch jobs" if len(ids) > 1 else "batch job"
    escaped = [one_line(job_id, MAX_NAME) for job_id in ids]
    return f"{noun} {_some(escaped)}"


def _some(names: Sequence[str]) -> str:
    """Join the first ``LISTED`` names, and count the rest."""
    text = ", ".join(names[:LISTED])
    if len(names) > LISTED:
        text += f" and {len(names) - LISTED} more"
    return text


def _quoted(output: str) -> list[str]:
    """Quote as many of the last lines of a job's output as the limits allow, under a heading."""
    if not output.strip():
        return []
    last_lines = output.rstrip().split("\n")[-OUTPUT_LINES:]
    newest_first = []
    characters = 0
    for line in reversed(last_lines):
        text = _printable_output(line)
        characters += len(text)
        if characters > OUTPUT_CHARACTERS:
            break
        newest_first.append(f"| {text}")
    return ["Last lines of its output:", *reversed(newest_first)]


def _printable_output(line: str) -> str:
    """Escape a line of output, and cut the middle out of a long one. Of a progress bar, keep the last version."""
    uncoloured = COLOURS.sub("", line)
    _, _, last_version = uncoloured.rstrip("\r").rpartition("\r")
    text = shown(last_version, newlines=True)
    if len(text) <= LINE_CHARACTERS:
        return text
    half = LINE_CHARACTERS // 2
    return f"{text[:half]}...{text[-half:]}"
