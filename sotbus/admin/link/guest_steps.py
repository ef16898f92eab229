"""The step of ``sotbus setup`` for a box that cannot file mail in a comm folder that another host has set up."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial

from sotbus.admin.link import oversight, probes
from sotbus.admin.link.folder_owner import FolderAccess, late_server, other_locks
from sotbus.admin.link.local import LocalBox
from sotbus.admin.link.pairing import Pairing
from sotbus.admin.link.planning import Options
from sotbus.admin.setup.control import NodeControl
from sotbus.admin.setup.plan import SetupPlan
from sotbus.client.session.autostart import hosts_set_up
from sotbus.config import loader
from sotbus.errors import ConfigError, SotbusError
from sotbus.folder.lock.mismatch import IF_GONE


def find_hub(node: NodeControl, *, starts_pool: bool) -> str:
    """Return the host with which this box must be linked before it can send by handle, or ``""`` if there is none.

    *Errors*: ConfigError if no link would help.
    """
    host, topology = node.box.declared_host, node.client.topology
    if topology.configured or topology.own_folder:
        return ""
    try:
        access = FolderAccess.of(node.client.folder, node.box)
    except OSError:  # 'sotbus init' reports it
        return ""
    if access.owner and access.on_own_disk:
        raise late_server(host, access.owner)
    if access.owner and starts_pool:
        raise ConfigError(
            f"{access.owner} owns the comm folder, so it must be the pool's first host",
            hint=f"run this command on {access.owner}, with a pattern that matches it. {IF_GONE}",
        )
    if access.owner and _has_hub_elsewhere(access.owner):
        raise other_locks(host, access.owner, has_hub=True)
    return access.owner


def _has_hub_elsewhere(owner: str) -> bool:
    """Return whether a host of this home has a hub that does not share the home."""
    path = loader.host_file(os.environ, owner)
    try:
        hub = loader.load(path, owner).hub or owner
    except ConfigError:  # linking reports it
        return False
    return hub.lower() not in map(str.lower, (owner, *hosts_set_up(os.path.dirname(path))))


def install(plan: SetupPlan, node: NodeControl, hub: str, say: Callable[[str], None], group: str) -> None:
    """Add the step that links this box with the host that :func:`find_hub` returned.

    :param group: the group of the steps that need the link.
    """
    details = [
        f"run 'sotbus link {hub}', which logs in there with ssh, and makes the two nodes trust each other",
        f"one of them listens on a TCP port from {probes.FIRST_PORT} to {probes.LAST_PORT}, for trusted keys only",
        oversight.BOTH_WAYS,
    ]
    what = f"have {hub} file this box's mail, because it owns the comm folder and their locks differ:"
    plan.add("link", what, partial(_link, node, hub, say), details, group=group)


def _link(node: NodeControl, hub: str, say: Callable[[str], None]) -> str:
    try:
        with ExitStack() as stack, closing(LocalBox(node.box)) as local:
            Pairing(local, stack, say, lambda _: False).link(hub, "", Options())
    except SotbusError as error:
        pool = f"sotbus setup --pool '{hub},{node.box.declared_host}'"
        error.hint = f"{error.hint}. " * bool(error.hint) + (
            f"Finish with 'sotbus link' and its options; or without ssh, run {pool} on {hub}, and this command again"
        )
        raise
    return "done"
