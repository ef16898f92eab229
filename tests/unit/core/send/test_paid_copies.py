"""The number of payments for the copies of messages to many."""

import pytest

from sotbus.core.send.paid_copies import MAX_LAG, MAX_RECIPIENTS, PaidCopies
from sotbus.links.outages import RateLimited
from sotbus.state.values import Outgoing, anonymous

COPY = Outgoing(anonymous("sensor", "ann.desk"), "", "4 K", {"many": True}, 0)


def count_payments(recipients):
    copies, payments = PaidCopies(lambda: 0), []
    for recipient in recipients:
        copies.charge(COPY, str(recipient), lambda: payments.append(None))
    return len(payments)


@pytest.mark.parametrize(("recipients", "cost"), [("abc", 1), ("abcabc", 2), ("aabbcc", 2), ("aaaaa", 5)])
def test_equal_texts_cost_as_much_as_one_recipient_gets(recipients, cost):
    assert count_payments(recipients) == cost


def test_a_payment_covers_neither_endless_recipients_nor_a_late_flood():
    assert count_payments(range(2 * MAX_RECIPIENTS + 1)) == 3
    assert count_payments("a" * 200 + "b" * 200) == 400 - MAX_LAG


def test_a_refusal_covers_the_other_copies_until_its_time_has_passed():
    def refuse():
        raise RateLimited("too many", 2)

    now_s = 0
    copies = PaidCopies(lambda: now_s)
    for recipient, pay in (("a", refuse), ("b", lambda: None)):
        with pytest.raises(RateLimited):
            copies.charge(COPY, recipient, pay)
    now_s = 2
    copies.charge(COPY, "b", lambda: None)
