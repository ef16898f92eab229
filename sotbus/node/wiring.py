"""Construction of the parts that serve addresses: the send pipeline, the wake loop, the watches and the handlers."""

from __future__ import annotations

import time
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.comm.session.budget import pause_reason
from sotbus.comm.session.mail import Mailbox
from sotbus.comm.session.pool import members
from sotbus.config.loader import config_folder
from sotbus.errors import SotbusError
from sotbus.node.expect.asks import OpenAsks, Waits
from sotbus.node.expect.expectations import Expectations
from sotbus.node.expect.recipient import RecipientStates
from sotbus.node.failed_turns import FailedTurns
from sotbus.node.filing.writer import FolderWriter
from sotbus.node.following import Forwarder
from sotbus.node.handlers.agents import AgentService
from sotbus.node.handlers.authentication import Authenticator, Callers
from sotbus.node.handlers.boxes import BoxService
from sotbus.node.handlers.dismissals import DismissalService
from sotbus.node.handlers.held import HeldService
from sotbus.node.handlers.inbox import InboxService
from sotbus.node.handlers.jobs import JobService
from sotbus.node.handlers.moved import MovedService
from sotbus.node.handlers.needs import NeedsService
from sotbus.node.handlers.overview import OverviewService
from sotbus.node.handlers.overview_jobs import JobsBySession
from sotbus.node.handlers.overview_rows import LocalSessions
from sotbus.node.handlers.own_work import OwnWork
from sotbus.node.handlers.peers import PeerService
from sotbus.node.handlers.recipient_note import RecipientNotes
from sotbus.node.handlers.recipients import Roster
from sotbus.node.handlers.sessions import SessionService
from sotbus.node.handlers.table import Handlers
from sotbus.node.held.courier import Courier
from sotbus.node.held.returns import Returns
from sotbus.node.messages.messages import MessageQueries
from sotbus.node.notify.mail import MailAlerts
from sotbus.node.notify.notifications import Notifications
from sotbus.node.notify.switch import NotifierSwitch
from sotbus.node.pauses import Pauses
from sotbus.node.send.admission import Admission, Rates
from sotbus.node.send.deliveries import Deliveries
from sotbus.node.send.held import HeldMail
from sotbus.node.send.pipeline import Counters, Pipeline, Waiters
from sotbus.node.send.repeats import Repeats
from sotbus.node.stalls.copies import NoticeCopies
from sotbus.node.stalls.disk import DiskStalls
from sotbus.node.stalls.inspector import SessionInspector
from sotbus.node.stalls.links import LinkStalls
from sotbus.node.stalls.mailboxes import SessionMailboxes
from sotbus.node.stalls.pending import PendingWork
from sotbus.node.stalls.schedulers import SchedulerStalls
from sotbus.node.stalls.sessions import SessionStalls, Watchlist
from sotbus.node.stalls.spawns import SpawnStalls
from sotbus.node.stalls.tasks import TaskStalls
from sotbus.node.stalls.unread import UnreadReader
from sotbus.node.stalls.watch import StallWatch
from sotbus.node.tasks import TaskFailures
from sotbus.node.upkeep import Upkeep
from sotbus.node.wake.loop import WakeLoop, build_wake_loop
from sotbus.node.wake.mail import Changes, SessionMail
from sotbus.node.wake.reach import WakerReach
from sotbus.node.wake.status import MailFacts, SessionFacts, Statuses, TurnFacts
from sotbus.node.wake.wakers import COMMAND, CommandWaker, Wakers
from sotbus.resolve.local import HANDLE, INSTANCE, SERVICE
from sotbus.wire.operations import PROBE

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from sotbus.node.filing.writer import Workers
    from sotbus.node.log.log import EventLog
    from sotbus.node.send.routing import Router
    from sotbus.node.state import State
    from sotbus.node.values import Outgoing
    from sotbus.plugin.guards import GuardedWaker
    from sotbus.plugin.protocols import Waker
    from sotbus.resolve.directory import RegisteredSession

LOOK_AT_FOLDER_S = 5.0


@dataclass(frozen=True)
class Waking:
    """The parts that judge sessions, wake them, and notify the person."""

    mail: SessionMail
    waits: Waits
    statuses: Statuses
    pauses: Pauses
    failed_turns: FailedTurns
    loop: WakeLoop
    notifications: Notifications
    notifiers: NotifierSwitch

    async def follow_notifiers(self) -> None:
        """Apply ``sotbus notify --add`` and ``--remove`` from other hosts, until cancelled."""
        await self.notifiers.run(self.notifications)

    async def retry_failed_turns(self) -> None:
        """Wake agents again after a limit or an outage, until cancelled."""
        await self.failed_turns.run(self.loop.schedule.changed)


@dataclass(frozen=True)
class Parts:
    """The parts of a serving node. The caller must run the ``writers``, the :meth:`tasks` and :meth:`watch_tasks`."""

    state: State
    waking: Waking
    writers: Mapping[str, FolderWriter]
    counters: Counters
    waiters: Waiters
    held: HeldMail
    pipeline: Pipeline
    courier: Courier
    forwarder: Forwarder
    expectations: Expectations
    stalls: StallWatch
    task_stalls: TaskStalls
    notes: RecipientNotes
    upkeep: Upkeep
    handlers: Handlers

    def tasks(self) -> Sequence[Callable[[], Awaitable[None]]]:
        """Return the background tasks. Each runs until it is cancelled."""
        return (
            self.upkeep.run,
            self.upkeep.reconcile,
            self.upkeep.take_up_messages,
            self.waking.loop.run,
            self.waking.retry_failed_turns,
            self.send_notices,
            self.courier.run,
            self.forwarder.run,
            self.expectations.run,
            self.stalls.run,
            self.notes.run,
            self.waking.notifications.run,
            self.state.jobs.local.run,
            self.state.jobs.scheduled.run,
            self.state.jobs.late.run,
        )

    async def watch_tasks(self) -> None:
        """Report the background tasks that keep failing, until cancelled."""
        await self.task_stalls.run(self.pipeline)

    async def send_notices(self) -> None:
        """Send the node's notices until cancelled. *Errors*: SotbusError."""
        await self.state.notices.run(self.pipeline)

    def retry_mail(self) -> None:
        """Try held mail and unsent notices again, because a link has come up or the peers have changed."""
        self.courier.try_now()
        self.state.notices.retry_now()


def build_parts(
    state: State,
    router: Router,
    folder: FolderWriter,
    make_workers: Callable[[], Workers],
    folder_trouble: Callable[[], str],
    log: EventLog,
) -> Parts:
    """Build the parts of a serving node. This does not block.

    :param folder: the writer of the handles' mailboxes, which are in the comm folder (``~/.sot-comm``).
    :param folder_trouble: returns why the node cannot use that folder, or ``""``.
    """
    config, store, receipts, notices, jobs = state.setup.config, state.store, state.receipts, state.notices, state.jobs
    sessions, recipients, successors = state.sessions, state.sessions.recipients, state.sessions.successors
    writers = {**{kind: FolderWriter(target, make_workers()) for kind, target in state.targets.items()}, HANDLE: folder}
    counters, waiters, waking = Counters(log.warning), Waiters(), _build_waking(state, router, log)
    mail, statuses, wakes, notifications = waking.mail, waking.statuses, waking.loop, waking.notifications
    listed = LocalSessions(recipients, mail, statuses, jobs.table, successors, state.endings, state.expected)

    def show_failure(new: Outgoing, error: SotbusError) -> None:
        if new.sender.label != PROBE:  # doctor reports it
            overview.events.failed(new, error)

    def awaited_jobs(session: RegisteredSession) -> list[str]:
        return JobsBySession(jobs.table.outstanding(), successors.current).awaited_by(session, recipients.node)

    deliveries = Deliveries(recipients.node, router.links, writers, receipts, state.hand_over)
    held = HeldMail(router, deliveries.remote, receipts, config.max_held, config.max_held_bytes)
    held.restore(state.held_before)
    disk = DiskStalls(store, jobs.table, folder.target.folder.root, folder_trouble, wakes.schedule.wake_again)
    task_stalls = TaskStalls(TaskFailures(log), state.task_stalls, disk, notices, notifications, recipients.node)
    stalls = _build_stall_watch(state, router, waking, held, disk, task_stalls)
    inbox = Mailbox(mail.clients[SERVICE], recipients.person.name.lower()) if recipients.person.name else None
    work = OwnWork(router, stalls, jobs.table, notices, listed, inbox)
    boxes = BoxService(router, work)
    overview = OverviewService(router, listed, receipts, NeedsService(router, work, boxes))
    repeats = Repeats(store, folder, receipts.is_taken)
    rates, anonymous = (Rates(most, time.monotonic) for most in (config.sender_per_min, config.anonymous_per_min))
    forwarder = Forwarder(
        router, successors, state.hand_over, receipts, notices, state.expected, writers[INSTANCE], wakes.schedule.filed
    )
    alerts = MailAlerts(notifications, router, store, notices, with_text=config.notify_text)
    pipeline = Pipeline(
        repeats,
        router,
        Admission(state.mutes, rates, anonymous),
        deliveries,
        held=held,
        find_heir=successors.heir,
        is_awaited=waiters.is_awaited,
        announcer=alerts,
    )
    pipeline.subscribe(filed=counters.filed, failed=counters.failed)
    pipeline.subscribe(filed=receipts.filed)
    pipeline.subscribe(filed=waiters.filed, failed=waiters.failed)
    pipeline.subscribe(filed=wakes.schedule.filed, late=wakes.schedule.expect_backlog)
    pipeline.subscribe(failed=disk.failed)
    pipeline.subscribe(filed=overview.filed, failed=show_failure)
    pipeline.subscribe(filed=forwarder.filed)
    pipeline.subscribe(filed=state.open_work.filed)
    returns = Returns(store, receipts.held, notices, recipients.person, log, waiters.returned)
    courier = Courier(held, pipeline, receipts, store, returns)
    states = RecipientStates(router, receipts, statuses, successors, awaited_jobs, stalls.is_reported, disk.can_write)
    expectations = Expectations(
        state.expected, router, deliveries.remote, receipts, states, mail, successors, notices.look_now
    )

    callers = Callers(sessions.instances.processes, sessions.instances, sessions.services, sessions.children)
    auth, messages = Authenticator(callers, router, mail, successors), MessageQueries(receipts)
    roster = Roster(router, receipts.index.clients, listed)
    asks = OpenAsks(waking.waits, receipts, states, deliveries.remote)
    notes = RecipientNotes(router, mail.clients[HANDLE], statuses, forwarder)
    moved = MovedService(auth, router, state.moves, forwarder)
    handlers = Handlers(
        AgentService(auth, pipeline, messages, waiters, expectations, asks, roster, overview, notes, moved),
        SessionService(
            auth, router, wakes, notes, state.reconciler, state.hand_over, waking.pauses, state.pruner, state.probes
        ),
        PeerService(pipeline, messages, roster, expectations, asks, notes, states),
        JobService(auth, pipeline, jobs.table, jobs.local, jobs.scheduled, jobs.late, notices, stalls),
        InboxService(auth, recipients.person, receipts.index.clients[SERVICE]),
        DismissalService(auth, router, stalls),
        HeldService(auth, held, receipts, returns, router.nodes),
        moved,
        overview,
        boxes,
        notifications,
    )
    upkeep = Upkeep(state, repeats)
    return Parts(
        state,
        waking,
        writers,
        counters,
        waiters,
        held,
        pipeline,
        courier,
        forwarder,
        expectations,
        stalls,
        task_stalls,
        notes,
        upkeep,
        handlers,
    )


def _build_waking(state: State, router: Router, log: EventLog) -> Waking:
    """Build the wake loop. It tries the agents' own watchers, then the plugins' wakers, and last the wake command."""
    setup, config, instances = state.setup, state.setup.config, state.sessions.instances
    mail, waits = SessionMail(state.receipts.index.clients, state.sessions.services, state.reconciler), Waits()
    plugin_wakers = setup.plugins.wakers(setup.facts())
    others: list[tuple[str, Waker]] = [*plugin_wakers]
    if config.wake_command is not None:
        others.append((COMMAND, _command_waker(config.wake_command, log)))
    wakers = Wakers(others, instances.processes, uses_hook=config.wake_hook)

    def is_asking(instance: str) -> bool:
        return bool(waits.asked_by(instance))

    statuses = Statuses(
        sessions=SessionFacts(instances, state.endings, mail, budget=config.wake_budget, is_asking=is_asking),
        turns=TurnFacts(state.sessions.harnesses, instances.processes, setup.environ),
        reach=WakerReach(wakers, instances, mail, state.sessions.harnesses),
        mail=MailFacts(mail, state.wakes),
        attempts=state.attempts,
    )
    pauses, agents = Pauses(instances, state.reconciler, config.wake_budget), partial(_read_agents, router)
    failed_turns = FailedTurns(
        state.attempts, state.store, instances, statuses, state.notices, pauses, mail.last_record, agents
    )
    changes = Changes(instances, mail)
    loop = build_wake_loop(instances, mail, changes, state.wakes, wakers, agents, statuses, failed_turns.charge, log)
    notifiers = _build_notifiers(state, plugin_wakers, log)
    notifications = Notifications(notifiers.wakers, state.alerts, state.sessions.recipients.node, log, notifiers.look)
    return Waking(mail, waits, statuses, pauses, failed_turns, loop, notifications, notifiers)


def _build_notifiers(state: State, plugin_wakers: Sequence[tuple[str, GuardedWaker]], log: EventLog) -> NotifierSwitch:
    """Choose the notifiers: the plugins that can notify the person, or else the wake command.

    A command that was written for an earlier release expects only wakes. Such a config has no inbox and no budget.
    """
    config, fallback = state.setup.config, []
    if config.wake_command is not None and (config.human_inbox or config.wake_budget):
        fallback.append((COMMAND, _command_waker(config.wake_command, log)))
    return NotifierSwitch(
        state.setup, [(name, waker) for name, waker in plugin_wakers if waker.notifies], fallback, log
    )


def _build_stall_watch(
    state: State, router: Router, waking: Waking, held: HeldMail, disk: DiskStalls, tasks: TaskStalls
) -> StallWatch:
    """Build the watch that reports stuck work to the person, with a source for each kind of subject."""
    budget, agents, jobs = state.setup.config.wake_budget, partial(_read_agents, router), state.jobs

    def version() -> object:
        return state.reconciler.version, state.endings.version, jobs.table.version

    def is_paused(session: RegisteredSession) -> bool:
        return bool(pause_reason(waking.mail.last_record(session), budget))

    sources = (
        disk,
        _build_session_stalls(state, router, waking, version),
        SpawnStalls(waking.mail.clients[HANDLE], agents),
        LinkStalls(
            router, held, state.expected, state.notices, partial(members, config_folder(state.setup.environ)), time.time
        ),
        state.open_work.loss,
        SchedulerStalls(jobs.table, jobs.scheduled),
    )
    copies = NoticeCopies(state.store, state.notices, router, is_paused)
    node, on_notice = state.sessions.recipients.node, state.notices.look_now
    return StallWatch(
        sources, tasks.current, state.stalls, copies, waking.notifications, node, on_notice, version, time.time
    )


def _build_session_stalls(state: State, router: Router, waking: Waking, version: Callable[[], object]) -> SessionStalls:
    """Build the source of the sessions' stalls: a watchlist says when to look at each, and an inspector looks."""
    sessions = state.sessions
    jobs = state.jobs.table
    watchlist = Watchlist(
        instances=sessions.instances,
        successors=sessions.successors,
        endings=state.endings,
        jobs=jobs,
        last_record=waking.mail.last_record,
        clock=time.time,
    )
    mailboxes = SessionMailboxes(
        instances=sessions.instances, children=sessions.children, endings=state.endings, mail=waking.mail
    )
    reader = UnreadReader(
        successors=sessions.successors, receipts=state.receipts, expected=state.expected, jobs=jobs, clock=time.time
    )
    inspector = SessionInspector(
        successors=sessions.successors, statuses=waking.statuses, mailboxes=mailboxes, reader=reader, clock=time.time
    )
    return SessionStalls(
        watchlist=watchlist,
        inspector=inspector,
        pending=PendingWork(successors=sessions.successors, jobs=jobs, expected=state.expected, notices=state.notices),
        statuses=waking.statuses,
        agents=partial(_read_agents, router),
        sessions_version=version,
    )


async def _read_agents(router: Router) -> Mapping[str, Any]:
    return (await router.snapshot(trio.current_time() + LOOK_AT_FOLDER_S)).agents


def _command_waker(path: str, log: EventLog) -> CommandWaker:
    return CommandWaker(path, lambda why: log.warning("wake failed", error=why))
