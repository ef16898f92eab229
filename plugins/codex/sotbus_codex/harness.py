"""Codex, as of 0.171.0: one daemon of the user runs all conversations, and its terminal program is only a client."""

from __future__ import annotations

from sotbus.api import harness_name

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.api import Harness, HarnessSession, Prompt, Screen

VARIABLES = ("CODEX_SESSION_ID", "CODEX_THREAD_ID")
"""Name the conversation to a tool call, the preferred one first. Hooks have neither."""

INPUT_KEY = "session_id"
"""Names the conversation in a hook's input."""


class Codex:
    """See :class:`sotbus.api.Harness`."""

    name = "codex"
    parkable = True
    one_process_each = False
    events: Mapping[str, str] = {
        "SessionStart": "start",
        "UserPromptSubmit": "prompt",
        "PreToolUse": "subagent-tool",
        "PostToolUse": "tool",
        "PermissionRequest": "blocked",
        "Stop": "turn-end",
        "Interrupt": "turn-abort",
        "SubagentStart": "subagent-start",
        "SubagentStop": "subagent-end",
        "SessionEnd": "end",
    }
    words = (
        "read it with sotbus's tool 'inbox' if you have that, else run sotbus poll outside of the sandbox, which your "
        "user has to allow"
    )
    usage = (
        "Use sotbus's tools, because its commands cannot run in the sandbox: 'send' writes to an address (NAME@NODE), "
        "'ask' also waits for the answer, 'inbox' reads your mail, 'reply' answers a message by its ID, and 'list' "
        "shows addresses."
    )

    def is_busy(self, transcript: str) -> bool | None:
        """Whether the last turn in a transcript is still running. Codex runs no hook when an API error ends one."""
        from sotbus_codex.transcript import STARTED, last_turn_event

        event = last_turn_event(transcript)
        return event == STARTED if event else None

    def runs_in(self, argv: Sequence[str]) -> bool:
        return harness_name(argv) == self.name

    def prompt(self, screen: Screen) -> Prompt | None:
        """Never: Codex is woken through its daemon, not by keystrokes."""
        return None

    def is_free_prompt(self, screen: Screen) -> bool:
        return False

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        """What the hook's input says; for a tool call, its variables.

        A hook has the environment of whoever started the daemon, which may name another conversation.
        """
        if hook_input:
            named = hook_input.get(INPUT_KEY)
            return named if isinstance(named, str) and named else None
        return next((named for variable in VARIABLES if (named := environ.get(variable))), None)

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        """None: its files are transcripts, which do not show whether a conversation is open."""
        return ()

    def answer(self, event: str, text: str) -> str:
        """As Claude Code's. Codex refuses an output with a key that its schema lacks."""
        if not text or event not in ("start", "tool", "turn-end"):
            return ""
        import json

        context = {"hookEventName": "SessionStart" if event == "start" else "PostToolUse", "additionalContext": text}
        output = {"hookSpecificOutput": context} if event != "turn-end" else {"decision": "block", "reason": text}
        return json.dumps(output, ensure_ascii=False, separators=(",", ":")).encode("utf-8", "replace").decode()


def make() -> Harness:
    """The harness."""
    return Codex()
