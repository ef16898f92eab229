"""What a prune removes from an inbox: each old line that was shown, but the last."""

from __future__ import annotations

import json
import os
from functools import lru_cache

from sotbus.comm.blocks import line_before, newlines_between, whole_lines_between
from sotbus.comm.session.liveness import is_time
from sotbus.errors import FolderError
from sotbus.files import reason_of
from sotbus.wire import message, plain_lines

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from sotbus.comm.client import Client
    from sotbus.comm.history import History

    Progress = Callable[[str, int, int], object]
    """Called with a handle, and how many of how many bytes of its inbox are done."""

KEPT_S = 86_400
"""Lines filed in the last 24 h stay: a node settles its open filings by them."""

LAST_READ = "it is the last message that was read, which stays until another one is"


class Plan:
    """What a prune of one inbox does. Sizes are in bytes.

    Of ``lines`` a poll has ``shown`` some. ``pruned`` of those go; ``recent`` and ``undated`` ones stay. ``size``
    becomes smaller by ``freed``. ``skipped`` is why this inbox is not pruned, or ``""``; ``done``: it was replaced.
    ``found`` has the requested message IDs that the inbox holds; ``blanks_last``: the last shown line goes too.
    """

    def __init__(self, handle: str) -> None:
        self.handle = handle
        self.lines = self.shown = self.pruned = self.recent = self.undated = 0
        self.size = self.freed = 0
        self.skipped = ""
        self.done = self.blanks_last = False
        self.found: set[str] = set()
        self.last_start = 0
        self.pieces: list[tuple[int, int, int]] = []
        """The new inbox: for each piece so many newlines, then the old inbox's bytes between two offsets."""
        self._blanks = self._position = 0

    def blank(self, size: int, lines: int = 1) -> None:
        """Make the next shown lines bare newlines. :param size: theirs in bytes, with the newlines."""
        self.shown += lines
        self._blanks += lines
        self._position += size
        self.freed += size - lines

    def keep(self, size: int, lines: int = 1) -> None:
        """Keep the next bytes. :param lines: how many shown lines they are."""
        self.shown += lines
        end = self._position + size
        if self.pieces and not self._blanks:
            self.pieces[-1] = (*self.pieces[-1][:2], end)
        else:
            self.pieces.append((self._blanks, self._position, end))
        self._blanks, self._position = 0, end


def plan_of(client: Client, history: History, progress: Progress | None, ids: Collection[str] = ()) -> Plan:
    """Decide about each shown line of an open inbox.

    :param ids: of the messages that go, however new they are; by default all go that are old enough.

    *Errors*: FolderError.
    """
    plan = Plan(history.handle)
    oldest = message.stamp(client.clock() - KEPT_S)
    try:
        plan.size = os.fstat(history.fd).st_size
        if history.cursor.stamp:
            plan.lines = newlines_between(history.fd, 0, history.end)
            plan.skipped = (
                "its cursor is a time, by which other readers count no blank lines; one poll makes it a count"
            )
            plan.found = _ids_from(history, 0, ids)
            return plan
        done = 0
        plan.last_start, last = line_before(history.fd, history.new_from)
        if client.folder.own_manager is not None and _id_of(last) in ids:
            # Only sotbus reads the state folder's cursors, and a finished subagent never reads another message.
            plan.last_start, plan.blanks_last = history.new_from, True
        for block in whole_lines_between(history.fd, 0, plan.last_start):
            if ids:
                _plan_ids(plan, block, ids)
            else:
                _plan_block(plan, block, oldest)
            done += len(block)
            if progress is not None:
                progress(history.handle, done, history.end)
        if staying := _ids_from(history, plan.last_start, ids):
            plan.found |= staying
            is_last = _id_of(last) in staying
            plan.skipped = LAST_READ if is_last else "it is unread"
        if history.new_from and not plan.blanks_last:
            plan.keep(len(last) + 1)
        plan.keep(history.end - history.new_from, 0)
        plan.lines = plan.shown + newlines_between(history.fd, history.new_from, history.end)
    except OSError as error:
        raise FolderError(
            f"FAILED: the inbox of @{history.handle} cannot be read ({reason_of(error)}); nothing was pruned"
        ) from error
    return plan


_is_time = lru_cache(maxsize=8)(is_time)
"""Neighbouring lines often have the same time."""


def _plan_block(plan: Plan, block: bytes, oldest: str) -> None:
    """Decide about a block of whole lines that were shown."""
    for run, is_old in plain_lines.by_age(block, oldest):
        if is_old:
            lines = run.count(b"\n")
            plan.pruned += lines
            plan.blank(len(run), lines)
            continue
        for line in run[:-1].split(b"\n"):
            if not line or _goes(plan, line, oldest):
                plan.blank(len(line) + 1)
            else:
                plan.keep(len(line) + 1)


def _plan_ids(plan: Plan, block: bytes, ids: Collection[str]) -> None:
    """Remove the messages with these IDs from a block of whole lines that were shown."""
    if not _mentions(block, ids):
        plan.keep(len(block), block.count(b"\n"))
        return
    for line in block[:-1].split(b"\n"):
        if (found := _id_of(line)) is not None and found in ids:
            plan.found.add(found)
            plan.pruned += 1
            plan.blank(len(line) + 1)
        else:
            plan.keep(len(line) + 1)


def _ids_from(history: History, start: int, ids: Collection[str]) -> set[str]:
    """Which of these messages the inbox holds from a byte offset on."""
    blocks = whole_lines_between(history.fd, start, history.end) if ids else ()
    return set(ids) & {_id_of(line) for block in blocks if _mentions(block, ids) for line in block.split(b"\n")}


def _mentions(block: bytes, ids: Collection[str]) -> bool:
    return any(json.dumps(one, ensure_ascii=False).encode(errors="replace") in block for one in ids)


def _id_of(line: bytes) -> str | None:
    more = (message.parse(line) or {}).get("sotbus")
    found = more.get("id") if isinstance(more, dict) else None
    return found if isinstance(found, str) else None


def _goes(plan: Plan, line: bytes, oldest: str) -> bool:
    """Whether a shown line is old enough; one without a valid time stays."""
    ts: object = plain_lines.stamp_of(line)
    if ts is None and (value := message.parse(line)) is not None:
        ts = value.get("ts")
    if not isinstance(ts, str) or not _is_time(ts):
        plan.undated += 1
    elif ts >= oldest:
        plan.recent += 1
    else:
        plan.pruned += 1
        return True
    return False
