"""What counts, in the transcripts of Claude Code and Codex, as proof that the model has received a hook's output."""

import json

import pytest
from sotbus_claude import transcript as claude
from sotbus_codex import transcript as codex


def response(name, model="opus", **more):
    return {"type": "assistant", "message": {"id": name, "model": model}, **more}


def item(number, sampled=None, **payload):
    numbers = {"history_sequence": number} | ({"sampled_through_sequence": sampled} if sampled else {})
    return {"type": "response_item", "payload": {"type": "message", **payload}, "metadata": numbers}


HOOK = {"type": "attachment", "attachment": {"content": ["mail (t0ken)"]}}
CONTEXT = item(5, role="developer", content="mail (t0ken)")


@pytest.mark.parametrize(
    ("harness", "rows", "is_shown"),
    [
        (claude, [response("a"), HOOK, "torn", response("b")], True),
        (claude, [response("a"), HOOK], False),
        (claude, [response("a"), response("b")], False),
        (claude, [response("a"), HOOK, response("a")], False),
        (claude, [HOOK, response("b", "<synthetic>")], False),
        (claude, [HOOK, response("b", isApiErrorMessage=True)], False),
        (claude, [HOOK, response("b", isSidechain=True)], False),
        (claude, [HOOK, {"type": "user", "message": {"content": json.dumps(response("b"))}}], False),
        (codex, [CONTEXT, "torn", item(6, 5, role="assistant")], True),
        (codex, [CONTEXT, item(6, type="function_call")], True),
        (codex, [CONTEXT, item(6, 4, type="function_call")], False),
        (codex, [CONTEXT, item(6, role="user"), item(7, type="function_call_output")], False),
        (codex, [{"type": "event_msg", "payload": {"text": "t0ken"}}, item(6, 5, role="assistant")], False),
        (codex, [item(6, 5, role="assistant")], False),
    ],
)
def test_only_a_new_response_after_the_token_is_proof(tmp_path, harness, rows, is_shown):
    path = tmp_path / "transcript"
    assert not harness.has_shown(str(path), "t0ken")
    path.write_text("".join(f"{row if isinstance(row, str) else json.dumps(row)}\n" for row in rows))
    assert harness.has_shown(str(path), "t0ken") is is_shown
