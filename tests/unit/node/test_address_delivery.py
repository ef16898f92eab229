"""A text for an address: when its sender has the response, and how much a mailbox takes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from support.address_node import AddressNode, outgoing
from support.agents import U, V

from sotbus.address import Instance
from sotbus.machine.box import Box
from sotbus.node.filing import unread_limit
from sotbus.node.filing.unread_limit import MailboxFull
from sotbus.node.send.outgoing import Dispatch
from sotbus.node.send.pipeline import Pipeline
from sotbus.node.send.sender import Indexed
from sotbus.wire.operations import SendRequest

MAX_UNREAD = 4


@pytest.fixture
def node(tmp_path: Path) -> Iterator[AddressNode]:
    """Two sessions; the first one has a subagent in its turn."""
    tmp_path.chmod(0o700)
    made = AddressNode(str(tmp_path), Box.here({}), MAX_UNREAD)
    session = made.register(U)
    made.children.bind(session.instance, "a1", "reviewer")
    made.children.begin(session, "a1")
    made.register(V)
    yield made
    made.close()


@pytest.mark.parametrize("named", [{}, {"id": "m1"}, {"key": "k1"}])
def test_a_sender_has_its_response_from_the_thread_that_filed_the_text(
    node: AddressNode, named: dict[str, Any]
) -> None:
    """It may ask about the message at once."""
    found: list[Indexed | None] = []
    responses: list[Dispatch] = []

    async def work(delivery: Pipeline) -> Dispatch:
        def respond(sent: Dispatch) -> None:
            assert [line["msg"] for line in node.mail("instance", U)] == ["x"]
            found.append(node.receipts.index.find(sent.message_id))
            responses.append(sent)

        return await delivery.send(outgoing(V, SendRequest(U, "x", **named)), respond)

    sent = node.run(work)
    assert responses == [sent]
    assert [(one.kind, one.mailbox) for one in found if one is not None] == [("instance", U)]


def test_a_text_for_a_subagent_is_handed_over_before_its_sender_has_the_response(node: AddressNode) -> None:
    early: list[Dispatch] = []

    async def work(delivery: Pipeline) -> Dispatch:
        request = SendRequest(f"{U}/a1", "x")
        return await delivery.send(outgoing(V, request), early.append)

    assert node.run(work).kind == "subagent"
    assert early == []


def test_a_mailbox_is_not_read_to_know_that_it_takes_another_text(node: AddressNode) -> None:
    node.send(V, U, "1")
    node.send(V, U, "2")
    with patch.object(unread_limit, "open_regular", side_effect=AssertionError):
        node.send(V, U, "3")


def test_a_mailbox_takes_exactly_as_many_texts_as_it_may_whoever_files_them(node: AddressNode) -> None:
    node.send(V, U, "1")
    node.send(V, f"{U}/a1", "2")
    node.children.end(Instance(U), "a1")
    node.hand_over.run(f"{U}/a1")
    for number in range(3, MAX_UNREAD + 1):
        node.send(V, U, str(number))
    with pytest.raises(MailboxFull):
        node.send(V, U, "one more")
    assert len(node.mail("instance", U)) == MAX_UNREAD
