"""The deliveries of this tree, and the fake, under their contract."""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio
import trio.testing

from sotbus.api import (
    BoxFacts,
    Delivery,
    Destination,
    Filing,
    FilingFailed,
    FlockManager,
    FolderDelivery,
    NotHere,
    SotbusError,
)
from sotbus.comm import Folder
from sotbus.folder.settings import Settings
from sotbus.plugin.folder_delivery import NODE_WRITER
from sotbus.plugin.guards import GuardedDelivery
from sotbus.state.filing.batch import WriteTarget
from sotbus.state.filing.writer import FolderWriter, Workers
from sotbus.state.store.store import Store
from sotbus.testing import DeliveryContract, FakeDelivery, FakeInbound, Mailbox

pytestmark = pytest.mark.never_rerun

FILING = Filing("sender", "reader", "/project", "hello")


class TestFolder(DeliveryContract):
    @pytest.fixture
    def folder(self, tmp_path: Path) -> Folder:
        return Folder(str(tmp_path / "comm"))

    @pytest.fixture
    def delivery(self, folder: Folder) -> Delivery:
        manager = FlockManager("none@0123456789abcdef0123456789abcdef")
        return FolderDelivery(folder, "ann.vm", lambda: manager)

    @pytest.fixture
    def mailbox(self, folder: Folder) -> Mailbox:
        def read_back() -> list[dict[str, str]]:
            """Every line as it is on disk."""
            if not os.path.exists(folder.inbox("reader")):
                return []
            *lines, end = Path(folder.inbox("reader")).read_bytes().split(b"\n")
            assert end == b"", "the last line has no end"
            return [json.loads(line) for line in lines]

        @contextmanager
        def blocked() -> Iterator[None]:
            folder.ensure()
            with FlockManager("none@another").hold(folder.inbox_lock("reader"), True, 0.0):
                yield

        return Mailbox(Destination("ann.vm", "reader"), read_back, blocked, BoxFacts("vm", "ann", None, folder.root))


class Archive:
    """A delivery that keeps a copy of this node's mail."""

    def __init__(self, folder):
        self.folder, self.reaches, self.serve, self.copies = folder, folder.reaches, folder.serve, []

    async def deliver(self, filing, deadline_s):
        receipt = await self.folder.deliver(filing, deadline_s)
        self.copies.append(filing)
        return receipt


class TestWrapper(TestFolder):
    @pytest.fixture
    def delivery(self, folder):
        return Archive(FolderDelivery(folder, "ann.vm", lambda: FlockManager("none@here")))


class TestOwnMailboxes(TestFolder):
    """The node's own mailboxes: the same folder, in batches."""

    @pytest.fixture
    async def delivery(self, folder: Folder, tmp_path: Path) -> AsyncIterator[Delivery]:
        folder.ensure()
        manager = FlockManager("none@0123456789abcdef0123456789abcdef")
        store = Store(str(tmp_path / "state" / "node.db"))
        target = WriteTarget(folder, lambda: manager, store, Settings())
        batched = FolderWriter(target, Workers(trio.CapacityLimiter(8)))
        async with trio.open_nursery() as nursery:
            await nursery.start(batched.run)
            NODE_WRITER.set((folder.root, batched.write))  # fixtures share the test's context
            yield FolderDelivery(folder, "ann.vm", lambda: manager)
            nursery.cancel_scope.cancel()
        store.close()


def fake_mailbox(fake: FakeDelivery) -> Mailbox:
    """A mailbox on another node, which may be stored anywhere."""
    here = BoxFacts("here", "ann", None, "/nowhere")
    return Mailbox(Destination("vm", "reader"), lambda: fake.mailboxes.get("reader", []), fake.blocked, here)


class TestFake(DeliveryContract):
    @pytest.fixture
    def delivery(self) -> FakeDelivery:
        return FakeDelivery("vm")

    @pytest.fixture
    def mailbox(self, delivery: FakeDelivery) -> Mailbox:
        return fake_mailbox(delivery)


class TestGuarded(DeliveryContract):
    @pytest.fixture
    def fake(self) -> FakeDelivery:
        return FakeDelivery("vm", outcome="queued")

    @pytest.fixture
    def delivery(self, fake: FakeDelivery) -> Delivery:
        return GuardedDelivery("plugin 'fake'", fake, print)

    @pytest.fixture
    def mailbox(self, fake: FakeDelivery) -> Mailbox:
        return fake_mailbox(fake)


async def test_the_fake_delivery_raises_an_injected_error_once_and_files_nothing() -> None:
    fake = FakeDelivery()
    fake.fail(NotHere("no box knows that handle: reader"))
    with pytest.raises(NotHere):
        await fake.deliver(FILING, 1.0)
    assert fake.mailboxes == {}
    assert (await fake.deliver(FILING, 1.0)).where == "fake:fake/reader"


async def test_the_fake_waits_its_delay_and_fails_past_its_deadline(autojump_clock: object) -> None:
    fake = FakeDelivery(delay_s=10.0)
    with pytest.raises(FilingFailed, match="timed out after 5s"):
        await fake.deliver(FILING, 5.0)
    assert (await fake.deliver(FILING, 15.0)).outcome == "delivered"


async def test_the_fake_delivery_passes_arrivals_to_its_inbound_handler() -> None:
    fake, inbound = FakeDelivery(), FakeInbound()
    with pytest.raises(SotbusError, match="is not serving"):
        await fake.arrive("peer", b"hello")
    async with trio.open_nursery() as serving:
        serving.start_soon(fake.serve, inbound)
        await trio.testing.wait_all_tasks_blocked()
        assert await fake.arrive("peer", b"hello") == b"hello"
        serving.cancel_scope.cancel()
    assert inbound.requests == [("peer", b"hello")]
    assert fake.inbound is None
