"""What is sent under an ID or a key: one message, in one mailbox, whatever moves meanwhile."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from support.address_node import AddressNode, Folder, outgoing

from sotbus.comm import Box
from sotbus.core.send.pipeline import Pipeline
from sotbus.core.send.repeats import IdempotencyKey, Repeats
from sotbus.errors import Conflict
from sotbus.state.store.migrations import MIGRATIONS
from sotbus.state.store.store import Store
from sotbus.state.values import Dispatch
from sotbus.wire.operations import SendRequest

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
V = "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"


class Node(AddressNode):
    """Two sessions, and a label that moves from one to the other whenever somebody asks whose it is."""

    def __init__(self, folder):
        super().__init__(str(folder), Box.here({}))
        self.asked = 0
        self.view.recent = self._move

    def _move(self):
        self.asked += 1
        self.register(U, label="design" if self.asked % 2 else "")
        self.register(V, label="" if self.asked % 2 else "design")
        return Folder().recent()

    def lines(self) -> list[str]:
        paths = Path(self.state, "mail", "instance").glob("*.jsonl")
        return [json.loads(line)["sotbus"]["id"] for path in paths for line in path.read_text().splitlines()]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    tmp_path.chmod(0o700)
    made = Node(tmp_path)
    yield made
    made.close()


async def send(delivery: Pipeline, text: str = "once", **named: Any) -> Dispatch:
    request = SendRequest("design", text, **named)
    return await delivery.send(outgoing(U, request))


@pytest.mark.never_rerun
@pytest.mark.parametrize("name", ["id", "key"])
def test_concurrent_requests_are_filed_once_while_a_label_moves(node: Node, name: str) -> None:
    sent: dict[int, list[Dispatch]] = {number: [] for number in range(8)}

    async def work(delivery: Pipeline) -> None:
        async def request(number: int) -> None:
            answer = await send(delivery, **{name: f"m{number}"})
            sent[number].append(answer._replace(to_name=""))  # each attempt looks it up

        async with trio.open_nursery() as nursery:
            for number in sent:
                for _ in range(3):
                    nursery.start_soon(request, number)

    node.run(work)
    assert all(len(answers) == 3 and len(set(answers)) == 1 for answers in sent.values())
    assert sorted(node.lines()) == sorted(answers[0].message_id for answers in sent.values())


def test_a_key_sent_with_a_known_id_is_bound_to_that_message(node: Node) -> None:
    async def work(delivery: Pipeline) -> None:
        first = await send(delivery, id="m1")
        assert await send(delivery, id="m1", key="k1") == first
        assert await send(delivery, id="m1", key="k2") == first
        assert [await send(delivery, key=key) for key in ("k1", "k2")] == [first, first]
        with pytest.raises(Conflict, match="the key k1 was already used"):
            await send(delivery, "another text", key="k1")
        with pytest.raises(Conflict, match="the message ID m1 was already used"):
            await send(delivery, "another text", id="m1", key="k3")

    node.run(work)
    assert node.lines() == ["m1"]


async def test_keys_from_the_previous_release_are_recognised(tmp_path: Path) -> None:
    tmp_path.chmod(0o700)
    path, now = str(tmp_path / "node.db"), time.time()
    old = Store(path, migrations=MIGRATIONS[:3])
    columns = "message_id, sender, target, key, text_hash, kind, mailbox, address, waits, name, at"
    rows = [("m1", U, "design", "k", b"h", "instance", V, f"{V}@u.vm", "", "one", at) for at in (now,)]
    rows.append(("m2", U, "design", "", b"h", "instance", V, f"{V}@u.vm", "", "one", now - 90_000))
    marks = ", ".join("?" * 11)
    old.change(lambda database: database.executemany(f"INSERT INTO sends ({columns}) VALUES ({marks})", rows))
    old.close()
    store = Store(path)
    sends = Repeats(store, None, None)
    first = Dispatch("m1", "instance", V, f"{V}@u.vm", "", "one")
    async with sends.claim(IdempotencyKey(U, "design", b"h", "k", None), float("inf")) as earlier:
        assert earlier == first
    assert await sends.by_id("m2") is not None
    sends.expire()
    assert await sends.by_id("m2") is None
    async with sends.claim(IdempotencyKey(U, "design", b"h", "k", None), float("inf")) as earlier:
        assert earlier == first
    store.close()


async def test_forgetting_a_message_frees_its_key_at_a_cost_independent_of_other_keys(node: Node) -> None:
    store, sent = node.store, Dispatch("m1", "remote", "", f"{V}@u.gpu", "", "one")
    sends, once = Repeats(store, None, None), IdempotencyKey(U, "design", b"h", "k", None)

    async def steps_to_forget() -> int:
        await sends.record(once, sent)
        steps = []
        store.change(lambda database: database.set_progress_handler(lambda: steps.append(1), 1))
        await sends.forget(once, sent)
        store.change(lambda database: database.set_progress_handler(None, 1))
        assert not store.read("SELECT * FROM send_keys WHERE key = 'k'")
        return len(steps)

    alone = await steps_to_forget()
    others = [(U, "design", f"k{number}", f"other{number}") for number in range(1000)]
    store.change(lambda database: database.executemany("INSERT INTO send_keys VALUES (?, ?, ?, ?)", others))
    assert await steps_to_forget() < 2 * alone
