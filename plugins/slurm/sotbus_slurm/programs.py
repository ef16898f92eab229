"""Finding and running Slurm's client programs."""

from __future__ import annotations

import os
import re
import secrets
import shutil
import subprocess
from collections.abc import Callable, Collection, Mapping
from typing import Protocol

from sotbus.api import SotbusError
from sotbus_slurm.ids import SlurmId, format_tasks
from sotbus_slurm.records import ACCOUNTING_FIELDS, QUEUE_FIELDS, SlurmRecord, parse_accounting, parse_queue
from sotbus_slurm.settings import SlurmSettings

SYSTEM_FOLDER = "/usr/bin"

SIGNS_OF_A_CLUSTER = (
    "/etc/slurm/slurm.conf",
    "/etc/slurm-llnl/slurm.conf",
    "/run/slurm/conf",
    "/run/munge/munge.socket.2",  # all that a login node has if it finds its config through DNS
)
"""A distribution's package may be installed on a machine that is in no cluster. Then none of these exists."""

IGNORED_VARIABLES = ("SQUEUE_", "SACCT_", "SCANCEL_", "SLURM_CLUSTERS", "SLURM_JSON", "SLURM_YAML")
"""Prefixes of the variables that would filter the jobs, change the format or make ``scancel`` ask."""

FIXED_VARIABLES = {
    "SLURM_TIME_FORMAT": "%s",
    "SLURM_BITSTR_LEN": "0",  # do not shorten lists of array tasks
    "LC_ALL": "C",
}

NO_SUCH_JOB = "Invalid job id specified"
"""The error of ``squeue`` if it is asked for a single job that it lacks. A dead controller has the same exit status."""

NO_ACCOUNTING = "accounting storage is disabled"

_VERSION = re.compile(r"^slurm\S* ([0-9]+)\.([0-9]+)", re.MULTILINE)
_CLUSTER_NAME = re.compile(r"^ClusterName\s*= (\S+)", re.MULTILINE)


def detect(environ: Mapping[str, str]) -> dict[str, str] | None:
    """Return the settings that locate the user's Slurm, or None. Run nothing: without a config, Slurm queries DNS."""
    squeue = shutil.which("squeue", path=environ.get("PATH", os.defpath))
    if squeue is None:
        return None
    folder = os.path.dirname(os.path.abspath(squeue))
    found = {"programs": folder}
    if conf := environ.get("SLURM_CONF"):
        found["conf"] = os.path.abspath(conf)
    if server := environ.get("SLURM_CONF_SERVER"):
        found["conf_server"] = server
    is_packaged = os.path.realpath(folder) == SYSTEM_FOLDER
    return None if is_packaged and not (conf or server or any(map(os.path.exists, SIGNS_OF_A_CLUSTER))) else found


class SlurmHost(Protocol):
    """A host on which Slurm's programs run."""

    @property
    def uid(self) -> int:
        """The user's ID there."""

    @property
    def clock_offset_s(self) -> float:
        """Its clock minus this machine's."""

    @property
    def clock_slack_s(self) -> float:
        """How far the controller's clock may be from the estimate that the offset gives."""

    def run(self, program: str, arguments: list[str], timeout_s: float) -> subprocess.CompletedProcess[bytes]:
        """Run a program with ``FIXED_VARIABLES`` and without ``IGNORED_VARIABLES``.

        *Errors*: MissingProgramError, another SotbusError, subprocess.TimeoutExpired.
        """


class MissingProgramError(SotbusError):
    """One of Slurm's programs is not installed."""


class LocalHost:
    """This machine, as a :class:`SlurmHost`."""

    clock_offset_s = 0.0
    clock_slack_s = 3.0

    def __init__(self, settings: SlurmSettings) -> None:
        self._settings = settings
        self.uid = os.getuid()

    def run(self, program: str, arguments: list[str], timeout_s: float) -> subprocess.CompletedProcess[bytes]:
        if not (path := shutil.which(os.path.join(self._settings.programs, program))):
            hint = "run 'sotbus setup' in a shell that has Slurm, or set plugin.slurm.programs in the config"
            if self._settings.clusters and not self._settings.programs:
                hint = f"name the job's cluster, as in slurm:ID@{self._settings.clusters[0]}"
            raise MissingProgramError(f"{program} is not in {self._settings.programs or 'PATH'}", hint=hint)
        environ = {name: value for name, value in os.environ.items() if not name.startswith(IGNORED_VARIABLES)}
        located = {"SLURM_CONF": self._settings.conf, "SLURM_CONF_SERVER": self._settings.conf_server}
        if any(located.values()):
            environ = {name: value for name, value in (environ | located).items() if value or name not in located}
        try:
            return subprocess.run(
                [path, *arguments],
                env=environ | FIXED_VARIABLES,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=timeout_s,
                check=False,
            )
        except OSError as error:
            raise SotbusError(f"cannot run {path}: {error.strerror}") from error


class SlurmPrograms:
    """The programs of one cluster. Each method runs one, and raises SotbusError if it fails or takes too long.

    :param cluster: the value of ``--clusters``, which needs slurmdbd, or ``""`` for the host's own cluster.
    """

    def __init__(self, host: SlurmHost, cluster: str = "") -> None:
        self.host, self.cluster = host, cluster
        self._cluster = [f"--clusters={cluster}"] if cluster else []

    def queue(self, jobs: Collection[int], timeout_s: float, *, all_mine: bool = False) -> list[SlurmRecord]:
        """Return the controller's records of these jobs. Without any, return those of all jobs.

        :param all_mine: whether this user owns them all. If not, the controller sends squeue every job of the cluster.
        """
        delimiter = _new_delimiter()
        fields = ",".join(f"{field}:0{delimiter}" for field in QUEUE_FIELDS)
        arguments = [*self._cluster, "--noheader", "--all", "--states=all", f"--Format={fields}"]
        if jobs:
            arguments.append(_jobs_option(jobs))
        if all_mine:
            arguments.append(f"--user={self.host.uid}")
        output = self._run("squeue", arguments, timeout_s, NO_SUCH_JOB if len(jobs) == 1 else None)
        return _parsed("squeue", parse_queue, output or "", delimiter)

    def accounting(self, jobs: Collection[int], timeout_s: float) -> list[SlurmRecord] | None:
        """Return the database's records of every run of every job that had these IDs, or None without accounting."""
        delimiter = _new_delimiter()
        arguments = ["--noheader", "--parsable", f"--delimiter={delimiter}", f"--format={','.join(ACCOUNTING_FIELDS)}"]
        arguments += [*self._cluster, "--allocations", "--duplicates", _jobs_option(jobs)]
        try:
            output = self._run("sacct", arguments, timeout_s, NO_ACCOUNTING)
        except MissingProgramError:
            return None
        return None if output is None else _parsed("sacct", parse_accounting, output, delimiter)

    def cancel(self, job: SlurmId, timeout_s: float) -> None:
        name = f"{job.job}_[{format_tasks(job.tasks, with_steps=False)}]" if job.tasks else job._replace(cluster="")
        self._run("scancel", [*self._cluster, str(name)], timeout_s)

    def release(self, timeout_s: float) -> tuple[int, int] | None:
        """Return the programs' release, such as ``(22, 5)``, or None if they do not say."""
        found = _VERSION.search(self._run("squeue", ["--version"], timeout_s) or "")
        return (int(found[1]), int(found[2])) if found else None

    def own_cluster(self, timeout_s: float) -> str:
        """Return the ``ClusterName`` of the host's own cluster, or ``""`` if the controller does not say."""
        found = _CLUSTER_NAME.search(self._run("scontrol", ["show", "config"], timeout_s) or "")
        return found[1] if found else ""

    def _run(self, program: str, arguments: list[str], timeout_s: float, harmless: str | None = None) -> str | None:
        """Return a program's output, or None if it fails with an error that contains ``harmless``."""
        try:
            done = self.host.run(program, arguments, timeout_s)
        except subprocess.TimeoutExpired:
            raise SotbusError(
                f"{program} did not answer within {timeout_s:g} s", hint="check Slurm with 'scontrol ping'"
            ) from None
        complaint = done.stderr.decode(errors="replace").strip()
        # While the user database is down, squeue prints an error and no jobs, but exits with status 0.
        if done.returncode == 0 and (done.stdout or "error:" not in complaint):
            return done.stdout.decode(errors="replace")
        if harmless and harmless in complaint:
            return None
        last_line = complaint.rpartition("\n")[2][:200]
        raise SotbusError(f"{program} failed: {last_line or f'exit status {done.returncode}'}")


def _new_delimiter() -> str:
    """Return a field delimiter that no job's name or path can contain, because nobody knew it before this query."""
    return f"|{secrets.token_hex(8)}|"


def _jobs_option(jobs: Collection[int]) -> str:
    return f"--jobs={','.join(map(str, sorted(jobs)))}"


def _parsed(
    program: str, parse: Callable[[str, str], list[SlurmRecord]], output: str, delimiter: str
) -> list[SlurmRecord]:
    try:
        return parse(output, delimiter)
    except ValueError as error:
        raise SotbusError(
            f"cannot read the output of {program}: {error}",
            hint=f"if {program} is a wrapper, set plugin.slurm.programs to the folder of the real program",
        ) from error
