"""A name that the user gives a conversation through the agent is its label."""

import json

import pytest
from support.agent_world import Claude, conversation, kill
from support.world import until

U, V = map(conversation, (1, 2))


def start(desk, instance=U, folder="project"):
    return desk.claude(instance, folder, lost=["wait"])


def rename(session, name, source="user"):
    session.state = {"name": name, "nameSource": source}
    session.show(busy=False)


def label(desk, instance=U):
    rows = map(json.loads, desk.sender.run("recipients", "--json")[1].splitlines())
    return next(row["label"] for row in rows if row["address"].startswith(f"{instance}@"))


def assert_name_to_resume(desk, session, name):
    """Check that ``spawn --resume`` knows the name. Without its folder, the conversation cannot start."""
    session.home.rmdir()
    assert "is missing" in desk.sender.run("spawn", "--resume", name)[2]


@pytest.mark.quick
def test_a_send_right_after_a_rename_finds_the_idle_session(desk):
    session = start(desk)
    rename(session, "project-37", "derived")
    assert desk.send("project-37", "lost") == "not_found"

    rename(session, "reviewer")

    assert desk.send("reviewer", "by name") == "delivered"
    assert desk.send("project-vm", "by handle") == "delivered"
    assert sorted(session.poll()) == ["by handle", "by name"]


@pytest.mark.slow
def test_the_node_notices_a_rename_by_itself(desk):
    rename(start(desk), "reviewer")
    until(lambda: label(desk) == "reviewer")


def test_a_second_name_replaces_the_first(desk):
    session = start(desk)
    for name in ("reviewer", "tester"):
        rename(session, name)
        assert desk.send(name, "hello") == "delivered"
    assert desk.send("reviewer", "hello") == "not_found"


def test_a_name_that_has_just_moved_reaches_its_new_bearer(desk):
    old, new = start(desk), start(desk, V, "other")
    rename(old, "reviewer")
    assert desk.send("reviewer", "first") == "delivered"

    for turn in range(4):  # the node's periodic pass may fall into one turn
        rename(old, "retired")
        rename(new, "reviewer")
        assert desk.send("reviewer", f"turn {turn}") == "delivered"
        assert f"turn {turn}" in new.poll()
        old, new = new, old


def test_a_name_without_letters_removes_the_label(desk):
    session = start(desk)
    rename(session, "reviewer")
    assert desk.send("reviewer", "hello") == "delivered"

    rename(session, "实验")

    assert desk.send("__", "hello") == "not_found"
    assert label(desk) == "project-vm"


def test_a_rename_ends_an_ambiguity_at_once(desk):
    first, second = start(desk), start(desk, V, "other")
    rename(first, "reviewer")
    rename(second, "reviewer")
    desk.send("nobody", "makes the node look")
    assert desk.send("reviewer", "hello") == "ambiguous"

    rename(second, "tester")

    assert desk.send("reviewer", "hello") == "delivered"


def test_the_name_goes_with_the_conversation_that_the_agent_shows(desk):
    session = start(desk)
    rename(session, "reviewer")
    assert desk.send("reviewer", "before") == "delivered"

    session.clear(V)

    assert desk.send("reviewer", "after") == "delivered"
    assert "after" in session.poll()
    assert (label(desk, U), label(desk, V)) == ("reviewer", "reviewer")


@pytest.mark.slow
def test_a_registered_label_lasts_until_the_next_rename(desk):
    session = start(desk)
    rename(session, "reviewer")
    assert desk.send("reviewer", "hello") == "delivered"
    session.run("register", "--label", "design")

    session.exit()
    desk.node.end()
    desk.serve()
    resumed = Claude(desk, desk.agent("claude"), U)
    resumed.lost, resumed.state = {"wait"}, session.state
    resumed.start()
    assert (desk.send("reviewer", "hello"), desk.send("design", "hello")) == ("not_found", "delivered")

    rename(resumed, "tester")
    assert (desk.send("tester", "hello"), desk.send("design", "hello")) == ("delivered", "not_found")


def test_a_killed_conversation_keeps_its_name_also_for_its_next_run(desk):
    session = start(desk)
    rename(session, "reviewer")
    assert desk.send("reviewer", "hello") == "delivered"

    kill(session.agent)
    assert label(desk) == "reviewer"
    resumed = start(desk)
    assert desk.send("reviewer", "hello") == "delivered"

    resumed.exit()
    assert_name_to_resume(desk, resumed, "reviewer")


def test_the_end_hook_stores_a_name_that_no_node_has_seen(desk):
    session = start(desk)
    desk.node.end()
    transcript = desk.nodes.base / "transcript.jsonl"
    rows = [{"type": "custom-title", "customTitle": name, "sessionId": U} for name in ("first", "reviewer")]
    transcript.write_text("".join(f"{json.dumps(row, separators=(',', ':'))}\n" for row in rows))

    session.hook("end", reason="prompt_input_exit", transcript_path=str(transcript))
    kill(session.agent)

    assert_name_to_resume(desk, session, "reviewer")
    desk.serve()
    assert label(desk) == "reviewer"


@pytest.mark.quick
def test_an_extension_reports_a_name_with_a_hook(desk):
    agent, given = desk.agent("pi"), {"session_id": U}
    agent.hook("start", "pi", given)

    assert agent.hook("rename", "pi", given | {"given_name": "reviewer"}) == ""
    agent.hook("subagent-start", "pi", given | {"agent_id": "a1", "given_name": "child"})
    agent.hook("prompt", "pi", given)

    assert label(desk) == "reviewer"


def name_in_codex(desk, instance, name):
    index = desk.nodes.base / ".codex/session_index.jsonl"
    index.parent.mkdir(exist_ok=True)
    with index.open("a") as file:
        print(json.dumps({"id": instance, "thread_name": name}), file=file)


def test_codex_names_count_unless_they_may_be_generated(desk):
    name_in_codex(desk, V, "early")
    session = desk.codex(U)
    session.agent.hook("start", "codex", {"session_id": V, "source": "startup"})
    name_in_codex(desk, U, "Generated")
    assert (desk.send("Generated", "hello"), desk.send("early", "hello")) == ("not_found", "delivered")

    name_in_codex(desk, U, "reviewer")

    assert desk.send("reviewer", "for the first") == "delivered"
    assert session.poll() == ["for the first"]
