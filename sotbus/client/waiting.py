"""Waiting until a sent message is shown, acknowledged or answered. The command line, MCP and Python share it."""

from __future__ import annotations

import time

from sotbus.client.connection import RESPONSE_WAIT_S, NoResponse
from sotbus.errors import Busy, NeedsNode, Refused, SotbusError
from sotbus.wire import message
from sotbus.wire.operations import MUTUAL_ASK, FirstReplyRequest, MessageRequest
from sotbus.wire.results import OUTCOME_UNKNOWN, RETURNED

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from typing import Any, TypeVar

    from sotbus.client.node import NodeClient
    from sotbus.wire.fields import R, Request
    from sotbus.wire.results import Fact, Receipt, SendResult

    T = TypeVar("T")

STATES = ("shown", "acked", "replied")
"""The message states that can be awaited, in order. Each implies the earlier ones."""

LONG_POLL_S = 30.0
"""How long the node may keep a request open while it waits for a reply to arrive (a long poll), in seconds."""

POLL_S = 0.5
"""The interval between checks of a message's receipt, in seconds.

Replies are normally awaited with a long poll instead. They are polled for only while the node is down or busy.
"""

FETCH_ATTEMPTS = 5
"""Number of attempts to fetch a reply that is known to exist, if the node is briefly unavailable."""

LATER_IN_FEED = "'sotbus human feed' will show a later reply"
"""Advice for an anonymous asker that has stopped waiting."""


def is_temporary(error: SotbusError) -> bool:
    """Return whether a query failed only because the node was down, stopped or slow, so that a wait should go on."""
    return error.code in (NeedsNode.code, Busy.code) or error.outcome_unknown or type(error) is NoResponse


class AfterSend:
    """A context manager for the wait that follows a send. It keeps an error from reading as a failure of the send.

    A SotbusError keeps its class and code, but its text says that the message was sent. It also gets
    ``outcome_unknown``, which tells programs not to send again. ``mutual_ask`` and ``returned`` stay as they are.

    :param is_anonymous: the sender has no mailbox.
    """

    def __init__(self, message_id: str, *, is_anonymous: bool = False) -> None:
        self._id = message_id
        self._later = LATER_IN_FEED if is_anonymous else "a reply will arrive as mail"

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if isinstance(error, SotbusError) and error.code not in (MUTUAL_ASK, RETURNED):
            why = str(error).partition("; nothing was ")[0]
            error.args = (f"the message {self._id} was sent, but waiting for its reply failed: {why}",)
            error.hint = "; ".join(filter(None, (f"do not send it again: {self._later}", error.hint)))
            error.outcome_unknown = True


def no_reply_note(sent: SendResult, *, is_anonymous: bool = False) -> str:
    """Tell the sender of a question that no reply can return, and what to do. Return ``""`` if one may."""
    if not sent.no_reply:
        return ""
    problem = f"the message was sent, but no reply can return by 'sotbus reply': {sent.no_reply}"
    remedy = "The owner of the boxes can allow replies with 'sotbus link'"
    if is_anonymous:
        return f"{problem}. {remedy}"
    return (
        f"{problem}. Mail for your @handle may still arrive. Unless you have already done so, tell the recipient to "
        f"answer with 'sotbus send' to that handle. {remedy}"
    )


async def until_state(
    call: Callable[[Request[Any], float], Awaitable[Any]],
    sleep: Callable[[float], Awaitable[None]],
    message_id: str,
    state: str,
    wait_s: float,
    yields: bool = False,
    sender: str | None = None,
) -> Receipt | None:
    """Wait until a message reaches ``state`` and return its receipt, or None after ``wait_s``. Survives node restarts.

    :param yields: see :class:`FirstReplyRequest`.
    :param sender: see :class:`FirstReplyRequest`.

    *Errors*: Refused, with the code ``returned`` if the message was held and then returned.
    """
    end, wanted = time.monotonic() + wait_s, STATES[STATES.index(state) :]
    is_first = True  # check the receipt first: a pruned reply would never end the long poll
    while True:
        began = time.monotonic()
        if state == "replied" and not is_first and (hold_s := min(LONG_POLL_S, end - began)) > 0:
            poll = FirstReplyRequest(message_id, hold_s, yields, sender)
            try:
                await call(poll, hold_s + RESPONSE_WAIT_S)
            except SotbusError as error:  # the long poll is only a wait; the receipt below decides
                if error.code == MUTUAL_ASK:
                    raise
        try:
            receipt: Receipt = await call(MessageRequest(message_id, sender), RESPONSE_WAIT_S)
        except SotbusError as error:
            if not is_temporary(error):
                raise
        else:
            if any(fact.state in wanted for fact in receipt.facts):
                return receipt
            if receipt.state == RETURNED:
                raise _describe_return(message_id, receipt.facts[0])
        if time.monotonic() >= end:
            return None
        if not is_first:
            await sleep(max(0.0, min(began + POLL_S, end) - time.monotonic()))
        is_first = False


def _describe_return(message_id: str, fact: Fact) -> Refused:
    text = f"the message {message_id} was returned: {fact.by}"
    return Refused(text, RETURNED, outcome_unknown=fact.reason == OUTCOME_UNKNOWN)


def wait_for(
    node: NodeClient, message_id: str, state: str, wait_s: float, yields: bool = False, sender: str | None = None
) -> Receipt | None:
    """Run :func:`until_state` with blocking calls, so that a command need not import an event loop."""

    async def call(request: Request[R], timeout_s: float) -> R:
        return node.call(request, timeout_s)

    async def sleep(length_s: float) -> None:
        time.sleep(length_s)

    try:
        until_state(call, sleep, message_id, state, wait_s, yields, sender).send(None)
    except StopIteration as done:  # nothing suspends, so the first step runs to the end
        receipt: Receipt | None = done.value
    return receipt


def reply_to(
    node: NodeClient, message_id: str, wait_s: float, yields: bool = False, sender: str | None = None
) -> str | None:
    """Wait for the first reply to a message that was just sent. Return its stored line, or None after ``wait_s``.

    :param yields: see :class:`FirstReplyRequest`.
    :param sender: see :class:`FirstReplyRequest`.

    *Errors*: NeedsNode, Refused; see :class:`AfterSend`.
    """
    end, hold_s = time.monotonic() + wait_s, min(LONG_POLL_S, wait_s)
    try:
        if line := node.call(FirstReplyRequest(message_id, hold_s, yields, sender), hold_s + RESPONSE_WAIT_S).line:
            return line
    except SotbusError as error:  # a restarting node: poll the receipt instead
        if error.code == MUTUAL_ASK:
            raise
    with AfterSend(message_id, is_anonymous=sender is not None):
        receipt = wait_for(node, message_id, "replied", end - time.monotonic(), yields, sender)
        if receipt is None:
            return None
        return first_reply(node, receipt, sender)


def first_reply(node: NodeClient, receipt: Receipt, sender: str | None = None) -> str:
    """Fetch the first reply to a message whose receipt shows that it was answered.

    Return the reply as a stored line of JSON, or ``""`` if it has been pruned. *Errors*: NeedsNode, Refused.

    :param sender: see :class:`FirstReplyRequest`.
    """
    if sender is not None:
        return _fetch(lambda: node.call(FirstReplyRequest(receipt.id, sender=sender))).line
    by = next(fact.by for fact in receipt.facts if fact.state == "replied")
    for line in _fetch(lambda: node.thread(receipt.id)):
        if (message.parse(line.encode()) or {}).get("sotbus", {}).get("id") == by.partition(", kept here")[0]:
            return line
    return ""


def _fetch(query: Callable[[], T]) -> T:
    """Run a query, and repeat it while the node is briefly unavailable."""
    for _ in range(FETCH_ATTEMPTS - 1):
        try:
            return query()
        except SotbusError as error:
            if not is_temporary(error):
                raise
        time.sleep(POLL_S)
    return query()
