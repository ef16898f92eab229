import json
from pathlib import Path

import pytest
from sotbus_flag.archive import Archive, sotbus_delivery

from sotbus.api import BoxFacts, Delivery, Destination, Filing, Folder
from sotbus.testing import DeliveryContract, Mailbox


class TestArchive(DeliveryContract):
    @pytest.fixture
    def box(self, tmp_path: Path) -> BoxFacts:
        Folder(str(tmp_path)).ensure()
        return BoxFacts("desk", "ann", "1" * 32, str(tmp_path))

    @pytest.fixture
    def delivery(self, box: BoxFacts) -> Delivery | None:
        return sotbus_delivery(box)

    @pytest.fixture
    def mailbox(self, box: BoxFacts, delivery: Archive, tmp_path: Path) -> Mailbox:
        (inbox := tmp_path / "inbox/bob.jsonl").touch()
        return Mailbox(
            destination=Destination(box.name, "bob"),
            read_back=lambda: [json.loads(line) for line in inbox.read_bytes().splitlines()],
            blocked=lambda: delivery.inner.manager().hold(str(tmp_path / "inbox/bob.lock"), True, 5),
            box=box,
        )

    @pytest.mark.trio
    async def test_a_copy_is_kept(self, delivery: Archive, tmp_path: Path) -> None:
        await delivery.deliver(Filing("ann", "bob", "repo", "hello"), 5)
        assert json.loads((tmp_path / "archive.jsonl").read_text()) == ["ann", "bob", "hello"]
