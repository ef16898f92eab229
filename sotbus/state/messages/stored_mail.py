"""The mail in the store, in pages for the feed: copies of mail sent away, and replies that have no mailbox."""

from __future__ import annotations

import json
import time
from functools import partial
from itertools import accumulate
from typing import TYPE_CHECKING

from sotbus.bus.feed.sieve import ALL_LINES, ODD_LABEL, ODD_TEXT, Clue, choose_word
from sotbus.errors import BadRequest
from sotbus.state.messages.messages import PAGE_BYTES, decode_line, find_state
from sotbus.wire.history import StoredKind, StoredLine, StoredPage
from sotbus.wire.receipts import ReceiptState
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from sotbus.bus.feed.sieve import Sieve
    from sotbus.state.messages.crossings import Crossing
    from sotbus.state.messages.receipts import Receipts
    from sotbus.wire.history import StoredMailRequest

PAGE = 100
"""Maximum number of messages in a page."""

SENDING_S = 30.0
"""Seconds after which a send to another node has certainly ended."""

Texts = list[tuple[float, bytes]]

Positioned = tuple[float, StoredLine | None]
"""A position in the store, and its message. That is None while it is being sent, since it may yet fail."""


def read_page(receipts: Receipts, request: StoredMailRequest) -> StoredPage:
    """Read one page. This blocks. *Errors*: BadRequest, StoreError."""
    if request.kind not in (StoredKind.AWAY, StoredKind.KEPT):
        raise BadRequest(f"{request.op}: 'kind' must be {StoredKind.AWAY} or {StoredKind.KEPT}")
    read = _read_away if request.kind == StoredKind.AWAY else _read_kept
    page = StoredPage(lines=[], next=request.position, more=False)
    if request.kind == StoredKind.AWAY and not request.backwards:
        page["next"] = min(request.position, receipts.crossings.last_number())
    size = 0
    for count, (position, stored) in enumerate(read(receipts, request)):
        size += len(json.dumps(stored))
        if count == PAGE or (page.lines and size > PAGE_BYTES):
            page["more"] = True
            break
        page.update(next=position, newest=max(page.newest, position))
        if stored is None:
            page["sending"] = min(page.sending or position, position)
        else:
            page.lines.append(stored)
    return page


def _make_sieve(request: StoredMailRequest) -> Sieve | None:
    """Return a sieve that passes at least as much as any clue with the request's words, or None to read all."""
    if not (request.words and request.backwards):
        return None
    sieve = ALL_LINES.adding([Clue(map(choose_word, request.words), [ODD_TEXT, ODD_LABEL], ignores_case=True)])
    return sieve if sieve.clues else None


def _sift(read: Callable[[float, int], Texts], position: float, sieve: Sieve) -> Iterator[tuple[float, bytes]]:
    """Yield the rows that pass, and the last of each batch. That one shows the caller when the mail gets too old."""
    while rows := read(position, PAGE):
        lines = [text.replace(b"\n", b" ") + b"\n" for _, text in rows]
        passed = {offset for offset, _ in sieve.sift(b"".join(lines), 0)}
        offsets = accumulate(map(len, lines), initial=0)
        yield from (row for row, offset in zip(rows[:-1], offsets, strict=False) if offset in passed)
        yield rows[-1]
        position = rows[-1][0]


def _read_away(receipts: Receipts, request: StoredMailRequest) -> Iterator[Positioned]:
    crossings = receipts.crossings
    rows: Iterable[tuple[int, Crossing]]
    if sieve := _make_sieve(request):
        numbers = (number for number, _ in _sift(crossings.texts_before, request.position, sieve))
        rows = (row for number in numbers for row in crossings.numbered_from(number + 1, 1, backwards=True))
    else:
        rows = crossings.numbered_from(request.position, PAGE + 1, backwards=request.backwards)
    for number, crossing in rows:
        state = find_state(receipts, crossing)
        if state == ReceiptState.UNCONFIRMED and abs(time.time() - crossing.at) < SENDING_S:
            yield number, None
            continue
        line = decode_line(crossings.line_of(crossing))
        yield (
            number,
            StoredLine(line=line, to=crossing.address, name=crossing.name, link_id=crossing.link_id, state=state),
        )


def _read_kept(receipts: Receipts, request: StoredMailRequest) -> Iterator[Positioned]:
    read = partial(receipts.kept_from, backwards=request.backwards)
    sieve = _make_sieve(request)
    for at, line in _sift(read, request.position, sieve) if sieve else read(request.position, PAGE + 1):
        to = StoredMessage.parse_or_empty(line).to
        yield at, StoredLine(line=decode_line(line), to=f"{to}@{receipts.node}")
