"""The states of a link to another node, and the causes of its failures (docs/protocol.md)."""

from enum import StrEnum


class LinkState(StrEnum):
    """Whether a linked node has just answered."""

    UP = "up"
    DOWN = "down"


class LinkWay(StrEnum):
    """The end that opens a link, in words that follow the name of the peer."""

    DIALLED = "is dialled"
    DIALS_IN = "dials in"
    DIALS_SOCKET = "dials in over the socket"


class LinkCause(StrEnum):
    """The causes of a link's failure that the node has advice for. A transport may name others."""

    UNRESOLVED = "unresolved"  # the name has no address
    UNREACHABLE = "unreachable"  # the host is silent, or has no route
    REFUSED = "refused"  # the port is closed
    KEY_REFUSED = "key-refused"  # the peer does not trust this node's key
    WRONG_KEY = "wrong-key"  # the peer has another key than the trusted one
    OUTDATED = "outdated"  # the link is connected but not used, because one of its boxes must be upgraded


class QueryStatus(StrEnum):
    """The outcome of asking a node for its recipients."""

    OK = "ok"
    UNREACHABLE = "unreachable"
    TIMEOUT = "timeout"
