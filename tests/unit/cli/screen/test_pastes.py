import pytest

from sotbus.cli.screen import pastes
from sotbus.cli.screen.pastes import END, START


@pytest.mark.parametrize(
    "keys",
    [
        "s",
        "\r",
        "\x1b",
        "\x1b\r",
        "shi",
        "日本語",
        "j" * 30,
        "\x1b[B" * 30 + "\r",
        "hello\x7f",
        "\x1b[115;;115u\x1b[13u",
    ],
)
def test_keys_may_arrive_together(keys):
    assert list(pastes.split(keys)) == [(keys, False)]


@pytest.mark.parametrize("text", ["s\r", "\r\r", "a\nb", "some words", "\x1b[1mq\x1b[0m", "x" * 5000, "a\x03\rb"])
def test_a_paste_is_one_piece_with_or_without_brackets(text):
    assert list(pastes.split(text)) == list(pastes.split(START + text + END)) == [(text, True)]


def test_the_keys_around_a_bracketed_paste_stay_keys():
    assert list(pastes.split(f"s{START}q{END}\r")) == [("s", False), ("q", True), ("\r", False)]


@pytest.mark.parametrize("burst", [f"{START}a{END}\r{END}", f"{START}a{START}\r{END}", f"{START}a\r", f"a\r{END}"])
def test_surplus_or_missing_brackets_release_no_keys(burst):
    assert list(pastes.split(burst)) == [("a\r", True)]


def test_the_terminals_reports_are_not_pasted():
    assert list(pastes.split("\x1b[Ione\rtwo")) == [("\x1b[I", False), ("one\rtwo", True)]


def test_only_unfinished_input_is_waited_for():
    assert not any(map(pastes.patience_s, ("q", "\x1b[B", START + "x" * 5000 + END)))
    assert all(map(pastes.patience_s, ("\x1b", START[:-1], START + "text", "x" * 5000)))
