"""Detection of agents that are open but have not joined, because they run no hook before their first prompt."""

from __future__ import annotations

import os
from collections import Counter
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.session.project_inboxes import ProjectInboxes
from sotbus.client.session.record import Records
from sotbus.client.session.session import find_project
from sotbus.errors import RegistryUnreadable, SotbusError
from sotbus.machine.processes import (
    arguments_of,
    environ_at_start,
    own_pids,
    pid_namespace,
    read_process,
    working_folder_of,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from sotbus.client.session.client import Client


class Terminal(NamedTuple):
    """An agent that is open in a terminal.

    ``root`` is its project's root, and ``name`` is the handle that it will ask for.
    """

    title: str
    harness: str
    pid: int
    root: str
    name: str


def unprompted(client: Client) -> list[Terminal]:
    """Return the agents that are open in a terminal but will not join until their first prompt. Scans all processes.

    Agents that have already joined are left out. Some agent programs run their conversations in a background daemon, so
    a joined conversation cannot be traced to its terminal. For each such conversation, the oldest terminal of the same
    project that is still in the list is left out.
    """
    terminals = list(list_terminals(client))
    pids = {terminal.pid for terminal in terminals}
    records = list(Records(client.folder, client.box).live()) if terminals else []
    joined = {record.process.pid for record in records}
    served = Counter(
        (record.harness, record.root_for(""))
        for record in records
        if record.shared and record.interactive and record.process.pid not in pids
    )
    waiting = []
    for terminal in terminals:
        if terminal.pid not in joined:
            served[terminal.harness, terminal.root] -= 1
            waiting += [terminal] if served[terminal.harness, terminal.root] < 0 else []
    return waiting


def first_prompt_hint(name: str, terminals: Sequence[Terminal]) -> str:
    """Return advice for a send that failed because the recipient may be an agent that awaits its first prompt.

    Return ``""`` if none of ``terminals`` would join under this name.
    """
    base, _, number = name.rpartition("-")
    wanted = {name, base} if number.isdigit() else {name}
    for terminal in terminals:
        if terminal.name in wanted:
            return (
                f"{terminal.title} is open in that project, but needs a first prompt before it joins; "
                "type any prompt into it, then send again"
            )
    return ""


def list_terminals(client: Client) -> Iterator[Terminal]:
    """Yield this user's terminals whose agents join at their first prompt, including those that have joined."""
    try:
        pids = own_pids(client.box.proc)
    except OSError:
        return
    for pid in pids:
        with suppress(OSError, SotbusError):
            if found := _terminal(pid, client):
                yield found


def _terminal(pid: int, client: Client) -> Terminal | None:
    """Describe the process ``pid`` if it is an agent in a terminal, of a kind that joins only at its first prompt.

    Return None for any other process, and for an agent that would not join in the caller's comm folder.
    """
    box = client.box
    process = read_process(pid, box.proc, harnesses=client.box.harnesses)
    kind = client.box.harnesses.named(process.harness) if process and process.terminal and not process.wrapper else None
    start = kind.harness.unprompted_folder(arguments_of(pid, box.proc)) if kind else None
    if kind is None or start is None or not runs_hooks(client, kind.name, pid):
        return None
    root = find_project(os.path.join(working_folder_of(pid, box.proc), start)).root
    name = environ_at_start(pid, box.proc).get("SOT_COMM_NAME") or _derive(client, root)
    return Terminal(kind.harness.installer(client.environ).title, kind.name, pid, root, name)


def runs_hooks(client: Client, harness: str, pid: int) -> bool:
    """Check whether an agent's process runs sotbus's hooks for the caller's comm folder."""
    box = client.box
    kind = client.box.harnesses.named(harness)
    if kind is None or pid_namespace(pid, box.proc) != pid_namespace(os.getpid(), box.proc):
        return False
    own = environ_at_start(pid, box.proc)
    if own.get("HOME") != client.environ.get("HOME") or own.get("SOT_COMM_HOOKS") == "off":
        return False
    installer = kind.harness.installer(client.environ)
    is_same_folder = own.get("SOT_COMM_HOME", client.folder.root) == client.folder.root
    return is_same_folder and installer is not None and bool(installer.is_installed())


def _derive(client: Client, root: str) -> str:
    """Return a project's default handle. *Errors*: SotbusError."""
    try:
        agents = client.registry.agents()
    except RegistryUnreadable:  # nobody may have joined yet
        agents = {}
    return ProjectInboxes(client, root, agents).derive()
