"""Jobs that end when a test tells them to, and the notices that they cause."""

import json
import os
import signal
from contextlib import suppress
from itertools import count
from pathlib import Path

from sotbus.machine.processes import arguments_of, stat_fields
from support.world import until

NUMBERS = count()


class GatedJob:
    """A job of ``sotbus run`` that waits, and then runs the shell command that :meth:`finish` gives it."""

    def __init__(self, session, folder, *options):
        self._gate = folder / f"gate-{next(NUMBERS)}"
        os.mkfifo(self._gate)
        self._writer = os.open(self._gate, os.O_RDWR)  # closing it ends the job, so no test can leave one behind
        script = 'exec 3<"$0"; echo $$ >"$0.pid"; read -r line <&3; exec 3<&-; eval "$line"'
        status, out, errors = session.run("run", "--json", *options, "--", "sh", "-c", script, str(self._gate))
        assert status == 0, (out, errors)
        self.started = json.loads(out)
        self.id, self.log = self.started["id"], Path(self.started["log"])
        written = Path(f"{self._gate}.pid")
        self.pid = int(until(lambda: written.exists() and written.read_text()))
        self.supervisor = int(stat_fields(self.pid)[1])

    def finish(self, command="true"):
        os.write(self._writer, f"{command}\n".encode())

    def until_supervisor_exits(self):
        until(lambda: (stat_fields(self.supervisor) or "Z")[0] == "Z")

    def close(self):
        os.close(self._writer)
        with suppress(OSError):
            if str(self._gate) in " ".join(arguments_of(self.pid)):
                os.killpg(self.pid, signal.SIGKILL)


def listed(session):
    """The node's jobs by ID."""
    status, out, errors = session.run("jobs", "--json")
    assert status == 0, errors
    return {job["id"]: job for job in map(json.loads, out.splitlines())}


def until_notice(session, job_id, *states):
    """Wait until a job's notice is in one of these states, and return the job."""
    return until(lambda: (job := listed(session)[job_id]).get("notice") in states and job)


def read_mail(session):
    """A session's new mail, as stored."""
    status, out, errors = session.run("poll", "--json")
    assert status == 0, errors
    return [json.loads(line) for line in out.splitlines()]


def only_notice(session, job_id):
    """Wait for a job's notice, check that it is the session's only new mail, and return its text and its fields."""
    until_notice(session, job_id, "unread")
    (line,) = read_mail(session)
    assert line["sotbus"]["notice"]["job"] == job_id
    return line["msg"], line["sotbus"]["notice"]
