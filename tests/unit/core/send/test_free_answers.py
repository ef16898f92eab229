"""The first answer to a message, and a question that a service has answered, are free of the rate limits."""

import pytest

from sotbus.core.send import admission
from sotbus.core.send.admission import Admission, Rates
from sotbus.errors import SotbusError
from sotbus.state.filing.unread_limit import MailboxFull
from sotbus.state.values import Indexed, Outgoing, Sender
from sotbus.wire.address import Name
from sotbus.wire.message import ASK, FROM_SERVICE, stamp


def one_message_allowed():
    return Admission(None, Rates(1, lambda: 0), None)


def answer(limits, number, *, service="stage", re="", fails=False):
    """Answer the message that was sent in second ``number``. Return the error's code, or "sent"."""
    question = Indexed(f"{service}{number}", "service", service, 0, 0, "", re, "client", "a.b", "", stamp(number), "")
    try:
        with limits.charge(Outgoing(Sender("service", Name(service), "a.b"), "", "x", {}, 0, replied_to=question), "a"):
            if fails:
                raise MailboxFull("full")
    except SotbusError as error:
        return error.code
    return "sent"


def test_a_second_answer_is_charged_and_stops_no_first_one():
    limits = one_message_allowed()
    assert [answer(limits, number) for number in (1, 1, 1, 2)] == ["sent", "sent", "rate_limited", "sent"]


def test_an_answer_to_a_reply_is_charged():
    limits = one_message_allowed()
    assert [answer(limits, number, re="m") for number in (1, 2)] == ["sent", "rate_limited"]


def test_the_answer_is_still_free_after_a_failed_attempt():
    limits = one_message_allowed()
    assert [answer(limits, 1, fails=fails) for fails in (True, False, False)] == [
        "mailbox_full",
        "sent",
        "rate_limited",
    ]


def test_failed_attempts_are_limited():
    limits = one_message_allowed()
    assert [answer(limits, 1, fails=True) for _ in range(3)] == ["mailbox_full", "mailbox_full", "rate_limited"]


def test_forgotten_answers_do_not_become_free_again(monkeypatch):
    monkeypatch.setattr(admission, "ANSWERS_KEPT", 3)
    limits = one_message_allowed()
    rounds = [[answer(limits, number) for number in range(1, 50)].count("sent") for _ in range(4)]
    assert (rounds[0], rounds[-1]) == (49, 0)
    assert {answer(limits, number, service="slow") for number in range(1, 9)} == {"sent"}


ASKER = Sender("instance", Name("client"), "a.b")


def send(limits, message_id, fields, sender=ASKER):
    """Send a new message. Return the error's code, or "sent"."""
    try:
        with limits.charge(Outgoing(sender, "stage", "x", fields, 0), message_id):
            return "sent"
    except SotbusError as error:
        return error.code


def reply(limits, message_id, fields):
    question = Indexed(message_id, "service", "stage", 0, 0, "", "", "client", "a.b", "", "", "")
    service = Sender("service", Name("stage"), "a.b")
    with limits.charge(Outgoing(service, "", "x", fields, 0, replied_to=question), "reply"):
        pass


@pytest.mark.parametrize(
    ("sender", "asked", "answered", "outcome"),
    [
        (ASKER, {ASK: True}, {FROM_SERVICE: True}, "sent"),
        (ASKER, {}, {FROM_SERVICE: True}, "rate_limited"),
        (ASKER, {ASK: True}, {}, "rate_limited"),
        (ASKER._replace(is_remote=True), {}, {FROM_SERVICE: True}, "rate_limited"),
        (ASKER._replace(kind="service"), {}, {FROM_SERVICE: True}, "rate_limited"),
        (ASKER._replace(kind="service", is_remote=True), {}, {FROM_SERVICE: True}, "sent"),
    ],
)
def test_only_a_question_that_a_service_has_answered_is_refunded(sender, asked, answered, outcome):
    limits = one_message_allowed()
    send(limits, "first", asked, sender)
    reply(limits, "first", answered)
    assert send(limits, "second", asked, sender) == outcome


def test_a_question_is_refunded_once():
    limits = one_message_allowed()
    send(limits, "first", {ASK: True})
    for _ in range(2):
        reply(limits, "first", {FROM_SERVICE: True})
        limits.note_fetched("first")
        outcome = send(limits, "later", {})
    assert outcome == "rate_limited"


def test_plain_mail_of_sessions_does_not_displace_a_question(monkeypatch):
    monkeypatch.setattr(admission, "CHARGES_KEPT", 1)
    limits = one_message_allowed()
    send(limits, "first", {ASK: True})
    assert send(limits, "plain", {}, ASKER._replace(recipient=Name("other"))) == "sent"
    reply(limits, "first", {FROM_SERVICE: True})
    assert send(limits, "second", {ASK: True}) == "sent"


def test_refunds_do_not_raise_the_allowance():
    now = [0]
    limits = Admission(None, Rates(1, lambda: now[0]), None)
    send(limits, "first", {ASK: True})
    now[0] = 60
    reply(limits, "first", {FROM_SERVICE: True})
    assert [send(limits, name, {}) for name in "ab"] == ["sent", "rate_limited"]
