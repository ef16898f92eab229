"""The parts of a session's record, one for each subject. This module does no I/O.

Each part knows which of its fields to reset when a turn, a conversation or a process ends. Times are in seconds since
the epoch.

Every command imports this module. So the classes have no generated ``__eq__`` or ``__repr__``, which would double the
time that it takes to create them. Compare records by :meth:`~sotbus.client.session.record.Record.flatten`.
"""

from collections.abc import Collection, Container, Iterable
from dataclasses import dataclass, field
from typing import Self

from sotbus.client.session.states import FailureKind, OwnRetry, PauseReason
from sotbus.wire.activity import Activity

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
class Lineage:
    """The conversations that came before this one. Each list has their IDs, oldest first."""

    follows: list[str] = field(default_factory=list)
    """The conversations that this one has replaced by ``/clear`` or ``/new``. Their notices go to this one."""
    copy_of: str = ""
    """The last ID in ``follows``, if this conversation is a copy of it; see :mod:`sotbus.agents.hook.copies`."""
    moved_from: list[str] = field(default_factory=list)
    """The originals that it is a copy of. Unlike ``follows``, this outlasts a resume."""

    def begin_conversation(self, replaced: str) -> None:
        """Go on to another conversation, which replaces the one with this ID, or none if that is ``""``.

        A process keeps ``moved_from`` through ``/clear``.
        """
        self.copy_of = ""
        if replaced:
            self.follow(replaced, self)
        else:
            self.follows = []

    def follow(self, instance: str, earlier: Self) -> None:
        """Note that this conversation replaces the one with this ID and lineage."""
        self.follows = [*earlier.follows, instance][-MAX_PREDECESSORS:]

    def follow_as_copy(self, instance: str, earlier: Self) -> None:
        """Note that this conversation replaces the one with this ID and lineage, and is a copy of it."""
        self.follow(instance, earlier)
        self.copy_of = instance
        self.moved_from = [*earlier.moved_from, instance][-MAX_PREDECESSORS:]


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
class HookState:
    """The notes that a session's hooks keep for each other, and by which the node reaches them."""

    tick: int = 0
    """The start time, in clock ticks, of the newest hook process that has reported the session's activity.

    It is needed because background hooks can finish out of order.
    """
    watcher: int = 0
    """The PID of the session's current ``sotbus hook wait`` process."""
    gate: str = ""
    """The path of a timer file that lets the agent's hook for tool calls skip most of its runs.

    The file's modification time is when the hook must next run. New mail resets that time.
    """
    began_at: float = 0.0
    """The time at which the hooks first saw this conversation in this process."""
    needs_greeting: bool = False
    """True until a hook has shown the greeting to this conversation. Its ``start`` hook may have failed."""
    greeted: str = ""
    """The hooks' key for the conversation that was greeted last. A greeting can precede a failed registration."""

    def begin_conversation(self, key: str, now: float) -> None:
        """Note that the hooks see a conversation for the first time in this process."""
        self.began_at = now
        if self.greeted != key:
            self.needs_greeting = True

    def note_greeting(self, key: str) -> None:
        """Note that the conversation with this key has been greeted."""
        self.needs_greeting = False
        self.greeted = key

    def forget_process(self) -> None:
        """Forget the order of the hooks of a process that the agent has left."""
        self.tick = 0


@dataclass(eq=False, repr=False)
class TurnState:
    """The agent's current or latest turn, as its hooks have reported it."""

    activity: Activity = Activity.NONE
    """``IDLE``, ``WORKING`` or ``BLOCKED``; ``NONE`` for a session without hooks."""
    active_at: float = 0.0
    activity_since: float = 0.0
    woken: bool = False
    """True if the turn began without the person, as by mail."""
    dialog_at: float = 0.0
    """The time of the last dialog's request, or 0 once it is over. Read the request with :mod:`.agent_text`."""
    dialog_by: str = ""
    """The ID of the subagent that opened that dialog, or ``""`` for the main agent."""
    words_at: float = 0.0
    """The time of the turn's last words, or 0 if it has none yet. Read them with :mod:`.agent_text`."""
    open_work: list[str] = field(default_factory=list)
    """The kinds of work that will continue the agent after the turn, such as ``task``."""

    @property
    def is_running(self) -> bool:
        """Whether a hook has reported the turn's beginning, and none its end."""
        return self.activity in (Activity.WORKING, Activity.BLOCKED)

    def set_activity(self, activity: Activity, at: float) -> None:
        """Note that a hook has reported this activity."""
        if activity != self.activity:
            self.activity_since = at
        self.activity = activity
        self.active_at = at

    def open_dialog(self, agent_id: str, at: float) -> None:
        """Note that a subagent has opened a dialog, or the main agent if the ID is ``""``."""
        self.dialog_at = at
        self.dialog_by = agent_id

    def close_dialog(self) -> None:
        self.dialog_at = 0.0

    def forget_words(self) -> None:
        self.words_at = 0.0

    def forget_conversation(self, now: float) -> None:
        """Forget the last turn of a conversation that the process has left."""
        self.activity_since = now
        self.open_work = []
        self.close_dialog()
        self.forget_words()

    def forget_process(self) -> None:
        """Forget what the hooks of a process reported, because the agent now runs in another one."""
        self.activity = Activity.NONE
        self.woken = False
        self.open_work = []


@dataclass(eq=False, repr=False)
class SubagentRoster:
    """The subagents of a conversation, as its hooks have reported them."""

    running: dict[str, str] = field(default_factory=dict)
    """The names of the subagents that are currently working, by agent ID."""
    finished: dict[str, str] = field(default_factory=dict)
    """The names of the subagents that finished most recently, by agent ID."""
    tools: dict[str, str] = field(default_factory=dict)
    """The ID of the agent that made each recent tool call, by tool-use ID."""

    def note_running(self, agent_id: str, name: str, tool_use_id: str) -> None:
        """Note that a subagent is working. Its name and the ID of its tool call are ``""`` if they are unknown."""
        self.running[agent_id] = name or self.running.get(agent_id, "")
        self.finished.pop(agent_id, None)
        if tool_use_id:
            self.tools[tool_use_id] = agent_id
            self.tools = _keep_latest(self.tools)

    def finish(self, agent_id: str, name: str = "") -> None:
        """Note that a subagent has finished. ``name`` is used only if it was not known to be running."""
        self.finished[agent_id] = self.running.pop(agent_id, name)
        self.finished = _keep_latest(self.finished)

    def finish_others(self, still_running: Container[object]) -> None:
        """Note that all subagents have finished, except those with these IDs."""
        for agent_id in list(self.running):
            if agent_id not in still_running:
                self.finish(agent_id)

    def forget_process(self) -> None:
        """Forget the subagents that ran in a process that the agent has left."""
        self.running = {}

    def clear(self) -> None:
        """Forget all subagents, because the session has another ID."""
        self.running = {}
        self.finished = {}
        self.tools = {}

    def snapshot(self) -> tuple[dict[str, str], ...]:
        """Return a value that equals a later one unless something has changed in between."""
        return dict(self.running), dict(self.finished), dict(self.tools)


def _keep_latest(items: dict[str, str]) -> dict[str, str]:
    return dict(list(items.items())[-MAX_REMEMBERED:])


@dataclass(eq=False, repr=False)
class MailProgress:
    """The unread mail that the agent has been told of, or has been shown in part."""

    told: dict[str, int] = field(default_factory=dict)
    """The line count of each mailbox when the agent was last notified of mail."""
    earlier: dict[str, int] = field(default_factory=dict)
    """The line count of the handle's inbox, if mail for another conversation waited there when the run began."""
    offer: str = ""
    """The token of the mail that a hook has given to the agent, until there is proof that the model got it."""
    offered: dict[str, str] = field(default_factory=dict)
    """The number and checksum of each mailbox's last line in that mail; see :mod:`sotbus.agents.hook.offer`."""
    begun: dict[str, int] = field(default_factory=dict)
    """The number of characters shown of each unread long message; see :mod:`sotbus.bus.long_texts`."""
    scripts: dict[str, int] = field(default_factory=dict)
    """The size of the mail that each of the model's latest scripts has got; see :mod:`sotbus.agents.mcp.mail`."""
    unfinished_reads: int = 0
    """The number of size-limited reads that left mail unread.

    After each such read, the remaining mail counts as new, so that the agent is notified again.
    """

    def open_offer(self, token: str, *, offered: dict[str, str], told: dict[str, int]) -> None:
        """Note that a hook gives mail to the agent, in place of any earlier offer."""
        self.offer = token
        self.offered = offered
        self.told = told

    def close_offer(self, token: str) -> None:
        """Forget the offer with this token, unless a newer one has replaced it."""
        if self.offer == token:
            self.offer = ""
            self.offered = {}


@dataclass(eq=False, repr=False)
class ShownQuestions:
    """The questions that the agent has been shown. Only the node knows which are open; see :mod:`.questions`."""

    shown: dict[str, str] = field(default_factory=dict)
    """The time stamp at which the agent was shown each of its latest questions, by ID."""
    reminded: list[str] = field(default_factory=list)
    """The IDs of those that get no further reminder."""
    is_reminding: bool = False
    """True while the turn continues only because of a reminder. Its last words are then the earlier ones."""

    def add(self, question_ids: Collection[str], stamp: str) -> None:
        """Note that the agent is shown these unread questions."""
        if not question_ids:
            return
        for question_id in question_ids:
            self.shown.setdefault(question_id, stamp)
        # They were unread, so no reminder has named them, even if a hook has offered them before.
        self.reminded = [other for other in self.reminded if other not in question_ids]
        self.is_reminding = False  # the turn's last words may now be an answer

    def forget(self, settled: Iterable[str]) -> None:
        """Remove these questions, except the latest ones."""
        older = list(self.shown)[:-LATEST_QUESTIONS]
        for question_id in set(settled).intersection(older):
            del self.shown[question_id]

    def list_unreminded(self) -> list[str]:
        """Return the IDs of the questions that the end of a turn has yet to check. They may have been answered."""
        return [question_id for question_id in self.shown if question_id not in self.reminded]

    def mark_checked(self, *, is_reminding: bool) -> None:
        """Note that no question needs a further reminder, and whether one is continuing the turn now."""
        self.reminded = list(self.shown)
        self.is_reminding = is_reminding

    def end_reminder(self) -> bool:
        """Note that no reminder continues the turn any longer. Return whether one did."""
        was_reminding = self.is_reminding
        self.is_reminding = False
        return was_reminding

    def forget_conversation(self) -> None:
        """Remind of none of them, since a new conversation does not know them. They stay, so that their waits end."""
        self.mark_checked(is_reminding=False)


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
class FailedTurnRun:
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
