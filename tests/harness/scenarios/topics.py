"""One message reaches several real agents."""

from harness.agents import MESSAGE_ID, Claude, Codex, unique
from harness.scenario import scenario


@scenario()
def the_person_wakes_all(box):
    agents = box.start(Claude), box.start(Codex)
    for agent in agents:
        agent.take_turn()
        agent.expect_idle()
    text = unique("stop")
    box.run("sotbus", "human", "send", "--all", text)
    for agent in agents:
        agent.expect_wake(0)
        mail = agent.read_mail()
        assert text in mail
        assert "all agents" in mail
        agent.end_turn()


@scenario(Claude, Codex)
def tools_set_and_reach_a_topic(box, kind):
    sender, listener = box.start(kind), box.start(Codex if kind is Claude else Claude)
    listener.begin_turn()
    listener.expect_tools()
    assert "parser" in listener.tool("topics", topics="parser")
    listener.end_turn()
    listener.expect_idle()
    text = unique("news")
    sender.begin_turn()
    sender.expect_tools()
    assert "delivered" in sender.tool("send", topic="Parser", text=text)
    listener.expect_wake(0)
    assert text in listener.read_mail()


@scenario()
def claude_asks_all_with_the_rules_of_setup(box):
    claude, codex = box.start(Claude), box.start(Codex)
    codex.take_turn()
    codex.expect_idle()
    answer = unique("answer")
    claude.begin_turn()
    assert "parser" in claude.run("sotbus status --topics parser")
    claude.respond({"run": "sotbus ask --all --wait 1m 'which files?'"})
    codex.expect_wake(0)
    codex.tool("reply", id=MESSAGE_ID.search(codex.read_mail())[0], text=answer)
    codex.end_turn()
    assert answer in claude.next_request().text("tool")
