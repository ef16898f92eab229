"""The table of the node's operations, shared by its sockets and its links.

A new operation is one entry in ``OPERATIONS`` and one method of :class:`NodeService`.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import trio

from sotbus.config.peers import Right
from sotbus.core.send.admission import is_other_users_peer
from sotbus.errors import Busy, FilingFailed, FolderError, MountHung, Refused, SotbusError
from sotbus.folder.registry.handles import is_handle
from sotbus.links import rights
from sotbus.links.name_hints import NameHints
from sotbus.links.reply_path import why_no_reply
from sotbus.links.status import contact_peers
from sotbus.machine.text import bounded, seconds
from sotbus.node.handlers.agents import AgentService
from sotbus.node.handlers.boxes import BoxService
from sotbus.node.handlers.feed import FeedService
from sotbus.node.handlers.jobs import JobService
from sotbus.node.handlers.overview import ALERT_TEXTS
from sotbus.node.handlers.peers import PeerService
from sotbus.node.handlers.sessions import SessionService
from sotbus.package import __version__
from sotbus.state.filing.unread_limit import MailboxFull
from sotbus.state.messages.mutes import Muted
from sotbus.state.process import drop_tracebacks
from sotbus.state.values import (
    ANSWER_S,
    CLIENTS,
    FEDERATED_S,
    FILE_S,
    CallerKind,
    Operation,
    Outgoing,
    in_thread,
)
from sotbus.wire import history, results, subcodes
from sotbus.wire import operations as ops
from sotbus.wire import peer_operations as peer_ops
from sotbus.wire.boxes import BoxesRequest, Needs, NeedsRequest, PeerBox, PeerSpokeBoxes
from sotbus.wire.deadline import Moment
from sotbus.wire.edits import EditsRequest
from sotbus.wire.fan_out import CopiesRequest, SendManyRequest
from sotbus.wire.feed import FeedRequest
from sotbus.wire.fields import Request
from sotbus.wire.kinds import Role
from sotbus.wire.message import OTHER_USER
from sotbus.wire.oversight import OverseeRequest, OwnBoxesRequest
from sotbus.wire.questions import OpenQuestionsRequest
from sotbus.wire.response import refusal_payload
from sotbus.wire.sending import EndWaitsRequest
from sotbus.wire.show import ShowRequest, WordsRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from sotbus.core.send.pipeline import Pipeline
    from sotbus.node.handlers.asked import AskedQuestions
    from sotbus.node.handlers.dismissals import DismissalService
    from sotbus.node.handlers.edits import ConfigEdits
    from sotbus.node.handlers.fan_out import FanOutService
    from sotbus.node.handlers.held import HeldService
    from sotbus.node.handlers.inbox import InboxService
    from sotbus.node.handlers.moved import MovedService
    from sotbus.node.handlers.oversight import Oversight
    from sotbus.node.handlers.overview import OverviewService
    from sotbus.node.handlers.service_names import ServiceNames
    from sotbus.node.handlers.show import ShowService
    from sotbus.state.log.log import EventLog
    from sotbus.state.sessions.rows import Rows
    from sotbus.state.values import Caller, Handler
    from sotbus.supervision.notify.notifications import Notifications

R = TypeVar("R", bound="Request[Any]")

AGENTS = frozenset([CallerKind.AGENT])

OVERSEERS = AGENTS | {CallerKind.OVERSEER}
"""The callers of an operation that the person may also request from another of their boxes."""

BOXES = frozenset([Role.HUB, Role.LINKED, Role.GUEST])
"""The roles of the peer nodes that exchange mail for handles (``@name``) with this node."""

NODES = BOXES | {Role.PEER}

FROM_LINKS = NODES | {CallerKind.OVERSEER}
"""The callers that say how long they wait. A hub must give up on the next node before that, or it gets the blame."""

ADDRESSEE = frozenset({"to", "handle"})
"""The payload keys that always name a recipient. An alert with a value under one of them is refused as mail."""

NAMING = frozenset({"recipient", "mailbox"})
"""The payload keys that may name an alert's recipient.

The value counts as a recipient only if it looks like a handle, because it may also be the name of a window.
"""


@dataclass(frozen=True)
class Handlers:
    """The objects that handle the operations on addresses, which :class:`NodeService` passes on."""

    agents: AgentService
    asked: AskedQuestions
    sessions: SessionService
    peers: PeerService
    jobs: JobService
    inbox: InboxService
    fan_out: FanOutService
    dismissals: DismissalService
    names: ServiceNames
    held: HeldService
    moved: MovedService
    overview: OverviewService
    feed: FeedService
    hints: NameHints
    boxes: BoxService
    oversight: Oversight
    show: ShowService
    edits: ConfigEdits
    notifications: Notifications


class NodeService:
    """The dispatcher of all requests to this node, and the handlers of the node's own operations.

    ``under_way`` counts the requests whose response is not yet written. New requests are refused while ``draining``.
    ``outcomes`` counts requests by operation and by result: ``ok`` or the error code.

    :param status: returns the data for ``sotbus node``.
    :param reload: see :meth:`Reloading.enforce`.
    :param on_done: called after each request that has succeeded.
    """

    def __init__(
        self,
        pipeline: Pipeline,
        handlers: Handlers,
        rows: Rows,
        log: EventLog,
        status: Callable[[], results.NodeStatus],
        reload: Callable[[], Awaitable[None]],
        on_done: Callable[[], object] = lambda: None,
    ) -> None:
        self.pipeline = pipeline
        self.handlers = handlers
        self.links = pipeline.router.links
        self.name = pipeline.router.recipients.node
        self.draining = False
        self.under_way = 0
        self.alerts = 0
        self.outcomes: Counter[tuple[str, str]] = Counter()
        self._rows = rows
        self._log = log
        self._reload = reload
        self._on_done = on_done
        self.status_now = status
        self._saving = trio.CapacityLimiter(1)

    async def respond(
        self, name: str, payload: Mapping[str, Any], caller: Caller, age_s: float = 0.0
    ) -> dict[str, Any]:
        """Perform a request and return the response payload, turning an error into a refusal."""
        try:
            return {"ok": True, **await self.perform(name, payload, caller, age_s)}
        except SotbusError as error:
            return refusal_payload(error)

    async def perform(self, name: str, payload: Mapping[str, Any], caller: Caller, age_s: float) -> dict[str, Any]:
        """Perform a request and return its result. *Errors*: SotbusError.

        :param name: the operation's name.
        :param age_s: how many seconds the request may have waited while the node's process was paused. This is
            subtracted from the operation's time limit.

        *Cancellation*: the request may still take effect, although no result is returned.
        """
        known = name if name in OPERATIONS else "unknown"
        try:
            operation = operation_for(name, caller.kind)
            if self.draining:
                raise _stopping()
            request = operation.read(payload)
            if age_s >= caller.waits_s and operation.bound_s < math.inf and name != ops.StatusRequest.op:
                raise _expired(request, age_s, caller.waits_s)
            bound_s = max(0.0, min(operation.bound_s, caller.bound_s) - age_s)
            may_cross = bool(self.links.federated) and isinstance(request, Request) and request.may_cross()
            if may_cross and caller.kind not in FROM_LINKS:
                bound_s += FEDERATED_S - ANSWER_S
            result = await operation.handler(self, request, caller, bound_s)
        except SotbusError as error:
            self.outcomes[known, error.code] += 1
            drop_tracebacks(error)
            raise
        self.outcomes[known, "ok"] += 1
        self._on_done()
        return result or {}

    async def file(self, request: ops.FileRequest, caller: Caller, bound_s: float) -> results.Filed:
        """Handle a ``comm.file`` request, which sends mail to a handle, through :meth:`Pipeline.send`."""
        peer = "" if caller.kind == CallerKind.SESSION else caller.name
        new = Outgoing.of_file(request, self.name, peer, trio.current_time() + bound_s, partial(self._relays, peer))
        self.links.daemons.note_mail_from(caller.host)
        if new.fields:
            new.fields = rights.vouched(new.fields, self.links.peers.get(peer))
        if "origin" not in new.fields and is_other_users_peer(self.pipeline.router, peer):
            new.fields = {**new.fields, OTHER_USER: peer}
        try:
            sent = await self.pipeline.send(new)
        except (Muted, MailboxFull) as error:
            if request.offer:  # a hub would not understand from these codes that this box has the handle
                raise FilingFailed(str(error)) from error
            raise
        why = why_no_reply(self.pipeline.router, new, sent) if "origin" in request.more and caller.kind in BOXES else ""
        return results.Filed(no_reply=why) if why else results.Filed()

    def _relays(self, peer: str, node: str) -> bool:
        return self.links.may(peer, Right.RELAYED) and node.lower() != self.name.lower()

    async def hello(self, request: ops.HelloRequest, caller: Caller, _: float) -> results.Hello:
        """Answer a peer's hello with the role and rights that this node gives it."""
        peer = self.links.peers[caller.name]
        self.links.called[caller.name] = request.role
        self.pipeline.router.nodes.spokes.note_greeting(caller.name)
        await trio.lowlevel.checkpoint()
        hello = results.Hello(role=peer.role, version=__version__, time=time.time(), clock=Moment.now().fields())
        if peer.allow is not None:
            hello.update(node=self.name, caller=peer.name, allow=[*peer.allow], all_boxes=peer.all_boxes)
        return hello

    async def peers(self, request: ops.PeersRequest, _: Caller, __: float) -> results.Peers:
        """Contact the peers and return their status, for ``sotbus peers``."""
        peers = await contact_peers(self.links, request.node)
        return results.Peers(peers=[self.handlers.held.mail.add_to(peer) for peer in peers])

    async def join(self, request: ops.JoinRequest, _: Caller, bound_s: float) -> None:
        """Record that a session holds a handle, for an ``agent.join`` request.

        ``request.workspace_id`` is the ID that :meth:`row` gave the session. If it is empty, nothing is recorded: the
        request only checks that no other such session holds the handle.

        *Durability*: the record is synced to disk before the response.

        *Errors*: BadHandle; Refused with ``unknown_workspace``, ``held_by_row`` (another session holds the handle) or
        ``persist_failed``; FolderError; MountHung after ``bound_s`` seconds.

        *Cancellation*: the handle may already have been assigned to the session.
        """
        begun = trio.current_time()
        try:
            with trio.fail_after(bound_s):
                seen = await self.pipeline.router.view.look(since=begun)
        except OSError as error:
            raise FolderError(f"cannot read the comm folder: {error.strerror or error}") from error
        except trio.TooSlowError:
            raise MountHung(
                f"the comm folder did not respond within {seconds(bound_s)}; nothing was declared",
                hint="check the folder's mount; agent.join is safe to retry",
            ) from None
        if not request.workspace_id:
            self._rows.ask(request.handle, seen.agents, request.own_row)
        else:
            declare = partial(self._rows.declare, request.workspace_id, request.handle, seen.agents)
            await in_thread(declare, begun + bound_s - trio.current_time(), self._saving)

    async def alert(self, payload: Mapping[str, Any], caller: Caller, _: float) -> dict[str, Any]:
        """Accept an alert (``agent.send``), which is for the user and never mail. Logs and results call it a notice.

        The node logs that it arrived, but not its text. It is also counted in ``alerts``, and shown by a running
        ``sotbus top``. The response is ``{"receivers": []}``, because sot-comm 0.6 clients treat a response without
        that key as a failure.

        *Errors*: Refused with the code ``mail_requires_comm_file`` if the alert is addressed to a handle.
        """
        await trio.lowlevel.checkpoint()
        if names_handle(payload):
            raise Refused("agent.send cannot send mail; use comm.file", "mail_requires_comm_file")
        self.alerts += 1
        self.handlers.overview.events.alert(caller.name, payload)
        self._log.info("notice", client=caller.name)
        return {"receivers": []}

    async def row(self, request: ops.RowRequest, caller: Caller, bound_s: float) -> results.Row:
        """Start monitoring the process of a local session, so that its handle stays live while the process runs.

        Return the ID by which later requests name this session. The sot-comm protocol calls the monitored session a
        "row", and its ID a "workspace ID".

        *Durability*: the process and its ID are synced to disk before the response.

        *Errors*: BadRequest; Refused if no such process runs in the caller's and the node's PID namespace, or with
        ``persist_failed`` if the ID cannot be saved; MountHung after ``bound_s`` seconds.

        *Cancellation*: the ID may have been assigned. Repeating the request returns the same ID.
        """
        give = partial(self._rows.give, request.pid, request.start, caller.pid)
        return results.Row(workspace_id=await in_thread(give, bound_s, self._saving))

    async def status(self, _: ops.StatusRequest, __: Caller, ___: float) -> results.DaemonStatus:
        """Return the node's status, for ``sotbus node``."""
        await trio.lowlevel.checkpoint()
        return results.DaemonStatus(version=__version__, status=self.status_now())

    async def reload(self, _: ops.ReloadRequest, __: Caller, ___: float) -> None:
        """Apply the rights that a command has edited."""
        await self._reload()

    async def needs(self, request: NeedsRequest, _: Caller, __: float) -> Needs:
        """Return what needs the person on their other boxes."""
        return (await self.handlers.overview.needs.elsewhere(request.wait_s)).summary

    async def overview(self, request: ops.OverviewRequest, _: Caller, bound_s: float) -> results.Overview:
        """Return one page of the overview, for ``sotbus top``."""
        return await self.handlers.overview.overview(self.status_now(), request.skip, trio.current_time() + bound_s)

    async def notify(self, request: ops.NotifyRequest, _: Caller, __: float) -> results.Notifiers:
        """Report on the notifications, for ``sotbus doctor`` and ``sotbus notify``. Each waker has a time limit."""
        return results.Notifiers(notifiers=await self.handlers.notifications.report(test=request.test))

    async def wait(self, _: ops.WaitRequest, caller: Caller, __: float) -> results.Woken:
        """Hold the request of a session's ``sotbus hook wait`` process until mail arrives; see :meth:`Watchers.wait`.

        The request does not count as in progress, so it does not delay the node's shutdown.
        """
        self.under_way -= 1
        try:
            return await self.handlers.sessions.wait(caller, ANSWER_S)
        finally:
            self.under_way += 1

    async def read_inbox(self, request: ops.InboxRequest, caller: Caller, bound_s: float) -> results.InboxPage:
        """Read the person's inbox."""
        return await self.handlers.inbox.read(request, caller, bound_s)

    async def moved(self, request: peer_ops.PeerMoved, caller: Caller, bound_s: float) -> dict[str, Any]:
        """Act for a conversation that has moved to or from this node."""
        agents = self.handlers.agents
        return await self.handlers.moved.serve(request, caller, bound_s, agents.send, agents.ack)

    async def oversee(self, request: OverseeRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """Perform an operation for the person on another of their boxes, or pass it on."""
        return await self.handlers.oversight.serve(request, caller, bound_s, self.perform)

    async def node(self, _: ops.NodeRequest, __: Caller, ___: float) -> results.NodeSummary:
        """Return this node's name, version, links and problems, for an agent's diagnostics."""
        await trio.lowlevel.checkpoint()
        status = self.status_now()
        links = [results.Link(node=link.node, role=link.role, up=link.up, why=link.why) for link in status.links]
        troubles = [status.folder_trouble] if status.folder_trouble else []
        return results.NodeSummary(
            node=self.name, up_s=status.up_s, version=__version__, links=links, troubles=troubles
        )


def _own(
    request: type[R], callers: frozenset[CallerKind | Role], method: Handler[NodeService, R], bound_s: float = ANSWER_S
) -> Operation[NodeService, R]:
    return Operation(request.op, callers, request.read, method, bound_s)


def _advising(
    advise: Callable[[NameHints, SotbusError, str, float], Awaitable[None]],
    field: str,
    operation: Operation[NodeService, R],
) -> Operation[NodeService, R]:
    """Make an operation's errors suggest names that resemble the one in a field of its request."""

    async def handle(service: NodeService, request: R, caller: Caller, bound_s: float) -> Any:
        deadline = trio.current_time() + bound_s
        try:
            return await operation.handler(service, request, caller, bound_s)
        except SotbusError as error:
            await advise(service.handlers.hints, error, getattr(request, field), deadline)
            raise

    return replace(operation, handler=handle)


def _of_agents(
    request: type[R], callers: frozenset[CallerKind | Role], method: Handler[AgentService, R]
) -> Operation[NodeService, R]:
    return _own(request, callers, lambda service, *arguments: method(service.handlers.agents, *arguments))


def _of_sessions(
    request: type[R], method: Handler[SessionService, R], callers: frozenset[CallerKind | Role] = AGENTS
) -> Operation[NodeService, R]:
    return _own(request, callers, lambda service, *arguments: method(service.handlers.sessions, *arguments))


def _of_feed(
    request: type[R], method: Handler[FeedService, R], callers: frozenset[CallerKind | Role] = AGENTS
) -> Operation[NodeService, R]:
    return _own(request, callers, lambda service, *arguments: method(service.handlers.feed, *arguments))


def _of_jobs(
    request: type[R], method: Handler[JobService, R], callers: frozenset[CallerKind | Role] = AGENTS
) -> Operation[NodeService, R]:
    return _own(request, callers, lambda service, *arguments: method(service.handlers.jobs, *arguments))


def _of_boxes(
    request: type[R], callers: frozenset[CallerKind | Role], method: Handler[BoxService, R]
) -> Operation[NodeService, R]:
    """These change nothing and have their own time limits, so a node that has just resumed need not refuse them."""
    return _own(request, callers, lambda service, *arguments: method(service.handlers.boxes, *arguments), math.inf)


def _of_peers(
    request: type[R], method: Handler[PeerService, R], callers: frozenset[CallerKind | Role] = NODES
) -> Operation[NodeService, R]:
    return _own(request, callers, lambda service, *arguments: method(service.handlers.peers, *arguments))


OPERATIONS: dict[str, Operation[NodeService, Any]] = {
    operation.name: operation
    for operation in (
        _own(ops.HelloRequest, NODES, NodeService.hello, math.inf),
        Operation(ops.NOTICE, CLIENTS, dict, NodeService.alert, math.inf),
        _own(ops.FileRequest, CLIENTS | BOXES, NodeService.file, FILE_S),
        _own(ops.JoinRequest, CLIENTS, NodeService.join),
        _own(ops.RowRequest, CLIENTS, NodeService.row),
        _own(ops.StatusRequest, CLIENTS, NodeService.status),
        _own(ops.ReloadRequest, CLIENTS, NodeService.reload, math.inf),
        _own(EditsRequest, CLIENTS, lambda service, *arguments: service.handlers.edits.find(*arguments)),
        _own(ops.PeersRequest, CLIENTS, NodeService.peers),
        _of_boxes(BoxesRequest, CLIENTS, BoxService.boxes),
        _own(OwnBoxesRequest, AGENTS, lambda service, *arguments: service.handlers.oversight.list_boxes(*arguments)),
        _own(OverseeRequest, AGENTS, lambda service, *arguments: service.handlers.oversight.ask(*arguments)),
        _own(ShowRequest, OVERSEERS, lambda service, *arguments: service.handlers.show.show(*arguments)),
        _own(WordsRequest, OVERSEERS, lambda service, *arguments: service.handlers.show.words(*arguments)),
        _own(NeedsRequest, CLIENTS, NodeService.needs, math.inf),
        _own(ops.OverviewRequest, CLIENTS, NodeService.overview),
        _own(ops.NotifyRequest, CLIENTS, NodeService.notify, math.inf),
        _own(ops.WaitRequest, AGENTS, NodeService.wait, math.inf),
        _own(ops.NodeRequest, AGENTS | {CallerKind.HTTP}, NodeService.node),
        _own(ops.InboxRequest, AGENTS, NodeService.read_inbox),
        _own(ops.DismissRequest, AGENTS, lambda service, *arguments: service.handlers.dismissals.dismiss(*arguments)),
        _of_sessions(ops.WakesRequest, SessionService.check_wakes, CLIENTS),
        _of_sessions(ops.DescribeRequest, SessionService.describe),
        _of_sessions(ops.NameRequest, SessionService.check_name),
        _of_sessions(ops.RegisterRequest, SessionService.register),
        _of_sessions(ops.SyncRequest, SessionService.sync),
        _of_sessions(ops.ProcessRequest, SessionService.check_process),
        _of_sessions(ops.ReleaseRequest, SessionService.release),
        _of_sessions(ops.EndProbeRequest, SessionService.end_probe),
        _own(ops.ServiceRequest, AGENTS, lambda service, *arguments: service.handlers.names.answer(*arguments)),
        _of_sessions(ops.BindRequest, SessionService.bind),
        _of_sessions(ops.TurnRequest, SessionService.turn),
        _of_sessions(ops.ToolRequest, SessionService.tool),
        _of_sessions(ops.PruneRequest, SessionService.prune),
        _advising(NameHints.add_local, "address", _of_sessions(ops.PauseRequest, SessionService.pause, OVERSEERS)),
        _of_agents(ops.ThreadRequest, AGENTS, AgentService.thread),
        _of_agents(ops.HistoryRequest, AGENTS, AgentService.history),
        _of_agents(history.WholeIdRequest, AGENTS, AgentService.whole_id),
        _of_feed(FeedRequest, FeedService.search, OVERSEERS),
        _of_feed(history.StoredMailRequest, FeedService.stored),
        _of_feed(history.LocateRequest, FeedService.locate),
        _of_feed(history.SessionNameRequest, FeedService.name),
        _own(history.BearersRequest, AGENTS, lambda service, *arguments: service.handlers.hints.bearers(*arguments)),
        _advising(NameHints.add_local, "address", _of_agents(ops.MuteRequest, AGENTS, AgentService.mute)),
        _of_agents(ops.SendRequest, AGENTS | {CallerKind.HTTP}, AgentService.send),
        _own(SendManyRequest, AGENTS, lambda service, *arguments: service.handlers.fan_out.begin(*arguments)),
        _own(CopiesRequest, AGENTS, lambda service, *arguments: service.handlers.fan_out.report(*arguments), math.inf),
        _of_agents(ops.RecipientsRequest, AGENTS | {CallerKind.HTTP}, AgentService.recipients),
        _of_agents(ops.ResolveRequest, AGENTS | {CallerKind.HTTP}, AgentService.resolve),
        _of_agents(ops.MessageRequest, AGENTS | {CallerKind.HTTP}, AgentService.message),
        _of_agents(ops.AckRequest, AGENTS | {CallerKind.HTTP}, AgentService.ack),
        _of_agents(ops.RepliesRequest, AGENTS | {CallerKind.HTTP}, AgentService.replies),
        _of_agents(ops.FirstReplyRequest, AGENTS, AgentService.first_reply),
        _own(EndWaitsRequest, AGENTS, lambda service, *arguments: service.handlers.asked.end_waits(*arguments)),
        _of_agents(OpenQuestionsRequest, AGENTS, AgentService.open_questions),
        _of_agents(ops.MailRequest, AGENTS | {CallerKind.HTTP}, AgentService.mail),
        _own(ops.HeldRequest, AGENTS, lambda service, *arguments: service.handlers.held.list_mail(*arguments)),
        _own(ops.CancelHeldRequest, AGENTS, lambda service, *arguments: service.handlers.held.cancel(*arguments)),
        _advising(NameHints.add_to, "to", _of_jobs(ops.SuperviseRequest, JobService.supervise)),
        _of_jobs(ops.CheckJobRequest, JobService.check),
        _advising(NameHints.add_to, "to", _of_jobs(ops.TrackRequest, JobService.track)),
        _of_jobs(ops.JobsRequest, JobService.list_jobs, OVERSEERS),
        _of_jobs(ops.JobLogRequest, JobService.find_log),
        _of_jobs(ops.JobRequest, JobService.find),
        _of_jobs(ops.ForgetJobRequest, JobService.forget),
    )
}
"""Every operation, by its name on the wire."""

PEER_OPERATIONS: dict[str, Operation[NodeService, Any]] = {
    operation.name: operation
    for operation in (
        _of_peers(peer_ops.PeerSend, PeerService.send),
        _of_peers(peer_ops.GuestFile, PeerService.file_for_guest, frozenset([Role.GUEST])),
        _own(peer_ops.PeerMoved, BOXES, NodeService.moved),
        _of_peers(peer_ops.PeerRecipients, PeerService.recipients),
        _of_peers(peer_ops.PeerAllRecipients, PeerService.all_recipients),
        _of_peers(peer_ops.PeerSpokes, PeerService.spokes),
        _of_peers(peer_ops.PeerSpokeMatches, PeerService.spoke_matches),
        _of_peers(peer_ops.PeerNamesChanged, PeerService.names_changed),
        _own(OverseeRequest, NODES, NodeService.oversee),
        _of_boxes(PeerBox, NODES, BoxService.box),
        _of_boxes(PeerSpokeBoxes, NODES, BoxService.spoke_boxes),
        _of_peers(peer_ops.PeerAck, PeerService.ack),
        _of_peers(peer_ops.PeerMessage, PeerService.message),
        _of_peers(peer_ops.PeerHolder, PeerService.holder),
        _own(history.PeerNameHint, NODES, lambda service, *arguments: service.handlers.hints.for_peer(*arguments)),
        _own(history.PeerSpokeHints, NODES, lambda service, *arguments: service.handlers.hints.for_spoke(*arguments)),
    )
}
"""The handlers for other nodes' requests, for operations that local agents call by the same name with other fields."""


def _stopping() -> Busy:
    """Build the refusal of a node that is stopping."""
    error = Busy("the node is stopping; nothing was done")
    error.subcode = subcodes.STOPPING
    return error


def _expired(request: object, age_s: float, waits_s: float) -> SotbusError:
    """Build the refusal of a request whose caller may have given up on it."""
    text = (
        f"request expired: it may be {age_s:.0f}s old and the sender's timeout is {seconds(waits_s)} "
        "(the node was suspended or overloaded)"
    )
    error: SotbusError
    if isinstance(request, Request) and request.is_mail:
        error = FilingFailed(f"{text}; nothing was filed")
    else:
        error = Busy(text, hint="try again")
    error.subcode = subcodes.EXPIRED
    return error


def operation_for(name: str, kind: CallerKind | Role) -> Operation[NodeService, Any]:
    """Look up an operation for a kind of caller. *Errors*: Refused with ``unknown_op`` or ``op_denied``."""
    operation = (kind in NODES and PEER_OPERATIONS.get(name)) or OPERATIONS.get(name)
    if operation is not None and kind in operation.callers:
        return operation
    if operation is not None and kind == Role.PEER and operation.callers >= BOXES:
        raise Refused(f"{name} is allowed only between a hub and its boxes, not for peers", "op_denied")
    raise Refused(f"unknown op: {bounded(name)}", "unknown_op")


def names_handle(payload: Mapping[str, Any]) -> bool:
    """Return whether an alert is addressed to a handle.

    The sot-comm v1 specification treats such an alert as mail (section "The wire"), but does not say which key holds
    the recipient. So the result is true in any of these cases:

    - A top-level key listed in ``ADDRESSEE`` has a non-empty value.
    - A key listed in ``NAMING``, at any depth, has a handle as its value.
    - Any key, at any depth, has a value of the form ``@handle``. The free-text keys in ``ALERT_TEXTS`` are skipped.
    """
    if any(payload.get(key) for key in ADDRESSEE):
        return True
    found: list[tuple[str, Any]] = list(payload.items())
    while found:
        key, value = found.pop()
        if key in ALERT_TEXTS:
            continue
        if isinstance(value, dict):
            found.extend(value.items())
        elif isinstance(value, list):
            found.extend((key, item) for item in value)
        elif isinstance(value, str) and (key in NAMING or value.startswith("@")) and is_handle(value.removeprefix("@")):
            return True
    return False
