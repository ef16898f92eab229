"""Lines read many at a time: the same as one by one, whatever they hold."""

from __future__ import annotations

import json
from datetime import datetime

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sotbus.cli import messages
from sotbus.folder.registry.entry import is_time
from sotbus.machine.times import local_stamp
from sotbus.wire import message, plain_lines
from sotbus.wire.stored_message import StoredMessage

TEXTS = st.one_of(
    st.sampled_from(["", "b", "a", "two\nlines", 'a "quoted" \\ text', "\x7f", "\u202e", "ключ", "b,b", "}", "%s"]),
    st.text(max_size=5),
)
HANDLES = st.sampled_from(["b", "a", "b.c", ""])
STAMPS = st.sampled_from(["2026-05-29T18:00:00Z", "2024-02-29T00:00:00Z", "2023-02-29T00:00:00Z", "yesterday", "2026"])


@st.composite
def stored(draw: st.DrawFn) -> bytes:
    """A line as sotbus writes it, or nearly so: with another order, spaces, escapes, a torn end, bytes in it."""
    ids = st.none() | TEXTS.filter(bool)
    line = message.encode(
        draw(HANDLES), draw(HANDLES), draw(TEXTS), draw(TEXTS), draw(STAMPS), draw(ids), draw(HANDLES)
    )[:-1]
    kind = draw(st.sampled_from(["whole"] * 6 + ["other", "ascii", "torn", "byte"]))
    if kind == "other":
        return json.dumps(json.loads(line), sort_keys=draw(st.booleans())).encode()
    if kind == "ascii":
        return json.dumps(json.loads(line), separators=(",", ":")).encode()
    at = draw(st.integers(0, len(line) - 1))
    if kind == "torn":
        return line[:at]
    byte = draw(st.sampled_from([b"\0", b"\xff", b"\\", b'"', b"\t", b"\xc3", b"{"]))
    return line[:at] + byte + line[at + 1 :] if kind == "byte" else line


@pytest.fixture(autouse=True)
def always(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plain_lines, "WORTH_BYTES", 0)


@settings(max_examples=80, deadline=None)
@given(lines=st.lists(stored().filter(lambda line: b"\n" not in line), max_size=9), handle=HANDLES)
def test_bulk_reading_matches_line_by_line_reading(lines: list[bytes], handle: str) -> None:
    block = b"".join(line + b"\n" for line in lines)
    assert plain_lines.count_unread(block, handle) == sum(message.counts(line, handle) for line in lines)
    pieces = list(plain_lines.runs(block))
    assert b"".join(piece for piece, _ in pieces) == block
    for piece, is_plain in pieces:
        for line in piece[:-1].split(b"\n") if is_plain else ():
            value = message.parse(line)
            assert value is not None
            assert (
                plain_lines.as_text(line + b"\n", lambda ts: local_stamp(ts.decode()).encode()).decode()
                == messages.as_text(StoredMessage(value), raw=False) + "\n"
            )
            assert messages.as_json(line) == line.decode()
    for line in lines:
        value = message.parse(line)
        assert plain_lines.parse_stamp(line) in (None, (value or {}).get("ts"))
    pieces = list(plain_lines.by_age(block, "2026-05-30T00:00:00Z"))
    assert b"".join(piece for piece, _ in pieces) == block
    for piece, is_old in pieces:
        for line in piece[:-1].split(b"\n") if is_old else ():
            assert is_time((message.parse(line) or {})["ts"])


def older(stamp: str, than: str) -> bool:
    """Whether a line of this stamp is known to be older."""
    line = message.encode("a", "b", "repo", 'a "quoted" text', stamp)
    (piece, is_old), *more = plain_lines.by_age(line, than)
    assert (piece, more) == (line, [])
    return is_old


MOMENTS = st.datetimes(datetime(1, 1, 1), datetime(9999, 12, 31)).map(lambda at: f"{at.isoformat()[:19]}Z")


@settings(max_examples=80, deadline=None)
@given(stamp=MOMENTS, than=MOMENTS)
def test_a_line_is_older_by_its_stamp(stamp: str, than: str) -> None:
    assert older(stamp, than) == (stamp < than and "-02-29" not in stamp)
    assert not older(stamp, stamp)


@given(numbers=st.tuples(*(st.integers(0, most) for most in (9999, 13, 32, 25, 61, 61))))
def test_a_stamp_with_an_invalid_date_is_never_old(numbers: tuple[int, ...]) -> None:
    stamp = "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}Z".format(*numbers)
    assert older(stamp, "9999-99-99T99:99:99Z") == (is_time(stamp) and "-02-29" not in stamp)


def test_encoded_lines_are_read_in_bulk() -> None:
    line = message.encode("a", "b", "repo", "some text, {braces} too", "2026-05-29T18:00:00Z")
    sent = line + message.encode("a", "b", "r", "x", "2026-05-29T18:00:00Z", "an id", "jane.lab")
    assert list(plain_lines.runs(sent * 3)) == [(sent * 3, True)]
    assert plain_lines.parse_stamp(line[:-1]) == "2026-05-29T18:00:00Z"


@pytest.mark.parametrize("via", ["", "jane.lab"])
@pytest.mark.parametrize("sender", ["a", "bk", "b\u212a", "bk/child", ""])
def test_lines_with_an_origin_are_counted_in_bulk_even_if_they_are_the_readers_own(sender, via, monkeypatch):
    origin = {"kind": "service", "id": sender, "node": "u.vm", "label": "ключ", "attested": True}
    more = {"thread": "T", "origin": origin, "quiet": True}
    line = message.encode("x", "bk", "r", "two\nlines", "2026-05-29T18:00:00Z", "M", via, more=more)
    expected, parsed, parse = 3 * message.counts(line, "bk"), [], message.parse
    monkeypatch.setattr(message, "parse", lambda one: parsed.append(one) or parse(one))
    assert plain_lines.count_unread(line * 3, "bk") == expected == 3
    assert not parsed
    assert list(plain_lines.by_age(line, "2026-05-30T00:00:00Z")) == [(line, True)]
