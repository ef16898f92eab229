"""Paused sessions keep their mail and are not woken, until the person resumes them."""

import json
from contextlib import ExitStack

import pytest
from support.agent_world import conversation
from support.world import until

from sotbus.client.session import record
from sotbus.plugin.defaults import shared_files

U = conversation(1)


def command(desk, *words):
    done = desk.nodes.command(*words)
    return done.returncode, done.stdout, done.stderr


@pytest.mark.quick
def test_a_manual_pause_holds_mail_across_a_restart_until_resume(desk):
    lead = desk.claude(U, "lead")
    name = lead.whoami()["handle"]
    assert command(desk, "pause", name) == (0, f"paused {name}\n", "")
    assert desk.send(U, "first") == "delivered"
    until(lambda: desk.nodes.state()["not_woken"] == {U: "paused"})
    desk.node.end()
    desk.serve()
    until(lambda: desk.nodes.state()["not_woken"] == {U: "paused"})
    (check,) = (one for one in json.loads(command(desk, "doctor", "--json")[1]) if one["name"] == "agents")
    assert "is paused by its user" in check["text"]
    assert f"sotbus resume {name}" in check["remedy"]
    assert "this session is paused" in lead.run("send", "--expect", "1h", "sender", "question")[2]
    assert not lead.take_wake()
    assert name in command(desk, "resume", "--all")[1]
    lead.expect_wake()
    assert lead.poll() == ["first"]
    for words, status, said in [
        ([], 2, "either a session's name or --all"),
        (["nobody"], 1, "nobody"),
        (["@nobody"], 1, "is not a session of this node"),
        (["lead@elsewhere"], 1, "elsewhere"),
    ]:
        done = command(desk, "pause", *words)
        assert (done[0], said in done[2]) == (status, True), done


@pytest.mark.quick
def test_a_prompt_that_the_agent_has_scheduled_does_not_end_its_pause(desk):
    lead = desk.claude(U, "lead")
    long = "check the build " * 100
    lead.hook("turn-end", session_crons=[{"prompt": "look at it"}, {"prompt": long[:1000] + "… [+600 chars]"}])
    command(desk, "pause", "--all")

    def is_paused_after(prompt, **more):
        lead.hook("prompt", prompt=prompt)
        lead.hook("turn-end", **more)
        return "this session is paused" in lead.run("send", "--expect", "1h", "sender", "question")[2]

    assert is_paused_after("look at it")
    assert is_paused_after(long, session_crons=[])
    assert not is_paused_after("look at it")


def test_all_agents_are_paused_although_their_records_take_longer_than_a_request_may(desk):
    agents = [desk.claude(conversation(number), f"project-{number}") for number in (1, 2, 3)]
    names = [*(agent.whoami()["handle"] for agent in agents), "sender"]
    paths = list(desk.nodes.home.glob("state/sessions/*/current/claude*.json"))
    with ExitStack() as stack:
        for path in paths:  # the node waits two seconds for each
            stack.enter_context(record.lock(str(path), 5))
        assert command(desk, "pause", "--all") == (0, "".join(f"paused {name}\n" for name in names), "")
    assert [record.read(shared_files, str(path)).budget.paused for path in paths] == ["manual"] * 3
