"""Which unread mail may hold a turn or wake a session: all but what its sender calls quiet, and what has expired."""

from __future__ import annotations

from sotbus.wire import message, plain_lines

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from sotbus.comm.own_mail import Mailbox
    from sotbus.comm.snapshot import Snapshot

FOREVER = "~"
"""Sorts after every time stamp."""

READS = "/reads"
"""The key under which a batch's line counts keep the session's ``unfinished_reads``."""


def has_news(boxes: Sequence[Mailbox], several: Sequence[Snapshot], before: Mapping[str, int]) -> bool:
    """Whether these snapshots hold a new batch of such mail. *Errors*: SotbusError.

    :param before: the :func:`line_counts` at the previous batch.
    """
    for box, seen in zip(boxes, several, strict=True):
        known = before.get(box.name, 0)
        if asks(seen, box.key, box.client.clock(), known if known <= seen.total else 0):
            return True
    return False


def line_counts(boxes: Sequence[Mailbox], several: Sequence[Snapshot]) -> dict[str, int]:
    return {box.name: seen.total for box, seen in zip(boxes, several, strict=True)}


def asks(seen: Snapshot, handle: str, now_s: float, after: int = 0) -> bool:
    """Whether a snapshot has an unread line that asks for attention. It reads on only until it finds one.

    :param after: how many lines of the mailbox, from its first, are passed over.

    *Errors*: SotbusError.
    """
    if after >= seen.total:
        return False  # the usual case: without this, a long mailbox would be read twice
    skipped = after - seen.offset
    for block in seen.new_blocks():
        if skipped > 0:
            lines = block.count(b"\n")
            block, skipped = b"" if lines <= skipped else block.split(b"\n", skipped)[-1], skipped - lines
            if not block:
                continue
        first, _, rest = block.partition(b"\n")
        if _asks(first, handle, now_s):
            return True
        if plain_lines.count_unread(rest, handle) and any(_asks(line, handle, now_s) for line in rest.split(b"\n")):
            return True
    return False


def _asks(line: bytes, handle: str, now_s: float) -> bool:
    return asks_until(line, handle) > message.stamp(now_s)


def asks_until(line: bytes, handle: str) -> str:
    """The time stamp until which a line asks for attention: its expiry, ``FOREVER``, or ``""`` if it never does."""
    if not message.counts(line, handle):
        return ""
    more = (message.parse(line) or {}).get("sotbus")
    if not isinstance(more, dict):
        return FOREVER
    expires = more.get("exp")
    return "" if more.get("quiet") else expires if isinstance(expires, str) and message.is_stamp(expires) else FOREVER
