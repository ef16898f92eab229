"""Deadlines and expiry times: across a link, after a reboot, and late in a second."""

import time

import pytest

from sotbus.comm import Folder
from sotbus.errors import BadRequest
from sotbus.folder.mailbox.withdrawals import Withdrawals
from sotbus.links import clocks
from sotbus.machine import system
from sotbus.wire import message, message_fields
from sotbus.wire.deadline import UNTIL, Moment
from sotbus.wire.stored_message import StoredMessage


@pytest.fixture
def uptime(monkeypatch):
    now = [1000.0]
    monkeypatch.setattr(system, "elapsed_s", lambda: now[0])
    monkeypatch.setattr(clocks, "elapsed_s", lambda: now[0])
    return now


def in_s(length_s):
    return {UNTIL: Moment.now().plus(length_s).fields()}


def test_a_converted_deadline_is_early_by_the_delay_of_the_reading_and_never_late(uptime):
    peers = clocks.PeerClocks()
    uptime[0] += 2  # the peer read its clocks when we asked, and its response took 2 s
    peers.note("rig", {"boot": "theirs", "up": 50, "at": 7000}, asked_at=1000)
    uptime[0] += 10
    assert peers.convert("rig", in_s(30))[UNTIL] == {"boot": "theirs", "up": 90, "at": 7040, "sent": 60}


@pytest.mark.parametrize(
    ("age_s", "fields_s", "is_due"), [(1, 30, False), (61, 30, True), (1, 3, True), (1, -3, False), (61, None, False)]
)
def test_a_reading_is_renewed_if_it_is_old_or_would_cost_much_of_a_short_wait(uptime, age_s, fields_s, is_due):
    peers = clocks.PeerClocks()
    peers.note("rig", {"boot": "theirs", "up": 50, "at": 7000}, asked_at=uptime[0] - 2)
    uptime[0] += age_s
    assert peers.is_due("rig", {} if fields_s is None else in_s(fields_s)) == is_due


def test_setting_the_date_does_not_move_a_deadline(monkeypatch):
    deadline = Moment.now().plus(600)
    monkeypatch.setattr(time, "time", lambda: deadline.at + 3600)
    assert 0 < deadline.left_s() <= 600


@pytest.mark.parametrize("until", [5, {"boot": "b", "up": True, "at": 1}, {"boot": "b", "up": 1, "at": 1e300}, {}])
def test_an_invalid_deadline_is_refused(until):
    with pytest.raises(BadRequest):
        message_fields.check_fields({UNTIL: until})


@pytest.mark.parametrize("now", [1000.0, 1000.01, 1000.49, 1000.99])
def test_an_expiry_is_never_early(monkeypatch, now):
    monkeypatch.setattr(time, "time", lambda: now)
    here = {"exp": message_fields.expiry_after(1)}
    beyond_a_link = message_fields.check_fields(message_fields.with_time_left(here))
    for fields in (here, beyond_a_link):
        assert not StoredMessage.of_fields(fields).is_expired(message.stamp(now + 0.999))
        assert StoredMessage.of_fields(fields).is_expired(message.stamp(now + 2))


@pytest.mark.parametrize(("has_rebooted", "is_certain"), [(False, True), (True, False)])
def test_a_request_from_before_a_reboot_may_have_begun(tmp_path, uptime, has_rebooted, is_certain):
    until = Moment.now().fields() | ({"boot": "earlier"} if has_rebooted else {})
    request = {"ts": message.stamp(time.time() - 2 * uptime[0]), "sotbus": {"id": "m1", UNTIL: until}}
    withdrawals = Withdrawals(Folder(str(tmp_path)), "stage")
    assert withdrawals.settle(StoredMessage(request), 1) == is_certain
    assert withdrawals.has_ended(StoredMessage(request))
