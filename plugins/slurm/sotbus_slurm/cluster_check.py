"""The check of a cluster that ``sotbus setup --cluster`` makes: the node's own queries, and what a login leaves."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress

from sotbus.api import DialError, SotbusError
from sotbus_slurm.programs import MissingProgramError, SlurmHost, SlurmPrograms

UNUSED_JOB = 2**26 - 1
"""A job ID above the default ``MaxJobId``, so that the database has nothing to send."""

WITHOUT_ACCOUNTING = (
    "the result of a job is lost if this machine sleeps or is offline from the job's end until Slurm forgets it, "
    "by default five minutes later"
)

LEAKS_AGENTS = (
    "starts an ssh-agent that stays running, and the node logs in once a minute while it follows a job. In your "
    "shell's startup file there, such as ~/.bashrc, start it only in interactive shells: "
    """case $- in *i*) eval "$(ssh-agent)" ;; esac"""
)

Login = Callable[[], AbstractContextManager[SlurmHost]]


def check_cluster(destination: str, login: Login, timeout_s: float) -> list[str]:
    """Ask a cluster's controller and its accounting, and return the warnings. *Errors*: SotbusError, with a hint.

    :param timeout_s: the timeout for each program.
    """
    try:
        with login() as host:
            programs = SlurmPrograms(host)
            _check_controller(destination, programs, timeout_s)
            warnings = _check_accounting(destination, programs, timeout_s)
            agent = _find_agent(host, timeout_s)
    except SotbusError as error:
        error.hint = error.hint or f"check the name and the network with 'ssh {destination}', and try again"
        raise
    if agent and _leaves_agent(login, agent, timeout_s):
        warnings.append(f"each login to {destination} {LEAKS_AGENTS}")
    return warnings


def _find_agent(host: SlurmHost, timeout_s: float) -> str:
    """Return the pid of the ssh-agent that a login uses on its host, or ``""``. A forwarded agent has none."""
    with suppress(SotbusError, subprocess.TimeoutExpired):
        pid = host.run("sh", ["-c", 'echo "$SSH_AGENT_PID"'], timeout_s).stdout.strip()
        if pid.isdigit():
            return pid.decode()
    return ""


def _leaves_agent(login: Login, agent: str, timeout_s: float) -> bool:
    """Check whether a second login gets a new agent while ``agent`` still runs. A profile may reuse it, or stop it."""
    with suppress(SotbusError, subprocess.TimeoutExpired), login() as host:
        is_new = _find_agent(host, timeout_s) not in ("", agent)
        return is_new and host.run("sh", ["-c", f"kill -0 {agent}"], timeout_s).returncode == 0
    return False


def _check_controller(destination: str, programs: SlurmPrograms, timeout_s: float) -> None:
    try:
        programs.queue((), timeout_s, all_mine=True)
    except (DialError, MissingProgramError):  # these name the cluster
        raise
    except SotbusError as error:
        error.args = (f"on {destination}, {error}",)
        error.hint = error.hint or "check Slurm there with 'scontrol ping', and try again"
        raise


def _check_accounting(destination: str, programs: SlurmPrograms, timeout_s: float) -> list[str]:
    try:
        if programs.accounting([UNUSED_JOB], timeout_s) is None:
            return [f"{destination} has no Slurm accounting, so {WITHOUT_ACCOUNTING}"]
    except SotbusError as error:
        return [f"on {destination}, {error}. Until that is fixed, {WITHOUT_ACCOUNTING}"]
    return []
