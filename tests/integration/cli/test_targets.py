"""Handles, and senders as they are printed, as targets of the commands that need the node."""

import json
import re

import pytest
from support.conversations import poll, send
from support.notes import STATE_NOTE


def handle_of(agent):
    return "@" + json.loads(agent.run("whoami", "--json")[1])["handle"]


@pytest.mark.quick
def test_a_handle_is_a_target_for_every_command(one, two):
    to, sender = handle_of(two), handle_of(one)
    assert one.run("send", to, "two words", "--expires=2h", "--quiet") == (0, f"  filed -> {to}\n", STATE_NOTE)
    line = json.loads(poll(two, "poll", "--json"))
    assert (line["msg"], {"id", "origin", "exp", "quiet"} - line["sotbus"].keys()) == ("two words", set())
    assert one.run("resolve", to)[0] == 0

    question = ("ask", to, "may I?", "--json", "--key=k")
    late = json.loads(one.run(*question, "--wait=1ms")[1])
    assert two.run("reply", late["id"], "you may", "--quiet")[0] == 0
    assert json.loads(one.run(*question)[1])["msg"] == "you may"

    assert two.run("mute", sender)[0] == 0
    assert json.loads(one.run("send", "--json", to, "x")[1])["error"] == "op_denied"
    assert two.run("unmute", sender)[0] == 0
    assert json.loads(one.run("send", "--json", to, "x")[1])["id"]


def test_a_printed_sender_is_a_target_and_a_filter(one, two):
    send(one, two.conversation, "attested")
    one.run("comm", "send", handle_of(two), "plain")
    printed = re.findall(r"(?m)^\[.*?\] \[(.*)\] (\w+)$", poll(two))
    assert len(printed) == 2
    for sender, text in printed:
        assert f"] {text}\n" in poll(two, "log", "--from", sender)
        send(two, sender, f"re {text}")
        assert poll(one).endswith(f"] re {text}\n")
    assert poll(two, "log", "--json", "--from", handle_of(two)) == ""
