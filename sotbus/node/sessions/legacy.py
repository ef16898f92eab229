"""Support for sessions that joined with release 0.1.0, which wrote a registry entry but no session record."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sotbus.comm.registry.entry import Entry, age_s
from sotbus.comm.session.record import Record
from sotbus.node.sessions.directory import own_entry

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from sotbus.machine.processes import ProcessId
    from sotbus.node.sessions.instances import Instances


def build_record(handle: str, entry: Entry, process: ProcessId, now_s: float) -> Record:
    """Build a session record for a session that has only a registry entry.

    Such a session joined with release 0.1.0, or is a terminal that joined while no node ran.

    :param process: the entry's process, with the PID namespace and boot ID that the entry may lack.
    :param now_s: the current time, in seconds since the epoch.
    """
    record = Record()
    record.instance, record.harness = entry.instance, entry.harness
    record.pid, record.start, record.pidns, record.boot = process.pid, process.start, process.pidns, process.boot
    record.shared, record.conversation = entry.is_conversation, entry.conversation
    record.handle = record.handles[entry.root] = handle
    record.since = now_s - (age_s(entry.joined) or 0)
    return record


def park_departed_conversations(instances: Instances, agents: Mapping[str, Any], recorded: Collection[str]) -> None:
    """Mark as not running the conversations that joined with release 0.1.0 and have since ended.

    That release wrote no session record file, and ended a Codex conversation only by removing its registry entry. The
    process shows nothing, because it keeps running other conversations. So a conversation in such a process counts as
    ended if it has neither a record file nor a registry entry.

    :param agents: the registry's entries.
    :param recorded: the IDs of the sessions that have a record.
    """
    for session in instances.running():
        has_left = session.handle and own_entry(session, agents) is None
        if session.shared and has_left and str(session.instance) not in recorded:
            instances.park(session)
