"""The rule for which mail is left to sot-comm's daemon, so that an agent in one of its rows is not woken twice."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from sotbus.client.node import SOCKET, is_sotd_socket
from sotbus.plugin.defaults import harnesses

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.folder.registry.entry import Entry


def is_woken_by_sotd(harness: str, entry: Entry | None, environ: Mapping[str, str]) -> bool:
    """Check whether a running ``sotd`` wakes an agent for the mail to its handle. It sees no other mailbox.

    :param entry: that handle's registry entry.
    :param environ: the agent's environment.
    """
    if entry is None or not entry.is_foreign_row:
        return False
    kind = harnesses.named(harness)
    if kind is None or not kind.harness.woken_by_sotd:
        return False
    path = environ.get(SOCKET, "").removeprefix("unix:")
    if not is_sotd_socket(path):
        return False
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return probe.connect_ex(path) == 0
