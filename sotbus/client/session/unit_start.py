"""Starting the node's systemd unit on demand, unless the user has stopped it (docs/setup.md)."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping

from sotbus.machine import user_manager

PROPERTIES = (
    *("ActiveState", "SubState", "Job", "Result", "ExecMainStatus"),
    *("UnitFileState", "InactiveExitTimestampMonotonic"),
)

POLL_S = 0.1


def start_unit(
    path: str,
    environ: Mapping[str, str],
    is_up: Callable[[], bool],
    may_start: Callable[[], bool],
    wait_s: float,
    *,
    is_owed: bool = False,
) -> bool:
    """Start a unit if it is due, and return whether its node accepts connections within ``wait_s`` seconds.

    The wait ends early once systemd is neither starting nor stopping the node.

    :param environ: the node's environment.
    :param may_start: claims the right to start the unit, so that two commands do not restart each other's node.
    :param is_owed: the unit was stopped not by the user, but by a command that then failed to start it again.

    *Errors*: SotbusError if the manager does not answer.
    """
    unit, deadline, is_tried = os.path.basename(path), time.monotonic() + wait_s, False
    while True:
        state = user_manager.unit_properties(unit, PROPERTIES, environ)
        is_changing = state["Job"] not in ("", "0") or state["ActiveState"] == "deactivating"
        if not is_changing and (_is_due(state) or (is_owed and state["ActiveState"] == "inactive")):
            if is_tried:
                return is_up()
            if is_tried := may_start():  # unlike "start", "restart" does not wait for RestartSec
                user_manager.systemctl("restart", "--no-block", unit, environ=environ, wait_s=user_manager.QUERY_S)
        elif not is_changing and state["SubState"] != "start":
            return is_up()
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_S)
        if is_up():
            return True


def _is_due(state: Mapping[str, str]) -> bool:
    """Check whether a unit is down for a reason that a start may cure, and not by ``systemctl stop``."""
    if state["SubState"] == "auto-restart":
        return state["Result"] != "exit-code"  # a node that refuses to start is left to systemd's own delays
    if state["ActiveState"] == "failed":  # a stop that times out also leaves a unit failed
        return state["ExecMainStatus"] == str(user_manager.FINAL_STATUS) or state["Result"] == "start-limit-hit"
    has_never_run = state["InactiveExitTimestampMonotonic"] == "0"
    return state["ActiveState"] == "inactive" and has_never_run and state["UnitFileState"] == "enabled"
