"""The check of a cluster that ``sotbus setup --cluster`` makes: the node's own queries, in one login."""

from __future__ import annotations

from contextlib import AbstractContextManager

from sotbus.api import DialError, SotbusError
from sotbus_slurm.programs import MissingProgramError, SlurmHost, SlurmPrograms

UNUSED_JOB = 2**26 - 1
"""A job ID above the default ``MaxJobId``, so that the database has nothing to send."""

WITHOUT_ACCOUNTING = (
    "the result of a job is lost if this machine sleeps or is offline from the job's end until Slurm forgets it, "
    "by default five minutes later"
)


def check_cluster(destination: str, login: AbstractContextManager[SlurmHost], timeout_s: float) -> list[str]:
    """Ask a cluster's controller and its accounting, and return the warnings. *Errors*: SotbusError, with a hint.

    :param timeout_s: the timeout for each program.
    """
    try:
        with login as host:
            programs = SlurmPrograms(host)
            _check_controller(destination, programs, timeout_s)
            return _check_accounting(destination, programs, timeout_s)
    except SotbusError as error:
        error.hint = error.hint or f"check the name and the network with 'ssh {destination}', and try again"
        raise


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
