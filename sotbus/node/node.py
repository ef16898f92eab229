"""The node, one daemon for each user and box: its startup, the supervision of its tasks, and its shutdown.

No client, link or plugin can stop it: an error on a connection closes that connection, and a delivery's ``serve`` is
restarted if it ends. After SIGTERM or SIGINT, the node refuses new requests and gives those in progress ``DRAIN_S`` to
finish. SIGHUP reloads the peers file. File system calls that may hang run in threads, so signals always work.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.client.state_folder import open_work_path
from sotbus.config.loader import setup_record
from sotbus.core.send.admission import Rates
from sotbus.errors import FilingFailed, NoThread, PluginError, SotbusError
from sotbus.folder.lock.gate import WriterGate
from sotbus.links.first_prompts import FirstPrompts
from sotbus.links.links import OFFER_MORE_S, Links
from sotbus.links.pool import PoolFollower
from sotbus.links.reloading import Reloading
from sotbus.links.routing import Router
from sotbus.links.status import LinkReports, link_statuses
from sotbus.machine.threads import Worker, mount_limiter, run_in_thread
from sotbus.node import preflight
from sotbus.node.handlers.inbound import NodeInbound
from sotbus.node.handlers.table import NodeService
from sotbus.node.sockets.connection import Clients, SocketServer
from sotbus.node.sockets.listener import AgentListening, Listening
from sotbus.node.sockets.node_lock import NodeLock
from sotbus.node.state import State, build_sessions, load_state
from sotbus.node.wiring import Parts, build_parts
from sotbus.package import __version__
from sotbus.plugin import unused_locks
from sotbus.state import config
from sotbus.state.environment import LoginVariables
from sotbus.state.filing.batch import WriteTarget
from sotbus.state.filing.settling import settle_open
from sotbus.state.filing.unread_limit import UnreadLimit
from sotbus.state.filing.writer import FolderWriter, Workers, WriterStatistics
from sotbus.state.process import release_free_pages
from sotbus.state.sessions.registry_view import FolderView
from sotbus.state.sessions.rows import Heartbeat, Rows
from sotbus.state.standstill import Standstill
from sotbus.state.store.cleaners import mark_state
from sotbus.state.store.database import make_folder
from sotbus.state.store.store import Store
from sotbus.state.tasks import TaskStep
from sotbus.supervision.stalls.lost_work import note_loss
from sotbus.wire.results import NodeStatus

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

    from sotbus.client.session.client import Client
    from sotbus.protocols import Delivery
    from sotbus.state.config import Setup
    from sotbus.state.log.log import EventLog
    from sotbus.state.process import Notifier
    from sotbus.wire.results import PluginFault

DRAIN_S = 5.0
"""Seconds that a stopping node waits for the requests in progress."""

START_END_S = 1.0
"""Seconds that a node stopped during startup waits for the current step."""

CLOSE_S = 2.0
"""Seconds that a stopping node waits for its database to close.

If the outcome of a write is left unrecorded, the next start finds it out.
"""

SUM_UP_S = 0.5
"""Seconds that a stopping node waits for the last summary of its open work. The comm folder may hang."""

EXPIRE_S = 3600.0
"""Seconds between removals of expired message IDs."""

SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)

RESTART_MIN_S, RESTART_MAX_S = 1.0, 30.0
"""Shortest and longest delay before a task is restarted, in seconds. The delay doubles at each restart."""

STEADY_S = 60.0
"""Run time, in seconds, after which a task's restart delay is reset to the minimum."""


class Node:
    """The node daemon, from startup to shutdown."""

    def __init__(self, setup: Setup, log: EventLog, notifier: Notifier) -> None:
        self.setup = setup
        self.log = log
        self.notifier = notifier
        self.started_at = 0.0
        self._run_scope = trio.CancelScope()
        self._ending = trio.Event()
        self._store_limiter = trio.CapacityLimiter(1)
        self.restarts: dict[str, int] = {}
        self.links = Links({}, setup.peers, setup.name, setup.faults)
        self.reloading = Reloading(setup, self.links, log, notifier, self._links_changed)
        self.record = ""
        self.is_retired = False
        self.parts: Parts
        self.service: NodeService
        self.wire: SocketServer
        self.inbound: NodeInbound
        self.heartbeat: Heartbeat
        self.listening: Listening
        self.rows: Rows
        self.store: Store
        self._logins: LoginVariables

    def __repr__(self) -> str:
        return f"<Node {self.setup.name} on {self.setup.socket}>"

    async def run(self, *, task_status: trio.TaskStatus[str] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until a signal or a cancellation. ``task_status`` gets the socket's path once the node listens.

        *Errors*: NodeRunsError (another node serves this socket or folder), FolderError, StoreError, ConfigError: the
        node did not start.
        """
        refusal: SotbusError | None = None
        self.setup.faults.log_to(self._plugin_failed)
        with trio.open_signal_receiver(*SIGNALS) as signals:
            async with trio.open_nursery() as listening:
                listening.start_soon(self._take_signals, signals)
                with self._run_scope:
                    try:
                        await self._start(task_status)
                    except SotbusError as error:
                        refusal = error  # raised below, outside of an exception group
                if self._run_scope.cancelled_caught:
                    self.log.info("stopped", node=self.setup.name, reason="stop requested during startup")
                listening.cancel_scope.cancel()
        if refusal is not None:
            raise refusal

    async def _start(self, task_status: trio.TaskStatus[str]) -> None:
        """Run the startup steps, each in a thread, and then serve requests. Cancellation undoes the completed steps."""
        setup = self.setup
        steps = Worker(trio.CapacityLimiter(1), START_END_S)
        await steps.run(lambda: preflight.require(setup))
        client = await steps.run(setup.make_client)
        await steps.run(client.ensure)
        root, host = client.folder.root, setup.box.declared_host
        own = await steps.run(lambda: config.own_lock(client.folder, client.box))
        lock = await steps.run(lambda: NodeLock.take(setup.socket, root, setup.runtime, host, own))
        self.lock = lock
        try:
            self.listening = Listening(setup, lock, self.log)
            self.agent_listening = AgentListening(setup, lock, self.log, self.listening)
            state_folder = os.path.dirname(setup.store)
            await steps.run(lambda: make_folder(state_folder))
            await steps.run(lambda: mark_state(state_folder, root))
            await steps.run(lambda: note_loss(open_work_path(client.folder, host), setup.store))
            self.store = await steps.run(lambda: Store(setup.store))
            try:
                sessions = build_sessions(setup, self.store)
                self.rows = Rows(setup.box, self.store, sessions.instances)
                limiter = await mount_limiter(root)
                await Worker(limiter, START_END_S).run(lambda: self._begin(client))
                state = await steps.run(lambda: load_state(setup, self.store, sessions, client, self.log))
                await steps.run(lambda: self.links.daemons.load(self.store, self.log))
                await steps.run(lambda: self.links.known_spokes.load(state_folder))
                await steps.run(lambda: self.links.known_names.load(state_folder, self.links.federated))
                record = setup_record(setup.environ, host)
                variables = await steps.run(lambda: setup.plugins.node_variables(setup.config))
                self._logins = LoginVariables(variables, record, self.log)
                await self._logins.check()
                self.links.deliveries = await steps.run(setup.deliveries)
                clients = await steps.run(lambda: (setup.make_client(), setup.make_client()))
                await self._serve(state, clients, limiter, task_status)
            finally:
                await self._close_store()
        finally:
            await _bounded(lock.release)

    async def _serve(
        self,
        state: State,
        clients: tuple[Client, Client],
        limiter: trio.CapacityLimiter,
        task_status: trio.TaskStatus[str],
    ) -> None:
        """Start the mailbox writers, sockets and background tasks, and serve until the node is asked to stop.

        Requests in progress then get ``DRAIN_S`` seconds to finish.

        :param clients: two clients of the comm folder: one reads the registry, and the other writes the heartbeat.
        """
        setup = self.setup
        client, stamping = clients
        self.links.awaits_peers = setup.in_pool
        self.links.offer_s = client.settings.inbox_lock_wait_s + OFFER_MORE_S
        async with trio.open_nursery() as background:
            self.heartbeat = Heartbeat(stamping, self.rows, limiter, self.log.warning)
            router = Router(
                FolderView(client, limiter),
                self.links,
                state.sessions.recipients,
                self.heartbeat.sees_alive,
                FirstPrompts(client),
                state.renames,
            )
            folder = FolderWriter(self._folder, self._workers(limiter))
            on_state = await mount_limiter(os.path.dirname(setup.store))
            workers = partial(self._workers, on_state)
            self.parts = build_parts(state, router, folder, workers, self.heartbeat.trouble, self.log)
            for writer in self.parts.bus.writers.values():
                await background.start(writer.run)
            standstill = Standstill(noticed=self._stood_still)
            self.service = NodeService(
                self.parts.bus.pipeline,
                self.parts.handlers,
                self.rows,
                self.log,
                self.status,
                self.reloading.enforce,
                partial(state.open_work.look_now, self.parts.bus.held),
            )
            self.inbound = NodeInbound(
                self.service,
                self.log.info,
                standstill,
                lambda peer: background.start_soon(self._greet, peer),
                self.log.warning,
                Rates(setup.config.peer_per_min, time.monotonic),
            )
            self.wire = SocketServer(self.service, setup.box.declared_host, standstill)
            async with trio.open_nursery() as front:
                sockets = Clients(self.wire, self.log, front, self._logins.offer)
                if setup.config.http_socket or setup.config.http_listen is not None:
                    from sotbus.node.http.server import HttpServer  # an optional extra

                    http = HttpServer(setup, self.service, self.parts, self.log)
                    await front.start(http.run, self.lock, self.listening)
                await sockets.start(self.listening, self.agent_listening)  # last, since programs wait for these
                for task in (
                    self._forget_old_ids,
                    self._sign_of_life,
                    self._sum_up_open_work,
                    self.heartbeat.run,
                    self.heartbeat.watch,
                    standstill.run,
                    sockets.connections.run,
                    self.reloading.run,
                    router.nodes.spokes.keep_current,
                    router.nodes.names.keep_listing,
                    router.nodes.names.keep_announcing,
                    self.links.known_names.keep_saved,
                    PoolFollower(setup, self.log, self.reloading, self._retire).run,
                    *self.parts.tasks(),
                    self._logins.run,
                    release_free_pages,
                ):
                    background.start_soon(self._keep_task_running, task)
                for name, delivery in self.links.deliveries.items():
                    background.start_soon(self._keep_serving, name, delivery)
                self.started_at = trio.current_time()
                self.log.info("started", node=setup.name, socket=setup.socket, version=__version__)
                await self.notifier.tell(self.notifier.ready, f"{setup.name} is serving {client.folder.root}")
                task_status.started(setup.socket)
                try:
                    await self._ending.wait()
                finally:
                    self.log.info("draining", count=len(self.wire.connections))
                    self.service.draining = True
                    self.parts.bus.waking.loop.watchers.close()
                    self.parts.bus.waiters.close()
                    sockets.stop()
                    with trio.move_on_after(DRAIN_S, shield=True):
                        await self.notifier.tell(self.notifier.stopping, "draining")
                        while self.service.under_way:
                            await trio.sleep(0.02)
                    with trio.move_on_after(SUM_UP_S, shield=True):
                        await state.open_work.update(self.parts.bus.held)
                    await self.heartbeat.withdraw()
                    front.cancel_scope.cancel()
            background.cancel_scope.cancel()
        self.log.info("stopped", node=setup.name, up_s=round(trio.current_time() - self.started_at, 1))

    def status(self) -> NodeStatus:
        """Collect the status that ``sotbus node`` shows, without I/O. It contains no message text and no key."""
        now = trio.current_time()
        total, each = WriterStatistics(), {}
        for writer in self.parts.bus.writers.values():
            all_mailboxes, by_key = writer.mailboxes()
            total.add(all_mailboxes)
            each.update(by_key)
        reports = LinkReports(self.links)
        status = {
            "node": self.setup.name,
            "pid": os.getpid(),
            "up_s": round(now - self.started_at, 1),
            "tasks": trio.lowlevel.current_statistics().tasks_living,
            "comm_folder": self._folder.folder.root,
            "folder_trouble": self.heartbeat.trouble(),
            "under_way": max(0, self.service.under_way - 1),  # not counting the status request itself
            "record": self.record,
            "socket": self.listening.path,
            "clients": len(self.wire.connections),
            "requests": dict(self.wire.requests),
            "malformed": self.wire.malformed,
            "notices": self.service.alerts,
            "watchers": len(self.parts.bus.waking.loop.watchers),
            "woken": dict(self.parts.bus.waking.loop.recorder.woken),
            "not_woken": self.parts.bus.waking.loop.schedule.not_woken(),
            "stalls": self.parts.supervision.stalls.open_stalls(),
            "rows": sorted(self.heartbeat.held),
            "filings": dict(self.parts.bus.counters.outcomes),
            "filings_per_s": round(self.parts.bus.counters.rate.per_s(), 3),
            "mailboxes": asdict(total),
            "mailbox": {handle: asdict(counts) for handle, counts in each.items() if counts.depth},
            "store": asdict(self.store.statistics()),
            "links": [self.parts.bus.held.add_to(link) for link in link_statuses(self.links, reports)],
            "inbound": dict(self.inbound.counts),
            "deliveries": reports.statistics,
            "unused_deliveries": self.parts.bus.pipeline.deliveries.find_unused(self.heartbeat.held),
            "restarts": dict(self.restarts),
            "plugin_faults": self.setup.faults.statuses(),  # after the calls of statistics()
            "reloaded_at": self.reloading.applied_at,
            "log": self.log.statistics(),
        }
        return NodeStatus.read(status)

    def _workers(self, limiter: trio.CapacityLimiter) -> Workers:
        """Build the state that the mailbox writers of one folder share.

        :param limiter: limits the number of threads that use the folder's file system.
        """
        return Workers(
            limiter,
            on_cut=lambda handle, cut: self.log.warning(
                "torn tail cut", handle=handle, size_bytes=cut, reason="removed an incomplete last line"
            ),
            on_fault=lambda handle, error: self.log.exception("append failed", error, handle=handle),
        )

    def _begin(self, client: Client) -> None:
        """Prepare to write mail to the comm folder (``~/.sot-comm`` by default). This runs in a thread at startup.

        First load the sessions whose processes the node monitors. Then, if this box owns the folder, write the file
        that says which locking service guards the inboxes. Finally, find out which of the previous run's interrupted
        writes reached their inboxes.
        """
        self.rows.load()
        known_as = os.path.realpath(client.folder.root)  # the same whatever path leads to the folder
        try:
            self.record = config.claim_record(client)
        except FilingFailed as error:
            self.record = f"refused: {error}"
            self.log.warning("record refused", error=str(error), path=client.folder.manager_record)
        for unused in unused_locks.find(self.setup.config, client.box, client.folder.inboxes):
            log = self.log.warning if unused.remedy else self.log.info
            log("lock manager unused", plugin=unused.plugin, reason=unused.text, hint=unused.remedy)
        gate = WriterGate(client.folder, client.box, topology=client.topology)
        limit = UnreadLimit(self.setup.config.max_unread, self.setup.config.max_unread_bytes)
        self._folder = WriteTarget(
            client.folder, gate.manager, self.store, client.settings, known_as=known_as, unread_limit=limit
        )
        bound_s = client.settings.inbox_lock_wait_s
        settled = settle_open(self.store, client.folder, gate.manager, bound_s, known_as)
        if settled.filed or settled.not_filed or settled.left:
            self.log.info("settled", count=settled.filed + settled.not_filed)
        for handle, trouble in settled.left.items():
            reason = "cannot tell whether interrupted writes were filed"
            self.log.warning("not settled", handle=handle, reason=reason, error=str(trouble))

    async def _keep_task_running(self, task: Callable[[], Awaitable[None]]) -> None:
        name = task.__qualname__
        await keep_running(
            partial(self.parts.supervision.task_stalls.failures.supervise, name, task), partial(self._task_ended, name)
        )

    async def _keep_serving(self, name: str, delivery: Delivery) -> None:
        """Run a delivery plugin's ``serve`` method, and restart it when it ends."""
        restarts = -1

        async def serve() -> None:
            nonlocal restarts
            restarts += 1
            if restarts:
                self.restarts[name] = restarts
            await delivery.serve(self.inbound.for_plugin(name))

        def ended(error: Exception | None, wait_s: float) -> None:
            if isinstance(error, PluginError):  # other errors, such as a port in use, are the stalls of its links
                self.parts.supervision.task_stalls.failures.failed(f"plugin {name}", "", error)
            if error is not None:  # its guard has logged the location
                self.log.error("delivery ended", plugin=name, error=str(error), retry_s=wait_s)
            else:
                self.log.info("delivery ended", plugin=name, retry_s=wait_s)

        await keep_running(serve, ended, may_return=True)

    def _plugin_failed(self, fault: PluginFault) -> None:
        fields = {name: fault[name] for name in ("plugin", "method", "error", "where", "hint", "count") if fault[name]}
        self.log.log("error", "plugin failed", fields)

    def _retire(self) -> None:
        """Stop for good, because this host's setup was removed."""
        self.is_retired = True
        self._ending.set()

    def _stood_still(self, length_s: float) -> None:
        self.log.warning("stood still", took_s=round(length_s, 1), reason="the node was suspended or overloaded")

    def _task_ended(self, task: str, error: Exception | None, wait_s: float) -> None:
        if error is not None:
            self.log.exception("task ended", error, task=task, retry_s=wait_s)

    async def _close_store(self) -> None:
        if not await _bounded(self.store.close):
            self.log.error("store not closed", error=f"{self.setup.store} did not respond within {CLOSE_S:g}s")

    def _links_changed(self) -> None:
        """Exchange role names (hub, guest and so on) again with each connected peer, after the peers file changed."""
        self.parts.retry_mail()
        for peer in self.links.up:
            self.inbound.greet(peer)

    async def _greet(self, peer: str) -> None:
        """Ask a connected peer for its names and the role that it gives this node. Log a warning if roles conflict."""
        with contextlib.suppress(SotbusError):  # the link is down again
            await self.links.greet(peer)
        self.parts.bus.pipeline.router.nodes.names.request_list(peer)
        self.parts.retry_mail()
        clash = self.links.clash(peer)
        if clash:
            self.log.warning("link roles", peer=peer, role=self.links.role(peer), error=clash)
        if problem := self.links.greetings.problems.get(peer):
            self.log.warning("link names" if problem.misnamed else "link release", peer=peer, error=problem.why)

    async def _take_signals(self, signals: AsyncIterator[int]) -> None:
        """Handle signals until cancelled: SIGHUP reloads the peers file, and the others stop the node."""
        async for number in signals:
            self.log.info("signal", signal=signal.Signals(number).name)
            if number == signal.SIGHUP:
                self.reloading.request()
            elif self.started_at:
                self._ending.set()
            else:
                self._run_scope.cancel()

    async def _forget_old_ids(self) -> None:
        while True:
            await trio.sleep(EXPIRE_S)
            with TaskStep("old records", SotbusError, every_s=EXPIRE_S):
                try:
                    await run_in_thread(self.store.expire, self._store_limiter)
                    await run_in_thread(self.parts.upkeep.expire, self._store_limiter)
                    await self.links.daemons.expire()
                except SotbusError as error:
                    self.log.warning("message IDs kept", reason="cannot delete expired message IDs", error=str(error))
                    raise

    async def _sum_up_open_work(self) -> None:
        await self.parts.state.open_work.run(self.parts.bus.held)

    async def _sign_of_life(self) -> None:
        watchdog_s = self.notifier.watchdog_s
        if watchdog_s is None:
            return
        while True:
            self.notifier.watchdog()
            await trio.sleep(watchdog_s / 2)


async def _bounded(work: Callable[[], object]) -> bool:
    """Run a shutdown step in a thread, even if the calling task is cancelled.

    Return False if the step takes longer than ``CLOSE_S`` seconds.
    """
    with trio.move_on_after(CLOSE_S, shield=True) as bound:
        try:
            await run_in_thread(work, trio.CapacityLimiter(1))
        except NoThread:
            work()
    return not bound.cancelled_caught


async def keep_running(
    task: Callable[[], Awaitable[object]],
    ended: Callable[[Exception | None, float], object],
    *,
    may_return: bool = False,
) -> None:
    """Run a task until cancelled, and restart it whenever it ends.

    :param ended: called each time the task ends, with its error (None if it returned) and the seconds until the
        restart.
    :param may_return: if true, a task that returns within ``RESTART_MIN_S`` is finished and is not restarted.
    """
    wait_s = RESTART_MIN_S
    while True:
        began = trio.current_time()
        failure: Exception | None = None
        try:
            await task()
        except Exception as error:
            failure = error
        lasted_s = trio.current_time() - began
        if failure is None and may_return and lasted_s < RESTART_MIN_S:
            return
        if lasted_s >= STEADY_S:
            wait_s = RESTART_MIN_S
        ended(failure, wait_s)
        failure = None  # its traceback holds this frame
        await trio.sleep(wait_s)
        wait_s = min(wait_s * 2, RESTART_MAX_S)
