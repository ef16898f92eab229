"""The parts of a session's record, one for each subject. This module does no I/O.

Each part knows which of its fields to reset when a turn, a conversation or a process ends. Times are in seconds since
the epoch.

Every command imports this module. So the classes have no generated ``__eq__`` or ``__repr__``, which would double the
time that it takes to create them. Compare records by :meth:`~sotbus.client.session.record.Record.flatten`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from sotbus.client.session.states import FailureKind, OwnRetry, PauseReason

if TYPE_CHECKING:
    pass

MAX_NAME = 256
"""Maximum number of a name's characters that a record stores. A label is shorter."""

MAX_PREDECESSORS = 16
"""Maximum number of earlier conversations that a record names, for a node that was down while they were cleared."""

MAX_REMEMBERED = 64
"""Maximum number of finished subagents that a record lists. The same limit applies to tool uses."""

LATEST_QUESTIONS = 64
"""Number of latest questions that a record always lists. It keeps an older one for as long as its wait may yet end."""

REFILL_S = 180.0
"""Seconds after which one spent unit of a wake budget comes back."""


@dataclass(eq=False, repr=False)
class Naming:
    """A session's label and its two sources. Hooks and the node both store names."""

    label: str = ""
    registered_label: str = ""
    """The last label from ``sotbus register --label``, which other users may see."""
    given_name: str = ""
    """The last name that the user gave the conversation through the agent, as with ``/rename``."""

    @property
    def has_private_label(self) -> bool:
        """Whether the label is the conversation's name, which a model may have made up from a prompt."""
        return self.label not in ("", self.registered_label) and self.label == _make_label(self.given_name)

    def register(self, label: str) -> None:
        """Take the label that ``sotbus register --label`` gives."""
        self.label = label
        self.registered_label = label

    def is_new(self, name: str) -> bool:
        """Check whether the agent reports another name than before. ``""`` means that it has reported none."""
        return name[:MAX_NAME] not in ("", self.given_name)

    def rename(self, name: str) -> None:
        """Make a new name the session's label. A repeated one does not undo ``sotbus register --label``.

        A name that cannot be a label only removes the label that came from the previous name.
        """
        if not self.is_new(name):
            return
        name = name[:MAX_NAME]
        label = _make_label(name)
        if label or self.label == _make_label(self.given_name):
            self.label = label
        self.given_name = name


def _make_label(name: str) -> str:
    """Return a name as a label, or ``""`` if no letter or digit of it would remain."""
    from sotbus.wire.label import clean

    label = clean(name) or ""
    return label if any(map(str.isalnum, label)) else ""


@dataclass(eq=False, repr=False)
class WakeBudget:
    """A session's wake budget and pause, which stop agents from waking each other for ever.

    Each wake, extended turn, and text shown during a turn costs one unit. Hooks extend turns even while no node runs,
    so both the hooks and the node change the budget. The parameter ``size`` is the config's ``wake.budget``.
    """

    sees_person: bool = False
    """True if the session's hooks can tell the person's prompts from wakes. Only then is anything spent."""
    scheduled: list[str] = field(default_factory=list)
    """The checksums of the agent's scheduled prompts; see :mod:`sotbus.agents.hook.scheduled`."""
    spent: float = 0.0
    """The units that were used up at the time ``spent_at``."""
    spent_at: float = 0.0
    paused: PauseReason = PauseReason.NONE
    """The reason for the last pause. :meth:`pause_reason` tells whether it still holds."""
    paused_at: float = 0.0

    def pause_reason(self, size: int) -> PauseReason:
        """Return why the session is paused. Turning the budget off ends the pauses that it caused."""
        return PauseReason.NONE if self.paused == PauseReason.SPENT and not size else self.paused

    def spend(self, size: int, now: float) -> None:
        """Spend one unit, and pause the session if no whole unit is left.

        Nothing is spent if ``size`` is 0, if the session is paused already, or if its hooks cannot tell when the person
        types, since the pause could then never end by itself.
        """
        if not size or self.paused or not self.sees_person:
            return
        refilled = max(0.0, now - self.spent_at) / REFILL_S
        self.spent = max(0.0, self.spent - refilled) + 1
        self.spent_at = now
        if self.spent > size - 1:
            self._set_pause(PauseReason.SPENT, now)

    def refund(self, woken_at: float) -> None:
        """Give back the unit of the wake at this time, which the model never answered. End a pause that it caused."""
        if self.spent_at < woken_at:  # that wake was not charged
            return
        self.spent = max(0.0, self.spent - 1)
        if self.paused == PauseReason.SPENT:
            self._set_pause(PauseReason.NONE, 0.0)

    def pause(self, now: float) -> None:
        """Pause the session at the person's request."""
        if self.paused != PauseReason.MANUAL:
            self._set_pause(PauseReason.MANUAL, now)

    def resume(self) -> None:
        """End the pause and restore the whole budget, because the person typed into the session or resumed it."""
        self._set_pause(PauseReason.NONE, 0.0)
        self.spent = 0.0
        self.spent_at = 0.0

    def _set_pause(self, reason: PauseReason, at: float) -> None:
        self.paused = reason
        self.paused_at = at


@dataclass(eq=False, repr=False)
class FailureRun:
    """The stored run of failed turns, if there is one. Read it with :mod:`.failure`, which checks its values."""

    kind: FailureKind = FailureKind.NONE
    """The kind of the last error."""
    since: float = 0.0
    """The time at which the first turn failed, and ``at`` that at which the last one did."""
    at: float = 0.0
    resets_at: float = 0.0
    own_retry: OwnRetry = OwnRetry.NONE
    has_work: bool = False
    """True if the person began the current turn or the model has answered in it; in a run, its first turn."""
    turns_at: float = 0.0
    """The time up to which these fields include the events in the transcript."""

    def add_error(self, kind: FailureKind, at: float, resets_at: float) -> None:
        """Begin or continue the run with a failed turn."""
        if self.kind:
            # If the clock was set back, the run must keep its beginning, and each failure still needs its own time.
            self.at = max(at, self.at + 0.001)
            self.since = min(self.since, self.at)
        else:
            self.at = at
            self.since = at
        self.kind = kind
        self.resets_at = resets_at if kind == FailureKind.LIMIT else 0.0
        if self.own_retry == OwnRetry.WAITING and not self.resets_at:  # at another limit it goes on waiting, silently
            self.own_retry = OwnRetry.NONE
        self.turns_at = at

    def note_own_retry(self, state: OwnRetry, at: float) -> None:
        """Note a change in the agent program's own wait to continue. A wait that the person has cancelled stays so."""
        stays_cancelled = state == OwnRetry.STOPPED and self.own_retry == OwnRetry.CANCELLED
        if self.kind and not stays_cancelled:
            self.own_retry = state
        self.turns_at = at

    def end(self, at: float, *, has_work: bool) -> None:
        """End the run, if there is one, and ignore the transcript up to this time."""
        self.kind = FailureKind.NONE
        self.since = 0.0
        self.at = 0.0
        self.resets_at = 0.0
        self.own_retry = OwnRetry.NONE
        self.has_work = has_work
        self.turns_at = at

    def forget_conversation(self) -> None:
        """Forget the turns of a conversation that the process has left. All of the next transcript is new."""
        self.end(0.0, has_work=False)
