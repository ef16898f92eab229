"""The start of a conversation that is a copy of another one, and replaces it.

An agent program may give a conversation a new ID although its user sees the same conversation, as Claude Code does at
``/branch`` and ``/background``. The copy runs in the original's process or in another one. Either way the original
ends, and the copy gets all that it had. A copy that runs beside its original is simply a new session.

In a process that runs several conversations, a new one replaces another in the same way, but inherits less.

The node passes on the mail, notices and mutes, once it has read ``Lineage.copy_of``.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.agents.hook.predecessor import find_predecessor
from sotbus.client.session import record as records
from sotbus.client.session import register, work_state
from sotbus.client.session.session import Project
from sotbus.machine.processes import start_ticks
from sotbus.plugin.defaults import shared_files

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.client.session.client import Client
    from sotbus.client.session.record import Record


def find_original(call: HookCall, client: Client, record: Record) -> Record | None:
    """Return the last record of the conversation that the calling copy replaces, or None if it replaces none.

    :param record: the record of the caller's process, which does not describe the copy yet.
    """
    stored = records.Records(client.folder, client.box)
    is_shared = bool(record.shared or client.session.conversation)
    if is_shared and "opened_at" not in call.fields:
        return None  # the original stays open in that process
    if os.path.exists(stored.path_of_id(records.harness_instance(client))):
        return None  # the copy has run before
    if record.instance and record.process.matches(client.session.running_in):
        return record.copy()
    if is_shared:
        return find_predecessor(call, client)

    replaced = call.text("replaces").lower()
    if not replaced:
        return None
    paths = [*records.paths_in(stored.current), stored.path_of_id(replaced)]  # the former goes with its process
    wanted = (client.session.harness, client.session.pidns, replaced)
    runs = [
        run for run in stored.read_each(paths) if run and (run.harness, run.process.pidns, run.conversation) == wanted
    ]
    still_running = {session.pid for session in call.harness.sessions(call.environ)}
    stopped = (run for run in runs if run.process.pid not in still_running)
    return max(stopped, key=lambda run: max(run.since, run.turn.active_at), default=None)


def take_over(client: Client, original: Record) -> None:
    """Close a conversation that has ended or ran in another process, and take its handle, topics and summary.

    The handle is not taken if another session has it by now, or if it is that of another program's row.

    *Errors*: SotbusError, OSError.
    """
    if original.process.matches(client.session.running_in) and not original.ended:
        return
    _close(client, original)
    root = original.root_for(client.project.root)
    if not (handle := original.handles.get(root)):
        return
    entry = client.registry.find(handle)
    if entry is None or (entry.has_slot and entry.instance == original.instance):
        client.enter_project(Project(root, os.path.basename(root)))  # the agent may have changed its folder since
        register.join(client, name=handle, repin=True, expertise=register.clean_topics(original.topics))
        if entry is not None and entry.summary and entry.state in work_state.STATES:
            work_state.declare(client, entry.state, entry.summary)


def _close(client: Client, original: Record) -> None:
    """Mark a conversation as closed in its record, and tell the node. Its process may stay, and run no ``end`` hook."""
    stored = records.Records(client.folder, client.box)
    for path in records.paths_in(stored.current):
        if path == records.own_record_path(client) or not _is_same_run(records.read(shared_files, path), original):
            continue
        with records.lock(path, client.settings.lock_wait_s):
            run = records.read(shared_files, path)
            if run is None or not _is_same_run(run, original):
                continue
            run.moving |= not run.ended
            run.ended = run.closed = True
            run.hooks.tick = int(start_ticks(os.getpid(), client.box.proc) or 0)  # its hooks that still run are late
            run.since = float(client.clock())
            records.write(shared_files, path, run)
            stored.keep(run)
        register.sync(client, os.path.basename(path).removesuffix(".json"))


def _is_same_run(run: Record | None, original: Record) -> bool:
    return run is not None and run.instance == original.instance and run.process == original.process


def inherit(record: Record, original: Record) -> None:
    """Give the record of a copy its original's predecessors, label, wake budget, pause and scheduled prompts."""
    record.lineage.follow_as_copy(original.instance, original.lineage)
    record.names = original.names
    record.budget = original.budget
