"""Durations and times as people type them."""

import json
import subprocess
import time

import pytest

from sotbus.cli import commands
from sotbus.machine import times
from sotbus.wire import message, surface
from sotbus.wire.sending import ArgumentKind

pytestmark = pytest.mark.quick

NOW = 1799164800  # 2027-01-05T16:00:00Z


@pytest.fixture
def central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


DURATIONS = {
    "90": 90, "0.5": 0.5, "1e3": 1000, "500ms": 0.5, "10m": 600, "10min": 600, "1h30m": 5400, "1h 30m": 5400,
    "1.5h": 5400, "2 days": 172800, "1w": 604800, " 5s\n": 5,
    "1H": 3600, "1H30M": 5400, "2 Days": 172800, "5MIN": 300, "01:30:00": 5400, "48:00:05": 172805,
    "2-12:00:00": 216000,
}  # fmt: skip


@pytest.mark.parametrize(("text", "seconds"), DURATIONS.items())
def test_duration(text, seconds):
    assert times.duration_s(text) == seconds


@pytest.mark.parametrize(
    "text", ["", "0", "0s", "-5", "-5m", "nan", "inf", "1h30", "1 month", "1,5h", "00:00:00", "1:2:3:4", "m"]
)
def test_invalid_duration(text):
    with pytest.raises(ValueError, match="such as 90s"):
        times.duration_s(text)


@pytest.mark.parametrize(("text", "remedy"), [("1:30", "1h30m or 1m30s"), ("1M", "m for minutes"), ("1M2D", "months")])
def test_an_ambiguous_duration_is_not_guessed(text, remedy):
    with pytest.raises(ValueError, match=f"ambiguous.*{remedy}"):
        times.duration_s(text)


@pytest.mark.parametrize(("text", "written"), [("7D", "7d"), ("1-01:30:00", "1d1h30m"), ("2 days", "2 days")])
def test_the_time_to_hold_mail_is_written_in_a_form_that_every_release_reads(text, written):
    assert commands.parse(["keys", "trust", "ann.gpu", "--hold", text]).hold == written


def test_a_bare_number_has_the_unit_of_its_option():
    assert [times.duration_s(text, times.DAY_S) for text in ("2", "2h")] == [172800, 7200]


def test_http_and_mcp_take_a_duration_as_text_or_as_a_number():
    argument = surface.Argument("", ArgumentKind.DURATION)
    assert [argument.read("send", "expires", value) for value in ("1H30m", 60, 0.5)] == [5400, 60, 1]


def test_whole_seconds_never_round_to_zero_which_means_no_limit():
    assert [times.whole_seconds(text) for text in ("1e-9", "1.5", "1.1h")] == [1, 2, 3960]
    with pytest.raises(ValueError, match="too long"):
        times.whole_seconds("1e30")


TIMES = {
    "2027-01-05": "2027-01-04T23:00:00Z",
    "2026-07-05": "2026-07-04T22:00:00Z",
    "20270101": "2026-12-31T23:00:00Z",
    "2027-01-04 17:30": "2027-01-04T16:30:00Z",
    "2027-01-04T17:00:00Z": "2027-01-04T17:00:00Z",
    "2027-01-04t17:00:00.250z": "2027-01-04T17:00:00Z",
    "2027-01-04T17:00:00-05:00": "2027-01-04T22:00:00Z",
    "2027-01-05T17:00:00,123456789+05:30": "2027-01-05T11:30:00Z",
    "2027-01-05 17:00:00 +0200": "2027-01-05T15:00:00Z",
    "2027-01-04 17:00 UTC": "2027-01-04T17:00:00Z",
    "today": "2027-01-04T23:00:00Z",
    "yesterday": "2027-01-03T23:00:00Z",
    "@1799164799": "2027-01-05T15:59:59Z",
    "1h30m ago": "2027-01-05T14:30:00Z",
    "01:30:00 ago": "2027-01-05T14:30:00Z",
    "09:32": "2027-01-05T08:32:00Z",
    "9:32": "2027-01-05T08:32:00Z",
    "01:30:05": "2027-01-05T00:30:05Z",
    "9am": "2027-01-05T08:00:00Z",
    "2:15 PM": "2027-01-05T13:15:00Z",
    "noon": "2027-01-05T11:00:00Z",
    "09:32 UTC": "2027-01-05T09:32:00Z",
    "09:32+09:00": "2027-01-05T00:32:00Z",
    "17:00": "2027-01-05T16:00:00Z",
    "17:01": "2027-01-04T16:01:00Z",
    "23:00": "2027-01-04T22:00:00Z",
    "11pm": "2027-01-04T22:00:00Z",
    "Tuesday 23:00": "2026-12-29T22:00:00Z",
    "Jan 5 23:00": "2026-01-05T22:00:00Z",
    "Yesterday 17:00": "2027-01-04T16:00:00Z",
    "5pm yesterday": "2027-01-04T16:00:00Z",
    "monday": "2027-01-03T23:00:00Z",
    "Wed 8:00": "2026-12-30T07:00:00Z",
    "Jan 05  ": "2027-01-04T23:00:00Z",
    "Dec 24": "2026-12-23T23:00:00Z",
    "4 January 2027 9:00": "2027-01-04T08:00:00Z",
    "January 4, 2027": "2027-01-03T23:00:00Z",
    "2027/1/4": "2027-01-03T23:00:00Z",
    "2027-01-04\xa09:32": "2027-01-04T08:32:00Z",
    "Tue Jan  5 09:55:21 UTC 2027": "2027-01-05T09:55:21Z",
    "[2027-01-05T10:30:00+01:00,": "2027-01-05T09:30:00Z",
    "just now": "2027-01-05T16:00:00Z",
    "1H": "2027-01-05T15:00:00Z",
    "3600": "2027-01-05T15:00:00Z",
    "31536000": "2026-01-05T16:00:00Z",
    "999999999d": "1970-01-01T00:00:00Z",
    "0001-01-01T00:00:00Z": "1970-01-01T00:00:00Z",
}


@pytest.mark.parametrize(("text", "stamp"), TIMES.items())
def test_time(central_europe, text, stamp):
    assert message.stamp(times.time_s(text, NOW)) == stamp


@pytest.mark.parametrize(
    "text",
    [
        "2027-25-01T00:00:00Z",
        "20272501",
        "2027-02-30",
        "2027-01-05+02:00",
        "01/05/2027",
        "5.1",
        "1799164800",
        "01052027",
        "2027",
        "202701",
        "0930",
        "930",
        "1430",
        "9",
        "9.30",
        "25:00",
        "48:00:00",
        "13pm",
        "09:32 EST",
        "09:32 10:00",
        "05.01.2027",
        "1/5",
        "",
    ],
)
def test_invalid_or_ambiguous_time(text):
    with pytest.raises(ValueError, match="a time such as"):
        times.time_s(text, NOW)


@pytest.mark.parametrize(
    "text", ["2027-01-06", "today 23:00", "2027-01-05 17:01", "6 Jan 2027", "@1799164801", "9999-12-31T23:59:59-05:00"]
)
def test_a_future_time_is_refused(central_europe, text):
    with pytest.raises(ValueError, match="in the future"):
        times.time_s(text, NOW)


def test_last_night_is_local_time_when_the_clocks_have_changed(central_europe):
    morning_s = times.time_s("2026-10-25 09:00", NOW)
    assert message.stamp(times.time_s("23:00", morning_s)) == "2026-10-24T21:00:00Z"


def test_a_printed_time_can_be_pasted(central_europe):
    at_s = NOW - 185 * times.DAY_S
    printed = [times.local_stamp(message.stamp(at_s)), times.local_minute(at_s)]
    assert printed == ["2026-07-04T18:00:00+02:00", "2026-07-04 18:00 +0200"]
    assert [times.time_s(text, NOW) for text in printed] == [at_s, at_s]


@pytest.mark.parametrize("count", [1, 2000])  # many lines are printed without a JSON parser
def test_people_see_local_time_and_programs_see_utc(world, count):
    world.sotbus("a", "join")
    line = '{"from":"b","to":"a-vm","repo":"r","msg":"x","ts":"2020-01-05T16:00:00Z"}\n'

    def shown(*words):
        with world.inbox("a-vm").open("a") as inbox:
            inbox.write(line * count)
        return world.sotbus("a", *words, env={"TZ": "XXX-9"}).stdout

    for words in (["poll"], ["log"]):
        text = shown(*words)
        assert "2020-01-06T01:00:00+09:00" in text
        assert "16:00:00Z" not in text
    for words in (["poll", "--json"], ["poll", "--raw"], ["comm", "poll"]):
        text = shown(*words)
        assert "2020-01-05T16:00:00Z" in text
        assert "+09:00" not in text


def test_commands_take_these_forms(world, central_europe):
    world.sotbus("a", "join")
    stamps = ["2019-12-31T22:59:59Z", "2019-12-31T23:00:00Z", "2020-01-05T16:00:00Z"]
    world.inbox("a-vm").write_text(
        "".join(json.dumps({"from": "b", "to": "a-vm", "msg": "x", "ts": ts}) + "\n" for ts in stamps)
    )

    def since(text):
        lines = world.sotbus("a", "log", "--json", "--since", text).stdout.splitlines()
        return [json.loads(line)["message"]["ts"] for line in lines]

    assert since("20200101") == stamps[1:]
    assert since(subprocess.check_output(["date", "-Is", "-d", stamps[2]], text=True)) == stamps[2:]
    assert len(world.sotbus("a", "poll", "--json", "--wait", "1h30m").stdout.splitlines()) == 3
    assert "0.5 days" in world.sotbus("a", "prune", "--rows", "--older", "12h").stdout
