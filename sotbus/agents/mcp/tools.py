"""The MCP tools and their implementations. The node identifies the calling session itself."""

from __future__ import annotations

import time
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from sotbus.agents.mcp import mail
from sotbus.bus.long_texts import readable_mailboxes
from sotbus.bus.mailer import Mailer
from sotbus.client.asking import SentQuestion
from sotbus.client.fan_out import no_recipient, send_copies_blocking
from sotbus.client.questions import FINISHED, describe_fate, has_turn_ended
from sotbus.client.session import advice
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.foreground import Foreground
from sotbus.client.session.mail import own_mailboxes
from sotbus.client.session.record import load_own_record
from sotbus.client.session.subagent_mail import child_mailboxes
from sotbus.client.session.topics import set_topics
from sotbus.errors import BadRequest
from sotbus.wire.fan_out import CopyResult, SendManyRequest
from sotbus.wire.listing import PERSON, recipient_kind, with_handles
from sotbus.wire.message import check_text
from sotbus.wire.operations import AckRequest, MessageRequest, NodeRequest, ResolveRequest, SendRequest, TrackRequest
from sotbus.wire.results import SendResult
from sotbus.wire.sending import ArgumentKind
from sotbus.wire.surface import OPERATIONS, SENT, Argument, json_schema

if TYPE_CHECKING:
    from sotbus.client.node import NodeClient
    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import Mailboxes
    from sotbus.wire.results import Listed, ReceiptReport
    from sotbus.wire.surface import PublishedOperation

ASK_S = 45
"""Seconds that ``ask`` waits by default. Many harnesses abandon a tool call after 60 s."""


@dataclass
class ToolCall:
    """The arguments and state of one MCP tool call.

    :param given: the tool's arguments, under the names that they have in the request to the node.
    :param tool: the agent program's ID for this tool call, from which the node may identify the calling subagent.
    :param script: its ID for the model's script that makes this call, and perhaps others.
    :param on_written: callbacks that mark messages as read once the result has been written to the agent.
    :param later: requests to the node that are made after those callbacks.
    :param question: the question that the tool has sent, whose answer is then awaited.

    ``foreground`` tells whether the caller still listens.
    """

    client: Client
    given: dict[str, Any]
    tool: str = ""
    script: str = ""
    on_written: list[Callable[[], None]] = field(default_factory=list)
    later: list[Callable[[], object]] = field(default_factory=list)
    question: SentQuestion | None = None
    foreground: Foreground = field(init=False)

    def __post_init__(self) -> None:
        self.foreground = Foreground(self.client)

    @property
    def node(self) -> NodeClient:
        return make_node_client(self.client)

    @property
    def child(self) -> str:
        """The subagent that this call acts for, or ``""`` if it acts for the session itself.

        That is the one in the ``child`` argument, or else the caller. *Errors*: Refused if a subagent names another.
        """
        named: str = self.given.get("child", "")
        caller = self.client.session.subagent
        if named and caller:
            child_mailboxes(self.client, named)
        if named or not load_own_record(self.client).turn.activity:  # without hooks, the node knows no subagents
            return named
        return caller

    def mailboxes(self) -> Mailboxes:
        """Return the mailboxes that this call reads. *Errors*: SotbusError."""
        if self.given.get("rest"):
            return readable_mailboxes(self.client)
        child = self.child
        return child_mailboxes(self.client, child) if child else own_mailboxes(self.client)

    def send(self) -> SendResult:
        """Send the message in the call's arguments. *Errors*: SotbusError."""
        return self.submit(self._request())

    def ask(self) -> SendResult:
        """Send the question in the call's arguments. *Errors*: SotbusError."""
        wait_s = self.given.pop("wait", ASK_S)
        request = replace(self._request(), wait_s=wait_s)
        asked_at = time.monotonic()
        sent = self.submit(request)
        self.question = SentQuestion(request, sent, asked_at, yields=True)
        return sent

    def submit(self, request: SendRequest) -> SendResult:
        """Send a message. *Errors*: SotbusError."""
        check_text(request.text, self.client.settings.max_text_bytes)  # the node would accept an empty reply
        mailer = Mailer(self.client, registers=True)
        sent = mailer.send(request)
        mailer.touch()
        return sent

    def send_to_many(self, topic: str | None) -> dict[str, Any]:
        """Send the message to a topic, or with None to all agents. *Errors*: SotbusError, also if nobody is found."""
        request = SendManyRequest(self._request().payload(), topic)
        copies: list[CopyResult] = []
        send_copies_blocking(self.node.call, request, copies.append)
        if not copies:
            raise no_recipient(request)
        return {"results": copies}

    def _request(self) -> SendRequest:
        if self.client.session.subagent and not self.tool:  # with a tool use's ID, the node finds the subagent itself
            self.given["child"] = self.child
        return SendRequest(self.given.pop("to", ""), tool=self.tool, describe=True, **self.given)


@dataclass(frozen=True)
class Tool:
    """An MCP tool: an operation and the function that implements it.

    If ``has_mail`` is true, the tool's result contains messages, and is returned only as escaped text. MCP also allows
    a structured copy of a result, but agent programs would then show the model that copy, unescaped. A message could
    then pose as something other than mail.

    A tool that ``invites_mail`` lets an agent choose what it receives, so ``--reply-only`` omits it.
    """

    operation: PublishedOperation
    run: Callable[[ToolCall], dict[str, Any]]
    has_mail: bool = False
    invites_mail: bool = False


def _list(call: ToolCall) -> dict[str, Any]:
    """List each recipient once, beginning with the address to send to."""
    listing = call.node.listing(**call.given)
    rows = [_describe_recipient(row, handles) for row, handles in with_handles(listing.recipients)]
    return {**listing, "recipients": rows}


def _describe_recipient(row: Listed, handles: list[Listed]) -> dict[str, Any]:
    """Merge the entries of a session's handles into its own."""
    described = {"to": row.to or row.address, **row, "kind": recipient_kind(row)}
    if handles:
        described["handle"] = handles[0].address.partition("@")[0]
    if waiting := [entry for entry in (row, *handles) if entry.unread]:
        described["unread"] = sum(entry.unread for entry in waiting)
        described["unread_since"] = min(entry.unread_since for entry in waiting)
    return described


def _send(call: ToolCall) -> dict[str, Any]:
    """Send to the one kind of target that the call names."""
    to_all = call.given.pop("all", False)
    topic = call.given.pop("topic", "")
    if [bool(call.given.get("to")), to_all, bool(topic)].count(True) != 1:
        raise BadRequest("send: give exactly one of 'to', 'all' and 'topic'; nothing was sent")
    return _with_advice(call, call.send_to_many(topic or None) if to_all or topic else call.send())


def _with_advice(call: ToolCall, sent: dict[str, Any]) -> dict[str, Any]:
    if not call.given.get("expect_s"):
        return sent
    return {**sent, "note": advice.for_answer(call.client, is_subagent=bool(call.child))}


def _track(call: ToolCall) -> dict[str, Any]:
    job = call.node.call(TrackRequest(**call.given, needs_session=True))
    return job if call.given.get("to") else {**job, "note": advice.for_job(call.client)}


def _topics(call: ToolCall) -> dict[str, Any]:
    _, topics = set_topics(call.client, call.given["topics"])
    return {"topics": topics}


def unanswered(sent: dict[str, Any], no_way_back: str, receipt: ReceiptReport | None) -> dict[str, Any]:
    """Build the result of the ``ask`` tool if no reply came.

    :param no_way_back: see :func:`no_reply_note`.
    :param receipt: see :class:`Answer`.
    """
    note = no_way_back or "no reply yet; a later reply will arrive in your inbox"
    if has_turn_ended(receipt):
        note = f"the recipient {FINISHED}; do not wait for it. A later reply will arrive in your inbox"
    elif fate := describe_fate(receipt):
        note = f"{no_way_back or 'No answer from the recipient'}. {fate}"
    return {**sent, "reply": None, "note": note}


def answered(call: ToolCall, sent: dict[str, Any], line: str) -> dict[str, Any]:
    """Build the result of the ``ask`` tool.

    :param sent: the result of sending the question.
    :param line: the first reply as a stored line of JSON.
    """
    result, mark_read = mail.with_reply(call.client, sent, line, call.child)
    is_seen = call.foreground.is_watched() and mail.fits_script(call.client, call.script, result)
    if is_seen:  # otherwise the reply stays unread, and wakes the agent
        call.on_written.append(mark_read)
    return result


def _inbox(call: ToolCall) -> dict[str, Any]:
    child = call.child
    rest = call.given.get("rest")
    if rest:
        found, mark_read = mail.read_rest(call.client, rest)
    else:
        found, mark_read = mail.read(call.client, call.given.get("child", ""))
    if not call.foreground.is_watched():
        return found
    if not found["messages"] or mail.fits_script(call.client, call.script, found):
        call.on_written += mark_read
    elif not rest:
        found, call.on_written = mail.refuse_page(call.client)
    ids = [message["id"] for message in found["messages"] if "id" in message]
    if call.given.get("ack") and ids:
        call.later.append(lambda: call.node.call(AckRequest(ids, child=child)))
    return found


def _ack(call: ToolCall) -> dict[str, Any]:
    request = AckRequest([call.given["id"]], call.given.get("note", ""), call.child)
    return {"acknowledged": call.node.call(request).ids[0]}


def _describe_list() -> PublishedOperation:
    """Return the tool ``list``, which unlike the HTTP route has the kind ``person``."""
    result = deepcopy(OPERATIONS["list"].result)
    kind = result["properties"]["recipients"]["items"]["properties"]["kind"]
    kind["enum"] = [*kind["enum"], PERSON]
    return replace(OPERATIONS["list"], result=result)


LIST = _describe_list()

SEND = replace(
    OPERATIONS["send"],
    arguments={
        **OPERATIONS["send"].arguments,
        "all": Argument(
            "instead of 'to': send a copy to every other running agent on your user's boxes", ArgumentKind.FLAG
        ),
        "topic": Argument("instead of 'to': send a copy to every running session or service with this topic"),
    },
    needs=("text",),
    result={
        "type": "object",
        "properties": {**SENT["properties"], "results": json_schema(list[CopyResult])},
        "anyOf": [{"required": SENT["required"]}, {"required": ["results"]}],
    },
)
"""The tool ``send``, which unlike the HTTP route can send to many. It then has an entry in ``results`` for each."""

TOOLS = (
    Tool(LIST, _list),
    Tool(OPERATIONS["inbox"], _inbox, has_mail=True),
    Tool(SEND, _send),
    Tool(OPERATIONS["ask"], ToolCall.ask, has_mail=True),
    Tool(OPERATIONS["reply"], lambda call: _with_advice(call, call.send())),
    Tool(OPERATIONS["ack"], _ack),
    Tool(OPERATIONS["message"], lambda call: call.node.call(MessageRequest(**call.given, child=call.child))),
    Tool(OPERATIONS["track"], _track),
    Tool(OPERATIONS["topics"], _topics, invites_mail=True),
    Tool(OPERATIONS["resolve"], lambda call: call.node.call(ResolveRequest(**call.given))),
    Tool(OPERATIONS["node"], lambda call: call.node.call(NodeRequest())),
)
"""All tools, in the order in which they are listed to agents."""
