"""The kinds of recipient, sender and box, the proofs of a sender's identity, and the outcomes of a send.

A value that was read from a stored line, a database or another node may be a plain string, and one that this release
does not know. So compare the enums of :mod:`sotbus.wire` with ``==``, not with ``is``.
"""

from enum import StrEnum


class RecipientKind(StrEnum):
    """The kind of a recipient, and of its mailbox. ``REMOTE`` and ``ANONYMOUS`` have no mailbox on this node."""

    INSTANCE = "instance"  # a session, known by its ID
    SERVICE = "service"
    HANDLE = "handle"
    SUBAGENT = "subagent"
    ANONYMOUS = "anonymous"  # an anonymous sender, which must fetch its replies
    REMOTE = "remote"  # another node has yet to resolve it


class SenderKind(StrEnum):
    """The kind of a sender. One that can get a reply has the value of its :class:`RecipientKind`."""

    NONE = ""  # a sender that is only compared with that of a message
    INSTANCE = "instance"
    SERVICE = "service"
    SUBAGENT = "subagent"
    ANONYMOUS = "anonymous"  # a script that is in no session, or that sends over HTTP without a token
    CLAIMED = "claimed"  # the unverified name in a comm.file request; it has no rate limit, idempotency keys or mutes


class Proof(StrEnum):
    """The evidence that a node has about a sender, beyond its kind and ID."""

    NONE = ""
    SESSION = "session"  # a subagent that its session has named
    TOOL = "tool"  # a subagent that the ID of a tool call has revealed
    USER = "user"  # an anonymous sender that is a process of its node's user
    PERSON = "person"  # the person, who sends from their inbox


class SendOutcome(StrEnum):
    """The outcome of a send that has succeeded."""

    DELIVERED = "delivered"
    QUEUED = "queued"  # filed for a recipient that will not read it at once
    HELD = "held"  # waiting on its sender's node for another node


class Role(StrEnum):
    """The role of a box among those that it exchanges mail with."""

    HUB = "hub"  # it owns the comm folder, and records how its inboxes must be locked
    GUEST = "guest"  # it mounts another box's comm folder, and never writes ``inbox-lock-manager``
    LINKED = "linked"  # it has its own comm folder, and exchanges mail with the hub over a link
    LINK = "link"  # a sot-comm box that uses this node as its hub; its daemon declares this in its hello
    PEER = "peer"  # any other node
