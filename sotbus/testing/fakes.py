"""Fakes of the plugin protocols, usable without pytest. The fake lock manager is separate, to avoid importing trio."""

from __future__ import annotations

import math
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any, NamedTuple

import trio

from sotbus.errors import Conflict, FilingFailed, SotbusError
from sotbus.folder.registry import handles
from sotbus.machine.text import seconds
from sotbus.protocols import (
    HOOK_EVENTS,
    BoxFacts,
    Destination,
    Filing,
    Harness,
    HarnessSession,
    Inbound,
    Notification,
    NotSentError,
    OutcomeUnknownError,
    Prompt,
    Receipt,
    Screen,
    WakeOutcome,
)
from sotbus.wire.kinds import SendOutcome

DELIVERED = SendOutcome.DELIVERED.value
QUEUED = SendOutcome.QUEUED.value

Answer = Callable[[str, bytes], Awaitable[bytes]]


class FakeDelivery:
    """A fake ``Delivery`` that stores the messages for all mailboxes of one node in memory.

    :param node: the node that owns the mailboxes.
    :param outcome: the outcome in each receipt, ``delivered`` or ``queued``.

    ``mailboxes`` holds the filed messages by mailbox, each with the keys of an inbox line except the timestamp.
    Only a message with a ``Filing.more`` has the key ``sotbus``, which holds it. ``delay_s`` delays each delivery.
    """

    def __init__(self, node: str = "fake", *, outcome: str = DELIVERED, delay_s: float = 0.0) -> None:
        self.node = node
        self.outcome = outcome
        self.delay_s = delay_s
        self.mailboxes: dict[str, list[dict[str, Any]]] = {}
        self.inbound: Inbound | None = None
        self._filed: dict[tuple[str, str], dict[str, str]] = {}
        self._failures: list[Exception] = []
        self._gate = trio.Event()
        self._gate.set()

    def __repr__(self) -> str:
        return f"<FakeDelivery {self.node}: {sum(map(len, self.mailboxes.values()))} filed>"

    def fail(self, *errors: Exception) -> None:
        """Make the next calls of ``deliver`` raise these exceptions, one per call."""
        self._failures += errors

    @contextmanager
    def blocked(self) -> Iterator[None]:
        """Simulate an unavailable mailbox: inside the ``with`` block, ``deliver`` waits until its deadline."""
        self._gate = trio.Event()
        try:
            yield
        finally:
            self._gate.set()

    def reaches(self, destination: Destination) -> bool:
        return destination.node == self.node

    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        """Store one message in memory. A message with a repeated ID is stored only once.

        *Errors*: BadHandle; Conflict if the message ID belongs to another message; FilingFailed at the deadline; the
        next exception passed to :meth:`fail`. Nothing is filed after an error.
        *Cancellation*: nothing is filed.
        """
        handles.check(filing.to)
        with trio.move_on_after(max(0.0, deadline_s)) as scope:
            await self._gate.wait()
            await trio.sleep(self.delay_s)
        if scope.cancelled_caught:
            raise FilingFailed(f"the fake delivery timed out after {seconds(deadline_s)}; nothing was filed")
        if self._failures:
            raise self._failures.pop(0)
        to = "" if filing.broadcast else filing.to
        message = {"from": filing.sender, "to": to, "repo": filing.repo, "msg": filing.text}
        if filing.message_id is not None:
            before = self._filed.setdefault((filing.to, filing.message_id), message)
            if before != message:
                raise Conflict.of(filing.message_id)
            if before is not message:
                return Receipt(self.outcome, f"fake:{self.node}/{filing.to}")
        fields = {"sotbus": dict(filing.more)} if filing.more else {}
        self.mailboxes.setdefault(filing.to, []).append({**message, **fields})
        return Receipt(self.outcome, f"fake:{self.node}/{filing.to}")

    async def arrive(self, peer: str, request: bytes) -> bytes:
        """Simulate an incoming request from a peer. *Errors*: SotbusError if :meth:`serve` is not running."""
        if self.inbound is None:
            raise SotbusError(f"the fake delivery of {self.node} is not serving")
        return await self.inbound.answer(peer, request)

    async def serve(self, inbound: Inbound) -> None:
        """Pass the requests from :meth:`arrive` to ``inbound`` until cancelled."""
        self.inbound = inbound
        try:
            await trio.sleep_forever()
        finally:
            self.inbound = None


async def echo(_peer: str, request: bytes) -> bytes:
    """Answer a request with its own bytes."""
    await trio.lowlevel.checkpoint()
    return request


class FakeInbound:
    """A fake ``Inbound``, the node's handler for a transport's requests, that records requests and peer changes.

    It responds with ``answer(peer, request)``, which echoes the request by default.

    ``requests`` holds (peer, request) pairs, ``changes`` holds ("up" or "down", peer) pairs, ``peers`` holds the peers
    that are up, and ``reasons`` holds why each peer last went down.
    """

    def __init__(self, answer: Answer = echo) -> None:
        self.requests: list[tuple[str, bytes]] = []
        self.changes: list[tuple[str, str]] = []
        self.peers: set[str] = set()
        self.reasons: dict[str, str] = {}
        self._answer = answer
        self._changed = trio.Event()

    def __repr__(self) -> str:
        return f"<FakeInbound: {len(self.requests)} requests, up: {', '.join(sorted(self.peers)) or 'nobody'}>"

    async def answer(self, peer: str, request: bytes) -> bytes:
        self.requests.append((peer, request))
        self._note()
        return await self._answer(peer, request)

    def up(self, peer: str) -> None:
        self.changes.append(("up", peer))
        self.peers.add(peer)
        self._note()

    def down(self, peer: str, why: str = "") -> None:
        self.reasons[peer] = why
        self.changes.append(("down", peer))
        self.peers.discard(peer)
        self._note()

    def _note(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def until(self, condition: Callable[[FakeInbound], bool]) -> None:
        """Wait until a condition is true. It is checked after each request or peer change."""
        while not condition(self):
            await self._changed.wait()


class Letter(NamedTuple):
    """A request in transit, with the channel for its answer."""

    peer: str
    request: bytes
    answers: trio.MemorySendChannel[bytes]


class FakeTransport:
    """One end of an in-memory transport, created by :meth:`pair`.

    A test can set three attributes. ``lose_requests`` is how many of the next outgoing requests to drop, and
    ``lose_answers`` how many of the next incoming responses. ``delay_s`` is the delay of each outgoing request, in
    seconds. :meth:`outage` cuts the connection.

    ``box`` holds the ``BoxFacts`` that the last config reload passed to :meth:`prepare`, or None before any reload.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.lose_requests = 0
        self.lose_answers = 0
        self.delay_s = 0.0
        self.box: BoxFacts | None = None
        self._far: FakeTransport | None = None
        self._inbound: Inbound | None = None
        self._is_cut = False
        self._waits: set[trio.CancelScope] = set()
        self._send, self._receive = trio.open_memory_channel[Letter](math.inf)

    @classmethod
    def pair(cls, near: str = "near", far: str = "far") -> tuple[FakeTransport, FakeTransport]:
        """Create two connected ends, named after the nodes that they serve."""
        one, other = cls(near), cls(far)
        one._far, other._far = other, one
        return one, other

    def __repr__(self) -> str:
        return f"<FakeTransport {self.name}, {'serving' if self._inbound else 'not serving'}>"

    @asynccontextmanager
    async def outage(self) -> AsyncIterator[None]:
        """Cut the connection during the block. Both ends report it as down, and their pending requests fail."""
        self._set_cut(True)
        try:
            yield
        finally:
            self._set_cut(False)

    def _set_cut(self, is_cut: bool) -> None:
        far = self._far
        if far is None:
            return
        for end, other in ((self, far), (far, self)):
            end._is_cut = is_cut
            for wait in end._waits:
                wait.cancel()
            if end._inbound is not None and other._inbound is not None:
                (end._inbound.down if is_cut else end._inbound.up)(other.name)

    def reaches(self, node: str) -> bool:
        return self._far is not None and node == self._far.name

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        """Send a request and return its response.

        *Errors*: NotSentError if the node is unknown or is not serving, and during an outage; OutcomeUnknownError at
        the deadline, or when an outage begins.
        *Cancellation*: the response is dropped.
        """
        await trio.lowlevel.checkpoint()
        far = self._far
        if far is None or node != far.name:
            raise NotSentError(f"the fake transport of {self.name} cannot reach {node}")
        if far._inbound is None:
            raise NotSentError(f"{node} is not serving")
        if self._is_cut:
            raise NotSentError(f"the connection to {node} is cut")
        send, receive = trio.open_memory_channel[bytes](1)
        self._waits.add(wait := trio.move_on_after(max(0.0, deadline_s)))
        try:
            with wait:
                await trio.sleep(self.delay_s)
                if self.lose_requests:
                    self.lose_requests -= 1
                else:
                    far._send.send_nowait(Letter(self.name, request, send))
                answer = await receive.receive()
                if not self.lose_answers:
                    return answer
                self.lose_answers -= 1
                await trio.sleep_forever()
        finally:
            self._waits.remove(wait)
        receive.close()
        raise OutcomeUnknownError(f"no response from {node} within {seconds(deadline_s)}")

    async def serve(self, inbound: Inbound) -> None:
        """Handle requests from the other end concurrently, until cancelled."""
        far = self._far
        self._inbound = inbound
        try:
            if far is not None and far._inbound is not None and not self._is_cut:
                inbound.up(far.name)
                far._inbound.up(self.name)
            async with trio.open_nursery() as nursery:
                async for letter in self._receive.clone():
                    nursery.start_soon(self._answer, inbound, letter)
        finally:
            self._inbound = None
            if far is not None and far._inbound is not None and not self._is_cut:
                far._inbound.down(self.name)

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        """Simulate the first phase of a config reload, which changes nothing.

        Return the function for the second phase, which applies the new config by storing ``box`` in ``self.box``.
        """

        def commit() -> None:
            self.box = box

        return commit

    async def _answer(self, inbound: Inbound, letter: Letter) -> None:
        answer = await inbound.answer(letter.peer, letter.request)
        try:
            letter.answers.send_nowait(answer)
        except trio.BrokenResourceError:
            pass  # the requester has stopped waiting


class FakeWaker:
    """A fake ``Waker`` that records its calls. It can wake a session whose environment sets ``variable``.

    :param variable: the name of the environment variable whose value identifies the session. :meth:`facts` returns its
        value under the key ``fake_session``.

    ``woken`` holds a pair for each wake: the variable's value, and the number of unread messages.
    """

    FACT = "fake_session"

    def __init__(self, variable: str = "FAKE_SESSION") -> None:
        self.variable = variable
        self.woken: list[tuple[str, int]] = []
        self._outcomes: list[WakeOutcome | Exception] = []

    def __repr__(self) -> str:
        return f"<FakeWaker by {self.variable}: {len(self.woken)} woken>"

    def answer(self, *outcomes: WakeOutcome | Exception) -> None:
        """Set the outcomes of the next calls of ``wake``, one per call. An exception among them is raised."""
        self._outcomes += outcomes

    def facts(self, environ: Mapping[str, str]) -> dict[str, str]:
        session = environ.get(self.variable)
        return {self.FACT: session} if session else {}

    async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
        """Simulate waking a session. Return the next outcome that was passed to :meth:`answer`, or else WOKEN.

        Return REFUSED if ``recipient`` has no ``fake_session`` value.
        """
        await trio.lowlevel.checkpoint()
        session = recipient.get(self.FACT)
        if not session:
            return WakeOutcome.REFUSED
        outcome = self._outcomes.pop(0) if self._outcomes else WakeOutcome.WOKEN
        if isinstance(outcome, Exception):
            raise outcome
        if outcome is WakeOutcome.WOKEN:
            self.woken.append((session, unread))
        return outcome


class FakeNotifyingWaker(FakeWaker):
    """A :class:`FakeWaker` that also notifies the person.

    ``notified`` holds each notification that was sent. While ``failures`` is not empty, each call of ``notify`` removes
    its first exception and raises it. ``check_notify`` returns ``warnings``.
    """

    def __init__(self, variable: str = "FAKE_SESSION") -> None:
        super().__init__(variable)
        self.notified: list[Notification] = []
        self.failures: list[Exception] = []
        self.warnings: list[SotbusError] = []

    async def notify(self, notification: Notification) -> None:
        await trio.lowlevel.checkpoint()
        if self.failures:
            raise self.failures.pop(0)
        self.notified.append(notification)

    async def check_notify(self) -> list[SotbusError]:
        await trio.lowlevel.checkpoint()
        return self.warnings


class FakeHarness:
    """A fake ``Harness`` (adapter for an agent program) for tests.

    It takes the conversation ID from a hook's input, or else from an environment variable. Its hooks print plain text.

    :param name: the name of the harness and of its program.
    :param parkable: whether mail is queued for a closed conversation.
    :param one_process_each: whether each conversation has its own process.
    :param live: the sessions that :meth:`sessions` returns.
    """

    PROMPT = "> "

    CONVERSATION = "FAKE_CONVERSATION"
    """The environment variable and the hook input key that hold the conversation ID."""

    events: Mapping[str, str] = {f"on-{event}": event for event in HOOK_EVENTS}
    words = "read the mail"

    def __init__(
        self,
        name: str = "fake",
        *,
        parkable: bool = True,
        one_process_each: bool = True,
        live: Sequence[HarnessSession] = (),
    ) -> None:
        self.name = name
        self.parkable = parkable
        self.one_process_each = one_process_each
        self.live = live

    def __repr__(self) -> str:
        return f"<FakeHarness {self.name}>"

    def runs_in(self, argv: Sequence[str]) -> bool:
        return bool(argv) and os.path.basename(argv[0]) == self.name

    def prompt(self, screen: Screen) -> Prompt | None:
        """Return the input box on a screen: the text after ``PROMPT`` on the cursor's line.

        Return None unless the cursor is at the end of that text.
        """
        if not 0 <= screen.row < len(screen.lines) or not screen.lines[screen.row].startswith(self.PROMPT.rstrip()):
            return None
        text = screen.lines[screen.row][len(self.PROMPT) :].rstrip()
        if screen.column != len(self.PROMPT) + len(text):
            return None
        return Prompt(text, screen.width - len(self.PROMPT) - 1)

    def is_free_prompt(self, screen: Screen) -> bool:
        return Harness.is_free_prompt(self, screen)

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        named = hook_input.get(self.CONVERSATION) or environ.get(self.CONVERSATION)
        return named if isinstance(named, str) and named else None

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        return self.live if environ else ()

    def answer(self, event: str, text: str) -> str:
        return ascii(text) if text and event in ("start", "turn-end") else ""
