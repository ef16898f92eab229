"""``sotbus jobs`` (docs/jobs.md)."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from sotbus.bus.feed.scope import is_agent
from sotbus.bus.jobs import source
from sotbus.cli import arguments, output
from sotbus.cli.context import open_client
from sotbus.cli.job_ids import JobIds
from sotbus.cli.watchdog import watchdog
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import Refused, SotbusError, UsageError
from sotbus.wire.operations import ForgetJobRequest

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.bus.jobs.cancellation import Canceller
    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client
    from sotbus.wire.results import Job


def declare_jobs(parser: Parser) -> None:
    parser.describe(
        "List the running and recent jobs on all of your boxes, and any notice that has not been read or could not be "
        "delivered. A job of another box has an ID such as gpu:7, and an action on it uses your ssh. An agent gets "
        "only this box's jobs, and only the logs of its own commands.",
        "  sotbus jobs\n"
        "  sotbus jobs log gpu:7 --follow    print the job's output, until it ends\n"
        "  sotbus jobs cancel 7              end the job; its notice follows\n"
        "  sotbus jobs forget 7              stop tracking the job without ending it, and remove it from the list\n\n"
        "exit status: 0 success, even if a box could not be listed; 1 unknown job, no log or node not running; "
        "2 usage error; 255 ssh failed",
    )
    parser.add("action", "the action (default: list the jobs)", nargs="?", choices=("log", "cancel", "forget"))
    parser.add("ids", "the jobs' IDs, or their names such as slurm:4711", nargs="*", type=_job_id, metavar="ID")
    parser.add("--node", "list only this box, given by name, nickname or host", metavar="NODE", default="")
    parser.flag("--follow", "log: go on printing until the job has ended")
    parser.add("--task", "log: the task of an array", metavar="INDEX", default="")
    parser.flag("--json", "print one JSON object per job")


@arguments.checked
def _job_id(text: str) -> str:
    *boxes, job = text.split(":")
    digits = text.removeprefix("#")
    is_number = digits.isascii() and digits.isdigit() and len(digits) < 16
    if not (is_number or (boxes and all(boxes) and job)):
        raise ValueError(f"{text!r} is not a job ID; run 'sotbus jobs' to list them")
    return text


def run_jobs(given: Namespace) -> int:
    _check_usage(given)
    client = open_client()
    ids = JobIds(client)
    if given.action is None:
        from sotbus.cli.job_listing import print_jobs

        print_jobs(client, ids, given.node, as_json=given.json)
        return 0
    if given.config and is_agent(client):  # its own config could name any node, state folder, cluster or program
        raise Refused(f"an agent cannot give --config to 'jobs {given.action}'", "op_denied", hint="omit that option")
    if given.action == "log":
        from sotbus.cli.job_log import print_log

        return print_log(client, ids, given)
    return _cancel_or_forget(client, ids, given)


def _check_usage(given: Namespace) -> None:
    command = f"sotbus jobs {given.action}" if given.action else "sotbus jobs"
    if given.action and not given.ids:
        raise UsageError(f"{command}: missing job ID", hint="run 'sotbus jobs' to list jobs")
    if given.action and given.node:
        raise UsageError(f"{command}: --node is only for the list", hint="name the box in the ID, as in gpu:7")
    if given.action == "log" and (given.json or len(given.ids) > 1):
        raise UsageError(f"{command}: it prints the output of one job, and has no --json")
    if given.action != "log" and (given.follow or given.task):
        raise UsageError(f"{command}: --follow and --task are only for a log", hint="run 'sotbus jobs log ID --follow'")


def _cancel_or_forget(client: Client, ids: JobIds, given: Namespace) -> int:
    """Act on each job, with one login for each other box. A failure does not stop the rest."""
    watchdog.stop()  # a scheduler may be slow to answer
    from sotbus.bus.jobs.cancellation import Canceller  # slow to import, and the list does not need it

    canceller = Canceller(client, lambda: ids.schedulers)
    status = 0
    elsewhere: dict[str, list[str]] = {}
    for named in given.ids:
        try:
            box, job_id = ids.locate(named)
            if box:
                elsewhere.setdefault(box, []).append(job_id)
                continue
            number = ids.find_number(job_id)
            job, done = _cancel(canceller, ids, number) if given.action == "cancel" else _forget(client, ids, number)
            output.answer(json.dumps(job) if given.json else done)
        except SotbusError as error:
            if len(given.ids) == 1:
                raise
            status = output.report(error)
            if given.json:
                output.json_error(error, id=source.parse_number(named) or named)
    for box, job_ids in elsewhere.items():
        status = run_on(ids, box, ["jobs", given.action], job_ids, as_json=given.json) or status
    return status


def _cancel(canceller: Canceller, ids: JobIds, number: int) -> tuple[Job, str]:
    job = canceller.cancel(number)
    what = "the batch jobs of job" if job.summary_follows else "job"
    return job, f"cancelling {what} {ids.format(job.id)}: {job.name}"


def _forget(client: Client, ids: JobIds, number: int) -> tuple[Job, str]:
    job = make_node_client(client).call(ForgetJobRequest(number))
    return job, f"forgot job {ids.format(job.id)}: {job.name}" + ("" if job.is_over else " (it was not cancelled)")


def run_on(ids: JobIds, box: str, command: list[str], job_ids: list[str], *, as_json: bool) -> int:
    """Run a command for jobs on their box, and return its exit status."""
    from sotbus.bus.jobs.log import run_ssh

    watchdog.stop()  # ssh may prompt
    options = ["--json"] if as_json else []
    with run_ssh(ids.build_ssh_line(box, [*command, *options, "--", *job_ids])) as ssh:
        assert ssh.stdout is not None
        for line in ssh.stdout:
            output.answer(output.shown(line.decode(errors="backslashreplace").removesuffix("\n")))
    return ssh.returncode
