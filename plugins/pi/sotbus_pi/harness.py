"""Pi, as of 1.10: each of its processes runs one conversation at a time."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.api import BaseHarness, OutputLimits, select_options

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.api import Installer

TASK = "You were started by 'sotbus spawn' with a task. Read it with 'sotbus poll', then carry it out."

RESTRICTING_FLAGS = (
    *("--no-tools", "-nt", "--no-builtin-tools", "-nbt", "--no-extensions", "-ne", "--no-skills", "-ns"),
    *("--no-prompt-templates", "-np", "--no-context-files", "-nc", "--no-approve", "-na", "--no-mcp", "--offline"),
)

RESTRICTING_VALUES = (
    *("--tools", "-t", "--exclude-tools", "-xt", "--system-prompt", "--append-system-prompt", "--agent-dir"),
    *("--extension", "-e"),  # an extension may block tool calls
)

OTHER_OPTIONS = (
    *("--provider", "--model", "--models", "--api-key", "--thinking", "--mode", "--print", "--name", "--approve"),
    *("--continue", "--resume", "--session", "--session-id", "--session-dir", "--fork", "--no-session", "--verbose"),
    *("--skill", "--prompt-template", "--theme", "--use-theme", "--no-themes", "--tui-mode"),
)
"""Pi's other long options. Any further one is an extension's, such as ``--plan``, and may restrict it."""


class Pi(BaseHarness):
    """See :class:`sotbus.api.Harness`."""

    name = "pi"
    output_limits = OutputLimits(tool_bytes=20 * 1024, shell_bytes=50 * 1024, lines=2000)
    programs = ("pi", "pi-rpc")
    packages = ("pi-coding-agent",)
    variables = ("SOTBUS_PI_SESSION", "PI_SESSION_ID")
    """The extension names the main session in the first. Pi's own may name a session that an extension has created."""

    subagent_variable = "PI_SESSION_ID"
    identity_variables = ("AI_AGENT", "PI_CODING_AGENT", "PI_SESSION_FILE")
    settings_variables = ("PI_CODING_AGENT_DIR",)
    provider_variables = (
        *("AZURE_OPENAI_BASE_URL", "AZURE_OPENAI_RESOURCE_NAME", "LLAMA_BASE_URL"),
        "AWS_ENDPOINT_URL_BEDROCK_RUNTIME",
    )
    ends_every_turn = reports_exit = True

    def spawn_arguments(self, given: Sequence[str], *, has_task: bool, has_node: bool) -> Sequence[str]:
        """A node wakes it for its task; otherwise it needs a prompt, which Pi runs after those of the caller."""
        options = given[: given.index("--")] if "--" in given else given
        is_woken = has_node and {"-p", "--print"}.isdisjoint(options)
        if not has_task or is_woken:
            return given
        return [*given, TASK] if "--" in given else [*given, "--", TASK]

    def resume_arguments(self, conversation: str, given: Sequence[str], prompt: str, transcript: str) -> Sequence[str]:
        """The prompt goes as mail, since one in the command line would count as typed."""
        return ["--session-id", conversation, *given]

    def restricting_options(self, environ: Mapping[str, str], arguments: Sequence[str]) -> Sequence[Sequence[str]]:
        known = (*RESTRICTING_FLAGS, *RESTRICTING_VALUES, *OTHER_OPTIONS)
        names = {word.partition("=")[0] for word in arguments if word.startswith("--")}
        selected = select_options(
            arguments, flags=RESTRICTING_FLAGS, values=RESTRICTING_VALUES, lists=names.difference(known)
        )
        return [option[:2] for option in selected]  # further words are prompts

    def installer(self, environ: Mapping[str, str]) -> Installer:
        from sotbus_pi.installer import PiInstaller

        return PiInstaller(self.name, "Pi", environ)


def make() -> Pi:
    return Pi()
