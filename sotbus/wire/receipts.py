"""The states of a sent message, and the reasons that its receipt gives for them (docs/protocol.md)."""

from enum import StrEnum


class ReceiptState(StrEnum):
    """The state of a message, or of one entry of its receipt."""

    HELD = "held"  # waiting on its sender's node for another node
    RETURNED = "returned"  # no longer held, and given back to its sender
    UNCONFIRMED = "unconfirmed"  # sent to a node that has never said whether it filed it; only in histories
    NOT_FILED = "not filed"  # its write has failed
    FILED = "filed"
    HANDED_OVER = "handed over"
    SHOWN = "shown"
    ACKED = "acked"
    REPLIED = "replied"
    EXPIRED = "expired unread"
    MUTED = "muted"
    WILL_NOT_RUN = "will not run"  # an unanswered request whose time has ended, and that has certainly not begun
    MAY_HAVE_BEGUN = "may have begun"  # any other unanswered request whose time has ended
    TURN_ENDED = "turn_ended"  # a question whose recipient has finished without replying
    SERVICE_PAUSED = "paused"  # a request that a paused service has not begun; only for an entry
    UNKNOWN = "unknown"


class ReturnReason(StrEnum):
    """The reason why held mail was returned."""

    UNKNOWN_RECIPIENT = "unknown recipient"
    REFUSED = "refused"
    EXPIRED = "expired"
    UNLINKED = "unlinked"
    CANCELLED = "cancelled"
    OUTCOME_UNKNOWN = "outcome unknown"  # the only one after which the message may have been filed


class UnknownReason(StrEnum):
    """The reason why the state of a message is unknown."""

    REFUSED = "refused"
    NO_ANSWER = "no answer"
    NOT_WITHDRAWN = "not withdrawn"  # the node that has a question could not store its withdrawal


class RequestStage(StrEnum):
    """How far a service has come with a request.

    ``UNFINISHED`` and ``TAKEN`` are the stages if only its read position is known, as for a service that polls.
    """

    NONE = ""  # the recipient is no service
    QUEUED = "queued"
    RUNNING = "running"
    INTERRUPTED = "interrupted"
    FINISHED = "finished"
    EXPIRED = "expired"  # it has never begun, and never will
    UNFINISHED = "unfinished"
    TAKEN = "taken"
