"""Checks that each live agent can be woken and can read its mail."""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, some, warning
from sotbus.client.session.autostart import refusal
from sotbus.client.session.budget import PAUSE_REASONS
from sotbus.client.session.client import Client
from sotbus.client.session.record import Record, Records
from sotbus.client.session.status import FAILURES, ObstacleKind
from sotbus.client.session.unprompted import unprompted
from sotbus.client.state_folder import FOLDERS, find_state_folder
from sotbus.core.wake.watchers import RETURN_S
from sotbus.errors import MountHung, NeedsNode, SotbusError
from sotbus.folder.registry.entry import Entry
from sotbus.folder.settings import Settings
from sotbus.machine import system
from sotbus.machine.installation import install_hint
from sotbus.machine.processes import environ_at_start, pid_namespace
from sotbus.plugin.harnesses import harness_named, sessions_in_all_profiles, shell_limits_in_all_profiles
from sotbus.wire.activity import Activity

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from sotbus.admin.doctor.place import Place
    from sotbus.plugin.installer import Installer
    from sotbus.wire.results import WakeCheck

RESTART = "run 'sotbus node restart'"

ASK_AGAIN_S = 0.5

Problem = tuple[str, str]
"""A problem's description and its remedy."""


def state_folder(place: Place) -> Check:
    """Check that the node's state folder contains a usable database and the mail folders.

    Those folders hold the mail that is addressed to a session ID or to a service, as opposed to a handle.
    """
    settings = Settings(node_state=place.config.node_state)
    state, is_announced = find_state_folder(
        Client(place.folder, place.box, place.environ, settings, notify=lambda _: None)
    )
    store = f"{state}/node.db"
    if not is_announced and not os.path.exists(store):
        return ok("no node has run here yet")
    for path in (state, *(f"{state}/mail/{leaf}" for leaf in FOLDERS.values() if is_announced)):
        if not os.path.isdir(path) or not os.access(path, os.R_OK | os.W_OK | os.X_OK):
            return fault(f"{path} is missing or inaccessible", f"restore it if you can, then {RESTART}")
    if not os.path.exists(store):
        return fault(f"{store} is missing; the next node rebuilds it from the session records", RESTART)
    from sotbus.node.preflight import check_store

    check_store(store)
    return ok(state)


def agents(place: Place) -> Check:
    """Check that each interactive agent has joined, is known to the node, can be woken, and can read its mail."""
    if place.node.problem:
        raise NotChecked("the node gives no valid response (see node)")
    records = [record for record in Records(place.folder, place.box).live() if record.harness]
    hooked = [record for record in records if record.turn.activity and record.interactive]
    is_node_running = place.node.status is not None
    if hooked and not is_node_running:
        return _report_missing_node(place, hooked)
    wake_checks: dict[str, WakeCheck] = {}
    if is_node_running and place.node.serves(place.folder.root):
        wake_checks = _ask_node(place)
    sessions = list(wake_checks.values())

    faults: list[Problem] = []
    for record in hooked:
        faults += _record_problems(place, record, wake_checks)
    for session in sessions:
        faults += _wake_problems(place, session)
    faults += _not_joined(place, recorded={record.process.pid for record in records})
    installed = [installer for installer in place.installers.values() if installer.is_installed()]
    for installer in installed:
        faults += _tool_problems(place, installer)

    notes = _first_prompt_notes(place)
    warnings = _find_warnings(place, sessions, installed)
    if faults or warnings:
        return _report_problems(faults=faults, warnings=warnings, sessions=sessions, notes=notes)
    return _report_healthy(place, sessions, installed, notes)


def _report_missing_node(place: Place, hooked: list[Record]) -> Check:
    """Report that no node wakes these agents. That is a fault, unless this system may not run a node."""
    names = some([_name(record.handle, record.instance) for record in hooked])
    if not system.may_run_node():
        return ok(f"{names} must poll: without the experimental node, nothing wakes an idle agent on macOS")
    remedy = "run 'sotbus setup' or 'sotbus node restart'"
    if autostart_refusal := refusal(place.client):
        _, remedy = autostart_refusal
    return fault(f"no node is running, so nothing wakes {names}", remedy)


def _first_prompt_notes(place: Place) -> list[str]:
    """Return a sentence for each running agent that will join only after its first prompt."""
    return [
        f"{terminal.title} in {terminal.root} (pid {terminal.pid}) needs a first prompt before it joins"
        for terminal in unprompted(place.client)
    ]


def _find_warnings(place: Place, sessions: list[WakeCheck], installed: list[Installer]) -> list[Problem]:
    """Return the problems that are not faults: paused or stalled sessions, and omitted MCP servers."""
    warnings = [_describe_pause(session) for session in sessions if session.paused]
    for session in sessions:
        warnings += _other_obstacles(session)
    for installer in installed:
        warnings += _needs_omitted_server(place, installer)
    return warnings


def _report_problems(
    *, faults: list[Problem], warnings: list[Problem], sessions: list[WakeCheck], notes: list[str]
) -> Check:
    """Combine all problems into one result, which is a fault if any of them is, and otherwise a warning.

    Its text also names the blocked and suspended sessions, and ends with ``notes``.
    """
    problems = faults + warnings
    texts = [text for text, _ in problems]
    stopped = [
        session
        for session in sessions
        if session.status and session.status.obstacle in (ObstacleKind.BLOCKED, ObstacleKind.SUSPENDED)
    ]
    texts += [_summary(session) for session in stopped]
    texts += notes
    distinct_remedies = dict.fromkeys(remedy for _, remedy in problems)
    report = fault if faults else warning
    return report("; ".join(texts), "; ".join(distinct_remedies))


def _report_healthy(place: Place, sessions: list[WakeCheck], installed: list[Installer], notes: list[str]) -> Check:
    """Return a passing result that gives the sessions' states, ``notes``, and the agents that must use MCP tools."""
    texts: list[str] = []
    if sessions:
        summaries = [_summary(session) for session in sessions]
        texts.append(some(summaries))
    texts += notes
    if not texts:
        texts.append("no agent with hooks is running")
    for installer in installed:
        if limits := _limits(place, installer):
            texts.append(limits)
    return ok("; ".join(texts))


def after_upgrade(place: Place) -> list[Problem]:
    """Return a problem for each idle agent that a node which has just started cannot wake.

    This waits for the agents' watchers to reach that node, for at most ``RETURN_S``. *Errors*: NotChecked, SotbusError.
    """
    deadline = time.monotonic() + RETURN_S + ASK_AGAIN_S
    while True:
        problems, is_settled = _check_new_node(place)
        if is_settled or time.monotonic() >= deadline:
            return problems
        time.sleep(ASK_AGAIN_S)


def _check_new_node(place: Place) -> tuple[list[Problem], bool]:
    """Return the problems so far, and whether all is well. A new node is slow until it has read all unread mail."""
    try:
        rows = _ask_node(place).values()
    except SotbusError as error:
        if error.code != MountHung.code:
            raise
        return [("the node was too busy to check the running agents", "run 'sotbus doctor' later")], False
    problems = [problem for row in rows for problem in _wake_problems(place, row)]
    return problems, not problems and all(row.waker or row.busy or row.unwakeable for row in rows)


def _limits(place: Place, installer: Installer) -> str:
    """Return a sentence that says which of the agent's settings prevent it from running ``sotbus`` in a shell.

    Such an agent must use the MCP tools instead. Return ``""`` if it has no such settings.
    """
    limits = shell_limits_in_all_profiles(harness_named(installer.name), place.environ)
    return f"{installer.title} must use the MCP tools for mail, because {limits}" if limits else ""


def _needs_omitted_server(place: Place, installer: Installer) -> Iterator[Problem]:
    if installer.is_shell_only and (limits := _limits(place, installer)):
        remedy = f"run 'sotbus setup --mcp', then restart {installer.title}"
        yield f"{limits}, but 'sotbus setup --no-mcp' has left them out", remedy


def _tool_problems(place: Place, installer: Installer) -> Iterator[Problem]:
    if installer.is_shell_only:
        return
    if installer.mcp_command:
        if failure := harness_named(installer.name).tools_failure(place.environ):
            yield str(failure), failure.hint
    elif limits := _limits(place, installer):
        yield f"{limits}, but the extra 'mcp' is not installed", f"{install_hint('mcp')} && sotbus setup"


def _ask_node(place: Place) -> dict[str, WakeCheck]:
    """Ask the node whether it could wake each live agent; key the results by ID. *Errors*: NotChecked, SotbusError."""
    from sotbus.wire.operations import WakesRequest

    try:
        return {row.id: row for row in place.node_client.call(WakesRequest()).sessions}
    except NeedsNode as error:
        raise NotChecked("the node stopped during the checks") from error


def _record_problems(place: Place, record: Record, rows: Mapping[str, object]) -> Iterator[Problem]:
    name, entry = _name(record.handle, record.instance), Entry.find_or_empty(place.agents, record.handle)
    if record.instance not in rows and record.process.pidns not in ("", pid_namespace(os.getpid(), place.box.proc)):
        yield (
            f"{name} runs in a container that has not reached the node, so it has no address and nothing wakes it",
            "run 'sotbus doctor' in that container, and see docs/containers.md",
        )
    elif record.instance not in rows:
        yield (
            f"the node does not know {name}",
            f"see {place.folder.state}/hooks.log, then run 'sotbus join' in that session",
        )
    elif not entry.has_slot and entry.is_closed_to(record.row) and entry.instance != record.instance:
        yield f"{record.instance} has lost {name} to {entry.describe_row()}", "run 'sotbus join' in that session"
    elif entry.instance not in ("", record.instance) and entry.own_pid != record.process.pid:
        yield f"{record.instance} has lost {name} to another session", "run 'sotbus join' in that session"


def _describe_pause(row: WakeCheck) -> Problem:
    text = f"{_name(row.handle, row.id)} is {PAUSE_REASONS.get(row.paused, 'paused')}"
    assert row.status is not None  # a pause is an obstacle
    return text, row.status.remedy


def _other_obstacles(row: WakeCheck) -> Iterator[Problem]:
    if row.status is not None and row.status.obstacle in (*FAILURES, ObstacleKind.UNREAD, ObstacleKind.SILENT):
        yield f"{_name(row.handle, row.id)} {row.status.text}", f"{_name(row.handle, row.id)}: {row.status.remedy}"


def _wake_problems(place: Place, row: WakeCheck) -> Iterator[Problem]:
    """Yield the reason why nothing wakes an agent, unless it is of a kind that always has to poll."""
    name = _name(row.handle, row.id)
    if row.problem:
        yield f"{name}: {row.problem}", row.hint or "run 'sotbus node' for details"
    elif row.unwakeable and row.harness in place.installers and harness_named(row.harness).has_watcher:
        yield f"nothing wakes {name} ({row.harness}, pid {row.pid}): {row.unwakeable}", row.hint


def _not_joined(place: Place, recorded: set[int]) -> Iterator[Problem]:
    """Yield a problem for each running agent that has sotbus's hooks installed but has not joined the bus.

    :param recorded: the pids of the sessions that are known to have joined.
    """
    listed = [entry.own_pid for _, entry in Entry.items(place.agents)]
    for name, installer in place.installers.items():
        for session in sessions_in_all_profiles(harness_named(name), place.environ) if installer.is_installed() else ():
            environ = environ_at_start(session.pid, place.box.proc)
            if session.pid in recorded or session.pid in listed or environ.get("SOT_COMM_HOOKS") == "off":
                continue
            if environ.get("SOT_COMM_HOME", place.folder.root) == place.folder.root:
                yield f"{name} (pid {session.pid}) has not joined", "restart that session, so that it loads the hooks"


def _summary(row: WakeCheck) -> str:
    if row.status is not None and row.status.obstacle in (ObstacleKind.BLOCKED, ObstacleKind.SUSPENDED):
        state = row.status.text
    elif row.busy:
        state = "is suspended" if row.busy == Activity.SUSPENDED else "is busy"
    elif row.unwakeable:
        state = f"must poll, because {row.unwakeable}"
    else:
        state = f"would be woken by {row.waker}" if row.waker else "has no watcher yet"
    return f"{_name(row.handle, row.id)} {state}"


def _name(handle: str, instance: str) -> str:
    return f"@{handle}" if handle else instance
