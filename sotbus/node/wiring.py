"""Construction of a serving node: first the bus, then supervision on top of it, and last the handlers of requests."""

from __future__ import annotations

import time
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.client.session.mail import SessionMailbox
from sotbus.config.loader import config_folder
from sotbus.config.pool import members
from sotbus.core.send.admission import Admission, Rates
from sotbus.core.send.counters import Counters
from sotbus.core.send.deadlines import ServiceDeadlines
from sotbus.core.send.deliveries import Deliveries
from sotbus.core.send.held import HeldMail
from sotbus.core.send.pipeline import Pipeline
from sotbus.core.send.repeats import Repeats
from sotbus.core.send.waiters import Waiters
from sotbus.core.wake.changes import Changes
from sotbus.core.wake.command_waker import CommandWaker
from sotbus.core.wake.loop import WakeLoop, build_wake_loop
from sotbus.core.wake.mail import SessionMail
from sotbus.core.wake.reach import WakerReach
from sotbus.core.wake.status import MailFacts, SessionFacts, Statuses, TurnFacts
from sotbus.core.wake.wakers import COMMAND, Wakers
from sotbus.errors import SotbusError
from sotbus.links.name_hints import NameHints
from sotbus.node.handlers.agents import AgentService
from sotbus.node.handlers.asked import AskedQuestions
from sotbus.node.handlers.authentication import Authenticator, Callers
from sotbus.node.handlers.boxes import BoxService
from sotbus.node.handlers.dismissals import DismissalService
from sotbus.node.handlers.edits import ConfigEdits
from sotbus.node.handlers.fan_out import FanOutService
from sotbus.node.handlers.feed import FeedService
from sotbus.node.handlers.feed_workers import FeedWorkers
from sotbus.node.handlers.held import HeldService
from sotbus.node.handlers.inbox import InboxService
from sotbus.node.handlers.jobs import JobService
from sotbus.node.handlers.moved import MovedService
from sotbus.node.handlers.needs import NeedsService
from sotbus.node.handlers.oversight import Oversight
from sotbus.node.handlers.overview import OverviewService
from sotbus.node.handlers.own_work import OwnWork
from sotbus.node.handlers.peers import PeerService
from sotbus.node.handlers.recipient_note import RecipientNotes
from sotbus.node.handlers.recipients import Roster
from sotbus.node.handlers.service_names import ServiceNames
from sotbus.node.handlers.sessions import SessionService
from sotbus.node.handlers.show import ShowService
from sotbus.node.handlers.show_questions import SessionQuestions
from sotbus.node.handlers.table import Handlers
from sotbus.node.passing_on import PassingOn
from sotbus.node.upkeep import Upkeep
from sotbus.state.filing.writer import FolderWriter
from sotbus.state.messages.fates import Fates
from sotbus.state.messages.messages import MessageQueries
from sotbus.state.tasks import TaskFailures
from sotbus.supervision.expect.asks import OpenAsks, Waits
from sotbus.supervision.expect.expectations import Expectations
from sotbus.supervision.expect.open_questions import OpenQuestions
from sotbus.supervision.expect.recipient import RecipientStates
from sotbus.supervision.expect.turn_ends import TurnEnds
from sotbus.supervision.failed_turns import FailedTurns
from sotbus.supervision.following import Forwarder
from sotbus.supervision.held.courier import Courier
from sotbus.supervision.held.returns import Returns
from sotbus.supervision.notify.mail import MailAlerts
from sotbus.supervision.notify.notifications import Notifications
from sotbus.supervision.notify.switch import NotifierSwitch
from sotbus.supervision.overview_jobs import JobsBySession
from sotbus.supervision.overview_rows import LocalSessions
from sotbus.supervision.pauses import Pauses
from sotbus.supervision.pruning.probes import is_probe
from sotbus.supervision.service_pauses import ServicePauses
from sotbus.supervision.stalls.copies import NoticeCopies
from sotbus.supervision.stalls.disk import DiskStalls
from sotbus.supervision.stalls.inspector import SessionInspector
from sotbus.supervision.stalls.links import LinkStalls
from sotbus.supervision.stalls.mailboxes import SessionMailboxes
from sotbus.supervision.stalls.pending import PendingWork
from sotbus.supervision.stalls.schedulers import SchedulerStalls
from sotbus.supervision.stalls.services import ServiceStalls
from sotbus.supervision.stalls.sessions import SessionStalls, Watchlist
from sotbus.supervision.stalls.spawns import SpawnStalls
from sotbus.supervision.stalls.tasks import TaskStalls
from sotbus.supervision.stalls.unread import UnreadReader
from sotbus.supervision.stalls.watch import StallWatch
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from sotbus.links.routing import Router
    from sotbus.node.state import State
    from sotbus.plugin.guards import GuardedWaker
    from sotbus.protocols import Waker
    from sotbus.state.filing.writer import Workers
    from sotbus.state.log.log import EventLog
    from sotbus.state.sessions.registry_view import RegistrySnapshot
    from sotbus.state.values import Outgoing
    from sotbus.wire.resolve.directory import RegisteredSession

LOOK_AT_FOLDER_S = 5.0


@dataclass(frozen=True)
class Waking:
    """The parts that judge sessions and wake them."""

    mail: SessionMail
    waits: Waits
    plugin_wakers: Sequence[tuple[str, GuardedWaker]]
    statuses: Statuses
    pauses: Pauses
    failed_turns: FailedTurns
    loop: WakeLoop

    async def retry_failed_turns(self) -> None:
        """Wake agents again after a limit or an outage, until cancelled."""
        await self.failed_turns.run(self.loop.schedule.changed)


@dataclass(frozen=True)
class BusParts:
    """The parts that deliver mail and wake its recipients."""

    router: Router
    writers: Mapping[RecipientKind, FolderWriter]
    pipeline: Pipeline
    counters: Counters
    waiters: Waiters
    waking: Waking
    held: HeldMail
    returns: Returns
    courier: Courier
    service_pauses: ServicePauses
    forwarder: Forwarder


@dataclass(frozen=True)
class Supervision:
    """The parts that find stuck or unanswered work, and report it. Those that follow jobs are in ``State.jobs``."""

    notifiers: NotifierSwitch
    notifications: Notifications
    task_stalls: TaskStalls
    stalls: StallWatch
    recipient_states: RecipientStates
    expectations: Expectations
    asks: OpenAsks
    fates: Fates
    open_questions: OpenQuestions
    turn_ends: TurnEnds
    passing_on: PassingOn

    async def follow_notifiers(self) -> None:
        """Apply ``sotbus notify --add`` and ``--remove`` from other hosts, until cancelled."""
        await self.notifiers.run(self.notifications)


@dataclass(frozen=True)
class Parts:
    """The parts of a serving node. The caller must run the bus's ``writers``, and then the :meth:`tasks`."""

    state: State
    bus: BusParts
    supervision: Supervision
    handlers: Handlers
    notes: RecipientNotes
    upkeep: Upkeep

    def tasks(self) -> Sequence[Callable[[], Awaitable[None]]]:
        """Return the background tasks. Each runs until it is cancelled."""
        return (
            self.upkeep.run,
            self.upkeep.reconcile,
            self.upkeep.remove_ended_programs,
            self.upkeep.take_up_messages,
            self.bus.waking.loop.run,
            self.bus.waking.retry_failed_turns,
            self.send_notices,
            self.bus.courier.run,
            self.bus.forwarder.run,
            self.supervision.expectations.run,
            self.supervision.turn_ends.run,
            self.supervision.stalls.run,
            self.notes.run,
            self.handlers.fan_out.run,
            self.handlers.asked.run,
            self.supervision.notifications.run,
            self.state.jobs.local.run,
            self.state.jobs.scheduled.run,
            self.state.jobs.late.run,
            self.watch_tasks,
            self.supervision.follow_notifiers,
        )

    async def watch_tasks(self) -> None:
        """Report the background tasks that keep failing, until cancelled."""
        await self.supervision.task_stalls.run(self.bus.pipeline)

    async def send_notices(self) -> None:
        """Send the node's notices until cancelled. *Errors*: SotbusError."""
        await self.state.notices.run(self.bus.pipeline)

    def retry_mail(self) -> None:
        """Try held mail and unsent notices again, because a link has come up or the peers have changed."""
        self.bus.courier.try_now()
        self.state.notices.retry_now()


def build_parts(
    state: State,
    router: Router,
    folder: FolderWriter,
    make_workers: Callable[[], Workers],
    folder_trouble: Callable[[], str],
    log: EventLog,
) -> Parts:
    """Build the parts of a serving node, from the bottom up. This does not block.

    :param folder: the writer of the handles' mailboxes, which are in the comm folder (``~/.sot-comm``).
    :param folder_trouble: returns why the node cannot use that folder, or ``""``.
    """
    writers = {kind: FolderWriter(target, make_workers()) for kind, target in state.targets.items()}
    writers[RecipientKind.HANDLE] = folder
    bus = _build_bus(state, router, writers, log)
    supervision = _build_supervision(state, bus, folder_trouble, log)
    notes = RecipientNotes(
        router=router,
        client=bus.waking.mail.clients[RecipientKind.HANDLE],
        statuses=bus.waking.statuses,
        forwarder=bus.forwarder,
    )
    handlers = _build_handlers(state, bus, supervision, notes)
    upkeep = Upkeep(state=state, repeats=bus.pipeline.repeats)
    return Parts(state=state, bus=bus, supervision=supervision, handlers=handlers, notes=notes, upkeep=upkeep)


# The bus


def _build_bus(state: State, router: Router, writers: Mapping[RecipientKind, FolderWriter], log: EventLog) -> BusParts:
    """Build the send pipeline, and the parts that act on the mail that it files or holds."""
    counters = Counters(warn=log.warning)
    waiters = Waiters()
    waking = _build_waking(state, router, log)
    pipeline, held = _build_pipeline(state, router, writers, waiters)
    returns = _build_returns(state, waiters, log)
    courier = Courier(
        held=held, pipeline=pipeline, receipts=state.receipts, store=state.store, returns=returns, askers=state.askers
    )
    forwarder = _build_forwarder(state, router, writers[RecipientKind.INSTANCE], waking)

    for writer in writers.values():
        writer.target.on_append = waking.mail.summaries.note_append
    pipeline.subscribe(filed=counters.filed, failed=counters.failed)
    pipeline.subscribe(filed=state.receipts.filed)
    pipeline.subscribe(filed=waiters.filed, failed=waiters.failed)
    pipeline.subscribe(filed=waking.loop.schedule.filed, late=waking.loop.schedule.expect_backlog)
    pipeline.subscribe(filed=forwarder.filed)
    return BusParts(
        router=router,
        writers=writers,
        pipeline=pipeline,
        counters=counters,
        waiters=waiters,
        waking=waking,
        held=held,
        returns=returns,
        courier=courier,
        service_pauses=ServicePauses(router, state.setup.make_client()),
        forwarder=forwarder,
    )


def _build_pipeline(
    state: State, router: Router, writers: Mapping[RecipientKind, FolderWriter], waiters: Waiters
) -> tuple[Pipeline, HeldMail]:
    """Build the stages of a send. Return the pipeline, and the mail that it holds for unreachable nodes."""
    config = state.setup.config
    receipts = state.receipts
    admission = Admission(
        mutes=state.mutes,
        rates=Rates(config.sender_per_min, time.monotonic),
        anonymous=Rates(config.anonymous_per_min, time.monotonic),
    )
    deliveries = Deliveries(
        node=state.sessions.recipients.node,
        links=router.links,
        writers=writers,
        receipts=receipts,
        hand_over=state.hand_over,
    )
    held = HeldMail(
        router=router,
        remote=deliveries.remote,
        receipts=receipts,
        max_count=config.max_held,
        max_bytes=config.max_held_bytes,
    )
    held.restore(state.held_before)
    pipeline = Pipeline(
        repeats=Repeats(store=state.store, folder=writers[RecipientKind.HANDLE], is_taken=receipts.is_taken),
        router=router,
        admission=admission,
        deliveries=deliveries,
        deadlines=ServiceDeadlines(router, writers[RecipientKind.HANDLE].target.folder),
        held=held,
        shared_mutes=state.shared_mutes,
        find_heir=state.sessions.successors.heir,
        is_awaited=waiters.is_awaited,
    )
    pipeline.dispatcher.askers = state.askers
    return pipeline, held


def _build_returns(state: State, waiters: Waiters, log: EventLog) -> Returns:
    """Build the part that returns undeliverable held mail to its sender."""
    return Returns(
        store=state.store,
        table=state.receipts.held,
        notices=state.notices,
        person=state.sessions.recipients.person,
        log=log,
        on_returned=waiters.end,
    )


def _build_forwarder(state: State, router: Router, writer: FolderWriter, waking: Waking) -> Forwarder:
    """Build the part that passes a conversation's unread mail on to its successor."""
    return Forwarder(
        router=router,
        successors=state.sessions.successors,
        hand_over=state.hand_over,
        receipts=state.receipts,
        notices=state.notices,
        expected=state.expected,
        writer=writer,
        on_filed=waking.loop.schedule.filed,
    )


def _build_waking(state: State, router: Router, log: EventLog) -> Waking:
    """Build the wake loop, with the budget and the retries of failed turns, to which it charges each wake."""
    instances = state.sessions.instances
    agents = partial(_read_agents, router)
    mail = SessionMail(
        clients=state.receipts.index.clients, services=state.sessions.services, reconciler=state.reconciler
    )
    waits = Waits()
    plugin_wakers = state.setup.plugins.wakers(state.setup.facts())
    wakers = _build_wakers(state, plugin_wakers, log)
    statuses = _build_statuses(state, mail, wakers, waits)
    pauses = Pauses(instances=instances, reconciler=state.reconciler, size=state.setup.config.wake_budget)
    failed_turns = FailedTurns(
        attempts=state.attempts,
        store=state.store,
        instances=instances,
        statuses=statuses,
        notices=state.notices,
        pauses=pauses,
        find_record=mail.last_record,
        agents=agents,
    )
    loop = build_wake_loop(
        instances=instances,
        mail=mail,
        changes=Changes(instances, mail),
        history=state.wakes,
        wakers=wakers,
        agents=agents,
        statuses=statuses,
        charge=failed_turns.charge,
        log=log,
    )
    return Waking(
        mail=mail,
        waits=waits,
        plugin_wakers=plugin_wakers,
        statuses=statuses,
        pauses=pauses,
        failed_turns=failed_turns,
        loop=loop,
    )


def _build_wakers(state: State, plugin_wakers: Sequence[tuple[str, GuardedWaker]], log: EventLog) -> Wakers:
    """Put the wakers in order: the agents' own watchers, then the plugins' wakers, and last the wake command."""
    config = state.setup.config
    others: list[tuple[str, Waker]] = [*plugin_wakers]
    if config.wake_command is not None:
        others.append((COMMAND, _command_waker(config.wake_command, log)))
    return Wakers(others=others, processes=state.sessions.instances.processes, uses_hook=config.wake_hook)


def _build_statuses(state: State, mail: SessionMail, wakers: Wakers, waits: Waits) -> Statuses:
    """Build the source of the sessions' statuses, which both the wake loop and supervision read."""
    instances = state.sessions.instances
    harnesses = state.sessions.harnesses
    budget = state.setup.config.wake_budget

    def is_asking(instance: str) -> bool:
        return bool(waits.asked_by(instance))

    return Statuses(
        sessions=SessionFacts(
            instances=instances, endings=state.endings, mail=mail, budget=budget, is_asking=is_asking
        ),
        turns=TurnFacts(configured=harnesses, processes=instances.processes, environ=state.setup.environ),
        reach=WakerReach(wakers=wakers, instances=instances, mail=mail, configured=harnesses),
        mail=MailFacts(mail=mail, history=state.wakes),
        attempts=state.attempts,
    )


# Supervision


def _build_supervision(state: State, bus: BusParts, folder_trouble: Callable[[], str], log: EventLog) -> Supervision:
    """Build the parts that watch the bus, and subscribe them to its events."""
    notifiers = _build_notifiers(state, bus.waking.plugin_wakers, log)
    notifications = Notifications(
        wakers=notifiers.wakers, table=state.alerts, node=state.sessions.recipients.node, log=log, look=notifiers.look
    )
    disk = _build_disk_stalls(state, bus, folder_trouble)
    task_stalls = _build_task_stalls(state, disk, notifications, log)
    stalls = _build_stall_watch(state, bus, disk, task_stalls, notifications)
    recipient_states = _build_recipient_states(state, bus, stalls, disk)
    fates = Fates(state.receipts.index, bus.pipeline.deadlines.sees_record, bus.service_pauses.holds)
    expectations = _build_expectations(state, bus, recipient_states, fates)
    open_questions = OpenQuestions(state.receipts, bus.waking.mail, state.sessions.successors)
    asks = OpenAsks(
        waits=bus.waking.waits, receipts=state.receipts, states=recipient_states, remote=bus.pipeline.deliveries.remote
    )

    bus.pipeline.subscribe(filed=state.open_work.filed, failed=disk.failed)
    passing_on = PassingOn(state.sessions.recipients.person, state.notices, state.receipts, lambda: notifications.is_on)
    bus.pipeline.dispatcher.pass_on = passing_on.file
    bus.pipeline.announcer = MailAlerts(
        notifications=notifications,
        router=bus.router,
        store=state.store,
        notices=state.notices,
        with_text=state.setup.config.notify_text,
    )
    return Supervision(
        notifiers=notifiers,
        notifications=notifications,
        task_stalls=task_stalls,
        stalls=stalls,
        recipient_states=recipient_states,
        expectations=expectations,
        asks=asks,
        fates=fates,
        open_questions=open_questions,
        turn_ends=_build_turn_ends(state, bus, open_questions),
        passing_on=passing_on,
    )


def _build_notifiers(state: State, plugin_wakers: Sequence[tuple[str, GuardedWaker]], log: EventLog) -> NotifierSwitch:
    """Choose the notifiers: the plugins that can notify the person, or else the wake command."""
    config = state.setup.config
    notifying = [(name, waker) for name, waker in plugin_wakers if waker.notifies]
    fallback = []
    if config.wake_command is not None:
        fallback.append((COMMAND, _command_waker(config.wake_command, log)))
    return NotifierSwitch(setup=state.setup, wakers=notifying, fallback=fallback, log=log)


def _build_disk_stalls(state: State, bus: BusParts, folder_trouble: Callable[[], str]) -> DiskStalls:
    """Build the source of the stalls of full or failing disks."""
    return DiskStalls(
        store=state.store,
        jobs=state.jobs.table,
        comm_folder=bus.writers[RecipientKind.HANDLE].target.folder.root,
        folder_trouble=folder_trouble,
        on_room=bus.waking.loop.schedule.wake_again,
    )


def _build_task_stalls(state: State, disk: DiskStalls, notifications: Notifications, log: EventLog) -> TaskStalls:
    """Build the watch over the node's own background tasks."""
    return TaskStalls(
        failures=TaskFailures(log),
        table=state.task_stalls,
        disk=disk,
        notices=state.notices,
        notifications=notifications,
        node=state.sessions.recipients.node,
    )


def _build_stall_watch(
    state: State, bus: BusParts, disk: DiskStalls, tasks: TaskStalls, notifications: Notifications
) -> StallWatch:
    """Build the watch that reports stuck work to the person, with a source for each kind of subject."""
    budget = state.setup.config.wake_budget
    list_pool = partial(members, config_folder(state.setup.environ))

    def version() -> object:
        return state.reconciler.version, state.endings.version, state.jobs.table.version

    def is_paused(session: RegisteredSession) -> bool:
        record = bus.waking.mail.last_record(session)
        return record is not None and bool(record.budget.pause_reason(budget))

    services = ServiceStalls(
        recipients=state.sessions.recipients,
        clients=bus.waking.mail.clients,
        read_registry=partial(_read_registry, bus.router),
        clock=time.time,
    )
    bus.pipeline.subscribe(failed=services.failed)
    sources = (
        disk,
        _build_session_stalls(state, bus.router, bus.waking, version),
        services,
        SpawnStalls(client=bus.waking.mail.clients[RecipientKind.HANDLE], agents=partial(_read_agents, bus.router)),
        LinkStalls(
            router=bus.router,
            held=bus.held,
            expected=state.expected,
            notices=state.notices,
            list_pool=list_pool,
            clock=time.time,
        ),
        state.open_work.loss,
        SchedulerStalls(jobs=state.jobs.table, scheduled=state.jobs.scheduled),
    )
    return StallWatch(
        sources=sources,
        failing_tasks=tasks.current,
        table=state.stalls,
        copies=NoticeCopies(store=state.store, notices=state.notices, router=bus.router, is_paused=is_paused),
        notifications=notifications,
        node=state.sessions.recipients.node,
        on_notice=state.notices.look_now,
        version=version,
        clock=time.time,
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
    mailboxes = _build_session_mailboxes(state, waking)
    reader = UnreadReader(
        successors=sessions.successors, receipts=state.receipts, expected=state.expected, jobs=jobs, clock=time.time
    )
    inspector = SessionInspector(
        names=sessions.recipients.names,
        successors=sessions.successors,
        statuses=waking.statuses,
        mailboxes=mailboxes,
        reader=reader,
        clock=time.time,
    )
    return SessionStalls(
        watchlist=watchlist,
        inspector=inspector,
        pending=PendingWork(successors=sessions.successors, jobs=jobs, expected=state.expected, notices=state.notices),
        statuses=waking.statuses,
        agents=partial(_read_agents, router),
        sessions_version=version,
    )


def _build_session_mailboxes(state: State, waking: Waking) -> SessionMailboxes:
    """Build the lookup of a session's mailboxes that also covers those which have ended."""
    sessions = state.sessions
    return SessionMailboxes(
        instances=sessions.instances, children=sessions.children, endings=state.endings, mail=waking.mail
    )


def _build_recipient_states(state: State, bus: BusParts, stalls: StallWatch, disk: DiskStalls) -> RecipientStates:
    """Build the part that finds out what the recipient of an unanswered message is doing."""
    return RecipientStates(
        router=bus.router,
        receipts=state.receipts,
        statuses=bus.waking.statuses,
        successors=state.sessions.successors,
        awaited=partial(_awaited_jobs, state),
        is_reported=stalls.is_reported,
        can_write=disk.can_write,
        deadlines=bus.pipeline.deadlines,
    )


def _awaited_jobs(state: State, session: RegisteredSession) -> list[str]:
    jobs = JobsBySession(state.jobs.table.outstanding(), state.sessions.successors.current)
    return jobs.awaited_by(session, state.sessions.recipients.node)


def _build_turn_ends(state: State, bus: BusParts, questions: OpenQuestions) -> TurnEnds:
    """Build the watch that ends the waits for agents which have finished without replying."""
    current = state.sessions.successors.current

    def awaits_work(session: RegisteredSession) -> bool:
        askers = {expected.asker.partition("/")[0] for expected in list(state.expected.open.values())}
        return str(session.instance) in map(current, askers) or bool(_awaited_jobs(state, session))

    return TurnEnds(
        questions=questions,
        instances=state.sessions.instances,
        statuses=bus.waking.statuses,
        records=state.reconciler.all_cached,
        agents=partial(_read_agents, bus.router),
        awaits_work=awaits_work,
        on_ended=bus.waiters.end,
    )


def _build_expectations(state: State, bus: BusParts, recipient_states: RecipientStates, fates: Fates) -> Expectations:
    """Build the watch over the messages that were sent with ``--expect``."""
    return Expectations(
        table=state.expected,
        router=bus.router,
        remote=bus.pipeline.deliveries.remote,
        receipts=state.receipts,
        fates=fates,
        states=recipient_states,
        mail=bus.waking.mail,
        mailboxes_of=_build_session_mailboxes(state, bus.waking).for_session,
        successors=state.sessions.successors,
        on_notice=state.notices.look_now,
    )


# The handlers


def _build_handlers(state: State, bus: BusParts, supervision: Supervision, notes: RecipientNotes) -> Handlers:
    """Build the table of the operations that clients and peers can request."""
    router = bus.router
    clients = state.receipts.index.clients
    auth = _build_authenticator(state, bus)
    messages = MessageQueries(state.receipts, supervision.fates)
    asked = AskedQuestions(
        pipeline=bus.pipeline, held=bus.held, messages=messages, fates=supervision.fates, askers=state.askers
    )
    bus.pipeline.subscribe(filed=asked.note_filed)
    bus.pipeline.will_not_run = asked.will_not_run
    bus.waiters.has_news = asked.has_news
    listed = _build_session_list(state, bus)
    roster = Roster(router=router, clients=clients, sessions=listed)
    overview, boxes = _build_overview(state, bus, supervision.stalls, listed)
    moved = MovedService(auth=auth, router=router, moves=state.moves, forwarder=bus.forwarder)
    hints = NameHints(router=router, endings=state.endings, store=state.store)
    agents = AgentService(
        auth=auth,
        pipeline=bus.pipeline,
        messages=messages,
        waiters=bus.waiters,
        expectations=supervision.expectations,
        asks=supervision.asks,
        roster=roster,
        overview=overview,
        notes=notes,
        moved=moved,
        hints=hints,
        asked=asked,
        questions=supervision.open_questions,
    )
    feed = FeedService(auth=auth, router=router, receipts=state.receipts, workers=FeedWorkers(state.setup.environ))
    person = state.sessions.recipients.person
    inbox = InboxService(
        auth=auth,
        person=person,
        client=clients[RecipientKind.SERVICE],
        make_naming=feed.make_naming,
        passing_on=supervision.passing_on,
    )
    return Handlers(
        agents=agents,
        asked=asked,
        peers=PeerService(
            pipeline=bus.pipeline,
            messages=messages,
            roster=roster,
            expectations=supervision.expectations,
            asks=supervision.asks,
            notes=notes,
            states=supervision.recipient_states,
            hints=hints,
            passing_on=supervision.passing_on,
            asked=asked,
        ),
        sessions=_build_session_service(state, bus, auth, notes),
        jobs=_build_job_service(state, bus, auth, supervision.stalls),
        inbox=inbox,
        fan_out=FanOutService(agents=agents, router=router, roster=roster),
        names=ServiceNames(auth=auth, router=router, client=state.setup.make_client()),
        edits=ConfigEdits(setup=state.setup, links=router.links),
        dismissals=DismissalService(auth=auth, router=router, stalls=supervision.stalls),
        held=HeldService(auth=auth, held=bus.held, receipts=state.receipts, returns=bus.returns, nodes=router.nodes),
        moved=moved,
        overview=overview,
        feed=feed,
        hints=hints,
        boxes=boxes,
        oversight=Oversight(auth=auth, router=router, needs=overview.needs),
        show=_build_show_service(state, bus, supervision, auth, listed, hints),
        notifications=supervision.notifications,
    )


def _build_authenticator(state: State, bus: BusParts) -> Authenticator:
    sessions = state.sessions
    callers = Callers(
        processes=sessions.instances.processes,
        instances=sessions.instances,
        services=sessions.services,
        children=sessions.children,
    )
    return Authenticator(callers=callers, router=bus.router, mail=bus.waking.mail, successors=sessions.successors)


def _build_session_list(state: State, bus: BusParts) -> LocalSessions:
    return LocalSessions(
        recipients=state.sessions.recipients,
        mail=bus.waking.mail,
        statuses=bus.waking.statuses,
        jobs=state.jobs.table,
        successors=state.sessions.successors,
        endings=state.endings,
        expected=state.expected,
    )


def _build_overview(
    state: State, bus: BusParts, stalls: StallWatch, listed: LocalSessions
) -> tuple[OverviewService, BoxService]:
    """Build the services behind ``sotbus top``, and subscribe its list of events to the pipeline."""
    router = bus.router
    person = state.sessions.recipients.person
    inbox = None
    if person.name:
        inbox = SessionMailbox(bus.waking.mail.clients[RecipientKind.SERVICE], person.name.lower())
    work = OwnWork(
        router=router, stalls=stalls, jobs=state.jobs.table, notices=state.notices, sessions=listed, inbox=inbox
    )
    boxes = BoxService(router=router, work=work)
    needs = NeedsService(router=router, own=work, boxes=boxes, schedulers=state.jobs.scheduled.schedulers)
    overview = OverviewService(router=router, sessions=listed, receipts=state.receipts, needs=needs)

    def show_failure(new: Outgoing, error: SotbusError) -> None:
        if not is_probe(new.sender.label):  # doctor reports it
            overview.events.failed(new, error)

    bus.pipeline.subscribe(filed=overview.filed, failed=show_failure)
    return overview, boxes


def _build_show_service(
    state: State, bus: BusParts, supervision: Supervision, auth: Authenticator, listed: LocalSessions, hints: NameHints
) -> ShowService:
    questions = SessionQuestions(
        owed=supervision.open_questions,
        expected=state.expected,
        waits=bus.waking.waits,
        receipts=state.receipts,
        names=state.sessions.recipients.names,
        successors=state.sessions.successors,
    )
    return ShowService(
        auth=auth,
        router=bus.router,
        client=state.setup.make_client(),
        rows=listed,
        statuses=bus.waking.statuses,
        reconciler=state.reconciler,
        successors=state.sessions.successors,
        hints=hints,
        questions=questions,
    )


def _build_session_service(state: State, bus: BusParts, auth: Authenticator, notes: RecipientNotes) -> SessionService:
    return SessionService(
        auth=auth,
        router=bus.router,
        wakes=bus.waking.loop,
        notes=notes,
        reconciler=state.reconciler,
        hand_over=state.hand_over,
        pauses=bus.waking.pauses,
        service_pauses=bus.service_pauses,
        pruner=state.pruner,
        probes=state.probes,
    )


def _build_job_service(state: State, bus: BusParts, auth: Authenticator, stalls: StallWatch) -> JobService:
    return JobService(
        auth=auth,
        pipeline=bus.pipeline,
        table=state.jobs.table,
        local=state.jobs.local,
        scheduled=state.jobs.scheduled,
        late=state.jobs.late,
        notices=state.notices,
        stalls=stalls,
    )


# Shared by the layers


async def _read_registry(router: Router) -> RegistrySnapshot:
    return await router.snapshot(trio.current_time() + LOOK_AT_FOLDER_S)


async def _read_agents(router: Router) -> Mapping[str, Any]:
    return (await _read_registry(router)).agents


def _command_waker(path: str, log: EventLog) -> CommandWaker:
    return CommandWaker(path, lambda why: log.warning("wake failed", error=why))
