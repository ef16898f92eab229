"""Contract tests for a plugin's ``Delivery``: a confirmed message is stored, and no message is stored partially."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
import trio

from sotbus.errors import SotbusError
from sotbus.plugin.defaults import DefaultFolder
from sotbus.protocols import BoxFacts, Delivery, Destination, Filing, Receipt
from sotbus.testing.blocking import REMEDY, watch_blocking
from sotbus.testing.failures import in_time, trio_test
from sotbus.testing.fakes import FakeInbound
from sotbus.testing.io_watch import record_io

LONG_S = 20.0
"""A deadline, in seconds, that only a faulty delivery reaches."""

QUICK_S = 0.3
"""The deadline, in seconds, of a delivery that is expected to time out."""

BAD_HANDLES = ("", "-a", "a b", "a/b", "..", "x" * 65, "a\nb", "é")
"""Names that break the handle rule (sot-comm v1, Handles)."""

STORED_FIRST = "store the whole message, unchanged and once, before deliver returns"

MORE = {"thread": "01ARZ3NDEKTSV4RRFFQ69G5FAV", "re": "01ARZ3NDEKTSV4RRFFQ69G5FAW", "error": True}
"""The further fields of a reply. Without them, its asker would not recognise it."""

KEEP_MORE = "store every field of filing.more with the message"

TEXTS = (
    "plain",
    "two\nlines",
    'tab\tquote"back\\slash',
    "ünïcødé \N{SNOWMAN} \N{GRINNING FACE}",
    "\x7f\x01",
    "x" * 10_000,
)


@dataclass(frozen=True)
class Mailbox:
    """A mailbox that the delivery under test can reach.

    :param destination: the mailbox's location.
    :param read_back: returns its messages, oldest first, as mappings with the keys ``from``, ``to`` and ``msg``; raises
        if a stored message is incomplete.
    :param blocked: returns a context manager in which filing is impossible, for example because the lock is held or the
        peer does not respond.
    :param box: the ``BoxFacts`` with which the delivery was created, with a temporary folder as ``comm_home``. Without
        it, the test that the node's own mail reaches that folder is skipped.
    :param read_more: returns the stored ``Filing.more`` of each message, oldest first. It is not needed if
        ``read_back`` returns whole inbox lines, which have those fields under the key ``sotbus``.
    """

    destination: Destination
    read_back: Callable[[], Sequence[Mapping[str, Any]]]
    blocked: Callable[[], AbstractContextManager[object]]
    box: BoxFacts | None = None
    read_more: Callable[[], Sequence[Mapping[str, Any]]] | None = None

    def texts(self) -> list[str]:
        """Return the text of each message."""
        return [message["msg"] for message in self.read_back()]


class DeliveryContract:
    """Subclass as ``class TestMine(DeliveryContract)`` and define the fixtures ``delivery`` and ``mailbox``."""

    late_s = 2.0
    """How long after its deadline a call may return, in seconds."""

    @pytest.fixture
    def delivery(self) -> Delivery:
        """The ``Delivery`` implementation under test."""
        pytest.fail(f"{type(self).__name__} must define the fixture `delivery`: the delivery to test")

    @pytest.fixture
    def mailbox(self) -> Mailbox:
        """An empty mailbox that the ``Delivery`` under test can write to."""
        pytest.fail(
            f"{type(self).__name__} must define the fixture `mailbox`: an empty Mailbox that the delivery can reach"
        )

    @trio_test
    async def test_it_has_the_members_of_a_delivery(self, delivery: Delivery) -> None:
        assert isinstance(delivery, Delivery)

    @trio_test
    async def test_it_says_without_io_whether_it_reaches_a_mailbox(self, delivery: Delivery, mailbox: Mailbox) -> None:
        elsewhere = replace(mailbox.destination, node="no-such-node.contract")
        rule = "reaches must be true for the delivery's own destinations only, and do no I/O"
        assert record_io(lambda: delivery.reaches(mailbox.destination)) == (True, []), rule
        assert record_io(lambda: delivery.reaches(elsewhere)) == (False, []), rule

    @trio_test
    async def test_a_receipt_says_what_became_of_a_message_and_where(
        self, delivery: Delivery, mailbox: Mailbox
    ) -> None:
        receipt = await _deliver(delivery, _filing(mailbox))
        assert isinstance(receipt, Receipt)
        assert receipt.outcome in {"delivered", "queued"}
        assert receipt.where

    @trio_test
    async def test_a_message_is_there_when_its_receipt_is(self, delivery: Delivery, mailbox: Mailbox) -> None:
        for count, text in enumerate(TEXTS, 1):
            await _deliver(delivery, _filing(mailbox, text))
            assert mailbox.texts() == list(TEXTS[:count]), STORED_FIRST

    @trio_test
    async def test_mail_for_its_own_node_reaches_the_comm_folder(self, delivery: Delivery, mailbox: Mailbox) -> None:
        if (box := mailbox.box) is None:
            pytest.skip("needs Mailbox.box, the BoxFacts with which the delivery was created")
        own = replace(mailbox.destination, node=box.name)
        if not delivery.reaches(own):
            return  # the node files its own mail
        filing = replace(_filing(mailbox, "for poll"), node=own.node, via="contract.peer", more=MORE)
        await _deliver(delivery, filing)
        inbox = Path(DefaultFolder(box.comm_home).inbox(own.mailbox))
        lines = _lines_in(inbox)
        assert [line["msg"] for line in lines] == ["for poll"], (
            f"mail for this node, {box.name}, must reach {inbox}, where 'sotbus poll' reads it; "
            "pass it on to a FolderDelivery, or make reaches false for box.name"
        )
        fields = lines[0].get("sotbus", {})
        assert {key: fields.get(key) for key in MORE} == MORE, KEEP_MORE
        assert fields.get("via") == filing.via, "store filing.via, or mail from another node passes for local mail"
        assert lines[0].get("repo") == filing.repo, "store filing.repo"

    @trio_test
    async def test_a_message_keeps_its_further_fields(self, delivery: Delivery, mailbox: Mailbox) -> None:
        # With an ID, an inbox line has the key "sotbus" even if the fields were dropped.
        await _deliver(delivery, replace(_filing(mailbox), message_id="contract-1", more=MORE))
        [message] = mailbox.read_back()
        if mailbox.read_more is not None:
            [fields] = mailbox.read_more()
        elif "sotbus" in message:
            fields = message["sotbus"]
        else:
            pytest.skip("needs Mailbox.read_more, which returns the stored Filing.more of each message")
        assert {key: fields.get(key) for key in MORE} == MORE, KEEP_MORE

    @trio_test
    async def test_a_message_names_its_sender_and_its_recipient(self, delivery: Delivery, mailbox: Mailbox) -> None:
        await _deliver(delivery, _filing(mailbox))
        [message] = mailbox.read_back()
        assert (message["from"], message["to"]) == ("contract-sender", mailbox.destination.mailbox)

    @trio_test
    async def test_a_copy_of_a_broadcast_names_no_recipient(self, delivery: Delivery, mailbox: Mailbox) -> None:
        await _deliver(delivery, replace(_filing(mailbox), broadcast=True))
        [message] = mailbox.read_back()
        assert message["to"] == "", "store an empty 'to' if filing.broadcast is set"

    @trio_test
    async def test_a_message_with_an_id_is_filed_once_however_often_it_is_asked(
        self, delivery: Delivery, mailbox: Mailbox
    ) -> None:
        one = replace(_filing(mailbox, "one"), message_id="contract-1")
        for filing in (one, one, _filing(mailbox, "other"), one, replace(one, text="two", message_id="contract-2")):
            await _deliver(delivery, filing)
        refused = await _is_refused(delivery, replace(one, text="another text under the same ID"))
        assert mailbox.texts() == ["one", "other", "two"], "store a message with a message_id only once"
        assert refused, "raise a SotbusError if the message_id belongs to another message"

    @trio_test
    async def test_a_repeated_message_gets_the_first_receipt(self, delivery: Delivery, mailbox: Mailbox) -> None:
        filing = replace(_filing(mailbox), message_id="contract-1")
        first = await _deliver(delivery, filing)
        assert await _deliver(delivery, filing) == first, "return the first receipt for a repeated message_id"

    @trio_test
    async def test_messages_side_by_side_are_each_filed_once(self, delivery: Delivery, mailbox: Mailbox) -> None:
        texts = [f"message {number}" for number in range(20)]
        async with trio.open_nursery() as nursery:
            for text in texts:
                nursery.start_soon(_deliver, delivery, _filing(mailbox, text))
        assert sorted(mailbox.texts()) == sorted(texts), STORED_FIRST

    @trio_test
    @pytest.mark.parametrize("handle", BAD_HANDLES, ids=lambda handle: ascii(handle[:8]))
    async def test_a_recipient_that_is_no_handle_is_refused(
        self, delivery: Delivery, mailbox: Mailbox, handle: str
    ) -> None:
        refused = await _is_refused(delivery, replace(_filing(mailbox), to=handle))
        assert refused, "raise BadHandle unless is_handle(filing.to)"
        assert mailbox.texts() == []

    @trio_test
    async def test_what_cannot_be_filed_by_the_deadline_is_an_error(self, delivery: Delivery, mailbox: Mailbox) -> None:
        rule = "deliver must return or raise within deadline_s seconds"
        with mailbox.blocked(), in_time(QUICK_S + self.late_s, rule), pytest.raises(SotbusError):
            await delivery.deliver(_filing(mailbox, "too late"), QUICK_S)
        await _deliver(delivery, _filing(mailbox, "in time"))
        assert mailbox.texts() == ["in time"]

    @trio_test
    async def test_it_does_not_block_trio_while_it_waits(self, delivery: Delivery, mailbox: Mailbox) -> None:
        for _ in range(3):  # a busy machine or a first import may delay one attempt
            with mailbox.blocked(), trio.move_on_after(QUICK_S), watch_blocking() as watch, suppress(SotbusError):
                await delivery.deliver(_filing(mailbox), QUICK_S)
            assert not watch.waits, f"deliver blocks trio's thread in {watch.waits[0]}; {REMEDY}"
            if watch.longest_step_s < QUICK_S * 0.8:
                return
        pytest.fail(f"deliver blocks trio's thread while it waits for the mailbox; {REMEDY}")

    @trio_test
    async def test_a_cancelled_filing_is_whole_or_not_there(self, delivery: Delivery, mailbox: Mailbox) -> None:
        filed, asked = [], []
        for number in range(20):
            text = f"cancelled {number} " + "x" * 2000
            asked.append(text)
            with trio.CancelScope(deadline=trio.current_time() + number * 0.0002):
                await _deliver(delivery, _filing(mailbox, text))
                filed.append(text)
        await _deliver(delivery, _filing(mailbox, "last"))
        texts = mailbox.texts()
        assert texts[-1:] == ["last"], STORED_FIRST
        rule = "a cancelled deliver must store all of its message once, or none of it"
        assert len(set(texts)) == len(texts), rule
        assert set(filed) <= set(texts[:-1]) <= set(asked), rule

    @trio_test
    async def test_serving_ends_by_itself_or_when_cancelled(self, delivery: Delivery, mailbox: Mailbox) -> None:
        with trio.fail_after(QUICK_S + self.late_s), trio.move_on_after(QUICK_S):
            await delivery.serve(FakeInbound())
        await _deliver(delivery, _filing(mailbox, "after"))
        assert mailbox.texts() == ["after"]


def _filing(mailbox: Mailbox, text: str = "hello") -> Filing:
    to = mailbox.destination
    return Filing("contract-sender", to.mailbox, "/contract/project", text, node=to.node)


def _lines_in(inbox: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in inbox.read_bytes().splitlines()] if inbox.exists() else []


async def _is_refused(delivery: Delivery, filing: Filing) -> bool:
    try:
        await _deliver(delivery, filing)
    except SotbusError:
        return True
    return False


async def _deliver(delivery: Delivery, filing: Filing) -> Receipt:
    """Deliver one message. Fail the test if the call runs long past its deadline."""
    with trio.fail_after(2 * LONG_S):
        return await delivery.deliver(filing, LONG_S)
