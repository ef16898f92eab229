"""``sotbus log``: show the mail that a session has received."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import TYPE_CHECKING

from sotbus.bus.feed.reader import SessionReader
from sotbus.bus.feed.scope import NODE_WAIT_S, ask_for_bearers
from sotbus.cli import arguments, feed_hints, messages, output
from sotbus.cli.context import open_caller
from sotbus.cli.reading import MailView, choose_count, format_since
from sotbus.client.session.autostart import make_node_client
from sotbus.client.state_folder import StateMail, find_state_folder
from sotbus.errors import GateRefused, NotHere, NotJoined, SotbusError
from sotbus.plugin.catalog import DEFAULTS
from sotbus.wire.boxes import command_on
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.sending import NameRequest

if TYPE_CHECKING:
    from argparse import Namespace

    from sotbus.bus.feed.entry import FeedEntry
    from sotbus.bus.feed.scope import Scope
    from sotbus.cli.parser import Parser
    from sotbus.client.session.client import Client


def declare_log(parser: Parser) -> None:
    parser.describe(
        "Show the messages that a session has received, newest last, without marking them as read. '*' marks unread "
        "mail. '+' marks messages that the next poll will show but that do not count as unread: broadcasts, a "
        "handle's plain mail to itself, and messages addressed to another handle. At a terminal that has not "
        "joined, this is your inbox. To see what all sessions sent and received, run 'sotbus human feed'.",
        "  sotbus log                 the last 20 messages of this session\n"
        "  sotbus log -n 5 api-vm     the last five of another session\n"
        '  sotbus log --all --json    all messages, as {"unread": ..., "new": ..., "message": {...}}\n\n'
        "exit status: 0 success, 1 not joined, no such handle or refused, 75 the inbox is locked; try again",
    )
    much = parser.add_mutually_exclusive_group()
    about = "show the last N messages (default: 20, or all with --since or --thread)"
    parser.add("-n", about, type=arguments.count, metavar="N", group=much)
    parser.flag("--all", "show all messages that have not been pruned", group=much)
    parser.add("handle", arguments.NAMED_HELP, "handle", nargs="?", metavar="NAME")
    arguments.add_filters(parser)
    parser.add("--thread", "show only the thread of this message", metavar="ID")
    arguments.add_form(parser)


def run_log(given: Namespace) -> int:
    """Print a session's past messages, without marking any as read."""
    view = MailView(open_caller())
    scope = _find_scope(view, given)
    reader, most = SessionReader(scope, output.err), choose_count(given)
    number = 0
    wanted = view.build_filter(given, reader)
    with reader.search(wanted.is_wanted, most, format_since(given), wanted.sieve) as found:
        for entry in found:
            number += 1
            output.out(_format(view, entry, given))
    if number == 0 and not given.json:
        output.out("No messages.")
    if view.client.as_person and given.handle is None and not given.json:
        from sotbus.cli.poll import note_inbox_elsewhere
        from sotbus.client.session.person_mail import find_inbox

        note_inbox_elsewhere(find_inbox(view.client), "log")
    elif number != most:
        _note_other_sessions(view.client, given, scope)
    return 0


def _find_scope(view: MailView, given: Namespace) -> Scope:
    try:
        return view.find_scope(given.handle)
    except (NotJoined, NotHere) as error:
        is_inbox = (given.handle or "").startswith("@")
        if isinstance(error, NotHere) and (box := _find_box(view.client, given.handle)):
            error.hint = f"it is on {box}; run '{command_on(box, f'log {given.handle}')}'"
        elif not (is_inbox or isinstance(error, GateRefused)):
            name = [given.handle] if given.handle else []
            feed_hints.add_feed_hint(view.client, error, *name, *feed_hints.list_log_options(given))
        raise


def _find_box(client: Client, named: str) -> str:
    """Return the other box that has a name, or ``""``. An agent is not told, since it reads only its own mail."""
    if feed_hints.is_for_person(client):
        with suppress(SotbusError):
            return make_node_client(client, starts=False).call(NameRequest(named.removeprefix("@")), NODE_WAIT_S).box
    return ""


def _format(view: MailView, entry: FeedEntry, given: Namespace) -> str:
    if given.json:
        flags = f'"unread": {json.dumps(entry.is_unread)}, "new": {json.dumps(entry.is_new)}'
        return f'{{{flags}, "message": {messages.as_json(entry.line)}}}'
    return f"{_format_mark(entry)} {view.format(entry.stored, raw=given.raw)}"


def _format_mark(entry: FeedEntry) -> str:
    if entry.is_unread:
        return output.colour("*", output.YELLOW)
    return "+" if entry.is_new else " "


def _note_other_sessions(client: Client, given: Namespace, scope: Scope) -> None:
    """Name the feed if other sessions have had the name, and their mail is not in this scope."""
    name = given.handle or scope.polled[0].owner
    if not name or name.startswith("@") or given.json or not feed_hints.is_for_person(client):
        return
    folder = StateMail(DEFAULTS, find_state_folder(client)[0], RecipientKind.INSTANCE)
    bearers = ask_for_bearers(client, name).sessions
    others = {bearer.id for bearer in bearers} - {box.key for box in (*scope.polled, *scope.related)}
    if any(os.path.exists(folder.inbox(instance)) for instance in others):
        advice = feed_hints.format_advice(name, *feed_hints.list_log_options(given))
        output.err(output.shown(f"note: earlier sessions called {name} have more mail; to see it, {advice}"))
