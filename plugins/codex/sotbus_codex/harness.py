"""Codex, as of 0.171.0: one daemon of the user runs all conversations, and its terminal program is only a client."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.api import WAKE, BaseHarness, OutputLimits, claude_hook_output

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from sotbus.api import Installer, TurnEvent

VARIABLES = ("CODEX_SESSION_ID", "CODEX_THREAD_ID")
"""Name the conversation to a tool call, the preferred one first. Hooks have neither."""

INPUT_KEY = "session_id"
"""Names the conversation in a hook's input."""

MODES = {"exec": False, "e": False, "review": False, "resume": True, "fork": True, "--": True}
"""Whether Codex is interactive, by the first of these words in its command line."""

NAMING = ("-C", "--cd", "--add-dir", "-p", "--profile")
"""Options whose value the user chooses, and could look like a subcommand."""


class Codex(BaseHarness):
    """See :class:`sotbus.api.Harness`."""

    name = "codex"
    # A model that Codex lists gets 40,000 bytes of a result, but a call does not tell whether Codex lists its model.
    output_limits = OutputLimits(tool_bytes=10_000, shell_bytes=10_000, hook_bytes=10_000)
    parkable = reports_exit = True
    foreground_s = 10.0
    one_process_each = False
    programs = packages = ("codex",)
    variables = VARIABLES
    subagent_variable = "CODEX_THREAD_ID"
    daemon_argument = "app-server"
    ends_every_turn = True
    needs_waker = True
    identity_variables = ("CODEX_TOOL_CALL_ID",)
    settings_variables = ("CODEX_HOME",)
    provider_variables = ("CODEX_OSS_BASE_URL", "CODEX_OSS_PORT")
    unrepeatable_options = (
        "--ignore-rules",
        "--ignore-user-config",
        "--no-subagents",
        "--no-read-memories",
        "--web-search",
    )
    """Only ``codex exec`` has these. The ignored files may allow more."""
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
        "read it with the sotbus tool 'inbox' if available, otherwise run sotbus poll outside the sandbox, "
        "which needs the user's approval"
    )
    usage = (
        "Use the sotbus tools, because the commands cannot run in the sandbox. Write with 'send' (expect: 10m if you "
        "need an answer). Read mail with 'inbox'; answer with 'reply'. 'list' shows names."
    )

    def is_busy(self, transcript: str) -> bool | None:
        """Whether the last turn in a transcript is still running. Codex runs no hook when an API error ends one."""
        from sotbus_codex.transcript import STARTED, last_turn_event

        event = last_turn_event(transcript)
        return event == STARTED if event else None

    def sleeps_until(self, transcript: str) -> float:
        from sotbus_codex.sleep import find_sleep

        sleep = find_sleep(transcript)
        return sleep.until if sleep else 0.0

    def can_end_sleep(self, pid: int) -> bool:
        from sotbus_codex.sleep import is_steerable

        return is_steerable(pid)

    def open_question(self, transcript: str) -> str:
        from sotbus_codex.questions import read_open_question

        return read_open_question(transcript)

    def read_input(
        self, event: str, environ: Mapping[str, str], hook_input: Mapping[str, object]
    ) -> Mapping[str, object] | None:
        """Add who wrote a prompt, and where a new conversation comes from."""
        conversation, transcript = str(hook_input.get(INPUT_KEY)), str(hook_input.get("transcript_path") or "")
        if _is_reviewer(hook_input, transcript):
            return None
        is_wake = str(hook_input.get("prompt", "")).startswith(WAKE)
        hook_input = {
            **hook_input,
            "is_wake": is_wake,
            "by_person": event == "prompt" and not is_wake,
            "shows_text": bool(transcript),
            "last_words": hook_input.get("last_assistant_message") or "",
            "escapes": "<>&" if event == "turn-end" else "",  # it writes a Stop hook's reason into an XML element
        }
        if event == "end":
            return {**hook_input, "given_name": self.given_name(self.name_file(environ, 0), conversation)}
        if event != "start":
            return hook_input
        from sotbus_codex.names import index_path, read_names
        from sotbus_codex.threads import describe_start

        source = hook_input.get("source")
        if source in ("clear", "startup") and (names := read_names(index_path(environ), conversation)):
            hook_input = {**hook_input, "given_name": names[-1]}  # it has generated none yet
        return {**hook_input, **describe_start(conversation, source, transcript)}

    def is_interactive(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> bool:
        """False for ``codex exec`` and ``codex review``."""
        given = hook_input.get("arguments")
        words = given if isinstance(given, list) else _command_line()
        return next(
            (MODES[word] for at, word in enumerate(words) if word in MODES and words[at - 1] not in NAMING), True
        )

    def mcp_caller(self, meta: Mapping[str, str]) -> Mapping[str, str]:
        """A subagent has a thread of its own in its parent's session."""
        thread = meta.get("threadId", "")
        session = meta.get("sessionId") or thread
        said = {
            "session_id": session,
            "agent_id": "" if thread == session else thread,
            "tool_use_id": meta.get("callId"),
            "script_id": meta.get("itemId"),
        }
        return {name: value for name, value in said.items() if value}

    def spawn_arguments(self, given: Sequence[str], *, has_task: bool, has_node: bool) -> Sequence[str]:
        from sotbus_codex.spawn import arguments

        return arguments(given, has_task=has_task)

    def resume_arguments(self, conversation: str, given: Sequence[str], prompt: str, transcript: str) -> Sequence[str]:
        return ["resume", *given, "--", conversation, prompt]

    def restricting_options(self, environ: Mapping[str, str], arguments: Sequence[str]) -> Sequence[Sequence[str]]:
        from sotbus_codex.command_line import restricting_options

        return restricting_options(arguments, self.unrepeatable_options)

    def unprompted_folder(self, argv: Sequence[str]) -> str | None:
        from sotbus_codex.command_line import unprompted_folder

        return unprompted_folder(argv[1:])

    def installer(self, environ: Mapping[str, str]) -> Installer:
        from sotbus_codex.installer import CodexInstaller

        return CodexInstaller(self, "Codex", environ, "hooks.json")

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        """What the hook's input says; for a tool call, its variables.

        A hook has the environment of whoever started the daemon, which may name another conversation.
        """
        if hook_input:
            named = hook_input.get(INPUT_KEY)
            return named if isinstance(named, str) and named else None
        return next((named for variable in VARIABLES if (named := environ.get(variable))), None)

    def lock_folder(self, environ: Mapping[str, str]) -> str:
        from sotbus_codex.home import path_in_home

        return path_in_home(environ, "thread-writer-locks")

    def name_file(self, environ: Mapping[str, str], pid: int) -> str:
        from sotbus_codex.names import index_path

        return index_path(environ)

    def given_name(self, path: str, conversation: str) -> str:
        """Return a name that has replaced another. The ``start`` hook reports one from before the first prompt."""
        from sotbus_codex.names import read_names
        from sotbus_codex.threads import is_side_chat

        names = read_names(path, conversation)
        if len(set(names)) > 1 and is_side_chat(os.path.dirname(path), conversation):
            names = names[1:]  # it begins with its parent's name, and still gets a generated one
        return names[-1] if len(set(names)) > 1 else ""

    def answer(self, event: str, text: str) -> str:
        return claude_hook_output(event, text) if text and event in ("start", "tool", "turn-end") else ""

    def dialog_request(self, fields: Mapping[str, object]) -> str:
        from sotbus_codex.dialogs import describe_request

        return describe_request(fields)

    def present(self, event: str, text: str, summary: str, token: str) -> str:
        return claude_hook_output(event, text, summary)

    def turn_events(self, transcript: str) -> Iterable[TurnEvent]:
        from sotbus_codex.turns import turn_events

        return turn_events(transcript)

    def has_shown(self, transcript: str, token: str) -> bool:
        from sotbus_codex.transcript import has_shown

        return has_shown(transcript, token)


def _is_reviewer(hook_input: Mapping[str, object], transcript: str) -> bool:
    """Check whether a hook comes from the thread of ``/review``, which must not be shown the session's mail.

    It passes the session's ID and no agent ID, so only the name of its transcript differs.
    """
    name = os.path.basename(transcript)
    is_other_thread = name.startswith("rollout-") and str(hook_input.get(INPUT_KEY)) not in name
    return is_other_thread and not hook_input.get("agent_id")


def _command_line() -> Sequence[str]:
    """Return the command line of the Codex process that runs this hook; it is empty if that is unknown."""
    from sotbus.api import ancestry, arguments_of

    try:
        return arguments_of(ancestry(os.getpid()).layers()[0].pid)
    except (IndexError, OSError):
        return ()


def make() -> Codex:
    """The harness."""
    return Codex()
