"""The parser without argparse gives argparse's result, or leaves the line to it."""

import random
import re
import shlex
from importlib import resources

import pytest

from sotbus.cli import commands, shortcut

BRANCHES = commands.whole_tree()[1]
STARTS = [*commands.COMMANDS, *(f"comm {name}" for name in commands.COMM_COMMANDS)]
ONLY_ARGPARSE = ("setup", "spawn", "config", "link", "on", "keys", "comm")

PLAIN = ["b", "@b", "b@n", "a b", "5", "90s", "é=", "a\nb"]
ODD = ["", "-", "--", "-5", "-hi", "-n5", "--a b", "- a", "--x", "--js", "--=", "help", "comm", "-V", "("]


def random_line(choose, start):
    actions = BRANCHES[start.split()[-1]]._actions
    options = [name for action in actions for name in action.option_strings]
    plain = PLAIN + [choice for action in actions for choice in action.choices or ()]

    def value():
        return choose.choice(ODD if choose.random() < 0.15 else plain)

    def option():
        name = choose.choice(options)
        return choose.choice([[name], [name], [name, value()], [f"{name}={value()}"]])

    before = choose.choice([[]] * 6 + [["--config", value()], [f"--config={value()}"], option()])
    line = [*before, *start.split()]
    for _ in range(choose.randint(0, 5)):
        line += option() if choose.random() < 0.4 else [value()]
    return line


@pytest.mark.slow
@pytest.mark.parametrize("start", STARTS)
def test_the_shortcut_agrees_with_argparse(start, capsys, monkeypatch):
    monkeypatch.setattr("time.time", lambda: 1.8e9)
    choose, taken = random.Random(start), 0
    enough = 400 if start in ("send", "comm send", "reply", "ask", "poll") else 25
    for _ in range(100 if start in ONLY_ARGPARSE else 5000):
        line = random_line(choose, start)
        given = shortcut.parse(line)
        assert capsys.readouterr() == ("", ""), line
        if given:
            taken += 1
            assert (vars(commands.parse(line)), capsys.readouterr()) == (vars(given), ("", "")), line
        if taken == enough:
            break
    assert taken or start in ONLY_ARGPARSE


def lines_of_the_skill():
    """Return the skill's commands, except the one that is too rare to need the shortcut."""
    lines = re.findall(r"`sotbus ([^`]+)`", resources.files("sotbus.plugin").joinpath("SKILL.md").read_text())
    return [line for line in lines if not line.startswith("jobs cancel")]


@pytest.mark.parametrize(
    "line",
    [
        *lines_of_the_skill(),
        "send @b a -5",
        "send b '- a list'",
        "send b -- --json",
        "send a b -- x",
        "send --broadcast -",
        "send --quiet --expires 2h --key k --as c --json b -",
        "send b 'two words' --expires=2h",
        "--config f send --id m @b x",
        "reply ID -",
        "ask b 'may I?' --wait 1m",
        "poll --ack --json",
        "poll --wait",
        "poll --wait --json",
        "poll --wait 1m",
        "inbox --for c",
        "ack ID done",
        "comm poll",
        "comm send @b --x",
        "hook tool --harness codex",
    ],
)
def test_usual_lines_take_the_shortcut(line):
    words = shlex.split(line)
    assert vars(shortcut.parse(words)) == vars(commands.parse(words))
