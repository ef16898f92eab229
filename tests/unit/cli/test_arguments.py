"""What a command line means."""

import shlex
from importlib import import_module

import pytest

from sotbus.cli import commands
from sotbus.cli.main import main
from sotbus.errors import UsageError


def parsed(line):
    return vars(commands.parse(shlex.split(line)))


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("send --expires=2h --json @b x", {"targets": ["@b"], "text": "x", "expires_s": 7200, "json": True}),
        ("send a b @c -- - x", {"targets": ["a", "b", "@c"], "text": "- x"}),
        ("send @a @b -- x", {"targets": ["@a", "@b"], "text": "x"}),
        ("comm send @a @b -- x", {"targets": ["@a"], "text": "@b -- x"}),
        ("send @b -5 degrees", {"text": "-5 degrees"}),
        ("send --id -1 @b x", {"id": "-1"}),
        ("send --broadcast '--- a/file' --json", {"text": "--- a/file", "json": True}),
        ("ask b 'may I?' --wait 1m", {"text": "may I?", "wait": 60}),
        ("--config c send --quiet --config c @b 'x y' --config=c --quiet", {"config": "c", "quiet": True}),
        ("setup --cluster a --cluster b", {"cluster": ["a", "b"]}),
        ("run --to a -- prog --to b --to c", {"to": "a", "command": ["prog", "--to", "b", "--to", "c"]}),
        ("hooks install --config f claude", {"harness": "claude", "config": "f"}),
        ("status working tests --json", {"summary": ["tests"], "json": True}),
        ("status working --topics x", {"summary": (), "topics": "x"}),
        ("status working tests --topics x", {"summary": ["tests"], "topics": "x"}),
        ("ask stage where --body --from ci", {"text": "where", "body": True, "sender": "ci"}),
        ("send --broadcast --json x", {"text": "x", "json": True}),
        ("send b -", {"text": None}),
        ("send b - --quiet", {"text": None, "quiet": True}),
        ("send b -- -", {"text": "-"}),
        ("comm send @b 'two words' --help more", {"text": "two words --help more"}),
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


WITH_TEXT = [
    "send @b", "send b", "send --all", "send --topic t", "send --broadcast", "ask b", "ask --all", "reply ID",
    "human send b", "human send --all", "human reply 3", "status working", "ack ID",
]  # fmt: skip


@pytest.mark.parametrize("start", WITH_TEXT)
@pytest.mark.parametrize(
    ("words", "text", "config"),
    [
        ("word --config f", "word", "f"),
        ("'two words' --config=f", "two words", "f"),
        ("'--json is broken' --config f", "--json is broken", "f"),
        ("-5 --config f", "-5", "f"),
        ("it is -5 degrees", "it is -5 degrees", None),
        ("-- 'two words' --config f -- -h", "two words --config f -- -h", None),
    ],
)
def test_every_command_separates_its_text_from_options_alike(start, words, text, config, capsys):
    given = parsed(f"{start} {words}")
    found = given.get("text") or " ".join(given.get("summary") or given["note"])
    assert (found, given["config"], capsys.readouterr().err) == (text, config, "")


@pytest.mark.parametrize("start", WITH_TEXT)
@pytest.mark.parametrize(
    "words",
    [
        "two words --config f",
        "'two words' --config f please",
        "web 'stop now'",
        "use git push --force",
        "try ls -l",
        "- --quite",
        "'run it with' --help",
        "word --all",
        "word --topic t",
        "word --broadcast",
    ],
)
def test_an_ambiguous_text_is_refused_with_the_right_form(start, words):
    with pytest.raises(UsageError) as raised:
        parsed(f"{start} {words}")
    assert raised.value.exit_status == (2 if start in ("status working", "ack ID") else 1)
    assert f"sotbus {start.split()[0]} " in raised.value.hint


@pytest.mark.parametrize("start", ["send", "ask", "human send"])
def test_the_refusal_shows_the_form_for_several_recipients(start):
    with pytest.raises(UsageError) as raised:
        parsed(f"{start} api web 'stop now'")
    assert "for several recipients" in raised.value.hint


@pytest.mark.parametrize("name", ["send", "reply", "ask"])
def test_each_option_means_the_same_before_the_target_and_after_the_text(name):
    for option, action in commands.whole_tree()[1][name]._option_string_actions.items():
        if option in ("-h", "--help", "--all", "--topic", "--broadcast"):
            continue
        to = "--all" if option in ("--node", "--colleagues") else "b"
        words = option if action.nargs == 0 else f"{option} 5"
        assert parsed(f"{name} {to} x {words}") == parsed(f"{name} {words} {to} x")


@pytest.mark.parametrize("line", ["send --help", "status working --help", "ack ID -h"])
def test_help_before_any_text_prints_the_help(line, capsys):
    with pytest.raises(SystemExit):
        parsed(line)
    assert capsys.readouterr().out.startswith("usage:")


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
    ],
)
def test_options_may_stand_between_positional_arguments(line, usual):
    assert parsed(line) == parsed(usual)


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("run --to lead --to human -- make", "--to is given more than once"),
        ("track --to=lead 7 --to human", "--to is given"),
        ("send --key a b text --key b", "--key is given"),
        ("human --grep a feed --grep b", "--grep is given"),
        ("log -n1 -n 2", "-n is given"),
        ("poll --wait 1m --wait", "--wait is given"),
        ("spawn --resume a --task x --task y", "--task is given"),
        ("keys trust a.b --allow send --allow reply", "--allow is given"),
        ("--config a list --config b", "--config is given"),
        ("--config a comm --config b list", "--config is given"),
        ("config --config a show --config b", "--config is given"),
        ("setup --no-mcp --mcp", "--mcp or --no-mcp, not both"),
    ],
)
def test_no_option_replaces_an_earlier_one(line, problem):
    with pytest.raises(UsageError, match=problem):
        parsed(line)


def test_a_misspelt_option_after_a_quoted_text_is_called_unknown():
    with pytest.raises(UsageError, match="unknown option --jsno"):
        parsed("send bob 'hi there' --jsno")


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("ask bob 'x y' --wiat 3", "did you mean --wait?"),
        ("send bob 'x y' --wiat 3", "run 'sotbus ask --wait"),
        ("send bob 'x y' --banana", "--help"),
    ],
)
def test_a_misspelt_option_gets_the_hint_of_the_one_that_was_meant(line, hint):
    with pytest.raises(UsageError) as refused:
        parsed(line)
    assert hint in refused.value.hint


def test_an_option_is_not_taken_out_of_a_programs_arguments():
    with pytest.raises(UsageError):
        parsed("service run guard prog --token abc")


INVALID = {
    0: ["hook", "hook start --harness claude --config"],
    1: [
        "send", "send @b", "send b --", "send --id", "send --id @b x", "send --id --json @b x", "send --urgent @b x",
        "send b --json x", "send --broadcast", "send --broadcast @b x", "send @b - --broadcast",
        "send --quiet --broadcast x", "ask b", "reply", "comm send x @b", "comm send @b ''", "comm send --json @b x",
        "leave x", "send --expires=-- b x", "send b --json", "send b --help", "ask a b -- x",
    ],
    2: [
        "sned", "--json list", "--config", "list --config=", "comm doctor", "keys", "config", "status busy x",
        "ack ID --as -- x", "log --grep (", "log -n 0", "doctor --peer --wait=nan", "send --id m --broadcast x",
        "send --broadcast --id m x", "comm join -5", "comm join -- a", "status working --json tests",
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
