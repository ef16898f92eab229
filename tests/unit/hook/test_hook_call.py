"""Which runs of Codex a hook treats as interactive."""

import pytest

from sotbus.hook import call


@pytest.mark.parametrize(
    ("command", "is_interactive"),
    [
        ("codex", True),
        ("codex exec hello", False),
        ("codex -m model e resume --last", False),
        ("codex review --uncommitted", False),
        ("codex --profile review", True),
        ("codex resume review", True),
        ("codex fork exec", True),
        ("codex -- exec", True),
    ],
)
def test_the_subcommand_decides(monkeypatch, command, is_interactive):
    monkeypatch.setattr(call, "_harness_arguments", command.split)
    assert call.HookCall("codex", {}, {}).is_interactive is is_interactive
