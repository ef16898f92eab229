"""Links between nodes whose clocks differ."""

import json
import time
from datetime import datetime

import pytest

from sotbus.errors import BadRequest
from sotbus.wire.message_fields import check_fields, with_time_left


@pytest.mark.quick
def test_mail_keeps_its_time_to_live_and_the_difference_is_reported(federation):
    hub, left, right = sites = [federation.site(f"ann.{host}") for host in ("hub", "left", "right")]
    hub.more_environ, right.more_environ = {"TEST_CLOCK_AHEAD_S": "-600"}, {"TEST_CLOCK_AHEAD_S": "600"}
    federation.star(*sites)
    federation.start()
    sender, middle, worker = left.agent("sender"), hub.agent("middle"), right.agent("worker")

    for to in ("middle@hub", "@middle", "worker@right", "@worker"):
        sent = sender.send(to, to, "--expires", "5m")
    worker.ok("reply", "--expires", "5m", sent["id"], "answer")
    lines = [(line, ahead_s) for one, ahead_s in ((middle, -600), (worker, 600), (sender, 0)) for line in one.mail()]
    assert len(lines) == 5
    for line, ahead_s in lines:
        left_s = datetime.fromisoformat(line["sotbus"]["exp"]).timestamp() - (time.time() + ahead_s)
        assert left_s == pytest.approx(300, abs=60), line
        assert "exp_in_s" not in line["sotbus"]

    assert sender.json("peers")["clock_ahead_s"] == pytest.approx(-600, abs=20)
    assert "behind this box" in sender.ok("peers")
    (check,) = (one for one in json.loads(sender.run("doctor", "--json")[1]) if one["name"] == "link-clocks")
    assert (check["status"], "ann.hub" in check["text"], bool(check["remedy"])) == ("ok", True, True)


@pytest.mark.parametrize("exp", ["1970-01-01T00:00:00Z", "2031-05-29T17:00:00Z", "2031-19-99T17:00:00Z"])
def test_an_expiry_time_is_unchanged_if_the_clocks_agree(exp):
    assert check_fields(with_time_left({"exp": exp})) == check_fields({"exp": exp}) == {"exp": exp}


@pytest.mark.parametrize("left_s", ["5m", None, True, 1e300, 10**400], ids=lambda value: type(value).__name__)
def test_an_invalid_time_left_is_refused(left_s):
    with pytest.raises(BadRequest):
        check_fields({"exp": "2031-05-29T17:00:00Z", "exp_in_s": left_s})
