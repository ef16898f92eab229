"""The options of a message to many."""

import shlex

import pytest

from sotbus.cli import commands
from sotbus.cli.message_arguments import FAN_OUT
from sotbus.errors import UsageError


@pytest.mark.parametrize(
    ("line", "text", "node"),
    [
        ("send --all stop now", "stop now", None),
        ("send --all stop --node gpu", "stop", "gpu"),
        ("send --topic gpu -- 'is it free' --node gpu", "is it free --node gpu", None),
        ("send --topic gpu 'is it free' --quiet", "is it free", None),
        ("send --all -- @web is down", "@web is down", None),
        ("ask --wait 5m --all -", None, None),
        ("human send --all stop", "stop", None),
        ("human --json send --topic=gpu stop it", "stop it", None),
    ],
)
def test_an_option_replaces_the_target(line, text, node):
    given = commands.parse(shlex.split(line))
    assert (given.module, given.text, given.node) == (FAN_OUT, text, node)


@pytest.mark.parametrize(
    "line",
    [
        "send --all",
        "send --all --topic gpu text",
        "send --topic a --topic b text",
        "send --all --node a --node b text",
        "send --all --node a text --node b",
        "send web text --node gpu",
        "send web --all of it",
        "human send web text --colleagues",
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
