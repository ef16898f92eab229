"""A question from its send to its answer. Every form of ``ask`` and ``gather`` waits through :class:`SentQuestion`.

A key may find an earlier request that will never run. The node replaces that by itself only if it knows so at the time
of the send. It does not while the service's box is unreachable, or the earlier wait is still ending. The asker then
learns it from the receipt, and sends again.
"""

from __future__ import annotations

import time
from dataclasses import replace
from typing import TYPE_CHECKING

from sotbus.client.questions import is_paused
from sotbus.client.waiting import Awaited, WaitResult, no_reply_note, reply_to, run_blocking
from sotbus.errors import SotbusError
from sotbus.machine.times import MAX_WHOLE_S

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.client.node import NodeClient
    from sotbus.wire.results import ReceiptReport
    from sotbus.wire.sending import SendRequest, SendResult

    Wait = Callable[[Awaited, float], Awaitable[WaitResult]]
    Send = Callable[[SendRequest], Awaitable[SendResult]]

SHORTEST_WAIT_S = 0.001
"""The least wait that a question can state, in seconds. To the node, 0 means that a message is no question."""


def question_s(wait_s: float) -> float:
    """Convert the length of a wait to one that a question can state."""
    return float(min(max(wait_s, SHORTEST_WAIT_S), MAX_WHOLE_S))


class SentQuestion:
    """A question that was sent. ``sent`` is the result of its latest send.

    :param asked_at: the time just before the first send, by ``time.monotonic``. The expiry counts from then.
    :param yields: see :class:`FirstReplyRequest`.
    :param notify: is told once if the recipient is a paused service, unless the result of the send has said so.
    """

    def __init__(
        self,
        request: SendRequest,
        sent: SendResult,
        asked_at: float,
        *,
        yields: bool = False,
        notify: Callable[[str], object] = lambda _: None,
    ) -> None:
        self._notify = notify
        self._knows_of_pause = sent.recipient is not None and bool(sent.recipient.paused)
        self.sent = sent
        self._request = request
        self._ends_at = asked_at + request.wait_s
        self._expires_at = asked_at + request.expires_s
        self._yields = yields

    @property
    def no_way_back(self) -> str:
        """The note for the asker if no reply can return, or ``""``. There is no wait then."""
        return no_reply_note(self.sent, is_anonymous=self._request.sender is not None)

    @property
    def awaited(self) -> Awaited:
        request = self._request
        return Awaited(
            self.sent.id,
            yields=self._yields,
            sender=request.sender,
            expires_s=request.expires_s,
            is_renewable=self._is_renewable(),
            on_receipt=self._tell_of_pause,
        )

    def _tell_of_pause(self, receipt: ReceiptReport) -> None:
        if is_paused(receipt) and not self._knows_of_pause:
            self._knows_of_pause = True
            name = self._request.to or self.sent.to.address
            self._notify(f"{name} is paused by its user, and begins no request until it is resumed")

    async def wait_for_answer(self, wait: Wait, send: Send) -> WaitResult:
        """Wait for as long as the request says, and send it again if its key has found one that will not run.

        :param wait: waits for the reply to one message, as :meth:`ReplyWaits.first` does.

        *Errors*: those of ``wait`` and ``send``.
        """
        end = time.monotonic() + self._request.wait_s
        while True:
            if self.sent.reply:
                return WaitResult(self.sent.reply)
            answer = await wait(self.awaited, 0 if self.no_way_back else self._request.wait_s)
            if not answer.will_not_run:
                return answer
            if not self._is_renewable():
                has_timed_out = time.monotonic() >= self._ends_at  # a slow send has used up the wait
                return WaitResult(None, answer.receipt) if has_timed_out else answer
            expires_s = self._request.expires_s
            if expires_s:
                expires_s = int(self._expires_at - time.monotonic())
                if expires_s < 1:
                    return answer
            self._request = replace(self._request, wait_s=question_s(end - time.monotonic()), expires_s=expires_s)
            await self._send_again(send)

    def block_for_answer(self, node: NodeClient, send: Callable[[SendRequest], SendResult]) -> WaitResult:
        """Run :meth:`wait_for_answer` with blocking calls."""

        async def wait(awaited: Awaited, wait_s: float) -> WaitResult:
            return reply_to(node, awaited, wait_s)

        async def send_now(request: SendRequest) -> SendResult:
            return send(request)

        return run_blocking(self.wait_for_answer(wait, send_now))

    def _is_renewable(self) -> bool:
        """Check whether the key may have found an earlier request. One with the same ID is never replaced."""
        return bool(self._request.key) and self.sent.id != self._request.id

    async def _send_again(self, send: Send) -> None:
        try:
            self.sent = await send(self._request)
        except SotbusError as error:
            error.args = (f"the request {self.sent.id} will not run, and sending it again failed: {error}",)
            raise
