"""``sotbus log``: the history of a mailbox."""

from __future__ import annotations

import json
import re
from contextlib import ExitStack

from sotbus.cli import messages, output
from sotbus.cli.context import open_client
from sotbus.comm.session.mail import merged
from sotbus.config.nicknames import Nicknames
from sotbus.node.messages.lines import canonical_id
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterable, Iterator, Sequence
    from typing import Any

    from sotbus.comm.mailbox.reader import History


def run_log(given: Namespace) -> int:
    """Print a mailbox's past messages, without marking any as read."""
    client = open_client()
    nicknames = Nicknames(client)
    sender = given.sender and nicknames.expand(given.sender)
    wanted = MessageFilter(given.grep, sender, message.stamp(given.since) if given.since else "", given.thread)
    boxes = messages.named_mailboxes(client, given.handle)
    number = 0
    with ExitStack() as opened:
        histories = boxes.histories(opened, output.err)
        wanted.find_thread(histories)
        for key, new, line, value in _all(histories, wanted) if given.all else _last(histories, given.n, wanted):
            number += 1
            _show(key, new, line, value, given, nicknames)
    if number == 0 and not given.json:
        output.out("No messages.")
    return 0


class MessageFilter:
    """A filter for the messages to show. A criterion that is None or ``""`` matches every message."""

    def __init__(self, text: re.Pattern[str] | None, sender: str | None, since: str, thread: str | None) -> None:
        self._text = text
        self._sender = sender
        self._since = since
        self._thread = thread

    def find_thread(self, histories: Sequence[History]) -> None:
        """Correct the filter's thread ID if the user typed it in lower case.

        It is changed to upper case only if ``histories`` has a thread with the upper-case ID, and none with the ID as
        typed.
        """
        if self._thread:
            self._thread = canonical_id(
                self._thread, lambda id_: any(_last(histories, 1, MessageFilter(None, None, "", id_)))
            )

    def __call__(self, value: dict[str, Any]) -> bool:
        more = value.get("sotbus")
        more = more if isinstance(more, dict) else {}
        return (
            (self._text is None or self._text.search(str(message.message_text(value))) is not None)
            and (self._sender is None or _is_from(value, self._sender))
            and str(value.get("ts", "")) >= self._since
            and (self._thread is None or self._thread in (more.get("thread"), more.get("id")))
        )


def _is_from(value: dict[str, Any], sender: str) -> bool:
    from sotbus.label import is_from  # slow to import

    return is_from(value, sender)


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
