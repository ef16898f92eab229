"""Text breaks between words where a terminal is narrow, and columns hold whatever stands in them."""

from __future__ import annotations

import json
import os
import pty
import subprocess
import sys
import termios
from pathlib import Path

import pytest
from support import fork_server
from support.world import ENTRY, World

from sotbus.cli.layout import cells, padded, wrapped
from sotbus.wire import message

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(("text", "width"), [("abc", 3), ("日本", 4), ("e\u0301", 1), ("\uff21", 2), ("ü", 1), ("", 0)])
def test_a_text_is_as_wide_as_a_terminal_shows_it(text: str, width: int) -> None:
    assert cells(text) == width
    assert cells(padded(text, 6)) == 6


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("short", ["short"]),
        ("one two three four five six", ["one two three four", "five six"]),
        ("hint: one two three four five", ["hint: one two three", "      four five"]),
        ("  a      one two three", ["  a      one two", "         three"]),
        ("  a long first column  one", ["  a long first", "      column  one"]),
        ("see what 'sotbus list' shows", ["see what", "'sotbus list' shows"]),
        ("run 'a command that is too long'", ["run", "'a command that is too long'"]),
        ("日本日本 日本日本 日本", ["日本日本 日本日本", "日本"]),
        ("x\n\none two three four five", ["x", "", "one two three four", "five"]),
    ],
)
def test_a_line_breaks_between_words_and_goes_on_below_its_text(text: str, lines: list[str]) -> None:
    assert wrapped(text, 19).split("\n") == lines


def on_terminal(world: World, *words: str, columns: int) -> list[str]:
    """What a command of @a-vm prints on a terminal of that width."""
    leader, follower = pty.openpty()
    termios.tcsetwinsize(follower, (24, columns))
    env = world.environ({"SOT_COMM_SELF_FILE": str(world.home / "self" / "pin-a.txt"), "COLUMNS": ""})
    with fork_server.Popen(
        [sys.executable, str(ENTRY), *words], cwd=world.project("a"), env=env, stdout=follower, stderr=follower
    ):
        os.close(follower)
        shown = b""
        try:
            while block := os.read(leader, 1 << 16):
                shown += block
        except OSError:  # the terminal's other end is closed
            pass
        os.close(leader)
    return shown.decode().splitlines()


@pytest.mark.parametrize(
    "words",
    [["--help"], ["send", "--help"], ["join", "--help"], ["prune", "--help"], ["doctor"], ["send", "@a-mv", "x"]],
)
def test_help_doctor_and_hints_fit_the_terminal(world: World, words: list[str]) -> None:
    world.sotbus("a", "join")
    lines = on_terminal(world, *words, columns=70)
    long = [line for line in lines if cells(line) > 70]
    assert not [line for line in long if len(line.split()) > 3], long  # a path or a command may be longer


def test_a_paragraph_of_the_help_of_send_fills_its_lines(world: World) -> None:
    lines = on_terminal(world, "send", "--help", columns=70)
    paragraph = lines[lines.index("") + 1 :]
    paragraph = paragraph[: paragraph.index("")]
    assert len(paragraph) > 3
    assert min(map(len, paragraph[:-1])) > 50


def test_wide_and_long_names_keep_the_columns_of_the_list(world: World) -> None:
    world.sotbus("a", "join")
    registry = json.loads(Path(world.folder.registry).read_text())
    row = {"host": "vm", "root": "/x", "last_seen": message.stamp(), "expertise": []}
    registry["agents"] |= {"b": row | {"repo": "日本語プロジェクト"}, "c" * 64: row | {"repo": "x" * 40}}
    Path(world.folder.registry).write_text(json.dumps(registry))
    lines = world.sotbus("a", "list").stdout.splitlines()[1::2]
    assert len(lines) == 3
    assert len({cells(line[: line.index(" live ")]) for line in lines}) == 1


def test_list_names_recipients_only_to_a_person_with_linked_boxes(world: World) -> None:
    def is_noted(*words):
        return "'sotbus recipients'" in on_terminal(world, *words, columns=200)[-1]

    world.sotbus("a", "join")
    assert not is_noted("list")
    assert world.sotbus("a", "keys", "trust", "ann.gpu", "A" * 40).returncode == 0
    assert is_noted("list")
    assert not is_noted("comm", "list")
    assert world.sotbus("a", "list").stderr == ""


@pytest.mark.parametrize("words", [[], ["--help"], ["send", "--help"], ["--version"]])
def test_help_for_a_reader_that_has_gone_is_quiet(words: list[str]) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as closed:
        done = subprocess.run(
            [sys.executable, "-m", "sotbus", *words], stdout=closed, stderr=subprocess.PIPE, check=False
        )
    assert (done.returncode, done.stderr) == (0 if words else 2, b"")
