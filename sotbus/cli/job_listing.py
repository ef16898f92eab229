"""The listing of ``sotbus jobs``, which covers all of the person's boxes (docs/jobs.md)."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from sotbus.bus.feed.scope import is_agent
from sotbus.bus.jobs.source import JobKind
from sotbus.cli import caller, layout, other_boxes, output
from sotbus.cli.screen.needs import point_commands
from sotbus.cli.watchdog import watchdog
from sotbus.client.own_boxes import BoxAnswer, ask_box, ask_boxes, list_boxes
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.other_hosts import list_other_hosts
from sotbus.client.session.record import load_own_record
from sotbus.errors import SotbusError
from sotbus.folder.registry.entry import age_s
from sotbus.machine.text import ago, duration
from sotbus.plugin.own_node import own_node_name
from sotbus.protocols import JobOutcome
from sotbus.wire.operations import JobsRequest
from sotbus.wire.results import Jobs

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from sotbus.cli.job_ids import JobIds
    from sotbus.client.node import NodeClient
    from sotbus.client.session.client import Client
    from sotbus.wire.oversight import OwnBox
    from sotbus.wire.results import Job

RECENT = 20
"""Number of ended jobs that the table shows, besides those whose notice has not been read."""

MAX_LISTED = 100_000
"""Maximum number of jobs to accept from one box, which is far more than a node keeps."""


class BoxJob(NamedTuple):
    """A job, and the box that tracks it."""

    box: OwnBox
    job: Job


def print_jobs(client: Client, ids: JobIds, selector: str, *, as_json: bool) -> None:
    """Print the jobs of the caller's boxes, or of the one that ``selector`` names. *Errors*: SotbusError."""
    node = make_node_client(client)
    is_narrowed = bool(selector)
    if _is_only_here(client, ids, selector):
        selector = own_node_name(client)
    watchdog.pause()  # each request has its own timeout
    request = JobsRequest(latest=0 if as_json else RECENT)
    answers = [_complete(node, request, first) for first in ask_boxes(node, list_boxes(node, selector), request)]
    watchdog.progress()
    if answers[0].error:  # this box, or the only one that was asked
        raise answers[0].error
    jobs = [BoxJob(answer.box, job) for answer in answers if answer.result for job in answer.result.jobs]
    if as_json:
        lines = [_as_json(ids, listed) for listed in jobs]
    elif jobs:
        omitted = sum(answer.result.omitted for answer in answers if answer.result)
        lines = [*_table(ids, jobs, omitted), *_other_hosts(client)]
    else:
        lines = [_say_none(client, answers, is_narrowed=is_narrowed), *_other_hosts(client)]
    for line in lines:
        output.out(output.shown(line))
    other_boxes.report_missing(answers)


def _is_only_here(client: Client, ids: JobIds, selector: str) -> bool:
    """Check whether to list only this box. ``oversee`` is the person's right, and ``sotbus on`` has chosen a box."""
    if selector:
        return ids.is_this_box(selector)
    return is_agent(client) or caller.has_named_box


def _complete(node: NodeClient, request: JobsRequest, first: BoxAnswer[Jobs]) -> BoxAnswer[Jobs]:
    """Add a box's further pages to its first."""
    page = first.result
    if page is None:
        return first
    jobs = list(page.jobs)
    omitted = page.omitted
    try:
        while page.more:
            if not page.jobs or len(jobs) > MAX_LISTED:
                raise SotbusError(f"{first.box.box} sent an endless list of jobs")
            page = ask_box(node, first.box, replace(request, skip=len(jobs) + omitted))
            jobs += page.jobs
            omitted += page.omitted
    except SotbusError as error:
        return BoxAnswer(first.box, error=error)
    return BoxAnswer(first.box, Jobs(jobs=jobs, more=False, omitted=omitted))


def _as_json(ids: JobIds, listed: BoxJob) -> str:
    """Format a job with IDs that this box takes. Another box's bare number would name a different job here."""
    box, job = listed
    fields = job | {"node": box.node}
    if not box.is_here:
        fields["id"] = ids.format(job.id, box)
        if job.parent:
            fields["parent"] = ids.format(job.parent, box)
    return json.dumps(fields)


def _say_none(client: Client, answers: Sequence[BoxAnswer[Jobs]], *, is_narrowed: bool) -> str:
    """Say that there are no jobs, and on which boxes if others may have some."""
    asked = [answer.box.box for answer in answers if not answer.error]
    if is_narrowed or len(asked) < len(answers) or list_other_hosts(client):
        return f"No jobs on {', '.join(asked)}."
    return "No jobs."


def _other_hosts(client: Client) -> Iterator[str]:
    """Tell an agent where else its conversation may have jobs."""
    instance = load_own_record(client).instance if client.session.harness else ""
    if instance and (hosts := list_other_hosts(client, instance)):
        yield f"This conversation also ran on {', '.join(hosts)}. Jobs that it started there are listed only there."
        yield "Do not start them again: you get their results here, or your user is told."


def _table(ids: JobIds, jobs: Sequence[BoxJob], omitted: int) -> Iterator[str]:
    """Yield the lines that list the unfinished jobs and the recent ones, with each job's details below its row.

    :param omitted: the number of older jobs that the boxes have left out.
    """
    ended = sorted((each for each in jobs if each.job.is_over), key=lambda each: (each.job.ended, each.job.id))
    listed = [each for each in ended[:-RECENT] if _has_open_notice(each.job)]
    listed += ended[-RECENT:]
    listed += [each for each in jobs if not each.job.is_over]
    rows = [("ID", "STATE", "TIME", "OWNER")]
    rows += [(ids.format(job.id, box), _state(job), _time(job), job.owner or "-") for box, job in listed]
    head, *cells = layout.columns(rows)
    yield "  ".join([*head, "NAME"])
    for (box, job), row in zip(listed, cells, strict=True):
        yield "  ".join([*row, job.name + ("" if job.source == JobKind.RUN else f" ({job.source})")])
        yield from (f"{'':{len(head[0])}}  {line}" for line in _details(ids, box, job) if line)
    if hidden := omitted + len(jobs) - len(listed):
        yield f"({hidden} older jobs are not shown; --json lists all)"


def _has_open_notice(job: Job) -> bool:
    return job.notice not in ("", "read", "sent")


def _state(job: Job) -> str:
    is_local = job.source.partition(":")[0] in (JobKind.RUN, JobKind.PID)
    return job.outcome or job.state or ("running" if is_local else "submitted")


def _time(job: Job) -> str:
    """Format how long an unfinished job has been tracked, or how long an ended one ran and when it ended."""
    if not job.outcome:
        return duration(max(0, age_s(job.started) or 0))
    ended = ago(max(0, age_s(job.ended) or 0))
    return ended if job.duration_s is None else f"{duration(job.duration_s)}, {ended}"


def _details(ids: JobIds, box: OwnBox, job: Job) -> Iterator[str]:
    where = caller.called_as if box.is_here else box.box
    detail = point_commands(job.detail, where)  # a pid in it means another process here
    yield "; ".join(filter(None, (job.result if job.outcome != JobOutcome.SUCCEEDED.value else "", detail)))
    yield job.stuck and f"cannot start: {job.stuck}"
    yield f"submitted by job {ids.format(job.parent, box)}" if job.parent else ""
    if job.due:
        left_s = -(age_s(job.due) or 0)
        yield f"expected to end within {duration(left_s)}" if left_s > 0 else "expected to have ended"
    if job.log:
        log = f"sotbus jobs log {ids.format(job.id, box)}" if where else job.log
        yield f"log: {log}" + ("" if job.log_age_s is None else f" (last grew {ago(job.log_age_s)})")
    yield job.trouble and f"warning: {job.trouble}"
    if _has_open_notice(job):
        to = f" to {job.to}" if job.to else ""
        yield f"its notice{to} is {job.notice}" + (f": {job.notice_detail}" if job.notice_detail else "")
