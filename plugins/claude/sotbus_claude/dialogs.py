"""The wording of Claude Code's dialogs. Only the arguments that are named here are shown, since others hold content."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

SUBJECTS = {
    "Bash": ("run", "command"),
    "PowerShell": ("run", "command"),
    "Monitor": ("run", "command"),
    "Read": ("read", "file_path"),
    "Write": ("write", "file_path"),
    "Edit": ("edit", "file_path"),
    "NotebookEdit": ("edit", "notebook_path"),
    "Glob": ("search", "path"),
    "Grep": ("search", "path"),
    "WebFetch": ("fetch", "url"),
    "Skill": ("use the skill", "skill"),
}
"""For each tool, what it does, and the argument that says to what."""


def describe_request(fields: Mapping[str, object]) -> str:
    """Word the tool use in a hook's input; see :meth:`sotbus.api.BaseHarness.dialog_request`."""
    if fields.get("notification_type") == "elicitation_dialog":
        return "for input to an MCP server"
    match fields.get("tool_name"), fields.get("tool_input"):
        case "AskUserQuestion", {"questions": [{"question": str(question)}, *_]}:
            return f"a question: {question}"
        case "ExitPlanMode", _:
            return "to have its plan approved"
        case str(tool), dict(arguments) if tool in SUBJECTS and isinstance(arguments.get(SUBJECTS[tool][1]), str):
            verb, argument = SUBJECTS[tool]
            return f"to {verb}: {arguments[argument].strip()}"
        case str(tool), _:
            return f"to use the tool {tool}"
    return ""
