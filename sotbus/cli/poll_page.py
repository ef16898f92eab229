"""The size limit on the output of ``sotbus poll`` when a coding agent runs it.

Agent programs truncate long output: above 30,000 characters, Claude Code shows the model only the first 2 KB. Messages
that exceed the limit therefore stay unread, and a single message that is too long is printed in parts.

A command cannot tell whether its output is redirected, because some agent programs capture all output in a file. So
the limit depends only on the options, and output that it shortens is also reported on standard error.
"""

from __future__ import annotations

from sotbus.cli import messages
from sotbus.client.nicknames import Nicknames
from sotbus.client.session.mail import merged
from sotbus.wire import message

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from typing import Any

    from sotbus.bus.values import Message
    from sotbus.client.session.client import Client
    from sotbus.folder.mailbox.reader import Snapshot

    Render = Callable[[dict[str, Any]], str]

MAX_BYTES = 16_000
"""Maximum size of one poll's output."""

MESSAGE_BYTES = MAX_BYTES - 600
"""Maximum size of the messages in one poll. The rest of ``MAX_BYTES`` is reserved for notes."""

PAGE_NOTE_BYTES = 350
"""Maximum size of the notes that say how to read on: after a cut message, after a full page, and ``INCOMPLETE``."""

COUNTED_BYTES = 1 << 19
"""Size of each mailbox's remaining mail after which a poll stops counting it, so that its cost does not grow."""

INCOMPLETE = (
    "note: the output is incomplete; run the command that its last note names. "
    f"An agent's poll prints at most {MAX_BYTES:,} bytes, unless you add --raw"
)
"""The note for standard error, which the caller still sees if it has redirected the output."""


def room_beside(warnings: Sequence[str]) -> int:
    """Return the bytes left for messages in a poll that prints these warnings, but at least half of ``MAX_BYTES``."""
    left = MAX_BYTES - PAGE_NOTE_BYTES - sum(map(_size, warnings))
    return max(min(left, MESSAGE_BYTES), MAX_BYTES // 2)


def first_page(snapshots: Sequence[Snapshot], render: Render, room: int) -> list[Snapshot]:
    """Select the oldest new messages that fit into ``room`` bytes. At least one is always selected.

    Return the mailbox snapshots shortened to those messages.
    """
    taken: list[list[bytes]] = [[] for _ in snapshots]
    used = 0
    for index, line, value in _in_order(snapshots):
        size = 0 if value is None else _size(render(value))
        if size and used and used + size > room:
            return [seen.head(lines) for seen, lines in zip(snapshots, taken, strict=True)]
        used += size
        taken[index].append(line)
    return list(snapshots)


def _in_order(snapshots: Sequence[Snapshot]) -> Iterator[tuple[int, bytes, dict[str, Any] | None]]:
    """Yield ``(snapshot index, line, parsed message)`` for the new lines of several mailboxes, oldest first.

    The parsed message is None if the line is invalid or has already been shown.
    """
    new = [_parsed(index, seen) for index, seen in enumerate(snapshots) if seen.has_lines]
    if len(new) > 1:
        yield from merged(new, lambda item: item[2] or {})
    elif new:  # the usual case, which need not import heapq
        yield from new[0]


def _parsed(index: int, seen: Snapshot) -> Iterator[tuple[int, bytes, dict[str, Any] | None]]:
    return ((index, line, None if was_shown else message.parse(line)) for line, was_shown in seen.flagged_lines())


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


def _size(text: str) -> int:
    """Return an upper bound for the bytes that printing a line takes."""
    return len(text.encode("utf-8", "backslashreplace")) + 1


def fits(text: str) -> bool:
    """Check whether a formatted message is within the size limit of a poll."""
    return _size(text) <= MESSAGE_BYTES


def fit(line: bytes, value: dict[str, Any], render: Render, room: int) -> tuple[str, bool]:
    """Format a stored message, or its first part if it exceeds ``room`` bytes. Also return whether text remains."""
    text = render(value)
    if _size(text) <= room:
        return text, False
    from sotbus.bus.values import parse_message

    whole = parse_message(line, "")
    assert whole is not None
    return render_part(whole, 0, render, room)


def render_part(whole: Message, start: int, render: Render, room: int | None) -> tuple[str, bool]:
    """Format one part of a long message: as much of its text as fits into a poll, beginning at character ``start``.

    Also return whether text remains. If so, the part ends with a note that gives the command for the next one.

    :param room: the bytes that the part may take, or None to format all the remaining text.
    """
    from bisect import bisect_right

    from sotbus.bus.long_texts import MAX_FIELD, fingerprint
    from sotbus.bus.values import stored_sender

    text = whole.text[start:]
    head = {"ts": whole.ts[:MAX_FIELD], "from": stored_sender(whole.raw)[:MAX_FIELD], "repo": whole.repo[:MAX_FIELD]}
    # Longer metadata would leave no room for the text.
    if _size(render({**whole.raw, **head, "msg": ""})) < (room or MESSAGE_BYTES) // 2:
        head = {**whole.raw, **head}

    def part(length: int) -> str:
        return ("note: the message continues here\n" if start else "") + render({**head, "msg": text[:length]})

    lengths = range(1, min(len(text), MESSAGE_BYTES) + 1)
    length = len(text) if room is None else bisect_right(lengths, room, key=lambda length: _size(part(length)))
    if length == len(text):
        return part(length), False
    # Break at the end of a line, since the reader could take half a line for a whole one.
    if (line_end := text.rfind("\n", length // 2, length + 1)) > 0:
        length = line_end
    return (
        f"{part(length)}\nnote: this message has {len(text) - length} more characters; run "
        f"'sotbus poll --rest {fingerprint(whole)}.{start + length}' to read them"
    ), True


def make_renderer(client: Client, raw: bool, ages: messages.Ages) -> Render:
    """Return the formatter of new mail. The person gets names, and any other caller addresses."""
    if client.as_person:
        from sotbus.cli.reading import MailView  # slow to import

        view = MailView(client)
        return lambda value: view.format(value, raw=raw, ages=ages)
    nickname = Nicknames(client).of
    return lambda value: messages.as_text(value, raw, ages, nickname)
