"""StreamTransport over streams in memory, with a mock clock."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
import trio.testing
from support.mock_time import InMockTime

from sotbus.api import BoxFacts, DialError, NotSentError, OutcomeUnknownError, Peer, StreamSettings, StreamTransport
from sotbus.plugin.stream_connection import Greeting, StreamConnection
from sotbus.testing import Ends, FakeInbound, TransportContract
from sotbus.wire import stream_frames
from sotbus.wire.stream_frames import PREAMBLE, StreamDecoder, StreamFrameKind

NEAR = BoxFacts("near", "ann", None, "", peers=(Peer("ann", "far", address="memory:far"),))
FAR = BoxFacts("far", "ann", None, "", peers=(Peer("ann", "near", via="memory"),))


class Memory(StreamTransport):
    """``failures`` are raised by the next dials. ``streams`` has the (dialling, accepting) ends of each connection.

    ``login`` is the name that this end proves when it dials.
    """

    def __init__(self, box, other=None, login=None):
        super().__init__(box)
        self.login = login
        self.other, self.nursery, self.noise = other, None, b""
        self.dials, self.failures, self.streams = [], [], []

    async def connect(self, peer):
        self.dials.append(trio.current_time())
        if self.failures:
            raise self.failures.pop(0)
        if self.other.nursery is None:
            raise ConnectionRefusedError("nobody listens")
        self.streams.append(pair := trio.testing.memory_stream_pair())
        await pair[1].send_all(self.noise)
        self.other.nursery.start_soon(self.other.accept, pair[1], self.login)
        return pair[0]

    async def listen(self):
        try:
            async with trio.open_nursery() as self.nursery:
                await trio.sleep_forever()
        finally:
            self.nursery = None

    def cut(self):
        """Lose all further data of the current connection, in both directions, without telling either end."""
        for end in self.streams[-1]:
            end.send_stream.send_all_hook = end.send_stream.close_hook = None

    def state(self):
        [peer] = self.statistics()["peers"]
        return peer


class TestContract(InMockTime, TransportContract):
    @pytest.fixture
    def ends(self):
        """The outage is silent: only the missing heartbeats show it."""

        @asynccontextmanager
        async def outage():
            near.cut()
            near.failures = [OSError("no route to host")] * 1000
            yield
            near.failures = []

        timing = StreamSettings(heartbeat_s=1, dead_after_s=5, reconnect_min_s=0.01, reconnect_max_s=2)
        near = Memory(replace(NEAR, settings=timing), far := Memory(FAR), login=NEAR.name)
        return Ends(near, far, NEAR.name, FAR.name, near.box, outage, impostor=Memory(near.box, far, login="bob.three"))


async def test_the_contract_fails_a_transport_that_believes_the_greeting(autojump_clock):
    far = Memory(FAR)
    near, impostor = (Memory(replace(NEAR, settings=StreamSettings(reconnect_min_s=0.01)), far) for _ in range(2))
    with pytest.RaisesGroup(pytest.RaisesExc(AssertionError, match="was taken for the peer"), flatten_subgroups=True):
        await TestContract().test_a_false_name_is_refused(Ends(near, far, NEAR.name, FAR.name, impostor=impostor))


@asynccontextmanager
async def serving(near=NEAR, far=FAR, answer=None):
    ends = Memory(near, far := Memory(far)), far
    async with trio.open_nursery() as nursery:
        for end in reversed(ends):
            end.inbound = FakeInbound(answer) if answer else FakeInbound()
            nursery.start_soon(end.serve, end.inbound)
            if end is far:
                await trio.testing.wait_all_tasks_blocked()
        yield ends
        nursery.cancel_scope.cancel()


async def test_a_failed_server_is_the_fault_and_the_reason_of_a_link_that_is_down(autojump_clock):
    async with serving() as (near, _):
        assert {"server", "fault"}.isdisjoint(near.statistics())
        near.failures = [OSError("no route")]
        near.report_server("broker:1", TimeoutError())
        await trio.sleep(1)
        assert near.statistics()["fault"] == near.state()["why"] == "cannot use broker:1: TimeoutError"
        assert "server" not in near.statistics()
        with pytest.raises(NotSentError, match="broker:1"):
            await near.request(FAR.name, b"hello", 1)

        near.report_server("broker:1")
        assert (near.statistics()["server"], near.state()["why"]) == ("broker:1", "no route")
        assert "fault" not in near.statistics()


async def test_a_failed_server_leaves_a_working_link_up(autojump_clock):
    async with serving() as (near, _):
        await trio.sleep(1)
        near.report_server("broker:1", "too many clients")
        assert (near.state()["state"], near.state()["why"]) == ("up", "")
        assert await near.request(FAR.name, b"hello", 1) == b"hello"


async def test_output_before_the_greeting_is_skipped(autojump_clock):
    async with serving() as (near, _):
        near.noise = b"Welcome!\n\x01\xff" * 5000 + b"no line break"
        await trio.sleep(1)
        assert await near.request(FAR.name, b"hello", 1) == b"hello"


async def test_output_in_the_middle_ends_the_connection_and_it_is_dialled_again(autojump_clock):
    async with serving() as (near, far):
        await trio.sleep(1)
        await near.streams[0][1].send_all(b"You have mail.\n")
        await trio.sleep(1)
        assert "unexpected data: b'You have mail." in near.state()["why"]
        assert "closed by the other end: the stream is corrupt" in far.state()["why"]
        await trio.sleep(2)
        assert await near.request(FAR.name, b"hello", 1) == b"hello"


@pytest.mark.parametrize("damage", ["payload", "length", "no preamble"])
def test_a_corrupt_stream_is_rejected(damage):
    frame, decoder = stream_frames.encode(StreamFrameKind.REQUEST, 1, b"send 100"), StreamDecoder()
    damaged = {
        "payload": PREAMBLE + frame.replace(b"100", b"900"),
        "length": PREAMBLE + frame[:9] + b"\xff" + frame[10:],
        "no preamble": b"x" * (stream_frames.MAX_SKIPPED_BYTES + 1),
    }
    decoder.feed(damaged[damage])
    with pytest.raises(ValueError):
        decoder.next()


def test_frames_may_arrive_byte_by_byte():
    decoder, found = StreamDecoder(), []
    for byte in b"motd" + PREAMBLE + stream_frames.encode(StreamFrameKind.RESPONSE, 7, PREAMBLE) * 2:
        decoder.feed(bytes([byte]))
        found += filter(None, [decoder.next()])
    assert found == [(StreamFrameKind.RESPONSE, 7, PREAMBLE)] * 2


async def test_an_idle_link_stays_up_even_if_one_end_wants_faster_heartbeats(autojump_clock):
    async with serving(far=replace(FAR, settings=StreamSettings(heartbeat_s=0.5, dead_after_s=1))) as (near, far):
        await trio.sleep(120)
        assert (near.inbound.changes, far.inbound.changes) == ([("up", FAR.name)], [("up", NEAR.name)])


async def test_a_silent_link_is_dropped_at_both_ends(autojump_clock):
    async with serving() as (near, far):
        await trio.sleep(1)
        near.cut()
        near.failures = [OSError("no route")] * 9
        with pytest.raises(OutcomeUnknownError, match="no heartbeat for 15s"):
            await far.request(NEAR.name, b"lost", 60)
        await trio.sleep(3)
        with pytest.raises(NotSentError, match="no route"):
            await near.request(FAR.name, b"unsent", 60)
        assert near.inbound.peers == far.inbound.peers == set()


async def test_a_peer_that_dials_again_replaces_its_stale_connection(autojump_clock):
    async with serving() as (near, far):
        await trio.sleep(1)
        near.cut()
        near.streams[0][0].receive_stream.put_eof()  # only the dialling end learns of the loss
        await trio.sleep(3)
        assert [change for change, _ in far.inbound.changes] == ["up", "down", "up"]
        assert await far.request(NEAR.name, b"hello", 1) == b"hello"


async def test_a_request_behind_a_blocked_write_is_withdrawn(autojump_clock):
    async with serving() as (near, far):
        await trio.sleep(1)
        sending, unblocked = near.streams[0][0].send_stream, trio.Event()
        pump = sending.send_all_hook

        async def block():
            await unblocked.wait()
            await pump()

        sending.send_all_hook = block
        with pytest.raises(OutcomeUnknownError):
            await near.request(FAR.name, b"first", 1)
        with pytest.raises(NotSentError):
            await near.request(FAR.name, b"second", 1)
        unblocked.set()
        await near.request(FAR.name, b"third", 1)
        assert [request for _, request in far.inbound.requests] == [b"first", b"third"]


async def test_the_delay_doubles_to_its_maximum_and_a_lasting_connection_resets_it(autojump_clock):
    async with serving() as (near, _):
        near.failures = [OSError("no route")] * 7
        await trio.sleep(300)
        assert near.dials == [0, 2, 6, 14, 30, 62, 122, 182]
        await near.streams[0][1].aclose()
        await trio.sleep(5)
        assert near.dials[8:] == [302]


async def test_a_dial_error_sets_the_delay_and_the_hint(autojump_clock):
    async with serving() as (near, _):
        near.failures = [DialError("login refused", hint="run kinit", retry_s=1800)]
        await trio.sleep(600)
        near.prepare(NEAR)()
        assert near.state()["why"] == "login refused"
        assert near.state()["hint"] == "run kinit. Then run 'sotbus node restart' on near, or wait 20m 0s"
        with pytest.raises(NotSentError, match="login refused") as caught:
            await near.request(FAR.name, b"hello", 1)
        assert caught.value.hint == "run kinit"
        await trio.sleep(1201)
        assert (near.dials, near.state()["state"], near.state()["hint"]) == ([0, 1800], "up", "")


@pytest.mark.parametrize(
    ("far", "why"),
    [(replace(FAR, peers=()), "it has no such link with ann.near"), (replace(FAR, host="new"), "it is ann.new, not")],
)
async def test_the_wrong_node_or_an_unknown_one_is_refused(autojump_clock, far, why):
    async with serving(far=far) as (near, far):
        await trio.sleep(1)
        assert why in near.state()["why"]
        assert near.inbound.changes == far.inbound.changes == []


@pytest.mark.parametrize("login", ["bob.three", "ann.unlisted", ""])
async def test_a_false_name_does_not_displace_the_true_peer(autojump_clock, login):
    async with serving(far=replace(FAR, peers=(*FAR.peers, Peer("bob", "three", via="memory")))) as (near, far):
        impostor = Memory(NEAR, far, login)
        far.nursery.start_soon(impostor.serve, FakeInbound())
        await trio.sleep(1)
        assert f"the login is that of {login}, not of ann.near" in impostor.state()["why"]
        assert far.inbound.changes == [("up", NEAR.name)]
        await far.request(NEAR.name, b"secret", 1)
        assert near.inbound.requests == [(FAR.name, b"secret")]


async def test_a_dialled_node_that_gives_another_name_is_refused(autojump_clock):
    async def answer_as_another(stream, _):
        await StreamConnection(stream).greet(Greeting("ann.two", NEAR.name, 1))

    async with serving() as (near, far):
        far.accept = answer_as_another
        await trio.sleep(1)
        assert "answers as ann.two, not ann.far" in near.state()["why"]
        assert near.inbound.changes == []


async def test_a_new_key_cuts_the_connection_that_the_old_one_opened(autojump_clock):
    async with serving() as (_, far):
        await trio.sleep(1)
        far.prepare(replace(FAR, peers=(replace(FAR.peers[0], public_key="new"),)))()
        assert far.inbound.peers == set()


async def test_a_stream_without_a_greeting_times_out(autojump_clock):
    async with serving() as (near, far):
        far.accept = lambda *_: trio.sleep_forever()
        await trio.sleep(91)
        assert near.state()["why"] == "no greeting from memory:far within 90s"


async def test_a_reload_adds_and_removes_links(autojump_clock):
    async with serving(near=replace(NEAR, peers=())) as (near, far):
        await trio.sleep(1)
        near.prepare(NEAR)()
        await trio.sleep(1)
        assert far.inbound.peers == {NEAR.name}
        near.prepare(replace(NEAR, peers=()))()
        await trio.sleep(100)
        assert (len(near.dials), near.inbound.peers, far.inbound.peers) == (1, set(), set())
        assert not near.reaches(FAR.name)


async def test_a_stopping_node_still_writes_the_responses_that_are_ready(autojump_clock):
    far = Memory(FAR)
    near, stop = Memory(NEAR, far), trio.CancelScope()

    async def answer(_peer, request):
        stop.cancel()
        return request

    async def serve_far():
        with stop:
            await far.serve(FakeInbound(answer))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve_far)
        nursery.start_soon(near.serve, FakeInbound())
        await trio.sleep(3)
        assert await near.request(FAR.name, b"last", 1) == b"last"
        await trio.sleep(0.5)
        assert near.state()["why"] == "closed by the other end: the node stopped"
        nursery.cancel_scope.cancel()
