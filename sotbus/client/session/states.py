"""The kinds and states that a session's record stores.

A record that another release wrote may hold a value that is unknown here. That stays a plain string, so compare these
enums with ``==``, not with ``is``. ``NONE`` is false, as its empty string is.
"""

from enum import StrEnum


class PauseReason(StrEnum):
    """The reason for a session's pause."""

    NONE = ""
    SPENT = "budget"  # its wake budget has run out
    MANUAL = "manual"  # the person ran 'sotbus pause'


class FailureKind(StrEnum):
    """The kind of error that ended a turn, which is then the session's obstacle. The first two may pass unaided."""

    NONE = ""
    LIMIT = "limit"
    OUTAGE = "outage"
    LOGIN = "login"
    FAILED = "failed"


class OwnRetry(StrEnum):
    """The state of the agent program's own wait to continue after a failed turn."""

    NONE = ""
    WAITING = "waiting"
    CANCELLED = "cancelled"  # by the person
    STOPPED = "stopped"  # by the program


class Restricted(StrEnum):
    """Whether an agent's process has options that a resume must repeat; see :mod:`.restrictions`."""

    UNKNOWN = ""
    NO = "none"
    STORED = "stored"
