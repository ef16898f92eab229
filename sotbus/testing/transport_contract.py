"""Contract tests for a transport, run between two connected ends."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from itertools import count, pairwise

import pytest
import trio
import trio.testing

from sotbus.machine.text import seconds
from sotbus.protocols import BoxFacts, NotSentError, OutcomeUnknownError, Transport, member
from sotbus.testing.failures import in_time, trio_test
from sotbus.testing.fakes import Answer, FakeInbound
from sotbus.testing.io_watch import record_io

LONG_S = 30.0
"""A deadline, in seconds, that only a faulty transport reaches."""

ENDS_S = 5.0
"""Seconds within which ``serve`` must return after it is cancelled."""

RETRY_S = 0.05
"""Seconds between the requests that find out whether a link has recovered."""

MIB = 1 << 20

FALSELY_NOT_SENT = (
    "the peer received a request that raised NotSentError; raise OutcomeUnknownError once a request may have left, "
    "or waits in a client library's queue"
)
RESENT = (
    "the peer received a request more than once; never resend one, and turn off or filter a broker's or client "
    "library's redelivery"
)
KEEP_TRYING = "serve must keep trying to connect, also if the broker or the peer is down when it starts"
RECONNECT = "serve must connect again, and renew its subscriptions"
NOT_UP = "call inbound.up with the peer's node name once requests can reach it"
NOT_RECEIVED = "a request did not reach inbound.answer at the other end"
WRONG_ANSWER = "request returned something other than its answer; raise OutcomeUnknownError if that did not come"
FALSE_NAME = (
    "a node with another's key or login was taken for the peer that it claimed to be; use the name that "
    "authentication has proved, as in StreamTransport.accept(stream, peer), and check whom a dial has reached"
)
OWN_ANSWER = "a request got another's answer; match answers to requests by an ID, and drop late ones"

REQUESTS = {
    "empty": b"",
    "newline": b"\n",
    "every byte": bytes(range(256)),
    "64 KiB": bytes(range(256)) * 256,
    "1 MiB": bytes(range(255, -1, -1)) * (MIB // 256),
}


Outcome = bytes | NotSentError | OutcomeUnknownError

NO_PEERS = BoxFacts("near", "contract", None, "/nowhere")
"""The ``BoxFacts`` of a box that has no peers."""


@dataclass(frozen=True)
class Ends:
    """Two connected ends of a transport, each with the name of the node that it serves.

    The test of a config reload passes ``box`` to the ``near`` end. If the transport uses the list of peers or the
    node's key from its ``BoxFacts``, set ``box`` to the ``BoxFacts`` with which ``near`` was created.

    ``outage`` returns an async context manager inside which nothing passes between the ends, because the connection
    between them, or that of ``near`` to its broker, is cut. It must not stop ``serve``, and may be called
    repeatedly. One test restarts ``near`` inside it. Without it, the tests of outages are skipped.

    ``impostor`` is a third end, configured like ``near`` and calling itself ``near_name``, but with the valid key or
    login of another node. It never serves while ``near`` does. Without it, the test of a false name is skipped.
    """

    near: Transport
    far: Transport
    near_name: str
    far_name: str
    box: BoxFacts = NO_PEERS
    outage: Callable[[], AbstractAsyncContextManager[object]] | None = None
    impostor: Transport | None = None


class TransportContract:
    """Subclass as ``class TestMine(TransportContract)`` and define the fixture ``ends``.

    The ends must not be serving yet: each test calls ``serve`` itself, possibly more than once.
    """

    late_s = 2.0
    """How long after its deadline a call may return, in seconds."""

    quick_s = 0.5
    """The deadline of a request that is expected to time out, in seconds."""

    link_s = 10.0
    """How long a connection may take to come up, or to be detected as down, in seconds.

    A request that an outage interrupts has a deadline of up to twice this, and a test waits for its outcome.
    """

    impostor_s = 3.0
    """How long ``Ends.impostor`` tries to be taken for a peer, in seconds. It must be enough to connect."""

    @pytest.fixture
    def ends(self) -> Ends:
        """The two connected instances of the transport under test."""
        pytest.fail(f"{type(self).__name__} must define the fixture `ends`: an Ends, the two ends to test")

    @trio_test
    async def test_it_has_the_members_of_a_transport(self, ends: Ends) -> None:
        assert isinstance(ends.near, Transport)
        assert isinstance(ends.far, Transport)

    @trio_test
    async def test_it_says_without_io_whether_it_reaches_a_node(self, ends: Ends) -> None:
        rule = "reaches must be true for the peers only, and do no I/O"
        assert record_io(lambda: ends.near.reaches(ends.far_name)) == (True, []), rule
        assert record_io(lambda: ends.far.reaches(ends.near_name)) == (True, []), rule
        assert record_io(lambda: ends.near.reaches("no-such-node.contract")) == (False, []), rule

    @trio_test
    async def test_a_request_is_answered_by_the_other_end(self, ends: Ends) -> None:
        async def answer(peer: str, request: bytes) -> bytes:
            return b"for " + peer.encode() + b": " + request[::-1]

        async with _served(ends, self.link_s, FakeInbound(answer)) as (_, far):
            response = await self._ask(ends.near, ends.far_name, b"abc")
            assert far.requests == [(ends.near_name, b"abc")], "call inbound.answer once, with the sender's node name"
            assert response == b"for " + ends.near_name.encode() + b": cba", "return what inbound.answer returned"

    @trio_test
    async def test_each_end_may_ask_the_other(self, ends: Ends) -> None:
        async with _served(ends, self.link_s) as (near, far):
            assert await self._ask(ends.far, ends.near_name, b"from far") == b"from far"
            assert await self._ask(ends.near, ends.far_name, b"from near") == b"from near"
            assert near.requests == [(ends.far_name, b"from far")]
            assert far.requests == [(ends.near_name, b"from near")]

    @trio_test
    @pytest.mark.parametrize("size", REQUESTS)
    async def test_bytes_go_over_and_come_back_as_they_are(self, ends: Ends, size: str) -> None:
        async with _served(ends, self.link_s):
            answer = await self._ask(ends.near, ends.far_name, REQUESTS[size])
            assert type(answer) is bytes
            assert answer == REQUESTS[size], "carry any bytes unchanged, up to 1 MiB"

    @trio_test
    async def test_requests_side_by_side_each_get_their_own_answer(self, ends: Ends) -> None:
        async def answer(_peer: str, request: bytes) -> bytes:
            await trio.sleep(int(request) % 3 * 0.01)
            return b"answer " + request

        answers: dict[int, bytes] = {}

        async def ask(number: int) -> None:
            answers[number] = await self._ask(ends.near, ends.far_name, b"%d" % number)

        async with _served(ends, self.link_s, FakeInbound(answer)) as (_, far):
            async with trio.open_nursery() as nursery:
                for number in range(20):
                    nursery.start_soon(ask, number)
            assert answers == {number: b"answer %d" % number for number in range(20)}, OWN_ANSWER
            assert len(far.requests) == 20

    @trio_test
    async def test_a_request_to_an_unknown_node_is_not_sent(self, ends: Ends) -> None:
        async with _served(ends, self.link_s):
            outcome = await _outcome(self._ask(ends.near, "no-such-node.contract", b"hello", self.quick_s))
            assert isinstance(outcome, NotSentError), "raise NotSentError for a node that is not a peer"

    @trio_test
    async def test_a_false_name_is_refused(self, ends: Ends) -> None:
        if ends.impostor is None:
            pytest.skip("needs Ends.impostor, an end that has another node's key or login and calls itself near_name")
        far, impostor = FakeInbound(), FakeInbound()
        async with _serving(ends.far, far):
            async with _serving(ends.impostor, impostor):
                deadline = trio.current_time() + self.impostor_s
                while trio.current_time() < deadline:
                    await _outcome(self._ask(ends.impostor, ends.far_name, b"from the impostor", self.quick_s))
                    await _outcome(self._ask(ends.far, ends.near_name, b"for near", self.quick_s))
                    await trio.sleep(RETRY_S)
                    assert (ends.near_name, b"from the impostor") not in far.requests, FALSE_NAME
                    assert (ends.far_name, b"for near") not in impostor.requests, FALSE_NAME
                    assert ("up", ends.near_name) not in far.changes, FALSE_NAME
            async with _serving(ends.near, FakeInbound()):
                await _within(self.link_s, far, lambda: ends.near_name in far.peers, "the true peer must still connect")

    @trio_test
    async def test_a_request_that_gets_no_answer_has_an_unknown_outcome_at_the_deadline(self, ends: Ends) -> None:
        async with _served(ends, self.link_s, FakeInbound(_never)) as (_, far):
            outcome = await _outcome(self._ask(ends.near, ends.far_name, b"hello", self.quick_s))
            assert isinstance(outcome, OutcomeUnknownError), "raise OutcomeUnknownError if no answer comes in time"
            assert far.requests == [(ends.near_name, b"hello")], "send each request once, even if no answer comes"

    @trio_test
    async def test_a_request_that_was_not_sent_is_never_seen(self, ends: Ends) -> None:
        sent, near = True, FakeInbound()
        async with _serving(ends.near, near):
            try:
                await self._ask(ends.near, ends.far_name, b"to nobody", self.quick_s)
            except NotSentError:
                sent = False
            except OutcomeUnknownError:
                pass
            else:
                pytest.fail("an end that is not serving responded")
            far = FakeInbound()
            async with _serving(ends.far, far):
                await _within(self.link_s, near, lambda: ends.far_name in near.peers)
                await _within(self.link_s, far, lambda: ends.near_name in far.peers)
                assert await self._ask(ends.near, ends.far_name, b"to somebody") == b"to somebody"
                seen = [request for _, request in far.requests]
                assert seen.count(b"to nobody") <= sent, RESENT if sent else FALSELY_NOT_SENT

    @trio_test
    async def test_the_answer_to_a_cancelled_request_is_dropped(self, ends: Ends) -> None:
        late = trio.Event()
        asking = trio.CancelScope()

        async def ask() -> None:
            with asking:
                await self._ask(ends.near, ends.far_name, b"slow")

        async with _served(ends, self.link_s, FakeInbound(_after(late))) as (_, far):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(ask)
                await _within(self.link_s, far, lambda: bool(far.requests), NOT_RECEIVED)
                asking.cancel()
                nursery.cancel_scope.deadline = trio.current_time() + self.late_s
            assert asking.cancelled_caught
            late.set()
            assert await self._ask(ends.near, ends.far_name, b"next") == b"next", OWN_ANSWER

    @trio_test
    async def test_an_answer_past_the_deadline_is_dropped(self, ends: Ends) -> None:
        late = trio.Event()
        async with _served(ends, self.link_s, FakeInbound(_after(late))):
            with pytest.raises(OutcomeUnknownError):
                await self._ask(ends.near, ends.far_name, b"slow", self.quick_s)
            late.set()
            assert await self._ask(ends.near, ends.far_name, b"next") == b"next", OWN_ANSWER

    @trio_test
    async def test_a_peer_is_up_while_it_serves_and_down_after(self, ends: Ends) -> None:
        far = FakeInbound()
        async with _serving(ends.far, far):
            async with _serving(ends.near, FakeInbound()):
                await _within(self.link_s, far, lambda: bool(far.changes))
            with in_time(self.link_s, "call inbound.down when the peer stops serving"):
                await far.until(lambda _: not far.peers)
        assert far.changes[0] == ("up", ends.near_name)
        assert far.changes[-1] == ("down", ends.near_name)
        assert all(one[0] != other[0] for one, other in pairwise(far.changes))

    @trio_test
    async def test_a_reload_that_changes_nothing_leaves_the_connection_up(self, ends: Ends) -> None:
        async with _served(ends, self.link_s) as (near, _):
            for request in (b"first reload", b"second reload"):
                commit = await trio.to_thread.run_sync(member(ends.near, Transport, "prepare"), ends.box)
                outcome = await _outcome(self._ask(ends.near, ends.far_name, b"prepared"))
                assert outcome == b"prepared", "prepare must change nothing until its result is called"
                commit()
                assert await self._ask(ends.near, ends.far_name, request) == request
            assert near.changes == [("up", ends.far_name)]

    @trio_test
    async def test_serving_ends_when_cancelled_and_may_begin_again(self, ends: Ends) -> None:
        for number in range(3):
            with trio.fail_after(2 * self.link_s + self.late_s):
                async with _served(ends, self.link_s):
                    request = b"round %d" % number
                    assert await self._ask(ends.near, ends.far_name, request) == request

    @trio_test
    async def test_serving_ends_when_cancelled_in_the_middle_of_an_answer(self, ends: Ends) -> None:
        async def ask() -> None:
            with pytest.raises((NotSentError, OutcomeUnknownError)):
                await self._ask(ends.near, ends.far_name, b"hello", self.quick_s)

        near, far = FakeInbound(), FakeInbound(_never)
        async with _serving(ends.near, near), trio.open_nursery() as nursery, _serving(ends.far, far):
            await _within(self.link_s, near, lambda: bool(near.peers))
            await _within(self.link_s, far, lambda: bool(far.peers))
            nursery.start_soon(ask)
            await _within(self.link_s, far, lambda: bool(far.requests), NOT_RECEIVED)

    @trio_test
    async def test_each_end_reaches_the_other_again_after_every_outage(self, ends: Ends) -> None:
        async with _OutageTrial(self, ends).running() as trial:
            for _ in range(2):
                async with trial.outage():
                    await trial.until_noticed()
                await trial.until_recovered()

    @trio_test
    async def test_an_end_that_starts_during_an_outage_connects_after_it(self, ends: Ends) -> None:
        async with _OutageTrial(self, ends).running() as trial:
            async with trial.outage():  # it may need a connection to cut, so the end is started for a second time
                await trial.restart_near()
                await trio.sleep(2 * self.quick_s)  # its first attempts fail
            await trial.until_recovered(KEEP_TRYING)

    @trio_test
    async def test_a_request_made_during_an_outage_has_a_true_outcome(self, ends: Ends) -> None:
        async with _OutageTrial(self, ends).running() as trial:
            async with trial.outage():
                await trial.ask_both_ways(self.quick_s)  # the ends may still take the connection for good
                await trial.until_noticed()
                answered = await trial.ask_both_ways(self.quick_s)
                assert not answered, "a request was answered during the outage; Ends.outage must cut the connection"
            await trial.until_recovered()

    @trio_test
    @pytest.mark.parametrize("asker", ["near", "far"])
    async def test_a_request_in_flight_has_an_unknown_outcome_if_an_outage_outlasts_it(
        self, ends: Ends, asker: str
    ) -> None:
        async with _OutageTrial(self, ends).running() as trial:
            ended = await trial.hold_request(asker, self.link_s)
            async with trial.outage():
                await ended.wait()
                await trial.release()
                await trial.until_noticed()
            await trial.until_recovered()

    @trio_test
    @pytest.mark.parametrize("answer", ["lost", "late"])
    @pytest.mark.parametrize("asker", ["near", "far"])
    async def test_a_request_in_flight_is_not_resent_after_an_outage(self, ends: Ends, asker: str, answer: str) -> None:
        """The peer answers during the outage (``lost``) or after it (``late``). A broker may carry either answer."""
        async with _OutageTrial(self, ends).running() as trial:
            ended = await trial.hold_request(asker, 2 * self.link_s)
            async with trial.outage():
                if answer == "lost":
                    await trial.release()
                await trial.until_noticed()
            with trio.move_on_after(self.link_s):  # an end that answers one request at a time may need the release
                await trial.until_up()
            await trial.release()
            await ended.wait()
            await trial.until_recovered()

    async def _ask(self, end: Transport, node: str, request: bytes, deadline_s: float = LONG_S) -> bytes:
        """Send one request. Fail the test if the call runs more than ``late_s`` past its deadline."""
        with in_time(deadline_s + self.late_s, "request must return or raise within deadline_s seconds"):
            return await end.request(node, request, deadline_s)


class _OutageTrial:
    """Two serving ends, and the outcome of each of their requests. The test is skipped if they have no ``outage``.

    No two requests are equal, so each outcome can be compared with what the peer received.
    """

    HELD = b"held"

    def __init__(self, suite: TransportContract, ends: Ends) -> None:
        if ends.outage is None:
            pytest.skip("needs Ends.outage, a function that returns an async context manager that cuts the connection")
        self.outage = ends.outage
        self._release = trio.Event()
        self._suite = suite
        self._ends = ends
        self._ways = {"near": (ends.near, ends.far_name), "far": (ends.far, ends.near_name)}
        self._near, self._far = (FakeInbound(_after(self._release, self.HELD)) for _ in range(2))
        self._numbers = count()
        self._outcomes: dict[bytes, Outcome] = {}
        self._tasks: trio.Nursery
        self._restarts, self._restart_orders = trio.open_memory_channel[trio.Event](0)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[_OutageTrial]:
        """Serve both ends during the block, and then check every outcome."""
        async with trio.open_nursery() as serving:
            serving.start_soon(self._serve_near)
            async with _serving(self._ends.far, self._far), trio.open_nursery() as self._tasks:
                with in_time(2 * self._suite.link_s, NOT_UP):
                    await self.until_up()
                yield self
            self._restarts.close()
        received = self._received()
        for request, outcome in self._outcomes.items():
            if isinstance(outcome, NotSentError):
                assert request not in received, FALSELY_NOT_SENT
            assert received.count(request) <= 1, RESENT

    async def restart_near(self) -> None:
        """Cancel the near end's ``serve``, and call it again."""
        stopped = trio.Event()
        await self._restarts.send(stopped)
        await stopped.wait()

    async def _serve_near(self) -> None:
        while True:
            async with _serving(self._ends.near, self._near):
                stopped = await anext(self._restart_orders, None)
            if stopped is None:
                return
            self._near = FakeInbound()
            stopped.set()

    async def hold_request(self, asker: str, deadline_s: float) -> trio.Event:
        """Send a request that the peer does not answer yet, and wait until it arrives. Return the event of its end."""
        ended = trio.Event()

        async def ask() -> None:
            await self._ask(asker, self.HELD, deadline_s)
            ended.set()

        self._tasks.start_soon(ask)
        peer = self._far if asker == "near" else self._near
        await _within(self._suite.link_s, peer, lambda: self.HELD in self._received(), NOT_RECEIVED)
        return ended

    async def release(self) -> None:
        """Let the peer answer the held request, and give its transport the chance to send that answer."""
        self._release.set()
        with trio.move_on_after(self._suite.quick_s):  # a transport that polls may never be idle
            await trio.testing.wait_all_tasks_blocked()

    async def ask_both_ways(self, deadline_s: float) -> list[str]:
        """Send a new request from each end. Return the ends that got an answer."""
        requests = {asker: b"request %d" % next(self._numbers) for asker in self._ways}
        async with trio.open_nursery() as nursery:
            for asker, request in requests.items():
                nursery.start_soon(self._ask, asker, request, deadline_s)
        return [asker for asker, request in requests.items() if isinstance(self._outcomes[request], bytes)]

    async def until_noticed(self) -> None:
        """Wait until an end reports the link as down, or for ``link_s``: a transport may ride out an outage."""

        async def watch(inbound: FakeInbound, peer: str) -> None:
            await inbound.until(lambda _: peer not in inbound.peers)
            nursery.cancel_scope.cancel()

        with trio.move_on_after(self._suite.link_s):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(watch, self._near, self._ends.far_name)
                nursery.start_soon(watch, self._far, self._ends.near_name)

    async def until_up(self) -> None:
        """Wait until each end reports the link as up."""
        await self._near.until(lambda near: self._ends.far_name in near.peers)
        await self._far.until(lambda far: self._ends.near_name in far.peers)

    async def until_recovered(self, rule: str = RECONNECT) -> None:
        """Wait until requests are answered in both directions, and the link is reported as up.

        The first requests may fail, since one end may notice the outage only now. Whatever the ends or a broker have
        queued arrives before those that succeed.
        """
        limit_s = 2 * self._suite.link_s  # to notice the outage, and to connect again
        deadline, wait_s = trio.current_time() + limit_s, self._suite.quick_s
        while len(answered := await self.ask_both_ways(wait_s)) < len(self._ways):
            askers = " and ".join(asker for asker in self._ways if asker not in answered)
            assert trio.current_time() < deadline, (
                f"requests from {askers} still fail {seconds(limit_s)} after the outage; {rule}"
            )
            wait_s = min(2 * wait_s, self._suite.link_s / 2)
            await trio.sleep(RETRY_S)
        with in_time(self._suite.link_s, "call inbound.up again when the link returns after an outage"):
            await self.until_up()

    async def _ask(self, asker: str, request: bytes, deadline_s: float) -> None:
        outcome = self._outcomes[request] = await _outcome(self._suite._ask(*self._ways[asker], request, deadline_s))
        assert isinstance(outcome, NotSentError | OutcomeUnknownError) or outcome == request, WRONG_ANSWER

    def _received(self) -> list[bytes]:
        return [request for _, request in (*self._near.requests, *self._far.requests)]


async def _outcome(request: Awaitable[bytes]) -> Outcome:
    """Return a request's response, or the error that states its outcome. Fail the test on any other exception."""
    try:
        return await request
    except (NotSentError, OutcomeUnknownError) as error:
        return error
    except AssertionError:
        raise
    except Exception as error:
        raise AssertionError(f"request raised {error!r}; raise NotSentError or OutcomeUnknownError instead") from error


@asynccontextmanager
async def _serving(transport: Transport, inbound: FakeInbound) -> AsyncIterator[None]:
    """Run ``transport.serve`` during the block. Check that it runs until cancelled, and then stops promptly."""
    scope, ended = trio.CancelScope(), trio.Event()

    async def serve() -> None:
        with scope:
            await transport.serve(inbound)
        assert scope.cancel_called, "serve returned without being cancelled; it must run until then, on every call"
        ended.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        try:
            yield
        finally:
            scope.cancel()
        with in_time(ENDS_S, "serve must end when it is cancelled"):
            await ended.wait()


@asynccontextmanager
async def _served(
    ends: Ends, link_s: float, far: FakeInbound | None = None, near: FakeInbound | None = None
) -> AsyncIterator[tuple[FakeInbound, FakeInbound]]:
    """Run ``serve`` on both ends of a transport, and wait until each reports the other as connected.

    Yield the two ends' fake request handlers, as (near, far).
    """
    near, far = near or FakeInbound(), far or FakeInbound()
    async with _serving(ends.near, near), _serving(ends.far, far):
        await _within(link_s, near, lambda: ends.far_name in near.peers)
        await _within(link_s, far, lambda: ends.near_name in far.peers)
        yield near, far


async def _within(limit_s: float, inbound: FakeInbound, condition: Callable[[], bool], problem: str = NOT_UP) -> None:
    """Wait for a condition, checked after each event of ``inbound``. Fail with ``problem`` after ``limit_s``."""
    with in_time(limit_s, problem):
        await inbound.until(lambda _: condition())


async def _never(_peer: str, _request: bytes) -> bytes:
    """Handle a request by waiting forever, to simulate a peer that never answers."""
    await trio.sleep_forever()


def _after(event: trio.Event, slow: bytes = b"slow") -> Answer:
    """Return a handler that echoes requests, but delays the request ``slow`` until ``event`` is set."""

    async def answer(_peer: str, request: bytes) -> bytes:
        if request == slow:
            await event.wait()
        return request

    return answer
