"""``sotbus log``: the mail that a session has received."""

from __future__ import annotations

import json
import os
from contextlib import ExitStack

from sotbus.cli import feed_hints, messages, named_mail, output
from sotbus.cli.context import open_client
from sotbus.cli.message_filter import MessageFilter
from sotbus.comm.mailbox.state_folder import StateMail, find_state_folder
from sotbus.comm.session.mail import merged
from sotbus.comm.session.mailboxes import INSTANCE
from sotbus.config.nicknames import Nicknames
from sotbus.errors import GateRefused, NotHere, NotJoined
from sotbus.wire import message
from sotbus.wire.id_endings import choose_id

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterable, Iterator, Sequence
    from typing import Any

    from sotbus.comm.mailbox.reader import History
    from sotbus.comm.session.client import Client
    from sotbus.comm.session.mail import Mailboxes


def run_log(given: Namespace) -> int:
    """Print a session's past messages, without marking any as read."""
    client = open_client()
    nicknames = Nicknames(client)
    sender = given.sender and nicknames.expand(given.sender)
    boxes = _find_mailboxes(client, given)
    number = 0
    with ExitStack() as opened:
        histories = boxes.histories(opened, output.err)
        thread = given.thread and choose_id(given.thread, _list_ids(histories))
        wanted = MessageFilter(given.grep, sender, message.stamp(given.since) if given.since else "", thread)
        for key, new, line, value in _all(histories, wanted) if given.all else _last(histories, given.n, wanted):
            number += 1
            _show(key, new, line, value, given, nicknames)
    if number == 0 and not given.json:
        output.out("No messages.")
    if given.all or number < given.n:
        _note_earlier_conversations(client, given, boxes)
    return 0


def _find_mailboxes(client: Client, given: Namespace) -> Mailboxes:
    try:
        return named_mail.find_mailboxes(client, given.handle)
    except (NotJoined, NotHere) as error:
        is_inbox = (given.handle or "").startswith("@")
        if not (is_inbox or isinstance(error, GateRefused)):
            name = [given.handle] if given.handle else []
            feed_hints.add_feed_hint(client, error, *name, *feed_hints.list_log_options(given))
        raise


def _list_ids(histories: Sequence[History]) -> Iterator[str]:
    """Yield the ID and the thread of each message."""
    for history in histories:
        for _, _, _, value in _read_all(history):
            more = value.get("sotbus")
            for key in ("id", "thread"):
                if isinstance(more, dict) and isinstance(more.get(key), str):
                    yield more[key]


def _note_earlier_conversations(client: Client, given: Namespace, boxes: Mailboxes) -> None:
    """Name the feed if other sessions have had the name, and their mail is not in these mailboxes."""
    name = given.handle or boxes[0].owner
    if not name or name.startswith("@") or given.json or not feed_hints.is_for_person(client):
        return
    folder = StateMail(find_state_folder(client)[0], INSTANCE)
    bearers = named_mail.ask_for_bearers(client, name).sessions
    others = {bearer.id for bearer in bearers} - {box.key for box in boxes}
    if any(os.path.exists(folder.inbox(instance)) for instance in others):
        advice = feed_hints.format_advice(name, *feed_hints.list_log_options(given))
        output.err(output.shown(f"note: earlier sessions called {name} have more mail; to see it, {advice}"))


Shown = tuple[str, bool, bytes, "dict[str, Any]"]
"""A message for ``sotbus log`` to show.

The fields are its mailbox's key, whether the next poll would show it, its stored line, and its parsed JSON.
"""


def _in_order(several: Iterable[Iterable[Shown]]) -> Iterator[Shown]:
    """Merge the messages of several mailboxes by the time at which they were filed."""
    return merged(several, lambda item: item[3])


def _all(histories: Sequence[History], wanted: MessageFilter) -> Iterator[Shown]:
    """Return every message that matches the filter, oldest first."""
    return (item for item in _in_order(map(_read_all, histories)) if wanted(item[3]))


def _last(histories: Sequence[History], count: int, wanted: MessageFilter) -> list[Shown]:
    """Return the last ``count`` messages that match the filter, oldest first."""
    return list(_in_order(_read_last(history, count, wanted) for history in histories))[-count:]


def _read_all(history: History) -> Iterator[Shown]:
    for start, end in ((0, history.new_from), (history.new_from, history.end)):
        for line in history.forwards(start, end):
            value = message.parse(line)
            if value is not None:
                yield history.handle, history.is_new(start), line, value


def _read_last(history: History, count: int, wanted: MessageFilter) -> list[Shown]:
    found: list[Shown] = []
    for start, line in history.backwards():
        value = message.parse(line) if line else None
        if value is not None and wanted(value):
            found.append((history.handle, history.is_new(start), line, value))
            if len(found) == count:
                break
    return found[::-1]


def _show(handle: str, new: bool, line: bytes, value: dict[str, Any], given: Namespace, nicknames: Nicknames) -> None:
    unread = new and message.counts(line, handle)
    if given.json:
        flags = f'"unread": {json.dumps(unread)}, "new": {json.dumps(new)}'
        output.out(f'{{{flags}, "message": {messages.as_json(line)}}}')
        return
    mark = output.colour("*", output.YELLOW) if unread else "+" if new else " "
    output.out(f"{mark} {messages.as_text(value, given.raw, nickname=nicknames.of)}")
