"""The stored episodes that have been reported. An episode, its notice and its alert are committed together."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Sequence

    from sotbus.state.store.store import Store
    from sotbus.supervision.notices import Notices

Key = tuple[str, str]
"""A stall's subject and family."""

Report = tuple[str, Mapping[str, object]]
"""The text and the fields of a notice that reports stalls."""

FIRST_LOOK: Key = ("", "first look")
"""A row that the schema's upgrade adds. It stays until the stalls from before that have been dealt with."""

TASKS = "tasks"
"""The subject of the node's failing tasks."""


class Reported(NamedTuple):
    """An episode that has been reported. ``at`` is when the person was notified of it, or of its ``group``.

    :param dismissed: the stall's ``work`` when it was dismissed; empty if it was not.
    """

    mark: float
    group: str
    at: float
    dismissed: frozenset[str] = frozenset()


class StallTable:
    """The table of reported episodes. Its methods block on the disk. *Errors*: StoreError; nothing has changed.

    :param inbox: the address of the person's inbox, or ``""``.
    :param for_tasks: hold the episode of ``TASKS``, which has its own watch, instead of all others.
    """

    def __init__(self, store: Store, notices: Notices, inbox: str, *, for_tasks: bool = False) -> None:
        self.inbox = inbox
        self._store = store
        self._notices = notices
        rows = store.read(
            "SELECT subject, family, mark, grouped, at, dismissed FROM stalls WHERE (subject = ?) = ?",
            (TASKS, for_tasks),
        )
        self.saved: Mapping[Key, Reported] = {
            (subject, family): Reported(mark, group, at, frozenset(dismissed.split()))
            for subject, family, mark, group, at, dismissed in rows
        }

    def save(self, reported: Mapping[Key, Reported], reports: Sequence[Report]) -> None:
        """Replace the stored episodes, and store a notice for each text with its fields."""

        def write(database: sqlite3.Connection) -> None:
            ended_keys = self.saved.keys() - reported.keys()
            changed_rows = []
            for key, row in reported.items():
                if self.saved.get(key) != row:
                    changed_rows.append((*key, row.mark, row.group, row.at, " ".join(row.dismissed)))
            database.executemany("DELETE FROM stalls WHERE subject = ? AND family = ?", ended_keys)
            database.executemany("INSERT OR REPLACE INTO stalls VALUES (?, ?, ?, ?, ?, ?)", changed_rows)
            for text, fields in reports:
                number = self._notices.add(database, self.inbox, text, fields)
                # Like a copy, a report is for the person already, and is no work that waits on a link.
                self._notices.mark_copied(database, number)

        self._store.change_with_deferred(write)
        self.saved = reported
