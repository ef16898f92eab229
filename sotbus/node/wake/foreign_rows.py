"""The rule for which mail is left to sot-comm's daemon, so that an agent in one of its rows is not woken twice."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from sotbus.client.node import SOCKET, is_sotd_socket
from sotbus.comm.session.session import is_foreign_row

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.comm.registry.entry import Entry

SOTD_HARNESSES = ("claude",)
"""The agents whose prompt ``sotd`` recognises, as of 0.7. It wakes no others."""


def is_woken_by_sotd(harness: str, entry: Entry | None, environ: Mapping[str, str]) -> bool:
    """Check whether a running ``sotd`` wakes an agent for the mail to its handle. It sees no other mailbox.

    :param entry: that handle's registry entry.
    :param environ: the agent's environment.
    """
    if harness not in SOTD_HARNESSES or entry is None or not is_foreign_row(entry):
        return False
    path = environ.get(SOCKET, "").removeprefix("unix:")
    if not is_sotd_socket(path):
        return False
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        return probe.connect_ex(path) == 0
