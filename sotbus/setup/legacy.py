"""The MCP servers of releases before 0.3.0, which may not survive an upgrade.

Such a server imports most of sotbus at the first call of a tool, and cannot use the modules of a later release.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from itertools import pairwise

from sotbus import package
from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.autostart import read_record
from sotbus.errors import SotbusError
from sotbus.machine import system
from sotbus.machine.processes import ancestry, arguments_of, own_pids, start_ticks
from sotbus.setup.control import NodeControl


def old_server_notes(node: NodeControl) -> list[str]:
    """Return a note that names the sessions with such a server, if there are any. Call it before setup saves."""
    names: list[str] = []
    with suppress(SotbusError, OSError, ValueError):
        if "version" not in read_record(node.record.path):  # 0.3.0 added it
            entries = Entry.items(node.client.registry.agents())
            here = {handle: entry.own_pid for handle, entry in entries if entry.is_on(node.box.declared_host)}
            agents = _agents_with_old_servers() if here else set()
            names = sorted(f"@{handle}" for handle, pid in here.items() if pid in agents)
    if not names:
        return []
    return [
        f"Restart and resume {', '.join(names)}. MCP servers from before 0.3.0 run there, in which a tool that was not "
        "used before the upgrade can fail. Shell commands work."
    ]


def _agents_with_old_servers() -> set[int]:
    """Return the pids of the agents whose ``sotbus mcp`` started before this release was installed."""
    installed_s = time.time() - os.stat(package.__file__).st_ctime
    agents = set()
    for pid in own_pids():
        words = [os.path.basename(word) for word in arguments_of(pid)]
        is_server = ("sotbus", "mcp") in pairwise(words)
        if is_server and (start := start_ticks(pid)) and system.age_s(int(start)) > installed_s:
            agents |= {agent.pid for agent in ancestry(pid).layers()[:1]}
    return agents
