"""Real hooks and a real node report a failed turn, and never its text."""

import json
from datetime import UTC, datetime

import pytest
from support.agent_world import conversation
from support.world import until

KEY = "sk-made-up-0123456789"


def obstacles(desk):
    listing = desk.sender.run("recipients", "--json")[1]
    assert KEY not in listing
    rows = map(json.loads, listing.splitlines())
    return {row["address"].partition("@")[0]: row["status"]["obstacle"] for row in rows if "status" in row}


def record(desk):
    records = (json.loads(path.read_text()) for path in desk.nodes.base.rglob("current/*.json"))
    return next(record for record in records if record["harness"] == "claude")


@pytest.mark.quick
def test_a_failed_turn_is_a_status_and_its_text_is_stored_nowhere(desk):
    claude, codex = desk.claude(conversation(1), lost=["wait"]), desk.codex(conversation(2))
    claude.hook("turn-abort", error="rate_limit", last_assistant_message=KEY, error_details=KEY)
    claude.hook("blocked", notification_type="quota_auto_resume_stale", message=KEY)
    assert (record(desk)["activity"], record(desk)["own_retry"]) == ("idle", "stopped")
    codex.begin_turn()
    payload = {"type": "task_complete", "error": {"message": KEY, "codex_error_info": "unauthorized"}}
    row = {"timestamp": datetime.now(UTC).isoformat(), "type": "event_msg", "payload": payload}
    codex.transcript.write_text(json.dumps(row) + "\n")
    until(lambda: obstacles(desk).items() >= {claude.conversation: "limit", codex.conversation: "login"}.items())

    codex.hook("prompt", prompt="[sot-comm] you have mail")
    files = [path for path in desk.nodes.base.rglob("*") if path.is_file()]
    assert [path for path in files if KEY.encode() in path.read_bytes()] == [codex.transcript]
    claude.conversation = conversation(3)
    claude.hook("subagent-tool")  # the hooks of /clear were lost
    assert record(desk)["failure"] == ""
