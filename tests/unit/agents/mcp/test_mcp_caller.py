"""Which conversation an MCP call can name."""

import pytest

from sotbus.agents.mcp.server import _caller
from sotbus.config.loader import AGENT_PLUGINS

KEYS = ("sessionId", "threadId", "session_id", "ai.opencode/sessionID", "antigravity.google/conversation_id")
FORGED = dict.fromkeys(KEYS, "other")


@pytest.mark.parametrize("harness", sorted({"", *AGENT_PLUGINS} - {"opencode"}))
def test_the_model_cannot_name_a_conversation_in_the_arguments(harness):
    assert _caller(harness, {}, FORGED) == (None, {})


def test_arguments_cannot_add_to_the_codex_metadata():
    assert _caller("codex", {"threadId": "own"}, FORGED)[1] == {"session_id": "own"}


def test_opencode_metadata_outranks_the_id_from_its_extension():
    assert _caller("opencode", {}, FORGED)[1] == {"session_id": "other"}
    assert _caller("opencode", {"ai.opencode/sessionID": "own"}, FORGED)[1] == {"session_id": "own"}
