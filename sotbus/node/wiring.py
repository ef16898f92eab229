"""Construction of the node's session tables, mailboxes, send pipeline and wake loop, and their periodic upkeep."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.comm.mailbox.state_folder import FOLDERS, StateMail, announce_state, find_state_folder
from sotbus.comm.session import node_presence
from sotbus.comm.session.budget import pause_reason
from sotbus.comm.settings import Settings
from sotbus.errors import SotbusError
from sotbus.jobs.folder import JobFolder
from sotbus.machine.harnesses import make_harness_kind, register
from sotbus.machine.process_watch import Processes
from sotbus.node.expect.asks import OpenAsks, Waits
from sotbus.node.expect.expectations import Expectations
from sotbus.node.expect.recipient import RecipientStates
from sotbus.node.expect.table import ExpectationTable
from sotbus.node.failed_turns import FailedTurns
from sotbus.node.filing.batch import WriteTarget
from sotbus.node.filing.settling import settle_open
from sotbus.node.filing.unread_limit import UnreadLimit
from sotbus.node.filing.writer import FolderWriter
from sotbus.node.handlers.agents import AgentService
from sotbus.node.handlers.authentication import Authenticator, Callers
from sotbus.node.handlers.held import HeldService
from sotbus.node.handlers.inbox import InboxService
from sotbus.node.handlers.jobs import JobService
from sotbus.node.handlers.overview import OverviewService
from sotbus.node.handlers.overview_jobs import JobsBySession
from sotbus.node.handlers.overview_rows import LocalSessions
from sotbus.node.handlers.peers import PeerService
from sotbus.node.handlers.recipient_note import RecipientNotes
from sotbus.node.handlers.recipients import Roster
from sotbus.node.handlers.sessions import SessionService
from sotbus.node.handlers.table import Handlers
from sotbus.node.held.courier import Courier
from sotbus.node.held.returns import Returns
from sotbus.node.jobs.local import LocalJobs
from sotbus.node.jobs.scheduled import ScheduledJobs
from sotbus.node.jobs.table import JobTable
from sotbus.node.messages.index import MessageIndex, Writes
from sotbus.node.messages.messages import MessageQueries
from sotbus.node.messages.mutes import MuteLists
from sotbus.node.messages.receipts import Receipts
from sotbus.node.notices import Notices
from sotbus.node.notify.notifications import Notifications
from sotbus.node.pauses import Pauses
from sotbus.node.pruning.job_logs import JobLogs
from sotbus.node.pruning.probes import Probes
from sotbus.node.pruning.pruner import Pruner
from sotbus.node.send.admission import Admission, Rates
from sotbus.node.send.deliveries import Deliveries
from sotbus.node.send.held import HeldMail
from sotbus.node.send.pipeline import Counters, Pipeline, Waiters
from sotbus.node.send.repeats import Repeats
from sotbus.node.sessions.directory import LocalRecipients
from sotbus.node.sessions.endings import Endings
from sotbus.node.sessions.hand_over import HandOver
from sotbus.node.sessions.instances import Instances
from sotbus.node.sessions.reconciler import Reconciler
from sotbus.node.sessions.services import ServiceTable
from sotbus.node.sessions.subagents import Children
from sotbus.node.sessions.successors import Successors
from sotbus.node.stalls.copies import NoticeCopies
from sotbus.node.stalls.disk import DiskStalls
from sotbus.node.stalls.links import LinkStalls
from sotbus.node.stalls.schedulers import SchedulerStalls
from sotbus.node.stalls.sessions import SessionStalls
from sotbus.node.stalls.table import StallTable
from sotbus.node.stalls.watch import StallWatch
from sotbus.node.store.database import LOST
from sotbus.node.store.store import KEPT_S
from sotbus.node.wake.attempts import Attempts
from sotbus.node.wake.history import WakeHistory
from sotbus.node.wake.loop import LOOK_S, WakeLoop
from sotbus.node.wake.mail import Changes, SessionMail
from sotbus.node.wake.status import Statuses
from sotbus.node.wake.wakers import CommandWaker, Wakers
from sotbus.plugin.harnesses import sessions_in_all_profiles
from sotbus.resolve.local import HANDLE, INSTANCE, SERVICE, SUBAGENT
from sotbus.runtime.threads import run_in_thread
from sotbus.runtime.ticks import tick
from sotbus.wire.operations import PROBE

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from sotbus.comm.session.client import Client
    from sotbus.comm.settings import Settings
    from sotbus.node.config import Setup
    from sotbus.node.filing.writer import Workers
    from sotbus.node.log.log import EventLog
    from sotbus.node.notify.notifications import NotifyingWaker
    from sotbus.node.send.routing import Router
    from sotbus.node.store.store import Store
    from sotbus.node.values import Outgoing
    from sotbus.plugin.guards import GuardedWaker
    from sotbus.plugin.protocols import Waker
    from sotbus.resolve.directory import RegisteredSession

DAY_S = 86_400.0

LOOK_AT_FOLDER_S = 5.0

LOOK_WAIT_S = 0.25
"""Seconds that a message search waits for a locked mailbox before skipping it. The next search tries it again."""

SAVED_EVERY_S = 60.0
"""Seconds between saves of the sessions' last-call times, and between updates of the message index."""


class AddressParts:
    """The parts of a node that serve addresses: sessions, services, their mailboxes and the send pipeline."""

    def __init__(self, setup: Setup, store: Store) -> None:
        config = setup.config
        self._setup = setup
        self._store = store
        processes = Processes(setup.box)
        self._remember_s = config.remember_days * DAY_S
        self.instances = Instances(processes, store, time.time, self._remember_s)
        self.successors = Successors(self.instances, store)
        self.services = ServiceTable(processes, store, time.time, os.path.dirname(setup.store))
        self.children = Children(self.instances, store, time.time)
        harnesses = [harness for _, harness in setup.plugins.harnesses()]
        register(map(make_harness_kind, harnesses))
        self._harnesses = harnesses
        self.recipients = LocalRecipients(
            setup.own.user,
            setup.own.host,
            self.instances,
            self.services,
            self.children,
            lambda: [session for harness in harnesses for session in sessions_in_all_profiles(harness, setup.environ)],
            config.human_inbox,
        )
        self.person = self.recipients.person
        self._callers = Callers(processes, self.instances, self.services, self.children)
        self._limit = UnreadLimit(config.max_unread, config.max_unread_bytes)
        self._receipts_s = config.receipts_days * DAY_S
        self._mutes = MuteLists(store, time.time)
        self._wakes = WakeHistory(store)
        self._attempts = Attempts(config.wake_retry)
        rates, anonymous = (Rates(most, time.monotonic) for most in (config.sender_per_min, config.anonymous_per_min))
        self._admission = Admission(self._mutes, rates, anonymous)

    def load(self, client: Client, log: EventLog) -> None:
        """Load the previous run's state, and the sessions that joined while no node ran. Call this in a thread.

        *Errors*: StoreError, FolderError, FilingFailed.
        """
        self.instances.load()
        self.successors.load()
        self.services.load()
        self.children.load()
        self._mutes.load()
        self._wakes.load()
        self._attempts.load(self._store)
        state = os.path.dirname(self._setup.store)
        self._targets = open_mailboxes(state, self._store, client.settings, self._limit)
        self._hand_over = HandOver(client, self._targets, self.children)
        self._hand_over.find()
        folders = {**{kind: target.folder for kind, target in self._targets.items()}, HANDLE: client.folder}
        clients = {kind: client.with_folder(folder) for kind, folder in folders.items()}
        for reader in clients.values():
            reader.settings = Settings(inbox_read_wait_s=LOOK_WAIT_S)  # these clients only read mailboxes
        writes = {
            kind: manager for kind, target in self._targets.items() if isinstance(manager := target.manager(), Writes)
        }
        active = None if self._store.is_new else lambda: [str(session.instance) for session in self.instances]
        self.index = index = MessageIndex(state, clients, self._receipts_s, time.time, writes, active)
        self._receipts = Receipts(index, self._store, self._mutes, time.time, self.recipients.node)
        self._held_before = self._receipts.held.totals()
        self._probes = Probes(self._store, self.instances, index)
        self._reconciler = Reconciler(client, self.instances, self.children, self._hand_over, self.successors)
        self.endings = Endings(self.instances, self._reconciler, self.successors, self._store, time.time)
        self.endings.load()
        self._notices = Notices(self._store, self._receipts, self.successors, client.settings.max_text_bytes)
        self._expected = ExpectationTable(self._store, self._notices)
        self._expected.load()
        self._load_jobs(JobFolder(state), log)
        tables = (self.instances, self.children, self._mutes, self._wakes)
        logs = JobLogs(self.local_jobs.folder, self.jobs, self._notices)
        self._pruner = Pruner(self._setup.make_client(), self._store, *tables, index, self.jobs, logs)
        try:
            self._recover(client, state, log)
        except OSError as error:  # a node can still deliver on a full or read-only comm folder
            log.warning("sessions not recovered", error=str(error))
        self.person.open(self.services)
        if self._setup.config.human_inbox and self.person.trouble:
            log.warning("no inbox for the person", error=str(self.person.trouble))
        self.pauses = Pauses(self.instances, self._reconciler, self._setup.config.wake_budget)
        self._stalls = StallTable(self._store, self._notices, self.person.address)

    def _load_jobs(self, folder: JobFolder, log: EventLog) -> None:
        """Load the tracked jobs, and build the parts that watch them. *Errors*: StoreError, FolderError."""
        self.jobs = JobTable(self._store, self._notices, folder)
        self.jobs.load()
        schedulers = [scheduler for _, scheduler in self._setup.plugins.schedulers()]
        self.local_jobs = LocalJobs(self.jobs, self.instances.processes, folder, self._notices.look_now)
        self.scheduled_jobs = ScheduledJobs(self.jobs, schedulers, self._notices.look_now, log)

    def _recover(self, client: Client, state: str, log: EventLog) -> None:
        """Recover sessions and services from disk, and warn of lost state. *Errors*: StoreError, OSError."""
        before, has_run = find_state_folder(client)
        self._reconciler.recover(self._targets[INSTANCE].folder.root, time.time() - self._remember_s)
        with suppress(SotbusError):  # the next pass tries again
            self.endings.update()
        self.services.recover(is_new_store=self._store.is_new)
        if has_run and os.path.realpath(before) != os.path.realpath(state) and os.path.isdir(before):
            reason = "mail in the previous folder is no longer read; set node.state to that folder to restore it"
            log.warning("state folder changed", path=before, folder=state, reason=reason)
        elif has_run and self._store.is_new:
            log.warning("store rebuilt", count=len(self.instances.sessions), reason=LOST)
        announce_state(client, state)
        node_presence.announce(client)

    def open(
        self,
        router: Router,
        folder: FolderWriter,
        make_workers: Callable[[], Workers],
        folder_trouble: Callable[[], str],
        log: EventLog,
    ) -> Handlers:
        """Build the objects that send messages, and return the handlers of requests.

        This also creates the mailbox writers in ``self.writers``, which the caller must run.

        :param folder: the writer of the handles' mailboxes, which are in the comm folder (``~/.sot-comm``).
        :param folder_trouble: returns why the node cannot use that folder, or ``""``.
        """
        receipts = self._receipts
        self.writers = {kind: FolderWriter(target, make_workers()) for kind, target in self._targets.items()}
        self.writers[HANDLE] = folder
        self.counters, self.waiters = Counters(log.warning), Waiters()
        mail = SessionMail(receipts.index.clients, self.services, self._reconciler)
        plugin_wakers = self._setup.plugins.wakers(self._setup.facts())
        config, waits, wakers = self._setup.config, Waits(), self._wakers(plugin_wakers, log)
        self.statuses = statuses = Statuses(
            self.instances,
            self.endings,
            mail,
            self._wakes,
            wakers,
            self._harnesses,
            self._setup.environ,
            config.wake_budget,
            lambda instance: bool(waits.asked_by(instance)),
            attempts=self._attempts,
        )
        self.wakes = self._wake_loop(router, mail, wakers, log)
        self.notifications = self._notifications(plugin_wakers, log)
        sessions = LocalSessions(self.recipients, mail, statuses, self.jobs, self.successors)
        overview = OverviewService(router, sessions, receipts)
        self._repeats = Repeats(self._store, folder, receipts.is_taken)

        def show_failure(new: Outgoing, error: SotbusError) -> None:
            if new.sender.label != PROBE:  # doctor reports it
                overview.events.failed(new, error)

        deliveries = Deliveries(self.recipients.node, router.links, self.writers, receipts, self._hand_over)
        self.held = HeldMail(router, deliveries.remote, receipts, config.max_held, config.max_held_bytes)
        self.held.restore(self._held_before)
        disk = DiskStalls(self._store, folder.target.folder.root, folder_trouble)
        self.stalls = self._stall_watch(router, mail, disk)
        pipeline = Pipeline(
            self._repeats,
            router,
            self._admission,
            deliveries,
            on_filed=(
                self.counters.filed,
                receipts.filed,
                self.waiters.filed,
                self.wakes.filed,
                overview.filed,
                self.notifications.filed,
            ),
            on_failed=(self.counters.failed, self.waiters.failed, disk.failed, show_failure),
            held=self.held,
            on_late=(self.wakes.expect_backlog,),
        )
        returns = Returns(self._store, receipts.held, self._notices, self.person, log, self.waiters.returned)
        self.courier = Courier(self.held, pipeline, receipts, self._store, returns)
        auth = Authenticator(self._callers, router, mail)
        self.pipeline = pipeline
        states = RecipientStates(
            router, receipts, statuses, self.successors, self._awaited_jobs, self.stalls.is_reported
        )
        self.expectations = Expectations(
            self._expected, pipeline, receipts, states, mail, self.successors, self._notices.look_now
        )
        messages, roster = MessageQueries(receipts), Roster(router, receipts.index.clients, sessions)
        asks = OpenAsks(waits, receipts, states, pipeline.deliveries.remote)
        notes = RecipientNotes(router, mail.clients[HANDLE], statuses)
        return Handlers(
            AgentService(auth, pipeline, messages, self.waiters, self.expectations, asks, roster, overview, notes),
            SessionService(
                auth,
                router,
                self.wakes,
                notes,
                self._reconciler,
                self._hand_over,
                self.pauses,
                self._pruner,
                self._probes,
            ),
            PeerService(pipeline, messages, roster, self.expectations, asks, notes),
            JobService(auth, pipeline, self.jobs, self.local_jobs, self.scheduled_jobs, self._notices),
            InboxService(auth, self.person, receipts.index.clients[SERVICE]),
            HeldService(auth, self.held, receipts, returns, router.nodes),
            overview,
            self.notifications,
        )

    def _awaited_jobs(self, session: RegisteredSession) -> list[str]:
        return JobsBySession(self.jobs.unfinished(), self.successors.current).awaited_by(session, self.recipients.node)

    def retry_mail(self) -> None:
        """Try held mail and unsent notices again, because a link has come up or the peers have changed."""
        self.courier.try_now()
        self._notices.retry_now()

    async def send_notices(self) -> None:
        """Send the node's notices until cancelled. Call :meth:`open` first. *Errors*: SotbusError."""
        await self._notices.run(self.pipeline)

    def _stall_watch(self, router: Router, mail: SessionMail, disk: DiskStalls) -> StallWatch:
        """Build the watch that reports stuck work to the person, with a source for each kind of subject."""
        budget, agents = self._setup.config.wake_budget, partial(_read_agents, router)

        def version() -> object:
            return self._reconciler.version, self.endings.version

        def is_paused(session: RegisteredSession) -> bool:
            return bool(pause_reason(mail.last_record(session), budget))

        sessions = self.instances, self.successors, self.endings, self.statuses, mail
        sources = (
            disk,
            SessionStalls(*sessions, self.jobs, self._expected, agents, version, time.time),
            LinkStalls(router, self.held, self._expected, self._store, time.time),
            SchedulerStalls(self.jobs, self.scheduled_jobs),
        )
        copies = NoticeCopies(self._store, self._notices, router, is_paused)
        node, on_notice = self.recipients.node, self._notices.look_now
        return StallWatch(sources, self._stalls, copies, self.notifications, node, on_notice, version, time.time)

    def _notifications(self, plugin_wakers: Sequence[tuple[str, GuardedWaker]], log: EventLog) -> Notifications:
        """Build the sender of notifications. It uses the plugins that can notify the person, or else the wake command.

        A command that was written for an earlier release expects only wakes. Such a config has no inbox and no budget.
        """
        config = self._setup.config
        wakers: list[tuple[str, NotifyingWaker]] = [(name, waker) for name, waker in plugin_wakers if waker.notifies]
        if not wakers and config.wake_command is not None and (config.human_inbox or config.wake_budget):
            wakers.append(("command", _command_waker(config.wake_command, log)))
        return Notifications(wakers, self.recipients.node, self.person.has_received, log, with_text=config.notify_text)

    def _wakers(self, plugin_wakers: Sequence[tuple[str, Waker]], log: EventLog) -> Wakers:
        """List the wakers: the agents' own watchers, the plugins' in the config's order, and last the wake command."""
        config, others = self._setup.config, list(plugin_wakers)
        if config.wake_command is not None:
            others.append(("command", _command_waker(config.wake_command, log)))
        return Wakers(others, self.instances.processes, uses_hook=config.wake_hook)

    def _wake_loop(self, router: Router, mail: SessionMail, wakers: Wakers, log: EventLog) -> WakeLoop:
        agents = partial(_read_agents, router)
        self._failed_turns = FailedTurns(
            self._attempts,
            self._store,
            self.instances,
            self.statuses,
            self._notices,
            self.pauses,
            mail.last_record,
            agents,
        )
        changes, charge = Changes(self.instances, mail), self._failed_turns.charge
        return WakeLoop(self.instances, mail, changes, self._wakes, wakers, agents, self.statuses, charge, log)

    async def retry_failed_turns(self) -> None:
        """Wake agents again after a limit or an outage, until cancelled. Call :meth:`open` first."""
        await self._failed_turns.run(self.wakes.changed)

    async def reconcile(self) -> None:
        """Periodically update the node's session tables from the sessions' record files, until cancelled."""
        thread = trio.CapacityLimiter(1)  # not shared, since the comm folder may hang
        while True:
            await tick(LOOK_S)
            with suppress(SotbusError):  # a full disk, say: hooks report it, and the next pass retries
                await run_in_thread(self._read_sessions, thread)

    def _read_sessions(self) -> None:
        self._reconciler.run()
        self.endings.update()

    async def run(self) -> None:
        """Do the sessions' periodic upkeep until cancelled. *Errors*: SotbusError.

        Each pass moves the unread mail of finished subagents to their parent sessions. It also marks sessions whose
        process has died as parked (not running, but resumable), removes test sessions left by
        ``sotbus doctor --probe``, and saves the time of each session's last request to the node.
        """
        thread = trio.CapacityLimiter(1)
        while True:
            await run_in_thread(self._hand_over.retry, thread)
            await run_in_thread(self.instances.park_dead, thread)
            with suppress(SotbusError):  # the next pass retries
                await run_in_thread(self._probes.remove, thread)
            await trio.sleep(SAVED_EVERY_S)
            await run_in_thread(self.instances.save_calls, thread)

    async def take_up_messages(self) -> None:
        """Periodically add new messages to the index that finds a message by its ID, until cancelled.

        The index is built from the mailboxes, so a message must be added before it is deleted from its mailbox as old
        mail.

        *Errors*: StoreError.
        """
        thread = trio.CapacityLimiter(1)  # not shared, since the comm folder may hang
        while True:
            await trio.sleep(SAVED_EVERY_S)
            await run_in_thread(self._receipts.index.update, thread)

    def expire(self) -> None:
        """Delete expired records and mailboxes. Call this in a thread. *Errors*: StoreError, OSError."""
        self._repeats.expire()
        self._mutes.expire()
        self._receipts.expire(time.time() - self._receipts_s)
        self._hand_over.remove_old(time.time() - 2 * KEPT_S)
        self._receipts.index.drop_missing(SUBAGENT)
        self._pruner.expire(self._remember_s)
        self.successors.expire(time.time() - self._remember_s)
        self._notices.expire(time.time() - self._receipts_s)
        self._expected.expire(time.time() - 2 * KEPT_S)
        self.jobs.expire(time.time() - self._receipts_s)
        self.local_jobs.remove_leftovers()


async def _read_agents(router: Router) -> Mapping[str, Any]:
    return (await router.snapshot(trio.current_time() + LOOK_AT_FOLDER_S)).agents


def _command_waker(path: str, log: EventLog) -> CommandWaker:
    return CommandWaker(path, lambda why: log.warning("wake failed", error=why))


def open_mailboxes(state: str, store: Store, settings: Settings, limit: UnreadLimit) -> dict[str, WriteTarget]:
    """Create the mail folders in the node's state folder, and return a write target for each kind of mailbox.

    This also finds out which of the previous run's interrupted writes reached their mailboxes.

    *Errors*: FolderError, FilingFailed, StoreError.
    """
    targets = {}
    for kind in FOLDERS:
        folder = StateMail(state, kind)
        folder.ensure()
        folder.manager = Writes(folder.manager)
        manager = partial(getattr, folder, "manager")
        settle_open(store, folder, manager, settings.inbox_lock_wait_s)
        targets[kind] = WriteTarget(folder, manager, store, settings, unread_limit=limit)
    return targets
