"""Message IDs typed in lower or mixed case."""

import json

import pytest
from support.agents import V
from support.conversations import poll, send


@pytest.mark.quick
def test_commands_find_a_ulid_in_any_case(bench, one, two):
    asked, other = send(one, V, "question"), send(one, V, "other")
    typed = asked.lower()
    poll(two)
    assert two.run("ack", typed)[0] == two.run("reply", asked[:12] + typed[12:], "yes")[0] == 0
    receipt = json.loads(one.run("message", typed, "--json")[1])
    assert (receipt["id"], [fact["state"] for fact in receipt["facts"][2:]]) == (asked, ["acked", "replied"])
    assert json.loads(one.run("thread", typed, "--json")[1].splitlines()[1])["sotbus"]["re"] == asked
    assert one.run("log", "--thread", typed)[1].endswith("] yes\n")
    assert two.run("prune", "--message", typed, "--yes")[0] == 0
    bench.node.end()
    assert two.run("prune", "--message", other.lower(), "--yes")[0] == 0
    assert two.run("log")[1] == "No messages.\n"


@pytest.mark.slow
def test_the_exact_spelling_of_a_chosen_id_wins(one, two):
    chosen = send(one, V, "chosen", "--id", send(one, V, "generated").lower())
    poll(two)
    for words in (("thread",), ("log", "--thread")):
        assert [line.split()[-1] for line in two.run(*words, chosen)[1].splitlines()] == ["chosen"]
    assert [two.run("prune", "--message", chosen, "--yes")[0] for _ in range(2)] == [0, 0]
    assert [line.split()[-1] for line in two.run("log")[1].splitlines()] == ["generated"]
    assert one.run("message", send(one, V, "x", "--id", "BUILD-1").lower())[0] == 1
