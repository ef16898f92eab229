"""Claude Code, as of 2.1.332: each of its processes runs one conversation at a time."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.api import WAKE, BaseHarness, OutputLimits, claude_hook_output

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from sotbus.api import HarnessSession, Installer, Prompt, Screen, SotbusError, TurnEvent

VARIABLE = "CLAUDE_CODE_SESSION_ID"
"""Names the conversation to all that the process starts; what runs on after a ``/clear`` has the old one."""

INPUT_KEY = "session_id"
"""Names the conversation in a hook's input."""

DIALOGS = ("", "permission_prompt", "elicitation_dialog")
"""The notifications for which the session waits; others only say that it is idle."""

TOOL_USE = "claudecode/toolUseId"
"""Names a tool use in an MCP call. The hook before the call says which subagent makes it."""

TASK = "You were started by 'sotbus spawn' with a task. To read it, {how}. Then carry it out."

NOT_TYPED = (
    *("<task-notification", "<cross-session-message", "<teammate-message", "<channel"),
    *("# Autonomous loop", "# /loop tick"),  # a /loop without a prompt
)
"""The beginnings of the prompts that Claude Code submits by itself."""

CONTINUATION = "Continue the task you were working on when the limit was reached"
"""A part of the prompts with which it continues by itself after a usage limit."""

WAIT_STOPPED = ("quota_auto_resume_stale", "quota_auto_resume_disabled")
"""The notifications that it will not do so after all."""

CLOSING = ("prompt_input_exit", "logout")
"""The reasons of ``SessionEnd`` that only the person causes. A signal and a closed terminal give ``other``."""

GLYPH = "❯\xa0"

RULE = "─"
"""What the borders above and below the box are made of."""

MARGIN = 2
"""Columns that stay free behind a line that is typed."""

MAIN = "  ● main"
"""The line of the agents' panel that is marked while the box is the session's own."""


class Claude(BaseHarness):
    """See :class:`sotbus.api.Harness`."""

    name = "claude"
    # A tool's result may have 25,000 tokens. A command's output may have 30,000 characters, but only if it succeeds.
    output_limits = OutputLimits(tool_bytes=25_000, shell_bytes=10_000, hook_bytes=10_000)
    parkable = reports_exit = True
    woken_by_sotd = True
    foreground_s = 120.0
    programs = ("claude", "claude.exe", "claude bg-spare")
    """Its daemon starts a background session by the executable's real path, or uses a spare process with that title."""
    packages = ("claude-code",)
    daemon_argument = "daemon"
    variables = (VARIABLE,)
    identity_variables = (
        *("AI_AGENT", "CLAUDECODE", "CLAUDE_PID", "CLAUDE_PROJECT_DIR"),
        *("CLAUDE_CODE_CHILD_NOTES_DIR", "CLAUDE_CODE_CHILD_SESSION", "CLAUDE_CODE_ENTRYPOINT"),
        *("CLAUDE_CODE_LAUNCHED_BY_SESSION_IDS", "CLAUDE_CODE_SESSION_ATTENDED"),
        *("CLAUDE_CODE_MESSAGING_SOCKET", "CLAUDE_CODE_MESSAGING_TOKEN"),
    )
    resume_note = "options that only grant rights, such as --allowedTools, are not repeated; pass them after '--'"
    settings_variables = ("CLAUDE_CONFIG_DIR",)
    provider_variables = (
        *("ANTHROPIC_BASE_URL", "ANTHROPIC_UNIX_SOCKET", "CLAUDE_CODE_USE_GATEWAY"),
        *("CLAUDE_CODE_USE_BEDROCK", "ANTHROPIC_BEDROCK_BASE_URL", "AWS_ENDPOINT_URL_BEDROCK_RUNTIME"),
        *("CLAUDE_CODE_USE_MANTLE", "ANTHROPIC_BEDROCK_MANTLE_BASE_URL"),
        *("CLAUDE_CODE_USE_VERTEX", "ANTHROPIC_VERTEX_BASE_URL", "ANTHROPIC_VERTEX_PROJECT_ID"),
        *("CLAUDE_CODE_USE_FOUNDRY", "ANTHROPIC_FOUNDRY_BASE_URL", "ANTHROPIC_FOUNDRY_RESOURCE"),
        *("CLAUDE_CODE_USE_ANTHROPIC_AWS", "ANTHROPIC_AWS_BASE_URL"),
        *("CLAUDE_CODE_USE_ANTHROPIC_GOOGLE_CLOUD", "ANTHROPIC_GOOGLE_CLOUD_BASE_URL"),
    )
    events: Mapping[str, str] = {
        "SessionStart": "start",
        "UserPromptSubmit": "prompt",
        "PreToolUse": "subagent-tool",
        "PostToolUse": "tool",
        "PostToolUseFailure": "tool",
        "PostToolBatch": "tool",  # the only hook after a call that was denied or invalid
        "PermissionRequest": "blocked",
        "Notification": "blocked",
        "Stop": "turn-end",
        "StopFailure": "turn-abort",
        "SubagentStart": "subagent-start",
        "SubagentStop": "subagent-end",
        "SessionEnd": "end",
    }

    def read_input(
        self, event: str, environ: Mapping[str, str], hook_input: Mapping[str, object]
    ) -> Mapping[str, object] | None:
        notification = hook_input.get("notification_type") or ""
        if event == "blocked" and notification not in (*DIALOGS, *WAIT_STOPPED):
            return None
        folder = environ.get("CLAUDE_PROJECT_DIR") or hook_input.get("cwd")  # the latter follows the agent's cd
        prompt, has_transcript = str(hook_input.get("prompt", "")), bool(hook_input.get("transcript_path"))
        failure = ""
        if event == "turn-abort" and "error" in hook_input:
            from sotbus_claude.turns import failure_kind

            failure = failure_kind(hook_input["error"])
        from_files = _read_files(event, environ, hook_input)
        if from_files is None:
            return None
        is_mcp_call = str(hook_input.get("tool_name", "mcp__")).startswith("mcp__")
        is_own_prompt = WAKE in prompt or CONTINUATION in prompt or prompt.startswith(NOT_TYPED)
        return {
            **hook_input,
            "cwd": folder,
            "running_agents": _pluck(hook_input.get("background_tasks"), "id"),  # everything that is still running
            "scheduled": _pluck(hook_input.get("session_crons"), "prompt"),
            "last_words": hook_input.get("last_assistant_message") or "",
            "open_work": _list_open_work(hook_input),
            "closed": event == "end" and hook_input.get("reason") in CLOSING,
            "is_wake": WAKE in prompt,
            "by_person": event == "prompt" and not is_own_prompt,
            "failure": failure,
            "tool_use_id": hook_input.get("tool_use_id") if is_mcp_call else None,
            "continues": False if notification in WAIT_STOPPED else None,
            "shows_text": has_transcript and event != "wait",
            "tools_need_approval": hook_input.get("permission_mode") == "plan",
            "text_follows": has_transcript,
            **from_files,
        }

    def is_interactive(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> bool:
        """False for ``claude -p`` and the Agent SDK. ``claude --bg`` is unattended too, but waits for more prompts."""
        if environ.get("CLAUDE_CODE_ENTRYPOINT", "").startswith("sdk-"):
            return False
        if environ.get("CLAUDE_CODE_SESSION_ATTENDED") != "0":
            return True
        from sotbus_claude.session_files import is_in_background

        return is_in_background(environ)

    def mcp_caller(self, meta: Mapping[str, str]) -> Mapping[str, str]:
        return {"tool_use_id": meta[TOOL_USE]} if TOOL_USE in meta else {}

    def spawn_arguments(self, given: Sequence[str], *, has_task: bool, has_node: bool) -> Sequence[str]:
        """A node wakes it for its task; without a node it needs a prompt.

        Claude Code uses only its first prompt, so one that follows the caller's options takes precedence over ours.
        """
        has_prompt = "--" in given or (given and not given[0].startswith("-"))
        if has_task and not has_node and not has_prompt:
            return [*given, "--", TASK.format(how=self.how_to_read())]
        return list(given)

    def resume_arguments(self, conversation: str, given: Sequence[str], prompt: str, transcript: str) -> Sequence[str]:
        """A conversation that never had a prompt has no transcript, and is started again under its ID."""
        from os.path import exists

        return [
            "--session-id" if transcript and not exists(transcript) else "--resume",
            conversation,
            *given,
            "--",
            prompt,
        ]

    def restricting_options(self, environ: Mapping[str, str], arguments: Sequence[str]) -> Sequence[Sequence[str]]:
        from sotbus_claude.restrictions import restricting_options

        return restricting_options(environ, arguments)

    @property
    def unrepeatable_options(self) -> Sequence[str]:
        from sotbus_claude.restrictions import PRINT_ONLY, SPARE

        return (*PRINT_ONLY, SPARE)

    def configured_variables(
        self, environ: Mapping[str, str], folder: str, options: Sequence[Sequence[str]]
    ) -> Mapping[str, str]:
        from sotbus_claude.provider import configured_variables

        return configured_variables(environ, folder, options)

    def mode_options(self, mode: str) -> Sequence[str]:
        from sotbus_claude.restrictions import MODE, MODES

        return [MODE, mode] if mode in MODES else ()

    def was_busy(self, transcript: str, pid: int) -> bool | None:
        """Ask the file that a killed process leaves behind, and else the transcript. No hook reports Esc."""
        from sotbus_claude.session_files import last_busy
        from sotbus_claude.transcript import was_interrupted

        busy = last_busy(transcript, pid)
        return False if busy is None and was_interrupted(transcript) else busy

    def installer(self, environ: Mapping[str, str]) -> Installer:
        from sotbus_claude.installer import ClaudeInstaller

        return ClaudeInstaller(self, "Claude Code", environ, "settings.json")

    def shell_limits(self, environ: Mapping[str, str]) -> Sequence[str]:
        from sotbus_claude.diagnosis import shell_limits

        return shell_limits(environ)

    def tools_failure(self, environ: Mapping[str, str]) -> SotbusError | None:
        from sotbus_claude.diagnosis import tools_failure

        return tools_failure(environ)

    def prompt(self, screen: Screen) -> Prompt | None:
        return prompt_of(screen)

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        """What the hook's input says, else the process's own file, else the variable.

        The file of a resumed conversation may name the one before it for a while, and the hook's input does not.
        """
        named = hook_input.get(INPUT_KEY)
        if isinstance(named, str) and named:
            return named
        from sotbus_claude.session_files import calling_session

        session = calling_session(environ)
        return session.conversation if session else environ.get(VARIABLE) or None

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        from sotbus_claude.session_files import live_sessions

        return live_sessions(environ)

    def sessions_of(self, environ: Mapping[str, str], pid: int) -> Sequence[HarnessSession]:
        from sotbus_claude.session_files import process_sessions

        return process_sessions(environ, pid)

    def name_file(self, environ: Mapping[str, str], pid: int) -> str:
        from sotbus_claude.session_files import file_path

        return file_path(environ, pid)

    def given_name(self, path: str, conversation: str) -> str:
        from sotbus_claude.session_files import given_name

        return given_name(path, conversation)

    def answer(self, event: str, text: str) -> str:
        return claude_hook_output(event, text) if text and event in ("start", "prompt", "tool", "turn-end") else ""

    def adapt_output(self, fields: Mapping[str, object], output: str) -> str:
        """Name the event that ran the hook. Three of them mean ``tool``, and an output for another one is rejected."""
        own_event = str(fields.get("hook_event_name"))
        if self.events.get(own_event) != "tool":
            return output
        from sotbus.api import decode_json, encode_json

        adapted = decode_json(output.encode())
        adapted["hookSpecificOutput"]["hookEventName"] = own_event
        return encode_json(adapted)

    def prefix_command(self, fields: Mapping[str, object], comment: str) -> str:
        from sotbus_claude.shell_calls import prefix_command

        return prefix_command(fields, comment)

    def redirect_tool(self, fields: Mapping[str, object]) -> str:
        from sotbus_claude.plan_mode import redirect_tool

        return redirect_tool(fields)

    def dialog_request(self, fields: Mapping[str, object]) -> str:
        from sotbus_claude.dialogs import describe_request

        return describe_request(fields)

    def present(self, event: str, text: str, summary: str, token: str) -> str:
        return claude_hook_output(event, text, summary)

    def turn_events(self, transcript: str) -> Iterable[TurnEvent]:
        from sotbus_claude.turns import turn_events

        return turn_events(transcript)

    def has_shown(self, transcript: str, token: str) -> bool:
        from sotbus_claude.transcript import has_shown

        return has_shown(transcript, token)


def make() -> Claude:
    """The harness."""
    return Claude()


def _pluck(items: object, key: str) -> list[object] | None:
    """Return one field of each object in a list, or None if there is no list."""
    if not isinstance(items, list):
        return None
    return [item.get(key) for item in items if isinstance(item, dict)]


def _list_open_work(hook_input: Mapping[str, object]) -> list[str]:
    """Return the kinds of work whose end will start another turn. A recurring wake-up never ends, and is left out."""
    kinds = []
    if hook_input.get("background_tasks"):
        kinds.append("task")
    if False in (_pluck(hook_input.get("session_crons"), "recurring") or ()):
        kinds.append("wakeup")
    return kinds


def _read_files(event: str, environ: Mapping[str, str], given: Mapping[str, object]) -> Mapping[str, object] | None:
    """Return the fields of a hook's input that only Claude Code's files show, or None to ignore the call."""
    if event in ("start", "wait"):
        from sotbus_claude.session_files import describe_start

        return describe_start(environ, str(given.get(INPUT_KEY)))
    if event == "end" and given.get("transcript_path"):  # the process's own file is already gone
        from sotbus_claude.transcript import has_moved, last_given_name

        path = str(given["transcript_path"])
        is_exit = given.get("reason") not in ("clear", "resume")
        reason = "moved" if is_exit and has_moved(path) else given.get("reason")
        return {"given_name": last_given_name(path), "reason": reason}
    return {}


def prompt_of(screen: Screen) -> Prompt | None:
    """The box of one line in which the cursor is, if it is that of the session's main agent."""
    row = screen.row
    if not 0 < row < len(screen.lines) - 1:
        return None
    above, below = screen.lines[row - 1].rstrip(), screen.lines[row + 1].rstrip()
    if not _is_border(above) or not _is_border(below):
        return None
    # A suggestion is dim, and goes away when somebody types.
    line = "".join(
        " " if (row, column) in screen.dim and cell != "\xa0" else cell for column, cell in enumerate(screen.lines[row])
    )
    glyph = len(line) - len(line.lstrip(" "))
    if not line[glyph:].startswith(GLYPH):
        return None
    panel = [text.rstrip() for text in screen.lines[row + 2 :] if "●" in text or "◯" in text]
    if panel and (not all(text.startswith("  ") for text in panel) or [t for t in panel if "●" in t] != [MAIN]):
        return None
    begin = glyph + len(GLYPH)
    text = line[begin:].rstrip(" ")
    if not text and screen.column - glyph not in (1, 2):
        return None
    from sotbus.api import Prompt

    return Prompt(text, len(below) - begin - MARGIN)


def _is_border(line: str) -> bool:
    """Whether a line is a rule from end to end, but for one label with blanks around it."""
    label = line.strip(RULE)
    if label and not (len(label) > 2 and label[0] == label[-1] == " " and RULE not in label):
        return False
    return line.startswith(RULE) and line.endswith(RULE)
