"""Pruning while no node is running. The node's database is opened briefly for each page of mailboxes."""

from __future__ import annotations

import os
import tempfile
import time
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

from sotbus.bus.jobs.folder import JobFolder
from sotbus.client.state_folder import FOLDERS, StateMail, find_state_folder
from sotbus.core.wake.history import WakeHistory
from sotbus.machine.process_watch import Processes
from sotbus.plugin.catalog import DEFAULTS
from sotbus.state.messages.index import MessageIndex
from sotbus.state.messages.mutes import MuteLists
from sotbus.state.messages.receipts import Receipts
from sotbus.state.sessions.instances import Instances
from sotbus.state.sessions.subagents import Children
from sotbus.state.sessions.successors import Successors
from sotbus.state.store.store import FILE, Store
from sotbus.supervision.jobs.table import JobTable
from sotbus.supervision.notices import Notices
from sotbus.supervision.pruning.job_logs import JobLogs
from sotbus.supervision.pruning.pruner import Pruner
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from sotbus.client.session.client import Client
    from sotbus.wire.operations import PruneRequest
    from sotbus.wire.results import Pruned


def prune_offline(client: Client, request: PruneRequest) -> Pruned:
    """Prune one batch of mailboxes while no node is running; see :meth:`Pruner.run`.

    This opens the node's database. A node that starts meanwhile waits until the database is closed again.

    *Errors*: those of :meth:`Pruner.run`; StoreHeld if a node has the database open.
    """
    state, is_ours = find_state_folder(client)
    own_jobs = JobFolder(state) if is_ours else None  # logs can outlive the database
    with ExitStack() as opened:
        if not (is_ours and os.path.exists(f"{state}/{FILE}")):  # no node has served this comm folder
            state = opened.enter_context(tempfile.TemporaryDirectory())
        store = opened.enter_context(closing(Store(f"{state}/{FILE}", is_brief=True)))
        instances = Instances(Processes(client.box), store, time.time)
        children, mutes, wakes = Children(instances, store, time.time), MuteLists(store, time.time), WakeHistory(store)
        successors = Successors(instances, store)
        for table in (instances, successors, children, mutes, wakes):
            table.load()
        clients = {kind: client.with_folder(StateMail(DEFAULTS, state, kind)) for kind in FOLDERS}
        clients[RecipientKind.HANDLE] = client
        index = opened.enter_context(closing(MessageIndex(state, clients)))
        receipts = Receipts(index, store, mutes, time.time, "")
        notices = Notices(store, receipts, successors, client.settings.max_text_bytes)
        folder = own_jobs or JobFolder(state)
        jobs = JobTable(store, notices, folder)
        jobs.load()
        logs = JobLogs(folder, jobs, notices)
        return Pruner(client, store, instances, children, mutes, wakes, index, jobs, logs).run(request)
