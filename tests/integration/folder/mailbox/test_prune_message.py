"""``prune --message`` removes every copy of a message, or fails."""

import json

import pytest
from support.agents import U, V
from support.conversations import poll, send, states

SECRET = "the password is hunter2"


def copies(bench):
    files = [path for path in bench.nodes.base.rglob("*") if path.is_file()]
    return sorted(path.parent.name for path in files if SECRET.encode() in path.read_bytes())


def prune(agent, message_id, *words):
    return agent.run("prune", "--message", message_id, "--yes", *words)


@pytest.mark.slow
@pytest.mark.parametrize("with_node", [True, False])
def test_a_handed_over_message_is_pruned_from_both_mailboxes(bench, one, two, with_node):
    two.ask("turn", action="begin", agent_id="a1")
    first, second = (send(one, f"{V}/a1", SECRET) for _ in range(2))
    two.ask("turn", action="end", agent_id="a1")
    if not with_node:
        bench.node.end()
    status, _, errors = prune(two, first)
    assert (status, "it is unread" in errors) == (1, True)
    handed_over = json.loads(poll(two, "poll", "--json").splitlines()[1])["sotbus"]["id"]
    assert two.run("prune", "--message", first)[1].count("would free") == 2
    assert prune(two, first)[1].count("; freed") == 2
    assert copies(bench) == ["instance", "turn"]
    assert prune(two, handed_over)[0] == 0
    assert copies(bench) == []
    assert two.run("poll") == (0, "No new messages.\n", "")
    if with_node:
        assert one.run("thread", second)[1] == "(pruned message)\n"
        assert states(one, second) == ["filed", "handed over", "shown"]
        assert prune(two, second)[0] == 0


@pytest.mark.quick
def test_only_its_session_prunes_what_a_subagent_has_read(bench, one, two):
    two.ask("turn", action="begin", agent_id="a1")
    secret = send(one, f"{V}/a1", SECRET)
    assert f"sotbus inbox --for {V}/a1" in prune(two, secret)[2]
    poll(two, "inbox", "--for", "a1")
    send(one, f"{V}/a1", "still unread")
    status, out, _ = prune(one, secret, "--json")
    assert (status, copies(bench)) == (1, ["turn"])
    assert json.loads(out)[0]["error"].endswith(f"it is in the mailbox of {V}/a1")
    assert (prune(two, secret)[0], copies(bench)) == (0, [])
    _, out, errors = two.run("inbox", "--for", "a1")
    assert (out.startswith("1 new message."), "] still unread\n" in out, errors) == (True, True, "")


@pytest.mark.slow
def test_a_message_that_stays_readable_is_a_failure(bench, one, two):
    def failure(message_id):
        status, out, errors = prune(two, message_id)
        assert (status, out) == (1, "")
        return errors

    assert "it is not in any of this session's mailboxes" in failure("typo")
    one.run("send", "--id", "by-handle", "@two", SECRET)
    poll(two)
    assert "the last message read" in failure("by-handle")
    one.run("send", "@two", "another")
    poll(two)
    assert (prune(two, "by-handle")[0], copies(bench)) == (0, [])
    asked = send(one, V)
    one.ask("release")
    assert U in "".join(two.run("reply", asked, SECRET)[1:])
    kept = json.loads(two.run("thread", asked, "--json")[1].splitlines()[1])["sotbus"]["id"]
    assert "the node's store" in failure(kept)
