"""How sotbus recognises Antigravity and its conversations: the CLI ``agy``, and ``localharness``, the SDK's engine.

One process runs several conversations: each subagent is one, and so is each session of ``agy acp``.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.api import BaseHarness, OutputLimits, select_options

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.api import Installer

VARIABLE = "ANTIGRAVITY_CONVERSATION_ID"

PRINT_OPTIONS = {"p", "print", "prompt", "input-format", "output-format"}
"""With these, ``agy`` runs without its terminal interface, and ends by itself."""

PROMPT_OPTIONS = {"i", "prompt-interactive"}

SDK_FIELDS = ("by_person", "shows_text", "shown")
"""Input fields that only ``sdk/session.py`` sets. The CLI tells neither who prompted it nor what its model received."""

TASK_PROMPT = "You were started by 'sotbus spawn' with a task. Read it from your sotbus inbox, then carry it out."


class Antigravity(BaseHarness):
    """See :class:`sotbus.api.Harness`. A hook's input is in Antigravity's format; ``relay.py`` chooses the event."""

    name = "antigravity"
    output_limits = OutputLimits(tool_bytes=10 * 1024, shell_bytes=8 * 1024)
    foreground_s = 10.0
    programs = ("agy", "localharness")
    variables = (VARIABLE,)
    identity_variables = ("ANTIGRAVITY_TRAJECTORY_ID", "ANTIGRAVITY_LS_ADDRESS", "ANTIGRAVITY_CSRF_TOKEN")
    provider_variables = ("GOOGLE_GEMINI_BASE_URL", "GOOGLE_GENAI_USE_VERTEXAI")
    parkable = True
    one_process_each = False
    has_watcher = False
    """The CLI starts a turn only for a caller with a secret that its hooks do not get."""
    events: Mapping[str, str] = {"PreInvocation": "tool", "Stop": "turn-end"}
    words = "read it with the sotbus tool 'inbox' if available, otherwise run sotbus poll"

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        """For a subagent's hook, the root conversation."""
        if hook_input:
            return _text(hook_input, "rootConversationId") or _text(hook_input, "conversationId") or None
        return environ.get(VARIABLE) or None

    def read_input(
        self, event: str, environ: Mapping[str, str], hook_input: Mapping[str, object]
    ) -> Mapping[str, object] | None:
        """None outside of ``agy`` and the SDK: the editor loads the same plugins, but its process is not recognised."""
        own, root = _text(hook_input, "conversationId"), self.conversation({}, hook_input)
        if not own or not self.runs_in(_command_line()):
            return None
        folders = hook_input.get("workspacePaths")
        return {
            "session_id": root,
            "agent_id": "" if own == root else own,
            "agent_type": _text(hook_input, "agentName"),
            "cwd": folders[0] if folders and isinstance(folders, list) else _agents_folder(),
            "transcript_path": _text(hook_input, "transcriptPath"),
            "running_agents": [] if hook_input.get("fullyIdle") is True else None,
            "last_words": _text(hook_input, "finalModelOutput"),
            "text_lasts": event != "tool",
            **{name: hook_input[name] for name in SDK_FIELDS if name in hook_input},
        }

    def is_interactive(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> bool:
        return super().is_interactive(environ, hook_input) and not _options(_command_line()[1:]) & PRINT_OPTIONS

    def answer(self, event: str, text: str) -> str:
        if not text or event not in ("start", "prompt", "tool", "turn-end"):
            return ""
        import json

        if event == "turn-end":
            return json.dumps({"decision": "continue", "reason": text})
        # An ephemeral message is dropped after the turn, and the greeting has to last.
        step = {"ephemeralMessage": text} if event == "tool" else {"systemMessage": {"systemMessage": text}}
        return json.dumps({"injectSteps": [step]})

    def mcp_caller(self, meta: Mapping[str, str]) -> Mapping[str, str]:
        """A subagent is named by its own ID, as in its shell."""
        named = meta.get("antigravity.google/conversation_id")
        return {"session_id": named} if named else {}

    def spawn_arguments(self, given: Sequence[str], *, has_task: bool, has_node: bool) -> Sequence[str]:
        """Nothing wakes it, so a task needs a prompt even if a node is running."""
        if has_task and not _options(given) & (PRINT_OPTIONS | PROMPT_OPTIONS):
            return ["--prompt-interactive", TASK_PROMPT, *given]
        return given

    def resume_arguments(self, conversation: str, given: Sequence[str], prompt: str, transcript: str) -> Sequence[str]:
        """Only the CLI names a transcript. A conversation of the SDK needs the program that ran it."""
        return [f"--conversation={conversation}", "--prompt-interactive", prompt, *given] if transcript else ()

    def restricting_options(self, environ: Mapping[str, str], arguments: Sequence[str]) -> Sequence[Sequence[str]]:
        flags = ("-sandbox", "--sandbox", "-sandbox=true", "--sandbox=true")
        return select_options(arguments, flags=flags, values=("-mode", "--mode", "-agent", "--agent"))

    def installer(self, environ: Mapping[str, str]) -> Installer:
        from sotbus_antigravity.installer import AntigravityInstaller

        return AntigravityInstaller(self, environ)


def _text(hook_input: Mapping[str, object], key: str) -> str:
    value = hook_input.get(key)
    return value if isinstance(value, str) else ""


def _nearest_harness() -> int:
    from sotbus.api import ancestry

    return next((one.pid for one in ancestry(os.getpid()).layers()), 0)


def _command_line() -> Sequence[str]:
    from sotbus.api import arguments_of

    try:
        return arguments_of(pid) if (pid := _nearest_harness()) else ()
    except OSError:
        return ()


def _agents_folder() -> str:
    """For a run without a workspace. The hook's own working directory is the plugin's folder."""
    from sotbus.api import working_folder_of

    try:
        return working_folder_of(_nearest_harness() or -1)
    except OSError:
        return os.path.expanduser("~")


def _options(arguments: Sequence[str]) -> set[str]:
    """The names of the options, which take one hyphen or two."""
    names = set()
    words = iter(arguments)
    for word in words:
        if word.startswith("-"):
            names.add(word.lstrip("-").partition("=")[0])
            if word.lstrip("-") in PROMPT_OPTIONS:
                next(words, "")
    return names


def make() -> Antigravity:
    return Antigravity()
