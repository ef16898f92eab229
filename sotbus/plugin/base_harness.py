"""The base class of harnesses, the adapters between sotbus and agent programs such as Claude Code.

It imports nothing slow, because every run of ``sotbus hook`` loads it.
"""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING

from sotbus.machine.harnesses import runs_program
from sotbus.machine.output_limits import OutputLimits
from sotbus.wire import wording
from sotbus.wire.compact_json import encode_json
from sotbus.wire.hook_events import HOOK_EVENTS

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from sotbus.client.session.failure import TurnEvent
    from sotbus.errors import SotbusError
    from sotbus.plugin.installer import Installer
    from sotbus.protocols import HarnessSession, Prompt, Screen

CALLER_FIELDS = ("session_id", "agent_id", "tool_use_id", "script_id")

CONTEXT_EVENTS = {"start": "SessionStart", "prompt": "UserPromptSubmit", "tool": "PostToolUse"}


def claude_hook_output(event: str, text: str, summary: str = "") -> str:
    """Return a hook's output in Claude Code's format, which Codex shares.

    At ``turn-end``, the text makes the turn continue. At other events it is added to the conversation.

    :param summary: a line that the person is shown.
    """
    output: dict[str, object] = {"decision": "block", "reason": text}
    if event != "turn-end":
        output = {"hookSpecificOutput": {"hookEventName": CONTEXT_EVENTS[event], "additionalContext": text}}
    return encode_json(output | ({"systemMessage": summary} if summary else {})).encode("utf-8", "replace").decode()


class BaseHarness:
    """A base class for the adapter of an agent program: a :class:`Harness` with a default for every optional member.

    See docs/harnesses.md. A subclass needs ``name`` and ``programs``. The defaults suit an agent extension
    that calls ``sotbus hook`` with sotbus's own event and field names.

    Commands read the members that identify a session from a cache, and import no plugin. A harness with its own
    ``runs_in`` is imported whenever ``programs`` matches, or always if it has none. A harness without ``variables`` is
    imported by the commands of its own sessions.
    """

    name = ""

    programs: Sequence[str] = ()
    """The base names of the agent's programs, in lower case; for a script, without the extension.

    They also match an executable at ``NAME/versions/1.2.3``, and a script or module that node, bun or python runs.
    """

    packages: Sequence[str] = ()
    """The agent's npm packages. Any script in one of them counts as the agent's program."""

    variables: Sequence[str] = ()
    """The environment variables that hold the conversation's ID in a tool call, in order of preference."""

    subagent_variable = ""
    """The environment variable that holds the calling subagent's ID, where that differs from the conversation's ID."""

    parkable = False
    one_process_each = True

    daemon_argument = ""
    """The command-line argument that starts the agent program as a single daemon for all terminals.

    The daemon's environment does not describe any one of those terminals.

    With ``one_process_each`` it must be the first argument, and the daemon is not treated as the parent agent of the
    processes that it starts.
    """

    server_argument = ""
    """The command-line argument with which the agent's terminal interface starts a server process of its own.

    The interface and its server count as one agent.
    """

    ends_every_turn = False
    """Whether the agent runs a hook at the end of every turn, even an interrupted one.

    If so, the session is shown as ``working`` from the moment that the user submits a prompt.
    """

    reports_exit = False
    """Whether the agent runs the ``end`` hook at every regular exit. If so, an exit without it counts as a death."""

    has_watcher = True
    """Whether the agent's hooks can run ``sotbus hook wait``, which waits for mail and wakes an idle session.

    If they cannot, ``sotbus doctor`` accepts that idle sessions get their mail only by polling.
    """

    needs_waker = False
    """Whether an idle session is woken by the plugin's waker, and not by a hook. That cannot reach a container."""

    woken_by_sotd = False
    """Whether sot-comm's daemon recognises the agent's prompt, and so wakes it in one of its rows."""

    foreground_s = 0.0
    """Seconds after which the agent, by default, moves a running command to the background; 0 if it never does.

    Mail that a command or an MCP tool returns later than that stays unread, because the model may not see it.
    """

    output_limits = OutputLimits()
    """The most that the agent passes on to its model of a tool's result, a command's output and a hook's text."""

    cancels_completed_calls = False
    """Whether its MCP client also cancels the calls whose results it has used. That then leaves their mail read."""

    meta_argument = False
    """Whether sotbus's extension for this agent passes an MCP call's ``_meta`` field as a tool argument.

    The extension must overwrite any value that the model wrote, because ``_meta`` identifies the caller.
    """

    events: Mapping[str, str] = {event: event for event in HOOK_EVENTS}
    words = wording.READ_MAIL

    usage = ""
    """Custom instructions for reading and sending mail, which replace the default ones shown to a new session."""

    resume_note = ""
    """A sentence about what a conversation loses when it is resumed, which ``sotbus spawn --resume`` prints."""

    identity_variables: Sequence[str] = ()
    """Other environment variables that identify a session, besides those in ``variables``.

    A job, or a session that ``sotbus spawn`` starts, inherits neither set.
    """

    settings_variables: Sequence[str] = ()
    """The environment variables that change where the agent keeps its files.

    ``sotbus setup`` passes them on to the node.
    """

    restricting_variables: Sequence[str] = ()
    """The environment variables that can restrict the agent. A resume repeats these and ``settings_variables``."""

    provider_variables: Sequence[str] = ()
    """The environment variables that choose the model's server, but no keys. If one differs, a resume is refused."""

    @property
    def unrepeatable_options(self) -> Sequence[str]:
        """Those of :meth:`restricting_options` that a resumed session cannot have. sotbus then refuses to resume it."""
        return ()

    @property
    def wake_words(self) -> str:
        """The phrase that asks an idle agent to read its mail when it is woken; ``words`` by default."""
        return self.words

    def is_shell_only(self) -> bool:
        """Return whether ``sotbus setup --no-mcp`` has left this agent without the tools. No text may then name one."""
        from sotbus.plugin.installed import is_shell_only

        return is_shell_only(self.name, os.environ)

    def how_to_read(self, *, is_wake: bool = False) -> str:
        """Return ``words`` or ``wake_words``, or only the command if the agent has no tools."""
        if self.is_shell_only():
            return wording.SHELL_READ_MAIL
        return self.wake_words if is_wake else self.words

    def how_to_use(self) -> str:
        """Return the greeting's instructions for reading and sending mail."""
        if self.is_shell_only():
            return wording.SHELL_USAGE
        return self.usage or wording.USAGE

    @property
    def has_own_test(self) -> bool:
        """Whether a subclass overrides :meth:`runs_in`.

        If so, recognising the agent's processes takes a call to that method; matching the program names in ``programs``
        is not enough.
        """
        return type(self).runs_in is not BaseHarness.runs_in

    def runs_in(self, argv: Sequence[str]) -> bool:
        return runs_program(argv, self.programs, self.packages)

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        named = (hook_input.get("session_id"), *map(environ.get, self.variables))
        return next((value for value in named if value and isinstance(value, str)), None)

    def read_input(
        self, event: str, environ: Mapping[str, str], hook_input: Mapping[str, object]
    ) -> Mapping[str, object] | None:
        """Translate a hook's input to sotbus's field names; return None to ignore this call."""
        return hook_input

    def is_interactive(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> bool:
        """Return whether the session is interactive, rather than a batch run that exits by itself.

        sotbus never wakes a batch run, and never extends its turn to make it read mail.
        """
        return hook_input.get("interactive") is not False

    def answer(self, event: str, text: str) -> str:
        if not text or event not in ("start", "prompt", "tool", "turn-end"):
            return ""
        return json.dumps({"text": text})

    def adapt_output(self, fields: Mapping[str, object], output: str) -> str:
        """Return what a hook prints in place of ``output``. Override this if the format depends on the hook's input.

        :param fields: the result of :meth:`read_input`.
        """
        return output

    def prefix_command(self, fields: Mapping[str, object], comment: str) -> str:
        """Return the output of ``subagent-tool`` that puts a comment before a subagent's shell command, or ``""``.

        The comment identifies the subagent to sotbus's commands. An agent that has a variable for that needs none.

        :param fields: the result of :meth:`read_input`.
        """
        return ""

    def redirect_tool(self, fields: Mapping[str, object]) -> str:
        """Return the output of ``subagent-tool`` that declines one of sotbus's tools and names its command, or ``""``.

        This is called only if the input has ``tools_need_approval``.

        :param fields: the result of :meth:`read_input`.
        """
        return ""

    def dialog_request(self, fields: Mapping[str, object]) -> str:
        """Return what a ``blocked`` event's dialog asks for, in words that follow "asks", such as ``to run: make``.

        Name the command, path or question, and never a file's content. Only the first line is shown to the person.
        With ``""``, an earlier request stays. This is also called for a ``tool`` event after a dialog, and that ends
        the request unless the result is a different one.

        :param fields: the result of :meth:`read_input`.
        """
        request = fields.get("request")
        return request if isinstance(request, str) else ""

    def present(self, event: str, text: str, summary: str, token: str) -> str:
        """Return a hook's output about mail. It replaces :meth:`answer` for a call whose input has ``shows_text``.

        :param summary: a line for the person.
        :param token: the word that identifies the mail in ``text``, or ``""`` if the agent must poll.
        """
        return json.dumps({"text": text, "summary": summary} | ({"offer": token} if token else {}))

    def has_shown(self, transcript: str, token: str) -> bool:
        """Return whether the transcript file shows that the model has responded to a text with this token."""
        return False

    def mcp_caller(self, meta: Mapping[str, str]) -> Mapping[str, str]:
        """Return the caller's ``session_id``, ``agent_id`` and ``tool_use_id`` from an MCP call's ``_meta``, if any.

        ``script_id`` identifies the calls whose results reach the model as one output. They share one page of mail.
        """
        return {name: meta[name] for name in CALLER_FIELDS if name in meta}

    def is_busy(self, transcript: str) -> bool | None:
        """Return whether the transcript file at this path shows a running turn; None if that is unknown."""
        return None

    def sleeps_until(self, transcript: str) -> float:
        """Return the Unix time until which the model sleeps in its running turn, or 0 if it does not sleep."""
        return 0.0

    def can_end_sleep(self, pid: int) -> bool:
        """Return whether the plugin's waker can end a sleep in this process. Mail then wakes a sleeping session."""
        return False

    def open_question(self, transcript: str) -> str:
        """Return a question that the model has asked without a dialog, and that its user has not answered, or ``""``.

        ``sotbus show`` and ``top`` show it. Unlike a dialog, it holds back no wake.
        """
        return ""

    def was_busy(self, transcript: str, pid: int) -> bool | None:
        """Return whether a turn was running when the process ``pid`` ended; None if the agent's files do not tell."""
        return self.is_busy(transcript)

    def turn_events(self, transcript: str) -> Iterable[TurnEvent]:
        """Return the events of the main agent's turns in a transcript file, newest first, to show failed turns.

        The caller stops after a few, so yield them while reading the file from its end.
        """
        return ()

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        return ()

    def sessions_of(self, environ: Mapping[str, str], pid: int) -> Sequence[HarnessSession]:
        """Return those of :meth:`sessions` that one process runs. Override this to avoid reading the others' files."""
        return [session for session in self.sessions(environ) if session.pid == pid]

    def lock_folder(self, environ: Mapping[str, str]) -> str:
        """Return the folder in which a process keeps a file ``ID.*`` open for each conversation that it has, or ``""``.

        This is for an agent that runs no ``start`` hook when its user returns to a parked conversation, but runs
        ``end`` when they leave it. The node then does the work of ``start``. Its input has ``session_id``, ``cwd``,
        ``transcript_path``, the ``source`` ``resume``, and the command line in ``arguments``.
        """
        return ""

    def name_file(self, environ: Mapping[str, str], pid: int) -> str:
        """Return the path of the file that changes when a conversation of this process is renamed, or ``""``.

        The node asks once for each session, so the file need not exist yet. An agent that runs the ``rename`` hook
        needs no such file.
        """
        return ""

    def given_name(self, path: str, conversation: str) -> str:
        """Read the name that the user gave a conversation from its :meth:`name_file`. It becomes the session's label.

        Return ``""`` if the agent made the name up, or if the file does not show one. The label then stays as it is.
        """
        return ""

    def prompt(self, screen: Screen) -> Prompt | None:
        return None

    def is_free_prompt(self, screen: Screen) -> bool:
        found = self.prompt(screen)
        return found is not None and not found.text

    def spawn_arguments(self, given: Sequence[str], *, has_task: bool, has_node: bool) -> Sequence[str]:
        """Return the arguments with which ``sotbus spawn`` starts the agent, given those that the user passed."""
        return given

    def spawn_command(self, command: Sequence[str], *, has_task: bool, has_node: bool) -> Sequence[str]:
        """Return the command line for ``sotbus spawn``. Override this if the arguments depend on the version."""
        return [command[0], *self.spawn_arguments(command[1:], has_task=has_task, has_node=has_node)]

    def resume_arguments(self, conversation: str, given: Sequence[str], prompt: str, transcript: str) -> Sequence[str]:
        """Return the arguments with which the first of ``programs`` resumes a conversation, and submits a prompt.

        They then pass through :meth:`spawn_command`. The result is empty if the agent cannot resume it. If the result
        lacks the prompt, that is sent as the session's task.

        :param given: the conversation's restrictions, and then further arguments from the user.
        :param transcript: the path that the conversation's hooks have named, or ``""``.
        """
        return ()

    def restricting_options(self, environ: Mapping[str, str], arguments: Sequence[str]) -> Sequence[Sequence[str]]:
        """Return the options of a running agent that can restrict it, each with its values; see ``select_options``.

        ``sotbus spawn --resume`` repeats them. Leave out those that only grant rights, and those that the agent
        restores by itself, since its user may have changed them while it ran.

        :param environ: the environment of its hook.
        :param arguments: its command line, without the first word.
        """
        return ()

    def configured_variables(
        self, environ: Mapping[str, str], folder: str, options: Sequence[Sequence[str]]
    ) -> Mapping[str, str]:
        """Return the environment variables that the agent's own settings set, in place of those of its shell.

        Only ``provider_variables`` matter.

        :param folder: the folder in which the agent starts.
        :param options: the result of :meth:`restricting_options`.
        """
        return {}

    def mode_options(self, mode: str) -> Sequence[str]:
        """Return the options that resume a conversation in the ``permission_mode`` that its hooks reported last.

        Accept only known modes: this one comes from a file that a container can write.
        """
        return ()

    def unprompted_folder(self, argv: Sequence[str]) -> str | None:
        """Return the working folder of an agent that joins the bus only at its first prompt, given its command line.

        Return None if ``argv`` does not start such an agent. The folder may be relative to the process's working
        directory.
        """
        return None

    def shell_limits(self, environ: Mapping[str, str]) -> Sequence[str]:
        """Describe each setting of the agent that keeps it from running sotbus's commands, for ``sotbus doctor``."""
        return ()

    def tools_failure(self, environ: Mapping[str, str]) -> SotbusError | None:
        """Check whether the agent's sessions start without sotbus's MCP tools, for ``sotbus doctor``.

        If they do, return an error that includes the remedy. Otherwise return None.
        """
        return None

    def installer(self, environ: Mapping[str, str]) -> Installer | None:
        """Return the installer with which ``sotbus setup`` connects the agent; None if there is nothing to install."""
        return None


class UnknownHarness(BaseHarness):
    """A placeholder for an agent program whose plugin is missing or broken."""

    def __init__(self, name: str) -> None:
        self.name = name

    def answer(self, event: str, text: str) -> str:
        return ""  # the agent's format for hook output is unknown
