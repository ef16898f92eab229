"""Which event of a harness runs which ``sotbus hook`` command."""

from __future__ import annotations

from sotbus.comm.session.conversation import NAMED_BY
from sotbus.hook.events import BOUNDS_S
from sotbus.hook.plugin_folder import command
from sotbus.machine import IS_MACOS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from sotbus.plugin.protocols import Harness

SPARE_S = 5
"""How much longer than the hook's own deadline the harness waits before it kills it."""

END_TIMEOUT_S = 3
"""The most that Codex waits for the hook of an interrupt or of a session's end."""

IN_BACKGROUND = ("prompt", "blocked")
"""Events that print nothing, so that a harness that can go on meanwhile does."""

WATCHED = ("start", "prompt", "turn-end", "turn-abort")
"""Events that start a watcher. A wake uses one up, and Esc ends a turn without a hook, so a prompt starts one too."""

WAITS = {"asyncRewake": True, "timeout": 24 * 86_400}
"""Claude Code goes on meanwhile, and a status of 2 begins a turn. A JavaScript timer overflows after 24.8 days."""

OWN_TOOLS = "mcp__.*sotbus.*"
"""The tools before whose use the node must know which subagent calls them."""


GATE = '[ "${XDG_CACHE_HOME:-$HOME/.cache}/sotbus/hook-$%s" -nt /proc/self ] || '
"""Begins a hook that comes with each tool use. The shell alone sees that nothing is due (:class:`Presence`), and starts
no other program then. ``/proc/self`` is as old as the shell. macOS has no such file, so the hook always runs.
"""


def hooks_of(harness: Harness, *, has_background: bool) -> dict[str, Any]:
    """The hooks by the harness's own event names, as both programs read them.

    :param has_background: whether a hook may run beside the turn (``async``), and wake the session by its status.
    """

    def hook(event: str, gate: str = "") -> dict[str, Any]:
        call: dict[str, Any] = {
            "type": "command",
            "command": f"{gate}{_call(event, harness)}",
            "timeout": END_TIMEOUT_S if event in ("end", "turn-abort") else int(BOUNDS_S[event]) + SPARE_S,
        }
        return call | ({"async": True} if has_background and event in IN_BACKGROUND else {})

    found: dict[str, Any] = {}
    own_tools = {"matcher": OWN_TOOLS, "hooks": [hook("subagent-tool")]}
    for own, event in harness.events.items():
        if event == "subagent-tool":
            found[own] = [own_tools]
        elif event == "tool":
            gate = GATE % NAMED_BY[harness.name] if harness.one_process_each and not IS_MACOS else ""
            found[own] = [{"hooks": [hook(event, gate)]}]
        else:
            found[own] = [{"hooks": [hook(event)]}]
            if has_background and event in WATCHED:
                found[own].append({"hooks": [{**hook(event), **WAITS, "command": _call("wait", harness)}]})
    return {"hooks": found}


def _call(event: str, harness: Harness) -> str:
    return f"{command()} hook {event} --harness {harness.name}"
