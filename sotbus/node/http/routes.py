"""The HTTP route table: each path's operation and arguments. The OpenAPI document is generated from it."""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import TYPE_CHECKING, Any

from sotbus.errors import BadRequest
from sotbus.machine.text import quoted
from sotbus.wire.operations import MailRequest, RepliesRequest
from sotbus.wire.results import Replies
from sotbus.wire.sending import ArgumentKind
from sotbus.wire.surface import MESSAGE, MESSAGES, OPERATIONS, Argument, PublishedOperation, json_schema

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.wire.surface import Schema

JSON, EVENTS, PLAIN = "application/json", "text/event-stream", "text/plain"

FROM = Argument("display name of an anonymous sender; it is not verified", longest=256)
AFTER = Argument("mark messages as read up to and including this position")
WAIT = Argument("how long to wait for a message, such as 30s; at most 60s", ArgumentKind.DURATION)


class RouteAccess(StrEnum):
    """The callers of a route: anonymous ones too, or only those with a service token."""

    ANYBODY = "anybody"
    SERVICE = "a service"


@dataclass(frozen=True)
class HttpRoute:
    """One HTTP endpoint: a method and a path.

    :param operation: defines the arguments and the result. Arguments that are not part of the path come from the body
        of a POST, or from the query string of other methods.
    :param status: the HTTP status of a successful response.
    """

    method: str
    path: str
    operation: PublishedOperation
    status: int = 200
    callers: RouteAccess = RouteAccess.ANYBODY
    gives: str = JSON

    def arguments(self, in_path: Mapping[str, str], given: Mapping[str, Any]) -> dict[str, Any]:
        """Merge the arguments from the URL path with those from the query or body into a request payload.

        *Errors*: BadRequest.
        """
        twice = sorted(set(in_path) & set(given))
        if twice:
            raise BadRequest(f"'{twice[0]}' is already given in the path")
        return self.operation.payload({**in_path, **given})

    def of_query(self, query: Mapping[str, str]) -> dict[str, Any]:
        """Convert query string values to their arguments' types. *Errors*: BadRequest."""
        return {name: _typed(self.operation, name, value) for name, value in query.items()}


def _typed(operation: PublishedOperation, name: str, value: str) -> object:
    kind = operation.arguments[name].kind if name in operation.arguments else ""
    if kind == ArgumentKind.FLAG and value.lower() in ("true", "false"):
        return value.lower() == "true"
    if kind == ArgumentKind.FLAG and value:
        raise BadRequest(f"'{name}' must be true or false, not {quoted(value)}")
    return value


def _object(**properties: Schema) -> Schema:
    return {"type": "object", "properties": properties, "required": list(properties)}


def _without(operation: PublishedOperation, name: str) -> PublishedOperation:
    """Return a copy of an operation without the named argument, such as one that only applies to sessions."""
    return replace(operation, arguments={key: argument for key, argument in operation.arguments.items() if key != name})


_TEXT: Schema = {"type": "string"}
_ORIGIN = _object(kind=_TEXT, id=_TEXT, node=_TEXT, attested={"type": "boolean"})
_ORIGIN["properties"] |= {"label": _TEXT, "proof": _TEXT, "handle": _TEXT}
_NOTICE = _object(kind=_TEXT) | {
    "description": "the structured fields of a message that a node itself sent, such as the result of a job"
}
_OWN_MESSAGE: Schema = {
    **MESSAGE,
    "properties": {"position": _TEXT, **MESSAGE["properties"], "origin": _ORIGIN, "notice": _NOTICE},
    "required": ["position", *MESSAGE["required"], "origin"],
}
INBOX = PublishedOperation(
    "inbox",
    "Fetch unread messages. They stay unread until you pass the last position as 'after' in the next request.",
    MailRequest.op,
    {"after": AFTER, "wait": WAIT},
    (),
    {**MESSAGES, "properties": {**MESSAGES["properties"], "messages": {"type": "array", "items": _OWN_MESSAGE}}},
)
EVENT_STREAM = PublishedOperation(
    "events",
    "Stream new messages as server-sent events, in the same format as the inbox. An event's id is the message's "
    "position. Messages stay unread until you confirm them, or reconnect with a position in Last-Event-ID.",
    MailRequest.op,
    {
        "confirm": Argument(
            "only /v1/inbox/confirm marks messages as read, and until then they count as waiting",
            ArgumentKind.FLAG,
            field="peek",
        )
    },
    (),
    _OWN_MESSAGE,
)
CONFIRM = PublishedOperation(
    "confirm",
    "Mark your messages as read, up to and including a position.",
    MailRequest.op,
    {"position": replace(AFTER, field="after")},
    ("position",),
    _object(confirmed=_TEXT),
)
REPLIES = PublishedOperation(
    "replies",
    "List the replies to a message that you sent, oldest first.",
    RepliesRequest.op,
    {
        "id": OPERATIONS["message"].arguments["id"],
        "after": Argument("return only replies after the one with this ID"),
        "wait": WAIT,
    },
    ("id",),
    json_schema(Replies),
    ("not_found", "not_recipient"),
    changes=False,
)
_EXPECT = replace(
    OPERATIONS["send"].arguments["expect"],
    says="get one notice in your inbox if no answer comes within this time, such as 10m; needs a service token",
)
_SEND = _without(OPERATIONS["send"], "as")
SEND = replace(
    _SEND, arguments={**_SEND.arguments, "expect": _EXPECT, "from": FROM}, errors=(*_SEND.errors, "bad_sender")
)
_REPLY = _without(OPERATIONS["reply"], "as")
_ERROR = Argument("the request has failed, and the text says why", ArgumentKind.FLAG)
REPLY = replace(_REPLY, arguments={**_REPLY.arguments, "expect": _EXPECT, "error": _ERROR})
ACK = _without(OPERATIONS["ack"], "as")
RESOLVE = replace(OPERATIONS["resolve"], errors=("bad_handle", "unknown_node", "file_failed"))
HEALTH = PublishedOperation(
    "healthz", "Check that the node is running.", "", {}, (), _object(status=_TEXT), changes=False
)
METRICS = PublishedOperation(
    "metrics", "Get Prometheus metrics. They contain no addresses or message text.", "", {}, (), _TEXT, changes=False
)
DOCUMENT = PublishedOperation("openapi", "Get this OpenAPI document.", "", {}, (), {"type": "object"}, changes=False)

ROUTES = (
    HttpRoute("POST", "/v1/messages", SEND, 202),
    HttpRoute("GET", "/v1/messages/{id}", OPERATIONS["message"]),
    HttpRoute("GET", "/v1/messages/{id}/replies", REPLIES),
    HttpRoute("POST", "/v1/messages/{id}/replies", REPLY, 202, RouteAccess.SERVICE),
    HttpRoute("POST", "/v1/messages/{id}/ack", ACK, 200, RouteAccess.SERVICE),
    HttpRoute("GET", "/v1/recipients", OPERATIONS["list"]),
    HttpRoute("GET", "/v1/resolve", RESOLVE),
    HttpRoute("GET", "/v1/inbox", INBOX, 200, RouteAccess.SERVICE),
    HttpRoute("POST", "/v1/inbox/confirm", CONFIRM, 200, RouteAccess.SERVICE),
    HttpRoute("GET", "/v1/events", EVENT_STREAM, 200, RouteAccess.SERVICE, EVENTS),
    HttpRoute("GET", "/v1/node", OPERATIONS["node"]),
    HttpRoute("GET", "/healthz", HEALTH),
    HttpRoute("GET", "/metrics", METRICS, gives=PLAIN),
    HttpRoute("GET", "/v1/openapi.json", DOCUMENT),
)
