"""A text for an address: when its sender has the response, and how much a mailbox takes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from support.address_node import AddressNode, outgoing
from support.agents import U, V

from sotbus.comm import Box
from sotbus.core.send.pipeline import Pipeline
from sotbus.state.filing import unread_limit
from sotbus.state.filing.unread_limit import MailboxFull
from sotbus.state.values import Indexed
from sotbus.wire.address import Instance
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
def test_a_message_can_be_found_as_soon_as_its_send_returns(node: AddressNode, named: dict[str, Any]) -> None:
    async def work(delivery: Pipeline) -> Indexed | None:
        sent = await delivery.send(outgoing(V, SendRequest(U, "x", **named)))
        assert [line["msg"] for line in node.mail("instance", U)] == ["x"]
        return node.receipts.index.find(sent.message_id)

    found = node.run(work)
    assert found is not None
    assert (found.kind, found.mailbox) == ("instance", U)


def test_the_unread_limit_check_does_not_reread_the_mailbox(node: AddressNode) -> None:
    node.send(V, U, "1")
    node.send(V, U, "2")
    with patch.object(unread_limit, "shared_files", **{"open.side_effect": AssertionError}):
        node.send(V, U, "3")


def test_the_unread_limit_is_exact_whoever_files_the_messages(node: AddressNode) -> None:
    node.send(V, U, "1")
    node.send(V, f"{U}/a1", "2")
    node.children.end(Instance(U), "a1")
    node.hand_over.run(f"{U}/a1")
    for number in range(3, MAX_UNREAD + 1):
        node.send(V, U, str(number))
    with pytest.raises(MailboxFull):
        node.send(V, U, "one more")
    assert len(node.mail("instance", U)) == MAX_UNREAD
