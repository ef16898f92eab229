"""The first and the last line of an agent's poll, and ``sotbus poll --again``, which they name.

A model may cut the output itself, as with ``| head`` or ``| tail``. Either line then tells it what it has missed.

A page's name has ``CHECKSUM+COUNT`` for each mailbox: the checksum of its last line there, and its number of lines.
Nothing is stored, so the name stays valid after later polls, and until its mail is pruned.
"""

from __future__ import annotations

import zlib
from typing import TYPE_CHECKING

from sotbus.client.session.mail import merged_lines
from sotbus.errors import UsageError
from sotbus.machine.text import quoted

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.cli.poll_page import Page
    from sotbus.client.session.client import Client
    from sotbus.folder.mailbox.reader import History

LINES = r"([0-9a-f]{8})\+([1-9][0-9]{0,8})"
"""The pattern of one mailbox's share of a page's name."""


def describe_page(page: Page) -> tuple[str, str]:
    """Return the first and the last line of a page that has messages."""
    if page.part is not None:
        what = "1 part of a long message"
        name = page.part.name
    else:
        what = f"{page.count} new message{'s' if page.count > 1 else ''}"
        shown = (seen for seen in page.snapshots if seen.has_lines)
        name = ",".join(f"{zlib.crc32(seen.last):08x}+{seen.total - seen.offset}" for seen in shown)
    again = f"If this output is cut, 'sotbus poll --again {name}' repeats it."
    return f"{what}. {again}", f"End of {what}. {again}"


def find_page(client: Client, name: str) -> list[bytes]:
    """Return the stored lines of an earlier page, oldest first. *Errors*: UsageError, NotFound, SotbusError."""
    import re
    from contextlib import ExitStack

    from sotbus.bus.long_texts import readable_mailboxes

    found = []
    with ExitStack() as opened:
        histories = readable_mailboxes(client).histories(opened, client.notify)
        for share in name.split(","):
            named = re.fullmatch(LINES, share)
            if named is None:
                raise UsageError(f"sotbus poll: invalid page {quoted(name)}", hint="copy it from a poll's first line")
            found.append(_find_lines(histories, int(named[1], 16), int(named[2])))
    return list(merged_lines(found, few=True))


def _find_lines(histories: Sequence[History], checksum: int, count: int) -> list[bytes]:
    """Return the ``count`` lines that end with the one that has this checksum. *Errors*: NotFound."""
    from itertools import islice, zip_longest

    from sotbus.wire.resolve.errors import NotFound

    for history in histories:  # a poll whose reader has closed the pipe has marked nothing as read
        unread = list(islice(history.unread_lines(), count))
        if unread and zlib.crc32(unread[-1]) == checksum:
            return unread
    each = [history.backwards_by_part()[1] for history in histories]
    for step in zip_longest(*each, fillvalue=(0, None)):  # all at once, since the page is near the cursor of one
        for earlier, (_, line) in zip(each, step, strict=True):
            if line is not None and zlib.crc32(line) == checksum:
                before = [other for _, other in islice(earlier, count - 1)]
                return [*reversed(before), line]
    raise NotFound("that page is not in any of your mailboxes; it may have been pruned", hint="run 'sotbus log'")
