"""The hooks after a failed start or a failed tool call, and in Claude Code's plan mode."""

import json
from contextlib import contextmanager

import pytest
from support.agent_world import Claude, Codex, conversation

from sotbus.api import harness_named

GREETING = "on sotbus, a message bus"
REPLY = "mcp__plugin_sotbus_sotbus__reply"
PLAN = {"permission_mode": "plan"}


@contextmanager
def locked_registry(session):
    session.extra["SOT_LOCK_WAIT_SECS"] = "0"
    with session.desk.nodes.client("holder").registry.lock.hold(10):
        yield
    del session.extra["SOT_LOCK_WAIT_SECS"]


def count_greetings(session):
    """Play two turns, and count the greetings."""
    return sum(GREETING in session.hook(event) for event in ("prompt", "tool", "turn-end") * 2)


@pytest.fixture(params=[Claude, Codex])
def unstarted(request, desk):
    return request.param(desk, desk.agent(request.param.harness), conversation(1))


@pytest.fixture
def claude(desk):
    session = desk.claude(conversation(1), lost=["wait"])
    session.begin_turn()
    return session


@pytest.mark.parametrize("event", ["prompt", "tool"])
@pytest.mark.slow_variants
def test_the_first_hook_that_can_greets_after_a_failed_start(unstarted, event):
    with locked_registry(unstarted):
        assert unstarted.hook("start") + unstarted.hook("prompt") == ""
    assert unstarted.hook("turn-abort") == ""  # it joins, and can show nothing
    assert GREETING not in unstarted.hook(event, agent_id="child")
    unstarted.hook("blocked")  # which makes the tool hook due
    assert GREETING in unstarted.hook(event)
    assert count_greetings(unstarted) == 0


@pytest.mark.slow_variants
def test_a_session_whose_start_hook_never_ran_is_greeted_once(unstarted):
    assert count_greetings(unstarted) == 1


def test_a_cleared_conversation_is_greeted_once_behind_a_held_lock(claude):
    claude.hook("end", reason="clear")
    claude.conversation = conversation(2)
    claude.show(busy=False)
    with locked_registry(claude):
        at_start = GREETING in claude.hook("start", source="clear")
    assert at_start + count_greetings(claude) == 1


@pytest.mark.parametrize("own_event", ["PostToolUse", "PostToolUseFailure", "PostToolBatch"])
def test_claude_hears_of_mail_after_any_tool_call(claude, own_event):
    (group,) = harness_named("claude").installer(claude.desk.nodes.environ()).hooks()[own_event]
    assert "hook tool" in group["hooks"][0]["command"]
    claude.hook("blocked")
    claude.desk.send(claude.conversation, "stop")
    told = json.loads(claude.hook("tool", hook_event_name=own_event))["hookSpecificOutput"]
    assert told["hookEventName"] == own_event
    assert "is waiting" in told["additionalContext"]


def test_the_frame_and_the_reminder_name_no_tool_in_plan_mode(claude, tmp_path):
    claude.desk.sender.run("send", "--expect", "1h", claude.conversation, "which plan?")
    frame = claude.end_turn(transcript_path=str(tmp_path / "transcript"), **PLAN)
    claude.poll()
    reminder = claude.end_turn(**PLAN)
    for text in (frame, reminder):
        assert "sotbus reply" in text
        assert "tool" not in text


def test_plan_mode_declines_a_tool_once_in_a_turn(claude):
    def decide(tool=REPLY, mode="plan"):
        output = claude.hook("subagent-tool", tool_name=tool, permission_mode=mode)
        return output and json.loads(output)["hookSpecificOutput"]["permissionDecision"]

    assert decide(mode="default") == ""
    assert decide("mcp__plugin_sotbus_sotbus__list") == ""
    assert decide("mcp__not_sotbus__reply") == ""
    assert [decide(), decide()] == ["deny", ""]
    claude.hook("prompt", **PLAN)
    assert decide() == "deny"
