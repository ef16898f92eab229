"""The hook before one of sotbus's tools, while these would wait for the user's approval and the commands would not."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.agents.hook.presence import MAIL_TICK, Tick

if TYPE_CHECKING:
    from sotbus.agents.hook.call import HookCall
    from sotbus.folder.folder import Folder


def redirect_to_shell(call: HookCall, folder: Folder) -> str:
    """Return the output that declines a tool call in favour of its command, or ``""``.

    A hook cannot tell whether the agent has a working shell, so each tool is declined only once in a turn.
    """
    output = call.harness.redirect_tool(call.fields)
    if not output:
        return ""
    tick = _declined_tools(call, folder)
    declined = tick.read().split()
    tool = call.text("tool_name")
    if tool in declined:
        return ""
    is_saved = tick.write(" ".join([*declined, tool]))
    return output if is_saved else ""


def forget_redirects(call: HookCall, folder: Folder) -> None:
    """Forget the declined tools at the start or the end of a turn."""
    _declined_tools(call, folder).remove()


def _declined_tools(call: HookCall, folder: Folder) -> Tick:
    return Tick(folder, f"{MAIL_TICK}{call.key}.declined")
