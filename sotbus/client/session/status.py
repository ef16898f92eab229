"""The answer to "will this session read its mail, and if not, why?" (docs/adr/0024-one-status.md).

A caller gathers :class:`Facts`, and :func:`judge` turns them into a :class:`Status`. Everything else only formats that.
A caller with fewer facts gets a status that says less, but never something else. This module does no I/O.
"""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from sotbus.client.session.budget import PAUSE_REASONS, how_to_resume
from sotbus.client.session.states import FailureKind, PauseReason
from sotbus.machine.times import local_minute
from sotbus.wire.activity import Activity
from sotbus.wire.message import stamp

if TYPE_CHECKING:
    from sotbus.client.session.record import Record
    from sotbus.folder.registry.entry import Entry

NEVER = float("inf")


class ObstacleKind(StrEnum):
    """The obstacles of a running session or of a service, apart from a failed turn, which has a ``FailureKind``."""

    NONE = ""
    BLOCKED = "blocked"
    UNJOINED = "unjoined"  # a spawned agent is overdue to join
    BUDGET = "budget"  # paused, because its wake budget ran out
    PAUSED = "paused"  # by the person
    SUSPENDED = "suspended"
    UNWAKEABLE = "unwakeable"
    UNREAD = "unread"
    SILENT = "silent"
    ASLEEP = "asleep"  # it sleeps in its turn, and no wake can end that
    DOWN = "down"
    DYING = "dying"
    STUCK = "stuck"
    UNSENT = "unsent"


class EndingKind(StrEnum):
    """The obstacles of a session that is not running."""

    NONE = ""
    DIED = "died"
    ENDED = "ended"  # a signal may have ended it, or nothing shows how
    CLOSED = "closed"


AnyObstacle = ObstacleKind | FailureKind | EndingKind

FAILURES = (FailureKind.LIMIT, FailureKind.OUTAGE, FailureKind.LOGIN, FailureKind.FAILED)
ENDINGS = (EndingKind.DIED, EndingKind.ENDED, EndingKind.CLOSED)

SERVICE_OBSTACLES = (ObstacleKind.DOWN, ObstacleKind.DYING, ObstacleKind.STUCK, ObstacleKind.UNSENT)
"""The obstacles of a service. Its state is ``UP`` or ``DOWN``."""

STATES: dict[str, str] = {
    Activity.IDLE: "idle",
    Activity.WORKING: "working",
    Activity.DONE: "done",
    Activity.STARTING: "starting, and has not joined yet",
    Activity.RUNNING: "running, but does not report what it is doing",
    Activity.BLOCKED: "blocked, waiting for its user",
    Activity.SUSPENDED: "suspended, and reads no mail until its user continues it",
    Activity.PAUSED: "paused, and only its user can resume it",
    Activity.PARKED: "closed, and reads no mail until it is resumed",
    Activity.ENDED: "no longer running",
    Activity.CLEARED: "in a new conversation, which does not know your message",
    **dict.fromkeys((Activity.INBOX, Activity.PERSON), "a person's inbox; an answer may take hours"),
}
"""The words that tell a sender each state of its recipient. They follow "is"."""

STOP_S = 60.0
"""Seconds for which a session is not woken after its end-of-turn hook has set ``stop_at`` in its registry entry."""

TURN_S = 180.0
"""Seconds for which a report that a session is busy holds back wakes, if the agent program cannot confirm it.

The end of a turn can go unreported.
"""

READ_S = 60.0
"""Seconds in which an idle agent is normally woken and reads its mail."""

JOIN_S = 60.0
"""Seconds in which a spawned agent normally joins, even on a busy box."""

SILENT_S = 3600.0
"""Seconds without a hook event after which a turn counts as stuck. A long tool call looks the same."""

DOWN_S = 600.0
"""Seconds for which requests may wait for a service that is down or keeps dying, before the person is told."""

STUCK_S = 3600.0
"""Seconds for which requests may wait for a running service that finishes none."""

UNSENT_S = 60.0
"""Seconds for which a running service may fail to send any of its waiting replies. A node restarts sooner."""

DYING_RUNS = 3
"""Number of restarts without a finished request, over nearly ``DOWN_S``, from which a service keeps dying."""

CONTINUE_S = 120.0
"""Seconds after the reset of a limit in which an agent program continues by itself. Claude Code takes up to 104."""

IN_TURN: dict[str, str] = {Activity.WORKING: "working", Activity.BLOCKED: "waiting for user input"}
BUSY = "agent reports busy"

NO_WATCHER = "no hook of it waits for mail"


class Obstacle(NamedTuple):
    """One reason why a session does not read its mail.

    :param sentence: the text that follows the session's name.
    :param remedy: what the person can do, with ``{name}`` for that name.
    :param patience_s: after how long the person is told.
    :param condition: what else must be true for that, for the manual.
    :param early_s: after how long the sender of a message that expects an answer is told.
    """

    sentence: str
    remedy: str
    patience_s: float
    condition: str
    early_s: float


SETTLE_S = 2.0
"""Seconds that a recipient must stay ended or paused. ``/clear`` ends one conversation before it starts the next."""

PRESENT_S = 60.0
"""Seconds in which a person who is present has acted."""

_MAIL = "mail that would wake it is unread"
_REQUEST = "a request waits"
_WORK = "a request or a reply waits"
_NO_SUCCESS = "no turn has succeeded since; after 5 minutes if it will not be tried again"
_NOT_TYPED = "you have not typed there since"
_RESUME = "run 'sotbus spawn --resume {name}'"
_DESPAWN = "run 'sotbus despawn {name}'"
RESUME_BY_HAND = "start it again where it ran, and resume its conversation there"
_RESUME_PAUSED = how_to_resume("{name}")

OBSTACLES: dict[str, Obstacle] = {
    ObstacleKind.BLOCKED: Obstacle(
        f"is {STATES[Activity.BLOCKED]}", "answer it in its own terminal", 300, "", PRESENT_S
    ),
    ObstacleKind.UNJOINED: Obstacle(
        "has not joined since it was spawned, and probably waits at a dialog",
        f"answer it in its own terminal, or {_DESPAWN}",
        300,
        "",
        300,
    ),
    ObstacleKind.BUDGET: Obstacle(f"is {PAUSE_REASONS[PauseReason.SPENT]}", _RESUME_PAUSED, 0, "", SETTLE_S),
    ObstacleKind.PAUSED: Obstacle(f"is {PAUSE_REASONS[PauseReason.MANUAL]}", _RESUME_PAUSED, NEVER, "", SETTLE_S),
    FailureKind.LIMIT: Obstacle(
        "has hit a usage limit", "type a prompt into it once the limit has reset", 600, _NO_SUCCESS, 600
    ),
    FailureKind.OUTAGE: Obstacle(
        "cannot reach its model", "type a prompt into it once the model is back", 600, _NO_SUCCESS, 600
    ),
    FailureKind.LOGIN: Obstacle(
        "was refused by its model's service",
        "check its login and billing, then type a prompt into it",
        300,
        _NOT_TYPED,
        PRESENT_S,
    ),
    FailureKind.FAILED: Obstacle(
        "has stopped at an error", "read the error in its terminal, then type a prompt", 300, _NOT_TYPED, PRESENT_S
    ),
    EndingKind.DIED: Obstacle(
        "has died",
        _RESUME,
        60,
        f"it was in a turn, or had jobs or expectations open; after 10 minutes if {_MAIL}",
        SETTLE_S,
    ),
    EndingKind.ENDED: Obstacle(
        f"is {STATES[Activity.ENDED]}",
        _RESUME,
        60,
        f"it was in a turn that mail began, or had jobs or expectations open; after 10 minutes if {_MAIL}",
        SETTLE_S,
    ),
    EndingKind.CLOSED: Obstacle(
        "was closed", _RESUME, 600, "a job's result, an awaited reply or your mail waits", SETTLE_S
    ),
    ObstacleKind.SUSPENDED: Obstacle("is suspended", "run 'fg' in its terminal", 600, _MAIL, PRESENT_S),
    ObstacleKind.UNWAKEABLE: Obstacle(
        "cannot be woken", "type a prompt into it, or run 'sotbus doctor'", 600, _MAIL, PRESENT_S
    ),
    ObstacleKind.UNREAD: Obstacle(
        "has not read its mail", "look at its terminal, and type a prompt into it", 600, _MAIL, 600
    ),
    ObstacleKind.SILENT: Obstacle(
        "is working, but has shown no sign of progress for an hour",
        "look at its terminal; a command may hang",
        SILENT_S,
        _MAIL,
        SILENT_S,
    ),
    ObstacleKind.ASLEEP: Obstacle(
        "is asleep", "type a prompt into it, since mail cannot end its sleep", 600, _MAIL, 600
    ),
    ObstacleKind.DOWN: Obstacle(
        "is down", "start the service again; it then handles what waits", DOWN_S, _WORK, SETTLE_S
    ),
    ObstacleKind.DYING: Obstacle("keeps dying", "read its log", DOWN_S, _REQUEST, NEVER),
    ObstacleKind.STUCK: Obstacle(
        "is up, but has finished no request for an hour",
        "read its log; a handler may hang",
        STUCK_S,
        _REQUEST,
        NEVER,
    ),
    ObstacleKind.UNSENT: Obstacle(
        "is up, but cannot send its replies", "read its log, which says why", UNSENT_S, "", NEVER
    ),
}
"""Every obstacle. docs/why-no-answer.md is generated from this table."""


@dataclass(eq=False)
class TurnFailure:
    """A run of failed turns. It ends when the model answers again, or the person takes over.

    It never holds the error's text, which is untrusted and may contain a key.

    :param kind: the last error's kind.
    :param since: when the first turn failed, and ``at`` when the last one did, in seconds since the epoch.
    :param resets_at: when the limit resets, or 0 if that is unknown.
    """

    kind: FailureKind
    since: float
    at: float
    resets_at: float = 0.0
    had_output: bool = False
    """True if the model had answered in the turn that failed first, so that its work was cut short."""
    continues: bool = False
    """True while the agent program itself waits to continue."""
    is_cancelled: bool = False
    """True if the person has cancelled that wait."""


@dataclass(eq=False)
class SessionEnding:
    """The way in which a session stopped running.

    :param at: when it ended, or when that was found out, in seconds since the epoch.
    :param was_in_turn: whether a turn was running, and ``was_woken`` whether mail had begun that turn.
    :param survivor: the name of the session that still runs its conversation in another process, or ``""``.
    """

    how: EndingKind
    at: float
    _: KW_ONLY
    was_in_turn: bool = False
    was_woken: bool = False
    survivor: str = ""


@dataclass(eq=False)
class Start:
    """The start of a spawned agent that has not joined.

    :param at: when it was spawned, in seconds since the epoch.
    """

    at: float
    is_awaited: bool = False
    """True if it should join by itself, or mail waits for it. Otherwise it may just lack its first prompt."""
    attach: str = ""
    """The shell command that shows its terminal."""


@dataclass(eq=False, kw_only=True)
class ServiceRun:
    """The facts about a service. Times are in seconds since the epoch, and 0 means unknown.

    :param changed_at: when it started if it is up, or else when it ended.
    """

    is_up: bool
    changed_at: float = 0.0
    is_paused: bool = False
    waiting_since: float = 0.0
    """Since when a request has waited. One that is running does not wait."""
    unsent_since: float = 0.0
    """Since when it has sent none of the replies that wait."""
    active_at: float = 0.0
    """When it last began or finished a request."""
    restarts: list[float] = field(default_factory=list)
    """When it was seen to have restarted, since it last finished a request or ran for ``DOWN_S``."""


@dataclass(eq=False)
class Facts:
    """A caller's knowledge of a session. Each default means unknown. Times are in seconds since the epoch.

    :param record: the session's record, unless that now describes another conversation.
    :param entry: the registry entry of the handle that it holds.
    :param budget: the config's ``wake.budget`` on its box.
    """

    record: Record | None
    entry: Entry | None
    budget: int
    _: KW_ONLY
    is_agent: bool
    is_shared: bool = False
    """Whether its process runs other conversations too."""
    is_alive: bool | None = None
    is_stopped: bool = False
    start: Start | None = None
    service: ServiceRun | None = None
    ending: SessionEnding | None = None
    can_resume: bool | None = None
    """Whether ``sotbus spawn --resume`` can bring it back."""
    resume_by: str = ""
    """The name to give that command, if the session's usual name now means another one."""
    is_busy: bool | None = None
    """Whether the agent program's own files show a turn, and ``has_dialog`` whether they show a dialog."""
    has_dialog: bool | None = None
    own_file: str = ""
    """The agent program's file that changes when ``is_busy`` does."""
    sleeps_until: float = 0.0
    """The end of a sleep that its model has begun in the running turn."""
    can_end_sleep: bool = False
    """Whether a wake ends that sleep."""
    failure: TurnFailure | None = None
    retries: bool = False
    """The config's ``wake.retry``."""
    retry_at: float = 0.0
    """When the node tries the failed turn again. It is in the past while that attempt runs."""
    waker: str = ""
    """The name of a waker that reaches it now."""
    is_waker_untested: bool = False
    """True if only an attempt can show whether that waker reaches it, as with ``wake.command``."""
    unwakeable: str = ""
    """The reason why none does, with its remedy in ``wake_hint``."""
    wake_hint: str = ""
    wake_error: bool = False
    """True if that reason is an error of a waker or a mailbox, and not the lack of a waker."""
    starts_watcher: bool = False
    """Whether its hooks start a watcher when a turn ends. Between turns, that may take until ``watcher_by``."""
    watcher_by: float = 0.0
    mail_since: float = 0.0
    """When the oldest unread message that would wake it was filed."""
    skipped_s: float = 0.0
    """Seconds for which the box has slept, or its clock was set forward, since that and its last activity."""
    woken_at: float = 0.0
    """When it was last woken for that mail."""
    refusal: str = ""
    """The reason why the last attempt to wake it failed."""
    was_refused_in_turn: bool = False
    """Whether that reason is its running turn."""
    is_asking: bool = False
    """Whether it waits in ``ask``, and so reads the reply without a wake."""


@dataclass(eq=False)
class Status:
    """A session's activity, and the obstacle that keeps it from reading its mail.

    The kinds in the status of another node's session are plain strings.

    :param obstacle: a key of ``OBSTACLES``, or ``NONE``.
    :param since: when the obstacle began, in seconds since the epoch; 0 if that is unknown.
    """

    doing: Activity | str
    obstacle: AnyObstacle | str = ObstacleKind.NONE
    since: float = 0.0
    _: KW_ONLY
    detail: str = ""
    """The obstacle's cause, in sotbus's or a waker's words."""
    hint: str = ""
    """A remedy that replaces the table's."""
    resume_by: str | None = ""
    """See :attr:`Facts.resume_by`; None if ``sotbus spawn --resume`` cannot bring it back."""
    mail_wakes: bool | None = None
    """Whether ordinary mail wakes it, now or when its present turn ends; None if that is unknown."""
    person_wakes: bool | None = None
    """The same for the person's mail."""
    has_menu: bool = False
    """Whether the agent program shows a menu about its failed turn, which no wake passes."""
    is_in_turn: bool = False
    """Whether its hooks or the agent program show a turn. ``doing`` may also be what the session has declared."""
    sleeps_until: float = 0.0
    """The end of the sleep that it is in, or 0."""
    shows_turns: bool = False
    """Whether they would show one. Otherwise ``idle`` is only the default."""
    resets_at: float = 0.0
    retry_at: float = 0.0
    """When a failed turn is tried again, by the node or by the agent program; 0 if it is not."""
    defer_until: float = 0.0
    """The time until which only the person's mail wakes it, because a turn would probably fail again."""
    again_at: float = 0.0
    """When the mail for which it was woken wakes it again; 0 if the wake loop's own rule applies."""
    pause: PauseReason | str = PauseReason.NONE
    """The reason for a pause, even if another obstacle outranks it."""
    is_confirmed: bool = True
    """False if only a hook has reported the turn or dialog, whose end can go unreported."""
    unwakeable: str = ""
    """The reason why nothing can wake it. That is an obstacle only between turns."""
    delay: str = ""
    """The reason for not waking it now, apart from a pause; ``""`` if it may be woken."""
    delaying_turn: Activity | str = Activity.NONE
    """``WORKING`` or ``BLOCKED`` if that reason is its running turn."""
    recheck_at: float = NEVER
    """When ``delay`` may end without a change of its record, its entry or the agent program's file; 0: any time."""

    @property
    def state(self) -> str:
        """The ``state`` of listings: ``doing``, or ``paused`` if resuming the session would help.

        A service stays ``up`` or ``down``, by which listings know it. Its pause is an obstacle.
        """
        is_outranked = self.doing in (Activity.BLOCKED, Activity.SUSPENDED, Activity.PARKED, Activity.UP, Activity.DOWN)
        return Activity.PAUSED if self.pause and not is_outranked else self.doing

    @property
    def needs_terminal(self) -> bool:
        """Whether the obstacle is of a kind that a command ends, but here only typing into the session can."""
        return self.obstacle in (ObstacleKind.BUDGET, ObstacleKind.PAUSED, *FAILURES) and self.person_wakes is False

    @property
    def patience_s(self) -> float:
        """The seconds after which the person is told of the obstacle, if its condition holds."""
        return self._limited(OBSTACLES[self.obstacle].patience_s) if self.obstacle else NEVER

    @property
    def early_s(self) -> float:
        """The seconds after which a sender that expects an answer is told of the obstacle."""
        return self._limited(OBSTACLES[self.obstacle].early_s) if self.obstacle else NEVER

    def _limited(self, wait_s: float) -> float:
        is_final = self.obstacle in FAILURES and not self.retry_at
        return min(wait_s, OBSTACLES[FailureKind.FAILED].patience_s) if is_final else wait_s

    def is_woken_by(self, *, is_person: bool, is_quiet: bool = False) -> bool:
        """Check whether a message is known to wake the session."""
        if is_quiet:
            return False
        return bool(self.person_wakes if is_person else self.mail_wakes)

    def sentence(self, *, with_detail: bool = True) -> str:
        """Describe the session, in words that follow its name."""
        if self.doing == Activity.PARKED and not self.obstacle:  # a terminal or program, which nobody resumes
            return "is not running"
        if not self.obstacle:
            return f"is {describe_state(self.doing)}"
        text = OBSTACLES[self.obstacle].sentence
        if self.obstacle == ObstacleKind.ASLEEP and self.sleeps_until:
            text += f" until {local_minute(self.sleeps_until)}"
        if self.resets_at:
            text += f", which resets at {local_minute(self.resets_at)}"
        if self.retry_at:
            text += f", and the next attempt is at {local_minute(self.retry_at)}"
        if self.has_menu:
            text += ", and waits at a menu"
        return f"{text}: {self.detail}" if self.detail and with_detail else text

    def remedy(self, name: str) -> str:
        """Return what the person can do about the obstacle, or ``""`` if there is none."""
        if self.has_menu:
            return "answer the menu in its own terminal"
        if self.obstacle == ObstacleKind.DOWN and self.pause:
            return f"start the service again, and run 'sotbus resume {name}'"
        if self.obstacle == ObstacleKind.PAUSED and self.doing == Activity.UP:
            return f"run 'sotbus resume {name}'"
        if self.needs_terminal and self.obstacle in (ObstacleKind.BUDGET, ObstacleKind.PAUSED):
            return f"run 'sotbus resume {name}', and type a prompt into it, since no mail can wake it"
        if self.retry_at and not self.hint:
            return f"wait, or run 'sotbus pause {name}' to stop the attempts"
        text = self.hint or (OBSTACLES[self.obstacle].remedy if self.obstacle else "")
        return text.replace("{name}", name)


def describe_state(state: str) -> str:
    """Return the words for a state, or its name if the table has none."""
    return STATES.get(state, state)


def declared_state(entry: Entry | None) -> str:
    """Return the work state in a registry entry, or ``idle`` if it has no valid one."""
    return (
        entry.state
        if entry is not None and entry.state in (Activity.WORKING, Activity.BLOCKED, Activity.DONE)
        else Activity.IDLE
    )


def judge(facts: Facts, now: float, *, waits_for_wake: bool = True) -> Status:
    """Decide what a session is doing, what keeps it from its mail, and which mail wakes it.

    :param waits_for_wake: give it ``READ_S`` after each wake before its mail counts as unread. Wakes that follow each
        other then hide mail that stays unread.
    """
    if facts.start is not None:
        return _judge_start(facts, facts.start, now)
    if facts.service is not None and not facts.service.is_up:
        return _judge_down(facts.service, now)
    if facts.is_alive is False or (facts.record is not None and facts.record.ended):
        return _judge_ended(facts)
    status = Status(Activity.SUSPENDED if facts.is_stopped else _doing(facts))
    status.is_in_turn = _is_in_turn(facts)
    status.shows_turns = facts.is_busy is not None or bool(facts.record and facts.record.turn.activity)
    status.is_confirmed = (facts.has_dialog if status.doing == Activity.BLOCKED else facts.is_busy) is not None
    if status.doing == Activity.WORKING and now < facts.sleeps_until:
        status.sleeps_until = facts.sleeps_until
    status.pause = _find_pause(facts)
    gets_watcher = facts.starts_watcher and (status.is_in_turn or now < facts.watcher_by)
    if not gets_watcher:
        status.unwakeable = facts.unwakeable
    _add_delay(status, facts, now)
    status.obstacle, status.since = _obstacle(facts, status, now, waits_for_wake=waits_for_wake)
    _explain_obstacle(status, facts)
    if facts.failure is not None and facts.retries:
        status.defer_until = max(status.retry_at, facts.failure.resets_at)
        status.again_at = facts.retry_at or NEVER
    status.person_wakes = _person_wakes(facts, status)
    holds_back_mail = bool(status.pause) or now < status.defer_until
    status.mail_wakes = False if holds_back_mail else status.person_wakes
    return status


def _find_pause(facts: Facts) -> PauseReason:
    """Return why a running session is paused. A program's pause is in its entry, or belongs to its service."""
    if facts.service is not None:
        return PauseReason.MANUAL if facts.service.is_paused else PauseReason.NONE
    if facts.entry is not None and facts.entry.is_paused:
        return PauseReason.MANUAL
    return facts.record.budget.pause_reason(facts.budget) if facts.record is not None else PauseReason.NONE


def judge_service(service: ServiceRun, now: float) -> Status:
    """Do as :func:`judge` for a service, if nothing is known about its session."""
    facts = Facts(None, None, 0, is_agent=False)
    facts.service = service
    return judge(facts, now)


def _judge_down(service: ServiceRun, now: float) -> Status:
    status = Status(ObstacleKind.DOWN, *_service_obstacle(service, now))
    status.pause = PauseReason.MANUAL if service.is_paused else PauseReason.NONE
    status.delay = "the service is down"
    status.mail_wakes = False
    status.person_wakes = False
    return status


def _service_obstacle(service: ServiceRun, now: float) -> tuple[AnyObstacle, float]:
    """Return the obstacle of a service, and when it began."""
    restarts = service.restarts
    is_restarting = len(restarts) >= DYING_RUNS and now - restarts[-1] < DOWN_S
    # A short burst of restarts may have ended in a run that is busy with a long request.
    if is_restarting and restarts[-1] - restarts[0] >= DOWN_S - PRESENT_S:
        return ObstacleKind.DYING, restarts[0]
    if not service.is_up:
        return ObstacleKind.DOWN, restarts[0] if is_restarting else service.changed_at
    if service.unsent_since:
        return ObstacleKind.UNSENT, service.unsent_since
    if service.is_paused:
        return ObstacleKind.PAUSED, 0.0
    quiet_since = max(service.waiting_since, service.active_at, service.changed_at)
    if service.waiting_since and now - quiet_since >= STUCK_S:
        return ObstacleKind.STUCK, quiet_since
    return ObstacleKind.NONE, 0.0


def _judge_start(facts: Facts, start: Start, now: float) -> Status:
    if facts.is_alive is False:  # it has no conversation to resume
        status = Status(Activity.ENDED)
    elif start.is_awaited and now - start.at >= JOIN_S:
        status = Status(Activity.STARTING, ObstacleKind.UNJOINED, start.at)
        if start.attach:
            status.hint = f"run '{start.attach}' and answer it, or {_DESPAWN}"
    else:
        status = Status(Activity.STARTING)
    status.mail_wakes = False
    status.person_wakes = False
    return status


def _judge_ended(facts: Facts) -> Status:
    ending = facts.ending or SessionEnding(EndingKind.ENDED, 0.0)
    status = Status(Activity.PARKED, ending.how, ending.at)
    status.delay = "conversation ended"
    status.mail_wakes = False
    status.person_wakes = False
    if facts.can_resume is False:
        status.hint = RESUME_BY_HAND
        status.resume_by = None
    elif facts.resume_by:
        status.hint = _RESUME.format(name=facts.resume_by)
        status.resume_by = facts.resume_by
    if ending.survivor:  # a conversation that is running cannot be resumed
        status.detail = f"its conversation continues as {ending.survivor}, which gets its notices and replies"
        status.hint = f"to have its other mail read, close {ending.survivor}, then {status.hint or _RESUME}"
        status.resume_by = None
    return status


def _explain_obstacle(status: Status, facts: Facts) -> None:
    """Add the obstacle's cause, and a remedy if the table's would not help."""
    if status.obstacle == ObstacleKind.UNWAKEABLE:
        status.detail = facts.unwakeable
        status.hint = facts.wake_hint
    elif status.obstacle == ObstacleKind.UNREAD and facts.refusal:
        status.detail = facts.refusal
    elif status.obstacle == ObstacleKind.UNREAD and facts.woken_at:
        status.detail = f"it was woken at {local_minute(facts.woken_at)}"
    elif status.obstacle in FAILURES and facts.failure is not None:
        _add_next_attempt(status, facts.failure, facts)


def _add_next_attempt(status: Status, failure: TurnFailure, facts: Facts) -> None:
    status.resets_at = failure.resets_at
    status.has_menu = _has_dialog(facts, status.doing)
    if failure.continues:
        status.retry_at = max(failure.resets_at, failure.at) + CONTINUE_S
        status.hint = "wait, since it continues by itself; press Esc in its terminal to stop that"
    elif not (status.unwakeable or status.has_menu):
        status.retry_at = facts.retry_at


def _person_wakes(facts: Facts, status: Status) -> bool | None:
    """Decide whether the person's mail, which passes pauses and failed turns, wakes a running session."""
    is_one_shot = facts.record is not None and not facts.record.interactive
    waits_for_user = _has_dialog(facts, status.doing) or status.delaying_turn == Activity.BLOCKED
    if is_one_shot or waits_for_user or facts.is_stopped or status.unwakeable:
        return False
    # Earlier mail has not woken it, for an unknown reason.
    if status.obstacle in (ObstacleKind.UNREAD, ObstacleKind.SILENT):
        return None
    if not facts.waker or facts.is_waker_untested:
        return None
    return True


def _doing(facts: Facts) -> str:
    """Return what a running session is doing. The agent program's files outrank its hooks, and those its entry.

    A ``blocked`` or ``done`` that the agent set with ``sotbus status`` is still shown after its turn has ended.
    """
    if facts.service is not None:
        return Activity.UP
    declared = declared_state(facts.entry)
    reported = (facts.record.turn.activity if facts.record is not None else "") or declared
    if facts.has_dialog:
        return Activity.BLOCKED
    # No hook reports an answered dialog, nor an interrupted turn.
    if facts.is_busy and facts.has_dialog is False and reported == Activity.BLOCKED:
        return Activity.WORKING
    if facts.is_busy is False and reported in IN_TURN:
        return Activity.IDLE
    if facts.is_busy or reported in IN_TURN:
        return Activity.BLOCKED if Activity.BLOCKED in (reported, declared) else Activity.WORKING
    return Activity.IDLE if declared == Activity.WORKING else declared


def _is_in_turn(facts: Facts) -> bool:
    if facts.is_busy is not None:
        return facts.is_busy
    return facts.record is not None and facts.record.turn.is_running


def _add_delay(status: Status, facts: Facts, now: float) -> None:
    """Add the reason for not waking a running session now, if there is one, and when that may end by itself."""

    def delay(why: str, until: float, turn: str = Activity.NONE) -> None:
        status.delay = why
        status.recheck_at = until
        status.delaying_turn = turn

    record, entry = facts.record, facts.entry
    if record is not None and not record.interactive:
        delay("non-interactive run", NEVER)
    elif facts.is_stopped:
        delay(Activity.SUSPENDED.value, 0.0)
    elif status.sleeps_until and facts.can_end_sleep:
        return
    elif facts.is_busy is not None:
        # An agent program counts background subagents as work, even though the main agent is at its prompt.
        only_subagents = record is not None and record.turn.activity == Activity.IDLE and bool(record.subagents.running)
        if facts.is_busy and not only_subagents:
            delay(BUSY, NEVER if facts.own_file else 0.0, Activity.WORKING)
    elif record is not None and record.turn.activity:
        if record.turn.is_running and now < record.turn.active_at + TURN_S:
            delay(IN_TURN[record.turn.activity], record.turn.active_at + TURN_S, record.turn.activity)
    elif entry is not None:
        if entry.state in IN_TURN and not (facts.is_shared and entry.status_at < stamp(now - TURN_S)):
            delay(IN_TURN[entry.state], 0.0 if facts.is_shared else NEVER, entry.state)
        elif stamp(now - STOP_S) <= entry.stop_at <= stamp(now + 1):
            delay("finishing its turn", 0.0)


def _has_dialog(facts: Facts, doing: str) -> bool:
    """Check whether the agent program waits for an answer. A ``blocked`` that the agent has declared is no dialog."""
    if facts.has_dialog:
        return True
    return doing == Activity.BLOCKED and facts.record is not None and facts.record.turn.activity == Activity.BLOCKED


def _obstacle(facts: Facts, status: Status, now: float, *, waits_for_wake: bool) -> tuple[AnyObstacle, float]:
    """Return the obstacle of a running session that the person would have to remove first, and when it began."""
    record = facts.record
    activity, active_at = (record.turn.activity, record.turn.active_at) if record is not None else (Activity.NONE, 0.0)
    if facts.is_stopped:
        return ObstacleKind.SUSPENDED, 0.0
    if facts.service is not None:
        return _service_obstacle(facts.service, now)
    if _has_dialog(facts, status.doing):
        if facts.failure is not None:  # the agent program's menu about the failure
            return facts.failure.kind, facts.failure.since
        return ObstacleKind.BLOCKED, active_at if activity == Activity.BLOCKED else 0.0
    if status.pause and record is not None:
        kind = ObstacleKind.BUDGET if status.pause == PauseReason.SPENT else ObstacleKind.PAUSED
        return kind, record.budget.paused_at
    if facts.failure is not None:
        return facts.failure.kind, facts.failure.since
    if not facts.is_agent or facts.is_asking or (record is not None and not record.interactive):
        return ObstacleKind.NONE, 0.0
    if status.sleeps_until and not facts.can_end_sleep:
        return ObstacleKind.ASLEEP, active_at
    # A time far in the future is from before the clock was set back.
    quiet_since = max(active_at if active_at < now + READ_S else 0.0, facts.mail_since) + facts.skipped_s
    if _is_in_turn(facts) and not status.sleeps_until:
        return (
            (ObstacleKind.SILENT, quiet_since)
            if facts.mail_since and now - quiet_since >= SILENT_S
            else (ObstacleKind.NONE, 0.0)
        )
    if status.unwakeable:
        return ObstacleKind.UNWAKEABLE, 0.0
    if waits_for_wake:
        quiet_since = max(quiet_since, facts.woken_at)
    is_late = facts.mail_since and now - quiet_since >= READ_S
    return (ObstacleKind.UNREAD, facts.mail_since) if is_late else (ObstacleKind.NONE, 0.0)
