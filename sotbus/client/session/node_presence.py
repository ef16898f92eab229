"""The file by which a node tells the sessions of its comm folder that it runs, and in which PID namespace.

It serves those that cannot ask the node: sessions on other hosts, and containers that lack the node's socket. The
content of ``state/node.<host>`` is the namespace. Its modification time is renewed while the node runs, and is zero
after the node has stopped.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.folder.folder import make_folder, replace_file
from sotbus.machine.processes import INITIAL_PID_NAMESPACE, pid_namespace

if TYPE_CHECKING:
    from sotbus.folder.context import Context
    from sotbus.folder.folder import Folder

FRESH_S = 300.0
"""Seconds for which a node counts as running after a renewal. That allows for a few missed heartbeats."""

MAX_BYTES = 64

KEEP_FOLDER = "to prevent this, run 'loginctl enable-linger' on the host, or see docs/containers.md"


class NodePresence:
    """The last report of a host's node. ``pidns`` is None if no node has ever reported."""

    __slots__ = ("pidns", "runs")

    def __init__(self, context: Context, host: str) -> None:
        self.pidns: str | None = None
        self.runs = False
        try:
            with open(context.folder.files.open(_path(context.folder, host)), "rb", buffering=0) as file:
                self.pidns = file.read(MAX_BYTES).decode("ascii", "replace")
                self.runs = os.fstat(file.fileno()).st_mtime > context.clock() - FRESH_S
        except (OSError, ValueError):
            return

    def is_outside(self, pidns: str) -> bool:
        """Check whether the node is known to be in another PID namespace than ``pidns``."""
        return bool(self.pidns and pidns) and self.pidns != pidns


def is_contained(context: Context) -> bool:
    """Check whether the caller is in a container, and its host's node is not in the same one."""
    pidns = pid_namespace(os.getpid(), context.box.proc) or ""
    return pidns != INITIAL_PID_NAMESPACE and NodePresence(context, context.box.declared_host).is_outside(pidns)


def why_out_of_reach(context: Context) -> tuple[str, str]:
    """Return the cause and the remedy for a caller in a container that cannot connect to its host's node."""
    folder = os.path.dirname(context.environ.get("SOT_SOCKET", "").removeprefix("unix:"))
    if _is_deleted(folder):
        return (
            f"this is a container, and the host has deleted the folder that is mounted at {folder}, as a logout does",
            f"restart this container; {KEEP_FOLDER}",
        )
    if not NodePresence(context, context.box.declared_host).runs:
        return "this is a container, and its host's node is not running", "run 'sotbus node restart' on the host"
    if folder and os.path.ismount(folder):
        return (
            f"this is a container, and no node listens in the folder that is mounted at {folder}",
            "if 'sotbus node' on the host shows a socket, restart this container with that socket's folder; "
            "otherwise run 'sotbus node restart' there",
        )
    return (
        "this is a container, and the node's socket is not mounted in it",
        "mount the node's runtime and mail folders as docs/containers.md shows",
    )


def _is_deleted(folder: str) -> bool:
    """Check whether a folder has been deleted. A bind mount keeps showing it, never the one that took its place."""
    try:
        return os.stat(folder).st_nlink == 0
    except (OSError, ValueError):
        return False


def announce(context: Context) -> None:
    """Report that this process is the host's running node. Repeat it every minute. *Errors*: OSError."""
    host, pidns = context.box.declared_host, pid_namespace(os.getpid(), context.box.proc) or ""
    if NodePresence(context, host).pidns != pidns:
        make_folder(context.folder.state)
        replace_file(_path(context.folder, host), pidns.encode())
    _set_time(context, context.clock())


def withdraw(context: Context) -> None:
    """Report that the host's node has stopped. *Errors*: OSError."""
    _set_time(context, 0)


def _set_time(context: Context, at_s: float) -> None:
    os.utime(_path(context.folder, context.box.declared_host), (at_s, at_s), follow_symlinks=False)


def has_run(folder: Folder, host: str) -> bool:
    """Return whether a node of this host has ever reported in the comm folder."""
    return os.path.lexists(_path(folder, host))


def _path(folder: Folder, host: str) -> str:
    return f"{folder.state}/node.{host.lower().replace('/', '_')}"
