"""The steps of setup on a system whose host name changes with the network: sotbus keeps the name that it first saw."""

from __future__ import annotations

import os
from functools import partial

from sotbus.admin.setup.plan import SetupPlan
from sotbus.machine import system


def install(plan: SetupPlan) -> None:
    if system.HOST_NAME_VARIES and not system.kept_host_name():
        name = os.uname().nodename
        plan.add("host", f"keep the host name {name} when the network changes it", partial(_keep, name))


def remove(plan: SetupPlan) -> None:
    if name := system.kept_host_name():
        plan.add("host", f"forget the host name {name}", partial(_keep, ""))


def _keep(name: str) -> str:
    system.keep_host_name(name)
    return "kept" if name else "forgotten"
