"""``sotbus human feed``: the mail that this box has filed or sent away, for its owner (docs/inbox.md)."""

from __future__ import annotations

import json
import time
from itertools import chain, islice
from typing import TYPE_CHECKING

from sotbus.cli import output
from sotbus.cli.message_filter import MessageFilter
from sotbus.cli.messages import CONTINUATION, as_json
from sotbus.cli.watchdog import watchdog
from sotbus.comm.mailbox.state_folder import FOLDERS, StateMail, find_state_folder, is_foreign_state
from sotbus.comm.session.autostart import make_node_client
from sotbus.comm.session.mailboxes import HANDLE
from sotbus.comm.session.node_presence import is_contained
from sotbus.config.nicknames import Nicknames
from sotbus.display import layout
from sotbus.errors import EX_FAILED, Refused, SotbusError
from sotbus.feed.naming import Naming, format_route, format_time
from sotbus.feed.reader import FeedReader
from sotbus.feed.selection import NameMatcher, find_thread, split_name
from sotbus.machine.pinned_code import pin_code
from sotbus.plugin.own_node import own_node_name
from sotbus.wire import message
from sotbus.wire.history import BearersRequest, SessionNameRequest
from sotbus.wire.id_endings import SHOWN_ENDING

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Iterable
    from typing import NoReturn

    from sotbus.comm.session.client import Client
    from sotbus.feed.entry import FeedEntry
    from sotbus.wire.fields import R, Request
    from sotbus.wire.results import PastMessage

DEFAULT_COUNT = 20

LOOK_S = 0.5
"""Seconds between two looks for new mail."""

MEASURED = 100
"""Number of messages whose names are measured before the first is printed, to align the texts."""

WIDEST_ROUTE = 44
"""Number of columns beyond which the names of one message do not push the other texts to the right."""

WITHOUT_NODE = "mail sent to other boxes and replies to scripts are not shown"


class FeedNode:
    """The feed's client of the node. Without an answer the feed goes on with the mailboxes, and says so once."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._node = make_node_client(client)
        self._is_silent = False

    def stop_starting(self) -> None:
        """Leave the node alone from now on if somebody stops it."""
        self._node = make_node_client(self._client, starts=False)

    def ask(self, request: Request[R]) -> R | None:
        """Return the node's answer, or None. *Errors*: Refused if the caller may not read the feed."""
        try:
            result = self._node.call(request)
        except SotbusError as error:
            if error.code == "op_denied":
                raise
            self._note_silence(error)
            return None
        self._is_silent = False
        return result

    def _note_silence(self, error: SotbusError) -> None:
        self.stop_starting()
        if self._is_silent:
            return
        self._is_silent = True
        why = f"{error}; {error.hint}" if error.hint else str(error)
        output.err(output.shown(f"note: until the node answers, {WITHOUT_NODE}: {why}"))

    def find_name(self, instance: str) -> str:
        found = self.ask(SessionNameRequest(instance))
        return found.name if found else ""


def run_feed(client: Client, given: Namespace) -> int:
    """Print the feed. The exit status is 1 if a mailbox could not be read."""
    if is_contained(client):
        raise Refused("the feed is not available in a container", "op_denied", hint="run the command on the host")
    node, problems = FeedNode(client), set()

    def warn(error: SotbusError) -> None:
        if str(error) not in problems:
            problems.add(str(error))
            output.err(output.shown(f"WARNING: a mailbox is left out: {error}"))

    reader = FeedReader(own_node_name(client), _list_folders(client), node.ask, warn)
    nicknames = Nicknames(client)
    naming = Naming(reader.node, node.find_name, nicknames.of)
    is_wanted = _build_filter(given, reader, naming, node)
    printer = FeedPrinter(naming, as_json=given.json)
    if given.follow:
        _follow(given, reader, is_wanted, printer, node)
    _print_past(given, reader, is_wanted, printer, lambda _: None)
    return EX_FAILED if problems else 0


def _list_folders(client: Client) -> dict[str, Client]:
    state, is_announced = find_state_folder(client)
    folders = {HANDLE: client}
    if is_announced or not is_foreign_state(client, state):
        folders |= {kind: client.with_folder(StateMail(state, kind)) for kind in FOLDERS}
    return folders


def _build_filter(given: Namespace, reader: FeedReader, naming: Naming, node: FeedNode) -> Callable[[FeedEntry], bool]:
    def build_matcher(typed: str | None) -> NameMatcher | None:
        if typed is None:
            return None
        name, _ = split_name(typed)
        bearers = node.ask(BearersRequest(message.to_valid_unicode(name)))
        return NameMatcher(naming, typed, bearers.sessions if bearers else [])

    party, sender = build_matcher(given.target), build_matcher(given.sender)
    thread = None if given.thread is None else find_thread(reader, given.thread)
    has_content = MessageFilter(given.grep, None, _format_since(given), thread)
    is_from_sender = MessageFilter(None, given.sender, "", None)

    def is_wanted(entry: FeedEntry) -> bool:
        if not has_content(entry.value):
            return False
        if sender is not None and not (sender.has_sent(entry) or is_from_sender(entry.value)):
            return False
        return party is None or party.has_sent(entry) or party.has_received(entry)

    return is_wanted


def _format_since(given: Namespace) -> str:
    return message.stamp(given.since) if given.since else ""


class FeedPrinter:
    """The printer of the feed's messages. A text's further lines are indented, so that none can pose as a message."""

    def __init__(self, naming: Naming, *, as_json: bool) -> None:
        self._naming = naming
        self._as_json = as_json
        self._width = 0

    def print(self, entries: Iterable[FeedEntry]) -> None:
        messages = map(self._naming.describe, entries)
        first = list(islice(messages, MEASURED))
        for data in first:
            self._measure(format_route(data))
        for data in chain(first, messages):
            output.out(as_json(json.dumps(data).encode()) if self._as_json else self._format(data))

    def _measure(self, route: str) -> None:
        if layout.cells(route) <= WIDEST_ROUTE:
            self._width = max(self._width, layout.cells(route))

    def _format(self, data: PastMessage) -> str:
        route = format_route(data)
        self._measure(route)
        ending = data.id[-SHOWN_ENDING:] if message.is_token(data.id) else "-"
        heading = f"{format_time(data.at)}  {ending:<{SHOWN_ENDING}}  {layout.padded(route, self._width)}"
        text = message.shown_text(data.text).removesuffix("\n").replace("\n", f"\n{CONTINUATION}")
        return f"{output.colour(heading, output.BOLD)}  {text}"


def _print_past(
    given: Namespace,
    reader: FeedReader,
    is_wanted: Callable[[FeedEntry], bool],
    printer: FeedPrinter,
    on_entry: Callable[[FeedEntry], object],
) -> None:
    """Print the stored messages. ``--since`` and ``--thread`` lift the default limit, since they set their own."""
    is_limited_by_default = not (given.n or given.all or given.since or given.thread)
    most = DEFAULT_COUNT + 1 if is_limited_by_default else given.n  # one more shows whether any is left out
    with reader.search(is_wanted, most, _format_since(given)) as found:
        has_earlier = is_limited_by_default and len(found) == most
        if has_earlier and not given.json:
            output.err(f"note: these are the last {DEFAULT_COUNT} messages; -n COUNT, --since TIME or --all shows more")
        if given.follow:
            for entry in found:
                on_entry(entry)
        printer.print(islice(found, 1 if has_earlier else 0, None))
        if not (len(found) or given.json or given.follow):
            output.out("No messages.")
            if given.target:
                output.err("note: 'sotbus recipients' lists the names; 'sotbus on BOX human feed' reads another box")


def _follow(
    given: Namespace, reader: FeedReader, is_wanted: Callable[[FeedEntry], bool], printer: FeedPrinter, node: FeedNode
) -> NoReturn:
    """Print the stored messages, and then each new one."""
    from sotbus.cli.watch import check_reader
    from sotbus.feed.follower import FeedFollower

    follower = FeedFollower(reader)
    _print_past(given, reader, is_wanted, printer, follower.note_seen)
    output.flush()
    node.stop_starting()
    watchdog.stop()
    pin_code()
    while True:
        time.sleep(LOOK_S)
        check_reader()
        printer.print(filter(is_wanted, follower.read_new()))
        output.flush()
