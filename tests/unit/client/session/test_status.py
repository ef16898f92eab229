"""Every combination of obstacles: the verdict, and what senders and the person are told."""

from copy import deepcopy
from itertools import combinations

import pytest

from sotbus.client.session.recipient_note import describe
from sotbus.client.session.record import Record
from sotbus.client.session.status import FAILURES, Facts, TurnFailure, judge
from sotbus.folder.registry.entry import Entry
from sotbus.links.public import filter_result
from sotbus.node.handlers.recipient_note import _build_note, _from_peer, _Recipient
from sotbus.wire.results import RecipientNote

NOW = 1e9

RANKED = ("ended", "suspended", "dialog", "pause", "failure", "one-shot", "unwakeable", "old mail")
"""The conditions, in the order in which the person would have to remove them."""

STOP_ALL_MAIL = {"ended", "suspended", "dialog", "one-shot", "unwakeable"}

PROMISES = ("still wakes it", "makes it try again", "being woken")


def gather(*conditions, pause="manual", failure="limit"):
    record = Record()
    record.turn.activity = "idle"
    record.interactive = "one-shot" not in conditions
    facts = Facts(record, None, 30, is_agent=True)
    facts.is_alive = "ended" not in conditions
    facts.is_stopped = "suspended" in conditions
    facts.has_dialog = "dialog" in conditions
    facts.is_busy = facts.has_dialog or "turn" in conditions
    if "pause" in conditions:
        record.budget.paused = pause
    if "failure" in conditions:
        facts.failure = TurnFailure(failure, NOW - 60, NOW - 60)
    if "retry" in conditions:
        facts.retries = True
        facts.retry_at = NOW + 60
    if "unwakeable" in conditions:
        facts.unwakeable = "wake.hook is off"
    else:
        facts.waker = "hook"
    if "old mail" in conditions:
        facts.mail_since = NOW - 4000
    return facts


def all_combinations():
    names = (*RANKED, "turn", "retry")
    return [set(chosen) for size in range(len(names) + 1) for chosen in combinations(names, size)]


def first_obstacle(conditions, pause, failure):
    names = {
        "dialog": failure if "failure" in conditions else "blocked",
        "pause": "paused" if pause == "manual" else "budget",
        "failure": failure,
        "one-shot": "",
        "old mail": "silent" if "turn" in conditions else "unread",
    }
    if "turn" in conditions:  # its hooks tell it of its mail
        conditions = conditions - {"unwakeable"}
    first = next((name for name in RANKED if name in conditions), "")
    return names.get(first, first)


def promises(text):
    return any(words in text for words in PROMISES)


@pytest.mark.parametrize("pause", ["manual", "budget"])
@pytest.mark.parametrize("failure", FAILURES)
def test_the_verdict_on_each_combination(pause, failure):
    for conditions in all_combinations():
        status = judge(gather(*conditions, pause=pause, failure=failure), NOW)
        assert status.obstacle == first_obstacle(conditions, pause, failure), conditions
        if conditions & STOP_ALL_MAIL:
            wanted = False, False
        elif "pause" in conditions or conditions >= {"failure", "retry"}:
            wanted = False, True
        elif status.obstacle in ("unread", "silent"):
            wanted = None, None
        else:
            wanted = True, True
        assert (status.mail_wakes, status.person_wakes) == wanted, conditions
        if status.person_wakes and "turn" not in conditions:
            assert not status.delay, conditions  # which is what stops the wake loop


@pytest.mark.parametrize("by_person", [False, True])
def test_a_note_promises_only_a_wake_that_will_come_and_says_the_same_over_a_link(by_person):
    for conditions in all_combinations():
        status = judge(gather(*conditions), NOW)
        note = _build_note(_Recipient("api", status), "api", by_person=by_person)
        assert note.wakes is bool(status.person_wakes if by_person else status.mail_wakes), conditions
        if not note.wakes:
            assert not promises(note.note), conditions
        elif by_person and "turn" not in conditions:
            assert promises(note.note), conditions
        assert not promises(describe("api", status, by_person=by_person, is_quiet=True)), conditions
        relayed = _build_note(_from_peer(note), "api", by_person=by_person)
        assert (relayed.note, relayed.wakes) == (note.note, note.wakes), conditions


def test_a_colleague_is_promised_only_what_ordinary_mail_does():
    for conditions in all_combinations():
        status = judge(gather(*conditions), NOW)
        whole = _build_note(_Recipient("api", status), "api")
        sent = RecipientNote.read(filter_result("send", {"recipient": whole})["recipient"])
        note = _build_note(_from_peer(sent), "api", by_person=True)
        assert note.wakes is bool(status.mail_wakes), conditions
        assert note.wakes or not promises(note.note), conditions
        assert not any(word in str(sent) for word in ("limit", "menu", "wake.hook")), conditions


def test_formatting_changes_neither_the_facts_nor_the_status():
    for conditions in all_combinations():
        facts = gather(*conditions)
        known = dict(vars(facts)), facts.record.flatten()
        status = judge(facts, NOW)
        verdict = deepcopy(vars(status))
        _build_note(_Recipient("api", status, awaits=True), "api")
        assert (vars(facts), facts.record.flatten()) == known, conditions
        assert vars(status) == verdict, conditions


def test_resume_alone_is_advised_only_if_mail_would_then_wake_the_session():
    for conditions in all_combinations():
        is_advised = "or run 'sotbus resume" in judge(gather(*conditions), NOW).remedy("api")
        assert is_advised == ("pause" in conditions and not conditions & STOP_ALL_MAIL), conditions


@pytest.mark.parametrize(
    ("conditions", "words", "remedy"),
    [
        (["failure", "dialog"], "has hit a usage limit, and waits at a menu", "answer the menu"),
        (["failure", "dialog", "pause"], "waits at a menu. It is also paused", "answer the menu"),
        (["pause", "dialog"], "waiting for its user. It is also paused", "answer it"),
        (["pause", "suspended"], "until its user continues it. It is also paused", "'fg'"),
        (["pause", "unwakeable"], "paused by its user, and nothing can wake it", "type a prompt"),
    ],
)
def test_the_person_is_told_what_stops_their_mail(conditions, words, remedy):
    status = judge(gather(*conditions), NOW)
    assert words in describe("api", status, by_person=True)
    assert remedy in status.remedy("api")


def test_an_untested_waker_promises_nothing():
    facts = gather("pause")
    facts.is_waker_untested = True
    status = judge(facts, NOW)
    assert (status.mail_wakes, status.person_wakes) == (False, None)
    assert "sotbus resume" in status.remedy("api")


def test_an_agent_that_has_declared_itself_blocked_is_still_woken():
    facts = gather()
    facts.entry = Entry({"state": "blocked"})
    status = judge(facts, NOW)
    assert (status.doing, status.obstacle, status.mail_wakes) == ("blocked", "", True)
