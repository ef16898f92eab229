"""The other hosts that share a comm folder, as their session records show them."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.client.session.record import Records

if TYPE_CHECKING:
    from sotbus.folder.context import Context


def list_other_hosts(context: Context, instance: str = "") -> list[str]:
    """Return the other hosts that have run a session, or with ``instance`` those that have run this conversation."""
    folder, box = context.folder, context.box
    try:
        hosts = sorted(set(os.listdir(folder.records(""))) - {box.declared_host})
    except OSError:
        return []
    return [
        host
        for host in hosts
        if not instance or context.folder.files.fresh_stat(Records(folder, box, host).path_of_id(instance))
    ]
