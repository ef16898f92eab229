"""``serve`` on real mailboxes, with a stand-in for the node that takes the replies."""

import asyncio
import json
import random
import signal
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import trio
from support.bus.bus import here, polled
from support.world import WAIT_S

import sotbus
from sotbus import aio, sync
from sotbus.bus import service, service_reply
from sotbus.bus.blocking import MailboxReader
from sotbus.client.connection import NoResponse
from sotbus.client.kept import KeptConnections
from sotbus.comm.mailbox import blocks
from sotbus.errors import NeedsNode, NotJoined, Refused, SotbusError
from sotbus.wire.message import stamp

__all__ = ["here"]

ASKER = {"kind": "instance", "id": "asker", "node": "ann.vm"}
NODE = {"kind": "service", "id": "sotbus", "node": "ann.vm"}
PAST = "2020-01-01T00:00:00Z"


class Node:
    """Files requests for @stage, whose IDs are their texts, and files each reply once for its key."""

    def __init__(self, world):
        self.world = world
        self.filed = {}
        self.fault = lambda _: None

    def put(self, *texts, to="stage", **fields):
        with self.world.inbox("stage").open("a") as inbox:
            for text in texts:
                more = {"id": text, "origin": ASKER} | fields
                print(json.dumps({"from": "asker", "to": to, "msg": text, "ts": stamp(), "sotbus": more}), file=inbox)

    async def call(self, request):
        await trio.lowlevel.checkpoint()
        error = self.fault(request)
        if error is None or error.outcome_unknown:
            self.filed[request.key] = request
        if error is not None:
            raise error

    @property
    def replies(self):
        return [(reply.re, reply.text) for reply in self.filed.values()]

    def cursor(self):
        path = Path(self.world.folder.cursor("stage"))
        return int(path.read_text().split()[0]) if path.exists() else 0


@pytest.fixture
def node(here, monkeypatch):
    sync.open_bus("stage").close()
    node = Node(here)
    monkeypatch.setattr(KeptConnections, "call", node.call)
    monkeypatch.setattr(service_reply, "FIRST_PAUSE_S", 0.001)
    monkeypatch.setattr(service_reply, "LONGEST_PAUSE_S", 0.001)
    return node


async def until(condition):
    with trio.fail_after(WAIT_S):
        while not condition():
            await trio.sleep(0.001)


async def serve_until(condition, handler, workers=1):
    async with sotbus.open_bus("stage") as bus, trio.open_nursery() as tasks:
        tasks.start_soon(bus.serve, handler, workers)
        await until(condition)
        tasks.cancel_scope.cancel()


async def shout(request):
    return request.text.upper()


def unread():
    with sync.open_bus("stage") as bus:
        return [message.text for message in bus.messages(0)]


@pytest.mark.never_rerun
@pytest.mark.parametrize("seed", range(20))
async def test_no_request_is_lost_to_slow_failing_or_cancelled_handlers(node, monkeypatch, seed):
    chance = random.Random(seed)
    workers = chance.choice([1, 2, 5])
    monkeypatch.setattr(service, "READ_AHEAD", 2)
    monkeypatch.setattr(blocks, "BLOCK_BYTES", chance.choice([100, 700, 1 << 20]))
    kinds = chance.choices(["quick", "slow", "failing", "silent", "reply", "expired"], [4, 2, 2, 1, 1, 1], k=40)
    texts = [f"{kind}-{number}" for number, kind in enumerate(kinds)]
    requests = [text for text in texts if not text.startswith(("reply", "expired"))]
    stops = set(chance.sample(requests, 4))
    faults = [NeedsNode("down"), NoResponse("lost", "internal", outcome_unknown=True), Refused("", "rate_limited")]
    planned = {text: chance.choices(faults, k=chance.choice([0, 0, 1, 2])) for text in requests}
    node.fault = lambda reply: planned[reply.re].pop() if planned[reply.re] else None
    ended = Counter()
    running = set()
    broken = []  # serve would catch an assertion in the handler

    def is_finished(text):
        return ended[text] if text.startswith("silent") else text in dict(node.replies)

    def check_read_are_finished():
        broken.extend(
            f"{text} is lost" for text in texts[: node.cursor()] if text in requests and not is_finished(text)
        )

    async def handle(request):
        text = request.text
        check_read_are_finished()
        if text in begun or len(running) >= workers:
            broken.append(f"{text} began beside {running}, after {begun}")
        begun.append(text)
        if not all(map(is_finished, requests[: requests.index(text) + 1][: -2 * workers])):
            broken.append(f"{text} is beyond the read-ahead")
        running.add(text)
        try:
            if text in stops:
                stops.remove(text)
                run.cancel_scope.cancel()
            await trio.sleep(0.01 if text.startswith("slow") else 0)
        finally:
            running.remove(text)
        ended[text] += 1
        if text.startswith("failing"):
            raise ValueError(text)
        return None if text.startswith("silent") else text

    async def send_all():
        for text, kind in zip(texts, kinds, strict=True):
            node.put(text, **{"reply": {"re": "earlier"}, "expired": {"exp": PAST}}.get(kind, {}))
            await trio.sleep(chance.choice([0, 0, 0.002]))

    async with sotbus.open_bus("stage") as bus, trio.open_nursery() as tasks:
        tasks.start_soon(send_all)
        while node.cursor() < len(texts):
            begun = []
            read = texts[: node.cursor()]
            async with trio.open_nursery() as run:
                run.start_soon(bus.serve, handle, workers)
                await until(lambda: node.cursor() == len(texts))
                run.cancel_scope.cancel()
            check_read_are_finished()
            assert not set(begun) & set(read)
    assert broken == []
    assert not stops
    assert set(ended) == set(requests)
    assert Counter(re for re, _ in node.replies) <= ended
    for reply in node.filed.values():
        assert not reply.re.startswith("silent")
        assert reply.error == reply.re.startswith("failing")
        assert reply.text == (f"error: ValueError: {reply.re}" if reply.error else reply.re)


async def test_only_requests_are_handled_and_the_rest_is_logged(node, caplog):
    handled = []
    node.put("late", re="question")
    node.put("to all", to="")
    node.put("job ended", origin=NODE, notice={"kind": "job"})
    node.put("old", exp=PAST)
    node.put("no ID", id=None)
    node.put("request")

    async def handle(request):
        handled.append(request.text)
        return "done"

    await serve_until(lambda: node.cursor() == 6, handle)
    assert handled == ["no ID", "request"]
    assert node.replies == [("request", "done")]
    assert caplog.messages == [
        'skipped a reply, message late from asker: "late"',
        'skipped a broadcast, message to all from asker: "to all"',
        'skipped a notice, message job ended from asker: "job ended"',
        'skipped an expired request, message old from asker: "old"',
    ]


async def test_a_request_that_expires_while_it_waits_for_a_worker_is_skipped(node, monkeypatch):
    now = time.time
    node.put("first", "second", exp=stamp(now() + 300))

    async def take_long(request):
        monkeypatch.setattr(time, "time", lambda: now() + 301)
        return "done"

    await serve_until(lambda: node.cursor() == 2, take_long)
    assert node.replies == [("first", "done")]


async def test_a_stuck_request_bounds_the_read_ahead_and_is_logged(node, caplog):
    node.put("stuck", *map(str, range(100)))

    async def handle(request):
        if request.text == "stuck":
            await trio.sleep_forever()
        return "done"

    limit = 2 * service.READ_AHEAD
    await serve_until(lambda: caplog.messages and len(node.filed) == limit - 1, handle, workers=2)
    assert caplog.messages == [
        f"message stuck from asker holds up the service: the read-ahead of {limit} requests is full"
    ]
    assert node.cursor() == 0


class Unprintable(Exception):
    def __str__(self):
        raise AttributeError


@pytest.mark.parametrize(
    ("outcome", "text"),
    [
        (ValueError("too far\nTraceback (most recent call last):"), "error: ValueError: too far"),
        (ExceptionGroup("tasks", [KeyError()]), "error: KeyError"),
        (Unprintable(), "error: Unprintable"),
        (OSError("x" * 1000), "error: OSError: " + "x" * 484),
        (3, "error: TypeError: the handler returned int; expected str or None"),
        ("", "error: the request was handled, but its reply cannot be sent: the text is empty"),
    ],
    ids=["lines", "group", "unprintable", "huge", "int", "empty"],
)
async def test_the_asker_is_told_of_a_failure(node, caplog, outcome, text):
    node.put("bad")

    async def handle(_):
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    await serve_until(node.cursor, handle)
    [reply] = node.filed.values()
    assert (reply.text, reply.error) == (text, True)
    assert [record.levelname for record in caplog.records] == ["ERROR"]


def test_an_error_about_an_undecodable_file_name_can_be_sent():
    assert service_reply.format_failure(OSError("\udcff")) == "error: OSError: \ufffd"


@pytest.mark.parametrize("code", ["gone", "mailbox_full", "op_denied", "unavailable"])
async def test_an_asker_that_cannot_be_answered_does_not_stop_the_service(node, monkeypatch, caplog, code):
    monkeypatch.setattr(service_reply, "PATIENCE_S", 0.02)
    node.fault = lambda reply: Refused("no", code) if reply.re == "a" else None
    node.put("a", "b")
    await serve_until(lambda: node.cursor() == 2, shout)
    assert node.replies == [("b", "B")]
    assert "cannot reply to message a from asker: no" in caplog.messages


async def test_a_reply_that_is_being_retried_keeps_its_request_unread_but_frees_the_worker(node):
    node.fault = lambda reply: Refused("no", "unavailable") if reply.re == "a" else None
    node.put("a", "b")
    await serve_until(lambda: node.filed, shout)
    assert unread() == ["a", "b"]


async def test_the_backlog_of_an_unreachable_asker_is_waited_for_only_once(node, monkeypatch):
    monkeypatch.setattr(service_reply, "PATIENCE_S", 0.02)
    monkeypatch.setattr(service, "READ_AHEAD", 1)
    attempts = Counter()
    node.fault = lambda reply: attempts.update([reply.re]) or Refused("no", "unavailable")
    node.put("a", "b", "c")
    await serve_until(lambda: node.cursor() == 3, shout)
    assert attempts["a"] > attempts["b"] == attempts["c"] == 1


async def test_the_service_waits_for_a_full_disk(node, monkeypatch, caplog):
    def fail(*_):
        raise SotbusError("no space")

    monkeypatch.setattr(service, "DISK_RETRY_S", 0.001)
    node.put("a", "b")
    async with trio.open_nursery() as tasks:
        with monkeypatch.context() as disk:
            disk.setattr(MailboxReader, "advance", fail)
            tasks.start_soon(serve_until, lambda: node.cursor() == 2, shout)
            await until(lambda: "no space" in caplog.text)
    assert node.replies == [("a", "A"), ("b", "B")]


async def test_a_legacy_cursor_does_not_repeat_a_running_request(node):
    Path(node.world.folder.cursor("stage")).write_text(PAST)
    node.put("a")
    begun = []

    async def handle(request):
        begun.append(request.text)
        if begun == ["a"]:
            node.put("b")
        await trio.sleep_forever()

    await serve_until(lambda: len(begun) >= 2, handle, workers=3)
    assert begun == ["a", "b"]


async def test_a_lost_handle_ends_the_service_with_a_plain_error(node, monkeypatch):
    def fail(_):
        raise NotJoined("taken")

    monkeypatch.setattr(MailboxReader, "read_ahead", fail)
    async with sotbus.open_bus("stage") as bus:
        with pytest.raises(NotJoined):
            await bus.serve(shout)


async def test_a_bus_serves_once_at_a_time_and_until_it_is_closed(node):
    node.put("a")
    async with trio.open_nursery() as tasks, sotbus.open_bus("stage") as bus:
        tasks.start_soon(bus.serve, shout)
        await until(node.cursor)
        with pytest.raises(RuntimeError, match="workers=N"):
            await bus.serve(shout)


async def test_an_error_during_cancellation_leaves_the_request(node):
    node.put("a")

    async def handle(_):
        scope.cancel()
        raise OSError("the instrument was closed")

    async with sotbus.open_bus("stage") as bus:
        with trio.CancelScope() as scope:
            await bus.serve(handle)
        assert await polled(bus) == ["a"]
    assert node.replies == []


@pytest.mark.parametrize(
    ("handler", "workers", "error"), [("shout", 1, TypeError), (shout, 1, TypeError), (str, 0, ValueError)]
)
def test_wrong_arguments_spend_no_request(node, handler, workers, error):
    node.put("a")
    with sync.open_bus("stage") as bus, pytest.raises(error):
        bus.serve(handler, workers)
    assert unread() == ["a"]


def test_ctrl_c_interrupts_a_single_blocking_handler(node):
    node.put("a", "b", "c")

    def handle(request):
        assert threading.current_thread() is threading.main_thread()
        if request.text == "b":
            signal.raise_signal(signal.SIGINT)
        return "done"

    with sync.open_bus("stage") as bus:
        with pytest.raises(KeyboardInterrupt):
            bus.serve(handle)
        assert [message.text for message in bus.messages(0)] == ["b", "c"]
    assert node.replies == [("a", "done")]


def test_closing_the_bus_ends_a_blocking_service_whose_workers_are_busy(node):
    node.put("a", "b", "c")
    together = threading.Barrier(4, timeout=WAIT_S)

    def handle(_):
        together.wait()
        together.wait()

    with ThreadPoolExecutor() as threads:
        with sync.open_bus("stage") as bus:
            serving = threads.submit(bus.serve, handle, workers=3)
            together.wait()
        assert serving.result(WAIT_S) is None
        together.wait()
    assert unread() == ["a", "b", "c"]


def test_a_worker_thread_can_exit_the_program(node, caplog):
    node.put("a")
    with sync.open_bus("stage") as bus, pytest.raises(SystemExit):
        bus.serve(lambda _: sys.exit(1), workers=2)
    assert "exiting during message a" in caplog.text
    assert unread() == ["a"]


def test_the_end_of_asyncio_run_leaves_the_running_requests(node):
    node.put("a", "b")
    together = asyncio.Barrier(3)

    async def handle(request):
        await together.wait()
        try:
            await asyncio.Event().wait()
        finally:
            if request.text == "a":
                raise OSError("the instrument was closed")

    async def run_service():
        async with aio.open_bus("stage") as bus:
            await bus.serve(handle, workers=2)

    async def main():
        serving = asyncio.create_task(run_service())
        await together.wait()
        return serving

    assert asyncio.run(main()).cancelled()
    assert node.replies == []
    assert unread() == ["a", "b"]


def test_an_asyncio_handler_may_be_cancelled_alone_or_stop_the_service(node):
    node.put("cancelled", "stop", "next")

    async def main():
        async def handle(request):
            if request.text == "cancelled":
                raise asyncio.CancelledError
            serving.cancel()
            return "bye"

        async with aio.open_bus("stage") as bus:
            serving = asyncio.create_task(bus.serve(handle))
            await asyncio.wait([serving])
            return [message.text async for message in bus.messages(0)]

    assert asyncio.run(main()) == ["next"]
    assert node.replies == [("cancelled", "error: RuntimeError: the handler was cancelled"), ("stop", "bye")]
