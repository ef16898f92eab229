"""The list of checks, and their runner. A check that raises or hangs is reported as a fault."""

from __future__ import annotations

import queue
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any

from sotbus.admin.doctor.check import Check, CheckStatus, NotChecked, NotProved
from sotbus.admin.doctor.checks import agents as agent_checks
from sotbus.admin.doctor.checks import all_boxes as grant_checks
from sotbus.admin.doctor.checks import box as box_checks
from sotbus.admin.doctor.checks import clusters as cluster_checks
from sotbus.admin.doctor.checks import container as container_checks
from sotbus.admin.doctor.checks import folder as folder_checks
from sotbus.admin.doctor.checks import hooks as hook_checks
from sotbus.admin.doctor.checks import inbox as inbox_checks
from sotbus.admin.doctor.checks import jobs as job_checks
from sotbus.admin.doctor.checks import locks as lock_checks
from sotbus.admin.doctor.checks import mail as mail_checks
from sotbus.admin.doctor.checks import node as node_checks
from sotbus.admin.doctor.checks import node_start
from sotbus.admin.doctor.checks import notifications as notification_checks
from sotbus.admin.doctor.checks import plugin_faults as plugin_checks
from sotbus.admin.doctor.checks import pool as pool_checks
from sotbus.admin.doctor.checks import registry as registry_checks
from sotbus.admin.doctor.checks import run_rules as rule_checks
from sotbus.admin.doctor.checks import self_files as self_checks
from sotbus.admin.doctor.checks import stalls as stall_checks
from sotbus.admin.doctor.checks import targets as target_checks
from sotbus.admin.doctor.checks.access import unreadable
from sotbus.admin.doctor.place import Place
from sotbus.errors import SotbusError
from sotbus.machine.daemon_thread import start_daemon_thread
from sotbus.plugin.error_text import one_line

CHECK_BOUND_S = 20.0
"""Time limit of one check. Checks wait only briefly, so exceeding it suggests a hung mount."""

CHOICE_BOUND_S = 3.0
"""Time limit for finding out whether doctor runs in a container."""

CONTAINER_CHECKS = (
    ("config", box_checks.config),
    ("hooks", hook_checks.hooks),
    ("container", container_checks.container),
)
"""The checks in a container that uses its host's node."""


def all_checks() -> Sequence[tuple[str, Callable[[Place], Check]]]:
    """Return each check's name and function, in output order. The names are stable, because programs read them."""
    return (
        ("config", box_checks.config),
        ("plugins", box_checks.plugins),
        ("host-name", box_checks.host_name),
        ("identity", box_checks.identity),
        ("machine-id", box_checks.machine_id),
        ("folder", folder_checks.folder),
        ("folder-parts", folder_checks.folder_parts),
        ("permissions", folder_checks.permissions),
        ("mount", folder_checks.mount),
        ("one-machine", box_checks.one_machine),
        ("space", folder_checks.space),
        *folder_checks.file_system_checks().items(),
        ("lock-manager", lock_checks.lock_manager),
        ("record", lock_checks.record),
        ("record-manager", lock_checks.record_manager),
        ("node", node_checks.node),
        ("node-config", node_checks.node_config),
        ("login-pool", pool_checks.login_pool),
        ("all-boxes", grant_checks.all_boxes),
        ("targets", target_checks.targets),
        ("link-clocks", node_checks.link_clocks),
        ("held-mail", node_checks.held_mail),
        ("linger", node_start.linger),
        ("registry", registry_checks.registry),
        ("registry-empty", registry_checks.registry_empty),
        ("registry-json", registry_checks.registry_json_),
        ("registry-entries", registry_checks.registry_entries),
        ("clock-skew", registry_checks.clock_skew),
        ("registry-lock", lock_checks.registry_lock),
        ("registry-lock-holder", lock_checks.registry_lock_holder),
        ("registry-lock-age", lock_checks.registry_lock_age),
        ("self-files", self_checks.self_files),
        ("self-handles", self_checks.self_handles),
        ("former-host", box_checks.former_host),
        ("inbox-sizes", mail_checks.inbox_sizes),
        ("inbox-lines", mail_checks.inbox_lines),
        ("torn-tail", mail_checks.torn_tail),
        ("cursor-text", mail_checks.cursor_text),
        ("cursor-end", mail_checks.cursor_end),
        ("leftovers", folder_checks.leftovers),
        ("hooks", hook_checks.hooks),
        ("state-folder", agent_checks.state_folder),
        ("agents", agent_checks.agents),
        ("clusters", cluster_checks.clusters),
        ("run-rules", rule_checks.run_rules),
        ("jobs", job_checks.jobs),
        ("stalls", stall_checks.stalls),
        ("human-inbox", inbox_checks.person_inbox),
        ("notifications", notification_checks.notifications),
        ("plugin-faults", plugin_checks.plugin_faults),  # last, since the other checks call plugins
    )


def checks_for(place: Place) -> Sequence[tuple[str, Callable[[Place], Check]]]:
    """Return the checks that apply to a place. If its comm folder hangs, these are all. *Errors*: NoThread."""
    answer: queue.SimpleQueue[bool] = queue.SimpleQueue()
    start_daemon_thread(lambda: answer.put(container_checks.is_container(place)), "sotbus-doctor")
    try:
        return CONTAINER_CHECKS if answer.get(timeout=CHOICE_BOUND_S) else all_checks()
    except queue.Empty:
        return all_checks()


def examine(name: str, check: Callable[[Any], Check], subject: Any) -> Check:
    """Call ``check(subject)``, and return the result with its name set to ``name``.

    If the check raises :class:`NotChecked`, the result is "skipped". Any other exception gives a failed result.
    """
    try:
        return replace(check(subject), name=name)
    except NotChecked as reason:
        return Check(name, CheckStatus.SKIPPED, str(reason))
    except NotProved as reason:
        return Check(name, CheckStatus.FAULT, str(reason), reason.remedy, proved=False)
    except SotbusError as error:
        return Check(
            name, CheckStatus.FAULT, str(error), error.hint or "fix this error, then run 'sotbus doctor' again"
        )
    except OSError as error:
        return replace(unreadable(str(error.filename or "the comm folder"), error), name=name)
    except Exception as error:
        if isinstance(subject, Place) and (found := subject.faults.blame_error(error)):
            return Check(name, CheckStatus.FAULT, found.text, plugin_checks.REMEDY)
        text = one_line(f"the check itself failed: {type(error).__name__}: {error}")
        return Check(
            name,
            CheckStatus.FAULT,
            text,
            "run 'sotbus doctor' again; if this persists, report it as a bug",
            proved=False,
        )


def run(
    subject: Any, checks: Sequence[tuple[str, Callable[[Any], Check]]] | None = None, bound_s: float = CHECK_BOUND_S
) -> Iterator[Check]:
    """Run the checks in order, and yield each result as soon as it is ready.

    The checks run in a separate thread, because a read from an unreachable file server never returns.

    :param subject: the argument of each check: a ``Place``, or the ``Pair`` of a probe.
    :param bound_s: the time limit of each check, in seconds. A timeout is a fault, and skips the remaining checks.

    *Errors*: NoThread.
    """
    checks = all_checks() if checks is None else checks
    done: queue.SimpleQueue[Check] = queue.SimpleQueue()

    def work() -> None:
        for name, check in checks:
            done.put(examine(name, check, subject))

    start_daemon_thread(work, "sotbus-doctor")
    for number, (name, _) in enumerate(checks):
        try:
            yield done.get(timeout=bound_s)
        except queue.Empty:
            problem = f"timed out after {bound_s:g}s; the file system may not be responding"
            remedy = "check that the file server is reachable, then try again"
            yield Check(name, CheckStatus.FAULT, problem, remedy, proved=False)
            for skipped, _ in checks[number + 1 :]:
                yield Check(skipped, CheckStatus.SKIPPED, f"not run, because {name} timed out")
            return
