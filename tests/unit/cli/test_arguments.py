"""What a command line means."""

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
        ("send @a ask @b -- x", {"targets": ["@a"], "text": "ask @b -- x"}),
        ("comm send @a @b -- x", {"targets": ["@a"], "text": "@b -- x"}),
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
        ("'two words' --force", "two words --force", False, True),
        ("-- 'two words' --quiet", "two words --quiet", False, False),
        ("-- -", "-", False, False),
        ("- --quite", "- --quite", False, True),
        ("'run it again with' --help", "run it again with --help", False, True),
        ("'two words' --quiet -h", "two words --quiet -h", False, True),
        ("- --help", "- --help", False, True),
    ],
)
def test_options_after_the_text(start, words, text, quiet, noted, capsys):
    given = parsed(f"{start} {words}")
    assert (given["text"], given["quiet"], bool(capsys.readouterr().err)) == (text, quiet, noted)


@pytest.mark.parametrize(
    "text", ["--body x", "--from ci x", "'two words' --body", "'a b' --wait 1m --from=ci", "- --body"]
)
def test_the_newer_options_of_ask_are_text_after_the_target(text, capsys):
    given = parsed(f"ask boss {text}")
    assert (given["text"], given["body"], given["sender"]) == (text.replace("'", ""), False, None)
    assert capsys.readouterr().err.startswith("note:")


@pytest.mark.parametrize(
    ("line", "name"), [("send @b --id m y", "--id"), ("status idle a --json b", "--json"), ("ack ID a --as", "--as")]
)
def test_an_option_inside_the_text_is_noted(line, name, capsys):
    assert name in str(parsed(line).values())
    assert name in capsys.readouterr().err


@pytest.mark.parametrize(("start", "field"), [("status working", "summary"), ("ack ID", "note")])
@pytest.mark.parametrize("words", [["fixing", "--help"], ["two words", "-h"], ["two words", "--help", "too"]])
def test_help_after_a_note_is_text(start, field, words, capsys):
    assert parsed(f"{start} {shlex.join(words)}")[field] == words
    assert "is sent as text" in capsys.readouterr().err


@pytest.mark.parametrize("line", ["send --help", "status working --help", "ack ID -h"])
def test_help_before_any_text_prints_the_help(line, capsys):
    with pytest.raises(SystemExit):
        parsed(line)
    assert capsys.readouterr().out.startswith("usage:")


@pytest.mark.parametrize("others", ["@b", "b@gpu @c"])
def test_recipients_after_a_handle_are_text_with_a_note(others, capsys):
    line = f"send @a {others} -- x"
    assert shortcut.parse(line.split()) is None, "only the full parser prints notes"
    assert {"targets": ["@a"], "text": f"{others} -- x"}.items() <= parsed(line).items()
    note = capsys.readouterr().err
    assert note.startswith("note: only @a is a recipient")
    suggested = note.split("'")[1].removeprefix("sotbus ")
    assert parsed(suggested)["targets"] == ["a", *others.split()]


@pytest.mark.parametrize(
    ("line", "problem", "example"),
    [
        ("send -- @z x", "the target must come before --", "sotbus send @z -- TEXT"),
        ("send --quiet -- guard x", "the target must come before --", "sotbus send TARGET -- TEXT"),
        ("ask -- @z x", "the target must come before --", "sotbus ask @z -- TEXT"),
        ("reply 01ABC", "missing message text for 01ABC", "sotbus reply 01ABC TEXT"),
        ("ask --wait 1m guard", "missing message text for guard", "sotbus ask guard TEXT"),
    ],
)
def test_a_misplaced_target_or_a_missing_text_is_explained(line, problem, example, capsys):
    assert main(line.split()) == 1
    error, hint = capsys.readouterr().err.splitlines()
    assert error.startswith(problem)
    assert f"'{example}'" in hint


@pytest.mark.parametrize(
    ("line", "usual"),
    [
        ("jobs cancel --json 2", "jobs --json cancel 2"),
        ("jobs cancel 1 --json 2", "jobs --json cancel 1 2"),
        ("held cancel --json A B", "held --json cancel A B"),
        ("service register --token guard", "service register guard --token"),
        ("service run --token guard -- prog --token", "service --token run guard -- prog --token"),
        (f"keys trust a.b --role hub {'A' * 40}", f"keys trust --role hub a.b {'A' * 40}"),
        ("config check a --config f b", "config check --config f a b"),
        ("human reply --json 3 yes", "human --json reply 3 yes"),
        ("ack ID --as child seen", "ack --as child ID seen"),
    ],
)
def test_options_may_stand_between_positional_arguments(line, usual):
    assert parsed(line) == parsed(usual)


def test_an_option_is_not_taken_out_of_a_text_or_a_programs_arguments():
    assert parsed("status working on --json output")["summary"] == ["on", "--json", "output"]
    with pytest.raises(UsageError):
        parsed("service run guard prog --token abc")


AFTER_TEXT = {"--config", "--id", "--key", "--as", "--expires", "--quiet", "--no-hold", "--json"}


@pytest.mark.parametrize(
    ("name", "more"), [("send", {"--expect", "--from"}), ("reply", {"--expect"}), ("ask", {"--wait"})]
)
def test_the_options_after_a_text_are_those_of_0_3_0(name, more):
    """A new option must stay text there, or it would take words out of the messages of existing scripts."""
    recognised = set()
    for option, action in commands.whole_tree()[1][name]._option_string_actions.items():
        if option != "--broadcast":  # it replaces the target
            value = "" if action.nargs == 0 else "5"
            recognised |= {option} if parsed(f"{name} @b 'x y' {option} {value}")["text"] == "x y" else set()
    assert recognised == AFTER_TEXT | more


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
        "send --broadcast --id m x", "comm join -5", "comm join -- a",
    ],
}  # fmt: skip


@pytest.mark.parametrize(("line", "status"), [(line, status) for status in INVALID for line in INVALID[status]])
def test_usage_errors(line, status):
    with pytest.raises(UsageError) as raised:
        parsed(line)
    assert raised.value.exit_status == status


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
