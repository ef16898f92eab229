"""The options of a message to many count only before the text."""

import shlex

import pytest

from sotbus.cli import commands
from sotbus.errors import UsageError


@pytest.mark.parametrize(
    ("line", "is_for_many", "text"),
    [
        ("send --all stop now", True, "stop now"),
        ("send --all stop --node gpu", True, "stop --node gpu"),
        ("send --topic gpu -- 'is it free' --colleagues", True, "is it free --colleagues"),
        ("send --topic gpu 'is it free' --quiet", True, "is it free"),
        ("send --all -- @web is down", True, "@web is down"),
        ("ask --wait 5m --all -", True, None),
        ("human send --all stop", True, "stop"),
        ("human --json send --topic=gpu stop it", True, "stop it"),
        ("send web --all of it", False, "--all of it"),
        ("send web 'which one' --topic gpu", False, "which one --topic gpu"),
        ("ask web --node gpu", False, "--node gpu"),
        ("human send web --colleagues first", False, "--colleagues first"),
    ],
)
def test_no_word_of_a_message_becomes_an_option(line, is_for_many, text):
    given = commands.parse(shlex.split(line))
    assert (given.module == commands.FAN_OUT, given.text, given.node, given.colleagues) == (
        is_for_many,
        text,
        None,
        False,
    )


@pytest.mark.parametrize(
    "line",
    [
        "send --all",
        "send --all --topic gpu text",
        "send --topic a --topic b text",
        "send --all --node a --node b text",
        "send --all 'stop now' --node gpu",
        "ask --all 'what now?' --from me --wait 1s",
        "send --node gpu web text",
        "send --colleagues web text",
        "send --all --node '' text",
        "send --all --id m text",
        "send --all --broadcast text",
        "send --all --everyone text",
        "send --all @web text",
        "send --all --from a --as b text",
        "ask --all --body --json text",
        "reply --all ID text",
        "human send --all --grep x text",
        "human reply --all 3 text",
        "human feed --topic gpu",
        "human --node gpu",
        "status",
    ],
)
def test_a_contradiction_is_a_usage_error(line):
    with pytest.raises(UsageError):
        commands.parse(shlex.split(line))


@pytest.mark.parametrize("line", ["status working --topics are next", "status working 'the new' --topics list"])
def test_topics_after_the_state_stay_in_the_summary(line):
    given = commands.parse(shlex.split(line))
    assert (given.topics, "--topics" in given.summary) == (None, True)
