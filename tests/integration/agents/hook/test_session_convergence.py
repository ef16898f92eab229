"""A missed hook or an absent node is made up for, and `doctor` says when an agent would not be woken."""

import json
import resource
import time

import pytest
from support.agent_world import Claude, children, conversation, kill, kill_watchers
from support.agents import NODE
from support.extensions import too_long_for_a_wake
from support.world import until

U, V = map(conversation, (1, 2))

LONG_AGO = "2020-01-01T00:00:00Z"


def held_back(desk, instance):
    return until(lambda: desk.nodes.state()["not_woken"].get(instance))


@pytest.mark.quick
def test_a_watcher_that_starts_before_the_start_hook_joins_and_is_woken(desk):
    session = desk.claude(U, lost=["start"])
    until(lambda: desk.nodes.state()["watchers"])
    session.lost = set()
    assert f"project-vm@{NODE}" in session.hook("start")
    desk.send("project-vm", "hello")
    session.expect_wake()


@pytest.mark.slow_variants
@pytest.mark.parametrize("harness", ["claude", "codex"])
def test_the_harness_status_outranks_hooks_and_the_work_state(desk, harness):
    session = getattr(desk, harness)(U)
    session.begin_turn()
    session.run("status", "working", "on it")
    desk.send(U, "hello")
    assert held_back(desk, U) == "agent reports busy"
    session.show(busy=False)
    session.expect_wake()


@pytest.mark.slow
@pytest.mark.parametrize("event", ["turn-end", "turn-abort"])
def test_without_a_harness_status_the_last_hook_outranks_the_work_state(desk, event):
    session = desk.codex(U)
    session.transcript.unlink()
    session.hook("prompt")
    session.run("status", "working", "on it")
    session.hook(event)
    desk.send(U, "hello")
    session.expect_wake()


def test_an_agent_at_its_prompt_is_woken_while_its_subagent_works(desk):
    session = desk.claude(U)
    session.begin_turn()
    session.hook("subagent-start", agent_id="a1")
    session.hook("turn-end", background_tasks=[{"id": "a1"}])
    desk.send(U, "hello")
    session.expect_wake()


def test_a_wake_that_the_previous_process_did_not_act_on_is_repeated(desk):
    session = desk.claude(U)
    desk.send(U, "hello")
    session.expect_wake()
    kill(session.agent)
    desk.claude(U).expect_wake()


@pytest.mark.never_rerun
def test_a_killed_watcher_does_not_use_up_the_wake(desk):
    session = desk.claude(U)
    until(lambda: desk.nodes.state()["watchers"])
    kill_watchers(session.agent)
    until(lambda: not children(session.agent))
    desk.send(U, "hello")
    assert held_back(desk, U) == "no waker can reach it"
    session.watch()
    session.expect_wake()


@pytest.mark.slow
def test_without_a_node_one_watcher_stays_and_keeps_the_handle_live(desk):
    desk.node.end()
    session = desk.claude(U, lost=["wait"])
    desk.nodes.amend("project-vm", last_seen=LONG_AGO)
    session.lost = set()
    for _ in range(3):
        session.watch()
    until(lambda: len(children(session.agent)) == 1)
    until(lambda: desk.nodes.registry()["agents"]["project-vm"]["last_seen"] > LONG_AGO)


def test_a_codex_conversation_is_live_until_its_end_hook(desk):
    session = desk.codex(U)
    desk.node.end()
    desk.nodes.amend("project-vm", last_seen=LONG_AGO)
    desk.serve()
    until(lambda: desk.nodes.registry()["agents"]["project-vm"]["last_seen"] > LONG_AGO)
    assert desk.send(U, "hello") == "delivered"
    entry = desk.nodes.registry()["agents"]["project-vm"]
    session.exit()
    assert desk.send(U, "later") == "queued"
    desk.nodes.amend("project-vm", **entry)  # as if the registry could not be written
    assert desk.send("project-vm", "later") == "queued"


def test_an_entry_that_missed_a_clear_does_not_stop_wakes(desk):
    session = desk.claude(V, lost=["start"])
    until(lambda: desk.nodes.state()["watchers"])
    desk.nodes.amend("project-vm", instance=U)
    desk.send("project-vm", "hello")
    session.expect_wake()


@pytest.mark.slow_variants
@pytest.mark.parametrize("missed_by", ["node", "harness"])
def test_a_missed_subagent_end_hands_its_mail_to_the_parent(desk, missed_by):
    session = desk.claude(U, lost=["wait"])
    session.hook("subagent-start", agent_id="a1", agent_type="reviewer")
    desk.send(f"{U}/reviewer", "for the child")
    if missed_by == "node":
        desk.node.end()
        session.hook("subagent-end", agent_id="a1")
        desk.serve()
    else:
        session.end_turn(background_tasks=[])
    (text,) = session.poll()
    assert text.endswith("for the child")


def test_a_clear_that_the_node_could_not_store_is_right_after_the_next_hook(desk):
    session = desk.claude(U, lost=["wait"])
    limits = resource.prlimit(desk.node.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(desk.node.pid, resource.RLIMIT_FSIZE, (0, limits[1]))
    session.clear(V)
    assert session.run("resolve", V)[0] == 1
    resource.prlimit(desk.node.pid, resource.RLIMIT_FSIZE, limits)
    session.begin_turn()
    assert (desk.send(U, "old"), desk.send(V, "new")) == ("queued", "delivered")
    assert session.poll() == ["new"]


@pytest.mark.never_rerun
@pytest.mark.slow
@pytest.mark.parametrize("harness", ["claude", "codex"])
def test_a_working_agent_is_told_of_mail_once_per_batch(desk, harness):
    session = getattr(desk, harness)(U, lost=["wait"])
    gate = desk.nodes.base / f".cache/sotbus/hook-{U}"
    session.begin_turn()
    for text in ("first", "second"):
        assert session.hook("tool") == ""
        desk.send(U, too_long_for_a_wake(text))
        until(lambda: gate.stat().st_mtime < time.time())
        assert session.hook("tool", agent_id="a1") == ""
        told = json.loads(until(lambda: session.hook("tool")))["hookSpecificOutput"]
        assert (told["hookEventName"], "is waiting for @" in told["additionalContext"]) == ("PostToolUse", True)
    gate.unlink()
    assert session.hook("tool") == ""


def test_mail_does_not_hold_a_non_interactive_run(desk):
    session = desk.claude(U, lost=["wait"])
    session.extra = {"CLAUDE_CODE_SESSION_ATTENDED": "0"}
    desk.send(U, "hello")
    assert session.end_turn() == ""


def test_a_background_session_is_woken_although_it_is_unattended(desk):
    session = Claude(desk, desk.agent("claude bg-spare"), U)
    session.extra, session.state = {"CLAUDE_CODE_SESSION_ATTENDED": "0"}, {"kind": "bg"}
    session.start()
    assert desk.send(U, "hello") == "delivered"
    session.expect_wake()
    assert session.poll() == ["hello"]


def diagnosis(desk, name):
    checks = json.loads(desk.nodes.command("doctor", "--json").stdout)
    return next((check["status"], check["text"]) for check in checks if check["name"] == name)


def test_doctor_names_a_missing_watcher_and_a_missing_node(desk):
    kill(desk.sender)
    session = desk.claude(U)
    until(lambda: desk.nodes.state()["watchers"])
    assert diagnosis(desk, "agents") == ("ok", "@project-vm would be woken by hook")
    desk.nodes.command("pause", "project-vm")
    assert diagnosis(desk, "agents") == ("ok", "@project-vm is paused by its user")
    desk.nodes.command("resume", "project-vm")
    kill_watchers(session.agent)
    status, text = diagnosis(desk, "agents")
    assert (status, "no hook of it waits" in text) == ("fault", True)
    desk.node.end()
    assert diagnosis(desk, "agents") == ("fault", "no node is running, so nothing wakes @project-vm")


@pytest.mark.slow
def test_doctor_names_a_codex_that_is_paused_or_cannot_be_found(desk):
    kill(desk.sender)
    session = desk.codex(U)
    assert diagnosis(desk, "agents") == ("ok", "@project-vm would be woken by codex")
    session.transcript.write_text('{"type":"event_msg","payload":{"type":"turn_aborted"}}\n')
    assert "paused the queue" in diagnosis(desk, "agents")[1]
    (desk.programs / "codex").unlink()
    status, text = diagnosis(desk, "agents")
    assert (status, "cannot find 'codex'" in text) == ("fault", True)


def test_doctor_names_a_damaged_or_missing_state_folder(desk):
    state = desk.nodes.base / "state/sotbus"
    assert diagnosis(desk, "state-folder") == ("ok", str(state))
    desk.node.end()
    (state / "node.db").write_bytes(b"x" * 8192)
    status, text = diagnosis(desk, "state-folder")
    assert (status, "damaged" in text) == ("fault", True)
    state.rename(state.with_name("moved"))
    assert diagnosis(desk, "state-folder") == ("fault", f"{state} is missing or inaccessible")
