import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from rich.cells import cell_len

from sotbus.cli.layout import cells
from sotbus.cli.screen.prompt import LineEditor
from sotbus.cli.screen.tables import (
    StyledLine,
    age,
    clipped,
    display_name,
    headline,
    in_order,
    in_threads,
    traffic_line,
)
from sotbus.cli.screen.widgets import wrapped
from sotbus.supervision.overview_remote import with_remote
from sotbus.wire.results import Listed, Overview, PastMessage, SessionRow

TEXTS = st.text("ab 日é", max_size=60)


@given(TEXTS, st.integers(1, 40))
def test_a_clipped_text_fits_and_shows_that_it_was_clipped(text, width):
    short = clipped(text, width)
    assert cells(short) <= width
    assert short == text or (short.endswith("…") and text.startswith(short[:-1]))


@given(st.text("ab 日é✔\ufe0f\u0301", max_size=60), st.integers(8, 40))
@example("e" + "\u0301" * 300 + "x" * 100, 77)
@example("✔\ufe0f" * 10 + "x" * 55 + "0123456789", 77)
def test_wrapping_loses_nothing_and_keeps_the_bar(text, width):
    lines = [line.text for line in wrapped([StyledLine(f"│ {text}")], width)]
    assert all(cell_len(line) <= width and line.startswith("│") for line in lines)
    assert "".join(line[1:] for line in lines).replace(" ", "") == text.replace(" ", "")


@pytest.mark.parametrize(("seconds", "text"), [(-3, "0s"), (59.9, "59s"), (60, "1m"), (7200, "2h"), (90_000, "1d")])
def test_ages(seconds, text):
    assert age(seconds) == text


def test_the_sparkline_distinguishes_little_traffic_from_none():
    assert traffic_line([999, 0, 0.1, 50, 100], 42) == "Traffic  ·▁▅█ 100.0 msg/s, peak 100.0"


def test_the_thread_with_the_newest_message_comes_last():
    fields = [{"id": "A"}, {}, {"id": "B"}, {}, {"id": "C", "thread": "A"}]
    messages = [PastMessage(text=str(number), **more) for number, more in enumerate(fields)]
    assert [one.text for one in in_threads(messages)] == ["1", "2", "3", "0", "4"]


def listed(kind, address, **more):
    return Listed(kind=kind, address=address, label="", live=True, parked=False, **more)


def test_on_a_shared_folder_a_session_has_one_row_with_its_state_and_its_mail():
    entry = SessionRow(kind="handle", address="@api", box="g", state="idle", local=True, handle="api", id="X", unread=2)
    peers = [listed("instance", "X@u.guest", state="working"), listed("handle", "api@u.hub", instance="X")]
    (row,) = with_remote([entry], peers, str)
    assert (row.handle, row.state, row.unread) == ("api", "working", 2)
    assert row.address == "@api", "its threads are read by this address, and no peer may redirect its mail"


def test_a_peer_that_reports_no_states_is_shown_by_what_it_does_report():
    peers = [listed("instance", f"{busy}@u.old", busy=busy) for busy in (True, False, None)]
    assert [row.state for row in with_remote([], peers, str)] == ["working", "idle", "live"]


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ("left left backspace", "one ▏wo"),
        ("ctrl+a right delete", "o▏e two"),
        ("home left backspace end right delete f5", "one two▏"),
        ("ctrl+w", "one ▏"),
        ("left ctrl+u", "▏o"),
    ],
)
def test_editing_keys(keys, expected):
    prompt = LineEditor("?", before="one two")
    for key in keys.split():
        prompt.edit(key)
    assert prompt.around_cursor(40) == expected


def test_a_colleagues_session_comes_last_and_is_not_counted_as_ones_own():
    theirs = SessionRow(kind="instance", box="bob.gpu", state="blocked", handle="train", colleague=True)
    own = SessionRow(kind="instance", box="gpu", state="idle", handle="train")
    assert [display_name(session) for session in in_order([theirs, own])] == ["@train", "train"]
    expected = "1 session: 0 working, 0 blocked, 0 with unread mail; colleagues have 1 more"
    assert headline(Overview(sessions=[theirs, own], needs=[])) == expected
