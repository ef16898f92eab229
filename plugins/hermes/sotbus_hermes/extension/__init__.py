"""The plugin that ``sotbus setup`` copies into hermes. It runs there, so it uses only the standard library."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Any

from . import host, tools
from .session import HOOKS, HermesSession


def register(ctx: Any) -> None:
    """Called by every hermes process that loads plugins."""
    if os.environ.get("SOT_COMM_HOOKS") == "off":
        return
    folder = Path(__file__).absolute().parent
    settings = json.loads((folder / "settings.json").read_text("utf-8"))
    session = HermesSession(ctx, settings["command"], folder.parents[1] / "state.db", has_tools=bool(settings["tools"]))
    ctx.register_hook("pre_tool_call", session.pre_tool_call)
    if host.is_server(sys.argv):
        return
    for name in HOOKS:
        ctx.register_hook(name, getattr(session, name))
    tools.register(ctx, session, settings["command"], settings["tools"])
    session.follow_terminal()
