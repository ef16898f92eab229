"""``sotbus mcp`` (docs/mcp.md)."""

from __future__ import annotations

import gc
import json
import signal
from typing import TYPE_CHECKING

from sotbus.cli import options, output
from sotbus.cli.main import open_client
from sotbus.errors import SotbusError
from sotbus.machine.installation import install_hint

if TYPE_CHECKING:
    from sotbus.machine.box import Box


def run_mcp(words: list[str], _: Box | None) -> int:
    made = options.parser(
        "mcp",
        "Serve this session's mail to an agent's program, by the Model Context Protocol on standard input and output. "
        "With 'config' it prints what that program's own settings need.",
        "  sotbus mcp config claude     for Claude Code: .mcp.json\n"
        "  sotbus mcp config codex      for Codex: config.toml\n\n"
        "exit status: 0 standard input has ended, 1 it cannot serve",
    )
    made.add_argument("action", nargs="?", choices=("config",), help="print settings; nothing serves")
    made.add_argument("program", nargs="?", choices=("claude", "codex", "json"), help="whose settings")
    made.add_argument("--reply-only", action="store_true", help="offer no tool that starts a conversation")
    given = options.parse(made, words)
    if given.action == "config":
        output.out(snippet(given.program or "json", reply_only=given.reply_only))
        return 0
    gc.disable()  # the SDK makes thousands of classes, and looking for garbage among them takes a fifth of its import
    try:
        import trio

        from sotbus.mcp.server import serve
    except ModuleNotFoundError as missing:
        if missing.name is None or missing.name.startswith("sotbus"):
            raise
        raise SotbusError(f"sotbus mcp needs {missing.name}", hint=install_hint("mcp")) from missing
    gc.freeze()
    gc.enable()
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # the thread that reads standard input could not be interrupted
    trio.run(lambda: serve(lambda environ: open_client(environ=environ), reply_only=given.reply_only))
    return 0


def snippet(program: str, *, reply_only: bool = False) -> str:
    """The settings that make an agent's program start this server."""
    from sotbus.hook.plugin_folder import mcp_server

    server = mcp_server(program, *(["--reply-only"] if reply_only else []))
    if program == "codex":
        import tomlkit

        return tomlkit.dumps({"mcp_servers": {"sotbus": server}}).strip()
    return json.dumps({"mcpServers": {"sotbus": server}}, indent=2)
