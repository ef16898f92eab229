"""The wording of Codex's dialogs. Only the arguments that are named here are shown, since others hold content."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping

QUESTION_TOOL = "request_user_input"
"""The tool that asks the user a question. It fires ``PreToolUse``, but no ``PermissionRequest``."""

FILE_HEADERS = ("*** Add File: ", "*** Update File: ", "*** Delete File: ", "*** Move to: ")
"""The lines of a patch that name its files. A line of content begins with a sign or a space."""

MAY_RUN = "(may be running, if approved)"
"""No hook reports an approval, so the session stays blocked until the tool has finished."""


def describe_request(fields: Mapping[str, object]) -> str:
    """Word the tool use in a hook's input; see :meth:`sotbus.api.BaseHarness.dialog_request`."""
    match fields.get("tool_name"), fields.get("tool_input"):
        case tool, {"questions": [{"question": str(question)}, *_]} if tool == QUESTION_TOOL:
            return f"a question: {question}"
        case "Bash", {"command": str(command)}:
            return f"to run {MAY_RUN}: {command.strip()}"
        case "apply_patch", {"command": str(patch)}:
            paths = [line.partition(": ")[2] for line in patch.split("\n") if line.startswith(FILE_HEADERS)]
            return f"to edit: {', '.join(paths)}"
        case str(tool), _:
            return f"to use the tool {tool} {MAY_RUN}"
    return ""
