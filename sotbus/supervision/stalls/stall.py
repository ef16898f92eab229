"""A stall, and the protocol of the objects that find stalls."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Protocol

from sotbus.client.session.status import NEVER
from sotbus.machine.times import DAY_S

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

DOWN_S = 3600.0
"""Seconds after which the person is told that a link or a scheduler is down. Most outages end sooner."""

LOGIN_S = 60.0
"""Seconds after which the person is told of a link or a cluster that stays out of reach until they act."""

LISTED_S = 7 * DAY_S
"""Seconds for which an ended session or a failed job needs the person."""


class StallFamily(StrEnum):
    """A group of obstacles. One that turns into another of its family is not reported again."""

    MAIL = "mail"
    GONE = "gone"
    RETRIED = "retried"
    FINAL = "final"
    REPLY = "awaited reply"


@dataclass(frozen=True)
class Stall:
    """An obstacle that the person is told of, once it has lasted for ``patience_s``.

    A stall that has only a ``subject`` is never reported. It says that the subject's trouble may not be over, so that
    the person is not told again if the same stall returns.

    :param subject: what is stuck: a session's ID, or a kind and a name, such as ``link ann.gpu``.
    :param cause: the obstacle, for programs.
    :param why: the words that follow ``name``. They go into notifications, so they must be sotbus's own.
    :param detail: the words of a plugin, a peer or a sender. They go only into the inbox.
    :param waits: the work that is held up, or ``""``.
    :param since: when the obstacle began, in seconds since the epoch; 0 stands for when it was first seen.
    :param counts_from: the same for ``patience_s``, which may begin later, as when work began to wait.
    :param family: a name for the causes that count as one obstacle; by default, ``cause``.
    :param mark: a value that tells one episode of that obstacle from the next, if nobody saw the time between.
    :param is_marked_by_mail: whether ``mark`` is the date of the oldest mail that waits.
    :param group: a name for a cause that many subjects meet at different times, such as one account's usage limit.
    :param notice: the text and fields of a notice of its own. It is then never merged with another stall.
    :param is_filed: false if the report is only a notification.
    :param target: the name that a command takes for the session or cluster; ``""`` if no command can act on it.
    :param work: a token without spaces for each thing that waits. Only a stall that has some can be dismissed, and
        a new token then begins a new episode.
    :param work_at: when the newest of those began to wait. If this is set, the stall is dismissed after ``LISTED_S``.
    """

    subject: str
    cause: str = ""
    name: str = ""
    why: str = ""
    remedy: str = ""
    patience_s: float = NEVER
    detail: str = ""
    waits: str = ""
    since: float = 0.0
    counts_from: float = 0.0
    family: str = ""
    mark: float = 0.0
    group: str = ""
    notice: tuple[str, Mapping[str, object]] | None = None
    is_filed: bool = True
    is_marked_by_mail: bool = False
    target: str = ""
    work: frozenset[str] = frozenset()
    work_at: float = 0.0

    @property
    def key(self) -> tuple[str, str]:
        return self.subject, self.family or self.cause

    def continues(self, mark: float) -> bool:
        """Check whether this is still the episode that had ``mark``.

        Reading makes the oldest mail newer. If it becomes older, more has come, dated by a clock that is behind.
        """
        if self.is_marked_by_mail:
            return self.mark <= mark
        return self.mark == mark


class StallSource(Protocol):
    """A finder of the stalls of one kind of subject."""

    async def find(self, urgent: Collection[str]) -> Sequence[Stall]:
        """Return all current stalls. This is called every few seconds, so it must cost little while there are none.

        :param urgent: the subjects that are about to be reported. For the others, an earlier finding will do.

        *Errors*: SotbusError, OSError; the last result then stands, and nothing of it is reported.
        """
