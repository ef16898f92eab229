"""The base class of harnesses. It imports nothing slow, because every hook loads it."""

from __future__ import annotations

from sotbus.lean_json import dumps
from sotbus.machine.harnesses import runs_program
from sotbus.plugin.hook_events import HOOK_EVENTS
from sotbus.plugin.wording import READ_MAIL

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.errors import SotbusError
    from sotbus.plugin.installer import Installer
    from sotbus.plugin.protocols import HarnessSession, Prompt, Screen

CALLER_FIELDS = ("session_id", "agent_id", "tool_use_id")


class BaseHarness:
    """A :class:`Harness` with a default for every optional member (docs/plugins.md, "Harness").

    A subclass needs ``name`` and ``programs``. The defaults suit an extension that calls ``sotbus hook`` with sotbus's
    own event and field names.
    """

    name = ""

    programs: Sequence[str] = ()
    """The base names of the agent's programs, in lower case; for a script, without the extension."""

    packages: Sequence[str] = ()
    """The agent's npm packages. Any script in one of them counts as the agent's program."""

    variables: Sequence[str] = ()
    """The environment variables that hold the conversation's ID in a tool call, in order of preference."""

    subagent_variable = ""
    """The variable with the calling subagent's ID, if that is not the conversation's. Needs ``one_process_each``."""

    parkable = False
    one_process_each = True

    daemon_argument = ""
    """The argument that starts the agent as one daemon for all terminals. Its environment belongs to none of them.

    With ``one_process_each`` it must be the first argument, and the daemon is not treated as the parent agent of the
    processes that it starts.
    """

    server_argument = ""
    """The argument with which the agent's terminal starts a private server. The two processes count as one agent."""

    ends_every_turn = False
    """Whether a hook reports the end of every turn, even an interrupted one. If so, a prompt shows as ``working``."""

    has_watcher = True
    """Whether the agent's hooks can run ``hook wait``. If not, ``sotbus doctor`` accepts that idle sessions poll."""

    meta_argument = False
    """Whether its extension passes an MCP call's ``_meta`` as an argument, overwriting whatever the model wrote."""

    events: Mapping[str, str] = {event: event for event in HOOK_EVENTS}
    words = READ_MAIL

    usage = ""
    """Text that replaces the instructions for the mail commands in a new session's greeting."""

    identity_variables: Sequence[str] = ()
    """Further variables that identify the session. A spawned session inherits neither these nor ``variables``."""

    settings_variables: Sequence[str] = ()
    """The variables that relocate the agent's files. ``sotbus setup`` passes them on to the node."""

    @property
    def wake_words(self) -> str:
        """The request to read mail that is used in a wake; ``words`` by default."""
        return self.words

    @property
    def has_own_test(self) -> bool:
        """Whether :meth:`runs_in` is overridden, so that ``programs`` alone cannot decide."""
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
        """Return False for a run that ends by itself. It is never woken, and its turns are never prolonged."""
        return hook_input.get("interactive") is not False

    def answer(self, event: str, text: str) -> str:
        if not text or event not in ("start", "tool", "turn-end"):
            return ""
        return dumps({"text": text})

    def mcp_caller(self, meta: Mapping[str, str]) -> Mapping[str, str]:
        """Return the caller's ``session_id``, ``agent_id`` and ``tool_use_id`` from an MCP call's ``_meta``, if any."""
        return {name: meta[name] for name in CALLER_FIELDS if name in meta}

    def is_busy(self, transcript: str) -> bool | None:
        """Return whether the transcript file at this path shows a running turn; None if that is unknown."""
        return None

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        return ()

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

    def unprompted_folder(self, argv: Sequence[str]) -> str | None:
        """Return the folder of a terminal that joins only at its first prompt; None for any other command line.

        The folder may be relative to the process's working directory.
        """
        return None

    def shell_limits(self, environ: Mapping[str, str]) -> Sequence[str]:
        """Describe each setting that keeps its sessions from running sotbus's commands, for ``sotbus doctor``."""
        return ()

    def tools_failure(self, environ: Mapping[str, str]) -> SotbusError | None:
        """Return an error with a remedy if its sessions start without the MCP tools, for ``sotbus doctor``."""
        return None

    def installer(self, environ: Mapping[str, str]) -> Installer | None:
        """Return the installer with which ``sotbus setup`` connects the agent; None if there is nothing to install."""
        return None
