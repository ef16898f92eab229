"""How sotbus recognises opencode and its conversations."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.api import BaseHarness, OutputLimits

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.api import Installer

META_KEY = "ai.opencode/sessionID"
"""Names the session in an MCP call. Version 2 sets it; for version 1, ``version1.js`` does."""


class Opencode(BaseHarness):
    name = "opencode"
    cancels_completed_calls = True
    output_limits = OutputLimits(tool_bytes=50 * 1024, shell_bytes=50 * 1024, lines=2000)
    programs = ("opencode", "opencode.exe", "opencode2")
    packages = ("opencode-ai",)
    variables = ("OPENCODE_SESSION_ID",)
    one_process_each = False
    daemon_argument = "--service"
    server_argument = "--stdio"
    ends_every_turn = True
    meta_argument = True
    settings_variables = ("OPENCODE_CONFIG_DIR",)
    provider_variables = (
        *("ANTHROPIC_BASE_URL", "OPENAI_BASE_URL", "GITLAB_INSTANCE_URL"),
        *("AZURE_RESOURCE_NAME", "AZURE_COGNITIVE_SERVICES_RESOURCE_NAME"),
    )
    restricting_variables = (
        *("OPENCODE_PERMISSION", "OPENCODE_CONFIG", "OPENCODE_CONFIG_CONTENT"),
        *("OPENCODE_DISABLE_PROJECT_CONFIG", "OPENCODE_CONFIG_PROJECT_DISABLE"),
        *("OPENCODE_DISABLE_EXTERNAL_SKILLS", "OPENCODE_DISABLE_CLAUDE_CODE", "OPENCODE_DISABLE_CLAUDE_CODE_SKILLS"),
    )
    """Its only restricting option is ``--agent``, which the conversation keeps."""

    def mcp_caller(self, meta: Mapping[str, str]) -> Mapping[str, str]:
        """Only opencode's own key counts: in version 2 the model could supply any other one as an argument."""
        return {"session_id": meta[META_KEY]} if meta.get(META_KEY) else {}

    def spawn_command(self, command: Sequence[str], *, has_task: bool, has_node: bool) -> Sequence[str]:
        from sotbus_opencode import spawn

        return spawn.command_line(command, has_task=has_task)

    def resume_arguments(self, conversation: str, given: Sequence[str], prompt: str, transcript: str) -> Sequence[str]:
        return ["--session", conversation, *given]

    def unprompted_folder(self, argv: Sequence[str]) -> str | None:
        """Recognise the plain terminal only. An argument may be a subcommand, or open an earlier conversation."""
        return None if argv[1:] else "."

    def installer(self, environ: Mapping[str, str]) -> Installer:
        from sotbus_opencode.installer import OpencodeInstaller

        return OpencodeInstaller(self.name, "opencode", environ)


def make() -> Opencode:
    return Opencode()
