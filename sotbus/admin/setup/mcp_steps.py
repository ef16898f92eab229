"""The steps of ``sotbus setup --no-mcp`` and ``--mcp``, which decide the agents that get the MCP server."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from sotbus.admin.setup.plan import SetupPlan
from sotbus.config import documents
from sotbus.plugin.harnesses import harness_named, shell_limits_in_all_profiles
from sotbus.plugin.installed import NO_MCP, plugins_folder
from sotbus.plugin.installer import Installer


def choose(plan: SetupPlan, agents: Sequence[Installer], *, wanted: bool | None = None) -> None:
    """Tell each installer whether to include the MCP server, and plan to remember the user's choice.

    :param wanted: True for ``--mcp``, False for ``--no-mcp``, or None to keep the earlier choice.
    """
    if wanted is None:
        wanted = not _was_declined()
    if wanted:
        forget(plan)
        for agent in agents:
            if agent.is_shell_only:
                agent.choose_mcp(wanted=True)
        return
    details = [_leave_out(agent) for agent in agents]
    what = "leave out the MCP server where an agent can use the shell, until 'sotbus setup --mcp'"
    plan.add("mcp", what, partial(_remember, is_declined=True), details)


def forget(plan: SetupPlan) -> None:
    """Plan to forget an earlier ``--no-mcp``."""
    if _was_declined():
        plan.add("mcp", "forget the choice --no-mcp", partial(_remember, is_declined=False))


def note_installed(installer: Installer) -> None:
    """Record whether an agent now lacks the server, for its hooks and for ``doctor``. *Errors*: OSError."""
    _mark(installer.folder, is_set=installer.is_shell_only)


def _leave_out(agent: Installer) -> str:
    """Leave out the server unless the agent needs it. Return the plan's line about that."""
    reason = agent.MCP_REASON or shell_limits_in_all_profiles(harness_named(agent.name), agent.environ)
    if not reason:
        agent.choose_mcp(wanted=False)
        return f"{agent.title} uses the shell"
    if agent.is_shell_only:
        agent.choose_mcp(wanted=True)
    return f"{agent.title} keeps the server, because {reason}"


def _was_declined() -> bool:
    return os.path.exists(f"{plugins_folder(os.environ)}/{NO_MCP}")


def _remember(*, is_declined: bool) -> str:
    _mark(plugins_folder(os.environ), is_set=is_declined)
    return "choice saved" if is_declined else "choice forgotten"


def _mark(folder: str, *, is_set: bool) -> None:
    path = Path(folder, NO_MCP)
    if is_set == path.exists():
        return
    if is_set:
        documents.write(str(path), "")
    else:
        path.unlink()
