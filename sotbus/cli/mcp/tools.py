"""The tools: what each operation does for the agent that calls it. The node finds out by itself who that is."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from sotbus.bus import conversation
from sotbus.bus.recipients import listed
from sotbus.cli.mcp import mail
from sotbus.comm import own_record
from sotbus.comm.addresses import agent_client
from sotbus.comm.sending import Outbox, touch
from sotbus.machine import HAS_NODE
from sotbus.wire import agent_operations as ask
from sotbus.wire.surface import OPERATIONS

if TYPE_CHECKING:
    from sotbus.comm.client import Client
    from sotbus.wire.surface import Operation

ASK_S = 45
"""How long ``ask`` waits where the agent does not say. Many agents' programs give a tool up after 60 s."""


@dataclass(frozen=True)
class Wait:
    """What a tool waits for: ``look`` returns its result, or None while there is none, for ``longest_s`` seconds."""

    longest_s: float
    look: Callable[[], dict[str, Any] | None]


@dataclass
class Call:
    """One use of a tool.

    :param given: its arguments, as the fields of the request.
    :param tool: the ID that the harness gave this use; the node may know by it which subagent calls.
    :param thread: the subagent that calls, where the harness itself says so.
    :param on_written: what moves cursors once the agent has the result.
    :param later: what is done after that, by the node.
    """

    client: Client
    given: dict[str, Any]
    tool: str = ""
    thread: str = ""
    on_written: list[Callable[[], None]] = field(default_factory=list)
    later: list[Callable[[], None]] = field(default_factory=list)
    waits: Wait | None = None

    @property
    def child(self) -> str:
        """The subagent that the call is for: the one that it names, else the one that makes it; else ``""``."""
        record = own_record.load(self.client)
        thread = self.thread if record.activity else ""  # without hooks, subagents have no mailboxes
        return str(self.given.get("child") or record.tools.get(self.tool) or thread)

    def send(self) -> dict[str, Any]:
        """Send the text that was given. *Errors*: SotbusError."""
        if not HAS_NODE and self.given.keys() == {"to", "text"} and self.given["to"].startswith("@"):
            outbox, to = Outbox(self.client), self.given["to"]
            outbox.send(to[1:], self.given["text"])
            touch(self.client, outbox.sender.handle)
            return {"outcome": "delivered", "id": "", "to": {"kind": "handle", "address": to, "live": True}}
        use = {"tool": self.tool} if self.tool else {}
        sent = agent_client(self.client).ask(ask.SEND, {"to": "", **self.given, **use})
        return {name: sent[name] for name in ("outcome", "id", "to", "waits") if name in sent}


@dataclass(frozen=True)
class Tool:
    """An operation, and what does it.

    The result of one that ``has_mail`` is text alone: agents' programs prefer structured results, and hand them on
    without the escapes that keep a message from looking like something else.
    """

    operation: Operation
    run: Callable[[Call], dict[str, Any]]
    has_mail: bool = False


def _ask(call: Call) -> dict[str, Any]:
    wait_s = call.given.pop("wait", ASK_S)
    sent = call.send()
    call.waits = Wait(wait_s, lambda: _reply_to(call, sent))
    return {**sent, "reply": None, "note": "no reply yet; a later one comes to your inbox"}


def _reply_to(call: Call, sent: dict[str, Any]) -> dict[str, Any] | None:
    """The first reply beside what was sent; None where there is none yet."""
    found = conversation.has_come(call.client, sent["id"], "replied")
    if found is None:
        return None
    line = conversation.first_reply(call.client, found)
    call.on_written.append(lambda: conversation.pass_over(call.client, line, call.child))
    return mail.with_reply(call.client, sent, line)


def _inbox(call: Call) -> dict[str, Any]:
    child, rest = call.child, call.given.get("rest")
    found, advance = (mail.read_rest(call.client, rest), []) if rest else mail.read(call.client, child)
    call.on_written += advance
    ids = [one["id"] for one in found["messages"] if "id" in one]
    if call.given.get("ack") and ids:
        call.later.append(lambda: _acknowledge(call, {"ids": ids, **({"child": child} if child else {})}))
    return found


def _acknowledge(call: Call, messages: dict[str, Any]) -> None:
    agent_client(call.client).ask(ask.ACK, messages)


def _ack(call: Call) -> dict[str, Any]:
    given = dict(call.given)
    message_id = given.pop("id")
    done = agent_client(call.client).ask(ask.ACK, {"ids": [message_id], **given, "child": call.child})
    return {"acknowledged": done.get("ids", [message_id])[0]}  # older nodes return no IDs


def _message(call: Call) -> dict[str, Any]:
    found = conversation.receipt(call.client, call.given["id"])
    return {name: found[name] for name in ("id", "state", "address", "facts")}


def _resolve(call: Call) -> dict[str, Any]:
    return {"resolution": agent_client(call.client).ask(ask.RESOLVE, call.given)["resolution"]}


def _node(call: Call) -> dict[str, Any]:
    found = agent_client(call.client).ask(ask.NODE, {})
    return {name: found[name] for name in OPERATIONS["node"].result["required"]}


TOOLS = (
    Tool(OPERATIONS["list"], lambda call: {"recipients": listed(call.client, call.given.get("node", ""))}),
    Tool(OPERATIONS["inbox"], _inbox, has_mail=True),
    Tool(OPERATIONS["send"], Call.send),
    Tool(OPERATIONS["ask"], _ask, has_mail=True),
    Tool(OPERATIONS["reply"], Call.send),
    Tool(OPERATIONS["ack"], _ack),
    Tool(OPERATIONS["message"], _message),
    Tool(OPERATIONS["resolve"], _resolve),
    Tool(OPERATIONS["node"], _node),
)
"""Every tool, in the order in which agents are told of them."""
