"""HTTP request handlers, which translate each request into an operation of the node's service."""

from __future__ import annotations

import json
import math
from dataclasses import dataclass
from functools import cache, partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import trio
from starlette.responses import Response, StreamingResponse

from sotbus.core.send.waiters import LONGEST_WAIT_S, REPLY
from sotbus.errors import BadRequest, Busy, Refused, SotbusError
from sotbus.machine.text import quoted
from sotbus.node.http import metrics, openapi
from sotbus.node.http.errors import STATUSES
from sotbus.node.http.guard import read_body
from sotbus.node.http.routes import EVENTS, JSON, RouteAccess
from sotbus.state.values import ANSWER_S, Caller, CallerKind, Sender, anonymous
from sotbus.wire.address import Name
from sotbus.wire.kinds import SenderKind
from sotbus.wire.label import clean_from
from sotbus.wire.operations import MailRequest, RecipientsRequest, RepliesRequest
from sotbus.wire.response import refusal_payload
from sotbus.wire.results import Recipients

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Mapping

    from starlette.requests import Request

    from sotbus.core.send.waiters import Waiters
    from sotbus.node.handlers.table import NodeService
    from sotbus.node.http.guard import RequestGuard
    from sotbus.node.http.metrics import Metrics
    from sotbus.node.http.routes import HttpRoute

MOST_WAITERS = 128
"""Maximum number of concurrent long-poll requests. Event streams are not counted."""

BUSY_RETRY_S = 1
"""The ``Retry-After`` value, in seconds, for a ``busy`` error that has no estimate of its own."""

COMMENT_S = 15.0
"""Interval between keep-alive comments on an idle event stream, in seconds."""


@dataclass
class SharedState:
    """The state that all HTTP listeners of a node share. ``waiting`` counts the long-poll requests in progress."""

    service: NodeService
    waiters: Waiters
    metrics: Metrics
    waiting: int = 0


class Api:
    """The request handlers of one HTTP listener.

    :param guard: validates and authenticates each request.
    """

    def __init__(self, shared: SharedState, guard: RequestGuard) -> None:
        self._shared = shared
        self._guard = guard
        self._special: dict[str, Callable[[Sender, dict[str, Any], Request], Awaitable[Response]]] = {
            "healthz": self._health,
            "metrics": self._metrics,
            "openapi": self._document,
            "list": self._list,
            "replies": self._replies,
            "inbox": self._inbox,
            "confirm": self._confirm,
            "events": self._events,
        }

    async def respond(self, route: HttpRoute, request: Request) -> Response:
        """Handle a request and return its response. A SotbusError becomes an error response."""
        try:
            service = self._guard.check(request)
            if route.callers == RouteAccess.SERVICE and service is None:
                raise Refused(
                    "this route requires a service token (Authorization: Bearer TOKEN)",
                    "unauthorized",
                    hint="run 'sotbus service register NAME --token' to get a token",
                )
            given = await self._given(route, request)
            sender = _sender(service, self._shared.service.name, given)
            arguments = route.arguments(request.path_params, given)
            if request.method == "HEAD" and route.operation.request == MailRequest.op:
                arguments["peek"] = True
            special = self._special.get(route.operation.name)
            if special is not None:
                return await special(sender, arguments, request)
            found = await self._ask(sender, route.operation.request, _fields(route, arguments))
            return _json(_result(route, found), route.status)
        except SotbusError as error:
            return refusal(refusal_payload(error))

    async def _given(self, route: HttpRoute, request: Request) -> dict[str, Any]:
        """Parse the arguments from the query string, or from the body of a POST.

        *Errors*: BadRequest, TooLarge, Refused.
        """
        names = [name for name, _ in request.query_params.multi_items()]
        if len(names) != len(set(names)):
            raise BadRequest("duplicate query parameter")
        if route.method != "POST":
            return route.of_query(dict(request.query_params))
        if names:
            raise BadRequest("POST arguments belong in the body, not in the query")
        body = await read_body(request)
        self._guard.authorize(request)
        return body

    async def _ask(self, sender: Sender, operation: str, payload: Mapping[str, Any]) -> dict[str, Any]:
        """Run an operation on the node's service and return its result. *Errors*: SotbusError."""
        service = self._shared.service
        caller = Caller(CallerKind.HTTP, sender.principal, math.inf, ANSWER_S, sender=sender)
        service.under_way += 1
        try:
            return await service.perform(operation, payload, caller, 0.0)
        finally:
            service.under_way -= 1

    async def _health(self, _: Sender, __: dict[str, Any], ___: Request) -> Response:
        await trio.lowlevel.checkpoint()
        return _json({"status": "ending" if self._shared.service.draining else "ok"})

    async def _metrics(self, _: Sender, __: dict[str, Any], ___: Request) -> Response:
        await trio.lowlevel.checkpoint()
        return Response(self._shared.metrics.text(), media_type=metrics.CONTENT_TYPE)

    async def _document(self, _: Sender, __: dict[str, Any], ___: Request) -> Response:
        await trio.lowlevel.checkpoint()
        return Response(_encoded_document(), media_type=JSON, headers=SAFE)

    async def _list(self, sender: Sender, given: dict[str, Any], _: Request) -> Response:
        pages: list[Recipients] = []
        while not pages or pages[-1].more:
            skip = sum(len(page.recipients) for page in pages)
            pages.append(Recipients(**await self._ask(sender, RecipientsRequest.op, {**given, "skip": skip})))
        return _json(Recipients.joined(pages))

    async def _replies(self, sender: Sender, given: dict[str, Any], request: Request) -> Response:
        wait_s = given.pop("wait", 0)
        look = partial(self._ask, sender, RepliesRequest.op, {**given, "mark": request.method != "HEAD"})
        return _json(await self._until("replies", (REPLY, given["id"]), wait_s, look, request))

    async def _inbox(self, sender: Sender, given: dict[str, Any], request: Request) -> Response:
        wait_s = given.pop("wait", 0)
        look = partial(self._ask, sender, MailRequest.op, given)
        return _json(await self._until("messages", _mailbox(sender), wait_s, look, request))

    async def _confirm(self, sender: Sender, given: dict[str, Any], _: Request) -> Response:
        if not given["after"]:
            raise BadRequest("the position is empty", hint="use the id of an event, or the position of a message")
        await self._ask(sender, MailRequest.op, given)
        return _json({"confirmed": given["after"]})

    async def _until(
        self,
        name: str,
        where: tuple[str, str],
        wait_s: float,
        look: Callable[[], Awaitable[dict[str, Any]]],
        request: Request,
    ) -> dict[str, Any]:
        """Long-poll: call ``look`` until its result has a non-empty list under the key ``name``. Return that result.

        The wait also ends after ``wait_s`` seconds, or when the client disconnects. The latest result is then returned,
        with its empty list.

        :param where: the mailbox to watch for new mail, or the message to watch for replies; see :meth:`Waiters.next`.

        *Errors*: Busy if too many requests are waiting; BadRequest if ``wait_s`` is too long; any error of ``look``.
        """
        if wait_s > LONGEST_WAIT_S:
            raise BadRequest(f"wait must be at most {LONGEST_WAIT_S:g}s")
        shared = self._shared
        if not wait_s or request.method == "HEAD":
            return await look()
        if shared.waiting >= MOST_WAITERS:
            if (found := await look())[name]:
                return found
            raise Busy(
                f"too many waiting requests (limit: {MOST_WAITERS})", hint="retry without wait, or use /v1/events"
            )

        async def disconnected() -> None:
            while (await request.receive())["type"] != "http.disconnect":
                pass

        async def look_if_authorized() -> dict[str, Any]:
            self._guard.authorize(request)
            return await look()

        shared.waiting += 1
        try:
            return await shared.waiters.long_poll(where, look_if_authorized, itemgetter(name), wait_s, disconnected)
        finally:
            shared.waiting -= 1

    async def _events(self, sender: Sender, given: dict[str, Any], request: Request) -> Response:
        """Stream a service's mail as server-sent events.

        Only the position that the client presents is marked as read, since it may die before it handles what was
        written to it. The first page is fetched before the response starts, so that a failure can still set the HTTP
        status. The header ``X-Accel-Buffering`` keeps nginx from holding events back.
        """
        where, after = _mailbox(sender), request.headers.get("last-event-id", "")
        arrival = self._shared.waiters.next(*where)
        page = await self._ask(sender, MailRequest.op, {**given, "after": after})
        will_confirm = given.get("peek", False)
        following = {"peek": True, "streamed": not will_confirm}

        async def stream() -> AsyncIterator[bytes]:
            nonlocal after, arrival, page
            if request.method == "HEAD":
                return
            yield b": these are the new messages of %s\n\n" % str(sender.recipient).encode()
            while True:
                for message in page["messages"]:
                    after = message["position"]
                    yield b"id: %s\ndata: %s\n\n" % (after.encode(), json.dumps(message).encode())
                while not (page["messages"] or arrival.is_set()):
                    with trio.move_on_after(COMMENT_S) as waiting:
                        await arrival.wait()
                    if waiting.cancelled_caught:
                        yield b": nothing new\n\n"
                    if self._shared.waiters.may_miss:
                        break
                arrival = self._shared.waiters.next(*where)
                try:
                    self._guard.authorize(request)
                    page = await self._ask(sender, MailRequest.op, {**following, "after": after})
                except SotbusError:
                    return  # the client reconnects, and gets the error then

        return StreamingResponse(stream(), media_type=EVENTS, headers={**SAFE, "x-accel-buffering": "no"})


SAFE = {"cache-control": "no-store", "x-content-type-options": "nosniff"}


@cache
def _encoded_document() -> bytes:
    """Return the OpenAPI document as JSON. It is cached, because encoding it for each request would delay mail."""
    return json.dumps(openapi.document()).encode()


def _json(value: object, status: int = 200) -> Response:
    """Build a JSON response. The body is pure ASCII, so that message text cannot inject terminal escapes."""
    return Response(json.dumps(value), status, media_type=JSON, headers=SAFE)


def refusal(payload: Mapping[str, Any]) -> Response:
    """Build the HTTP error response for an error payload."""
    names = ("hint", "candidates", "nodes", "outcome_unknown", "retry_after_s")
    more = {name: payload[name] for name in names if name in payload}
    made = _json({"error": payload["code"], "detail": payload["error"], **more}, STATUSES.get(payload["code"], 500))
    if made.status_code == STATUSES["unauthorized"]:
        made.headers["www-authenticate"] = "Bearer"
    if made.status_code == STATUSES["busy"]:
        made.headers["retry-after"] = str(payload.get("retry_after_s", BUSY_RETRY_S))
    return made


def _sender(service: str | None, node: str, given: dict[str, Any]) -> Sender:
    """Return the request's sender: the authenticated service, or an anonymous one. *Errors*: BadRequest, BadSender."""
    named = given.pop("from", None)
    if named == "":
        named = None
    if service is not None:
        if named is not None:
            raise BadRequest(f"'from' cannot be used with a service token; the sender is {service}")
        return Sender(SenderKind.SERVICE, Name(service), node, is_service=True)
    if named is not None and not isinstance(named, str):
        raise BadRequest(f"send: 'from' must be a string, not {quoted(named)}")
    return anonymous(clean_from(named) if named is not None else "", node)


def _mailbox(sender: Sender) -> tuple[str, str]:
    return sender.kind, str(sender.recipient).lower()


def _fields(route: HttpRoute, arguments: dict[str, Any]) -> dict[str, Any]:
    """Convert a route's arguments into the payload of the node's operation."""
    if route.operation.name == "reply":
        return {"to": "", **arguments}
    if route.operation.name == "ack":
        return {"ids": [arguments["id"]], "note": arguments.get("note", "")}
    return arguments


def _result(route: HttpRoute, found: dict[str, Any]) -> dict[str, Any]:
    return {"acknowledged": found["ids"][0]} if route.operation.name == "ack" else found
