"""The questions whose askers are waiting. The first reply to each is filed even in a full mailbox.

An asker's wait is a series of requests: the send, and then one long poll after another. A reply may arrive between two
of them, so the wait outlasts each by a short time.
"""

from __future__ import annotations

import math
import time
from collections import OrderedDict
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

import trio

from sotbus.wire.address import without_subagent
from sotbus.wire.message import stamp

if TYPE_CHECKING:
    from collections.abc import Iterator

    from sotbus.state.values import Indexed, Sender

Key = tuple[str, str]

GAP_S = 15.0
"""Maximum seconds between two requests of a waiting asker. In between, it may ask another node for the receipt."""

RECONNECT_S = 2.0
"""Seconds for which a refused reply waits for its asker after a restart. An asker tries twice a second."""


@dataclass(slots=True)
class ReplyWait:
    """An asker's wait for the first reply to one question. Times are on trio's clock.

    :param requests: the number of its requests in progress.
    :param lapses_at: when the wait is over if there is none.
    :param ends_at: when the asker has said that it gives up.
    :param is_answered: whether a reply is filed, or being filed.
    """

    requests: int = 0
    lapses_at: float = -math.inf
    ends_at: float = math.inf
    is_answered: bool = False

    @property
    def is_over(self) -> bool:
        return not self.requests and self.lapses_at <= trio.current_time()


class AwaitedReplies:
    """The waits for first replies. Trio thread only."""

    def __init__(self) -> None:
        self._waits: dict[Key, ReplyWait] = {}
        self._paused: OrderedDict[Key, ReplyWait] = OrderedDict()  # those between two requests, oldest first
        self._begun = trio.lowlevel.ParkingLot()
        self._started_s = time.time()

    @contextmanager
    def asking(self, sender: Sender, message_id: str, wait_s: float) -> Iterator[None]:
        """Record that the block sends a question, after which its sender waits for ``wait_s`` seconds."""
        with self._request(sender, message_id) as wait:
            yield
            wait.ends_at = trio.current_time() + wait_s
            wait.lapses_at = trio.current_time() + min(wait_s, GAP_S)

    @contextmanager
    def polling(self, sender: Sender, message_id: str, wait_s: float) -> Iterator[None]:
        """Record that the block is a long poll of ``wait_s`` seconds.

        One that ends early has its reply, or has lost its client, so no other follows it.
        """
        timeout_at = trio.current_time() + wait_s
        with self._request(sender, message_id) as wait:
            wait.lapses_at = -math.inf
            yield
            if trio.current_time() >= timeout_at:
                wait.lapses_at = min(wait.ends_at, trio.current_time() + min(wait_s, GAP_S))

    @contextmanager
    def answering(self, question: Indexed) -> Iterator[bool]:
        """Yield whether the reply that the block files is the first one that an asker waits for."""
        wait = self._find_unanswered(question)
        if wait is None:
            yield False
            return
        wait.is_answered = True
        try:
            yield True
        except BaseException:
            wait.is_answered = False
            raise

    async def wait_for_asker(self, question: Indexed, deadline: float) -> bool:
        """Give the asker of a question from before this node's start time to reconnect. Return whether it waits."""
        has_just_started = time.time() < self._started_s + GAP_S
        was_asked_before_start = question.ts <= stamp(self._started_s)
        if not (has_just_started and was_asked_before_start):
            return False
        with trio.move_on_at(min(deadline, trio.current_time() + RECONNECT_S)):
            while _key(question.sender, question.message_id) not in self._waits:
                await self._begun.park()
        return self._find_unanswered(question) is not None

    def _find_unanswered(self, question: Indexed) -> ReplyWait | None:
        wait = self._waits.get(_key(question.sender, question.message_id))
        if wait is None or wait.is_over or wait.is_answered:
            return None
        return wait

    @contextmanager
    def _request(self, sender: Sender, message_id: str) -> Iterator[ReplyWait]:
        self._forget_lapsed()
        key = _key(str(sender.recipient), message_id)
        wait = self._waits.setdefault(key, ReplyWait())
        wait.requests += 1
        self._paused.pop(key, None)
        self._begun.unpark_all()
        try:
            yield wait
        finally:
            wait.requests -= 1
            if wait.is_over:
                del self._waits[key]
            elif not wait.requests:
                self._paused[key] = wait

    def _forget_lapsed(self) -> None:
        while self._paused:
            key, oldest = next(iter(self._paused.items()))
            if not oldest.is_over:
                return
            del self._paused[key]
            del self._waits[key]


def _key(sender: str, message_id: str) -> Key:
    """Identify a wait. A session may wait for the reply to its subagent, whose ID is ``PARENT/CHILD``."""
    return without_subagent(sender).lower(), message_id
