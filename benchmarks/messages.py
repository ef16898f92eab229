"""What follows a message: replies, acknowledgements and receipts, and the end of a subagent's turn with much mail."""

from __future__ import annotations

import statistics
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from itertools import cycle
from pathlib import Path

from benchmarks.aging import Sender, unlimited_place
from benchmarks.harness import RegressionLimit, at_most, in_blocks, ms, ratio, sized, timed, until_idle
from benchmarks.node_place import NodePlace
from sotbus.client.state_folder import FOLDERS, StateMail
from sotbus.plugin.catalog import DEFAULTS
from sotbus.state.messages.fates import Fates
from sotbus.state.messages.index import MessageIndex
from sotbus.state.messages.messages import MessageQueries
from sotbus.state.messages.mutes import MuteLists
from sotbus.state.messages.receipts import Receipts
from sotbus.state.store.store import Store
from sotbus.state.values import claimed

ROUNDS = sized(300, 3)
BACKLOG = sized(5000, 5)
TARGET = 1.5
OLDEST_LIMIT = RegressionLimit(1.8)
TEXT = "x" * 200

RECORDS = sized(1_000_000, 1000)
RECEIPT_TARGET_MS = 5.0

LEFT = sized(1000, 5)
TURN_TARGET_S = 1.0


def follows(base: Path) -> None:
    """A reply and an acknowledgement beside a send, on a kept connection: of new mail, and of a backlog's oldest."""
    place = unlimited_place(base, "vm")
    with place.running() as pid, closing(Sender(place)) as own:

        def compare(what: str, ids: list[str], reply_limit: float) -> None:
            to_answer, to_ack = cycle(ids), cycle(ids)
            sides: dict[str, Callable[[], object]] = {
                "send": lambda: own.call("send", to=own.id, text=TEXT),
                "reply": lambda: own.call("send", to="", re=next(to_answer), text=TEXT),
                "ack": lambda: own.call("ack", ids=[next(to_ack)]),
            }
            wall = in_blocks(sides, ROUNDS, [pid])
            print(f"{what}: " + "; ".join(f"{name} {ms(found)}" for name, found in wall.items()))
            limits = {"reply": reply_limit, "ack": TARGET}
            for name in limits:
                at_most(f"{name} / send, {what}", ratio(wall[name], wall["send"]), limits[name])
            if (state := own.call("message", id=ids[0])["state"]) != "replied":
                raise RuntimeError(f"a message with a reply is {state}")

        compare("new mail", [own.send(own.id) for _ in range(ROUNDS + 10)], TARGET)
        backlog = [own.send(own.id) for _ in range(BACKLOG)]
        compare(f"the oldest of {BACKLOG} unread", backlog, OLDEST_LIMIT)


def receipts(base: Path) -> None:
    """What became of one of a million messages."""
    state = str(base / "state")
    store = Store(f"{state}/node.db")
    folders = {kind: StateMail(DEFAULTS, state, kind) for kind in FOLDERS}
    for folder in folders.values():
        folder.ensure()
    place = NodePlace(base, "vm")
    index = MessageIndex(state, {kind: place.client("reader").with_folder(folder) for kind, folder in folders.items()})
    index.update()
    named = ((number, _id(number), _id(number - 1)) for number in range(1, RECORDS + 1))
    rows = ((own, "instance", "u", number, 0, own, re, "v", "n", "", "2026", "", "", "") for number, own, re in named)
    with index._transaction() as database:
        database.executemany(f"INSERT INTO messages VALUES ({', '.join('?' * 14)})", rows)
    fates = Fates(index, sees_record=lambda _: True, is_paused=lambda _: False)
    messages = MessageQueries(Receipts(index, store, MuteLists(store, time.time), time.time, "n"), fates)
    sender = claimed("v", "n")
    times = [timed(partial(messages.facts, sender, _id(1 + number * 997 % RECORDS))) for number in range(ROUNDS)]
    receipt = messages.facts(sender, _id(1))
    if receipt is None or receipt.state != "replied":
        raise RuntimeError(f"wrong receipt: {receipt}")
    index.close()
    store.close()
    print(f"a receipt among {RECORDS} messages: {ms(times)}")
    at_most("a receipt", statistics.median(times) * 1e3, RECEIPT_TARGET_MS, "ms")


def turns(base: Path) -> None:
    """The end of a turn in which a subagent has read none of its mail, while others go on sending."""
    place = unlimited_place(base, "vm")
    with place.running() as pid, closing(Sender(place)) as others, closing(Sender(place, others.id)) as own:
        own.call("turn", action="begin", agent_id="a1")
        for _ in range(LEFT):
            own.send(f"{own.id}/a1")
        others.call("service", action="register", name="guard", **own.process)
        until_idle(pid)
        ended = threading.Event()
        meanwhile: list[float] = []

        def go_on() -> None:
            while not (ended.is_set() and meanwhile):
                meanwhile.append(timed(lambda: others.send("guard")))

        with ThreadPoolExecutor(1) as pool:
            sending = pool.submit(go_on)
            try:
                took_s = timed(lambda: own.call("turn", action="end", agent_id="a1"))
            finally:
                ended.set()
            sending.result()
    mailbox = Path(StateMail(DEFAULTS, str(place.base / "state" / "sotbus"), "instance").inbox(own.id))
    if (count := mailbox.read_bytes().count(b"\n")) != LEFT:
        raise RuntimeError(f"the session got {count} of its subagent's {LEFT} messages")
    print(f"the end of a turn with {LEFT} unread messages: {took_s:.2f} s; sends to others meanwhile: {ms(meanwhile)}")
    at_most("the end of a turn", took_s, TURN_TARGET_S, "s")


def _id(number: int) -> str:
    """A message ID that sorts by its time, as a node's do."""
    return f"{number:026}"


BENCHMARKS = (follows, receipts, turns)
