"""A simulated Claude Code session that starts jobs. Unlike a terminal, an agent also hears of the jobs they submit."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from support.agents import U
from support.slurm_cluster import Machine, wait_for
from support.slurm_session import CONFIG, SlurmSession, open_shell

BECOME_AGENT = f"ln -s /bin/bash claude; export CLAUDE_CODE_SESSION_ID={U}; exec ./claude"


class SlurmAgent(SlurmSession):
    """A session whose shell is the process of a harness."""

    def write(self, name: str, text: str) -> None:
        """Create an executable file in the home folder."""
        self.run(f"printf %s {shlex.quote(text)} > {name} && chmod +x {name}")

    def start(self, line: str) -> int:
        """Run ``sotbus run`` with the rest of a command line, and return the job's number."""
        return int(json.loads(self.run(f"sotbus run --json {line}").stdout)["id"])

    def notices(self, job: int) -> list[dict[str, Any]]:
        """Return the fields of each notice about a job that has been read, with its ``text``."""
        found = (line["sotbus"]["notice"] | {"text": line["msg"]} for line in self._mail)
        return [notice for notice in found if notice.get("job") == job]

    def notice(self, job: int, kind: str = "job") -> dict[str, Any]:
        """Wait for a notice about a job."""
        while not (found := [notice for notice in self.notices(job) if notice["kind"] == kind]):
            self.wait_for_notices(len(self._mail) + 1)
        return found[0]

    def all_notices(self, *jobs: int) -> list[list[dict[str, Any]]]:
        """Wait until no further notice about these jobs can come, and return those of each."""
        for job in jobs:
            self.notice(job)
        wait_for(lambda: self._awaiting_summary().isdisjoint(jobs), "the summaries", 150)
        self.notice(self.start("-- true"))  # notices are filed in order, so this one comes after the others
        return list(map(self.notices, jobs))

    def _awaiting_summary(self) -> set[int]:
        listed = map(json.loads, self.sotbus("jobs", "--json").stdout.splitlines())
        return {job["id"] for job in listed if job.get("summary_follows")}


@contextmanager
def slurm_agent(machine: Machine, config: str = CONFIG) -> Iterator[SlurmAgent]:
    """Start a node and an agent on a machine. ``config`` is the node's config file."""
    with open_shell(machine) as shell:
        print(BECOME_AGENT, file=shell.stdin, flush=True)
        try:
            yield SlurmAgent(machine, shell, config)
        finally:
            shell.kill()  # it may be busy
