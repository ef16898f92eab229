"""The tables and mailboxes that a node loads before it serves, and their recovery after a restart."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from sotbus.bus.jobs.folder import JobFolder
from sotbus.client.session import node_presence
from sotbus.client.state_folder import FOLDERS, StateMail, announce_state, find_state_folder, open_work_path
from sotbus.core.wake.attempts import RetryAttempts
from sotbus.core.wake.history import WakeHistory
from sotbus.errors import SotbusError
from sotbus.folder.settings import Settings
from sotbus.machine.harnesses import make_harness_kind
from sotbus.machine.process_watch import Processes
from sotbus.machine.times import DAY_S
from sotbus.plugin.catalog import DEFAULTS
from sotbus.plugin.harnesses import sessions_in_all_profiles
from sotbus.state.filing.batch import WriteTarget
from sotbus.state.filing.settling import settle_open
from sotbus.state.filing.unread_limit import UnreadLimit
from sotbus.state.messages.askers import Askers
from sotbus.state.messages.index import MessageIndex, Writes
from sotbus.state.messages.mutes import MuteLists
from sotbus.state.messages.receipts import Receipts
from sotbus.state.messages.shared_mutes import SharedMutes
from sotbus.state.sessions.directory import LocalRecipients
from sotbus.state.sessions.endings import Endings
from sotbus.state.sessions.hand_over import HandOver
from sotbus.state.sessions.instances import Instances
from sotbus.state.sessions.moves import Moves
from sotbus.state.sessions.person import PersonInbox, is_name_taken
from sotbus.state.sessions.reconciler import Reconciler
from sotbus.state.sessions.renames import Renames
from sotbus.state.sessions.reopened import Reopenings
from sotbus.state.sessions.services import ServiceTable
from sotbus.state.sessions.subagents import Children
from sotbus.state.sessions.successors import Successors
from sotbus.state.store.cleaners import keep_folder
from sotbus.state.store.database import LOST
from sotbus.supervision.expect.table import ExpectationTable
from sotbus.supervision.jobs.late import LateJobs
from sotbus.supervision.jobs.local import LocalJobs
from sotbus.supervision.jobs.scheduled import ScheduledJobs
from sotbus.supervision.jobs.submitted import SubmittedJobs
from sotbus.supervision.jobs.table import JobTable
from sotbus.supervision.notices import Notices
from sotbus.supervision.notify.table import AlertTable
from sotbus.supervision.pruning.ended_programs import EndedPrograms
from sotbus.supervision.pruning.job_logs import JobLogs
from sotbus.supervision.pruning.probes import Probes
from sotbus.supervision.pruning.pruner import Pruner
from sotbus.supervision.stalls.lost_work import LossStalls, OpenWork
from sotbus.supervision.stalls.table import StallTable
from sotbus.wire.address import PROGRAM_MARK
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.client.session.client import Client
    from sotbus.folder.settings import Settings
    from sotbus.plugin.harness_guard import GuardedHarness
    from sotbus.state.config import Setup
    from sotbus.state.log.log import EventLog
    from sotbus.state.store.store import Store

LOOK_WAIT_S = 0.25
"""Seconds that a message search waits for a locked mailbox before skipping it. The next search tries it again."""


@dataclass(frozen=True)
class Sessions:
    """The tables of this node's sessions, subagents and services."""

    instances: Instances
    successors: Successors
    services: ServiceTable
    children: Children
    recipients: LocalRecipients
    harnesses: Sequence[GuardedHarness]


@dataclass(frozen=True)
class JobParts:
    """The tracked jobs, and the parts that watch them."""

    table: JobTable
    local: LocalJobs
    scheduled: ScheduledJobs
    late: LateJobs


@dataclass(frozen=True)
class State:
    """All that a node has loaded from its store and its folders.

    :param targets: the mailboxes in the state folder, by kind.
    :param held_before: the totals of the mail that an earlier run held.
    """

    setup: Setup
    store: Store
    sessions: Sessions
    mutes: MuteLists
    shared_mutes: SharedMutes
    wakes: WakeHistory
    attempts: RetryAttempts
    targets: Mapping[RecipientKind, WriteTarget]
    hand_over: HandOver
    receipts: Receipts
    askers: Askers
    held_before: list[tuple[str, str, str, int, int, float]]
    probes: Probes
    reconciler: Reconciler
    renames: Renames
    reopenings: Reopenings
    endings: Endings
    moves: Moves
    notices: Notices
    expected: ExpectationTable
    jobs: JobParts
    pruner: Pruner
    ended_programs: EndedPrograms
    stalls: StallTable
    task_stalls: StallTable
    alerts: AlertTable
    open_work: OpenWork


def build_sessions(setup: Setup, store: Store) -> Sessions:
    """Build the empty tables of sessions, which :func:`load_state` fills."""
    processes = Processes(setup.box)
    instances = Instances(processes, store, time.time, setup.config.remember_days * DAY_S)
    services = ServiceTable(processes, store, time.time, os.path.dirname(setup.store))
    children = Children(instances, store, time.time)
    harnesses = [harness for _, harness in setup.plugins.harnesses()]
    setup.box.harnesses.register(map(make_harness_kind, harnesses))
    recipients = LocalRecipients(
        setup.own.user,
        setup.own.host,
        instances,
        services,
        children,
        lambda: [session for harness in harnesses for session in sessions_in_all_profiles(harness, setup.environ)],
        setup.config.human_inbox,
    )
    return Sessions(instances, Successors(instances, store), services, children, recipients, harnesses)


def load_state(setup: Setup, store: Store, sessions: Sessions, client: Client, log: EventLog) -> State:
    """Load the previous run's state, and the sessions that joined while no node ran. Call this in a thread.

    *Errors*: StoreError, FolderError, FilingFailed.
    """
    config, folder = setup.config, os.path.dirname(setup.store)
    instances, successors, children = sessions.instances, sessions.successors, sessions.children
    mutes, wakes, attempts = MuteLists(store, time.time), WakeHistory(store), RetryAttempts(config.wake_retry)
    for table in (instances, successors, sessions.services, children, mutes, wakes):
        table.load()
    attempts.load(store)
    shared_mutes = SharedMutes(client, mutes)

    def copy_mutes(original: str, copy: str) -> None:
        mutes.copy(original, copy)
        shared_mutes.publish()

    successors.on_copy = copy_mutes
    targets = open_mailboxes(folder, store, client.settings, UnreadLimit(config.max_unread, config.max_unread_bytes))
    hand_over = HandOver(client, targets, children)
    hand_over.find()
    index = _open_index(setup, store, instances, client, targets, sessions.recipients.node)
    receipts = Receipts(index, store, mutes, time.time, sessions.recipients.node)
    reconciler = Reconciler(client, instances, children, hand_over, successors)
    endings = Endings(instances, reconciler, successors, store, time.time)
    endings.load()
    notices = Notices(store, receipts, successors, client.settings.max_text_bytes)
    expected = ExpectationTable(store, notices)
    expected.load()
    jobs = _load_jobs(setup, store, sessions.recipients, notices, log)
    logs = JobLogs(jobs.local.folder, jobs.table, notices)
    pruner = Pruner(setup.make_client(), store, instances, children, mutes, wakes, index, jobs.table, logs)
    try:
        before, has_run = find_state_folder(client)
        reconciler.recover(targets[RecipientKind.INSTANCE].folder.root, time.time() - config.remember_days * DAY_S)
        with suppress(SotbusError):  # the next pass tries again
            endings.update()
        sessions.services.recover(is_new_store=store.is_new)
        if has_run:
            _warn_of_lost_state(before, folder, store, instances, log)
        announce_state(client, folder)
        node_presence.announce(client)
    except OSError as error:  # a node can still deliver on a full or read-only comm folder
        log.warning("sessions not recovered", error=str(error))
    shared_mutes.publish()
    person = _open_inbox(setup, sessions, client, log)
    stalls = StallTable(store, notices, person.address)
    askers = Askers(store, instances.processes, folder, sessions.recipients.node)
    askers.load()
    summary = open_work_path(client.folder, client.box.declared_host)
    return State(
        setup=setup,
        store=store,
        sessions=sessions,
        mutes=mutes,
        shared_mutes=shared_mutes,
        wakes=wakes,
        attempts=attempts,
        targets=targets,
        hand_over=hand_over,
        receipts=receipts,
        askers=askers,
        held_before=receipts.held.totals(),
        probes=Probes(store, instances, index),
        reconciler=reconciler,
        renames=Renames(instances, reconciler, sessions.harnesses, setup.environ),
        reopenings=Reopenings(client, instances, sessions.harnesses, setup.environ),
        endings=endings,
        moves=Moves(client, instances, successors, sessions.recipients.node),
        notices=notices,
        expected=expected,
        jobs=jobs,
        pruner=pruner,
        ended_programs=EndedPrograms(setup.make_client(), pruner, reconciler, expected, receipts.held),
        alerts=AlertTable(store),
        stalls=stalls,
        task_stalls=StallTable(store, notices, person.address, for_tasks=True),
        open_work=OpenWork(summary, notices, receipts, instances, jobs.table, expected, LossStalls(folder, stalls)),
    )


def _open_index(
    setup: Setup,
    store: Store,
    instances: Instances,
    client: Client,
    targets: Mapping[RecipientKind, WriteTarget],
    node: str,
) -> MessageIndex:
    folders = {**{kind: target.folder for kind, target in targets.items()}, RecipientKind.HANDLE: client.folder}
    clients = {kind: client.with_folder(folder) for kind, folder in folders.items()}
    for reader in clients.values():
        reader.settings = Settings(inbox_read_wait_s=LOOK_WAIT_S)  # these clients only read mailboxes
    writes = {kind: manager for kind, target in targets.items() if isinstance(manager := target.manager(), Writes)}

    def list_active() -> list[str]:
        """List the known sessions, and the programs that got a reply after they had left."""
        names = os.listdir(folders[RecipientKind.INSTANCE].root)
        programs = [name.removesuffix(".jsonl") for name in names if PROGRAM_MARK in name and name.endswith(".jsonl")]
        return [*(str(session.instance) for session in instances), *programs]

    active = None if store.is_new else list_active
    kept_s = setup.config.receipts_days * DAY_S
    return MessageIndex(os.path.dirname(setup.store), clients, kept_s, time.time, writes, active, node)


def _open_inbox(setup: Setup, sessions: Sessions, client: Client, log: EventLog) -> PersonInbox:
    """Reserve the name of the person's inbox. Only a name that the config gives displaces a session's."""
    person = sessions.recipients.person
    if "human_inbox" not in setup.config.given:
        labels = [session.label for session in sessions.instances.running() if session.label]
        if is_name_taken(person.name, client, os.path.dirname(setup.store), labels):
            person.give_up_name()
    person.open(sessions.services)
    if person.trouble:
        log.warning("no inbox for the person", error=str(person.trouble))
    return person


def _load_jobs(setup: Setup, store: Store, recipients: LocalRecipients, notices: Notices, log: EventLog) -> JobParts:
    folder = JobFolder(os.path.dirname(setup.store))
    table = JobTable(store, notices, folder, lambda: recipients.person.address)
    table.load()
    schedulers = [scheduler for _, scheduler in setup.plugins.schedulers()]
    scheduled = ScheduledJobs(table, schedulers, notices.look_now, log)
    local = LocalJobs(table, recipients.instances.processes, folder, SubmittedJobs(scheduled), notices.look_now)
    return JobParts(table, local, scheduled, LateJobs(table, local, scheduled, notices.look_now))


def _warn_of_lost_state(before: str, folder: str, store: Store, instances: Instances, log: EventLog) -> None:
    """Warn if an earlier run's state is not in use. ``before`` is that run's state folder."""
    if os.path.realpath(before) != os.path.realpath(folder) and os.path.isdir(before):
        reason = "mail in the previous folder is no longer read; set node.state to that folder to restore it"
        log.warning("state folder changed", path=before, folder=folder, reason=reason)
    elif store.is_new:
        log.warning("store rebuilt", count=len(instances.sessions), reason=LOST)


def open_mailboxes(
    state: str, store: Store, settings: Settings, limit: UnreadLimit
) -> dict[RecipientKind, WriteTarget]:
    """Create the mail folders in the node's state folder, and return a write target for each kind of mailbox.

    This also finds out which of the previous run's interrupted writes reached their mailboxes.

    *Errors*: FolderError, FilingFailed, StoreError.
    """
    targets = {}
    for kind in FOLDERS:
        folder = StateMail(DEFAULTS, state, kind)
        folder.ensure()
        keep_folder(folder.root)
        folder.manager = Writes(folder.manager)
        manager = partial(getattr, folder, "manager")
        settle_open(store, folder, manager, settings.inbox_lock_wait_s)
        targets[kind] = WriteTarget(folder, manager, store, settings, unread_limit=limit)
    return targets
