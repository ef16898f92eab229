"""What is sent under an ID or a key: one message, in one mailbox, whatever moves meanwhile."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from sotbus.address import Instance
from sotbus.comm.client import Client
from sotbus.comm.settings import Settings
from sotbus.errors import Conflict
from sotbus.machine.box import Box
from sotbus.machine.process_id import Processes
from sotbus.machine.processes import start_ticks
from sotbus.node.filing.mailbox_writer import Workers
from sotbus.node.filing.unread_limit import UnreadLimit
from sotbus.node.messages.index import MessageIndex
from sotbus.node.messages.mutes import Mutes
from sotbus.node.messages.rates import Rates
from sotbus.node.messages.receipts import Receipts
from sotbus.node.recipients.address_delivery import AddressDelivery
from sotbus.node.recipients.admission import Admission
from sotbus.node.recipients.children import Children
from sotbus.node.recipients.directory import Recipients
from sotbus.node.recipients.instances import Instances, Registration
from sotbus.node.recipients.mailboxes import deliveries, open_mailboxes
from sotbus.node.recipients.sender import Sender
from sotbus.node.recipients.sends import Dispatch, Once, Sends
from sotbus.node.recipients.services import Services
from sotbus.node.store.schema import MIGRATIONS
from sotbus.node.store.store import Store
from sotbus.wire.agent_operations import SendRequest

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
V = "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"
BOUND_S = 20.0


class Node:
    """Two sessions, and a label that moves from one to the other whenever somebody asks whose it is."""

    view = SimpleNamespace(client=SimpleNamespace(settings=Settings()))

    def __init__(self, folder: Path) -> None:
        self.state = str(folder)
        self.store = Store(f"{folder}/node.db")
        self.processes = Processes(Box.here({}))
        self.instances = Instances(self.processes, self.store, time.time)
        self.asked = 0
        self._move()

    def _move(self) -> None:
        """Each of the two sessions is of a process of its own."""
        for conversation, pid, is_one in ((U, os.getpid(), self.asked % 2), (V, os.getppid(), (self.asked + 1) % 2)):
            process = self.processes.named(pid, int(start_ticks(pid) or 0))
            self.instances.register(Registration("claude", conversation, process, "design" if is_one else ""))

    async def snapshot(self, _deadline: float, _since: float | None = None) -> Any:
        """In place of the comm folder's, in which nobody is listed."""
        await trio.lowlevel.checkpoint()
        self.asked += 1
        self._move()
        return SimpleNamespace(folder=SimpleNamespace(agents={}, at=trio.current_time()), is_live=lambda *_: False)

    def run(self, work: Callable[[AddressDelivery], Awaitable[None]]) -> None:
        async def main() -> None:
            targets = open_mailboxes(self.state, self.store, Settings(), UnreadLimit(100, 1 << 20))
            mailboxes = deliveries("u.vm", targets, lambda: Workers(trio.CapacityLimiter(4)))
            services = Services(self.processes, self.store, time.time)
            children = Children(self.instances, self.store, time.time)
            recipients = Recipients("u", "vm", self.instances, services, children)
            sends = Sends(self.store, time.time)
            mutes = Mutes(self.store, time.time)
            own = {
                kind: Client(target.folder, Box.here({}), {}, Settings(), notify=print)
                for kind, target in targets.items()
            }
            receipts = Receipts(MessageIndex(self.state, own), self.store, mutes, time.time)
            admission, folder = (
                Admission(mutes, Rates(600, time.monotonic), Rates(60, time.monotonic)),
                cast("Any", self),
            )
            delivery = AddressDelivery(
                recipients, folder, mailboxes, sends, self.store, time.time, cast("Any", None), admission, receipts
            )
            async with trio.open_nursery() as nursery:
                for mailbox in mailboxes.values():
                    await nursery.start(mailbox.run)
                await work(delivery)
                nursery.cancel_scope.cancel()

        trio.run(main)

    def lines(self) -> list[str]:
        paths = Path(self.state, "mail", "instance").glob("*.jsonl")
        return [json.loads(line)["sotbus"]["id"] for path in paths for line in path.read_text().splitlines()]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    tmp_path.chmod(0o700)
    made = Node(tmp_path)
    yield made
    made.store.close()


async def send(delivery: AddressDelivery, text: str = "once", **named: Any) -> Dispatch:
    request = SendRequest("design", text, **named)
    return await delivery.send(Sender("instance", Instance(U)), request, trio.current_time() + BOUND_S)


@pytest.mark.parametrize("name", ["id", "key"])
def test_requests_at_one_time_are_filed_once_while_a_label_moves(node: Node, name: str) -> None:
    sent: dict[int, list[Dispatch]] = {number: [] for number in range(8)}

    async def work(delivery: AddressDelivery) -> None:
        async def request(number: int) -> None:
            sent[number].append(await send(delivery, **{name: f"m{number}"}))

        async with trio.open_nursery() as nursery:
            for number in sent:
                for _ in range(3):
                    nursery.start_soon(request, number)

    node.run(work)
    assert all(len(answers) == 3 and len(set(answers)) == 1 for answers in sent.values())
    assert sorted(node.lines()) == sorted(answers[0].message_id for answers in sent.values())


def test_a_key_that_comes_with_a_known_id_is_that_messages_from_then_on(node: Node) -> None:
    async def work(delivery: AddressDelivery) -> None:
        first = await send(delivery, id="m1")
        assert await send(delivery, id="m1", key="k1") == first
        assert await send(delivery, id="m1", key="k2") == first
        assert [await send(delivery, key=key) for key in ("k1", "k2")] == [first, first]
        with pytest.raises(Conflict, match="the key k1 is that of another message"):
            await send(delivery, "another text", key="k1")
        with pytest.raises(Conflict, match="the message ID m1 is that of another message"):
            await send(delivery, "another text", id="m1", key="k3")

    node.run(work)
    assert node.lines() == ["m1"]


def test_keys_of_the_release_before_are_known(tmp_path: Path) -> None:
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
    sends = Sends(store, lambda: now)
    first = Dispatch("m1", "instance", V, f"{V}@u.vm", "", "one")
    assert sends.find(Once(U, "design", b"h", "k", None)) == first
    assert sends.by_id("m2") is not None
    sends.expire()
    assert sends.by_id("m2") is None
    assert sends.find(Once(U, "design", b"h", "k", None)) == first
    store.close()
