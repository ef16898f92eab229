"""What a link delivery makes of answers, of silence, and of too many requests at a time, on the fake transport."""

from __future__ import annotations

import random
import zlib
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest
import trio
import trio.testing

from sotbus.errors import BadRequest, Busy, Refused, SotbusError
from sotbus.package import __version__
from sotbus.plugin.guards import GuardedTransport
from sotbus.plugin.link_delivery import LinkDelivery, file_request
from sotbus.protocols import Filing, NotSentError, OutcomeUnknownError
from sotbus.testing import FakeInbound, FakeTransport
from sotbus.wire import link_frames
from sotbus.wire.frame_lines import MAX_REQUEST_BYTES
from sotbus.wire.link_frames import MAX_BYTES, VERSION, decode_request, encode_request, encode_response
from sotbus.wire.message import MAX_TEXT_BYTES

OK = encode_response({"ok": True})
FILING = Filing("a", "b", "proj", "text é", node="far")

Answer = Callable[[str, bytes], Awaitable[bytes]]


def always(answer: bytes) -> Answer:
    async def answered(_peer: str, _request: bytes) -> bytes:
        await trio.lowlevel.checkpoint()
        return answer

    return answered


class Link:
    """A delivery, the fake transport under it, and the far node."""

    def __init__(self, answer: Answer, limit: int) -> None:
        self.transport, self.far_end = FakeTransport.pair()
        self.delivery = LinkDelivery(self.transport, max_in_flight=limit)
        self.far = FakeInbound(answer)

    def count(self, name: str) -> object:
        return self.delivery.statistics()[name]


@asynccontextmanager
async def link(answer: Answer | bytes = OK, limit: int = 64) -> AsyncIterator[Link]:
    made = Link(always(answer) if isinstance(answer, bytes) else answer, limit)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(made.far_end.serve, made.far)
        await trio.testing.wait_all_tasks_blocked()
        yield made
        nursery.cancel_scope.cancel()


async def test_a_request_is_sent_in_an_envelope_with_version_and_op(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with link() as made:
        receipt = await made.delivery.deliver(FILING, 5.0)
        assert (receipt.outcome, receipt.where) == ("delivered", "far")
        (peer, request), *more = made.far.requests
        assert (peer, more) == ("near", [])
        assert request.startswith(b'{"v":1,"release":"%s","op":"comm.file","payload":{' % __version__.encode())
        assert b'"text":"text \xc3\xa9"' in request
        assert decode_request(request)[1] == file_request(FILING).payload()
        assert made.count("asked") == made.count("answered") == 1
        assert made.count("in_flight") == {}
        assert set(made.delivery.statistics()["round_trip_s"]) == {"far"}


def test_a_request_carries_the_fields_of_the_filing() -> None:
    plain = file_request(Filing("a", "b", "proj", "t")).payload()
    assert plain == {"from": "a", "to": "b", "text": "t", "broadcast": False}
    whole = Filing("a", "b", "proj", "t", True, "m1", "far")
    assert replace(file_request(whole), forwarded=True).payload() == {
        **plain,
        "broadcast": True,
        "forwarded": True,
        "sotbus": {"id": "m1"},
    }


async def test_past_the_limit_the_error_is_busy_at_once_and_nothing_is_sent(
    autojump_clock: trio.testing.MockClock,
) -> None:
    gate = trio.Event()

    async def wait(_peer: str, _request: bytes) -> bytes:
        await gate.wait()
        return OK

    async with link(wait, limit=3) as made, trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(made.delivery.deliver, FILING, 100.0)
        await made.far.until(lambda far: len(far.requests) == 3)
        began = trio.current_time()
        for _ in range(2):
            with pytest.raises(Busy, match="nothing was sent"):
                await made.delivery.deliver(FILING, 100.0)
        assert trio.current_time() == began
        assert made.count("in_flight") == {"far": 3}
        assert (len(made.far.requests), made.count("busy")) == (3, 2)
        gate.set()
        await trio.testing.wait_all_tasks_blocked()
        await made.delivery.deliver(FILING, 100.0)  # there is room again
        assert made.count("in_flight") == {}


@pytest.mark.parametrize("end", ["lost request", "lost answer", "no answer"])
async def test_a_timeout_leaves_the_outcome_unknown(autojump_clock: trio.testing.MockClock, end: str) -> None:
    async def never(_peer: str, _request: bytes) -> bytes:
        await trio.sleep_forever()
        raise AssertionError

    async with link(never if end == "no answer" else OK, limit=1) as made:
        made.transport.lose_requests = int(end == "lost request")
        made.transport.lose_answers = int(end == "lost answer")
        began = trio.current_time()
        with pytest.raises(OutcomeUnknownError):
            await made.delivery.deliver(FILING, 5.0)
        assert trio.current_time() - began == pytest.approx(5.0, abs=0.1)
        assert made.count("unknown") == 1
        assert made.count("in_flight") == {}
        assert len(made.far.requests) == (0 if end == "lost request" else 1), "nothing is tried twice"


async def test_the_deadline_is_enforced_if_the_transport_ignores_it(autojump_clock: trio.testing.MockClock) -> None:
    class Hung(FakeTransport):
        def reaches(self, node: str) -> bool:
            return True

        async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
            await trio.sleep_forever()
            raise AssertionError

    delivery = LinkDelivery(Hung("near"))
    with pytest.raises(OutcomeUnknownError, match="far did not answer within 5s"):
        await delivery.deliver(FILING, 5.0)
    assert delivery.statistics()["unknown"] == 1
    assert delivery.statistics()["in_flight"] == {}


@pytest.mark.parametrize("guarded", [False, True])
@pytest.mark.parametrize(
    "failure",
    [
        ValueError("boom"),
        trio.TooSlowError(),
        Refused("a refusal of its own", "busy"),
        ExceptionGroup("two", [NotSentError("no")]),
        "text",
    ],
    ids=lambda one: type(one).__name__,
)
async def test_an_unexpected_transport_failure_leaves_the_outcome_unknown(
    autojump_clock: trio.testing.MockClock, failure: Exception | str, guarded: bool
) -> None:
    class Failing(FakeTransport):
        def reaches(self, node: str) -> bool:
            return True

        async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
            await trio.lowlevel.checkpoint()
            if isinstance(failure, Exception):
                raise failure
            return failure  # type: ignore[return-value]

    transport: Any = GuardedTransport("plugin 'x'", Failing("near"), lambda _: None) if guarded else Failing("near")
    delivery = LinkDelivery(transport)
    with pytest.raises(SotbusError, match=r"x|request to far failed|far did not answer") as caught:
        await delivery.deliver(FILING, 5.0)
    assert caught.value.outcome_unknown
    assert "the outcome is unknown" in str(caught.value)
    assert (delivery.statistics()["unknown"], delivery.statistics()["in_flight"]) == (1, {})


async def test_an_unreachable_node_is_reported_as_not_sent(
    autojump_clock: trio.testing.MockClock,
) -> None:
    delivery = LinkDelivery(FakeTransport.pair()[0])  # the far end does not serve
    with pytest.raises(NotSentError):
        await delivery.deliver(FILING, 5.0)
    with pytest.raises(NotSentError):
        await delivery.deliver(Filing("a", "b", "p", "t", node="elsewhere"), 5.0)
    assert delivery.statistics()["not_sent"] == 2
    assert delivery.statistics()["in_flight"] == {}


async def test_a_cancelled_sender_leaves_no_request_in_flight(autojump_clock: trio.testing.MockClock) -> None:
    async def never(_peer: str, _request: bytes) -> bytes:
        await trio.sleep_forever()
        raise AssertionError

    async with link(never, limit=1) as made:
        for _ in range(3):
            with trio.move_on_after(1.0) as scope:
                await made.delivery.deliver(FILING, 5.0)
            assert scope.cancelled_caught
        assert made.count("in_flight") == {}
        assert made.count("busy") == 0


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b'{"v":1}',
        b'{"v":2,"payload":{"ok":true}}',
        b'{"v":1,"payload":{"ok":NaN}}',
        b'{"v":1,"payload":{"ok":true,"ok":true}}',
        b'{"v":1,"payload":{"ok":"\\ud800"}}',
        b'{"v":1,"payload":{"ok":true}}' + b" " * MAX_BYTES,
    ],
    ids=range(7),
)
async def test_an_invalid_answer_leaves_the_outcome_unknown_and_is_counted(
    autojump_clock: trio.testing.MockClock, answer: bytes
) -> None:
    async with link(answer) as made:
        with pytest.raises(OutcomeUnknownError):
            await made.delivery.deliver(FILING, 5.0)
        assert (made.count("malformed"), made.count("answered")) == (1, 0)


@pytest.mark.parametrize(
    ("payload", "words", "code", "unknown"),
    [
        ({"error": "gone", "code": "no_live_session"}, "gone", "no_live_session", False),
        ({"error": "half", "code": "file_failed", "outcome_unknown": True}, "half", "file_failed", True),
        ({"error": "unknown op: comm.file"}, "unknown op: comm.file", "file_failed", False),
        ({"error": "no", "code": "x" * 65}, "no", "file_failed", False),
        ({"error": "x" * 5000}, "x" * 4096 + "...", "file_failed", False),
        ({"ok": False}, 'far answered neither ok nor a refusal: {"ok": false}', "file_failed", True),
    ],
)
async def test_the_remote_nodes_error_is_passed_on(
    autojump_clock: trio.testing.MockClock, payload: dict[str, object], words: str, code: str, unknown: bool
) -> None:
    async with link(encode_response(payload)) as made:
        with pytest.raises(Refused) as caught:
            await made.delivery.deliver(FILING, 5.0)
        assert (str(caught.value), caught.value.code, caught.value.outcome_unknown) == (words, code, unknown)


async def test_an_invalid_request_is_not_sent(autojump_clock: trio.testing.MockClock) -> None:
    async with link() as made:
        for text in ("x" * (MAX_REQUEST_BYTES + 1), "\ud800"):
            with pytest.raises(BadRequest):
                await made.delivery.deliver(Filing("a", "b", "p", text, node="far"), 5.0)
        assert made.far.requests == []
        assert made.count("asked") == 0


def test_a_request_of_the_maximum_size_is_sent() -> None:
    room = MAX_BYTES - len(encode_request("op", {"x": ""}))
    request = encode_request("op", {"x": "y" * room})
    assert len(request) == MAX_BYTES
    assert decode_request(request)[0] == "op"


def test_a_larger_request_is_sent_if_compression_makes_it_fit() -> None:
    text = "".join(map(chr, random.Random(1).choices(range(32), k=MAX_TEXT_BYTES)))
    request = encode_request("op", {"x": text})
    assert len(request) <= MAX_BYTES
    assert decode_request(request)[:2] == ("op", {"x": text})
    with pytest.raises(BadRequest, match="too large for a link"):
        encode_request("op", {"x": random.Random(1).randbytes(MAX_BYTES - 100).hex()})


@pytest.mark.parametrize("packed", [7, "é", "AAAA", b64encode(zlib.compress(b" " * (MAX_REQUEST_BYTES + 1))).decode()])
def test_an_invalid_or_oversized_compressed_request_is_refused(packed: object) -> None:
    with pytest.raises(BadRequest, match="compress"):
        decode_request(encode_request("compressed", {"zlib": packed}))


def test_a_request_of_another_version_is_refused() -> None:
    with pytest.raises(BadRequest, match=f"version 9; this node uses version {VERSION}"):
        decode_request(b'{"v":9,"op":"comm.file","payload":{}}')
    with pytest.raises(BadRequest, match="no op"):
        decode_request(b'{"v":1,"op":7,"payload":{}}')
    with pytest.raises(BadRequest):
        link_frames.encode_response({"x": float("nan")})
