"""The sending of a service's replies. Each is resent until it is filed, or refused for good."""

from __future__ import annotations

import hashlib
import heapq
import itertools
import logging
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import trio

from sotbus.bus.service_reply import describe_request, format_invalid, is_invalid
from sotbus.errors import NeedsNode, SotbusError
from sotbus.folder.mailbox.prune import KEPT_S
from sotbus.wire import subcodes
from sotbus.wire.operations import SendRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.bus.service_reply import PendingReply
    from sotbus.folder.mailbox.results import StoredResult
    from sotbus.machine.threads import Worker
    from sotbus.wire.fields import Request

    Submit = Callable[[Request[Any]], Awaitable[Any]]

AT_ONCE_S = 1.0
"""Seconds for which a worker waits for its result's first write, and for its reply's first attempt."""

FIRST_PAUSE_S = 0.1
LONGEST_PAUSE_S = 2.0
"""The pause after a failed attempt doubles up to this many seconds."""

FINAL_CODES = frozenset(
    {
        *("gone", "ambiguous"),  # the asker has ended
        *("op_denied", "mailbox_full"),  # it takes nothing from this service
        *("not_recipient", "unknown_node", "no_forward"),  # there is no way back
        *("returned", "conflict"),  # an earlier attempt has decided
        *("bad_request", "too_large"),
    }
)
"""The error codes after which a reply is not resent. Any other failure may pass."""

log = logging.getLogger("sotbus.bus")


@dataclass(order=True)
class _Waiting:
    """A reply that waits. Those with the fewest failures go first, so that one that always fails delays no other."""

    failures: int
    number: int
    reply: PendingReply = field(compare=False)


@dataclass
class _Backlog:
    """The heap of the replies that wait for one node. ``added`` is set when it has grown."""

    waiting: list[_Waiting] = field(default_factory=list)
    added: trio.Event = field(default_factory=trio.Event)


class ReplySender:
    """The sender of one service's replies. One task serves each node with a backlog, so no node delays another.

    :param tasks: runs those tasks.
    :param disk: reads the results that are only on disk.
    :param inbox: the address of the owner's inbox.
    :param on_settled: called with each reply that is filed, or refused for good.
    """

    def __init__(
        self,
        tasks: trio.Nursery,
        submit: Submit,
        disk: Worker,
        inbox: str,
        on_settled: Callable[[PendingReply], object],
    ) -> None:
        self._tasks = tasks
        self._submit = submit
        self._disk = disk
        self._inbox = inbox
        self._on_settled = on_settled
        self._backlogs: dict[str, _Backlog] = {}
        self._numbers = itertools.count()

    async def send(self, reply: PendingReply) -> None:
        """Send a reply now if that is possible, and otherwise later.

        *Cancellation*: ignored. This returns within ``AT_ONCE_S``.
        """
        if reply.node not in self._backlogs:
            attempted = trio.Event()
            self._tasks.start_soon(self._attempt_first, reply, attempted)
            with trio.move_on_after(AT_ONCE_S, shield=True):
                await attempted.wait()
        if not reply.is_settled:
            self.send_later(reply)

    def send_later(self, reply: PendingReply) -> None:
        """Add a reply to the backlog of its asker's node."""
        backlog = self._backlogs.get(reply.node)
        if backlog is None:
            backlog = _Backlog()
            self._backlogs[reply.node] = backlog
            self._tasks.start_soon(self._send_backlog, reply.node, backlog)
        heapq.heappush(backlog.waiting, _Waiting(0, next(self._numbers), reply))
        backlog.added.set()

    async def _attempt_first(self, reply: PendingReply, attempted: trio.Event) -> None:
        with trio.CancelScope(shield=True):  # the asker should not have to wait for the next run
            await self._attempt(reply)
        attempted.set()

    async def _send_backlog(self, node: str, backlog: _Backlog) -> None:
        pause_s = FIRST_PAUSE_S
        is_logged = False
        while backlog.waiting:
            backlog.added = trio.Event()
            first = heapq.heappop(backlog.waiting)
            failure = await self._attempt(first.reply)
            if failure is None:
                continue
            if not is_logged:
                log.warning("the reply to %s will be retried: %s", first.reply.about, failure)
            is_logged = True
            if not isinstance(failure, NeedsNode):  # without a node all fail alike, and keep their order
                first.failures += 1
            heapq.heappush(backlog.waiting, first)
            with trio.move_on_after(pause_s):
                await backlog.added.wait()
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
        del self._backlogs[node]

    async def _attempt(self, reply: PendingReply) -> Exception | None:
        """Try to settle a reply. Return the failure if it must be tried again."""
        if reply.is_settled:  # by a first attempt that took long
            return None
        try:
            result = reply.cached or await self._disk.run(reply.load)
            if result is not None:
                await self._send_result(result)
        except (SotbusError, OSError) as error:
            return error
        reply.is_settled = True
        self._on_settled(reply)
        return None

    async def _send_result(self, result: StoredResult) -> None:
        """Send a result's reply and report. *Errors*: SotbusError if that must be repeated."""
        about = describe_request(result.re, result.asker)
        is_told = result.is_awaited
        try:
            await self._send_reply(result)
        except SotbusError as error:
            if not is_final(error, result):
                raise
            why = str(error).partition(". Your reply was saved")[0]  # the log's reader cannot open that thread
            log.warning("cannot reply to %s: %s", about, why)
            is_told = False
        if is_told or not result.report:
            return
        try:
            await self._submit(SendRequest(self._inbox, result.report, key=_key(f"{result.at} {result.report}")))
        except SotbusError as error:
            if not is_final(error, result):
                raise
            log.warning("cannot tell the owner of %s: %s", about, error)

    async def _send_reply(self, result: StoredResult) -> None:
        """Send a result's reply, if any. If a node refuses its text, tell the asker that instead."""
        if result.text is None:
            return
        try:
            await self._submit(_build_send(result.re, result.text, error=result.error))
        except SotbusError as error:
            if result.error or not is_invalid(error):
                raise
            log.error("the handler's reply to %s is invalid: %s", describe_request(result.re, result.asker), error)
            await self._submit(_build_send(result.re, format_invalid(error), error=True))


def is_final(error: SotbusError, result: StoredResult) -> bool:
    """Check whether an error refuses a result for good."""
    if getattr(error, "unattested", False):  # a node that has just started may not know this program yet
        return False
    if error.code == "not_found":  # the node cannot read the request's mailbox, unless a prune has removed the request
        return time.time() - result.at > KEPT_S
    return error.code in FINAL_CODES or error.subcode == subcodes.NO_WAY_BACK


def _build_send(request_id: str, text: str, *, error: bool) -> SendRequest:
    return SendRequest("", text, key=_key(text), re=request_id, error=error)


def _key(text: str) -> str:
    """Derive an idempotency key that is the same in every run. The node applies it to one request only.

    It depends on the text, since an error may stand in for a text that is refused, or lost in a power cut.
    """
    return hashlib.sha256(text.encode()).hexdigest()[:32]
