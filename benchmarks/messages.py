"""What follows a message: replies, acknowledgements and receipts, and the end of a subagent's turn with much mail."""

from __future__ import annotations

import os
import statistics
import threading
import time
from functools import partial
from pathlib import Path

from benchmarks.harness import at_most, ms, ratio, timed
from benchmarks.node_place import NodePlace, ask
from sotbus.comm.state_mail import FOLDERS, StateMail
from sotbus.machine.processes import start_ticks
from sotbus.node.messages.index import MessageIndex
from sotbus.node.messages.messages import Messages, Party
from sotbus.node.messages.mutes import Mutes
from sotbus.node.messages.receipts import Receipts
from sotbus.node.store.store import Store

ROUNDS = 300
TARGET = 1.5
TEXT = "x" * 200

RECORDS = 1_000_000
RECEIPT_TARGET_MS = 5.0

LEFT = 1000
TURN_TARGET_S = 1.0


def follows(base: Path) -> bool:
    """A reply and an acknowledgement beside a send, each on a connection that is kept."""
    place = NodePlace(base, "vm")
    with place.running(), place.connect_to(str(Path(place.socket).with_name("agent.sock"))) as agents:
        address = ask(agents, "register", {"harness": "claude", **_own()})["address"]
        wall: dict[str, list[float]] = {"send": [], "reply": [], "ack": []}

        def measure(name: str, op: str, **payload: object) -> str:
            """Make one request; the ID of what was sent."""
            begun = time.perf_counter()
            found = ask(agents, op, payload)
            wall[name].append(time.perf_counter() - begun)
            return str(found.get("id"))

        for _ in range(ROUNDS):
            sent = measure("send", "send", to=address, text=TEXT)
            measure("reply", "send", to="", re=sent, text=TEXT)
            measure("ack", "ack", ids=[sent])
    print("; ".join(f"{name}: {ms(found)}" for name, found in wall.items()))
    met = at_most("reply / send", ratio(wall["reply"], wall["send"]), TARGET)
    return at_most("ack / send", ratio(wall["ack"], wall["send"]), TARGET) and met


def receipts(base: Path) -> bool:
    """What became of one of a million messages."""
    state = str(base / "state")
    store = Store(f"{state}/node.db")
    folders = {kind: StateMail(state, kind) for kind in FOLDERS}
    for folder in folders.values():
        folder.ensure()
    place = NodePlace(base, "vm")
    index = MessageIndex(state, {kind: place.client("reader").with_folder(folder) for kind, folder in folders.items()})
    index.update()
    named = ((number, _id(number), _id(number - 1)) for number in range(1, RECORDS + 1))
    rows = ((own, "instance", "u", number, 0, own, re, "v", "n", "", "2026", "", "") for number, own, re in named)
    with index._transaction() as database:
        database.executemany(f"INSERT INTO messages VALUES ({', '.join('?' * 13)})", rows)
    messages = Messages(Receipts(index, store, Mutes(store, time.time), time.time, "n"))
    party = Party("v", "n", frozenset())
    times = [timed(partial(messages.facts, party, _id(1 + number * 997))) for number in range(ROUNDS)]
    index.close()
    store.close()
    print(f"a receipt among {RECORDS} messages: {ms(times)}")
    return at_most("a receipt, in ms", statistics.median(times) * 1e3, RECEIPT_TARGET_MS)


def turns(base: Path) -> bool:
    """The end of a turn in which a subagent has read none of its mail, while others go on sending."""
    place = NodePlace(base, "vm")
    path = str(Path(place.socket).with_name("agent.sock"))
    with place.running(), place.connect_to(path) as agents, place.connect_to(path) as others:
        address = ask(agents, "register", {"harness": "claude", **_own()})["address"]
        ask(agents, "turn", {"action": "begin", "agent_id": "a1"})
        parent, _, node = address.partition("@")
        for _ in range(LEFT):
            ask(agents, "send", {"to": f"{parent}/a1@{node}", "text": TEXT})
        ask(others, "service", {"action": "register", "name": "guard", **_own()})
        ended = threading.Event()
        meanwhile: list[float] = []

        def go_on() -> None:
            while not ended.is_set():
                meanwhile.append(timed(lambda: ask(others, "send", {"to": "guard", "text": TEXT})))

        sender = threading.Thread(target=go_on)
        sender.start()
        took_s = timed(lambda: ask(agents, "turn", {"action": "end", "agent_id": "a1"}))
        ended.set()
        sender.join()
    print(f"the end of a turn with {LEFT} unread messages: {took_s:.2f} s; sends to others meanwhile: {ms(meanwhile)}")
    return at_most("the end of a turn, in s", took_s, TURN_TARGET_S)


def _id(number: int) -> str:
    """A message ID that sorts by its time, as a node's do."""
    return f"{number:026}"


def _own() -> dict[str, int]:
    return {"pid": os.getpid(), "start": int(start_ticks(os.getpid()) or 0)}


BENCHMARKS = (follows, receipts, turns)
