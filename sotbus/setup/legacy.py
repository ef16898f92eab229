"""The MCP servers of releases before 0.3.0, which may not survive an upgrade.

Such a server imports most of sotbus at the first call of a tool, and cannot use the modules of a later release.
"""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from itertools import pairwise
from typing import Any

from sotbus import package
from sotbus.comm.registry.entry import Entry
from sotbus.comm.session.autostart import read_record
from sotbus.machine import system
from sotbus.machine.processes import ancestry, arguments_of, own_pids, start_ticks
from sotbus.setup.record import SetupRecord


def remember_old_servers(record: SetupRecord) -> None:
    """Put the running servers into the record, without saving it, if no release since 0.3.0 has been set up here."""
    with suppress(OSError, ValueError):
        if "version" not in read_record(record.path):  # 0.3.0 added it
            installed_s = time.time() - os.stat(package.__file__).st_ctime
            servers = _running_servers().items()
            record.old_servers = [[pid, start] for pid, start in servers if system.age_s(start) > installed_s]


def old_server_problems(record: SetupRecord, agents: Mapping[str, Any], host: str) -> list[tuple[str, str]]:
    """Return a description and a remedy if sessions still have a server that the record lists.

    :param agents: the registry's entries.
    """
    running = _running_servers().items() if record.old_servers else ()
    servers = [pid for pid, start in running if [pid, start] in record.old_servers]
    pids = {agent.pid for server in servers for agent in ancestry(server).layers()[:1]}
    names = sorted(f"@{handle}" for handle, entry in Entry.items(agents) if entry.is_on(host) and entry.own_pid in pids)
    if not names:
        return []
    text = f"the MCP tools of {', '.join(names)} may fail, because they run a sotbus from before 0.3.0"
    return [(text, "restart each of those agents and resume its conversation; until then its shell commands work")]


def _running_servers() -> dict[int, int]:
    """Return the start time of each of the user's ``sotbus mcp`` processes, by pid."""
    servers = {}
    for pid in own_pids():
        with suppress(OSError):  # it has exited
            if ("sotbus", "mcp") in pairwise(map(os.path.basename, arguments_of(pid))) and (start := start_ticks(pid)):
                servers[pid] = int(start)
    return servers
