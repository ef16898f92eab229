"""What a command line means."""

import random
import shlex
from importlib import import_module

import pytest

from sotbus.cli import commands, shortcut
from sotbus.cli.main import main
from sotbus.errors import UsageError


def parsed(line):
    return vars(commands.parse(shlex.split(line)))


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("send --expires=2h --json @b x", {"targets": ["@b"], "text": "x", "expires": 7200, "json": True}),
        ("send a b @c -- - x", {"targets": ["a", "b", "@c"], "text": "- x"}),
        ("send @a @b -- x", {"targets": ["@a"], "text": "@b -- x"}),
        ("send @b -5 degrees", {"text": "-5 degrees"}),
        ("send --id -1 @b x", {"id": "-1"}),
        ("send --broadcast '--- a/file' --json", {"text": "--- a/file", "json": True}),
        ("ask b 'may I?' --wait 1m", {"text": "may I?", "wait": 60}),
        ("--config a send --quiet --config b @b 'x y' --config=c", {"config": "c"}),
        ("hooks install --config f claude", {"harness": "claude", "config": "f"}),
        ("status working tests --json", {"summary": ["tests"], "json": True}),
        ("status working --json tests", {"summary": ["tests"], "json": True}),
        ("status working on --force", {"summary": ["on", "--force"]}),
        ("ack ID", {"note": []}),
        ("ack ID 'all done' --as c", {"note": ["all done"], "child": "c"}),
        ("service run s -- git log -- f", {"command": ["git", "log", "--", "f"]}),
        ("spawn . --task=-- -- git log -- f", {"task": "--", "command": ["git", "log", "--", "f"]}),
        ("comm join --pid 1 a b", {"name": "a", "pid": 1}),
        ("comm join a --name b", {"name": "b"}),
        ("comm send @b - --quiet", {"text": "- --quiet", "quiet": False}),
        ("comm send @b -- y", {"text": "-- y"}),
        ("comm send @b @a --id x", {"targets": ["@b"], "text": "@a --id x"}),
        ("comm send --broadcast @a x", {"broadcast": True, "text": "@a x"}),
        ("comm send @b x --broadcast -y", {"broadcast": True, "text": "x -y"}),
    ],
)
def test_arguments(line, expected, capsys):
    assert expected.items() <= parsed(line).items()
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("start", ["send @b", "send boss", "ask boss", "reply ID"])
@pytest.mark.parametrize(
    ("words", "text", "quiet", "noted"),
    [
        ("- --quiet", None, True, False),
        ("'two words' --key k --quiet --expires=2h", "two words", True, False),
        ("try --quiet", "try --quiet", False, True),
        ("two words --quiet", "two words --quiet", False, True),
        ("'two words' --quiet please", "two words --quiet please", False, True),
        ("'two words' --quiet --expires soon", "two words --quiet --expires soon", False, True),
        ("'two words' --key", "two words --key", False, True),
        ("'two words' --force", "two words --force", False, False),
        ("-- 'two words' --quiet", "two words --quiet", False, False),
        ("-- -", "-", False, False),
        ("- --quite", "- --quite", False, True),
    ],
)
def test_options_after_the_text(start, words, text, quiet, noted, capsys):
    given = parsed(f"{start} {words}")
    assert (given["text"], given["quiet"], bool(capsys.readouterr().err)) == (text, quiet, noted)


@pytest.mark.parametrize(
    ("line", "name"), [("send @b --id m y", "--id"), ("status idle a --json b", "--json"), ("ack ID a --as", "--as")]
)
def test_an_option_inside_the_text_is_noted(line, name, capsys):
    assert name in str(parsed(line).values())
    assert name in capsys.readouterr().err


INVALID = {
    0: ["hook", "hook start --harness claude --config"],
    1: [
        "send", "send @b", "send b --", "send --id", "send --id @b x", "send --id --json @b x", "send --urgent @b x",
        "send b --json x", "send --broadcast", "send --broadcast @b x", "send @b - --broadcast",
        "send --quiet --broadcast x", "ask b", "reply", "comm send x @b", "comm send @b ''", "comm send --json @b x",
        "leave x", "send --expires=-- b x",
    ],
    2: [
        "sned", "--json list", "--config", "list --config=", "comm doctor", "keys", "config", "status busy x",
        "ack ID --as -- x", "log --grep (", "log -n 0", "doctor --peer --wait=nan", "send --id m --broadcast x",
        "send --broadcast --id m x",
    ],
}  # fmt: skip


@pytest.mark.parametrize(("line", "status"), [(line, status) for status in INVALID for line in INVALID[status]])
def test_usage_errors(line, status):
    with pytest.raises(UsageError) as raised:
        parsed(line)
    assert raised.value.exit_status == status


def test_the_shortcut_agrees_with_the_tree(capsys):
    choose = random.Random(22)
    options = [name for action in commands.whole_tree()[1]["send"]._actions for name in action.option_strings]
    words = [
        "@b",
        "b",
        "",
        "a b",
        "-",
        "--",
        "-5",
        "-hi",
        "--a b",
        "--x",
        "é=",
        *options,
        *(f"{o}=a b" for o in options),
    ]
    starts = ["send", "send @b", "send ? @b", "send --id ? @b", "send --broadcast", "comm send", "comm send @b"]
    taken = 0
    for _ in range(3000):
        start = choose.choice(["", "", "--config ? "]) + choose.choice([*starts, "hook ? --harness"])
        pattern = [*start.split(), *"?" * choose.randint(1, 3)]
        line = [choose.choice(words[: choose.choice([11, None])]) if word == "?" else word for word in pattern]
        if given := shortcut.parse(line):
            taken += 1
            assert (vars(commands.parse(line)), capsys.readouterr()) == (vars(given), ("", "")), line
    assert taken > 500


@pytest.mark.parametrize(
    "line",
    [
        "send @b a -5",
        "send --broadcast -",
        "--config f send --id m @b x",
        "comm send @b --x",
        "hook tool --harness codex",
    ],
)
def test_plain_lines_take_the_shortcut(line):
    assert shortcut.parse(line.split())


@pytest.mark.parametrize("name", commands.COMMANDS)
def test_each_command_has_help_and_an_implementation(name, capsys):
    assert main([name, "--help"]) == 0
    shown = capsys.readouterr()
    assert f"sotbus {name}" in shown.out.partition("examples:")[2]
    assert (main(["--config", "f", "help", name]), capsys.readouterr()) == (0, shown)
    assert name == "comm" or hasattr(import_module(f"sotbus.cli.{commands.COMMANDS[name].module}"), f"run_{name}")


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_a_completion_script_is_cached_until_an_upgrade(shell, tmp_path, monkeypatch, capsys):
    def script():
        assert main(["completion", shell]) == 0
        return capsys.readouterr().out

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    first = script()
    monkeypatch.setitem(commands.COMMANDS, "brandnew", commands.COMMANDS["list"])
    assert script() == first
    monkeypatch.setattr("sotbus.cli.completion.__version__", "99")
    assert "brandnew" in script()
