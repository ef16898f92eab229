"""The steps of setup on a system where the node is experimental: it may run only after a passed self-test."""

from __future__ import annotations

from functools import partial

from sotbus.admin.setup.control import NodeControl
from sotbus.admin.setup.plan import SetupPlan
from sotbus.machine import NO_NODE, system

EXPERIMENTAL = "The node is experimental on macOS: its authors have run it only in a simulation."

SEND_REPORT = "Please send the self-test's report above to the maintainers of sotbus; it holds no names, paths or keys."


def install(plan: SetupPlan, node: NodeControl) -> bool:
    """Run the self-test if this system needs one, add a step for its result, and return whether a node may run."""
    if not system.IS_EXPERIMENTAL:
        return True
    from sotbus.node import self_test

    report = self_test.run(node.box)
    if report.has_passed:
        plan.add("trial", f"allow the experimental node; its self-test passed {len(report.results)} checks", _allow)
        plan.notes.append(EXPERIMENTAL)
    else:
        what = "leave the experimental node off, because its self-test failed:"
        plan.add("trial", what, partial(_forbid, node), report.lines())
        plan.notes += [f"Idle agents are not woken, because {NO_NODE}", SEND_REPORT]
    return report.has_passed


def remove(plan: SetupPlan, node: NodeControl) -> None:
    if system.IS_EXPERIMENTAL and system.may_run_node():
        plan.add("trial", "forget that the self-test has passed", partial(_forbid, node))


def _allow() -> str:
    system.allow_node(True)
    return "the node is allowed"


def _forbid(node: NodeControl) -> str:
    was_allowed = system.may_run_node()
    system.allow_node(False)
    if was_allowed:
        node.stop(recorded=True)
    return "the node is off"
