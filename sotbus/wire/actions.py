"""The actions of the requests that can do one of several things (docs/protocol.md)."""

from enum import StrEnum


class ServiceAction(StrEnum):
    REGISTER = "register"
    RELEASE = "release"
    LIST = "list"


class MuteAction(StrEnum):
    ADD = "add"
    REMOVE = "remove"
    LIST = "list"


class PauseAction(StrEnum):
    PAUSE = "pause"
    RESUME = "resume"


class Boundary(StrEnum):
    """The point that a subagent's turn or tool call has reached."""

    BEGIN = "begin"
    END = "end"


class Farewell(StrEnum):
    """The way in which a session has ended for good."""

    NONE = ""
    CLOSED = "closed"
    RELEASED = "released"
