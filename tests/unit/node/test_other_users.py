"""The quotas of unread mail, the mutes and the notifications for other users' senders."""

from dataclasses import replace
from unittest.mock import patch

import pytest
from support.address_node import AddressNode
from support.agents import U, V

from sotbus.comm import Box
from sotbus.errors import BadRequest
from sotbus.protocols import Filing
from sotbus.state.filing.batch import FilingQueue, GroupCommit, WaitingFiling
from sotbus.state.filing.unread_limit import Quota, UnreadLimit
from sotbus.state.values import Sender
from sotbus.supervision.notify import wording
from sotbus.wire.address import Name


@pytest.fixture
def node(tmp_path):
    tmp_path.chmod(0o700)
    made = AddressNode(str(tmp_path), Box.here({}), max_unread=10)
    yield made
    made.close()


def write_batch(target, quotas, text="text"):
    """Write one message for each quota in one batch, and return which were filed."""
    queue = FilingQueue()
    filings = [WaitingFiling(Filing("a", "box", "r", text), ("", "box"), "ts", float("inf")) for _ in quotas]
    for filing, quota in zip(filings, quotas, strict=True):
        filing.quota = quota
        queue.put(filing)
    GroupCommit(target, "box", queue, waits=True).run()
    return [filing.error is None for filing in filings]


def test_refused_messages_use_none_of_the_room_that_is_kept(node):
    filed = write_batch(node.targets["service"], [Quota.GUARDED] * 12 + [Quota.WHOLE] * 2 + [Quota.UNLIMITED])
    assert filed == [True] * 9 + [False] * 3 + [True, False, True]


def test_a_tenth_of_the_bytes_is_kept_too(node):
    target = replace(node.targets["service"], unread_limit=UnreadLimit(1000, 10_000))
    assert write_batch(target, [Quota.GUARDED] * 10 + [Quota.WHOLE], "x" * 900) == [True] * 9 + [False, True]


def test_unlimited_mail_is_not_counted_until_limited_mail_comes(node):
    target = node.targets["service"]
    write_batch(target, [Quota.WHOLE] * 2)
    with patch.object(UnreadLimit, "room", side_effect=AssertionError):
        assert all(write_batch(target, [Quota.UNLIMITED] * 7))
    assert write_batch(target, [Quota.WHOLE] * 2) == [True, False]


@pytest.mark.parametrize("name", ["*", "train-*", "train-?", "train-[12]", f"{V}/*", "论文", "it's", "x y" * 30])
def test_a_mute_that_can_match_no_sender_is_refused(node, name):
    with pytest.raises(BadRequest) as refused:
        node.mutes.add(U, f"{name}@bob.gpu")
    assert refused.value.hint
    assert node.mutes.is_empty


@pytest.mark.parametrize(
    ("muted", "sender", "label"),
    [
        ("train@bob.GPU", f"{V}@bob.gpu", "train"),
        ("Fix/CI now@bob.gpu", f"{V}@bob.gpu", "Fix/CI now"),
        (f"{V}/reviewer@bob.gpu", f"{V}/a1@bob.gpu", "reviewer"),
        (f"{V}/reviewer", f"{V}/a1", "reviewer"),
    ],
)
def test_a_mute_matches_its_sender_and_no_other(node, muted, sender, label):
    node.mutes.add(U, muted)
    assert node.mutes.until(U, sender, label) is not None
    assert node.mutes.until(U, sender, "other") is None


@pytest.mark.parametrize("kind", ["stalled", "paused", "job"])
def test_a_long_name_in_a_notice_cannot_hide_its_node(kind):
    sender = Sender("service", Name("sotbus"), "bob.fs", is_remote=True)
    assert "bob.fs" in wording.mail(sender, {"kind": kind, "name": "web" + " " * 300}, "", is_own=False).line
