"""``serve`` on real mailboxes, with a stand-in for the node that takes the replies."""

import asyncio
import gc
import json
import random
import shutil
import signal
import sys
import threading
import time
import tracemalloc
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import pytest
import trio
from support.bus.bus import polled
from support.world import WAIT_S, amend
from support.world import until as wait_until

import sotbus
from sotbus import aio, sync
from sotbus.bus import interrupts, server, service, service_reply, service_sender
from sotbus.bus.blocking import MailboxReader
from sotbus.bus.portal import HandlerCall, ServiceHandoff
from sotbus.bus.service_reader import ServiceReader
from sotbus.bus.values import make_message
from sotbus.client.connection import NoResponse
from sotbus.client.kept import KeptConnections
from sotbus.errors import NeedsNode, NotJoined, PublicError, Refused, SotbusError
from sotbus.folder.mailbox import blocks, prune, served
from sotbus.folder.mailbox.reader import read_marks
from sotbus.folder.mailbox.results import ResultFolder
from sotbus.folder.mailbox.withdrawals import Withdrawals
from sotbus.state.filing.unread_limit import UnreadLimit
from sotbus.wire.deadline import Moment
from sotbus.wire.message import stamp
from sotbus.wire.results import Addressed, SendResult
from sotbus.wire.stored_message import StoredMessage

ASKER = {"kind": "instance", "id": "asker", "node": "ann.vm"}
NODE = {"kind": "service", "id": "sotbus", "node": "ann.vm"}
PAST = "2020-01-01T00:00:00Z"

INTERRUPTED = "error: stage stopped during this request. It may have partly run, and will not run again."


class Node:
    """Files requests for @stage, whose IDs are their texts, and files each reply once for its key."""

    def __init__(self, world):
        self.world = world
        self.record = Path(world.folder.served_record("stage"))
        self.results = ResultFolder(world.folder, "stage")
        self.filed = {}
        self.reports = {}
        self.fault = lambda _: None
        self.catch_up = lambda: None

    def put(self, *texts, to="stage", **fields):
        with self.world.inbox("stage").open("a") as inbox:
            for text in texts:
                more = {"id": text, "origin": ASKER} | fields
                print(json.dumps({"from": "asker", "to": to, "msg": text, "ts": stamp(), "sotbus": more}), file=inbox)

    async def call(self, request):
        await trio.lowlevel.checkpoint()
        if request.op == "sotbus.end_waits":
            return self.catch_up()
        if request.to == "human":
            self.reports[request.key] = request.text
            return None
        error = self.fault(request)
        if error is None or error.outcome_unknown:
            self.filed[request.re, request.key] = request
        if error is not None:
            raise error
        return SendResult(outcome="delivered", id="reply", to=Addressed(kind="instance", address="asker", live=True))

    @property
    def replies(self):
        return [(reply.re, reply.text) for reply in self.filed.values()]

    def cursor(self):
        path = Path(self.world.folder.cursor("stage"))
        return int(path.read_text().split()[0]) if path.exists() else 0

    def read_lines(self):
        """Return the numbers of the lines that count as read, from 1."""
        marks = read_marks(self.world.folder, "stage")
        marked = {number for span in marks for number in range(span.before + 1, span.last + 1)}
        return marked | set(range(1, self.cursor() + 1))


@pytest.fixture
def node(here, monkeypatch):
    sync.open_bus("stage").close()
    node = Node(here)
    monkeypatch.setattr(KeptConnections, "call", node.call)
    monkeypatch.setattr(interrupts, "STOP_S", 0)
    monkeypatch.setattr(service, "CURSOR_S", 0.02)
    monkeypatch.setattr(service_sender, "FIRST_PAUSE_S", 0.001)
    monkeypatch.setattr(service_sender, "LONGEST_PAUSE_S", 0.001)
    return node


async def until(condition):
    with trio.fail_after(WAIT_S):
        while not condition():
            await trio.sleep(0.001)


async def serve_until(condition, handler, workers=1, *, repeat=False):
    async with sotbus.open_bus("stage") as bus, trio.open_nursery() as tasks:
        tasks.start_soon(partial(bus.serve, handler, workers, repeat=repeat))
        await until(condition)
        tasks.cancel_scope.cancel()


async def shout(request):
    return request.text.upper()


def unread():
    with sync.open_bus("stage") as bus:
        return [message.text for message in bus.messages(0) if message.unread]


class Process:
    """One run of the service at a time. After :meth:`die`, nothing of that run reaches the disk or the node."""

    def __init__(self, monkeypatch):
        self.is_dead = False
        self._scope = trio.CancelScope()
        monkeypatch.setattr(served.RecordWriter, "write", self._while_alive(served.RecordWriter.write))
        monkeypatch.setattr(MailboxReader, "advance", self._while_alive(MailboxReader.advance))
        for name in ("write", "sync", "remove"):
            monkeypatch.setattr(ResultFolder, name, self._while_alive(getattr(ResultFolder, name)))

    def _while_alive(self, method):
        return lambda *arguments: None if self.is_dead else method(*arguments)

    async def serve(self, bus, handler, workers, is_over, *, repeat=False):
        self.is_dead = False
        async with trio.open_nursery() as tasks:
            self._scope = tasks.cancel_scope
            tasks.start_soon(partial(bus.serve, handler, workers, repeat=repeat))
            await until(is_over)
            self.stop()

    def stop(self):
        self._scope.cancel()

    def die(self):
        self.is_dead = True
        self.stop()


@pytest.mark.never_rerun
@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.medium) for seed in range(4, 20))])
async def test_with_repeat_no_request_is_lost_or_blamed_wrongly_and_none_that_is_done_runs_again(
    node, monkeypatch, seed
):
    chance = random.Random(seed)
    workers = chance.choice([1, 2, 5])
    monkeypatch.setattr(blocks, "BLOCK_BYTES", chance.choice([100, 700, 1 << 20]))
    kinds = chance.choices(["quick", "slow", "failing", "silent", "reply", "expired"], [4, 2, 2, 1, 1, 1], k=28)
    kinds += ["fatal", "fatal"]
    chance.shuffle(kinds)
    texts = [f"{kind}-{number}" for number, kind in enumerate(kinds)]
    requests = [text for text in texts if not text.startswith(("reply", "expired"))]
    harmless = [text for text in requests if not text.startswith("fatal")]
    stops = set(chance.sample(requests, 4))
    # Two kills cannot use up the deaths of a harmless request.
    kills = {chance.choice(harmless): "handler", chance.choice(harmless): "reply"}
    faults = [NeedsNode("down"), NoResponse("lost", "internal", outcome_unknown=True), Refused("", "rate_limited")]
    planned = {text: chance.choices(faults, k=chance.choice([0, 0, 1, 2])) for text in requests}
    process = Process(monkeypatch)
    ended = Counter()
    crashes = Counter()
    running = set()
    suspects = set()
    broken = []  # serve would catch an assertion in the handler

    def die():
        suspects.update(running)
        process.die()

    def fault(reply):
        if process.is_dead:
            return NeedsNode("dead")
        if kills.get(reply.re) == "reply":
            del kills[reply.re]
            die()
        return planned[reply.re].pop() if planned[reply.re] else None

    def is_finished(text):
        if text.startswith("silent"):
            return ended[text]
        return text in find_stored() or text in dict(node.replies)

    def find_stored():
        results = map(node.results.read, node.results.list_times())
        return {result.re for result in results if result is not None}

    def find_done():
        done = {texts[number - 1] for number in node.read_lines()} & set(requests)
        broken.extend(f"{text} is lost" for text in done if not is_finished(text))
        return done

    async def handle(request):
        text = request.text
        if (
            text in find_done() | find_stored() | done_before | set(dict(node.replies))
            or text in begun
            or len(running) >= workers
        ):
            broken.append(f"{text} began beside {running}, after {begun}")
        begun.append(text)
        running.add(text)
        if len(running) > 1 and running & suspects:
            broken.append(f"{running & suspects} did not run alone")
        try:
            if text in stops:
                stops.remove(text)
                process.stop()
            await trio.sleep(0.005 if text.startswith(("slow", "fatal")) else 0)
            if text.startswith("fatal") or kills.get(text) == "handler":
                kills.pop(text, None)
                crashes[text] += 1
                die()
                await trio.sleep_forever()
        finally:
            running.remove(text)
        ended[text] += 1
        suspects.discard(text)
        if text.startswith("failing"):
            raise ValueError(text)
        return None if text.startswith("silent") else text

    async def send_all():
        for text, kind in zip(texts, kinds, strict=True):
            node.put(text, **{"reply": {"re": "earlier"}, "expired": {"exp": PAST}}.get(kind, {}))
            await trio.sleep(chance.choice([0, 0, 0.002]))

    def is_over():
        return node.cursor() == len(texts) and not node.results.list_times()

    node.fault = fault
    done_before = set()
    async with sotbus.open_bus("stage") as bus, trio.open_nursery() as tasks:
        tasks.start_soon(send_all)
        while not is_over():
            begun = []
            await process.serve(bus, handle, workers, is_over, repeat=True)
            done_before |= find_done()
            assert crashes.total() < 20
    assert broken == []
    assert not stops
    assert set(ended) == set(harmless)
    assert done_before == set(requests)
    assert sorted(re for re, _ in node.replies) == sorted(text for text in requests if not text.startswith("silent"))
    for reply in node.filed.values():
        kind = reply.re.partition("-")[0]
        errors = {"failing": f"error: ValueError: {reply.re}", "fatal": service.GIVEN_UP}
        assert kind != "silent"
        assert (reply.text, reply.error) == (errors.get(kind, reply.re), kind in errors)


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


async def hold_long(request):
    if request.text.startswith("long"):
        await trio.sleep_forever()
    return "done"


async def test_a_request_that_was_interrupted_and_has_expired_gets_an_error_and_does_not_run(node, monkeypatch):
    now = time.time
    node.put("long", "quick", exp=stamp(now() + 300))
    await serve_until(lambda: node.filed, hold_long, workers=2)
    monkeypatch.setattr(time, "time", lambda: now() + 301)
    assert await serve_the_rest(node, repeat=True) == []
    assert [(reply.re, reply.error) for reply in node.filed.values()] == [("quick", False), ("long", True)]


async def test_a_request_that_had_expired_is_not_taken_for_an_interrupted_one(node, monkeypatch):
    node.put("old", exp=PAST)
    node.put("new")
    process = Process(monkeypatch)
    add = service.MailboxProgress.add

    def add_and_stop(*arguments):
        process.stop()
        return add(*arguments)

    monkeypatch.setattr(service.MailboxProgress, "add", add_and_stop)
    async with sotbus.open_bus("stage") as bus:
        await process.serve(bus, shout, 1, lambda: False)
    assert await serve_the_rest(node) == ["new"]
    assert node.replies == []


async def serve_the_rest(node, *, repeat=False):
    """Serve until the cursor is at the end, and return the requests that ran."""
    handled = []
    lines = node.world.inbox("stage").read_bytes().count(b"\n")
    await serve_until(lambda: node.cursor() == lines, lambda request: handled.append(request.text), repeat=repeat)
    return handled


async def finish_behind_a_long_request(node):
    node.put("long", "a", "b")
    await serve_until(lambda: node.read_lines() == {2, 3}, hold_long, workers=2)


async def test_one_long_request_does_not_hold_up_the_others(node):
    node.put("long", *map(str, range(200)))
    await serve_until(lambda: len(node.filed) == 200, hold_long, workers=2)
    assert node.cursor() == 0
    assert await serve_the_rest(node) == []


@pytest.mark.slow
async def test_the_record_stays_small_while_thousands_finish_behind_one_request(node):
    node.put("long")
    for number in range(1000):
        node.put(f"a{number}", f"b{number}")
        node.put("skipped", re="earlier")
    sizes = set()

    async def handle(request):
        sizes.add(node.record.stat().st_size)
        return await hold_long(request)

    async with trio.open_nursery() as tasks, sotbus.open_bus("stage") as bus:
        tasks.start_soon(bus.serve, handle, 3)
        for count in range(100, 2001, 100):
            await until(lambda count=count: len(node.filed) >= count)
        await until(lambda: len(node.read_lines()) == 3000)
    assert max(sizes) < served.REWRITE_BYTES + 1000
    assert len(served.read(node.world.folder, "stage")) == 2


def node_is_down(_):
    return NeedsNode("down")


async def send_the_rest(node):
    """Serve with a working node until no reply waits, and return the requests that ran."""
    handled = []
    node.fault = lambda _: None
    await serve_until(lambda: not node.results.list_times(), lambda request: handled.append(request.text))
    return handled


@pytest.mark.parametrize("loses_record", [False, True])
async def test_results_outlast_a_stop_and_are_sent_in_order(node, monkeypatch, loses_record):
    texts = [f"dose {number}" for number in range(40)]
    node.fault = node_is_down
    node.put(*texts)
    await serve_until(lambda: node.cursor() == 40, shout)
    if loses_record:  # as at a power loss
        node.record.unlink()
        Path(node.world.folder.cursor("stage")).unlink()
    assert await send_the_rest(node) == []
    assert node.replies == [(text, text.upper()) for text in texts]


async def test_a_reply_that_was_filed_just_before_a_kill_is_not_filed_again(node, monkeypatch):
    process = Process(monkeypatch)
    node.fault = lambda _: process.die()
    node.put("a")
    async with sotbus.open_bus("stage") as bus:
        await process.serve(bus, shout, 1, lambda: False)
    assert node.cursor() == 0
    process.is_dead = False
    assert await send_the_rest(node) == []
    assert node.replies == [("a", "A")]


async def test_only_a_result_whose_reply_must_wait_is_synced(node, monkeypatch):
    synced = []
    monkeypatch.setattr(ResultFolder, "sync", lambda folder, name: synced.append((folder.read(name).re, node.cursor())))
    node.fault = lambda reply: NeedsNode("down") if reply.re == "b" else None
    node.put("a", "b")
    await serve_until(lambda: node.cursor() == 2, shout)
    assert synced == [("b", 1)]


async def test_a_result_that_cannot_be_stored_is_kept_in_memory(node, monkeypatch, caplog):
    def fail(*_):
        raise OSError("no space")

    monkeypatch.setattr(service, "DISK_RETRY_S", 0.001)
    monkeypatch.setattr(ResultFolder, "write", fail)
    node.fault = node_is_down
    node.put("a", "b")
    async with trio.open_nursery() as tasks:
        tasks.start_soon(serve_until, lambda: node.cursor() == 2, shout)
        await until(lambda: "no space" in caplog.text)
        assert node.read_lines() == set()
        node.fault = lambda _: None
    assert node.replies == [("a", "A"), ("b", "B")]


async def test_a_reply_does_not_wait_for_a_write_that_hangs(node, monkeypatch):
    back = threading.Event()
    write = ResultFolder.write
    monkeypatch.setattr(service, "AT_ONCE_S", 0.01)
    monkeypatch.setattr(ResultFolder, "write", lambda *arguments: back.wait(WAIT_S) and write(*arguments))
    node.fault = lambda _: back.set()
    node.put("a")
    await serve_until(node.cursor, shout)
    assert node.replies == [("a", "A")]
    assert node.results.list_times() == {}


async def test_a_request_with_a_torn_result_counts_as_interrupted(node, monkeypatch):
    process = Process(monkeypatch)
    node.fault = lambda _: process.die() or NeedsNode("dead")
    node.put("a")
    async with sotbus.open_bus("stage") as bus:
        await process.serve(bus, shout, 1, lambda: False)
    [path] = Path(node.results.path).iterdir()
    path.write_bytes(path.read_bytes()[:-1])
    process.is_dead = False
    node.fault = lambda _: None
    assert await serve_the_rest(node) == []
    assert node.replies == [("a", INTERRUPTED)]
    assert not path.exists()


async def test_large_replies_wait_on_disk_and_not_in_memory_or_the_record(node):
    node.fault = node_is_down
    node.put(*map(str, range(40)))
    tracemalloc.start()
    try:
        async with sotbus.open_bus("stage") as bus, trio.open_nursery() as tasks:
            tasks.start_soon(bus.serve, lambda request: request.text.ljust(250_000))
            await until(lambda: node.cursor() == 40)
            gc.collect()  # the traceback of each failed attempt is a cycle
            sizes = sorted(trace.size for trace in tracemalloc.take_snapshot().traces)
            assert sum(sizes[:-1]) < 4_000_000  # the largest may be Python's table of interned strings, if that grew
            assert node.record.stat().st_size < served.REWRITE_BYTES
            node.fault = lambda _: None
            await until(lambda: not node.results.list_times())
            tasks.cancel_scope.cancel()
    finally:
        tracemalloc.stop()
    assert node.replies == [(str(number), str(number).ljust(250_000)) for number in range(40)]


DAMAGE = {
    "empty": lambda _: b"",
    "zeros": lambda data: bytes(len(data)),
    "torn": lambda data: data[:-5],
    "altered": lambda data: data.replace(b"running", b"done").replace(b"left", b"done"),
    "older": lambda data: b"\n".join(data.split(b"\n")[:2]),
}


@pytest.mark.parametrize("damage", ["missing", *DAMAGE])
async def test_a_damaged_record_loses_no_request(node, damage):
    await finish_behind_a_long_request(node)
    if damage == "missing":
        node.record.unlink()
    else:
        node.record.write_bytes(DAMAGE[damage](node.record.read_bytes()))
    node.put("next")
    assert await serve_the_rest(node, repeat=True) == (
        ["long", "next"] if damage == "torn" else ["long", "a", "b", "next"]
    )


def test_zeros_after_a_record_do_not_spoil_it(node):
    served.RecordWriter(node.world.folder, "stage").write([served.ServedStep(served.StepState.DONE, 0, 1, 10, "1-9")])
    node.record.write_bytes(node.record.read_bytes() + bytes(100))
    assert [step.state for step in served.read(node.world.folder, "stage")] == [served.StepState.DONE]


async def test_the_record_of_an_earlier_mailbox_loses_no_request(node):
    await finish_behind_a_long_request(node)
    inbox = node.world.inbox("stage")
    inbox.write_bytes(inbox.read_bytes().replace(b'"b"', b'"c"'))
    assert await serve_the_rest(node, repeat=True) == ["long", "a", "c"]


async def test_the_record_covers_what_is_done_between_two_moves_of_the_cursor(node, monkeypatch):
    monkeypatch.setattr(service, "CURSOR_S", 3600)
    async with sotbus.open_bus("stage") as bus, trio.open_nursery() as tasks:
        tasks.start_soon(bus.serve, shout)
        node.put("first")
        await until(lambda: node.cursor() == 1)
        node.put("second")
        node.put("no request", re="question")
        await until(lambda: node.read_lines() == {1, 2, 3})
        assert node.cursor() == 1
        tasks.cancel_scope.cancel()
    assert node.cursor() == 3


async def test_a_cursor_that_is_older_than_the_record_repeats_no_request(node):
    node.put("first")
    await serve_the_rest(node)
    node.put("long", "a")
    await serve_until(lambda: node.read_lines() == {1, 3}, hold_long, workers=2)
    Path(node.world.folder.cursor("stage")).unlink()
    assert node.read_lines() == {1, 3}
    node.put("next")
    assert await serve_the_rest(node) == ["next"]
    assert node.replies == [("a", "done"), ("long", INTERRUPTED)]


async def test_a_poll_between_two_runs_shows_finished_requests_as_read(node):
    await finish_behind_a_long_request(node)
    async with sotbus.open_bus("stage") as bus, bus.poll() as messages:
        assert [message.text for message in messages if message.unread] == ["long"]
    node.put("next")
    assert await serve_the_rest(node) == ["next"]


async def test_finished_requests_behind_a_running_one_use_no_room(node):
    await finish_behind_a_long_request(node)
    lines = node.world.inbox("stage").read_bytes().splitlines(keepends=True)
    room = UnreadLimit(3, 10_000).room(node.world.folder, "stage", sum(map(len, lines)))
    assert room == (2, 10_000 - len(lines[0]))


@pytest.mark.parametrize("is_running", [True, False])
async def test_a_prune_neither_loses_nor_repeats_a_request(node, is_running):
    def prune_old():
        size = node.world.inbox("stage").stat().st_size
        prune.prune(node.world.client("p", now=time.time() + 2 * prune.KEPT_S), "stage")
        assert node.world.inbox("stage").stat().st_size < size

    node.put("old", "older", "last read")
    await serve_the_rest(node)
    node.put("long", "a")
    async with trio.open_nursery() as tasks:
        tasks.start_soon(serve_until, lambda: 6 in node.read_lines(), hold_long, 2)
        await until(lambda: 5 in node.read_lines())
        if is_running:
            prune_old()
        node.put("b")
    if not is_running:
        prune_old()
    node.put("next")
    assert node.replies == [("a", "done"), ("b", "done")]
    assert await serve_the_rest(node) == ["next"]
    assert node.replies[2:] == [("long", INTERRUPTED)]


async def test_the_service_goes_on_when_the_folder_of_its_record_is_removed(node, monkeypatch):
    monkeypatch.setattr(service, "DISK_RETRY_S", 0)
    monkeypatch.setattr(served, "REWRITE_BYTES", 1 << 30)
    node.put("a", "b")
    await serve_until(lambda: node.cursor() == 2, lambda _: shutil.rmtree(node.record.parent))


class StubbornTask(asyncio.Task):
    """A task that ignores cancellation, so that it outlasts the others at the end of ``asyncio.run``."""

    def cancel(self, msg=None):
        return True


def exit_program(_):
    sys.exit(2)


def test_with_repeat_a_request_is_given_up_after_three_exits_and_named_at_each_start(node, caplog):
    node.put("typo")
    with sync.open_bus("stage") as bus:
        for _ in range(service.MAX_DEATHS):
            with pytest.raises(SystemExit):
                bus.serve(exit_program, repeat=True)
    node.put("next")
    assert trio.run(partial(serve_the_rest, node, repeat=True)) == ["next"]
    [reply] = node.filed.values()
    assert (reply.re, reply.error) == ("typo", True)
    assert len([line for line in caplog.messages if "died during message typo" in line]) == service.MAX_DEATHS


@pytest.mark.parametrize("closes_first", [False, True])
@pytest.mark.parametrize("status", [0, 2], ids=["help", "typo"])
def test_an_exit_from_the_subtask_of_an_asyncio_handler_is_a_death(node, status, closes_first):
    async def parse():
        sys.exit(status)

    async def main():
        async with aio.open_bus("stage") as bus:
            serving = bus.serve(lambda _: asyncio.create_task(parse()))
            await (asyncio.wait([StubbornTask(serving)]) if closes_first else serving)

    node.put("a")
    with pytest.raises(SystemExit):
        asyncio.run(main())
    assert [step.state for step in served.read(node.world.folder, "stage")] == [served.StepState.RUNNING]
    assert node.replies == []


INVALID = "error: the request was handled, but its reply cannot be sent"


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
        ("\udcff", f"{INVALID}: the text is not valid Unicode at character 1"),
        ("x" * 300_000, f"{INVALID}: too_large: the text has 300000 bytes and the limit is 262144"),
    ],
    ids=["lines", "group", "unprintable", "huge", "int", "surrogate", "too large"],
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
    request = make_message(StoredMessage({}))
    assert service_reply.format_failure(request, OSError("\udcff")) == "error: OSError: \ufffd"


@pytest.mark.parametrize(
    ("failure", "fields", "text"),
    [
        (ValueError("password"), {"via": "bob.fs"}, "error: ValueError"),
        (ValueError("password"), {"via": "ann.fs", "same_user": True}, "error: ValueError: password"),
        (ExceptionGroup("tasks", [PublicError("too far")]), {"via": "bob.fs"}, "error: PublicError: too far"),
    ],
)
async def test_another_user_gets_only_the_text_of_a_public_error(node, failure, fields, text):
    node.put("bad", **fields)

    async def handle(_):
        raise failure

    await serve_until(node.cursor, handle)
    assert node.replies == [("bad", text)]


def refusal(code, **fields):
    error = Refused("no", code)
    vars(error).update(fields)
    return error


@pytest.mark.parametrize(
    "error",
    [*map(refusal, ["gone", "mailbox_full", "op_denied"]), refusal("unavailable", subcode="no_way_back")],
    ids=lambda error: error.code,
)
async def test_a_reply_that_is_refused_for_good_is_dropped(node, caplog, error):
    node.fault = lambda reply: error if reply.re == "a" else None
    node.put("a", "b")
    await serve_until(lambda: node.cursor() == 2, shout)
    assert node.replies == [("b", "B")]
    assert node.results.list_times() == {}
    assert "cannot reply to message a from asker: no" in caplog.messages


@pytest.mark.parametrize(
    "error",
    [
        *map(refusal, ["internal", "file_failed", "timeout", "unavailable", "hold_full", "not_found", "a new code"]),
        refusal("op_denied", unattested=True),
    ],
    ids=lambda error: error.code,
)
async def test_any_other_failure_is_retried_and_delays_no_other_reply(node, error):
    node.fault = lambda reply: error if reply.re == "a" and len(node.filed) < 3 else None
    node.put(*"abcd")
    await serve_until(lambda: len(node.filed) == 4, shout)
    assert node.replies == [("b", "B"), ("c", "C"), ("d", "D"), ("a", "A")]


async def test_a_node_that_does_not_answer_delays_no_other(node, monkeypatch):
    call = node.call

    async def hang_for_far_node(_, request):
        if request.re.startswith("far"):
            await until(lambda: node.filed)
        await call(request)

    monkeypatch.setattr(service_sender, "AT_ONCE_S", 0.01)
    monkeypatch.setattr(KeptConnections, "call", hang_for_far_node)
    node.put(*(f"far {number}" for number in range(50)), origin=ASKER | {"node": "ann.far"})
    node.put("near")
    await serve_until(lambda: len(node.filed) == 51, shout)
    assert node.replies[0] == ("near", "NEAR")


async def test_a_text_that_the_askers_node_refuses_becomes_an_error(node):
    node.fault = lambda reply: None if reply.error else Refused("the text is empty; nothing was sent", "bad_request")
    node.put("a")
    await serve_until(node.cursor, lambda _: "")
    assert node.replies == [("a", f"{INVALID}: the text is empty")]


@pytest.mark.parametrize(
    ("fields", "returned", "replies"),
    [({"ask": True}, None, [("a", "")]), ({"ask": True}, "", [("a", "")]), ({}, "", [("a", "")]), ({}, None, [])],
)
async def test_a_question_gets_an_empty_reply_if_there_is_nothing_to_say(node, fields, returned, replies):
    node.put("a", **fields)
    await serve_until(node.cursor, lambda _: returned)
    assert node.replies == replies
    assert not any(reply.error for reply in node.filed.values())


async def test_a_handler_that_has_replied_by_itself_causes_no_empty_reply(node):
    async def handle(request):
        await request.reply("by hand")

    node.put("a", ask=True)
    await serve_until(node.cursor, handle)
    assert node.replies == [("a", "by hand")]


@pytest.mark.parametrize(
    ("fields", "error", "is_told"),
    [
        ({}, None, True),
        ({"id": None}, None, True),
        ({"ask": True}, None, False),
        ({"ask": True}, refusal("gone"), True),
    ],
    ids=["send", "plain mail", "question", "asker gone"],
)
def test_the_owner_is_told_of_an_interrupted_request_unless_its_asker_is(node, fields, error, is_told):
    node.fault = lambda _: error
    node.put("typo", **fields)
    with sync.open_bus("stage") as bus, pytest.raises(SystemExit):
        bus.serve(exit_program)
    assert trio.run(serve_the_rest, node) == []
    told = ["from asker" in report and report.endswith("\n> typo") for report in node.reports.values()]
    assert told == ([True] if is_told else [])


@pytest.mark.never_rerun
@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.medium) for seed in range(3, 10))])
async def test_no_stop_kill_or_power_cut_makes_a_request_begin_twice(node, monkeypatch, seed):
    chance = random.Random(seed)
    workers = chance.choice([1, 2, 5])
    texts = [f"move-{number}" for number in range(24)]
    ends = dict(zip(chance.sample(texts, 9), ["stop", "kill", "cut"] * 3, strict=True))
    cursor = Path(node.world.folder.cursor("stage"))
    synced = []
    write = served.RecordWriter.write

    def write_and_note(writer, steps, syncs):
        write(writer, steps, syncs)
        if syncs:
            synced.append(node.record.read_bytes())

    monkeypatch.setattr(served.RecordWriter, "write", write_and_note)
    monkeypatch.setattr(service, "CURSOR_S", 0)
    process = Process(monkeypatch)
    node.fault = lambda _: NeedsNode("dead") if process.is_dead else None
    begun = []
    at_cut = []

    async def handle(request):
        if process.is_dead:
            await trio.sleep_forever()
        begun.append(request.text)
        end = ends.get(request.text)
        if end == "cut":
            at_cut.append(synced[-1])
        if end is not None:
            (process.stop if end == "stop" else process.die)()
            await trio.sleep_forever()
        await trio.sleep(0)
        return "done"

    def is_over():
        return node.cursor() == len(texts) and not node.results.list_times()

    node.put(*texts, ask=True)
    async with sotbus.open_bus("stage") as bus:
        while not is_over():
            await process.serve(bus, handle, workers, is_over)
            if at_cut:
                node.record.write_bytes(at_cut.pop())
                cursor.unlink(missing_ok=True)
    assert len(begun) == len(set(begun))
    first_replies = dict(reversed(node.replies))
    assert sorted(first_replies) == sorted(texts)
    assert {first_replies[text] for text in ends} == {INTERRUPTED}
    assert {text for text, reply in first_replies.items() if reply == "done"} <= set(begun)


async def test_requests_that_begin_together_share_a_sync(node, monkeypatch):
    syncs = []
    write = served.RecordWriter.write
    monkeypatch.setattr(served.RecordWriter, "write", lambda *given: syncs.append(given[2]) or write(*given))
    begun = []

    async def handle(request):
        begun.append(request.text)
        await trio.sleep_forever()

    node.put(*map(str, range(32)))
    await serve_until(lambda: len(begun) == 32, handle, workers=32)
    assert 0 < sum(syncs) <= 8


@pytest.mark.parametrize("variant", ["trio", "asyncio", "blocking"])
def test_a_request_that_was_recorded_but_not_begun_at_a_stop_runs_at_the_next_start(node, monkeypatch, variant):
    begun = []

    async def in_trio():
        async with sotbus.open_bus("stage") as bus:
            await bus.serve(begun.append)

    async def in_asyncio():
        async with aio.open_bus("stage") as bus:
            await bus.serve(begun.append)

    node.put("a", ask=True)
    with monkeypatch.context() as patch:
        if variant == "trio":
            record = service.Service._record_beginning

            async def record_and_stop(self, request):
                await record(self, request)
                self.stop()

            patch.setattr(service.Service, "_record_beginning", record_and_stop)
            trio.run(in_trio)
        else:  # the stop comes while the request is on its way to the handler's thread
            patch.setattr(ServiceHandoff, "_handle", stop_before_handing_over(ServiceHandoff._handle))
            if variant == "asyncio":
                asyncio.run(in_asyncio())
            else:
                with sync.open_bus("stage") as bus:
                    bus.serve(begun.append)
    assert begun == []
    assert trio.run(serve_the_rest, node) == ["a"]
    assert node.replies == [("a", "")]


def stop_before_handing_over(handle):
    return lambda handoff, request: handoff.stop() or handoff._portal.stop() or handle(handoff, request)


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


async def test_a_start_or_a_full_disk_lets_the_node_catch_up_with_withdrawals_first(node, monkeypatch):
    ended = ["before the start"]
    begun = []
    advance = MailboxReader.advance

    def withdraw():
        lines = map(json.loads, node.world.inbox("stage").read_text().splitlines())
        for number, line in enumerate(lines, start=1):
            if line["msg"] in ended:
                Withdrawals(node.world.folder, "stage").settle(StoredMessage(line), number)

    def fail_once(reader, seen):
        if begun and "on a full disk" not in ended:
            ended.append("on a full disk")
            raise SotbusError("no space")
        advance(reader, seen)

    monkeypatch.setattr(service, "DISK_RETRY_S", 0.001)
    monkeypatch.setattr(service, "CURSOR_S", 0)
    monkeypatch.setattr(MailboxReader, "advance", fail_once)
    node.catch_up = withdraw
    node.put("before the start", "first", "on a full disk", "last", until=Moment.now().plus(3600).fields())
    await serve_until(lambda: node.cursor() == 4, lambda request: begun.append(request.text))
    assert begun == ["first", "last"]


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

    monkeypatch.setattr(ServiceReader, "read_ahead", fail)
    async with sotbus.open_bus("stage") as bus:
        with pytest.raises(NotJoined):
            await bus.serve(shout)


def is_up(node):
    entry = node.world.client("observer").registry.find("stage")
    return entry.is_service and not entry.service_ended


async def test_a_service_is_up_during_each_run_and_down_after_it(node):
    for _ in range(2):
        await serve_until(lambda: is_up(node), shout)
        assert not is_up(node)


async def test_a_running_service_corrects_a_record_of_its_end(node, monkeypatch):
    monkeypatch.setattr("sotbus.bus.bus.HEARTBEAT_S", 0.01)
    monkeypatch.setattr("sotbus.bus.bus.TOUCH_EVERY_S", 0.01)
    async with sotbus.open_bus("stage") as bus, trio.open_nursery() as tasks:
        tasks.start_soon(bus.serve, shout)
        await until(lambda: is_up(node))
        amend(node.world, "stage", service_ended=PAST)
        await until(lambda: is_up(node))
        tasks.cancel_scope.cancel()


async def test_a_bus_serves_until_it_is_closed(node):
    node.put("a")
    async with trio.open_nursery() as tasks, sotbus.open_bus("stage") as bus:
        tasks.start_soon(bus.serve, shout)
        await until(node.cursor)
    assert not is_up(node)


@pytest.mark.parametrize("end", ["cancelled", "error"])
async def test_a_service_is_down_while_its_open_bus_does_not_serve(node, monkeypatch, end):
    def fail(_):
        raise NotJoined("taken")

    await serve_until(lambda: is_up(node), shout)
    async with sotbus.open_bus("stage") as bus:
        for _ in range(2):
            assert not is_up(node)
            with monkeypatch.context() as patch, suppress(NotJoined), trio.CancelScope() as scope:
                if end == "error":
                    patch.setattr(ServiceReader, "read_ahead", fail)
                    await bus.serve(shout)
                async with trio.open_nursery() as tasks:
                    tasks.start_soon(bus.serve, shout)
                    await until(lambda: is_up(node))
                    scope.cancel()
        assert not is_up(node)
        assert node.world.client("observer").registry.find("stage").is_service


class Cell:
    """A notebook cell that opens @stage and serves it in a thread. Its handlers wait for ``may_end``."""

    def __init__(self, variant, workers=1):
        self.begun = []
        self.may_end = threading.Event()
        self.serving = Future()
        self._stop = threading.Event()
        self._workers = workers
        self._thread = threading.Thread(target=getattr(self, f"_run_{variant}"), daemon=True)
        self._thread.start()

    def close(self):
        self.may_end.set()
        self._stop.set()
        self._thread.join(WAIT_S)

    def _handle(self, request):
        self.begun.append(request.text)
        self.may_end.wait(WAIT_S)
        return request.text.upper()

    def _run_sync(self):
        with ThreadPoolExecutor() as pool, sync.open_bus("stage") as bus:
            pool.submit(bus.serve, self._handle, self._workers).add_done_callback(self._note_return)
            self._stop.wait()

    def _note_return(self, done):
        self.serving.set_result(done.result())

    def _run_aio(self):
        async def main():
            async with aio.open_bus("stage") as bus:
                task = asyncio.create_task(bus.serve(partial(asyncio.to_thread, self._handle), self._workers))
                task.add_done_callback(self._note_return)
                await asyncio.to_thread(self._stop.wait)
            await task

        asyncio.run(main())

    def _run_trio(self):
        async def serve(bus):
            self.serving.set_result(await bus.serve(partial(trio.to_thread.run_sync, self._handle), self._workers))

        async def main():
            async with trio.open_nursery() as tasks, sotbus.open_bus("stage") as bus:
                tasks.start_soon(serve, bus)
                await trio.to_thread.run_sync(self._stop.wait)

        trio.run(main)


@pytest.fixture
def cell(node, monkeypatch):
    monkeypatch.setattr(server, "QUIET_S", 0.01)
    with ExitStack() as stack:
        yield lambda *given: stack.enter_context(closing(Cell(*given)))


def count_waits(caplog):
    return sum("waiting for a running handler" in text for text in caplog.messages)


@pytest.mark.never_rerun
@pytest.mark.parametrize(
    ("older", "newer", "workers"), [("sync", "aio", 1), ("aio", "trio", 2), ("trio", "sync", 1), ("sync", "sync", 2)]
)
def test_a_newer_serve_takes_over_once_the_running_handlers_have_returned(node, cell, caplog, older, newer, workers):
    node.put("a", "b", "c")
    first = cell(older, workers)
    wait_until(lambda: len(first.begun) == workers)
    second = cell(newer)
    wait_until(lambda: count_waits(caplog))
    assert (second.begun, first.serving.done(), is_up(node)) == ([], False, True)
    first.may_end.set()
    first.serving.result(WAIT_S)
    first.close()
    assert is_up(node)
    second.may_end.set()
    wait_until(lambda: node.cursor() == 3)
    assert (sorted(first.begun), second.begun) == (["a", "b"][:workers], ["a", "b", "c"][workers:])
    assert sorted(node.replies) == [("a", "A"), ("b", "B"), ("c", "C")]
    second.close()
    assert not is_up(node)


@pytest.mark.parametrize("third_is_closed", [False, True])
def test_a_serve_that_waits_to_take_over_can_be_taken_over_or_closed(node, cell, caplog, third_is_closed):
    node.put("a", "b")
    first = cell("sync")
    wait_until(lambda: first.begun)
    second = cell("trio")
    wait_until(lambda: count_waits(caplog) == 1)
    third = cell("aio")
    second.serving.result(WAIT_S)
    wait_until(lambda: count_waits(caplog) == 2)
    if third_is_closed:
        third.close()
    assert is_up(node)
    first.may_end.set()
    first.serving.result(WAIT_S)
    assert is_up(node) != third_is_closed
    wait_until(lambda: third_is_closed or third.begun == ["b"])
    assert (first.begun, second.begun, node.replies) == (["a"], [], [("a", "A")])


async def test_a_second_serve_of_one_bus_replaces_the_handler(node):
    node.put("a")
    async with trio.open_nursery() as tasks, sotbus.open_bus("stage") as bus:
        tasks.start_soon(bus.serve, shout)
        await until(node.cursor)
        tasks.start_soon(bus.serve, lambda request: request.text * 2)
        await until(lambda: len(tasks.child_tasks) == 1)
        node.put("b")
        await until(lambda: node.cursor() == 2)
    assert node.replies == [("a", "A"), ("b", "bb")]


def test_a_question_whose_handler_raises_during_a_stop_gets_its_error(node, monkeypatch):
    def handle(_):
        signal.raise_signal(signal.SIGINT)
        raise ValueError("too far")

    async def in_trio():
        async with sotbus.open_bus("stage") as bus:
            await bus.serve(handle)

    async def in_asyncio():
        async with aio.open_bus("stage") as bus:
            await bus.serve(handle)

    def blocking():
        with sync.open_bus("stage") as bus:
            bus.serve(handle)

    monkeypatch.setattr(interrupts, "STOP_S", WAIT_S)
    for name, run in (("a", partial(trio.run, in_trio)), ("b", lambda: asyncio.run(in_asyncio())), ("c", blocking)):
        node.put(name, ask=True)
        with pytest.raises(KeyboardInterrupt):
            run()
    assert node.replies == [(name, "error: ValueError: too far") for name in "abc"]
    assert unread() == []


async def test_an_error_during_cancellation_leaves_a_request_that_is_no_question(node):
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


@pytest.mark.parametrize("workers", [1, 2])
def test_a_ctrl_c_that_does_not_wake_the_main_thread_still_ends_a_blocking_serve(node, workers):
    def interrupt():
        wait_until(lambda: node.replies)
        signal.pthread_kill(threading.get_ident(), signal.SIGINT)

    node.put("a")
    with sync.open_bus("stage") as bus:
        threading.Thread(target=interrupt).start()
        with pytest.raises(KeyboardInterrupt):
            bus.serve(lambda _: "done", workers)


@pytest.mark.parametrize("presses", [1, 2])
def test_only_a_second_ctrl_c_interrupts_a_single_blocking_handler(node, monkeypatch, presses):
    monkeypatch.setattr(interrupts, "STOP_S", WAIT_S)
    node.put("a", "b", "c")

    def handle(request):
        assert threading.current_thread() is threading.main_thread()
        for _ in range(presses if request.text == "b" else 0):
            signal.raise_signal(signal.SIGINT)
        return "done"

    with sync.open_bus("stage") as bus:
        with pytest.raises(KeyboardInterrupt):
            bus.serve(handle)
        left = [message.text for message in bus.messages(0)]
    assert (list(dict(node.replies)), left) == ((["a", "b"], ["c"]) if presses == 1 else (["a"], ["b", "c"]))
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_a_programs_own_handler_of_ctrl_c_is_not_deferred():
    calls = []
    previous = signal.signal(signal.SIGINT, lambda *_: calls.append("emergency stop"))
    try:
        with interrupts.DeferredInterrupt():
            signal.raise_signal(signal.SIGINT)
            calls.append("end")
    finally:
        signal.signal(signal.SIGINT, previous)
    assert calls == ["emergency stop", "end"]


@pytest.mark.parametrize("variant", ["trio", "asyncio", "blocking"])
def test_closing_the_bus_lets_a_running_handler_return(node, monkeypatch, variant):
    monkeypatch.setattr(interrupts, "STOP_S", WAIT_S)
    begun, stopping = threading.Event(), threading.Event()
    end_handlers = service.Service._end_handlers
    monkeypatch.setattr(service.Service, "_end_handlers", lambda self: stopping.set() or end_handlers(self))

    def handle(_):
        begun.set()
        stopping.wait(WAIT_S)
        return "done"

    async def in_trio():
        async with trio.open_nursery() as tasks, sotbus.open_bus("stage") as bus:
            tasks.start_soon(bus.serve, partial(trio.to_thread.run_sync, handle, abandon_on_cancel=True))
            await until(begun.is_set)

    async def in_asyncio():
        async with asyncio.TaskGroup() as tasks, aio.open_bus("stage") as bus:
            tasks.create_task(bus.serve(partial(asyncio.to_thread, handle)))
            await asyncio.to_thread(begun.wait, WAIT_S)

    node.put("a", "b")
    if variant == "trio":
        trio.run(in_trio)
    elif variant == "asyncio":
        asyncio.run(in_asyncio())
    else:
        with ThreadPoolExecutor() as threads, sync.open_bus("stage") as bus:
            threads.submit(bus.serve, handle)
            begun.wait(WAIT_S)
    assert node.replies == [("a", "done")]
    assert unread() == ["b"]


@pytest.mark.parametrize("is_replaced", [False, True])
def test_closing_the_bus_ends_a_blocking_service_and_keeps_what_its_workers_return_later(
    node, cell, caplog, is_replaced
):
    node.put("a", "b", "c")
    together = threading.Barrier(4, timeout=WAIT_S)
    workers = []

    def handle(request):
        workers.append(threading.current_thread())
        together.wait()
        together.wait()
        return None if request.text == "c" else "late"

    with ThreadPoolExecutor() as threads:
        with sync.open_bus("stage") as bus:
            serving = threads.submit(bus.serve, handle, workers=3)
            together.wait()
        assert serving.result(WAIT_S) is None
    if is_replaced:
        newer = cell("aio")
        wait_until(lambda: count_waits(caplog))
        assert not is_up(node)
    together.wait()
    for worker in workers:
        worker.join(WAIT_S)
    if is_replaced:
        wait_until(lambda: node.cursor() == 3 and len(node.replies) == 2)
        assert newer.begun == []
        newer.close()
    assert trio.run(send_the_rest, node) == []
    assert node.replies == [("a", "late"), ("b", "late")]
    assert unread() == []


def test_ctrl_c_just_after_a_blocking_handler_has_returned_loses_no_result(node, monkeypatch):
    monkeypatch.setattr(HandlerCall, "succeed", lambda _: signal.raise_signal(signal.SIGINT))
    node.put("a", "b")
    with sync.open_bus("stage") as bus, pytest.raises(KeyboardInterrupt):
        bus.serve(lambda _: "done")
    assert node.replies == [("a", "done")]
    assert unread() == ["b"]


def test_ctrl_c_just_after_a_trio_handler_has_returned_loses_no_result(node, monkeypatch):
    monkeypatch.setattr(service, "check_reply", lambda *_: signal.raise_signal(signal.SIGINT))
    node.put("a")

    async def main():
        async with sotbus.open_bus("stage") as bus:
            await bus.serve(shout)

    with pytest.raises(KeyboardInterrupt):
        trio.run(main)
    assert node.replies == [("a", "A")]
    assert unread() == []


def test_an_asyncio_handler_that_finishes_despite_its_cancellation_is_done(node):
    def is_left():
        return [step.state for step in served.read(node.world.folder, "stage")] == [served.StepState.LEFT]

    node.put("a")

    async def main():
        async def handle(_):
            serving.cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            while not is_left():
                await asyncio.sleep(0.001)
            return "parked"

        async with aio.open_bus("stage") as bus:
            serving = asyncio.create_task(bus.serve(handle))
            await asyncio.wait([serving])

    asyncio.run(main())
    assert trio.run(send_the_rest, node) == []
    assert node.replies == [("a", "parked")]


def test_a_worker_thread_can_exit_the_program(node, caplog):
    node.put("a")
    with sync.open_bus("stage") as bus, pytest.raises(SystemExit):
        bus.serve(lambda _: sys.exit(1), workers=2)
    assert "exiting during message a" in caplog.text
    assert unread() == ["a"]


def test_the_end_of_asyncio_run_leaves_the_running_requests(node):
    node.put("a", "b", ask=True)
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
