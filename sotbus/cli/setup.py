"""``sotbus setup``: show the plan, ask once, and apply it (docs/setup.md)."""

from __future__ import annotations

import os
from argparse import SUPPRESS, BooleanOptionalAction, Namespace
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from sotbus.admin.doctor.check import CheckStatus, NotChecked
from sotbus.admin.doctor.checks.agents import after_upgrade
from sotbus.admin.doctor.checks.targets import targets
from sotbus.admin.doctor.prove import round_trip
from sotbus.admin.link import guest_steps, pool, pool_steps, unlink_steps
from sotbus.admin.setup import (
    agent_steps,
    cluster_steps,
    kept_host_name,
    libraries,
    mcp_steps,
    node_steps,
    own_callers,
    trial_steps,
)
from sotbus.admin.setup.control import NodeControl
from sotbus.admin.setup.notifier import running_notifiers
from sotbus.admin.setup.plan import SetupPlan
from sotbus.admin.setup.record import SetupRecord
from sotbus.cli import arguments, output
from sotbus.cli.context import this_box
from sotbus.cli.doctor import place_here
from sotbus.cli.init import find_scripts, initialise
from sotbus.cli.watchdog import watchdog
from sotbus.client.session.autostart import hosts_set_up, stop_marker, uses_host_node
from sotbus.config import loader
from sotbus.config.documents import ManualEditError
from sotbus.config.host_lists import to_shell_patterns
from sotbus.errors import EX_FAILED, SotbusError, UsageError
from sotbus.folder.folder import remove_quietly
from sotbus.machine import system

if TYPE_CHECKING:
    from sotbus.cli.parser import Parser
    from sotbus.plugin.installer import Installer

AGAIN = "fix that and run this command again; finished steps are kept"

CLUSTERS_ELSEWHERE = "sotbus setup: the clusters cannot be changed here"

OTHER_PORT = (
    "change 'listen' in the config, and the address on the boxes that dial this one; "
    "each user of a box needs another port, and 'ss -ltn' lists those in use"
)


class PlannedInstallation(NamedTuple):
    """The steps that set up a box, the agents that they connect, and whether the box will run its own node."""

    plan: SetupPlan
    agents: list[Installer]
    has_node: bool


def declare_setup(parser: Parser) -> None:
    parser.describe(
        "Connect your coding agents to sotbus, and keep the node running. Shows its plan and asks before it changes "
        "anything. Run it again after you upgrade or move sotbus, or install another agent.",
        "  sotbus setup\n"
        "  sotbus setup --yes --no-permissions\n"
        "  sotbus setup --cluster hpc\n"
        "  sotbus setup --pool 'login*'\n"
        "  sotbus setup --remove\n\n"
        "exit status: 0 success, 1 declined or failed, 2 usage error",
    )
    either = BooleanOptionalAction
    parser.flag("--yes", "do not ask for confirmation")
    parser.flag("--remove", "undo the setup; all mail is kept")
    parser.add(
        "--permissions", "let agents use mail without a permission prompt; later runs keep this choice", action=either
    )
    parser.add(
        "--mcp", "give the MCP tools even to agents that can use the shell; later runs keep this choice", action=either
    )
    parser.add(
        "--systemd", "run the node as a systemd user unit if possible; later runs keep this choice", action=either
    )
    parser.add(
        "--state", "store the node's state in this folder, which must be on a local disk", "directory", metavar="DIR"
    )
    about = "check the login to this ssh destination, and follow Slurm jobs there; repeatable, and later runs keep it"
    parser.add("--cluster", about, action="append", metavar="HOST")
    parser.add("--no-cluster", "remove a cluster; repeatable", action="append", metavar="HOST")
    pool = parser.add_mutually_exclusive_group()
    about = "give a node to each matching host with this home, such as 'login*' or 'ln[1-12]'; later runs keep this"
    parser.add("--pool", about, type=_host_patterns, metavar="PATTERN", group=pool)
    parser.add("--no-pool", "end the login pool", action="store_const", const="", dest="pool", group=pool)
    parser.flag("--enrol", SUPPRESS)


@arguments.checked
def _host_patterns(text: str) -> str:
    return to_shell_patterns(text)


def run_setup(given: Namespace) -> int:
    """Set up this box, undo that (``--remove``), or enrol it in its login pool. Return the exit status."""
    choices = (given.permissions, given.mcp, given.systemd, given.state, given.pool, given.cluster, given.no_cluster)
    if given.remove and any(choice is not None for choice in choices):
        raise UsageError("sotbus setup: --remove can only be combined with --yes")
    if given.pool and not system.SHARES_FOLDERS:
        raise UsageError("sotbus setup: --pool needs Linux hosts", hint="run it on the cluster, and link this machine")
    if given.enrol:
        watchdog.stop()
        pool.enrol_on_demand(this_box())
        return 0
    node = NodeControl(this_box())
    node.client.folder.check_owner()
    watchdog.stop()  # the agents' programs and the user may take long
    in_container = uses_host_node(node.client)
    if given.remove:
        return _uninstall(node, yes=given.yes, in_container=in_container)
    return _install(node, given, in_container=in_container)


def _install(node: NodeControl, given: Namespace, *, in_container: bool) -> int:
    """Plan the installation, show the plan, ask for confirmation, and apply it. Return the exit status.

    :param in_container: whether this is a container that uses its host's node.

    *Errors*: SotbusError if planning or a step fails.
    """
    plan, agents, has_node = _plan_installation(node, given, in_container=in_container)
    if not plan.steps:
        output.out("No agent was found, and this container needs no node.")
        return 0
    _show(plan)
    has_rules = node.record.permissions and any(agent.rules() for agent in agents)
    if not given.yes and not _confirm(node.record, has_rules=has_rules):
        output.out("Nothing was changed.")
        return EX_FAILED
    failed = apply(plan)
    _report_outcome(plan, failed, success="Done. Check it at any time with 'sotbus doctor'.")
    if has_node and running_notifiers(node) == []:
        output.out("\nNothing from this box reaches your phone until you run 'sotbus notify --add'.")
    return 0


def _plan_installation(node: NodeControl, given: Namespace, *, in_container: bool) -> PlannedInstallation:
    """Collect the steps that set up this box, in the order in which they will run.

    Each ``install`` or ``remove`` here adds steps to the plan, without running them. The user's choices are noted in
    ``node.record``, which those steps save.

    :param in_container: whether this is a container that uses its host's node.
    """
    plan = SetupPlan()
    record = node.record
    clusters = cluster_steps.choose(node.config, added=given.cluster or (), removed=given.no_cluster or ())
    pool_steps.recall_choices(node)
    if given.permissions is not None:
        record.permissions = given.permissions
    if given.systemd is not None:
        record.systemd = given.systemd

    needs_launchers = libraries.install(plan)
    if not needs_launchers and not in_container:
        libraries.remove(plan)
    kept_host_name.install(plan)
    agents = agent_steps.find_agents(plan)

    has_node = False
    hub = ""
    if in_container:
        if clusters is not None:
            raise UsageError(CLUSTERS_ELSEWHERE, hint="run this command on the container's host")
        plan.notes.append("This container uses its host's node, so only its agents were set up.")
    else:
        has_node, hub = _plan_node(plan, node, given, agents, clusters)

    mcp_steps.choose(plan, agents, wanted=given.mcp)
    agent_steps.install(plan, record, agents)
    if has_node:
        if hub:  # after the steps that save this process's copy of the record
            guest_steps.install(plan, node, hub, partial(_line, "link"), group="test")
        description = "send a message and a reply through the node, between two temporary sessions"
        test = partial(_test_node, plan, node)
        plan.add("test", description, test, group="test")  # a failure in a group shows the notes
    return PlannedInstallation(plan=plan, agents=agents, has_node=has_node)


def _plan_node(
    plan: SetupPlan, node: NodeControl, given: Namespace, agents: list[Installer], clusters: list[str] | None
) -> tuple[bool, str]:
    """Add the steps that create the config and the comm folder, run the node, and change its clusters.

    Return whether this box will run a node, and the hub to which it must still be linked, or ``""``.

    :param clusters: the clusters that the config is to name, or None to keep the current ones.

    *Errors*: UsageError if a host that joins a login pool is asked to change the clusters.
    """
    joins_pool = pool_steps.is_guest(node, given.pool)
    if joins_pool and clusters is not None:
        raise UsageError(CLUSTERS_ELSEWHERE, hint="run this command on the first host of the login pool")

    init_text = f"create the config file, the comm folder {node.client.folder.root} and ~/.local/bin/sotd, if missing"
    hub = ""
    if not joins_pool:
        if system.SHARES_FOLDERS:
            hub = guest_steps.find_hub(node, starts_pool=bool(given.pool))
        plan.add("init", init_text, partial(_init, may_claim=not hub))

    has_node = trial_steps.install(plan, node)  # false if the self-test of an experimental system fails
    if has_node:
        agent_names = [agent.name for agent in agents]
        pool_steps.install(plan, node, agent_names, state=given.state, pattern=given.pool, clusters=clusters)
        if clusters is not None:
            cluster_steps.install(plan, node, clusters, added=given.cluster or ())
    elif clusters is not None:
        plan.notes.append("The clusters were not changed, because only a node follows jobs.")

    if joins_pool:  # its config names the hub only after the pool's steps
        plan.add("init", init_text, _init)
    return has_node, hub


def _uninstall(node: NodeControl, *, yes: bool, in_container: bool) -> int:
    """Plan the removal of what setup installed, show the plan, ask unless ``yes``, and apply it.

    Return the exit status. *Errors*: SotbusError if a step fails; the setup record is then kept for another attempt.
    """
    record = node.record
    plan = _plan_removal(node, in_container=in_container)
    if not plan.steps:
        output.out("Nothing to remove.")
        return 0
    _show(plan)
    if not yes and not _confirm(record, has_rules=False):
        output.out("Nothing was changed.")
        return EX_FAILED
    failed = apply(plan)
    if not failed:
        remove_quietly(record.path)
        remove_quietly(stop_marker(record.path))
    _report_outcome(plan, failed, success="Removed.")
    return 0


def _plan_removal(node: NodeControl, *, in_container: bool) -> SetupPlan:
    """Collect the steps that undo setup. A container that uses its host's node only disconnects its agents."""
    plan = SetupPlan()
    if not in_container:
        pool_steps.remove(plan, node)
        unlink_steps.remove(plan, node, partial(_line, "link"))
        node_steps.remove(plan, node)
        trial_steps.remove(plan, node)
        kept_host_name.remove(plan)
    agent_steps.remove(plan, node.record)
    mcp_steps.forget(plan)
    if not in_container:
        libraries.remove(plan)
        _plan_script_removal(plan, node)
    own_callers.note(plan, node.record)
    return plan


def _plan_script_removal(plan: SetupPlan, node: NodeControl) -> None:
    """Add the step that deletes sot-comm's entry points into sotbus, unless another host of this home needs them."""
    scripts = find_scripts(node.client)

    def delete() -> str:
        for path in scripts:
            os.unlink(path)
        return "deleted"

    others = set(hosts_set_up(loader.config_folder(os.environ))) - {node.box.declared_host}
    records = (SetupRecord.load(loader.setup_record(os.environ, host)) for host in others)
    is_last = all(record.enrolled for record in records)  # those leave with the pool
    if scripts and is_last:
        plan.add("scripts", "delete the scripts through which sot-comm calls sotbus:", delete, scripts)


def _report_outcome(plan: SetupPlan, failed: list[str], *, success: str) -> None:
    """Print ``success`` if no step failed, and each of the plan's notes once. Then raise SotbusError if a step failed.

    :param failed: the topics of the failed steps.
    """
    if not failed:
        output.out(f"\n{success}")
    for note in dict.fromkeys(plan.notes):
        output.out(f"- {output.shown(note)}")
    if failed:
        raise SotbusError(f"setup failed for {', '.join(failed)}", hint=AGAIN)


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
    if check.status == CheckStatus.FAULT:
        raise SotbusError(check.text, hint=check.remedy)
    with suppress(NotChecked):
        plan.notes += [f"Warning: {text}; {remedy}." for text, remedy in after_upgrade(place)]
    with suppress(NotChecked, OSError):
        if (limits := targets(place)).remedy:
            plan.notes.append(f"Warning: {limits.text}; {limits.remedy}.")
    if failure := node.listen_failure():
        raise SotbusError(f"no other box can reach this node: {failure}", hint=OTHER_PORT)
    return check.text if check.status == CheckStatus.OK else f"skipped: {check.text}"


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
