"""Lookups neither wait for old mail to be indexed nor miss it, and the feed finds all mail through the index."""

import json
import os
import random
import time
from contextlib import closing
from pathlib import Path

import pytest
from support.address_node import AddressNode

from sotbus.bus.feed.filters import sift_ending
from sotbus.bus.feed.reader import BoxReader
from sotbus.comm import Box
from sotbus.state.messages import backlog, lines, stored_mail
from sotbus.state.messages import index as indexing
from sotbus.state.messages.crossings import Crossing
from sotbus.state.messages.index import MessageIndex
from sotbus.state.messages.lines import new_ulid
from sotbus.state.messages.locating import locate
from sotbus.wire import message
from sotbus.wire.id_endings import has_ending

KEYS = [f"{digit * 8}-9a4d-4e7f-8b21-0c5d6e7f8a90" for digit in "abc"]
ORIGIN = {"kind": "instance", "id": KEYS[0], "node": "u.vm"}
START_S = 1_600_000_000


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.setattr(indexing, "PROMPT_BYTES", 2000)
    monkeypatch.setattr(indexing, "OPENING_BYTES", 100)
    monkeypatch.setattr(backlog, "SCANNED_BYTES", 100)
    tmp_path.chmod(0o700)
    with closing(AddressNode(str(tmp_path), Box.here({}), max_unread=10_000)) as made:
        made.receipts.index = MessageIndex(made.state, made.receipts.index.clients, node="u.vm")
        yield made


def inbox(node, key):
    return Path(node.targets["instance"].folder.inbox(key))


def encode(message_id, text="hello", at_s=START_S, **fields):
    return message.encode("x", "y", "r", text, message.stamp(at_s), message_id, more={"origin": ORIGIN, **fields})


def append(node, key, line):
    with inbox(node, key).open("ab") as file:
        file.write(line)


def prune(node, key, chance):
    kept = [chance.choice([line, line, b"\n"]) for line in inbox(node, key).read_bytes().splitlines(keepends=True)]
    new = inbox(node, key).with_suffix(".new")
    new.write_bytes(b"".join(kept))
    new.replace(inbox(node, key))


def write_old_mail(node, count):
    """Write questions, each with a reply in another mailbox, and return their IDs."""
    questions = [new_ulid(START_S + number, "u.vm") for number in range(count)]
    for number, question in enumerate(questions):
        append(node, KEYS[number % 3], encode(question))
        append(node, KEYS[(number + 1) % 3], encode(f"re-{number}", thread=question, re=question))
    return questions


def test_no_request_indexes_all_old_mail(node, monkeypatch):
    questions = write_old_mail(node, 100)
    for key in KEYS:
        node.register(key)
    index, parsed, searched, begun = node.receipts.index, [], [], []
    index.backlog.on_added = lambda: begun.append(True)
    row, scan = lines._row, backlog.Postponed.may_mention
    monkeypatch.setattr(lines, "_row", lambda *given: parsed.append(given) or row(*given))
    monkeypatch.setattr(backlog.Postponed, "may_mention", lambda *given: searched.append(given) or scan(*given))

    old = index.find(questions[7])
    assert old.number == 6
    assert [reply.message_id for reply in index.replies_to(old.message_id)] == ["re-7"]
    assert node.receipts.is_taken("re-50")
    assert not node.receipts.is_taken("unused")
    assert begun

    searched.clear()
    later_s = time.time() + 1
    append(node, KEYS[1], encode(question := new_ulid(later_s, "u.vm")))
    reply = node.send(KEYS[1], KEYS[0], re=question).message_id
    new = index.find(question)
    assert [fact.by for fact in node.receipts.responses(new, fresh=True)] == [reply]
    assert new.number == index.lines_in(str(inbox(node, KEYS[1]))) == 68
    assert not searched
    assert len(parsed) < 10

    index.update()
    assert not index.backlog
    assert len(index.ids_in("instance", KEYS)) == 202


@pytest.mark.parametrize("seed", range(3))
def test_lookups_with_a_backlog_equal_those_of_a_complete_index(node, tmp_path, seed):
    chance, index = random.Random(seed), node.receipts.index
    questions = write_old_mail(node, 30)
    (tmp_path / "other").mkdir()
    with closing(MessageIndex(str(tmp_path / "other"), index.clients)) as complete:
        for step in range(15):
            key, question = chance.choice(KEYS), chance.choice(questions)
            for number in range(chance.choice([0, 1, 15])):
                append(node, key, encode(f"more-{step}-{number}", thread=question, re=question))
            complete.update()
            index.refresh()
            asked = chance.choice([question, *questions])
            lookup, given = chance.choice(
                [("thread", asked), ("replies_to", asked), ("ending_with", asked[-5:].lower())]
            )
            assert getattr(index, lookup)(given) == getattr(complete, lookup)(given) != []
            assert index.find(question) == complete.find(question)


def test_a_line_that_a_prune_has_moved_is_found_in_the_backlog(node):
    questions = write_old_mail(node, 30)
    index = node.receipts.index
    index.update()
    entry = index.find(questions[-3])
    inbox(node, KEYS[0]).write_bytes(b"\n" + inbox(node, KEYS[0]).read_bytes().partition(b"\n")[2])
    assert index.line_of(entry) == encode(questions[-3])[:-1]
    assert index.backlog


def search(reader, typed, **more):
    def is_wanted(entry):
        return any(has_ending(known, typed) for known in (entry.id, entry.thread, entry.link_id))

    with reader.search(is_wanted, None, **more) as found:
        return sorted(entry.line for entry in found)


def write_odd_line(chance, ids, text):
    """Return a line whose ID may be a reused one, which is a copy, or which no node has written."""
    fields = chance.choice([{}, {}, {"passed": "token"}, {"origin": None}])
    line = encode(chance.choice(ids), text, thread=chance.choice([None, *ids]), **fields)
    return chance.choice([line, line, line, json.dumps(json.loads(line)).encode() + b"\n"])


@pytest.mark.parametrize("seed", range(3))
def test_a_search_through_the_index_equals_one_of_all_lines(node, seed):
    chance, index = random.Random(seed), node.receipts.index
    ids = [new_ulid(START_S, "u.vm") for _ in range(4)] + ["id", "job-done", "all-done"]
    located = BoxReader(index.clients, lambda _: None, pytest.fail, lambda request: locate(index, request.endings))
    for step in range(30):
        key = chance.choice(KEYS)
        for number in range(chance.choice([1, 3])):
            append(node, key, write_odd_line(chance, ids, f"{step:02} {number}"))
        if chance.random() < 0.15:
            prune(node, key, chance)
        chance.choice([index.update, index.update, index.refresh, list])()
        typed = chance.choice(ids)[chance.choice([0, -4]) :]
        assert search(located, typed, sieve=sift_ending(typed)) == search(located, typed)


def test_the_index_spares_other_mailboxes_but_not_a_rewritten_one(node):
    index = node.receipts.index
    for key in KEYS:
        append(node, key, encode(f"id-{key[0]}"))
    index.update()
    assert [(part.stem, part.offsets) for part in locate(index, ["id-b"]).parts] == [(KEYS[1], [0])]

    inbox(node, KEYS[0]).write_bytes(encode("id-z"))
    os.utime(inbox(node, KEYS[0]), (START_S, START_S))
    reader = BoxReader(index.clients, lambda _: None, pytest.fail, lambda request: locate(index, request.endings))
    assert search(reader, "id-z", sieve=sift_ending("id-z")) == [encode("id-z")[:-1]]


def test_the_store_leaves_out_most_mail_without_the_words(node, monkeypatch):
    monkeypatch.setattr(stored_mail, "PAGE", 5)
    for number in range(12):
        sent = (
            f"link-{number:02}",
            f"sent-{number:02}",
            "",
            "",
            KEYS[0],
            "u.vm",
            "",
            "u.gpu",
            "handle",
            "@far",
            "u.gpu",
        )
        node.receipts.crossings.record(Crossing(*sent, "", True, START_S), encode(f"sent-{number:02}"))
        node.receipts.keep(f"kept-{number:02}", "q", "q", encode(f"kept-{number:02}"))
    reader = BoxReader({}, lambda request: stored_mail.read_page(node.receipts, request), pytest.fail)
    for typed in ("link-03", "sent-11", "kept-00", "kept-08"):
        assert search(reader, typed, sieve=sift_ending(typed)) == search(reader, typed) != []
    assert len(list(reader.stored_backwards("away", sift_ending("link-03")))) == 4
