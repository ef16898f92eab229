"""The old mail that the message index has put off, because indexing it would keep a request waiting."""

from __future__ import annotations

import os
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from sotbus.bus.feed.mailbox_files import OTHER_CLOCK_S
from sotbus.plugin.defaults import shared_files
from sotbus.state.messages.lines import find_birth
from sotbus.wire.kinds import RecipientKind

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

SCANNED_BYTES = 120 << 10
"""Size of each read of :meth:`Postponed.may_mention`. The heap serves it, and the processor's cache holds it."""

PAUSE_S = 1.0
"""Longest time for which searches hold up the indexing of the next block."""


class IndexProgress(NamedTuple):
    """The indexing progress in a mailbox file: ``lines`` lines have been read, up to byte offset ``end``.

    ``checksum`` is that of the bytes before ``end``, and ``written_ns`` the file's modification time.
    """

    inode: int = 0
    end: int = 0
    lines: int = 0
    checksum: int = 0
    written_ns: int = 0


@dataclass
class Postponed:
    """A mailbox file whose lines between the bytes ``start`` and ``size`` are not all indexed.

    ``written_s`` is its modification time at that size, and ``tail`` the progress beyond those lines.
    """

    kind: RecipientKind
    stem: str
    path: str
    inode: int
    start: int
    size: int
    written_s: float
    tail: IndexProgress | None = None

    def may_mention(self, word: bytes) -> bool:
        """Check whether the postponed lines may have a word. This needs no lock, and so is quick."""
        try:
            with open(shared_files.open(self.path), "rb", buffering=0) as file:
                fd = file.fileno()
                if os.fstat(fd).st_ino != self.inode:
                    return True
                for at in range(self.start, self.size, SCANNED_BYTES):
                    block = os.pread(fd, SCANNED_BYTES + len(word), at)
                    if block.rfind(word) >= 0:
                        return True
        except OSError:
            return True
        return False


class IndexBacklog:
    """The postponed mailboxes, and the IDs for which they have been searched. It is kept in memory. Thread-safe.

    ``on_added`` is called, in any thread, after a mailbox was added.

    :param node: the name of this node.
    """

    def __init__(self, node: str) -> None:
        self.on_added: Callable[[], object] = lambda: None
        self._node = node
        self._mutex = threading.Condition()
        self._searches = 0
        self._mailboxes: dict[str, Postponed] = {}
        self._searched: set[tuple[str, str]] = set()
        self._added_s = 0.0

    def __bool__(self) -> bool:
        return bool(self._mailboxes)

    def get(self, path: str) -> Postponed | None:
        return self._mailboxes.get(path)

    def add(self, *mailboxes: Postponed) -> None:
        with self._mutex:
            self._mailboxes |= {mailbox.path: mailbox for mailbox in mailboxes}
            self._searched = set()
            self._added_s = time.time()
        self.on_added()

    def remove(self, mailbox: Postponed) -> None:
        """Remove a mailbox, unless it has been added again."""
        with self._mutex:
            if self._mailboxes.get(mailbox.path) is mailbox:
                del self._mailboxes[mailbox.path]
            if not self._mailboxes:
                self._searched = set()

    def clear(self) -> None:
        with self._mutex:
            self._mailboxes = {}

    def list_kind(self, kind: RecipientKind) -> list[Postponed]:
        with self._mutex:
            return [mailbox for mailbox in self._mailboxes.values() if mailbox.kind == kind]

    def wait_for_searches(self) -> None:
        """Let the running searches go first. Beside the indexing, they would wait for the GIL after each read."""
        with self._mutex:
            self._mutex.wait_for(lambda: not self._searches, PAUSE_S)

    @contextmanager
    def _searching(self) -> Iterator[None]:
        with self._mutex:
            self._searches += 1
        try:
            yield
        finally:
            with self._mutex:
                self._searches -= 1
                self._mutex.notify_all()

    def search_once(self, ending: str, kinds: Collection[RecipientKind], search: Callable[[Postponed], bool]) -> None:
        """Call ``search`` for each mailbox of these kinds that may mention an ID or its ending, unless that was done.

        :param search: returns False if the mailbox cannot be read.
        """
        born_s = find_birth(ending, self._node)  # another node's clock proves nothing
        if born_s > self._added_s:
            return
        for kind in kinds:
            searched = self._searched  # an addition meanwhile replaces the set, and so undoes this search
            if (kind, ending) not in searched:
                later = [mailbox for mailbox in self.list_kind(kind) if mailbox.written_s + OTHER_CLOCK_S >= born_s]
                with self._searching():
                    results = [search(mailbox) for mailbox in later]
                if all(results):
                    searched.add((kind, ending))
