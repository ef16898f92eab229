"""The parts of listings, receipts and errors that another user's node may see (docs/trust.md, A peer).

A spoke answers its hub in full, so the hub filters what it passes on. Fields are named one by one, which keeps those of
a later release private.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.comm.session.record import BLOCKED
from sotbus.comm.session.status import CLEARED, ENDED, PAUSED, SUSPENDED, Status
from sotbus.errors import Refused
from sotbus.resolve.local import LIST_HINT
from sotbus.wire import subcodes
from sotbus.wire.listing import Filter
from sotbus.wire.results import Listed, RecipientState

if TYPE_CHECKING:
    from sotbus.errors import SotbusError

ROW_FIELDS = (
    *("kind", "address", "live", "to", "label", "parked", "since", "busy", "instance", "harness", "state"),
    *("topics", "host", "handle"),
)

STATE_FIELDS = ("id", "handle", "state", "successor", "offered")

SHARED = (ENDED, CLEARED, BLOCKED, SUSPENDED, PAUSED)
"""The obstacles that are states too, and so are public."""

VERDICTS = frozenset(
    {
        "ambiguous",
        "conflict",
        "gone",
        "mailbox_full",
        "no_live_session",
        "not_found",
        "not_recipient",
        "op_denied",
        "rate_limited",
        "too_large",
        "unavailable",
    }
)
"""The codes of refusals whose text is about the message or its recipient. Others may name files, mounts or logins."""

HINTS_FOR_SENDER = frozenset({"ambiguous", "rate_limited"})
"""The codes of refusals whose hint is for the sender. Other hints are for the box's owner."""

WITHHELD = "its owner can see why"
"""The words that take the place of a private reason."""


def filter_row(row: Listed) -> Listed:
    """Return the public fields of a listed recipient."""
    return Listed(**{name: value for name, value in row.items() if name in ROW_FIELDS})


def widen_filter(wanted: Filter) -> Filter:
    """Return the filter for rows that still have private fields, whose content a search by name would reveal."""
    return Filter(topic=wanted.topic) if wanted.name else wanted


def filter_state(state: RecipientState) -> RecipientState:
    """Return the public fields of the state of a message's recipient."""
    names = list(STATE_FIELDS)
    if state.obstacle in SHARED:
        names += ["obstacle", "obstacle_s"]
    return RecipientState(**{name: value for name, value in state.items() if name in names})


def filter_status(status: Status) -> Status:
    """Return the public part of a recipient's status. A colleague's mail is never the person's."""
    shared = Status(status.doing)
    shared.pause = status.pause
    shared.mail_wakes = status.mail_wakes
    shared.person_wakes = status.mail_wakes
    if status.unwakeable:  # a waker's error may name files
        shared.unwakeable = WITHHELD
    return shared


def redact_error(error: SotbusError, spoke: str) -> None:
    """Remove private words from the error of a request to a spoke. What decides whether mail is held remains."""
    if error.code not in HINTS_FOR_SENDER:
        error.hint = LIST_HINT if error.code == "not_found" else ""
    if isinstance(error, Refused) and error.code in VERDICTS:
        return
    if error.subcode == subcodes.EXPIRED:
        text = f"{spoke}: request expired: the node was suspended or overloaded"
    elif isinstance(error, Refused):
        text = f"{spoke}: the request failed, and {WITHHELD}"
    elif error.outcome_unknown:
        text = f"{spoke} did not answer"
    else:
        text = f"{spoke} is unreachable"
    outcome = "the outcome is unknown" if error.outcome_unknown else "nothing was sent"
    error.args = (f"{text}; {outcome}",)
