"""The states of a session or a service, as its record, listings and notices name them."""

from enum import StrEnum


class Activity(StrEnum):
    """A recipient's current activity. A session's hooks report only ``IDLE``, ``WORKING`` and ``BLOCKED``.

    A value from a file or from another node may be a plain string, so compare with ``==``, not with ``is``.
    """

    NONE = ""  # nothing has reported it
    IDLE = "idle"
    WORKING = "working"
    BLOCKED = "blocked"
    DONE = "done"  # by its own word
    STARTING = "starting"  # a spawned agent that has not joined
    RUNNING = "running"  # live, but it does not report what it is doing, as with a terminal
    SUSPENDED = "suspended"
    PAUSED = "paused"
    PARKED = "parked"  # closed, though it may be resumed
    ENDED = "ended"
    CLEARED = "cleared"  # a new conversation has replaced it, as by /clear
    PERSON = "person"  # the person's inbox, in the notice of an unanswered message
    INBOX = "inbox"  # the person's inbox, in a listing, where it is a service
    UP = "up"  # a service, whether it is registered or a marked handle
    DOWN = "down"
