"""``sotbus setup``: show the plan, ask once, and apply it (docs/setup.md)."""

from __future__ import annotations

from argparse import Namespace
from contextlib import suppress
from functools import partial

from sotbus.cli import output
from sotbus.cli.context import this_box
from sotbus.cli.doctor import place_here
from sotbus.cli.init import initialise
from sotbus.cli.watchdog import watchdog
from sotbus.comm.folder import remove_quietly
from sotbus.comm.session.autostart import stop_marker, uses_host_node
from sotbus.config.documents import ManualEditError
from sotbus.doctor.check import FAULT, OK, NotChecked
from sotbus.doctor.checks.agents import after_upgrade
from sotbus.doctor.prove import round_trip
from sotbus.errors import EX_FAILED, SotbusError, UsageError
from sotbus.link import guest_steps, pool, pool_steps
from sotbus.machine import system
from sotbus.setup import (
    agent_steps,
    cluster_steps,
    kept_host_name,
    legacy,
    libraries,
    mcp_steps,
    node_steps,
    trial_steps,
)
from sotbus.setup.control import NodeControl
from sotbus.setup.notifier import running_notifiers
from sotbus.setup.plan import SetupPlan
from sotbus.setup.record import SetupRecord

AGAIN = "fix that and run this command again; finished steps are kept"

OTHER_PORT = (
    "change 'listen' in the config, and the address on the boxes that dial this one; "
    "each user of a box needs another port, and 'ss -ltn' lists those in use"
)


def run_setup(given: Namespace) -> int:
    choices = (given.permissions, given.mcp, given.systemd, given.state, given.pool, given.cluster, given.no_cluster)
    if given.remove and any(choice is not None for choice in choices):
        raise UsageError("sotbus setup: --remove can only be combined with --yes")
    if given.pool and not system.SHARES_FOLDERS:
        raise UsageError("sotbus setup: --pool needs Linux hosts", hint="run it on the cluster, and link this machine")
    if given.enrol:
        watchdog.stop()
        pool.enrol_on_demand(this_box())
        return 0
    node, plan = NodeControl(this_box()), SetupPlan()
    record = node.record
    node.client.folder.check_owner()
    watchdog.stop()  # the agents' programs and the user may take long
    is_guest = uses_host_node(node.client)
    if given.remove:
        if not is_guest:
            pool_steps.remove(plan, node)
            node_steps.remove(plan, node)
            trial_steps.remove(plan, node)
            kept_host_name.remove(plan)
        agent_steps.remove(plan, record)
        mcp_steps.forget(plan)
        if not is_guest:
            libraries.remove(plan)
    else:
        clusters = cluster_steps.choose(node.config, given.cluster or (), given.no_cluster or ())
        pool_steps.recall_choices(node)
        record.permissions = record.permissions if given.permissions is None else given.permissions
        record.systemd = record.systemd if given.systemd is None else given.systemd
        if not (libraries.install(plan) or is_guest):
            libraries.remove(plan)
        kept_host_name.install(plan)
        agents = agent_steps.find_agents(plan)
        what = f"create the config file, the comm folder {node.client.folder.root} and ~/.local/bin/sotd, if missing"
        joins_pool = not is_guest and pool_steps.is_guest(node, given.pool)
        if clusters is not None and (is_guest or joins_pool):
            where = "the container's host" if is_guest else "the first host of the login pool"
            raise UsageError("sotbus setup: the clusters cannot be changed here", hint=f"run this command on {where}")
        needs_link = not (is_guest or joins_pool) and system.SHARES_FOLDERS
        hub = guest_steps.find_hub(node, starts_pool=bool(given.pool)) if needs_link else ""
        if is_guest:
            plan.notes.append("This container uses its host's node, so only its agents were set up.")
        elif not joins_pool:
            plan.add("init", what, partial(_init, may_claim=not hub))
        if has_node := not is_guest and trial_steps.install(plan, node):
            pool_steps.install(plan, node, [agent.name for agent in agents], given.state, given.pool, clusters)
        if clusters is not None and has_node:
            cluster_steps.install(plan, node, clusters, given.cluster or ())
        elif clusters is not None:
            plan.notes.append("The clusters were not changed, because only a node follows jobs.")
        if joins_pool:  # only now does its config name the hub
            plan.add("init", what, _init)
        mcp_steps.choose(plan, agents, wanted=given.mcp)
        agent_steps.install(plan, record, agents)
        if has_node:
            legacy.remember_old_servers(record)
            if hub:  # after the steps that save this process's copy of the record
                guest_steps.install(plan, node, hub, partial(_line, "link"), group="test")
            what = "send a message and a reply through the node, between two temporary sessions"
            test = partial(_test_node, plan, node)
            plan.add("test", what, test, group="test")  # a failure in a group shows the notes
    if not plan.steps:
        output.out("Nothing to remove." if given.remove else "No agent was found, and this container needs no node.")
        return 0
    _show(plan)
    has_rules = not given.remove and record.permissions and any(agent.rules() for agent in agents)
    if not given.yes and not _confirm(record, has_rules=has_rules):
        output.out("Nothing was changed.")
        return EX_FAILED
    failed = apply(plan)
    if not failed and given.remove:
        remove_quietly(record.path)
        remove_quietly(stop_marker(record.path))
    if not failed:
        output.out("\nRemoved." if given.remove else "\nDone. Check it at any time with 'sotbus doctor'.")
    for note in dict.fromkeys(plan.notes):
        output.out(f"- {output.shown(note)}")
    if failed:
        raise SotbusError(f"setup failed for {', '.join(failed)}", hint=AGAIN)
    if not given.remove and has_node and running_notifiers(node) == []:
        output.out("\nNothing from this box reaches your phone until you run 'sotbus notify --add'.")
    return 0


def apply(plan: SetupPlan) -> list[str]:
    """Run the steps of a setup plan, print each result, and return the topics of the steps that failed.

    If a step fails, the remaining steps of its group are skipped. The exception is a ManualEditError, which asks the
    user to edit a file by hand: the group then continues, so that one run shows all such edits.

    *Errors*: if a step that belongs to no group fails, the whole plan stops and an error is raised.
    """
    failed: list[str] = []
    skipped: set[str] = set()
    for step in plan.steps:
        if step.group in skipped:
            continue
        try:
            _line(step.topic, step.apply())
        except ManualEditError as error:
            failed.append(step.topic)
            output.err(f"{step.topic:<8} FAILED: {output.shown(str(error))}. Make this change by hand:")
            for line in error.instructions:
                output.err(f"    {output.shown(line)}" if line else "")
            if not step.group:
                raise SotbusError(f"setup stopped at the step '{step.topic}'", hint=AGAIN) from error
        except (SotbusError, OSError) as error:
            if not step.group:
                if isinstance(error, SotbusError):
                    error.hint = error.hint or AGAIN
                raise
            failed.append(step.topic)
            skipped.add(step.group)
            why = f"{error} ({error.hint})" if isinstance(error, SotbusError) and error.hint else str(error)
            output.err(f"{step.topic:<8} FAILED: {output.shown(why)}")
    return list(dict.fromkeys(failed))


def _init(*, may_claim: bool = True) -> str:
    if initialise(may_claim=may_claim):
        raise SotbusError("setup stopped, because 'sotbus init' failed", hint="run 'sotbus doctor'")
    return "done"


def _test_node(plan: SetupPlan, node: NodeControl) -> str:
    """Send a test message, check that the node listens, and add a note for each running agent that needs the user."""
    check = round_trip.run(place := place_here())
    if check.status == FAULT:
        raise SotbusError(check.text, hint=check.remedy)
    with suppress(NotChecked):
        plan.notes += [f"Warning: {text}; {remedy}." for text, remedy in after_upgrade(place)]
    if failure := node.listen_failure():
        raise SotbusError(f"no other box can reach this node: {failure}", hint=OTHER_PORT)
    return check.text if check.status == OK else f"skipped: {check.text}"


def _show(plan: SetupPlan) -> None:
    output.out("Plan:")
    for step in plan.steps:
        _line(f"  {step.topic:<8}", step.description)
        for detail in step.details:
            _line(" " * 12, detail)
    output.out("")
    output.flush()


def _line(topic: str, text: str) -> None:
    output.out(f"{topic:<8} {output.shown(text)}")
    output.flush()


def _confirm(record: SetupRecord, *, has_rules: bool) -> bool:
    """Ask the user whether to apply the setup plan, and return True if so.

    If ``has_rules`` is true, the user may also accept the plan without the agents' permission rules. That choice is
    stored in ``record``.

    *Errors*: UsageError if standard input is not a terminal.
    """
    choices = "[y]es, yes but [w]ithout the permission rules, [N]o:" if has_rules else "[y/N]"
    answer = output.prompt(f"Continue? {choices} ", "setup")
    if has_rules and answer in ("w", "without"):
        record.permissions = False
        return True
    return answer in ("y", "yes")
