"""The decision whether to wake a session, as a table of facts and results."""

import math

import pytest

from sotbus.client.session.status import Status
from sotbus.core.wake.decision import (
    AGAIN_S,
    AlreadyWoken,
    Delay,
    NoMail,
    NotWoken,
    WakeFacts,
    WakeNow,
    decide,
)
from sotbus.core.wake.history import Wake
from sotbus.core.wake.mail import Waiting
from sotbus.wire.activity import Activity

NOW = 10_000.0
LATER = NOW + 5
NEW = Waiting(2, {"a": 2}, is_new=True)
OLD = Waiting(1, {"a": 1}, is_new=False)


def status(**fields):
    made = Status(Activity.IDLE)
    vars(made).update(fields)
    return made


def facts(mail, last=None, **fields):
    return WakeFacts(NOW, last, {}, unread=mail, status=status(), waking=mail)._replace(**fields)


def woken(ago_s, **fields):
    return Wake({"a": 1}, NOW - ago_s, **fields)


CASES = {
    "no mail": (facts(None), NoMail()),
    "first mail": (facts(NEW), WakeNow(NEW)),
    "more mail after a repeat": (facts(NEW, woken(1, is_repeat=True)), WakeNow(NEW)),
    "just woken": (facts(OLD, woken(1)), AlreadyWoken(NOW - 1 + AGAIN_S)),
    "woken long ago": (facts(OLD, woken(AGAIN_S)), WakeNow(OLD, is_repeat=True)),
    "woken twice": (facts(OLD, woken(AGAIN_S, is_repeat=True)), AlreadyWoken(math.inf)),
    "prompt typed": (facts(OLD, woken(1, by="tmux")), WakeNow(OLD, begun_by="tmux")),
    "prompt typed long ago": (facts(OLD, woken(AGAIN_S, by="tmux")), WakeNow(OLD, is_repeat=True)),
    "paused": (facts(NEW, passes_pause=False, waking=None), Delay(Activity.PAUSED, NEW)),
    "turn failed": (facts(NEW, status=status(defer_until=LATER), waking=None), Delay(NotWoken.DEFERRED, NEW, LATER)),
    "attempt due": (facts(OLD, woken(9), status=status(again_at=NOW)), WakeNow(OLD, is_repeat=True)),
    "attempt made": (facts(OLD, woken(1), status=status(again_at=NOW - 2)), AlreadyWoken(math.inf)),
    "held mail arriving": (facts(NEW, backlog_until=LATER), Delay(NotWoken.BACKLOG, NEW, LATER)),
    "busy": (
        facts(NEW, status=status(delay="busy", recheck_at=LATER), own_file="status.json"),
        Delay("busy", NEW, LATER, file="status.json", is_busy=True),
    ),
    "busy with no sign of the end": (
        facts(NEW, status=status(delay="busy", recheck_at=0.0)),
        Delay("busy", NEW, is_polled=True, is_busy=True),
    ),
    "busy with this mail": (facts(OLD, woken(0), status=status(delay="busy")), AlreadyWoken(NOW + AGAIN_S)),
    "sotd sees all mail": (facts(NEW, is_woken_by_sotd=True), Delay(NotWoken.LEFT_TO_SOTD, NEW, is_polled=True)),
    "sotd misses new mail": (facts(NEW, woken(1), is_woken_by_sotd=True, unseen_by_sotd=NEW), WakeNow(NEW)),
    "sotd misses only old mail": (
        facts(NEW, woken(1), is_woken_by_sotd=True, unseen_by_sotd=OLD),
        Delay(NotWoken.LEFT_TO_SOTD, NEW, is_polled=True),
    ),
}


@pytest.mark.parametrize(("given", "decision"), CASES.values(), ids=list(CASES))
def test_the_facts_determine_the_decision(given, decision):
    assert decide(given) == decision
