"""The environment of a process that a session starts, but that must not act as that session: a job or a spawned agent.

A job also carries a marker, ``$SOTBUS_JOB``, which it passes on to its own children, on any box. The marker has three
effects:

- The job's ancestors end where the marker does (:func:`sotbus.machine.processes.ancestry`). Neither a command nor the
  node mistakes the job for the session above it, even if that session has adopted the job's orphaned processes.
- The job neither reads nor writes the self file that a box's sessions share.
- The job cannot use the handles that the marker lists (:meth:`sotbus.client.session.session.Session.is_barred_from`).
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.client.session.mail import SERVICE_VARIABLE
from sotbus.client.session.record import load_own_record
from sotbus.client.session.session import SHARED_PID
from sotbus.errors import NotJoined
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.harnesses import HarnessTable
from sotbus.machine.processes import JOB_VARIABLE

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.client.session.client import Client

IDENTITY_VARIABLES = (
    *("SOT_COMM_SELF_FILE", "SOT_WORKSPACE_ID", "SOT_COMM_NAME", "SOT_COMM_EXPERTISE"),
    *(SERVICE_VARIABLE, SHARED_PID),
)
"""The variables that identify a session, besides those of the agent programs."""


def list_agent_variables(harnesses: HarnessTable) -> set[str]:
    """Return the names of the variables that agent programs set for their commands."""
    names = set()
    for kind in harnesses.known():
        names |= {kind.variable, kind.subagent_variable, *kind.variables, *kind.identity_variables}
    return names


def without_identity(harnesses: HarnessTable, environ: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of an environment without the variables that identify a session, conversation or subagent."""
    identity = {*IDENTITY_VARIABLES, *list_agent_variables(harnesses)}
    return {name: value for name, value in environ.items() if name not in identity}


def job_environment(client: Client) -> dict[str, str]:
    """Return the environment for a job that the calling session starts.

    It is the caller's environment without its identity, plus the job's marker: a random word, followed by the caller's
    handles, separated by colons. If the caller is itself a job, the handles in its own marker are included.

    *Errors*: FolderError, OSError.
    """
    handles = {client.environ.get("SOT_COMM_NAME", ""), *client.session.barred}
    try:
        handles.add(client.identity(check=False).handle)
    except NotJoined:
        pass
    handles.update(load_own_record(client).handles.values())
    marker = ":".join((os.urandom(6).hex(), *sorted(filter(is_handle, handles))))
    return without_identity(client.box.harnesses, client.environ) | {JOB_VARIABLE: marker}
