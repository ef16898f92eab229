"""A service's reply, which is filed once although nodes restart or refuse it for a while."""

from __future__ import annotations

import logging
import uuid
from dataclasses import dataclass
from typing import TYPE_CHECKING

import trio

from sotbus.client.connection import NoResponse
from sotbus.errors import BadRequest, Busy, FilingFailed, MountHung, NeedsNode, SotbusError, TooLarge
from sotbus.text import bounded
from sotbus.wire.message import to_valid_unicode
from sotbus.wire.operations import SendRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from sotbus.bus.values import Message

    Submit = Callable[[SendRequest], Awaitable[object]]

FIRST_PAUSE_S = 0.1
LONGEST_PAUSE_S = 2.0
"""The pause between two attempts doubles up to this many seconds."""

PATIENCE_S = 30.0
"""How long a reply is retried after a failure that may last, such as a link that is down and holds no mail, in seconds.

That covers a restart of the asker's node. The reply takes room in the read-ahead meanwhile.
"""

FORGET_S = 30.0
"""Seconds without a failure after which an outage counts as over. That is longer than an attempt and its pause."""

MAX_ERROR_CHARACTERS = 500

log = logging.getLogger("sotbus.bus")


def describe(message: Message) -> str:
    """Name a message for the log."""
    if message.id:
        return f"message {bounded(message.id)} from {bounded(message.sender)}"
    return f"a message from {bounded(message.sender)}"


@dataclass
class _Outage:
    began_at: float
    seen_at: float


class Outages:
    """The askers that cannot be reached at present.

    All replies to one asker share ``PATIENCE_S``. Otherwise its backlog would hold up the service again and again.
    """

    def __init__(self) -> None:
        self._by_asker: dict[str, _Outage] = {}

    def note_failure(self, asker: str) -> float:
        """Record a failed reply, and return for how many seconds this asker's replies have been failing."""
        now = trio.current_time()
        self._by_asker = {name: past for name, past in self._by_asker.items() if now - past.seen_at < FORGET_S}
        outage = self._by_asker.setdefault(asker, _Outage(began_at=now, seen_at=now))
        outage.seen_at = now
        return now - outage.began_at

    def forget(self, asker: str) -> None:
        self._by_asker.pop(asker, None)


class Reply:
    """The reply to one request. All attempts have the same idempotency key."""

    def __init__(self, request: Message, text: str, submit: Submit, outages: Outages, *, error: bool = False) -> None:
        self._request = request
        self._submit = submit
        self._send = _build_send(request, text, error=error)
        self._outages = outages
        self._is_logged = False

    async def attempt(self) -> bool:
        """Try to send the reply. Return False if it should be retried; otherwise it is sent, or logged as lost."""
        try:
            await self._send_valid()
        except SotbusError as error:
            if not self._may_retry(error):
                why = str(error).partition(". Your reply was saved")[0]  # the log's reader cannot open that thread
                log.warning("cannot reply to %s: %s", describe(self._request), why)
                return True
            if not self._is_logged:
                log.warning("the reply to %s will be retried: %s", describe(self._request), error)
            self._is_logged = True
            return False
        self._outages.forget(self._request.sender)
        return True

    async def retry(self) -> None:
        """Repeat :meth:`attempt` until the reply is sent or lost."""
        pause_s = FIRST_PAUSE_S
        while True:
            await trio.sleep(pause_s)
            if await self.attempt():
                return
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)

    async def _send_valid(self) -> None:
        """Send the reply. If its text is empty, too large or not Unicode, tell the asker that instead."""
        try:
            await self._submit(self._send)
        except SotbusError as error:
            if self._send.error or error.code not in (BadRequest.code, TooLarge.code):
                raise
            log.error("the handler's reply to %s is invalid: %s", describe(self._request), error)
            why = str(error).partition("; nothing was ")[0]
            text = f"error: the request was handled, but its reply cannot be sent: {why}"
            self._send = _build_send(self._request, text, error=True)
            await self._submit(self._send)

    def _may_retry(self, error: SotbusError) -> bool:
        is_own_node_down = isinstance(error, NeedsNode | NoResponse)
        if is_own_node_down or error.code in (Busy.code, "rate_limited"):
            self._outages.forget(self._request.sender)
            return True
        may_pass = error.outcome_unknown or error.code in (NeedsNode.code, FilingFailed.code, MountHung.code)
        return may_pass and self._outages.note_failure(self._request.sender) < PATIENCE_S


def _build_send(request: Message, text: str, *, error: bool) -> SendRequest:
    # The key is not derived from the request: if that runs again after a kill, another text would be a conflict.
    return SendRequest("", text, key=uuid.uuid4().hex, re=request.id, error=error)


def format_failure(failure: Exception) -> str:
    """Format an exception's class and the first line of its text. Further lines may hold a traceback."""
    while isinstance(failure, ExceptionGroup):
        failure = failure.exceptions[0]
    try:
        first_line = str(failure).strip().partition("\n")[0]
    except Exception:  # the exception's own __str__ has failed
        first_line = ""
    text = f"error: {type(failure).__name__}: {first_line}".removesuffix(": ")
    return to_valid_unicode(text[:MAX_ERROR_CHARACTERS])
