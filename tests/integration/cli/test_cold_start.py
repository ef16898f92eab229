"""The everyday commands in new interpreters, where no preloaded module can hide a missing or circular import."""

import json

from support.agent_world import Desk, kill
from support.agents import U


def test_a_conversation_with_a_cold_node_hooks_and_commands(nodes, monkeypatch, request):
    monkeypatch.setenv("TEST_COLD", "1")
    desk = Desk(nodes)
    request.addfinalizer(lambda: [kill(agent) for agent in desk.agents])
    session = desk.claude(U)
    assert desk.send(U, "question") == "delivered"
    session.expect_wake()
    assert session.poll() == ["question"]
    assert session.run("send", "@sender", "answer")[0] == 0
    assert json.loads(desk.sender.run("poll", "--json")[1])["msg"] == "answer"
    for command in ("list", "log", "node", "recipients", "unread", "whoami", "leave"):
        status, _, errors = session.run(command)
        assert status == 0, errors
    assert desk.node.end() == 0
