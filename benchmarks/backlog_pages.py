"""The CPU time of reading the next page of mail with 10,000 unread messages, beside that with 300.

The reader and the node both count. Each case has its own box, whose mailbox is filled up again after each page.
"""

from __future__ import annotations

import json
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from importlib.util import find_spec
from itertools import count, islice
from pathlib import Path

from benchmarks.agent_place import SOTBUS, Home
from benchmarks.backlog import NOTICE_S, PROGRAMS
from benchmarks.backlog_programs import NAME
from benchmarks.harness import at_most, cpu_s, sized, skip, until_idle
from benchmarks.mcp import started_server
from benchmarks.node_place import NodePlace
from benchmarks.round_trip import Contender
from sotbus.client.connection import encode
from sotbus.client.inbox import PAGE
from sotbus.client.session.mail import SessionMailbox
from sotbus.client.state_folder import StateMail
from sotbus.core.wake.backlog import read_backlog
from sotbus.folder.mailbox import reader
from sotbus.plugin.catalog import DEFAULTS
from sotbus.wire import message
from sotbus.wire.kinds import RecipientKind

FEW, MANY = 300, sized(10_000, 301)
ROUNDS = sized(9, 1)
TARGET = 2.0

TEXT_BYTES = (40, 200, 600, 1500, 8000, 100, 300)
"""The sizes of the texts, in turn. 10,000 messages take 16 MB."""

Step = Callable[[], float]
"""Reads the next page, and returns the CPU time of doing so in seconds."""


class Unread:
    """A mailbox that is kept at a number of unread messages."""

    def __init__(self, path: Path, key: str, size: int) -> None:
        self._path = path
        self._key = key
        self._numbers = count()
        path.parent.mkdir(parents=True, exist_ok=True)
        self.add(size)

    def add(self, messages: int) -> None:
        with self._path.open("ab") as file:
            for number in islice(self._numbers, messages):
                text = f"result {number}: ".ljust(TEXT_BYTES[number % len(TEXT_BYTES)], "x")
                file.write(message.encode("sender", self._key, "repo", text, message.stamp()))


def _timed(clock: Callable[[], float], node: int, work: Callable[[], int], unread: Unread) -> Step:
    """Return a step that times ``work`` together with the node, and replaces the messages that it has read."""

    def step() -> float:
        until_idle(node)
        before_s = clock() + cpu_s(node)
        taken = work()
        until_idle(node)
        used_s = clock() + cpu_s(node) - before_s
        unread.add(taken)
        return used_s

    return step


def _node(stack: ExitStack, base: Path) -> tuple[NodePlace, int]:
    place = NodePlace(base, "vm")
    (place.config / "vm.toml").write_text("[http]\nsocket = true\n")
    return place, stack.enter_context(place.running())


def _service_mailbox(place: NodePlace, name: str) -> Path:
    return Path(StateMail(DEFAULTS, str(place.base / "state" / "sotbus"), RecipientKind.SERVICE).inbox(name))


def mcp_inbox(stack: ExitStack, base: Path, size: int) -> Step:
    place, node = _node(stack, base)
    place.environ["SOT_COMM_SELF_FILE"] = str(place.comm / "self" / "pin.txt")
    place.sotbus("join", "--name", NAME)
    unread = Unread(place.comm / "inbox" / f"{NAME}.jsonl", NAME, size)
    server = stack.enter_context(started_server([SOTBUS, "mcp"], place.environ, place.base))

    def read() -> int:
        page = server.call("inbox")
        assert page["more"]
        return len(page["messages"])

    return _timed(server.cpu_s, node, read, unread)


def _program(stack: ExitStack, place: NodePlace, node: int, function: str, messages: int, unread: Unread) -> Step:
    programs = Contender(stack, node, place.base / "log", place.environ, PROGRAMS)
    programs.start("client", sys.executable, function)

    def read() -> int:
        programs.ask(messages)
        return messages

    return _timed(lambda: cpu_s(programs.pids["client"]), node, read, unread)


def next_message(stack: ExitStack, base: Path, size: int) -> Step:
    place, node = _node(stack, base)
    unread = Unread(place.comm / "inbox" / f"{NAME}.jsonl", NAME, size)
    return _program(stack, place, node, "next_messages", 1, unread)


def http_page(stack: ExitStack, base: Path, size: int) -> Step:
    place, node = _node(stack, base)
    place.environ["TOKEN"] = place.sotbus("service", "register", NAME, "--token").split()[-1]
    return _program(stack, place, node, "next_pages", 100, Unread(_service_mailbox(place, NAME), NAME, size))


def human_page(stack: ExitStack, base: Path, size: int) -> Step:
    """The two requests that ``sotbus human`` makes for each page."""
    place, node = _node(stack, base)
    sock = stack.enter_context(place.connect_agent())
    responses = stack.enter_context(sock.makefile("rb"))

    def ask(**payload: int) -> dict[str, object]:
        sock.sendall(encode(1, "inbox", payload))
        page: dict[str, object] = json.loads(responses.readline())["payload"]
        return page

    def read() -> int:
        page = ask(count=PAGE)["messages"]
        assert isinstance(page, list)
        ask(read_to=page[-1]["number"])
        return len(page)

    name = str(ask()["mailbox"]).lower()
    return _timed(time.process_time, node, read, Unread(_service_mailbox(place, name), name, size))


def summary(_stack: ExitStack, base: Path, size: int) -> Step:
    """The node's summary of a mailbox, after its reader has taken one message."""
    box = SessionMailbox(NodePlace(base, "vm").client(NAME), NAME)
    box.client.folder.ensure()
    unread = Unread(Path(box.path), NAME, size)
    backlog = read_backlog(box, None)

    def step() -> float:
        nonlocal backlog
        seen = box.read(print, one_block=True)
        reader.advance(box.client, NAME, seen.head([next(seen.each_line())]))
        unread.add(1)
        before_s = time.process_time()
        backlog = read_backlog(box, backlog)
        assert backlog.unread == size
        return time.process_time() - before_s

    return step


def _agent_step(event: str) -> Callable[[ExitStack, Path, int], Step]:
    """Return the case of an agent's poll, or of one of its hooks after a new message."""

    def case(stack: ExitStack, base: Path, size: int) -> Step:
        home = Home(base)
        node = stack.enter_context(home.running())
        agent = stack.enter_context(home.agent("agent"))
        agent.hook("prompt")
        unread = Unread(home.comm / "inbox" / f"{agent.handle}.jsonl", agent.handle, size)
        used_s = 0.0

        def read() -> int:
            nonlocal used_s
            ran = agent.run(SOTBUS, "poll") if event == "poll" else agent.hook(event, shown=["any"])
            assert event == "poll" or "mail" in ran.output.lower(), ran
            used_s += ran.cpu_s
            return ran.output.count("result ") or 1

        return _timed(lambda: used_s, node, read, unread)

    return case


CASES = {
    "a page of MCP inbox": mcp_inbox,
    "the next of bus.messages": next_message,
    "read_backlog after a read": summary,
    "a page of GET /v1/inbox": http_page,
    "a page of sotbus human": human_page,
    "an agent's poll": _agent_step("poll"),
    "the hook after a tool": _agent_step("tool"),
    "the hook at a turn's end": _agent_step("turn-end"),
}


def pages(base: Path) -> None:
    """Take turns between the two backlogs, with each reader."""
    for title, case in CASES.items():
        if case is mcp_inbox and not find_spec("mcp"):
            skip(title, "the extra 'mcp'")
            continue
        with ExitStack() as stack:
            steps = [case(stack, Path(tempfile.mkdtemp(dir=base)), size) for size in (FEW, MANY)]
            time.sleep(NOTICE_S)
            _, *rounds = [[step() for step in steps] for _ in range(1 + ROUNDS)]  # the first is a warm-up
        few_s, many_s = map(statistics.median, zip(*rounds, strict=True))
        print(f"{title}: {few_s * 1e3:.2f} ms of CPU time with {FEW} unread, {many_s * 1e3:.2f} ms with {MANY}")
        at_most(f"{title}, 10,000 unread / 300", many_s / few_s, TARGET)


BENCHMARKS = (pages,)
