"""The traits that tell a sandbox from the place around it, and that stay the same after a restart.

Namespace inodes cannot do that alone. A restarted container has new ones, and pam_namespace(8) or systemd's
``PrivateTmp`` give each login its own mount namespace. But an ordinary user can build a sandbox only with a new user
namespace, or with a setuid program that then sets ``no_new_privs``, as Apptainer and bubblewrap do.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.machine import PROC
from sotbus.machine.processes import INITIAL_PID_NAMESPACE, pid_namespace

if TYPE_CHECKING:
    from collections.abc import Mapping


def describe(pid: int, proc: str = PROC) -> dict[str, object]:
    """Return the traits of a process as JSON values, or ``{}`` if the system does not show them."""
    try:
        mounts = os.readlink(f"{proc}/{pid}/ns/mnt")
        with open(f"{proc}/{pid}/status", "rb") as file:
            no_new_privs = b"\nNoNewPrivs:\t1" in file.read()
    except OSError:
        return {}
    try:
        with open(f"{proc}/{pid}/uid_map", encoding="ascii") as file:
            uid_map = " ".join(file.read().split())
    except OSError:  # a kernel without user namespaces
        uid_map = ""
    initial_pids = pid_namespace(pid, proc) == INITIAL_PID_NAMESPACE
    return {"initial_pids": initial_pids, "uid_map": uid_map, "mounts": mounts, "no_new_privs": no_new_privs}


def difference(earlier: Mapping[str, object], now: Mapping[str, object]) -> str:
    """Name the place of a process, such as "another PID namespace", if it is not that of an earlier process.

    Return ``""`` if it is the same place, perhaps restarted, or if either is unknown.

    :param earlier, now: results of :func:`describe`.
    """
    if not (earlier and now):
        return ""
    if now["initial_pids"] != earlier.get("initial_pids"):
        return "another PID namespace"
    if now["uid_map"] != earlier.get("uid_map"):
        return "another user namespace"
    if now["no_new_privs"] and not earlier.get("no_new_privs") and now["mounts"] != earlier.get("mounts"):
        return "another mount namespace"
    return ""


def control_groups(proc: str = PROC) -> str:
    """Return this process's control groups as the kernel lists them (cgroups(7)), or ``""`` if they are unknown."""
    try:
        with open(f"{proc}/self/cgroup", encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""
