"""What an error repeats of somebody else's text: bounded, and safe on a terminal."""

from __future__ import annotations

import pytest

from sotbus.machine.text import MAX_QUOTED, UndecodableTextError, bounded, decode_text, quoted, seconds


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("b c", '"b c"'),
        ("ü", '"ü"'),
        ('a"b\\', r'"a\"b\\"'),
        ("a\x1b[2J\n", r'"a\x1b[2J\n"'),
        ("\u202ea\u200b\u2028\ufeff", r'"\u202ea\u200b\u2028\ufeff"'),
        ("\ud800", r'"\ud800"'),
        (None, "null"),
        (True, "true"),
        (["sot1", 2], '["sot1", 2]'),
        ({"a": None}, '{"a": null}'),
        (object, "a value of type type"),
    ],
)
def test_a_value_is_quoted_according_to_its_type(value: object, expected: str) -> None:
    assert quoted(value) == expected


@pytest.mark.parametrize("character", ["x", '"', "\\", "\x1b", "\U000e0001", "\u202e", "\n"])
@pytest.mark.parametrize("count", [MAX_QUOTED, MAX_QUOTED + 1, 600_000])
def test_quoted_text_is_always_short(character: str, count: int) -> None:
    shown = quoted(character * count)
    assert len(shown) <= MAX_QUOTED + len('""...')
    assert shown.isprintable()
    assert (shown == f'"{character * count}"') == (character == "x" and count == MAX_QUOTED)
    assert len(bounded(character * count)) <= MAX_QUOTED + len("...")


@pytest.mark.slow
def test_a_non_string_value_is_truncated_too() -> None:
    deep: list[object] = []
    for _ in range(100_000):
        deep = [deep]
    for value in (["x" * 600_000], list(range(600_000)), {str(at): at for at in range(600_000)}, deep, 10**4000):
        assert len(quoted(value)) <= MAX_QUOTED + len("...")


@pytest.mark.parametrize(
    ("length_s", "expected"),
    [(4.599983, "4.6s"), (4.99998, "5s"), (0.00012345, "0s"), (0.2512, "0.25s"), (2, "2s"), (3600.0, "3600s")],
)
def test_a_computed_duration_is_rounded_for_display(length_s: float, expected: str) -> None:
    assert seconds(length_s) == expected


LOG = "██ 40 %\nloss 0.3 ██".encode()


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (LOG[1:], "begins inside a character.*'tail -n'$"),
        (LOG[2:-1], "begins inside a character.*'tail -n'$"),
        (LOG[:-2], "ends inside a character.*'head -n'$"),
        ("loss".encode("utf-16")[:-1], "ends inside a character"),
        ("café".encode("cp1252"), "ends inside a character.*Windows-1252"),
        (LOG + b"\xe2\n" + LOG, "line 2 .* most of the text is.*iconv"),
        (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR", "binary"),
        (b"\x1f\x8b\x08\0", "binary"),
        ("“done”\n".encode("cp1252"), "line 1 .*Windows-1252"),
        ("\x1b[1mgröße\x1b[0m".encode("cp1252"), "line 1 .*Windows-1252"),
    ],
)
def test_undecodable_bytes_are_reported_with_their_cause(data: bytes, cause: str) -> None:
    with pytest.raises(UndecodableTextError, match=cause):
        decode_text(data)
