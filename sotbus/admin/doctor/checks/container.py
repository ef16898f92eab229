"""The check of a container that uses its host's node. The host's own checks would mean nothing in it."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.admin.doctor.check import Check, NotChecked, fault, ok, warning
from sotbus.client.session.autostart import uses_host_node
from sotbus.client.session.node_presence import why_out_of_reach
from sotbus.client.state_folder import FOLDERS, find_state_folder
from sotbus.errors import SotbusError

if TYPE_CHECKING:
    from sotbus.admin.doctor.place import Place

RECIPE = "see docs/containers.md"


def is_container(place: Place) -> bool:
    """Check whether doctor runs in a container whose comm folder belongs to a node outside of it."""
    try:
        return uses_host_node(place.client)
    except (NotChecked, SotbusError, OSError):
        return False


def container(place: Place) -> Check:
    """Check that the container has the mounts that its agents need, and cannot change what the host runs."""
    if place.node.status is None:
        return fault(*why_out_of_reach(place.client))
    state, _ = find_state_folder(place.client)
    folders = [f"{state}/mail/{leaf}" for leaf in FOLDERS.values()]
    if missing := [folder for folder in folders if not os.access(folder, os.W_OK)]:
        return fault(f"not mounted for writing: {', '.join(missing)}", f"mount each at the same path; {RECIPE}")
    exposed = [place.folder.bin, os.path.dirname(place.node_client.path), f"{state}/node.db"]
    if writable := [path for path in exposed if os.access(path, os.W_OK)]:
        return warning(f"this container can change the host's {', '.join(writable)}", f"mount less; {RECIPE}")
    return ok("agents here use the host's node; run 'sotbus doctor' on the host for all other checks")
