"""The line: what is written, what is shown, what counts; and the stamp that says who is live."""

from __future__ import annotations

import inspect
import json
import string
import sys

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from sotbus.errors import BadRequest, TooLarge
from sotbus.folder.registry.entry import LIVE_S, age_s, is_live
from sotbus.plugin.folder_delivery import line_of
from sotbus.plugin.link_delivery import file_request
from sotbus.state.values import Dispatch, Outgoing
from sotbus.wire import message
from sotbus.wire.message import MAX_DEPTH, check_text, counts, encode, is_stamp, parse, stamp
from sotbus.wire.message_fields import FIELDS, MessageField
from sotbus.wire.operations import FileRequest
from sotbus.wire.stored_message import StoredMessage

NOW_S = 1_780_077_840
NOW = "2026-05-29T18:04:00Z"

TEXTS = {
    "line separator": "a\u2028b",
    "paragraph separator": "a\u2029b",
    "next line": "a\u0085b",
    "vertical tab": "a\vb",
    "form feed": "a\fb",
    "CR LF": "a\r\nb\r\n",
    "NUL": "a\0b\0",
    "family emoji": "\U0001f468\u200d\U0001f469\u200d\U0001f467",
    "only newline": "\n",
    "only blank": " ",
    "quotes and backslashes": '"\\" \\n \\u0000 {"to":""}',
    "escape": "\x1b[31mred\x7f",
    "byte order mark": "\ufeffa\ufffe\uffff",
    "combining": "e\u0301\u00e9",
    "last code point": "\U0010ffff",
    "long": "☃" * 50_000,
}


# ---- what is written


@pytest.mark.spec("S49", "S50")
def test_a_line_has_five_keys_in_the_specified_order_and_a_newline() -> None:
    line = encode("projA-vm", "projB-vm", "projA", 'hello\nsecond line "q" ☃', NOW)
    assert line.decode() == (
        '{"from":"projA-vm","to":"projB-vm","repo":"projA","msg":"hello\\nsecond line \\"q\\" ☃",'
        '"ts":"2026-05-29T18:04:00Z"}\n'
    )


@pytest.mark.parametrize(
    ("message_id", "via", "more"),
    [
        ("m1", "", {"id": "m1"}),
        (None, "u.far", {"via": "u.far"}),
        ("m1", "u.far", {"id": "m1", "via": "u.far"}),
    ],
)
def test_extra_fields_are_stored_under_the_sotbus_key(message_id: str | None, via: str, more: object) -> None:
    line = encode("a", "b", "r", "x", NOW, message_id, via)
    assert list(json.loads(line).items())[-1] == ("sotbus", more)
    assert line.startswith(encode("a", "b", "r", "x", NOW)[:-2])


def test_a_senders_name_must_be_short_and_printable() -> None:
    for good in ("", "projA-vm", "Zoë · 0190@u.far", "名前", "x" * 256):
        message.check_sender(good)
    for bad in ("x" * 257, "a\nb", "a\tb", "\x1b[2J", "\x85", "\u2028", "\u202e", "\u200b", "\ud800"):
        with pytest.raises(BadRequest, match=r"the sender's name .*nothing was filed") as caught:
            message.check_sender(bad)
        assert len(str(caught.value)) < 250


@pytest.mark.spec("S52")
def test_a_broadcast_copy_has_an_empty_recipient() -> None:
    line = encode("a", "", "r", "x", NOW)
    assert line.startswith(b'{"from":"a","to":"","repo"')
    assert not counts(line[:-1], "b")


@pytest.mark.spec("S49")
@pytest.mark.parametrize("text", TEXTS.values(), ids=TEXTS)
def test_a_text_comes_back_byte_for_byte_in_one_physical_line(text: str) -> None:
    check_text(text)
    line = encode("a", "b", text[:9], text, NOW)
    assert line.count(b"\n") == 1
    assert b"\0" not in line
    value = parse(line[:-1])
    assert value is not None
    assert value == {"from": "a", "to": "b", "repo": text[:9], "msg": text, "ts": NOW}
    assert value["msg"].encode() == text.encode()
    assert counts(line[:-1], "b")


@pytest.mark.spec("S49")
@settings(max_examples=100, deadline=None)
@given(st.text(st.characters(exclude_categories=["Cs"]), min_size=1))
def test_any_unicode_text_comes_back(text: str) -> None:
    line = encode("a", "b", "r", text, NOW)
    assert line.index(b"\n") == len(line) - 1
    assert parse(line[:-1]) == {"from": "a", "to": "b", "repo": "r", "msg": text, "ts": NOW}
    assert json.loads(line)["msg"] == text


@pytest.mark.parametrize(("text", "at"), [("\ud800", 1), ("ab\udcff", 3), ("\udc00\ud800", 1)])
def test_a_lone_surrogate_is_refused_and_never_replaced(text: str, at: int) -> None:
    with pytest.raises(BadRequest, match=f"not valid Unicode at character {at}; nothing was sent"):
        check_text(text)
    with pytest.raises(UnicodeEncodeError):
        encode("a", "b", "r", text, NOW)


def test_a_text_at_the_size_limit_is_accepted() -> None:
    assert message.MAX_TEXT_BYTES == 256 * 1024
    check_text("☃" * 3 + "x", 10)
    check_text("x" * message.MAX_TEXT_BYTES)
    with pytest.raises(TooLarge, match="too_large: the text has 12 bytes and the limit is 10; nothing was sent"):
        check_text("☃" * 4, 10)
    with pytest.raises(BadRequest, match="the text is empty; nothing was sent"):
        check_text("")


# ---- what is shown


@pytest.mark.parametrize(
    "line",
    [
        b"",
        b"[]",
        b"null",
        b'{"msg":"a"} {"msg":"b"}',
        b'{"msg":"a"',
        b'{"msg":"tab\there"}',
        b'\xef\xbb\xbf\xef\xbb\xbf{"msg":"a"}',
        b'{"msg":"\xff"}',
        b'{"msg":"\xed\xa0\x80"}',
        b'{"msg":NaN}',
        b'{"msg":"a","x":[Infinity]}',
        b'{"msg":"\\ud800"}',
        b'{"msg":"\\ud800\\u0041"}',
        b"[" * 100_000,
        b'{"x":' * 100_000,
    ],
    ids=lambda line: repr(line)[:40],
)
def test_a_line_that_is_not_a_strict_json_object_is_neither_shown_nor_counted(line: bytes) -> None:
    assert parse(line) is None
    assert not counts(line, "b")


def test_a_line_after_the_byte_order_mark_of_an_editor_is_a_message() -> None:
    line = b'\xef\xbb\xbf{"from":"b","to":"a","msg":"x"}'
    assert parse(line) == {"from": "b", "to": "a", "msg": "x"}
    assert counts(line, "a")


@pytest.mark.parametrize(
    ("line", "value"),
    [
        (b"{}", {}),
        (b' \t{"to":"b"} \r', {"to": "b"}),
        (b'{"to":"x","to":"b"}', {"to": "b"}),
        (b'{"msg":"\\ud83d\\ude00"}', {"msg": "\U0001f600"}),
        (b'{"msg":"\\\\ud800"}', {"msg": "\\ud800"}),
        (b'{"msg":"a\0b"}', {"msg": "ab"}),
        (b'{"msg":"\\u0000"}', {"msg": "\0"}),
        (b'{"x":1e999}', {"x": float("inf")}),
        (b'{"x":' + b"9" * 18 + b"}", {"x": 10**18 - 1}),
        ('{"é":"\u2028"}'.encode(), {"é": "\u2028"}),
    ],
)
def test_any_json_object_is_shown(line: bytes, value: dict[str, object]) -> None:
    assert parse(line) == value


@pytest.mark.parametrize("left", [90, 900])
def test_the_nesting_limit_does_not_depend_on_the_readers_stack(left: int) -> None:
    def line(depth: int) -> bytes:
        return b'{"to":"b","x":' + b"[" * (depth - 1) + b"]" * (depth - 1) + b"}"

    def read(frames: int) -> tuple[bool, bool, bool]:
        if frames:
            return read(frames - 1)
        return counts(line(MAX_DEPTH), "b"), counts(line(MAX_DEPTH + 1), "b"), counts(line(500), "b")

    used = len(inspect.stack(0))
    assert read(sys.getrecursionlimit() - used - left) == (True, False, False)


def test_brackets_in_a_string_do_not_count_as_nesting() -> None:
    assert counts(b'{"to":"b","msg":"' + b"[{" * 1000 + b'"}', "b")


def test_a_number_of_any_length_is_parsed() -> None:
    value = parse(b'{"to":"b","x":' + b"1" * 100_000 + b"}")
    assert value is not None
    assert value["to"] == "b"


@settings(max_examples=150, deadline=None)
@given(st.one_of(st.binary(max_size=40), st.text('{}[]":,\\ud8 0a\0', max_size=40).map(str.encode)))
@example(b'{"a":"\\u')
def test_parsing_arbitrary_bytes_never_raises(line: bytes) -> None:
    value = parse(line)
    assert value is None or isinstance(value, dict)
    assert counts(line, "b") in (False, True)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ({"msg": "a", "message": "b", "text": "c"}, "a"),
        ({"message": "b", "text": "c"}, "b"),
        ({"text": "c"}, "c"),
        ({"msg": None, "message": False, "text": "c"}, "c"),
        ({"msg": "", "text": "c"}, ""),
        ({"msg": 0, "text": "c"}, "0"),
        ({"msg": [], "text": "c"}, "[]"),
        ({"msg": None}, ""),
        ({}, ""),
    ],
)
def test_the_text_is_the_first_that_is_neither_null_nor_false(value: dict[str, object], text: str) -> None:
    assert StoredMessage(value).text == text


@pytest.mark.parametrize(
    ("text", "newlines", "shown"),
    [
        ("plain ☃", False, "plain ☃"),
        ("a\x1b[31m\x7f\x9b\0", True, "a\\x1b[31m\\x7f\\x9b\\x00"),
        ("a\nb\tc\r", True, "a\nb\tc\\x0d"),
        ("a\nb\tc", False, "a\\x0ab\\x09c"),
        ("\u2028\u2029\u202a\u202e\u2066\u2069", True, "\\u2028\\u2029\\u202a\\u202e\\u2066\\u2069"),
        ("\u200b\ufeff\u00ad\u200f\u3164", False, "\\u200b\\ufeff\\xad\\u200f\\u3164"),
        ("a\U000e0041\U000e0100", True, "a\\U000e0041\\U000e0100"),
        ("👩\u200d👧 ☁\ufe0f می\u200cخواهم é\u0301\u00a0", True, "👩\u200d👧 ☁\ufe0f می\u200cخواهم é\u0301\u00a0"),
        ("a\udcffb", True, "a\\udcffb"),
    ],
)
def test_control_characters_are_made_visible(text: str, newlines: bool, shown: str) -> None:
    assert message.shown(text, newlines=newlines) == shown


def test_a_non_utf_8_file_name_is_shown_with_replacements() -> None:
    assert message.to_valid_unicode("caf\udce9 ☃") == "caf\ufffd ☃"


# ---- what counts


@pytest.mark.spec("S51", "S52", "S53")
@pytest.mark.parametrize(
    ("line", "unread"),
    [
        ('{"from":"a","to":"b","msg":"x"}', True),
        ('{"to":"b"}', True),
        ('{"from":null,"to":"b"}', True),
        ('{"from":5,"to":"b"}', True),
        ('{"from":["b"],"to":"b"}', True),
        ('{"from":"","to":"b"}', True),
        ('{"from":"B","to":"b"}', True),
        ('{"from":"b","to":"b"}', False),
        ('{"from":"a","to":""}', False),
        ('{"from":"a"}', False),
        ('{"from":"a","to":null}', False),
        ('{"from":"a","to":["b"]}', False),
        ('{"from":"a","to":{"b":"b"}}', False),
        ('{"from":"a","to":5}', False),
        ('{"from":"a","to":"c"}', False),
        ('{"from":"a","to":"B"}', False),
        ('{"from":"a","to":"b "}', False),
        ('{"to":"c","to":"b"}', True),
        ('{"to":"b","to":"c"}', False),
        ('{"from":"b","to":"b","from":"a"}', True),
        ('{"from":"a","to":"b","from":"b"}', False),
        (' {"to":"b"}\t\r', True),
        ('{"to":"b"}\0', False),
        ('{"to":"b","msg":"\0"}', False),
        ('{"to":"b","msg":"\\u0000"}', True),
        ('{"to":"\\u0062"}', True),
        ('{"to":"b"}{"to":"b"}', False),
        ('["b"]', False),
        ('"b"', False),
        ("", False),
    ],
)
def test_which_lines_count_as_unread_mail(line: str, unread: bool) -> None:
    assert counts(line.encode(), "b") is unread


# ---- the stamp, and who is live


@pytest.mark.spec("S18")
@pytest.mark.parametrize(
    ("text", "shape"),
    [
        (NOW, True),
        ("0000-00-00T00:00:00Z", True),
        ("2026-13-45T99:99:99Z", True),
        ("2026-05-29T18:04:00", False),
        ("2026-05-29T18:04:00ZZ", False),
        ("2026-05-29T18:04:00Z\n", False),
        ("26-05-29T18:04:00.0Z", False),
        ("２026-05-29T18:04:00Z", False),
        ("²026-05-29T18:04:00Z", False),
        ("", False),
    ],
)
def test_is_stamp_checks_only_the_shape_and_ascii_digits(text: str, shape: bool) -> None:
    assert is_stamp(text) is shape


@settings(max_examples=60, deadline=None)
@given(st.integers(0, 19), st.sampled_from(string.printable))
def test_one_wrong_character_invalidates_a_stamp(at: int, character: str) -> None:
    text = NOW[:at] + character + NOW[at + 1 :]
    assert is_stamp(text) is (character.isdigit() if NOW[at].isdigit() else character == NOW[at])


def test_a_time_is_stamped_in_utc_to_the_second() -> None:
    assert stamp(NOW_S) == stamp(NOW_S + 0.999) == NOW
    assert stamp(0) == "1970-01-01T00:00:00Z"
    assert is_stamp(stamp())


@pytest.mark.spec("S18", "S20")
@pytest.mark.parametrize(
    ("age", "live"),
    [
        *((0, True), (1, True), (599, True), (600, False), (601, False), (3600, False)),
        *((-1, True), (-3600, True), (-(10**9), True)),
    ],
)
def test_a_handle_is_live_under_600_seconds_by_the_readers_clock(age: int, live: bool) -> None:
    assert LIVE_S == 600
    assert is_live(NOW, NOW_S + age) is live
    assert age_s(NOW, NOW_S + age) == age


@pytest.mark.spec("S18", "S20")
def test_fractional_seconds_do_not_add_to_a_handles_age() -> None:
    assert is_live(NOW, NOW_S + 599.999) is True
    assert is_live(NOW, NOW_S + 600.001) is False


@pytest.mark.spec("S18")
@pytest.mark.parametrize("last_seen", [None, 5, "", "yesterday", [NOW], {"at": NOW}, True, NOW + " ", NOW[:-1] + "z"])
def test_a_handle_with_an_invalid_stamp_is_not_live(last_seen: object) -> None:
    assert is_live(last_seen, NOW_S) is False
    assert age_s(last_seen, NOW_S) is None


@pytest.mark.spec("S18")
def test_a_stamp_with_an_invalid_date_is_compared_as_text() -> None:
    assert is_live("2026-13-45T99:99:99Z", NOW_S) is True
    assert is_live("2026-05-29T17:99:99Z", NOW_S) is True
    assert is_live("2026-00-00T00:00:00Z", NOW_S) is False
    assert age_s("2026-13-45T99:99:99Z", NOW_S) is None


def test_a_field_that_is_declared_travels_with_the_message_from_request_to_line(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def check(subject: object) -> object:
        if len(str(subject)) > 9:
            raise BadRequest("too long")
        return subject

    monkeypatch.setattr("sotbus.wire.message_fields.FIELDS", {**FIELDS, "subject": MessageField(check)})
    asked = {"from": "a", "to": "b", "text": "x", "sotbus": {"id": "1", "subject": "lunch", "unknown": "y"}}
    new = Outgoing.of_file(FileRequest.read(asked), "u.vm", "hub", 0)
    filing = new.filing(Dispatch("1", "handle", "b", "@b", "", "a"))
    assert file_request(filing).payload()["sotbus"] == {"id": "1", "subject": "lunch"}
    line = line_of(filing, NOW)
    assert json.loads(line)["sotbus"] == {"id": "1", "subject": "lunch", "via": "hub"}
    with pytest.raises(BadRequest, match="too long"):
        FileRequest.read(asked | {"sotbus": {"subject": "much too long"}})
