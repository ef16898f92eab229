"""How sotbus recognises hermes (as of 0.19.0). Its classic terminal runs one conversation at a time."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.api import BaseHarness, OutputLimits, read_whole, select_options

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.api import Installer

RESTRICTING_FLAGS = ("--ignore-user-config", "--ignore-rules", "--safe-mode")

RESTRICTING_VALUES = ("--toolsets", "--max-turns", "--skills")

SHORT = ("-t", "-s")

PROVIDERS = (
    *("ALIBABA_CODING_PLAN", "ANTHROPIC", "ARCEE", "AZURE_FOUNDRY", "BEDROCK", "COPILOT_ACP", "COPILOT_API", "CUSTOM"),
    *("DASHSCOPE", "DEEPSEEK", "GEMINI", "GLM", "GMI", "HERMES_CODEX", "HERMES_QWEN", "HERMES_XAI", "HF", "KILOCODE"),
    *("KIMI", "LM", "MINIMAX", "MINIMAX_CN", "NOUS_INFERENCE", "NOVITA", "NVIDIA", "OLLAMA", "OPENAI", "OPENCODE_GO"),
    *("OPENCODE_ZEN", "OPENROUTER", "STEPFUN", "TOKENHUB", "UPSTAGE", "XAI", "XIAOMI"),
)
"""The prefixes of the variables that end in ``_BASE_URL``."""


class Hermes(BaseHarness):
    """See :class:`sotbus.api.Harness`.

    It has no ``variables``: every tool shell restores the first one's ``HERMES_SESSION_ID``, so that is often wrong.
    """

    name = "hermes"
    # A result may take 15 % of the model's context, which must have at least 64,000 tokens of four characters.
    output_limits = OutputLimits(tool_bytes=38_400, shell_bytes=38_400, hook_bytes=10_000)
    programs = (
        *("hermes", "hermes-acp", "hermes_cli.main"),
        *("acp_adapter", "acp_adapter.entry", "tui_gateway.entry", "tui_gateway.compute_host"),
    )
    ends_every_turn = reports_exit = True
    identity_variables = ("HERMES_SESSION_ID",)
    settings_variables = ("HERMES_HOME",)
    """``--profile`` sets it too."""

    restricting_variables = ("HERMES_WRITE_SAFE_ROOT",)
    provider_variables = ("HERMES_INFERENCE_PROVIDER", *(f"{name}_BASE_URL" for name in PROVIDERS))
    words = "read it with the tool sotbus_inbox if available, otherwise run sotbus poll"
    usage = (
        "Write with the tool sotbus_send (expect: 10m if you need an answer). "
        "Read mail with sotbus_inbox; answer with sotbus_reply. sotbus_list shows names. Without these tools, run "
        "sotbus send, poll, reply and recipients."
    )

    def resume_arguments(self, conversation: str, given: Sequence[str], prompt: str, transcript: str) -> Sequence[str]:
        """Its terminal takes no prompt from the command line. Some options need the subcommand."""
        return ["chat", "--resume", conversation, *given]

    def restricting_options(self, environ: Mapping[str, str], arguments: Sequence[str]) -> Sequence[Sequence[str]]:
        values = (*_abbreviations(RESTRICTING_VALUES), *SHORT)
        return select_options(arguments, flags=_abbreviations(RESTRICTING_FLAGS), values=values)

    def configured_variables(
        self, environ: Mapping[str, str], folder: str, options: Sequence[Sequence[str]]
    ) -> Mapping[str, str]:
        """Read the ``.env`` file of its profile."""
        profile = environ.get("HERMES_HOME") or f"{environ.get('HOME')}/.hermes"
        try:
            lines = read_whole(f"{profile}/.env").decode(errors="replace").splitlines()
        except OSError:
            return {}
        variables = {}
        for line in lines:
            name, equals, value = line.strip().removeprefix("export ").partition("=")
            if equals:
                variables[name.strip()] = value.strip().strip("'\"")
        return variables

    def installer(self, environ: Mapping[str, str]) -> Installer:
        from sotbus_hermes.installer import HermesInstaller

        return HermesInstaller(self.name, "hermes", environ)


def _abbreviations(options: Sequence[str]) -> list[str]:
    """Return every spelling of these long options that argparse may accept."""
    return [option[:length] for option in options for length in range(len("--x"), len(option) + 1)]


def make() -> Hermes:
    return Hermes()
