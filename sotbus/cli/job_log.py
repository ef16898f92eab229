"""``sotbus jobs log``: print or follow a job's output (docs/jobs.md)."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING

from sotbus.bus.feed.scope import is_agent
from sotbus.bus.jobs.log import JobLog, read_pipe, run_ssh
from sotbus.bus.jobs.log_text import LogText
from sotbus.cli import caller, output
from sotbus.cli.watchdog import watchdog
from sotbus.client.session.register import own_handle
from sotbus.wire.operations import JobLogRequest

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Generator

    from sotbus.cli.job_ids import JobIds
    from sotbus.client.session.client import Client


def print_log(client: Client, ids: JobIds, given: Namespace) -> int:
    """Print the log of the one job in ``given.ids``, and return the exit status."""
    watchdog.pause()  # a scheduler may be slow to answer
    box, job = ids.locate(given.ids[0])
    if box:
        return _print_from_box(ids.build_ssh_line(box, ["jobs", "log", *_options(given), "--", job]))
    request = JobLogRequest(ids.find_number(job), given.task)
    if is_agent(client):
        request = replace(request, is_agent=True, handle=own_handle(client))
    log = JobLog(client, request, follows=given.follow)
    if log.found.cluster:
        watchdog.stop()  # ssh may prompt
    watchdog.progress()
    _print(log.read())
    if log.found.job.detail:  # such as the file that has its errors
        output.err(output.shown(f"note: {log.found.job.detail}"))
    return 0


def _options(given: Namespace) -> list[str]:
    options = []
    if given.follow:
        options.append("--follow")
    if given.task:
        options.append(f"--task={given.task}")
    return options


def _print_from_box(ssh_line: list[str]) -> int:
    watchdog.stop()  # ssh may prompt
    with run_ssh(ssh_line) as ssh:
        assert ssh.stdout is not None
        _print(read_pipe(ssh.stdout))
    return ssh.returncode


def _print(parts: Generator[bytes]) -> None:
    """Print a log as text for a terminal, and otherwise as its bytes. *Errors*: OSError."""
    text = LogText() if caller.sees_output() else None
    with closing(parts):
        for data in parts:
            if not data:
                output.check_reader()
            output.out_lines(text.convert(data).encode() if text else data)
            output.flush()
    if text:
        output.out_lines(text.finish().encode())
