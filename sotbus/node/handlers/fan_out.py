"""The sending of a message to many: one ordinary send to each recipient, whose results the caller fetches in pages.

A send outlasts the request that began it. So the caller can act on the first results while a silent box is awaited.
"""

from __future__ import annotations

import math
import secrets
from collections import defaultdict
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING

import trio

from sotbus.core.send.repeats import IdempotencyKey
from sotbus.errors import BadRequest, Refused, SotbusError
from sotbus.links.links import LIST_S
from sotbus.links.outages import RateLimited
from sotbus.node.handlers.audience import Audience
from sotbus.state.values import FEDERATED_S, GRACE_S, hung
from sotbus.wire.fan_out import UNASKED, Copies, CopyResult
from sotbus.wire.message import MANY, TOPIC, check_text
from sotbus.wire.operations import SendRequest
from sotbus.wire.response import refusal_payload
from sotbus.wire.topics import read_topic

if TYPE_CHECKING:
    from sotbus.links.routing import Router
    from sotbus.node.handlers.agents import AgentService
    from sotbus.node.handlers.audience import Addressee
    from sotbus.node.handlers.recipients import Roster
    from sotbus.state.values import Caller, Outgoing
    from sotbus.wire.fan_out import CopiesRequest, SendManyRequest
    from sotbus.wire.results import NodeAnswer

PER_BOX = 16
"""Maximum number of copies in progress to one box. A box that hangs therefore holds up no other."""

AT_ONCE = 64
"""Maximum number of copies in progress. A hub serves 128 requests of one spoke at once."""

PAGE = 100
"""Maximum number of results in one response. Each has at most two texts of 4,096 characters."""

PAGE_S = 0.2
"""Seconds for which a request waits for the end of the send, before it returns the results so far."""

KEPT_S = 60.0
"""Seconds for which the results of a finished send wait for their caller."""

MIN_LIST_S = 1.0
"""Seconds that the boxes have to answer, even if the sender waits less than that for replies."""


@dataclass
class FanOut:
    """One message to many, and its results so far. ``error`` is set if no box was asked."""

    request: SendManyRequest
    options: SendRequest
    template: Outgoing
    name: str = field(default_factory=partial(secrets.token_hex, 16))
    results: list[CopyResult] = field(default_factory=list)
    error: SotbusError | None = None
    done: trio.Event = field(default_factory=trio.Event)
    fetched: trio.Event = field(default_factory=trio.Event)


class FanOutService:
    """The handlers of ``send_many`` and ``copies``. Trio thread only."""

    def __init__(self, agents: AgentService, router: Router, roster: Roster) -> None:
        self._agents = agents
        self._router = router
        self._roster = roster
        self._sends: dict[str, FanOut] = {}
        self._queue, self._queued = trio.open_memory_channel[FanOut](math.inf)

    async def run(self) -> None:
        """Carry out the sends until cancelled."""
        async with trio.open_nursery() as nursery:
            async for fan_out in self._queued:
                nursery.start_soon(self._carry_out, fan_out)

    async def begin(self, request: SendManyRequest, caller: Caller, bound_s: float) -> Copies:
        """Begin a send, and return its first results. *Errors*: SotbusError, in which case nothing was sent."""
        options = SendRequest.read(request.message)
        if options.to or options.re or options.id is not None:
            raise BadRequest("a message to many takes no 'to', 're' or 'id'; nothing was sent")
        if request.topic is not None:
            request.topic = read_topic(request.topic)
        check_text(options.text, self._router.view.client.settings.max_text_bytes)
        template = await self._agents.outgoing(options, caller, bound_s, trio.current_time() + bound_s)
        IdempotencyKey.of(template)  # rejects an invalid key
        template.fields = {**template.fields, MANY: True}
        if request.topic is not None:
            template.fields = {**template.fields, TOPIC: request.topic}
        fan_out = FanOut(request, options, template)
        self._sends[fan_out.name] = fan_out
        self._queue.send_nowait(fan_out)
        return await _next_page(fan_out, 0)

    async def report(self, request: CopiesRequest, _: Caller, __: float) -> Copies:
        """Return further results. *Errors*: Refused if the send is unknown; those that :meth:`Audience.search` had."""
        fan_out = self._sends.get(request.run)
        if fan_out is None or request.skip < 0:
            raise Refused("the node no longer knows this send; it may have restarted", "gone", outcome_unknown=True)
        return await _next_page(fan_out, request.skip)

    async def _carry_out(self, fan_out: FanOut) -> None:
        try:
            await self._send_copies(fan_out)
            fan_out.done.set()
            with trio.move_on_after(KEPT_S):
                await fan_out.fetched.wait()
        finally:
            del self._sends[fan_out.name]

    async def _send_copies(self, fan_out: FanOut) -> None:
        if fan_out.request.to:
            fan_out.results.append(await self._send_copy(fan_out, fan_out.request.to, fan_out.request.retry_to))
            return
        room = trio.CapacityLimiter(AT_ONCE)
        room_by_box: defaultdict[str, trio.CapacityLimiter] = defaultdict(partial(trio.CapacityLimiter, PER_BOX))

        async def send(addressee: Addressee) -> None:
            async with room_by_box[addressee.address.partition("@")[2]], room:
                fan_out.results.append(await self._send_copy(fan_out, addressee.address, addressee.retry_name))

        def choose(addressee: Addressee) -> None:
            nursery.start_soon(send, addressee)

        list_s = max(MIN_LIST_S, min(fan_out.options.wait_s or LIST_S, LIST_S))
        async with trio.open_nursery() as nursery:
            audience = Audience(self._router, self._roster, fan_out.request, fan_out.template.sender, choose)
            try:
                unasked = await audience.search(list_s)
            except SotbusError as error:
                fan_out.error = error
                return
        fan_out.results += (_describe_unasked(box, audience.retry_after_s.get(box.node, 0)) for box in unasked)

    async def _send_copy(self, fan_out: FanOut, to: str, retry_to: str) -> CopyResult:
        deadline = trio.current_time() + FEDERATED_S
        copy = replace(fan_out.template, to=to, retry_to=retry_to, deadline=deadline)
        try:
            with trio.move_on_at(copy.deadline + GRACE_S):
                result = CopyResult(to=to, sent=await self._agents.submit(copy, fan_out.options.expect_s))
                if copy.key and copy.wait_s:
                    result["retry_to"] = retry_to
                return result
            raise hung(FEDERATED_S)
        except SotbusError as error:
            return _describe_failure(to, error)


async def _next_page(fan_out: FanOut, skip: int) -> Copies:
    if len(fan_out.results) < skip + PAGE:
        with trio.move_on_after(PAGE_S):
            await fan_out.done.wait()
    page = Copies(results=fan_out.results[skip : skip + PAGE])
    if not fan_out.done.is_set() or len(fan_out.results) > skip + PAGE:
        page["run"] = fan_out.name
        return page
    fan_out.fetched.set()
    if fan_out.error is not None:
        raise fan_out.error
    return page


def _describe_failure(to: str, error: SotbusError) -> CopyResult:
    payload = refusal_payload(error)
    more = {name: payload[name] for name in ("hint", "outcome_unknown", "retry_after_s") if name in payload}
    return CopyResult(to=to, error=error.code, detail=payload["error"], **more)


def _describe_unasked(box: NodeAnswer, retry_after_s: int) -> CopyResult:
    if retry_after_s:
        return _describe_failure(box.node, RateLimited(f"{box.node}: {box.detail}", retry_after_s))
    result = CopyResult(to=box.node, error=UNASKED, detail=f"this box could not be asked: {box.detail}")
    if box.roams:
        result["roams"] = True
    return result
