"""A natural guess works, or its error names the command that does."""

import re
import shlex
from unittest.mock import Mock

import pytest

from sotbus.cli import commands, hints
from sotbus.cli.main import main
from sotbus.errors import SotbusError


@pytest.mark.parametrize(
    ("line", "status", "named"),
    [
        ("stop", 2, ["node stop"]),
        ("help stop", 2, ["node stop"]),
        ("start", 2, ["setup"]),
        ("read", 2, ["poll"]),
        ("status", 2, ["top"]),
        ("--config f status --json", 2, ["top"]),
        ("inbox", 2, ["poll"]),
        ("jobs list", 2, ["jobs"]),
        ("prune --older-than 7d", 2, ["prune", "prune --ended --older 30"]),
        ("notify 'it is done'", 2, ["send human TEXT"]),
        ("ask --timeout=5 bob hi", 1, ["ask --wait 10m NAME TEXT"]),
        ("send bob", 1, ["send bob TEXT"]),
        ("send --urgent bob hi", 1, ["send NAME TEXT"]),
        ("human reply 'go on'", 1, ["human reply NUMBER TEXT"]),
        ("send", 1, ["send NAME TEXT", "recipients"]),
        ("send 'two words'", 1, ["send NAME TEXT", "recipients"]),
        ("ask 'which port?'", 1, ["ask NAME TEXT", "recipients"]),
        ("reply 'it is 8080'", 1, ["reply ID TEXT", "poll"]),
    ],
)
def test_the_error_names_the_right_command(line, status, named, capsys):
    assert main(shlex.split(line)) == status
    error = capsys.readouterr().err
    assert [command for command in named if f"'sotbus {command}'" not in error] == []


@pytest.mark.parametrize("guess", hints.HINTS)
def test_each_hint_is_reached_and_its_commands_are_valid(guess, capsys):
    names, _, words = guess.partition(" ")
    name = names.split("|")[0]
    word = words.split("|")[0]
    assert main([name, word, "x", "y"] if word else [name]) != 0
    hint = hints.HINTS[guess].format(command=name)
    assert hint in capsys.readouterr().err
    for line in re.findall(r"'sotbus (\w[^']*)'", hint):
        assert commands.parse(line.replace("ID", "7").split()).subcommand == line.split()[0]


@pytest.mark.parametrize(
    ("line", "example"),
    [
        ("config --list", "sotbus config show"),
        ("log --oneline", "sotbus log -n 5"),
        ("run --nice make", "sotbus run --name"),
    ],
)
def test_a_guess_without_a_hint_is_shown_the_examples(line, example, capsys):
    assert main(line.split()) != 0
    assert example in capsys.readouterr().err


def test_link_list_names_peers_if_there_is_no_such_host(monkeypatch, capsys):
    monkeypatch.setattr("sotbus.cli.link._pairing", Mock(side_effect=SotbusError("cannot connect to list with ssh")))
    assert main(["link", "list"]) == 1
    assert "'sotbus peers'" in capsys.readouterr().err


def test_a_missing_text_is_the_same_error_for_a_name_and_a_handle(capsys):
    assert main(["send", "@bob"]) == 1
    for_handle = capsys.readouterr().err
    assert main(["send", "bob"]) == 1
    assert capsys.readouterr().err == for_handle.replace("@", "")


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("send bob --file notes", "'- < FILE'"),
        ("send @bob -m hi", "needs no option"),
        ("send bob --urgent hi", "quote the whole text"),
        ("human send bob -m hi", "needs no option"),
        ("ask bob are you there --timeout 5", "--wait"),
        ("status working --topic gpu", "--topics LIST"),
    ],
)
def test_a_guessed_option_in_a_text_is_refused_with_advice(line, advice, capsys):
    assert main(line.split()) != 0
    assert advice in capsys.readouterr().err


@pytest.mark.parametrize("line", ["spawn . --task run make -- claude", "spawn --task run make . -- claude"])
def test_an_unquoted_task_is_not_run_as_the_command(line, capsys):
    assert main(line.split()) == 2
    assert "--task 'TEXT'" in capsys.readouterr().err


@pytest.mark.parametrize(("to", "other"), [("@bob", "@alice"), ("bob", "alice@gpu")])
def test_an_address_that_begins_an_unquoted_text_is_refused(to, other, capsys):
    assert main(["send", to, other, "hi"]) == 1
    assert "sotbus send NAME NAME -- 'TEXT'" in capsys.readouterr().err
    assert commands.parse(["send", to, f"{other} hi"]).text == f"{other} hi"


@pytest.mark.parametrize(
    "line",
    [
        "send bob -- -m hi",
        "send bob '-m is missing'",
        "send bob '--file=x is wrong'",
        "send bob --force",
        "send bob '@alice said so'",
        "send bob ann@example.org",
        "send bob -- @alice said so",
        "comm send @bob -m hi",
        "comm send @bob @alice hi",
    ],
)
def test_an_ordinary_text_gets_no_note(line, capsys):
    commands.parse(shlex.split(line))
    assert capsys.readouterr().err == ""


def test_bare_sotbus_fits_on_one_screen_and_teaches_one_way(capsys):
    assert main([]) == 2
    shown = capsys.readouterr().out
    lines = shown.splitlines()
    assert len(lines) <= 22, "the command and the next prompt take two lines of the 24"
    assert max(map(len, lines)) < 80
    assert all(words in shown for words in ("recipients", "sotbus ask api-vm", "sotbus help --all"))
    assert "@" not in shown
