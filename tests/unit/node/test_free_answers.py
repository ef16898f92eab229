"""The first answer to a message is free of the rate limits, and opens no unlimited loop."""

from sotbus.address import Name
from sotbus.errors import SotbusError
from sotbus.node.filing.unread_limit import MailboxFull
from sotbus.node.send import admission
from sotbus.node.send.admission import Admission, Rates
from sotbus.node.values import Indexed, Outgoing, Sender
from sotbus.wire.message import stamp


def one_message_allowed():
    return Admission(None, Rates(1, lambda: 0), None)


def answer(limits, number, *, service="stage", re="", fails=False):
    """Answer the message that was sent in second ``number``. Return the error's code, or "sent"."""
    question = Indexed(f"{service}{number}", "service", service, 0, 0, "", re, "client", "a.b", "", stamp(number), "")
    try:
        with limits.charge(Outgoing(Sender("service", Name(service), "a.b"), "", "x", {}, 0, replied_to=question)):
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
