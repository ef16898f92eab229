"""Claude Code's and Codex's sessions: whose a call is, which are live, what a hook prints, what is a free prompt.

The session files are a recorded one of Claude Code; their processes are this test's own.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from sotbus_claude.harness import INPUT_KEY, VARIABLE, Claude
from sotbus_codex.harness import VARIABLES as CODEX_VARIABLES
from sotbus_codex.harness import Codex
from support.paths import VECTORS
from support.plugins.harness_plugins import NEW, OLD, Home, state

from sotbus import api
from sotbus.api import Harness, HarnessSession, Screen
from sotbus.config.loader import AGENT_PLUGINS
from sotbus.machine.harnesses import describe_harness
from sotbus.machine.processes import start_ticks
from sotbus.plugin.defaults import harnesses
from sotbus.plugin.harnesses import harness_named
from sotbus.plugin.manager import Plugins
from sotbus.testing import HarnessCall, HarnessContract, HarnessExamples

RULE = "─" * 80


@pytest.fixture
def home(tmp_path: Path) -> Home:
    return Home(tmp_path)


def transcript(name, kinds):
    """A recorded transcript, without the rows and fields that show no event, and the kinds of its events."""
    return {str(VECTORS / f"transcripts/{name}.jsonl"): kinds.split()}


# ---- Claude Code


def prompt(text: str = "❯\xa0", *below: str, column: int = 2, lower: str = RULE, **more: Any) -> Screen:
    """A screen of Claude Code whose prompt has this text."""
    return Screen(["● Done.", "", RULE, text, lower, *below], 3, column, 80, **more)


PANEL = ("  ● main", "  ◯ review  reads the tests")
SUGGESTION = "❯\xa0run the tests"

FREE = {
    "empty": prompt(),
    "cursor beside the glyph": prompt(column=1),
    "label in the border": prompt(lower="─" * 60 + " design " + "─" * 12),
    "suggestion": prompt(SUGGESTION, dim=frozenset((3, column) for column in range(1, len(SUGGESTION)))),
    "hints below": prompt("❯\xa0", "  ? for shortcuts"),
    "panel of agents": prompt("❯\xa0", *PANEL),
}
NOT_FREE = {
    "typed": prompt("❯\xa0half a line", column=13),
    "typed, cursor at the start": prompt("❯\xa0half a line"),
    "partly dim": prompt(SUGGESTION, dim=frozenset((3, column) for column in range(6, len(SUGGESTION)))),
    "a menu": prompt("❯ 1. Yes"),
    "no glyph": prompt("  "),
    "shell mode": prompt("!\xa0"),
    "two lines": Screen([RULE, "❯\xa0", "", RULE], 1, 2, 80),
    "no border above": Screen(["", "❯\xa0", RULE], 1, 2, 80),
    "border with two labels": prompt(lower="─── a ─── b ───"),
    "cursor elsewhere": prompt(column=5),
    "another agent's prompt": prompt("❯\xa0", "  ◯ main", "  ● review  reads the tests"),
    "panel in use": prompt("❯\xa0", "❯ ● main", "  ◯ review"),
    "last line": Screen([RULE, "❯\xa0"], 1, 2, 80),
}


class TestClaude(HarnessContract):
    @pytest.fixture
    def harness(self) -> Harness:
        return harness_named("claude")

    @pytest.fixture
    def examples(self, home: Home) -> HarnessExamples:
        home.write(state(os.getpid(), NEW))
        ticks = str(start_ticks(os.getpid()))
        return HarnessExamples(
            commands=[["claude"], ["/usr/bin/node", "/n/node_modules/@anthropic-ai/claude-code/cli.js", "--resume"]],
            other_commands=[["codex"], ["vim", "claude"], ["node", "-e", "claude"]],
            free=list(FREE.values()),
            not_free=list(NOT_FREE.values()),
            calls=[
                HarnessCall({VARIABLE: OLD}, {}, OLD),
                HarnessCall({VARIABLE: OLD}, {INPUT_KEY: NEW, "source": "clear"}, NEW),
            ],
            environ=home.environ,
            live=[HarnessSession(NEW, os.getpid(), ticks, "project-37", busy=True, pane="%0")],
            transcripts=transcript("claude-2.1.358-plan", "output limit waiting limit limit cancelled")
            | transcript(
                "claude-2.1.358-errors", "limit limit outage outage login other outage output outage output ended"
            ),
            failures=[
                ({"error": "rate_limit"}, "limit"),
                ({"error": "server_error"}, "outage"),
                ({"error": "billing_error"}, "login"),
                ({"error": ["unknown"]}, "other"),
            ],
            turn_ends=[
                ({"last_assistant_message": "done", "background_tasks": [], "session_crons": []}, "done", []),
                ({"last_assistant_message": None, "background_tasks": [{"id": "b1", "type": "shell"}]}, "", ["task"]),
                ({"session_crons": [{"prompt": "check", "recurring": True}]}, "", []),
                ({"session_crons": [{"recurring": True}, {"recurring": False}]}, "", ["wakeup"]),
            ],
        )


@pytest.mark.parametrize("screen", FREE.values(), ids=FREE)
def test_a_line_may_be_typed_into_an_empty_prompt_of_claude(screen: Screen) -> None:
    found = Claude().prompt(screen)
    assert found is not None
    assert (found.text, found.columns) == ("", 76)


@pytest.mark.parametrize("screen", NOT_FREE.values(), ids=NOT_FREE)
def test_nothing_is_typed_on_any_other_screen_of_claude(screen: Screen) -> None:
    found = Claude().prompt(screen)
    assert found is None or found.text


ROWS = [row for screen in (*FREE.values(), *NOT_FREE.values()) for row in screen.lines]


@st.composite
def screens(draw: st.DrawFn) -> Screen:
    """Rows of its screens in any order, or a screen with a free prompt, with some cells changed."""
    known = draw(st.sampled_from([*FREE.values()]))
    lines = draw(st.one_of(st.just(list(known.lines)), st.lists(st.sampled_from(ROWS), min_size=1, max_size=8)))
    row = min(known.row, len(lines) - 1) if draw(st.booleans()) else draw(st.integers(0, len(lines) - 1))
    for _ in range(draw(st.integers(0, 3))):
        changed, column = draw(st.integers(0, len(lines) - 1)), draw(st.integers(0, 79))
        text = lines[changed].ljust(80)
        lines[changed] = text[:column] + draw(st.sampled_from(" \xa0❯>─●◯│x1")) + text[column + 1 :]
    dim = draw(st.sampled_from([known.dim, frozenset[tuple[int, int]]()]))
    return Screen(lines, row, draw(st.sampled_from([known.column, 0, 1, 2, 3, 40])), 80, dim)


@pytest.mark.slow
@settings(max_examples=400, deadline=None)
@given(screens())
def test_a_prompt_that_seems_free_has_the_cursor_and_nothing_typed_between_two_borders(screen: Screen) -> None:
    found = Claude().prompt(screen)
    if found is None or found.text:
        return
    above, box, below = screen.lines[screen.row - 1 : screen.row + 2]
    assert all(line.strip()[0] == line.strip()[-1] == "─" for line in (above, below))
    typed = [
        column for column, cell in enumerate(box) if cell not in " \xa0" and (screen.row, column) not in screen.dim
    ]
    assert [box[column] for column in typed] == ["❯"]
    assert screen.column - typed[0] in (1, 2)
    assert not any("●" in line and line.rstrip() != "  ● main" for line in screen.lines[screen.row + 2 :])


def test_hook_input_outranks_the_process_file_which_outranks_the_variable(home: Home) -> None:
    environ = {**home.environ, VARIABLE: "inherited"}
    assert Claude().conversation(environ, {}) == "inherited"
    home.write(state(os.getppid(), OLD))
    assert Claude().conversation(environ, {}) == OLD
    assert Claude().conversation(environ, {INPUT_KEY: NEW}) == NEW


def test_the_config_folder_may_be_elsewhere(home: Home) -> None:
    home.write(state(os.getppid()))
    environ = {"HOME": "/nonexistent", "CLAUDE_CONFIG_DIR": str(home.folder.parent)}
    assert Claude().conversation(environ, {}) == OLD
    assert [one.pid for one in Claude().sessions(environ)] == [os.getppid()]


@pytest.mark.parametrize(
    "change",
    [
        {"procStart": "17"},
        {"procStart": None},
        {"pidDomain": "linux:0123456789abcdef0123456789abcdef:pid:[4026531836]"},
        {"pidDomain": None},
        {"sessionId": ""},
        {"sessionId": 7},
        {"pid": "7"},
    ],
    ids=str,
)
def test_a_file_that_may_be_of_another_process_is_skipped(home: Home, change: dict[str, object]) -> None:
    pid = os.getppid()
    (home.folder / f"{pid}.json").write_text(json.dumps(state(pid) | change))
    assert Claude().sessions(home.environ) == []
    assert Claude().conversation({**home.environ, VARIABLE: NEW}, {}) == NEW


@pytest.mark.parametrize(("status", "busy"), [("waiting", True), ("shell", False)])
def test_a_dialog_is_busy_and_a_background_command_is_not(home, status, busy):
    home.write(state(os.getpid(), status=status))
    assert [one.busy for one in Claude().sessions(home.environ)] == [busy]


def test_broken_files_hide_no_other_session(home: Home) -> None:
    home.write(state(os.getpid(), status="unknown", tmux=None, name=None))
    for pid, content in ((1, ""), (2, "{"), (3, "[]"), (4, "[" * 60_000), (5, "\ud800")):
        (home.folder / f"{pid}.json").write_bytes(content.encode("utf-8", "surrogatepass"))
    os.mkfifo(home.folder / "6.json")
    (home.folder / "7.json").mkdir()
    (home.folder / f"{os.getpid()}.0af3.key").write_text("{}")
    (home.folder / "x.json").write_text(json.dumps(state(os.getppid())))
    ticks = str(start_ticks(os.getpid()))
    assert Claude().sessions(home.environ) == [HarnessSession(OLD, os.getpid(), ticks)]


# ---- Codex


class TestCodex(HarnessContract):
    @pytest.fixture
    def harness(self) -> Harness:
        return harness_named("codex")

    @pytest.fixture
    def examples(self) -> HarnessExamples:
        thread, session = CODEX_VARIABLES
        return HarnessExamples(
            commands=[["/opt/codex", "app-server"], ["node", "/n/node_modules/@openai/codex/bin/codex.js"]],
            other_commands=[["claude"], ["codexes"]],
            free=[],
            not_free=[prompt(), Screen(["› "], 0, 2, 80)],
            calls=[
                HarnessCall({thread: OLD}, {}, OLD),
                HarnessCall({session: OLD}, {}, OLD),
                HarnessCall({thread: OLD}, {"session_id": NEW}, NEW),
            ],
            transcripts=transcript(
                "codex-0.177.3-errors",
                "output ended limit limit outage outage login other limit outage output outage ended output ended",
            ),
            turn_ends=[({"last_assistant_message": "done"}, "done", []), ({"last_assistant_message": None}, "", [])],
        )


@pytest.mark.parametrize(
    ("message", "info", "kind", "resets_at"),
    [
        ("You've hit your usage limit.", "usage_limit_exceeded", "limit", 3e9),
        ("Quota exceeded. Check your plan and billing details.", "usage_limit_exceeded", "login", 0),
        ("", {"response_stream_connection_failed": {"http_status_code": None}}, "outage", 0),
        ("", {"http_connection_failed": {"http_status_code": 404}}, "other", 0),
        ("", "context_window_exceeded", "other", 0),
    ],
)
def test_a_codex_limit_resets_with_the_last_window_that_is_used_up(tmp_path, message, info, kind, resets_at):
    windows = {"primary": {"used_percent": 100, "resets_at": 3e9}, "secondary": {"used_percent": 9, "resets_at": 4e9}}
    error = {"message": message, "codex_error_info": info}
    payloads = {"type": "token_count", "rate_limits": windows}, {"type": "task_complete", "error": error}
    rows = ({"timestamp": "2001-09-09T01:46:40Z", "type": "event_msg", "payload": payload} for payload in payloads)
    (path := tmp_path / "transcript").write_text("\n".join(map(json.dumps, rows)))
    assert list(Codex().turn_events(str(path))) == [api.TurnEvent(kind, 1e9, resets_at)]


def test_a_codex_hook_ignores_variables_inherited_from_the_daemon() -> None:
    assert Codex().conversation({CODEX_VARIABLES[0]: OLD}, {"hook_event_name": "Stop"}) is None


# ---- both


@pytest.mark.parametrize("name", ["claude", "codex"])
def test_a_hook_prints_what_the_harness_reads_and_no_other_key(name: str) -> None:
    harness = harness_named(name)
    assert harness.answer("turn-end", "mail — @a") == '{"decision":"block","reason":"mail — @a"}'
    assert json.loads(harness.answer("start", "you are @a")) == {
        "hookSpecificOutput": {"hookEventName": "SessionStart", "additionalContext": "you are @a"}
    }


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
def test_codexs_subcommand_decides_whether_it_is_interactive(monkeypatch, command, is_interactive):
    monkeypatch.setattr(api, "ancestry", lambda _: SimpleNamespace(layers=lambda: [SimpleNamespace(pid=7)]))
    monkeypatch.setattr(api, "arguments_of", lambda _: command.split())
    assert Codex().is_interactive({}, {}) is is_interactive


def test_the_table_has_what_each_bundled_plugins_hook_returns() -> None:
    plugins = Plugins.load(AGENT_PLUGINS, lambda error: pytest.fail(str(error)))
    assert [name for name, _ in plugins.harnesses()] == [kind.name for kind in harnesses.defaults()]
    for name, harness in plugins.harnesses():
        assert describe_harness(harness) == describe_harness(harnesses.named(name).harness)


def test_three_harnesses_park() -> None:
    assert harnesses.parkable() == {"claude", "codex", "antigravity"}


@pytest.mark.parametrize(
    ("arguments", "folder"),
    [
        ("", "."),
        ("--no-daemon -m exec", "."),
        ("-C ../api", "../api"),
        ("--cd=/api resume --last", "/api"),
        ("resume ID", "."),
        ("resume ID go", None),
        ("go", None),
        ("app-server", None),
        ("--remote ws://host", None),
    ],
)
def test_only_codexs_terminal_without_a_prompt_waits_for_one(arguments, folder):
    assert Codex().unprompted_folder(["codex", *arguments.split()]) == folder


THREAD = "01a2e745-cbd5-75d3-b7d5-788f333bf3bf"
"""Opened at 1799176440.789."""


@pytest.mark.parametrize(
    ("source", "origin", "expected"),
    [
        ("clear", {}, (1799176440.789, None)),
        ("startup", {}, (1799176440.789, None)),
        ("resume", {"forked_from_id": OLD}, (None, None)),
        ("fork", {"forked_from_id": OLD, "thread_source": "user"}, (1799176440.789, OLD)),
        ("fork", {"forked_from_id": OLD, "thread_source": "tui_side_chat"}, (None, None)),
    ],
)
def test_codex_tells_when_and_from_what_a_conversation_was_opened(tmp_path, source, origin, expected):
    transcript = tmp_path / f"rollout-{THREAD}.jsonl"
    transcript.write_text(json.dumps({"type": "session_meta", "payload": origin}) + "\n{}\n")
    given = {"session_id": THREAD, "source": source, "transcript_path": str(transcript)}
    fields = Codex().read_input("start", {}, given)
    assert (fields.get("opened_at"), fields.get("forked_from")) == expected


def test_the_hooks_of_codexs_reviewer_are_ignored_and_those_of_a_subagent_are_not():
    given = {"session_id": OLD, "transcript_path": f"/sessions/rollout-{THREAD}.jsonl"}
    assert Codex().read_input("tool", {}, given) is None
    assert Codex().read_input("tool", {}, given | {"agent_id": THREAD}) is not None
