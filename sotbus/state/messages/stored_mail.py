"""The mail in the store, in pages for the feed: copies of mail sent away, and replies that have no mailbox."""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING

from sotbus.errors import BadRequest
from sotbus.state.messages.messages import PAGE_BYTES, decode_line, find_state
from sotbus.wire import message
from sotbus.wire.history import AWAY, KEPT, UNCONFIRMED, StoredLine, StoredPage

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.state.messages.receipts import Receipts
    from sotbus.wire.history import StoredMailRequest

PAGE = 100
"""Maximum number of messages in a page."""

SENDING_S = 30.0
"""Seconds after which a send to another node has certainly ended."""

Positioned = tuple[float, StoredLine | None]
"""A position in the store, and its message. That is None while it is being sent, since it may yet fail."""


def read_page(receipts: Receipts, request: StoredMailRequest) -> StoredPage:
    """Read one page. This blocks. *Errors*: BadRequest, StoreError."""
    if request.kind not in (AWAY, KEPT):
        raise BadRequest(f"{request.op}: 'kind' must be {AWAY} or {KEPT}")
    read = _read_away if request.kind == AWAY else _read_kept
    page = StoredPage(lines=[], next=request.position, more=False)
    if request.kind == AWAY and not request.backwards:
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


def _read_away(receipts: Receipts, request: StoredMailRequest) -> Iterator[Positioned]:
    crossings = receipts.crossings
    for number, crossing in crossings.numbered_from(request.position, PAGE + 1, backwards=request.backwards):
        state = find_state(receipts, crossing)
        if state == UNCONFIRMED and abs(time.time() - crossing.at) < SENDING_S:
            yield number, None
            continue
        line = decode_line(crossings.line_of(crossing))
        yield (
            number,
            StoredLine(line=line, to=crossing.address, name=crossing.name, link_id=crossing.link_id, state=state),
        )


def _read_kept(receipts: Receipts, request: StoredMailRequest) -> Iterator[Positioned]:
    for at, message_id in receipts.kept_from(request.position, PAGE + 1, backwards=request.backwards):
        _, line = receipts.kept_reply(message_id) or ("", b"")
        to = (message.parse(line) or {}).get("to", "")
        yield at, StoredLine(line=decode_line(line), to=f"{to}@{receipts.node}")
