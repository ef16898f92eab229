"""The index of a node's messages says what the mailboxes say, whatever became of it."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from support.address_node import AddressNode

from sotbus.comm import Box
from sotbus.core.send.admission import Rates
from sotbus.errors import Refused
from sotbus.folder.mailbox import cursor
from sotbus.links.outages import RateLimited
from sotbus.state.messages.index import FILE, MessageIndex
from sotbus.state.messages.mutes import MuteLists
from sotbus.state.messages.receipts import Receipts, message_state
from sotbus.state.values import Indexed

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"
V = "018f6d2a-77c1-7b3e-9d40-5a1c2b3d4e5f"


@pytest.fixture
def node(tmp_path: Path) -> Iterator[AddressNode]:
    tmp_path.chmod(0o700)
    made = AddressNode(str(tmp_path), Box.here({}))
    made.register(U)
    made.register(V)
    yield made
    made.close()


def inbox(node: AddressNode) -> Path:
    return Path(node.targets["instance"].folder.inbox(U))


def found(index: MessageIndex, message_id: str) -> Indexed:
    one = index.find(message_id)
    assert one is not None
    return one


def again(node: AddressNode) -> MessageIndex:
    """The index of the next node."""
    node.receipts.index.close()
    node.receipts.index = MessageIndex(node.state, node.receipts.index.clients)
    return node.receipts.index


@pytest.mark.parametrize(
    "spoil",
    [
        os.stat,
        os.unlink,
        lambda path: Path(path).write_bytes(b""),
        lambda path: Path(path).write_bytes(b"no database" * 1000),
        lambda path: os.truncate(path, 5000),
    ],
    ids=["whole", "gone", "empty", "garbage", "cut"],
)
def test_a_lost_index_is_rebuilt(node: AddressNode, spoil: Callable[[str], object]) -> None:
    sent = [node.send(V, U, f"text {number}").message_id for number in range(3)]
    assert node.receipts.index.find(sent[0]) is not None
    index = again(node)
    spoil(f"{node.state}/{FILE}")
    assert [found(index, message_id).number for message_id in sent] == [1, 2, 3]


def test_only_what_was_filed_is_found(node: AddressNode) -> None:
    first = node.send(V, U).message_id
    line = inbox(node).read_bytes()
    with inbox(node).open("ab") as file:
        file.write(line.replace(first.encode(), b"torn")[:-1])
    assert node.receipts.index.find("torn") is None
    assert node.receipts.index.find(first) is not None
    with inbox(node).open("ab") as file:
        file.write(b"\n")
    found = node.receipts.index.find("torn")
    assert found is not None
    assert found.number == 2


def test_the_first_message_with_an_id_keeps_it(node: AddressNode) -> None:
    first = node.send(V, U).message_id
    line = inbox(node).read_bytes()
    with inbox(node).open("ab") as file:
        file.write(line.replace(V.encode(), b"another"))
    assert found(node.receipts.index, first).sender == V


def test_a_recreated_mailbox_is_reindexed(node: AddressNode) -> None:
    first, second = node.send(V, U, "one").message_id, node.send(V, U, "two").message_id
    old = node.receipts.index.find(first)
    assert old is not None
    lines = inbox(node).read_bytes().splitlines(keepends=True)
    inbox(node).with_name("new").write_bytes(b"\n" + lines[1])
    inbox(node).with_name("new").rename(inbox(node))
    node.receipts.index.update()
    assert node.receipts.index.line_of(old) is None
    found = node.receipts.index.find(second)
    assert found is not None
    assert (found.number, node.receipts.index.line_of(found)) == (2, lines[1][:-1])


def test_a_state_is_never_guessed(node: AddressNode) -> None:
    asked = node.receipts.index.find(node.send(V, U).message_id)
    assert asked is not None
    path = Path(node.targets["instance"].folder.cursor(U))

    def state() -> str:
        node.receipts.index.update()
        return message_state(node.receipts.of(asked))

    assert state() == "filed"
    for text in (b"7", b"2026-01-01T00:00:00Z"):
        path.write_bytes(text)
        assert state() == "unknown"
    path.write_bytes(cursor.written_form(1, inbox(node).read_bytes()[:-1]))
    assert state() == "shown"
    path.unlink()
    path.mkdir()
    assert state() == "unknown"


def test_old_pruned_messages_are_forgotten(node: AddressNode) -> None:
    first, second = node.send(V, U, "one").message_id, node.send(V, U, "two").message_id
    node.receipts.ack([first], "done")
    node.receipts.expire(time.time() - 60)
    assert node.store.read("SELECT count(*) FROM acks") == [(1,)]
    node.receipts.expire(time.time() + 60)
    assert node.store.read("SELECT count(*) FROM acks") == [(0,)]
    node.receipts.index.close()
    node.receipts.index.close()
    index = node.receipts.index = MessageIndex(node.state, node.receipts.index.clients, 60, lambda: time.time() + 120)
    assert index.find(first) is not None
    lines = inbox(node).read_bytes().splitlines(keepends=True)
    inbox(node).with_name("new").write_bytes(b"\n" + lines[1])
    inbox(node).with_name("new").rename(inbox(node))
    index.update()
    assert [index.known(message_id) is None for message_id in (first, second)] == [True, False]


def test_files_with_invalid_names_are_not_indexed(node: AddressNode) -> None:
    message_id = node.send(V, U).message_id
    Path(os.fsdecode(os.fsencode(inbox(node).parent) + b"/\xff.jsonl")).write_text("{}\n")
    assert node.receipts.index.find(message_id) is not None


def test_a_line_that_replaces_a_truncated_one_is_not_shown(node: AddressNode) -> None:
    first, second = node.send(V, U, "one").message_id, node.send(V, U, "two").message_id
    lines = inbox(node).read_bytes().splitlines(keepends=True)
    Path(node.targets["instance"].folder.cursor(U)).write_bytes(cursor.written_form(2, lines[1][:-1]))
    os.truncate(inbox(node), len(lines[0]))
    third = node.send(V, U, "three").message_id
    node.receipts.index.update()
    found = [node.receipts.index.find(message_id) for message_id in (first, second, third)]
    assert [message_state(node.receipts.of(one)) for one in (found[0], found[2]) if one is not None] == [
        "shown",
        "filed",
    ]


def test_undeliverable_replies_are_stored_once_and_bounded(node: AddressNode) -> None:
    for number in (1, 1, *range(2, 101)):
        assert node.receipts.keep(f"r{number}", "m", "t", b"line")
    assert not node.receipts.keep("r101", "m", "t", b"line")
    assert len(node.receipts.kept("t")) == 100


def test_a_mute_expires_and_survives_a_restart(node: AddressNode) -> None:
    now = 1000.0
    mutes = MuteLists(node.store, lambda: now)
    mutes.add(U, V, 60)
    mutes.add(U, "guard")
    mutes = MuteLists(node.store, lambda: now)
    mutes.load()
    for sender in (V, f"{V}/a1", "guard"):
        with pytest.raises(Refused, match="muted"):
            mutes.check(U, sender)
    mutes.check(V, "guard")
    now += 60
    mutes.check(U, V)
    mutes.expire()
    assert mutes.of(U) == [("guard", 0.0)]
    assert (mutes.remove(U, V), mutes.remove(U, "guard"), mutes.of(U)) == (False, True, [])


@given(st.lists(st.tuples(st.sampled_from("ab"), st.floats(0, 30)), max_size=200), st.integers(1, 20))
@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.too_slow])
def test_no_sender_gets_more_than_its_rate(sends: list[tuple[str, float]], per_minute: int) -> None:
    now = 0.0
    rates = Rates(per_minute, lambda: now)
    taken: dict[str, list[float]] = {"a": [], "b": []}
    for sender, pause in sends:
        now += pause
        with suppress(RateLimited):
            rates.take(sender)
            taken[sender].append(now)
    for times in taken.values():
        for at, first in enumerate(times):
            for later, last in enumerate(times[at:], 1):
                assert later <= per_minute + (last - first) * per_minute / 60 + 1e-6


def test_receipts_are_of_this_message_alone(node: AddressNode) -> None:
    one, other = (node.receipts.index.find(node.send(V, U, text).message_id) for text in ("one", "other"))
    assert one is not None
    assert other is not None
    node.receipts.ack([one.message_id], "first")
    node.receipts.ack([one.message_id], "")
    receipts: Receipts = node.receipts
    assert [(fact.state, fact.by) for fact in receipts.of(one)][1:] == [("acked", "first")]
    assert message_state(receipts.of(other)) == "filed"


def tracking(node: AddressNode) -> MessageIndex:
    """The index as a node makes it: it knows what the node writes."""
    node.receipts.index.close()
    writes = {kind: target.manager() for kind, target in node.targets.items()}
    index = MessageIndex(node.state, node.receipts.index.clients, writes=writes, active=lambda: [U])
    node.receipts.index = index
    return index


def test_only_written_mailboxes_are_read_also_after_a_restart(
    node: AddressNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.send(U, V)
    tracking(node).update()
    before_restart = node.send(V, U).message_id
    writes = node.targets["instance"].manager()
    writes.done(*writes.pending()[0])
    index = tracking(node)
    scanned, scandir = [], os.scandir
    monkeypatch.setattr(os, "scandir", lambda path: scanned.append(os.path.basename(path)) or scandir(path))
    for _ in range(2):
        assert node.receipts.is_taken(before_restart)
        assert index.find(node.send(V, U, id=os.urandom(8).hex()).message_id) is not None
    assert scanned == ["service", "turn"]
    assert writes.pending() == []


def test_a_line_that_a_prune_has_moved_is_found_without_a_scan(node: AddressNode) -> None:
    index = tracking(node)
    first, second = (found(index, node.send(V, U, text).message_id) for text in ("one", "two"))
    lines = inbox(node).read_bytes().splitlines(keepends=True)
    inbox(node).with_name("new").write_bytes(b"\n" + lines[1])
    inbox(node).with_name("new").rename(inbox(node))
    assert (index.line_of(second), index.line_of(first)) == (lines[1][:-1], None)
