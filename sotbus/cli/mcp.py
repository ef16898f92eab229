"""``sotbus mcp``: run the MCP server, or print the settings that an agent needs to start it (docs/mcp.md)."""

from __future__ import annotations

import gc
import os
import signal
import sys
from argparse import SUPPRESS, Namespace

from sotbus.agents.mcp import relay
from sotbus.cli import arguments, context, output
from sotbus.cli.context import open_client
from sotbus.cli.parser import Parser
from sotbus.config.loader import AGENT_PLUGINS
from sotbus.errors import SotbusError
from sotbus.machine.installation import install_hint
from sotbus.machine.processes import RELAY_OPTIONS
from sotbus.plugin.pinned_code import pin_code


def declare_mcp(parser: Parser) -> None:
    parser.describe(
        "Run a Model Context Protocol server on standard input and output, with tools to read and send this "
        "session's mail. With 'config', print the settings that an MCP client needs to start the server.",
        "  sotbus mcp config claude     print the entry for Claude Code's .mcp.json\n"
        "  sotbus mcp config codex      print the entry for Codex's config.toml\n\n"
        "exit status: 0 standard input was closed, 1 failure",
    )
    parser.add("action", "print client settings instead of running the server", nargs="?", choices=("config",))
    parser.add(
        "program", "the client to print settings for", nargs="?", choices=arguments.AgentNames((*AGENT_PLUGINS, "json"))
    )
    parser.flag("--reply-only", "omit the tools that start a conversation (send, ask and track), and topics")
    parser.flag("--relayed", SUPPRESS)  # how sotbus.agents.mcp.relay runs the server


def run_mcp(given: Namespace) -> int:
    if given.action == "config":
        output.out(snippet(given.program or "json", reply_only=given.reply_only))
        return 0
    if not given.relayed:
        os.umask(context.umask)
        server = [sys.executable, *sys.orig_argv[1:]]
        os.execv(sys.executable, [sys.executable, RELAY_OPTIONS, relay.__file__, str(relay.REST_S), *server])
    gc.disable()  # the SDK creates thousands of classes; collecting meanwhile would take a fifth of the import time
    try:
        import trio

        from sotbus.agents.mcp.server import serve
    except ModuleNotFoundError as missing:
        if missing.name is None or missing.name.startswith("sotbus"):
            raise
        raise SotbusError(f"sotbus mcp needs the Python package {missing.name}", hint=install_hint("mcp")) from missing
    pin_code()
    gc.freeze()
    gc.enable()
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # KeyboardInterrupt could not stop the thread that reads stdin
    trio.run(lambda: serve(lambda environ: open_client(lenient=True, environ=environ), reply_only=given.reply_only))
    return 0


def snippet(program: str, *, reply_only: bool = False) -> str:
    """Return the settings that make an agent start this MCP server."""
    from sotbus.cli.hooks import chosen, known_installers
    from sotbus.plugin.installer import Installer

    installer = Installer(program, "", os.environ) if program == "json" else chosen(known_installers(), program)
    return installer.mcp_settings([*installer.command, "mcp", *(["--reply-only"] if reply_only else [])])
