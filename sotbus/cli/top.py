"""``sotbus top``: show all sessions, their mail and the links, live or as a single table (docs/top.md)."""

from __future__ import annotations

import json
import os
import sys
from argparse import Namespace
from typing import TYPE_CHECKING

from sotbus.cli import arguments, output
from sotbus.cli.context import open_client
from sotbus.cli.screen import needs
from sotbus.cli.screen.tables import report
from sotbus.cli.watchdog import watchdog
from sotbus.client.connection import RESPONSE_WAIT_S
from sotbus.client.session.autostart import ensure_node, make_node_client
from sotbus.client.show import overview_with_words
from sotbus.errors import EX_FAILED, SotbusError
from sotbus.folder.registry import handles
from sotbus.machine.installation import install_hint
from sotbus.plugin.pinned_code import pin_code
from sotbus.wire.message import as_written

if TYPE_CHECKING:
    from sotbus.bus.values import Message
    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client


def declare_top(parser: Parser) -> None:
    parser.describe(
        "Show what needs you on all of your boxes, with a command for each: stalls, failed jobs and unread mail. Then "
        "show the sessions and services with their state, unread mail and jobs, the latest messages, the links and "
        "recent failures. You can read and answer your inbox, and pause agents. The screen lists its keys.",
        "  sotbus top           the live screen; needs the extra 'top'\n"
        "  sotbus top --once    print a plain table and exit\n\n"
        "exit status: 1 if --once or --json finds no node",
    )
    parser.flag("--once", "print a plain table and exit; the default without a terminal")
    parser.flag("--json", "print one JSON object and exit")
    parser.add(
        "--every", "time between refreshes (default: 2s)", type=arguments.seconds, default=2.0, metavar="DURATION"
    )
    parser.add("--name", "send as this handle (default: from your inbox, or as top-HOST without one)", metavar="NAME")


def run_top(given: Namespace) -> int:
    client = open_client()
    name = handles.check(given.name or next(handles.tiers("/top", client.box.declared_host)))
    ensure_node(client, RESPONSE_WAIT_S)
    if given.json:
        output.out(output.shown(json.dumps(overview_with_words(make_node_client(client)))))
    elif given.once or not (os.isatty(0) and os.isatty(1)) or os.environ.get("TERM") == "dumb":
        overview = overview_with_words(make_node_client(client))
        listed = needs.listing(overview.needs, output.terminal_width(1))
        output.out("\n".join([needs.title(overview), *listed, "", *report(overview)]))
    else:
        watchdog.stop()
        pin_code()
        return _show(None if not given.name and _has_inbox(client) else name, given.every)
    return 0


def _has_inbox(client: Client) -> bool:
    """Return whether the person's inbox is on this box's node. While the node does not answer, the config decides."""
    from sotbus.client.inbox import InboxClient

    try:
        return InboxClient(make_node_client(client)).status().is_here
    except SotbusError:
        return "@" not in client.settings.human_inbox


def _print_unread(message: Message) -> None:
    """Print an unread message and flush it, because it is marked as read right afterwards."""
    output.out(output.shown(f"unread, from {message.stored.format_parts().sender}: {as_written(message.text)}"))
    output.flush()


def _show(name: str | None, every_s: float) -> int:
    """Run the live screen. It sends under the handle ``name``, or from the person's inbox if that is None."""
    import asyncio
    import signal

    from sotbus.cli.screen.client import TopClient
    from sotbus.cli.screen.inbox import InboxSender
    from sotbus.cli.screen.sender import UserSender

    try:
        from sotbus.cli.screen.app import Top
    except ModuleNotFoundError as missing:
        if missing.name is None or missing.name.startswith("sotbus"):
            raise
        raise SotbusError(
            "sotbus top needs Textual; 'sotbus top --once' works without it", hint=install_hint("top")
        ) from missing

    if sys.stdout.encoding.lower() != "utf-8":
        raise SotbusError("sotbus top needs a UTF-8 terminal", hint="set LC_ALL=C.UTF-8, or run 'sotbus top --once'")
    client, sender = TopClient(), UserSender(name) if name else None
    app = Top(client, sender or InboxSender(client), every_s)

    async def run() -> int | None:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) != signal.SIG_IGN:
                asyncio.get_running_loop().add_signal_handler(number, app.end, number)
        try:
            try:
                if sender:
                    await sender.resume()
            except (SotbusError, OSError) as error:
                output.err(f"warning: cannot open the unread mail of an earlier run: {output.shown(str(error))}")
            status = await app.run_async(mouse=False)  # so that the terminal's own text selection works
            for prompt in (*app.sending, *app.failed):
                output.err(f"not confirmed, to {prompt.recipient}: {output.shown(prompt.text)}")
            # Closing waits for unfinished sends, and prints unread mail and marks it as read. After a hangup, printing
            # can still succeed although nobody sees the mail.
            if sender and not (app.sending or app.is_hung_up):
                await sender.aclose(_print_unread)
        finally:
            if sender:  # leave while signals are still handled: a closing terminal and its shell each send a signal
                sender.leave()
        return status

    status = asyncio.run(run())
    return EX_FAILED if status is None else status
