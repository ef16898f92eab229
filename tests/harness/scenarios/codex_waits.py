"""Codex while it waits: for an answer to its question, in a sleep, or in a conversation that was opened again."""

import os
import signal

import psutil
from harness.agents import WAKE_LINE, Codex
from harness.scenario import scenario
from harness.scenarios.codex_threads import leave
from harness.scenarios.dialogs import expect_shown
from harness.scenarios.extensions import expect_no_turn
from harness.terminal import wait_until

QUESTION = {"tool": "request_user_input_async", "given": {"questions": [{"title": "Which?", "options": ["Red", "No"]}]}}
ASKS = "a question: Which?"
SLEEP = {"tool": "clock__sleep", "given": {"duration_ms": 3_600_000}}


def fall_asleep(agent):
    agent.respond(SLEEP)
    (rollout,) = (agent.box.home.path / ".codex/sessions").rglob(f"*{agent.id}.jsonl")
    wait_until(lambda: '"name":"sleep"' in "".join(rollout.read_text().splitlines()[-3:]), "the sleep begins")


def expect_back(agent):
    """Wait until the conversation has its handle again, though it has had no prompt."""
    wait_until(lambda: agent.box.handle_of(agent.id) == agent.handle, "the conversation is back on the bus")


@scenario()
def question_without_a_dialog_codex(box):
    agent = box.start(Codex)
    agent.begin_turn()
    agent.call(QUESTION)
    expect_shown(box, agent, state="working", request=ASKS)
    agent.end_turn()
    expect_shown(box, agent, state="idle", request=ASKS)
    assert f"asks {ASKS}" in box.sotbus("top", "--once")
    agent.check_wake()
    expect_shown(box, agent, request=ASKS)

    agent.begin_turn()
    expect_shown(box, agent, request="")
    agent.call(QUESTION)
    fall_asleep(agent)
    expect_shown(box, agent, request=ASKS)
    agent.terminal.answer("to answer", "S-Left")
    agent.terminal.answer("1. Red", "Enter")
    assert "Red" in agent.next_request("the answer").text("user")
    expect_shown(box, agent, request="")
    assert "request" not in box.overview(agent)


@scenario()
def mail_ends_a_sleep_codex(box):
    agent = box.start(Codex)
    agent.begin_turn()
    for _ in range(2):
        fall_asleep(agent)
        text = box.send(agent.address)
        request = agent.next_request("the end of the sleep")
        assert "interrupted" in request.text("tool")
        assert WAKE_LINE in request.text("user")
        assert agent.read_mail().count(text) == 1
    agent.end_turn()
    expect_no_turn(box)
    assert not box.overview(agent).get("unread")


@scenario()
def sleep_without_a_daemon_is_reported_codex(box):
    agent = box.start(Codex, "--no-daemon")
    agent.begin_turn()
    fall_asleep(agent)
    sender = box.terminal("sh", "-c", f"sotbus send {agent.address} waits; read _")  # a program gets no note
    sender.expect("is asleep until")
    assert "it is asleep until" in box.sotbus("show", agent.handle)
    agent.terminal.enter("go on")
    agent.next_request("the end of the sleep")
    assert "waits" in agent.read_mail()
    assert "status" not in box.json("show", agent.handle)
    agent.end_turn()
    expect_no_turn(box)


@scenario()
def return_in_the_command_center_codex(box):
    first = box.start(Codex)
    second = Codex(box, first.terminal)
    second.new_conversation()
    first.terminal.press("Left")
    first.terminal.answer("Inactive", "Down", "Enter")
    expect_back(first)
    assert not box.recipient(second.id)["live"]
    first.check_wake()


@scenario()
def resume_command_without_a_prompt_codex(box):
    """The conversation that is left again before any prompt is parked again."""
    agent = box.start(Codex)
    for _ in range(2):
        leave(agent, "/new")
        agent.terminal.enter(f"/resume {agent.id}")
        expect_back(agent)
    agent.check_wake()


def check_resume(box, *options):
    """Check that mail which waited for a conversation wakes it as soon as it is resumed."""
    agent = box.start(Codex, *options)
    leave(agent, "/quit")
    text = box.send(agent.id, "queued")
    agent.terminal = box.terminal("codex", *options, "resume", agent.id)
    agent.next_request("the wake for the waiting mail")
    assert text in agent.read_mail()
    agent.end_turn()
    agent.check_wake()


@scenario()
def resume_without_a_prompt_codex(box):
    check_resume(box)


@scenario()
def resume_without_a_prompt_or_daemon_codex(box):
    check_resume(box, "--no-daemon")


@scenario()
def resume_after_a_kill_in_a_turn_codex(box):
    agent = box.start(Codex, "--no-daemon")
    agent.begin_turn()
    fall_asleep(agent)
    (native,) = psutil.Process(agent.terminal.pid()).children()
    os.kill(native.pid, signal.SIGKILL)
    wait_until(lambda: not box.recipient(agent.id)["live"], "the conversation ends")
    agent.terminal = box.terminal("codex", "--no-daemon", "resume", agent.id)
    expect_back(agent)
    text = box.send(agent.address)
    agent.next_request("a wake")
    assert text in agent.read_mail()
