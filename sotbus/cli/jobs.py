"""``sotbus run``, ``track`` and ``jobs`` (docs/jobs.md)."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING

from sotbus.cli import context, other_boxes, output, sandbox
from sotbus.cli.context import open_caller, open_client
from sotbus.cli.watchdog import watchdog
from sotbus.comm.registry.entry import age_s
from sotbus.comm.session import advice
from sotbus.comm.session.autostart import make_node_client
from sotbus.comm.session.job_identity import job_environment
from sotbus.comm.session.other_hosts import list_other_hosts
from sotbus.comm.session.record import load_own_record
from sotbus.display import layout
from sotbus.errors import SotbusError, UsageError
from sotbus.jobs import cancellation, control, submission
from sotbus.machine.installation import without_launcher
from sotbus.machine.pinned_code import pin_code
from sotbus.machine.processes import environ_at_start
from sotbus.text import ago, duration
from sotbus.wire.operations import ForgetJobRequest

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator, Sequence

    from sotbus.comm.session.client import Client
    from sotbus.wire.results import Job

RECENT = 20
"""Number of ended jobs that the table of ``sotbus jobs`` shows, besides those whose notice has not been read."""


def run_run(given: Namespace) -> int:
    if sandbox.is_sandboxed():
        raise SotbusError(
            "this command runs in the agent's sandbox, which would kill the job when the shell command ends; "
            f"{control.NOT_STARTED}",
            hint="ask your user to approve this one command outside the sandbox",
        )
    client = open_caller()
    command = control.JobCommand(
        given.command, _job_environ(client), context.umask, given.name, given.to, given.expect or 0, given.stdin
    )
    schedulers = submission.load_schedulers(client)
    kind = next((kind for kind, scheduler in schedulers.items() if scheduler.is_submission(given.command)), None)
    watchdog.stop()  # each step below has its own timeout, or waits for the user's program
    if kind is None:
        command = command._replace(may_submit=submission.may_submit_over_ssh(command, schedulers.values()))
        _announce(client, "started", control.start(client, command), given)
    else:
        pin_code()  # a submission may wait long for its controller or for a login
        show = output.err if given.json else output.answer
        job = submission.submit(client, command, kind, schedulers[kind], lambda line: show(output.shown(line)))
        _announce(client, "tracking", job, given)
    return 0


def _job_environ(client: Client) -> dict[str, str]:
    """Return a job's environment, without the locale that Python itself sets in place of the C locale (PEP 538)."""
    environ = without_launcher(job_environment(client))
    original = environ_at_start(os.getpid(), client.box.proc)
    if original and environ.get("LC_CTYPE") in ("C.UTF-8", "C.utf8", "UTF-8"):
        del environ["LC_CTYPE"]
        environ |= {name: original[name] for name in original.keys() & {"LC_CTYPE"}}
    return environ


def run_track(given: Namespace) -> int:
    client = open_caller()
    request = submission.track_request(client, given.job, given.name, given.to, given.expect or 0)
    _announce(client, "tracking", make_node_client(client).call(request), given)
    return 0


def _announce(client: Client, verb: str, job: Job, given: Namespace) -> None:
    """Print a new job's ID and log, and say who will be told of its end."""
    to = given.to or job.to
    if given.json:
        output.answer(json.dumps(job))
    else:
        source = "" if job.source == "run" else f" ({job.source})"
        output.answer(f"{verb} job {job.id}: {job.name}{source}")
        if job.log:
            output.answer(output.shown(f"log: {job.log}"))
        if to:
            output.answer(output.shown(f"{to} will get one message when it ends."))
        elif job.owner:
            output.answer(advice.for_job(client))
        if given.expect and job.due:
            output.answer(f"If it has not ended in {duration(given.expect)}, one more message says so.")
    if not (job.owner or to):
        output.err("note: you are in no session, so nobody is told when it ends; 'sotbus jobs' will show the result")
        output.err("hint: --to ADDRESS sends the result of a job, for example to your inbox: --to human")
    if job.trouble:
        output.err(output.shown(f"warning: {job.trouble}"))


def run_jobs(given: Namespace) -> int:
    if given.action is not None and not given.ids:
        raise UsageError(f"sotbus jobs {given.action}: missing job ID", hint="run 'sotbus jobs' to list jobs")
    client = open_client()
    if given.action is None:
        jobs = make_node_client(client).jobs()
        for line in map(json.dumps, jobs) if given.json else _listing(client, jobs):
            output.out(output.shown(line))
        if not given.json:
            other_boxes.note_jobs(client)
        return 0
    watchdog.stop()  # a scheduler may be slow to answer
    status, canceller = 0, cancellation.Canceller(client)
    for named in given.ids:
        try:
            job_id = named if isinstance(named, int) else canceller.number_of(named)
            job, done = _cancel(canceller, job_id) if given.action == "cancel" else _forget(client, job_id)
            output.answer(json.dumps(job) if given.json else done)
        except SotbusError as error:
            if len(given.ids) == 1:
                raise
            status = output.report(error)
            if given.json:
                output.json_error(error, id=named)
    return status


def _cancel(canceller: cancellation.Canceller, job_id: int) -> tuple[Job, str]:
    job = canceller.cancel(job_id)
    return job, f"cancelling {'the batch jobs of ' * job.summary_follows}job {job.id}: {job.name}"


def _forget(client: Client, job_id: int) -> tuple[Job, str]:
    job = make_node_client(client).call(ForgetJobRequest(job_id))
    return job, f"forgot job {job.id}: {job.name}" + ("" if _is_over(job) else " (it was not cancelled)")


def _is_over(job: Job) -> bool:
    return bool(job.outcome) and not job.summary_follows


def _listing(client: Client, jobs: Sequence[Job]) -> Iterator[str]:
    """Yield the table of jobs, and say where else the caller may have some."""
    if jobs:
        yield from _table(jobs)
    else:
        yield f"No jobs on {client.box.declared_host}." if list_other_hosts(client) else "No jobs."
    instance = load_own_record(client).instance if client.session.harness else ""
    if instance and (hosts := list_other_hosts(client, instance)):
        yield f"This conversation also ran on {', '.join(hosts)}. Jobs that it started there are listed only there."
        yield "Do not start them again: you get their results here, or your user is told."


def _table(jobs: Sequence[Job]) -> Iterator[str]:
    """Yield the lines that list the unfinished jobs and the recent ones, with each job's details below its row."""
    ended = sorted((job for job in jobs if _is_over(job)), key=lambda job: (job.ended, job.id))
    hidden = {job.id for job in ended[:-RECENT] if job.notice in ("", "read", "sent")}
    listed = [*(job for job in ended if job.id not in hidden), *(job for job in jobs if not _is_over(job))]
    rows = [("ID", "STATE", "TIME", "OWNER")]
    rows += [(str(job.id), _state(job), _time(job), job.owner or "-") for job in listed]
    head, *cells = layout.columns(rows)
    yield "  ".join([*head, "NAME"])
    for job, row in zip(listed, cells, strict=True):
        yield "  ".join([*row, job.name + ("" if job.source == "run" else f" ({job.source})")])
        yield from (f"{'':{len(head[0])}}  {line}" for line in _details(job) if line)
    if hidden:
        yield f"({len(hidden)} older jobs are not shown; --json lists all)"


def _state(job: Job) -> str:
    is_local = job.source.partition(":")[0] in ("run", "pid")
    return job.outcome or job.state or ("running" if is_local else "submitted")


def _time(job: Job) -> str:
    """Format how long an unfinished job has been tracked, or how long an ended one ran and when it ended."""
    if not job.outcome:
        return duration(max(0, age_s(job.started) or 0))
    ended = ago(max(0, age_s(job.ended) or 0))
    return ended if job.duration_s is None else f"{duration(job.duration_s)}, {ended}"


def _details(job: Job) -> Iterator[str]:
    yield "; ".join(filter(None, (job.result if job.outcome != "succeeded" else "", job.detail)))
    yield job.stuck and f"cannot start: {job.stuck}"
    yield f"submitted by job {job.parent}" if job.parent else ""
    if job.due:
        left_s = -(age_s(job.due) or 0)
        yield f"expected to end within {duration(left_s)}" if left_s > 0 else "expected to have ended"
    yield job.log and f"log: {job.log}" + ("" if job.log_age_s is None else f" (last grew {ago(job.log_age_s)})")
    yield job.trouble and f"warning: {job.trouble}"
    if job.notice not in ("", "read", "sent"):
        to = f" to {job.to}" if job.to else ""
        yield f"its notice{to} is {job.notice}" + (f": {job.notice_detail}" if job.notice_detail else "")
