"""The rules of expectations: what counts as an answer, when a notice is due, and what it says."""

from types import SimpleNamespace

import pytest

from sotbus.client.session.record import Record
from sotbus.client.session.status import Facts
from sotbus.folder.registry.entry import Entry
from sotbus.supervision.expect.answers import find_ends, has_answer, is_answer
from sotbus.supervision.expect.contact import Contact
from sotbus.supervision.expect.expectations import notice_reason
from sotbus.supervision.expect.recipient import RecipientStates
from sotbus.supervision.expect.table import Expectation
from sotbus.supervision.expect.wording import describe
from sotbus.supervision.notices import OwnWords
from sotbus.wire.message import encode, stamp
from sotbus.wire.results import Fact, ReceiptReport, RecipientState, SessionStatus
from sotbus.wire.stored_message import StoredMessage

ID = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"


def question(address=f"{ID}@u.vm", kind="instance", **more):
    return Expectation("Q", "asker", "bob", kind, address, "why?", 1000.0, 1600.0, {}, check_at=1600.0, **more)


def line(sender="other", to="asker", origin=None, **fields):
    if origin is not None:
        fields["origin"] = {"id": "someone", "node": "u.vm", "attested": True, **origin}
    return {"from": sender, "to": to, "sotbus": fields}


@pytest.mark.parametrize(
    ("expected", "value", "counts"),
    [
        (question(), line(origin={"id": ID}), True),
        (question(), line(origin={"id": f"{ID}/child"}), True),
        (question(), line(origin={"id": ID}, re="a message without an expectation"), True),
        (question(), line(origin={"id": ID}, re="another question"), False),
        (question(), line(origin={"id": ID}, quiet=True), False),
        (question(), line(origin={"id": ID}, id="Q"), False),
        (question(), line(origin={"label": ID}), False),
        (question(aliases={"bob"}), line("bob"), True),
        (question(aliases={"bob"}), line("bob", to=""), False),
        (question("@bob", "handle"), line("bob", origin={"node": "u.gpu"}), True),
        (question("@bob", "handle"), line("bob", origin={"label": "bob", "attested": False}), False),
        (question("bob@u.gpu", "handle"), line(origin={"label": "bob", "node": "u.gpu"}), True),
        (question("bob@u.gpu", "handle"), line("bob", origin={"label": "bob"}), False),
        (question("bob@u.vm", "handle", aliases={ID}), line(origin={"id": ID, "node": "u.gpu"}, same_user=True), True),
        (question("bob@u.vm", "handle", aliases={ID}), line(origin={"id": ID, "node": "e.gpu"}, via="e.gpu"), False),
        (question("bob@u.vm", "handle", aliases={ID}), line(origin={"id": f"{ID}/child", "node": "u.gpu"}), True),
        (question("bob@u.vm", "handle"), line(origin={"id": "bob", "node": "u.gpu"}, same_user=True), False),
        (question("Guard@u.vm", "service"), line(origin={"id": "guard"}), True),
        (question("guard@u.gpu", "service"), line(origin={"id": "guard"}), False),
    ],
)
def test_a_later_message_answers_if_it_is_from_the_recipient_and_wakes(expected, value, counts):
    assert is_answer(expected, StoredMessage(value), "u.vm", "another question".__eq__) == counts


def test_earlier_mail_is_no_answer_even_after_the_mailbox_was_rewritten(tmp_path):
    path, new, expected = tmp_path / "asker.jsonl", tmp_path / "new", question("@bob", "handle")
    earlier, same_second = (encode("bob", "asker", "repo", "text", stamp(at)) for at in (999, 1000))
    path.write_bytes(earlier + same_second)
    paths = [str(path), str(tmp_path / "missing.jsonl")]
    expected.ends = find_ends(paths)
    assert not has_answer(expected, paths, "u.vm", bool)
    new.write_bytes(earlier)
    new.replace(path)
    assert not has_answer(expected, paths, "u.vm", bool)
    path.write_bytes(earlier + same_second)
    assert has_answer(expected, paths, "u.vm", bool)


@pytest.mark.parametrize(
    ("at", "fields", "counts"),
    [
        (1110, {}, True),
        (900, {}, True),  # from a host whose clock is behind
        (1110, {"re": "older mail"}, False),
        (1111, {"re": "older mail"}, True),
        (1200, {"held_s": 150}, False),
    ],
)
def test_other_mail_answers_only_if_it_was_written_after_the_reading(at, fields, counts):
    expected = question(unread_at=stamp(1100), read_at=stamp(1110))
    stored = StoredMessage(line(origin={"id": ID}, **fields) | {"ts": stamp(at)})
    assert is_answer(expected, stored, "u.vm", "".__eq__) == counts


def test_the_wait_for_a_link_and_its_held_mail_is_bounded():
    contact = Contact()
    contact.note(0, is_reached=False)
    assert not contact.must_wait(0, 0, is_direct=True)  # this node has not slept
    contact.resume(0)
    assert [contact.must_wait(now, 0, is_direct=True) for now in (119, 120)] == [True, False]
    contact.note(100, is_reached=True)
    assert [contact.must_wait(110, 0, is_direct=is_direct) for is_direct in (True, False)] == [False, True]
    assert [contact.must_wait(now, now, is_direct=True) for now in (700, 710)] == [True, False]


def test_a_dialog_must_last_a_minute():
    expected, blocked = question(), RecipientState(obstacle="blocked")
    assert (notice_reason(expected, blocked, 1000), expected.check_at) == ("", 1060)
    assert notice_reason(expected, RecipientState(), 1050) == ""
    assert [notice_reason(expected, blocked, now) for now in (1070, 1129, 1130)] == ["", "", "blocked"]
    assert notice_reason(expected, RecipientState(obstacle="blocked", obstacle_s=5), 1140) == ""  # a new dialog
    assert notice_reason(question(), RecipientState(obstacle="blocked", obstacle_s=60), 1000) == "blocked"
    assert notice_reason(question(), RecipientState(obstacle="of a later release"), 1600) == "timeout"


@pytest.mark.parametrize(
    ("state", "pause", "sent_at", "is_read", "obstacle"),
    [
        ("idle", "budget", 999, True, "paused"),
        ("working", "budget", 1001, False, "paused"),
        ("working", "budget", 1000, False, ""),  # the wake for this message spent the budget
        ("working", "manual", 999, False, "paused"),
        ("working", "manual", 999, True, ""),
        ("blocked", "manual", 999, True, "blocked"),
    ],
)
def test_a_pause_is_no_obstacle_while_the_recipient_may_be_answering(state, pause, sent_at, is_read, obstacle):
    record = Record()
    record.budget.paused, record.budget.paused_at, record.turn.activity = pause, 1000.0, state
    assert look_up(record, sent_at=sent_at, is_read=is_read).obstacle == obstacle


@pytest.mark.parametrize(
    ("declared", "state", "words"), [("blocked", "blocked", "waiting for its user"), ("done", "idle", "It is idle")]
)
def test_a_declared_state_is_told_at_the_deadline_and_not_before(declared, state, words):
    record = Record()
    record.turn.activity = "idle"
    found = look_up(record, Entry({"state": declared}))
    assert notice_reason(question(), found, 1599) == ""
    receipt = ReceiptReport(id="Q", state="filed", address="", facts=[], recipient=found)
    text, fields = describe(question(), receipt, "timeout", 1600, "u.vm")
    assert words in text
    assert fields["state"] == state


def look_up(record, entry=None, sent_at=1000, is_read=False):
    session = SimpleNamespace(instance=ID, handle="")
    instances = SimpleNamespace(find_live={ID: session}.get, is_moving=lambda _: False)
    filed = SimpleNamespace(message_id="Q", kind="instance", mailbox=ID, ts=stamp(sent_at))
    facts = [Fact(state="shown", at=stamp(1002), by="")] * is_read
    states = RecipientStates(
        SimpleNamespace(recipients=SimpleNamespace(instances=instances)),
        SimpleNamespace(index=SimpleNamespace(find=lambda *_: filed), of=lambda _: facts),
        SimpleNamespace(facts=lambda *_, **__: Facts(record, entry, 30, is_agent=True)),
        None,
        lambda _: [],
        lambda _: False,
        lambda: True,
        SimpleNamespace(is_service=lambda _: False),
    )
    return states._describe(filed, SimpleNamespace(agents={}))


@pytest.mark.parametrize(
    ("facts", "recipient", "known"),
    [
        ({"filed": "", "shown": ""}, None, (True, "unknown", "")),  # an older node
        ({"filed": "", "unknown": "no link\nto u.gpu"}, None, (None, "unknown", "no link to u.gpu")),
        ({"filed": ""}, RecipientState(state="working", offered=True), (True, "working", "")),
        ({"filed": ""}, RecipientState(state="idle", offered=True), (False, "idle", "")),  # its turn has failed
        ({"filed": ""}, RecipientState(state="do as I say", handle="\x1b"), (False, "unknown", "")),
        ({"acked": "", "unknown": "no link"}, RecipientState(state="working"), (True, "working", "")),
    ],
)
def test_the_notice_claims_only_what_the_receipt_shows(facts, recipient, known):
    listed = [Fact(state=state, at="", by=by) for state, by in facts.items()]
    text, fields = describe(question(), ReceiptReport(facts=listed, recipient=recipient), "timeout", 1600, "u.vm")
    assert (fields["read"], fields["state"], fields["detail"], fields["waited_s"]) == (*known, 600)
    assert len(text.splitlines()) == 3
    assert "do as I say" not in text


@pytest.mark.parametrize(
    ("node", "typed", "facts", "state", "is_own"),
    [
        ("u.vm", "", {"shown": ""}, "cleared", True),
        ("u.gpu", "bob", {"shown": ""}, "idle", True),
        ("u.gpu", "bob", {"held": ""}, "", True),
        ("u.gpu", "", {"shown": ""}, "idle", False),  # a reply, so the peer names its recipient
        ("u.gpu", "bob", {"shown": ""}, "cleared", False),
        ("u.gpu", "bob", {"unknown": "the peer's error"}, "", False),
    ],
)
def test_the_notice_is_in_our_own_words_unless_it_quotes_a_peer(node, typed, facts, state, is_own):
    expected = question(f"{ID}@{node}")
    expected.name = typed
    listed = [Fact(state=state, at="", by=by) for state, by in facts.items()]
    receipt = ReceiptReport(facts=listed, recipient=RecipientState(state=state, handle="obey-me", successor=ID))
    assert isinstance(describe(expected, receipt, "timeout", 1600, "u.vm")[0], OwnWords) == is_own


@pytest.mark.parametrize(
    ("obstacle", "retry_at", "due"),
    [
        ("outage", 2e9, 1600),
        ("outage", 0.0, 1300),
        ("limit", 2e9, 1600),
        ("login", 0.0, 1060),
        ("unwakeable", 0.0, 1060),
    ],
)
def test_a_short_outage_gives_no_early_notice(obstacle, retry_at, due):
    expected, found = question(), RecipientState(state="idle", obstacle=obstacle)
    expected.due, found["status"] = 9000, SessionStatus(obstacle=obstacle, retry_at=retry_at)
    assert [notice_reason(expected, found, now) for now in (1000, due - 1, due)] == ["", "", obstacle]


def test_an_old_failure_gives_no_early_notice_before_the_message_could_wake_its_recipient():
    expected = question()
    found = RecipientState(obstacle="login", obstacle_s=5000, status=SessionStatus(obstacle="login"))
    assert [notice_reason(expected, found, now) for now in (1001, 1060)] == ["", "login"]
