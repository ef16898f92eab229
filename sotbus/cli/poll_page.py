"""The page of mail that ``sotbus poll`` prints when a coding agent runs it.

Agent programs cut long output; see :mod:`sotbus.machine.output_limits`. Messages that do not fit therefore stay unread,
and a single message that is too long is printed in parts.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from sotbus.cli import messages
from sotbus.client.nicknames import Nicknames
from sotbus.client.session.mail import merged
from sotbus.machine.text import counted
from sotbus.plugin.defaults import harnesses
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Iterator, Sequence

    from sotbus.bus.long_texts import TextPart
    from sotbus.bus.values import Message
    from sotbus.client.session.client import Client
    from sotbus.folder.mailbox.reader import Snapshot
    from sotbus.machine.output_limits import PageSize

Render = Callable[[StoredMessage], str]

NOTE_BYTES = 900
"""Maximum size of a page's first and last line, and of the notes that say how to read on."""

COUNTED_BYTES = 1 << 19
"""Size of each mailbox's remaining mail after which a poll stops counting it, so that its cost does not grow."""

NOT_VERBATIM = (
    "note: carriage returns and byte order marks are left out; 'sotbus message ID --body' and 'sotbus log --raw' "
    "print the exact text"
)


def find_page_size(client: Client, *, is_for_programs: bool) -> PageSize | None:
    """Return the room for a command's output, or None if no model will read it.

    :param is_for_programs: whether the output has a format such as ``--json``. It is then limited only if no program or
        file takes it. Ordinary text may be meant for the model even then, as in ``sotbus poll | grep -v DEBUG``.
    """
    if not client.session.harness:
        return None
    if is_for_programs:
        from sotbus.machine.standard_output import is_output_of

        if not is_output_of(client.session.shell_pid):
            return None
    return harnesses.output_limits(client.session.harness).shell_page


@dataclass
class Page:
    """The mail that one poll prints.

    :param snapshots: the lines of each mailbox.
    :param count: the number of messages among them, or 0 if the poll has no limit.
    :param part: if the only message is too long, the part of it to print.
    """

    snapshots: Sequence[Snapshot]
    count: int = 0
    part: TextPart | None = None

    @property
    def is_cut(self) -> bool:
        """Whether more of its message follows, which therefore stays unread."""
        return self.part is not None and self.part.left > 0


class Pager:
    """The selection and formatting of the mail that fits into one poll.

    :param size: the limit, or None to select all mail.
    :param warnings: the other lines that the poll prints. They take at most half of the page.
    """

    def __init__(self, client: Client, given: Namespace, size: PageSize | None, warnings: Sequence[str] = ()) -> None:
        self.ages = messages.Ages(client.clock())
        self.render = _as_json if given.json else make_renderer(client, given.raw, self.ages)
        self.is_limited = size is not None
        self._client = client
        self._is_json: bool = given.json
        self._size = size
        self._room = 0
        if size is not None:
            left = size.room - NOTE_BYTES - sum(map(self._measure, warnings))
            self._room = max(left, size.room // 2)

    def select(self, snapshots: Sequence[Snapshot]) -> Page:
        """Select the oldest new messages that fit, or else the next part of the oldest."""
        if self._size is None:
            return Page(snapshots)
        taken: list[list[bytes]] = [[] for _ in snapshots]
        page = Page(snapshots)
        used = 0
        for index, line, stored in _in_order(snapshots):
            if stored is not None:
                used += self._measure(self.format(line, stored))
                if used > self._room and page.count:
                    page.snapshots = [seen.head(lines) for seen, lines in zip(snapshots, taken, strict=True)]
                    break
                if used > self._room:
                    page.part = self._next_part(line)
                page.count += 1
            taken[index].append(line)
        return page

    def format(self, line: bytes, stored: StoredMessage) -> str:
        """Format a whole message, given as its stored line and parsed."""
        return messages.as_json(line) if self._is_json else self.render(stored)

    def _measure(self, text: str) -> int:
        return 0 if self._size is None else self._size.measure(f"{text}\n")

    def _next_part(self, line: bytes) -> TextPart:
        from sotbus.bus.long_texts import find_start
        from sotbus.bus.values import parse_message

        whole = parse_message(line, "")
        assert whole is not None
        return self.cut(whole, find_start(self._client, whole))

    def cut(self, whole: Message, start: int) -> TextPart:
        """Return as much of a message's text as fits, beginning at character ``start``."""
        from sotbus.bus.long_texts import TextPart, cut_part

        if self._size is None:
            return TextPart(whole, start, len(whole.text))
        head = self._head(whole)
        return cut_part(whole, start, self._room, lambda part: self._measure(self.render(head.with_text(part.text))))

    def _head(self, whole: Message) -> StoredMessage:
        """Return the fields that each part of a message repeats. Long ones would leave no room for the text."""
        from sotbus.bus.long_texts import MAX_FIELD

        head = whole.stored.with_short_heading(MAX_FIELD, keeps_rest=True).with_text("")
        if self._measure(self.render(head)) <= self._room // 2:
            return head
        return whole.stored.with_short_heading(MAX_FIELD, keeps_rest=False)

    def format_part(self, part: TextPart) -> str:
        """Format a part of a long message. If more follows, it ends with the reference to the next part."""
        stored = self._head(part.message).with_text(part.text)
        if self._is_json:
            marks: dict[str, object] = {"continued": True} if part.start else {}
            marks |= {"rest": part.rest} if part.left else {}
            return self.render(StoredMessage({**stored.raw, **marks}))
        lines = [self.render(stored)]
        if part.start:
            lines.insert(0, "note: the message continues here")
        if part.left:
            left = counted(part.left, "more character")
            lines.append(f"note: this message has {left}; run {format_rest_command(part)} to read them")
        return "\n".join(lines)


def format_rest_command(part: TextPart) -> str:
    """Return the command that prints the next part of a long message, in quotes."""
    return f"'sotbus poll --rest {part.rest}'"


def _as_json(stored: StoredMessage) -> str:
    return messages.as_json(json.dumps(stored.raw, ensure_ascii=False).encode("utf-8", "backslashreplace"))


def _in_order(snapshots: Sequence[Snapshot]) -> Iterator[tuple[int, bytes, StoredMessage | None]]:
    """Yield ``(snapshot index, line, parsed message)`` for the new lines of several mailboxes, oldest first.

    The parsed message is None if the line is invalid or has already been shown.
    """
    new = [_parsed(index, seen) for index, seen in enumerate(snapshots) if seen.has_lines]
    if len(new) > 1:
        yield from merged(new, lambda item: item[2] or StoredMessage({}))
    elif new:  # the usual case, which need not import heapq
        yield from new[0]


def _parsed(index: int, seen: Snapshot) -> Iterator[tuple[int, bytes, StoredMessage | None]]:
    return ((index, line, None if was_shown else StoredMessage.parse(line)) for line, was_shown in seen.flagged_lines())


def describe_rest(snapshots: Sequence[Snapshot], page: Sequence[Snapshot]) -> str:
    """Return the words for the lines that a page leaves out, such as ``3 more messages are``; ``""`` for none."""
    count, bound = 0, ""
    for seen, shown in zip(snapshots, page, strict=True):
        counted_bytes = 0
        for block in seen.new_blocks(shown.end):
            if counted_bytes >= COUNTED_BYTES and count:
                bound = "at least "
                break
            count += sum(map(bool, block.split(b"\n")))  # a pruned line is blank
            counted_bytes += len(block)
    if not count:
        return ""
    return f"{bound}{count} more {'messages are' if count > 1 else 'message is'}"


def make_renderer(client: Client, raw: bool, ages: messages.Ages) -> Render:
    """Return the formatter of new mail. The person gets names, and any other caller addresses."""
    if client.as_person:
        from sotbus.cli.reading import MailView  # slow to import

        view = MailView(client)
        return lambda stored: view.format(stored, raw=raw, ages=ages)
    nickname = Nicknames(client).of
    return lambda stored: messages.as_text(stored, raw, ages, nickname)
