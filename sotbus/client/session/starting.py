"""The facts about a program that ``sotbus spawn`` has started, and that has not joined yet.

An agent runs no hook before its first dialogs are answered. So only the registry entry that reserves its handle, and
its process, tell of it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.client.session.mail import needs_attention
from sotbus.client.session.status import Facts, Start, Status, judge
from sotbus.errors import SotbusError
from sotbus.folder.mailbox import reader
from sotbus.folder.registry.entry import Entry, age_s
from sotbus.machine.harnesses import HarnessTable
from sotbus.machine.processes import own_pids, read_process, stat_fields
from sotbus.machine.terminals import attach_command

if TYPE_CHECKING:
    from sotbus.client.session.client import Client


def spawn_subject(handle: str) -> str:
    """Return the subject of the stall of the spawn that has reserved a handle."""
    return f"spawn {handle}"


def judge_spawn(client: Client, handle: str, entry: Entry) -> Status | None:
    """Judge a spawned program that has not joined. This blocks on files.

    Return None for any other entry, and for a running program that is no agent, since that need never join.
    """
    program = Entry.find(entry.fields, "spawned") if entry.is_spawning else None
    if program is None:
        return None
    now = client.clock()
    facts = Facts(None, entry, 0, is_agent=True)
    facts.is_alive = program.is_alive(client.session)
    facts.start = Start(now // 1 - (age_s(entry.joined, now) or 0))
    if facts.is_alive is False:
        return judge(facts, now)
    harness = program.harness
    if not harness and facts.is_alive and program.process and program.pidns == client.session.pidns:
        harness = _find_agent(client.box.harnesses, program.process.pid, client.box.proc)
    if not harness:
        return None
    facts.start.is_awaited = _joins_without_mail(client.box.harnesses, program, harness) or _has_mail(client, handle)
    if entry.is_on(client.session.host):
        facts.start.attach = _attach_command(program)
    return judge(facts, now)


def _find_agent(harnesses: HarnessTable, leader: int, proc: str) -> str:
    """Return the name of an agent program that a wrapper runs in its terminal, or ``""``."""
    for pid in own_pids(proc):
        with suppress(OSError):
            fields = stat_fields(pid, proc) or []
            is_in_terminal = pid == leader or fields[3:4] == [str(leader)]  # its session ID
            if is_in_terminal and (process := read_process(pid, proc, harnesses=harnesses)) and process.harness:
                return process.harness
    return ""


def _joins_without_mail(harnesses: HarnessTable, program: Entry, harness: str) -> bool:
    """Check whether an agent should have joined although no mail waits. Some join only at their first prompt."""
    if program.fields.get("has_task"):  # if it has read that, it works without hooks
        return False
    if program.instance:  # it resumes that conversation, with a prompt
        return True
    kind = harnesses.named(harness)
    return kind is not None and kind.harness.has_watcher and kind.harness.unprompted_folder([harness]) is None


def _has_mail(client: Client, handle: str) -> bool:
    try:
        return needs_attention(reader.look_at(client, handle, lambda _warning: None), handle, client.clock())
    except SotbusError:  # the inbox may hold any mail
        return True


def _attach_command(program: Entry) -> str:
    """Build the command that shows the program's terminal. The registry supplies only its quoted arguments."""
    match program.fields.get("tmux"):
        case [str(socket), str(target)] if f"{socket}{target}".isprintable():
            return attach_command(socket, target)
        case _:
            return ""
