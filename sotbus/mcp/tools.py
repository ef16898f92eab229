"""The tools: what each operation does for the agent that calls it. The node finds out by itself who that is."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from sotbus.bus.workers import pass_over
from sotbus.comm import own_record
from sotbus.comm.own_daemon import node_of
from sotbus.comm.sending import Outbox, touch
from sotbus.machine import HAS_NODE
from sotbus.mcp import mail
from sotbus.wire.operations import AckRequest, MessageRequest, NodeRequest, ResolveRequest, SendRequest
from sotbus.wire.results import Addressed, SendResult
from sotbus.wire.surface import OPERATIONS

if TYPE_CHECKING:
    from sotbus.client.node import NodeClient
    from sotbus.comm.client import Client
    from sotbus.wire.surface import Operation

ASK_S = 45
"""How long ``ask`` waits where the agent does not say. Many agents' programs give a tool up after 60 s."""


@dataclass
class Call:
    """One use of a tool.

    :param given: its arguments, as the fields of the request.
    :param tool: the ID that the harness gave this use; the node may know by it which subagent calls.
    :param thread: the subagent that calls, where the harness itself says so.
    :param on_written: what moves cursors once the agent has the result.
    :param later: what is done after that, by the node.
    :param wait_s: how long the server then waits for a reply to the message that was sent.
    """

    client: Client
    given: dict[str, Any]
    tool: str = ""
    thread: str = ""
    on_written: list[Callable[[], None]] = field(default_factory=list)
    later: list[Callable[[], object]] = field(default_factory=list)
    wait_s: float = 0

    @property
    def node(self) -> NodeClient:
        return node_of(self.client)

    @property
    def child(self) -> str:
        """The subagent that the call is for: the one that it names, else the one that makes it; else ``""``."""
        record = own_record.load(self.client)
        thread = self.thread if record.activity else ""  # without hooks, subagents have no mailboxes
        return str(self.given.get("child") or record.tools.get(self.tool) or thread)

    def send(self) -> SendResult:
        """Send the text that was given. *Errors*: SotbusError."""
        if (
            not HAS_NODE
            and not self.wait_s
            and self.given.keys() == {"to", "text"}
            and self.given["to"].startswith("@")
        ):
            outbox, to = Outbox(self.client), self.given["to"]
            outbox.send(to[1:], self.given["text"])
            touch(self.client, outbox.sender.handle)
            return SendResult(outcome="delivered", id="", to=Addressed(kind="handle", address=to, live=True))
        if self.thread and not self.tool:  # with a tool use's ID, the node finds the subagent itself
            self.given["child"] = self.child
        return self.node.call(SendRequest(self.given.pop("to", ""), tool=self.tool, **self.given))


@dataclass(frozen=True)
class Tool:
    """An operation, and what does it.

    The result of one that ``has_mail`` is text alone: agents' programs prefer structured results, and hand them on
    without the escapes that keep a message from looking like something else.
    """

    operation: Operation
    run: Callable[[Call], dict[str, Any]]
    has_mail: bool = False


def _ask(call: Call) -> SendResult:
    call.wait_s = call.given.pop("wait", ASK_S)
    return call.send()


def answered(call: Call, sent: dict[str, Any], line: str | None) -> dict[str, Any]:
    """The result of ``ask`` after the wait. :param line: the first reply, if one came."""
    if line is None:
        return {**sent, "reply": None, "note": "no reply yet; a later reply will arrive in your inbox"}
    call.on_written.append(lambda: pass_over(call.client, line, call.child))
    return mail.with_reply(call.client, sent, line)


def _inbox(call: Call) -> dict[str, Any]:
    child, rest = call.child, call.given.get("rest")
    found, advance = (mail.read_rest(call.client, rest), []) if rest else mail.read(call.client, child)
    call.on_written += advance
    ids = [one["id"] for one in found["messages"] if "id" in one]
    if call.given.get("ack") and ids:
        call.later.append(lambda: call.node.call(AckRequest(ids, child=child)))
    return found


def _ack(call: Call) -> dict[str, Any]:
    request = AckRequest([call.given["id"]], call.given.get("note", ""), call.child)
    return {"acknowledged": (call.node.call(request).ids or request.ids)[0]}


TOOLS = (
    Tool(OPERATIONS["list"], lambda call: call.node.listing(**call.given)),
    Tool(OPERATIONS["inbox"], _inbox, has_mail=True),
    Tool(OPERATIONS["send"], Call.send),
    Tool(OPERATIONS["ask"], _ask, has_mail=True),
    Tool(OPERATIONS["reply"], Call.send),
    Tool(OPERATIONS["ack"], _ack),
    Tool(OPERATIONS["message"], lambda call: call.node.call(MessageRequest(**call.given))),
    Tool(OPERATIONS["resolve"], lambda call: call.node.call(ResolveRequest(**call.given))),
    Tool(OPERATIONS["node"], lambda call: call.node.call(NodeRequest())),
)
"""Every tool, in the order in which agents are told of them."""
