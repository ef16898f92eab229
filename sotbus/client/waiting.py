"""Waiting until a sent message is shown, acknowledged or answered. The command line, MCP and Python share it."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from sotbus.client.connection import RESPONSE_WAIT_S, NoResponse
from sotbus.client.questions import build_not_run_reply, has_turn_ended
from sotbus.errors import Busy, NeedsNode, Refused, SotbusError
from sotbus.wire.operations import MUTUAL_ASK, FirstReplyRequest, MessageRequest
from sotbus.wire.receipts import ReceiptState, ReturnReason
from sotbus.wire.results import RETURNED
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine

    from sotbus.client.node import NodeClient
    from sotbus.wire.fields import R, Request
    from sotbus.wire.results import Fact, ReceiptReport, SendResult

T = TypeVar("T")

STATES = (ReceiptState.SHOWN, ReceiptState.ACKED, ReceiptState.REPLIED)
"""The message states that can be awaited, in order. Each implies the earlier ones."""

LONG_POLL_S = 30.0
"""How long the node may keep a request open while it waits for a reply to arrive (a long poll), in seconds."""

FIRST_CHECK_S = 1.0
"""Seconds until the receipt of a renewable question is first checked. The interval doubles up to ``LONG_POLL_S``."""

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


class Awaited:
    """A sent message, and who waits for it.

    :param yields: see :class:`FirstReplyRequest`, also for ``sender``.
    :param is_asker: the wait ends when the recipient has finished without replying.
    :param expires_s: the seconds from now after which it has expired, or 0. Its receipt is checked then.
    :param is_renewable: the asker sends it again if it will not run, so its receipt is checked early.
    :param on_receipt: called with each receipt that the wait fetches.
    """

    def __init__(
        self,
        message_id: str,
        *,
        yields: bool = False,
        sender: str | None = None,
        is_asker: bool = True,
        expires_s: float = 0,
        is_renewable: bool = False,
        on_receipt: Callable[[ReceiptReport], object] = lambda _: None,
    ) -> None:
        self.on_receipt = on_receipt
        self.id = message_id
        self.sender = sender
        self._hold_s = FIRST_CHECK_S if is_renewable else LONG_POLL_S
        self._yields = yields
        self.is_asker = is_asker
        self._expires_at = time.monotonic() + expires_s

    def long_poll(self, wait_s: float) -> FirstReplyRequest:
        """Build the next request for the first reply, which lasts at most ``wait_s`` seconds."""
        hold_s = min(self._hold_s, wait_s)
        self._hold_s = min(2 * self._hold_s, LONG_POLL_S)
        left_s = self._expires_at - time.monotonic()
        if left_s > 0:
            hold_s = min(hold_s, left_s)
        return FirstReplyRequest(self.id, hold_s, self._yields, self.sender)

    def receipt(self, *, withdraw: bool = False) -> MessageRequest:
        return MessageRequest(self.id, self.sender, withdraw)


class WaitResult(NamedTuple):
    """The end of an asker's wait.

    :param line: the first reply as it is stored; ``""`` if it was pruned, and None if there is none.
    :param receipt: without a reply, the question's receipt after its withdrawal, unless that has failed.
    :param will_not_run: the request has ended before the wait, unbegun. ``line`` is an error reply that says so.
    """

    line: str | None
    receipt: ReceiptReport | None = None
    will_not_run: bool = False

    @property
    def is_settled(self) -> bool:
        """Whether the question has a reply, or the node has learnt of the end of the wait."""
        return self.line is not None or self.receipt is not None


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
    awaited: Awaited,
    state: ReceiptState,
    wait_s: float,
) -> ReceiptReport | None:
    """Wait until a message reaches ``state`` and return its receipt, or None after ``wait_s``. Survives node restarts.

    The receipt of a request that will not run is returned too, and to its asker that of a question whose recipient has
    ended its turn.

    *Errors*: Refused, with the code ``returned`` if the message was held and then returned.
    """
    end, wanted = time.monotonic() + wait_s, (*STATES[STATES.index(state) :], ReceiptState.WILL_NOT_RUN)
    is_first = True  # check the receipt first: a pruned reply would never end the long poll
    while True:
        began = time.monotonic()
        if state == ReceiptState.REPLIED and not is_first and end > began:
            poll = awaited.long_poll(end - began)
            try:
                await call(poll, poll.wait_s + RESPONSE_WAIT_S)
            except SotbusError as error:  # the long poll is only a wait; the receipt below decides
                if error.code == MUTUAL_ASK:
                    raise
        try:
            receipt: ReceiptReport = await call(awaited.receipt(), RESPONSE_WAIT_S)
        except SotbusError as error:
            if not is_temporary(error):
                raise
        else:
            awaited.on_receipt(receipt)
            if any(fact.state in wanted for fact in receipt.facts):
                return receipt
            if awaited.is_asker and has_turn_ended(receipt):
                return receipt
            if receipt.state == ReceiptState.RETURNED:
                raise _describe_return(awaited.id, receipt.facts[0])
        if time.monotonic() >= end:
            return None
        if not is_first:
            await sleep(max(0.0, min(began + POLL_S, end) - time.monotonic()))
        is_first = False


def _describe_return(message_id: str, fact: Fact) -> Refused:
    text = f"the message {message_id} was returned: {fact.by}"
    return Refused(text, RETURNED, outcome_unknown=fact.reason == ReturnReason.OUTCOME_UNKNOWN)


def wait_for(node: NodeClient, awaited: Awaited, state: ReceiptState, wait_s: float) -> ReceiptReport | None:
    """Run :func:`until_state` with blocking calls, so that a command need not import an event loop."""

    async def call(request: Request[R], timeout_s: float) -> R:
        return node.call(request, timeout_s)

    async def sleep(length_s: float) -> None:
        time.sleep(length_s)

    return run_blocking(until_state(call, sleep, awaited, state, wait_s))


def run_blocking(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, without an event loop."""
    try:
        work.send(None)
    except StopIteration as done:
        result: T = done.value
    return result


def reply_to(node: NodeClient, awaited: Awaited, wait_s: float) -> WaitResult:
    """Wait for the first reply to a question that was just sent, and withdraw the question after ``wait_s`` seconds.

    *Errors*: NeedsNode, Refused; see :class:`AfterSend`.
    """
    end = time.monotonic() + wait_s
    poll = awaited.long_poll(wait_s)
    try:
        if line := node.call(poll, poll.wait_s + RESPONSE_WAIT_S).line:
            return WaitResult(line)
    except SotbusError as error:  # a restarting node: poll the receipt instead
        if error.code == MUTUAL_ASK:
            raise
    with AfterSend(awaited.id, is_anonymous=awaited.sender is not None):
        left_s = end - time.monotonic()
        receipt = wait_for(node, awaited, ReceiptState.REPLIED, left_s) if left_s > 0 else None
        is_early = time.monotonic() < end
        return conclude(node, awaited, receipt or withdraw(node, awaited), is_early=is_early)


def withdraw(node: NodeClient, awaited: Awaited) -> ReceiptReport | None:
    """Withdraw a question, and return its receipt; or None if the node cannot be asked."""
    try:
        return node.call(awaited.receipt(withdraw=True))
    except SotbusError:
        return None


def conclude(node: NodeClient, awaited: Awaited, receipt: ReceiptReport | None, *, is_early: bool) -> WaitResult:
    """Turn a question's last receipt into the end of its wait. This blocks. *Errors*: NeedsNode, Refused.

    :param is_early: the asker would have waited longer.
    """
    if receipt is None:
        return WaitResult(None)
    awaited.on_receipt(receipt)
    if receipt.state == ReceiptState.REPLIED:
        return WaitResult(first_reply(node, receipt, awaited.sender))
    if receipt.state == ReceiptState.RETURNED:
        raise _describe_return(awaited.id, receipt.facts[0])
    if receipt.state == ReceiptState.WILL_NOT_RUN and is_early:
        return WaitResult(build_not_run_reply(receipt), receipt, will_not_run=True)
    return WaitResult(None, receipt)


def first_reply(node: NodeClient, receipt: ReceiptReport, sender: str | None = None) -> str:
    """Fetch the first reply to a message whose receipt shows that it was answered.

    Return the reply as a stored line of JSON, or ``""`` if it has been pruned. *Errors*: NeedsNode, Refused.

    :param sender: see :class:`FirstReplyRequest`.
    """
    if sender is not None:
        return _fetch(lambda: node.call(FirstReplyRequest(receipt.id, sender=sender))).line
    reply_id = next(fact.reply for fact in receipt.facts if fact.state == ReceiptState.REPLIED)
    for line in _fetch(lambda: node.thread(receipt.id)):
        if StoredMessage.parse_or_empty(line.encode()).filing_id == reply_id:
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
