"""``sotbus run`` and ``track`` (docs/jobs.md)."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING

from sotbus.bus.jobs import control, source, submission
from sotbus.bus.jobs.source import JobKind
from sotbus.cli import arguments, caller, context, output, sandbox
from sotbus.cli.context import open_caller
from sotbus.cli.job_ids import JobIds
from sotbus.cli.jobs import run_on
from sotbus.cli.parser import LITERAL, InvalidArguments
from sotbus.cli.watchdog import watchdog
from sotbus.client.session import advice
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.job_identity import job_environment
from sotbus.errors import EX_USAGE, SotbusError, UsageError
from sotbus.machine.installation import without_launcher
from sotbus.machine.processes import environ_at_start
from sotbus.machine.text import duration
from sotbus.plugin.pinned_code import pin_code

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client
    from sotbus.wire.results import Job


def declare_run(parser: Parser) -> None:
    parser.describe(
        "Start a command in the background, and print its job ID and log file. When it ends, this session gets one "
        "message with its outcome and last lines, which wakes an idle agent. At a terminal that has not joined, your "
        "inbox gets it. The job outlives the session and the "
        "node. For sbatch, also over ssh to a configured cluster, the submitted job is tracked instead. If an agent's "
        "script leaves batch jobs behind, one more message sums them up.",
        "  sotbus run --expect 2h -- python train.py --lr 0.05\n"
        "  sotbus run -- ssh hpc 'cd exp && sbatch train.sh'\n"
        "  sotbus run --name sweep -- sbatch --array=1-100 sweep.sh\n"
        "  sotbus run --to plots@gpu -- sh -c 'make data && make fit'\n\n"
        "exit status: 0 started or submitted, 1 not started or not tracked, 2 usage error",
    )
    parser.usage, parser.read = "%(prog)s [OPTION ...] -- COMMAND [ARGUMENT ...]", _read_run
    _add_job_options(parser)
    parser.flag("--stdin", "pass standard input to the job even if others are reading it")
    parser.add("command", "the program and its arguments; no shell is used", nargs="*", metavar="COMMAND")


def _add_job_options(parser: Parser) -> None:
    parser.add("--name", "the job's name in its notice and in 'sotbus jobs'", default="")
    parser.add("--to", "send the notice to this recipient instead of to you", "handle", metavar="TARGET", default="")
    about = "also send one notice if the job has not ended within this time from now, such as 2h"
    parser.add("--expect", about, type=arguments.whole_seconds, metavar="DURATION")
    parser.flag("--json", "print the job as one JSON object")


def _read_run(parser: Parser, words: list[str]) -> Namespace:
    """Parse ``[OPTION ...] [--] COMMAND ...``. Every word after the program's name belongs to the command."""
    options, rest = parser.split_options(words)
    if rest[:1] != ["--"] and rest and rest[0].startswith("-"):
        hint = "run 'sotbus run --help' for usage"
        raise InvalidArguments(f"sotbus run: unknown option {rest[0]!r}", EX_USAGE, hint, parser.format_usage())
    given = parser.parse([*options, *(LITERAL + word for word in (rest[1:] if rest[:1] == ["--"] else rest))])
    if not given.command:
        raise UsageError("sotbus run: missing command", hint="run 'sotbus run -- COMMAND [ARGUMENT ...]'")
    return given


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
    ids = JobIds(client)
    schedulers = ids.schedulers
    kind = next((kind for kind, scheduler in schedulers.items() if scheduler.is_submission(given.command)), None)
    watchdog.stop()  # each step below has its own timeout, or waits for the user's program
    if kind is None:
        command = command._replace(may_submit=submission.may_submit_over_ssh(command, schedulers.values()))
        _announce(client, ids, "started", control.start(client, command), given)
    else:
        pin_code()  # a submission may wait long for its controller or for a login
        show = output.err if given.json else output.answer
        job = submission.submit(client, command, kind, schedulers[kind], lambda line: show(output.shown(line)))
        _announce(client, ids, "tracking", job, given)
    return 0


def _job_environ(client: Client) -> dict[str, str]:
    """Return a job's environment, without the locale that Python itself sets in place of the C locale (PEP 538)."""
    environ = without_launcher(job_environment(client))
    original = environ_at_start(os.getpid(), client.box.proc)
    if original and environ.get("LC_CTYPE") in ("C.UTF-8", "C.utf8", "UTF-8"):
        del environ["LC_CTYPE"]
        environ |= {name: original[name] for name in original.keys() & {"LC_CTYPE"}}
    return environ


def declare_track(parser: Parser) -> None:
    parser.describe(
        "Track a job that is already running or queued. When it ends, this session gets one message, which wakes an "
        "idle agent. A tracked process has no exit status; start a command with 'sotbus run' to get one.",
        "  sotbus track slurm:4711\n"
        "  sotbus track slurm:4711@hpc      on a cluster that 'sotbus setup --cluster hpc' has added\n"
        "  sotbus track --expect 1h 7       set a new time for job 7\n"
        "  sotbus track --name download pid:1234\n\n"
        "exit status: 0 tracked, 1 unknown job or not tracked, 2 usage error",
    )
    _add_job_options(parser)
    parser.add("job", "pid:PID for a process on this machine, SCHEDULER:ID[@CLUSTER], or a job's ID", metavar="JOB")


def run_track(given: Namespace) -> int:
    client = open_caller()
    ids = JobIds(client)
    job = given.job
    if given.expect and source.parse_number(job.partition(":")[2]) is not None:
        box, job = ids.locate(job)
        if box:
            return run_on(ids, box, ["track", f"--expect={given.expect}"], [job], as_json=given.json)
    request = submission.track_request(client, job, given.name, given.to, given.expect or 0)
    _announce(client, ids, "tracking", make_node_client(client).call(request), given)
    return 0


def _announce(client: Client, ids: JobIds, verb: str, job: Job, given: Namespace) -> None:
    """Print a new job's ID and log, and say who will be told of its end."""
    to = given.to or job.to
    if given.json:
        output.answer(json.dumps(job))
    else:
        tracked = "" if job.source == JobKind.RUN else f" ({job.source})"
        output.answer(f"{verb} job {ids.format(job.id)}: {job.name}{tracked}")
        if job.log and caller.called_as:
            output.answer(f"log: sotbus jobs log {ids.format(job.id)}")
        elif job.log:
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
