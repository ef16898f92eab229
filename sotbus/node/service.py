"""The operations of a node, in one table: the same for its socket and for links.

A new operation is one entry in ``OPERATIONS`` and one method of :class:`Service`.
"""

from __future__ import annotations

import math
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import trio

import sotbus
from sotbus.comm.session.handles import is_handle
from sotbus.comm.topology import GUEST, HUB, LINKED, PEER
from sotbus.errors import Busy, FilingFailed, FolderError, MountHung, Refused, SotbusError
from sotbus.node.operation import AGENT, ANSWER_S, CLIENTS, HTTP, SESSION, Operation
from sotbus.node.recipients import agents
from sotbus.runtime.threads import run_in_thread
from sotbus.text import bounded, seconds
from sotbus.wire import agent_operations as asked
from sotbus.wire.operations import FILE, HELLO, JOIN, NOTICE, ROW, STATUS, WAKES, FileRequest, JoinRequest, RowRequest
from sotbus.wire.response import refusal_payload

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from sotbus.node.deliver import Deliverer
    from sotbus.node.log.log import EventLog
    from sotbus.node.operation import Caller
    from sotbus.node.recipients.agents import AgentService
    from sotbus.node.store.rows import Rows

T = TypeVar("T")

BOXES = frozenset([HUB, LINKED, GUEST])
"""The nodes over links that exchange mail with this one."""

FILE_S = 10.0
"""How long one filing may take, even if its sender waits longer."""

ADDRESSEE = frozenset({"to", "handle"})
"""Keys of a notice for an addressee: any value under them makes it mail."""

NAMING = frozenset({"recipient", "mailbox"})
"""Keys of a notice whose value is an addressee only if it has the form of a handle; it may also name a window."""

WORDS = frozenset({"text", "msg", "message", "title", "body", "summary"})
"""Keys of a notice for text that people read, which may begin with ``@``."""


class Service:
    """Carries out the requests to this node.

    ``under_way`` counts the requests whose response is not written yet, and while ``draining`` new ones are refused.
    ``outcomes`` counts them by operation, and by ``ok`` or the code of the refusal.

    :param status: returns what ``sotbus node`` shows.
    :param agents: carries out the requests of ``agent.sock``.
    """

    def __init__(
        self,
        deliverer: Deliverer,
        rows: Rows,
        log: EventLog,
        status: Callable[[], dict[str, Any]],
        agents: AgentService | None = None,
    ) -> None:
        self.agents = agents
        self.deliverer = deliverer
        self.draining = False
        self.under_way = 0
        self.notices = 0
        self.outcomes: Counter[tuple[str, str]] = Counter()
        self._rows = rows
        self._log = log
        self._status = status
        self._saving = trio.CapacityLimiter(1)

    async def respond(
        self, name: str, payload: Mapping[str, Any], caller: Caller, age_s: float = 0.0
    ) -> dict[str, Any]:
        """The payload of the response to a request; errors become refusals.

        :param name: the operation's.
        :param age_s: how long ago the request may have been sent, in seconds.

        *Cancellation*: the request may be carried out.
        """
        known = name if name in OPERATIONS else "unknown"
        try:
            operation = operation_for(name, caller.kind)
            if self.draining:
                raise Busy("this node is ending and takes nothing new; nothing was done")
            if age_s >= caller.waits_s and operation.bound_s < math.inf:
                raise FilingFailed(
                    f"too late: the request may be {age_s:.0f}s old, since this node did not run or had too much to "
                    f"do, and its sender waits {seconds(caller.waits_s)}; nothing was filed"
                )
            bound_s = max(0.0, min(operation.bound_s, caller.bound_s) - age_s)
            response = {"ok": True, **await operation.handler(self, operation.read(payload), caller, bound_s)}
        except SotbusError as error:
            self.outcomes[known, error.code] += 1
            return refusal_payload(error)
        self.outcomes[known, "ok"] += 1
        return response

    def status_now(self) -> dict[str, Any]:
        """What ``sotbus node`` shows."""
        return self._status()

    async def file(self, request: FileRequest, caller: Caller, bound_s: float) -> dict[str, Any]:
        """File a message here, or have another node file it: :meth:`Deliverer.deliver`."""
        origin = None if caller.kind == SESSION else caller.name
        filed = partial(caller.respond_now, {"ok": True})
        request = request.attested_by(origin)
        await self.deliverer.deliver(request, origin=origin, bound_s=bound_s, on_filed=filed)
        return {}

    async def hello(self, payload: Mapping[str, Any], caller: Caller, _: float) -> dict[str, Any]:
        """The two ends of a link exchange which role each has for the other."""
        await trio.lowlevel.checkpoint()
        self.deliverer.links.note_called(caller.name, payload.get("role"))
        return {"role": self.deliverer.links.role(caller.name)}

    async def join(self, request: JoinRequest, _: Caller, bound_s: float) -> dict[str, Any]:
        """A row's session declares its handle; or, with an empty ``workspace_id``, asks whether a handle is free.

        *Durability*: a declaration is synced before the response.
        *Errors*: BadHandle; Refused: ``unknown_workspace``, ``held_by_row``, ``persist_failed`` (facts 11);
        FolderError; MountHung after ``bound_s``.
        *Cancellation*: the handle may be declared.
        """
        begun = trio.current_time()
        try:
            with trio.fail_after(bound_s):
                seen = await self.deliverer.view.look(since=begun)
        except OSError as error:
            raise FolderError(f"the comm folder cannot be read: {error.strerror or error}") from error
        except trio.TooSlowError:
            raise MountHung(
                f"the comm folder did not answer within {seconds(bound_s)}; nothing was declared",
                hint="look at the folder's mount; the same agent.join may be sent again",
            ) from None
        if not request.workspace_id:
            self._rows.ask(request.handle, seen.agents, request.own_row)
        else:
            declare = partial(self._rows.declare, request.workspace_id, request.handle, seen.agents)
            await self._save(declare, begun + bound_s)
        return {}

    async def _save(self, change: Callable[[], T], deadline: float) -> T:
        """Change the rows in a thread. *Errors*: as of the change; MountHung, outcome unknown."""
        try:
            with trio.fail_at(deadline):
                return await run_in_thread(change, self._saving)
        except trio.TooSlowError:
            raise MountHung(
                f"the node's store was not written within {ANSWER_S:g}s; the outcome is unknown",
                hint="look at the disk of the state folder; the same request may be sent again",
                outcome_unknown=True,
            ) from None

    async def notice(self, payload: Mapping[str, Any], caller: Caller, _: float) -> dict[str, Any]:
        """A notification for people's pages, never mail (decisions, sot-comm 18).

        It is logged without its text, and counted in ``notices``. For clients of 0.6 a response without a list of
        ``receivers`` is a failure.

        *Errors*: Refused: ``mail_requires_comm_file`` for one that names a handle.
        """
        await trio.lowlevel.checkpoint()
        if names_handle(payload):
            raise Refused("agent.send carries no mail: a message for a handle is comm.file", "mail_requires_comm_file")
        self.notices += 1
        self._log.info("notice", client=caller.name)
        return {"receivers": []}

    async def row(self, request: RowRequest, _: Caller, bound_s: float) -> dict[str, Any]:
        """The workspace id for a session of this box that joins. The node watches its process from then on.

        *Durability*: the row is synced before the response.
        *Errors*: BadRequest; Refused where no such process runs here, and under ``persist_failed``; MountHung after
        ``bound_s``.
        *Cancellation*: the process may have its row; the same request returns it.
        """
        deadline = trio.current_time() + bound_s
        return {"workspace_id": await self._save(lambda: self._rows.give(request.pid, request.start), deadline)}

    async def status(self, _: Mapping[str, Any], __: Caller, ___: float) -> dict[str, Any]:
        """What ``sotbus node`` shows."""
        await trio.lowlevel.checkpoint()
        return {"version": sotbus.__version__, "status": self._status()}

    async def wakes(self, _: Mapping[str, Any], __: Caller, bound_s: float) -> dict[str, Any]:
        """What ``sotbus doctor`` shows of the live agents."""
        assert self.agents is not None
        with trio.move_on_after(bound_s):
            return await self.agents.check_wakes()
        raise MountHung(f"the sessions could not be checked within {seconds(bound_s)}")

    async def wait(self, _: asked.WaitRequest, caller: Caller, __: float) -> dict[str, Any]:
        """A session's own watcher waits until mail comes: :meth:`Watchers.wait`. It does not hold up the node's end."""
        assert self.agents is not None
        self.under_way -= 1
        try:
            return await self.agents.wait(caller, ANSWER_S)
        finally:
            self.under_way += 1

    async def node(self, _: asked.NodeRequest, __: Caller, ___: float) -> dict[str, Any]:
        """Which node this is, for an agent that looks for what is wrong."""
        await trio.lowlevel.checkpoint()
        status = self._status()
        links = [{name: link[name] for name in ("node", "role", "up", "why")} for link in status["links"]]
        troubles = [status["folder_trouble"]] if status["folder_trouble"] else []
        known = {name: status[name] for name in ("node", "up_s")}
        return {**known, "version": sotbus.__version__, "links": links, "troubles": troubles}


def _for_agents(
    name: str,
    request: type[Any],
    method: Callable[[AgentService, Any, Caller, float], Awaitable[dict[str, Any]]],
    *others: str,
) -> Operation[Service, Any]:
    """An operation of ``agent.sock``. :param others: kinds of callers that may ask for it too."""

    async def handler(service: Service, request: Any, caller: Caller, bound_s: float) -> dict[str, Any]:
        assert service.agents is not None
        return await method(service.agents, request, caller, bound_s)

    return Operation(name, frozenset([AGENT, *others]), asked.reader(request, name), handler, ANSWER_S)


OPERATIONS: dict[str, Operation[Service, Any]] = {
    operation.name: operation
    for operation in (
        Operation(FILE, CLIENTS | BOXES, FileRequest.read, Service.file, FILE_S),
        Operation(HELLO, BOXES | {PEER}, dict, Service.hello, math.inf),
        Operation(JOIN, CLIENTS, JoinRequest.read, Service.join, ANSWER_S),
        Operation(NOTICE, CLIENTS, dict, Service.notice, math.inf),
        Operation(ROW, CLIENTS, RowRequest.read, Service.row, ANSWER_S),
        Operation(STATUS, CLIENTS, dict, Service.status, ANSWER_S),
        Operation(WAKES, CLIENTS, dict, Service.wakes, ANSWER_S),
        _for_agents(asked.REGISTER, asked.RegisterRequest, agents.AgentService.register),
        _for_agents(asked.SYNC, asked.SyncRequest, agents.AgentService.sync),
        _for_agents(asked.RELEASE, asked.ReleaseRequest, agents.AgentService.release),
        _for_agents(asked.SERVICE, asked.ServiceRequest, agents.AgentService.service),
        _for_agents(asked.BIND, asked.BindRequest, agents.AgentService.bind),
        _for_agents(asked.TURN, asked.TurnRequest, agents.AgentService.turn),
        _for_agents(asked.TOOL, asked.ToolRequest, agents.AgentService.tool),
        _for_agents(asked.SEND, asked.SendRequest, agents.AgentService.send, HTTP),
        _for_agents(asked.RECIPIENTS, asked.RecipientsRequest, agents.AgentService.recipients, HTTP),
        _for_agents(asked.RESOLVE, asked.ResolveRequest, agents.AgentService.resolve, HTTP),
        _for_agents(asked.MESSAGE, asked.MessageRequest, agents.AgentService.message, HTTP),
        _for_agents(asked.ACK, asked.AckRequest, agents.AgentService.ack, HTTP),
        _for_agents(asked.REPLIES, asked.RepliesRequest, agents.AgentService.replies, HTTP),
        _for_agents(asked.MAIL, asked.MailRequest, agents.AgentService.mail, HTTP),
        Operation(asked.WAIT, frozenset([AGENT]), asked.reader(asked.WaitRequest, asked.WAIT), Service.wait, math.inf),
        Operation(
            asked.NODE, frozenset([AGENT, HTTP]), asked.reader(asked.NodeRequest, asked.NODE), Service.node, ANSWER_S
        ),
        _for_agents(asked.THREAD, asked.ThreadRequest, agents.AgentService.thread),
        _for_agents(asked.MUTE, asked.MuteRequest, agents.AgentService.mute),
    )
}
"""Every operation, by its name on the wire."""


def operation_for(name: str, kind: str) -> Operation[Service, Any]:
    """The operation that a caller of this kind asks for. *Errors*: Refused under ``unknown_op`` and ``op_denied``."""
    operation = OPERATIONS.get(name)
    if operation is not None and kind in operation.callers:
        return operation
    if operation is not None and kind == PEER and operation.callers >= BOXES:
        raise Refused(f"{name} is for a hub and its boxes; a peer does not use it", "op_denied")
    raise Refused(f"unknown op: {bounded(name)}", "unknown_op")


def names_handle(payload: Mapping[str, Any]) -> bool:
    """Whether a notice names a handle, which makes it mail (sot-comm v1, The wire).

    The page does not name a key for that. So any value under ``ADDRESSEE`` counts, a handle under ``NAMING``, and ``@``
    with a handle under any other key except ``WORDS``, however deep.
    """
    if any(payload.get(key) for key in ADDRESSEE):
        return True
    found: list[tuple[str, Any]] = list(payload.items())
    while found:
        key, value = found.pop()
        if key in WORDS:
            continue
        if isinstance(value, dict):
            found.extend(value.items())
        elif isinstance(value, list):
            found.extend((key, one) for one in value)
        elif isinstance(value, str) and (key in NAMING or value.startswith("@")) and is_handle(value.removeprefix("@")):
            return True
    return False
