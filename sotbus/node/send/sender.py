"""The sender of a message, and the index record by which its access to a message is checked."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.address import Address, Name, Subagent
from sotbus.label import ANONYMOUS as ANON
from sotbus.label import clean, shown
from sotbus.resolve.local import SUBAGENT

if TYPE_CHECKING:
    from sotbus.address import Recipient
    from sotbus.resolve.directory import Child

SAID, TOOL = "session", "tool"

ANONYMOUS = "anonymous"
"""The kind of a sender that nobody attests: a script that sends over HTTP without a token."""

CLAIMED = "claimed"
"""The kind of a sender of ``comm.file``, which names itself. It has no rate limit or keys, and cannot be muted."""

SENDERS_KEPT = 256


@dataclass(frozen=True)
class Indexed:
    """A message that is in a mailbox.

    :param kind: of the mailbox, as :mod:`sotbus.resolve.local` names them; ``mailbox`` is its key.
    :param number: of its line, from 1 on, which never changes.
    :param offset: where the line was last seen, in bytes.
    :param thread: the ID of the thread's first message.
    :param re: the ID of the message that it replies to, or ``""``.
    :param sender: the sender's ID at ``node``.
    :param exp: when it expires, or ``""``; ``ts`` when it was filed.
    :param moved: the ID under which its session gets it where a subagent has not read it; ``""`` for any other.
    :param via: the peer that brought it, or ``""``.
    """

    message_id: str
    kind: str
    mailbox: str
    number: int
    offset: int
    thread: str
    re: str
    sender: str
    node: str
    exp: str
    ts: str
    moved: str
    via: str = ""


class Sender(NamedTuple):
    """Who sends, as far as the node has found out.

    :param kind: ``instance``, ``service``, ``subagent``, ``anonymous`` or ``claimed``.
    :param node: the node that vouches for it: this one, or the peer that sent the request.
    :param handle: its handle in the comm folder, and ``repo`` its project there; ``""`` without one.
    :param proof: how the node knows which subagent it is: by ``SAID``, its session's word, or by a ``TOOL`` use.
    :param is_remote: it is an attested sender of another node.
    :param mailboxes: the kind and key of each mailbox that it owns. Looking them up may need I/O, so they are only
        filled in for requests about received messages.
    """

    kind: str
    recipient: Recipient
    node: str
    label: str = ""
    handle: str = ""
    repo: str = "daemon"
    proof: str = ""
    is_remote: bool = False
    mailboxes: frozenset[tuple[str, str]] = frozenset()

    def origin(self) -> dict[str, Any]:
        """What the line says of the sender, so that a reader can show it in the one canonical form."""
        parts: dict[str, Any] = {"kind": self.kind, "id": str(self.recipient), "node": self.node}
        if self.label:
            parts["label"] = self.label
        if self.proof:
            parts["proof"] = self.proof
        return {**parts, "attested": self.kind != ANONYMOUS}

    @property
    def identity(self) -> str:
        """Its ID or its service's name, with the node unless that is this one."""
        return f"{self.recipient}@{self.node}" if self.is_remote else str(self.recipient)

    @property
    def principal(self) -> str:
        """Whose messages are counted together, and whose keys are its own: a session's, a service's, or those of all
        anonymous senders that call themselves the same.
        """
        if self.kind == ANONYMOUS:
            name = f"http:{self.label}"
        else:
            name = str(self.recipient.parent if isinstance(self.recipient, Subagent) else self.recipient)
        return f"{name}@{self.node}" if self.is_remote else name

    @property
    def name(self) -> str:
        """What the line says for programs that know no origins: a handle, or the address, with an anonymous name."""
        if self.handle or self.kind == CLAIMED:
            return self.handle
        return shown(self.label if self.kind == ANONYMOUS else None, str(Address(self.recipient, self.node)))

    def has_sent(self, message: Indexed) -> bool:
        """Check whether this sender, or one of its subagents, sent a message."""
        return message.node == self.node and str(self.recipient) in (message.sender, message.sender.partition("/")[0])

    def has_received(self, message: Indexed) -> bool:
        """Check whether a message is in one of this sender's ``mailboxes``."""
        return (message.kind, message.mailbox) in self.mailboxes

    def may_see(self, message: Indexed) -> bool:
        """Check whether this sender, or one of its subagents, sent or received a message."""
        is_for_subagent = message.kind == SUBAGENT and message.mailbox.partition("/")[0] == str(self.recipient)
        return self.has_sent(message) or self.has_received(message) or is_for_subagent

    def child(self, child: Child, proof: str) -> Sender:
        """The sender that its subagent is. It is answered to by its ID, which no other one takes."""
        recipient = Subagent(child.parent, child.agent_id)
        return Sender(SUBAGENT, recipient, self.node, clean(child.name) or "", repo=self.repo, proof=proof)


@lru_cache(SENDERS_KEPT)
def claimed(handle: str, node: str) -> Sender:
    """The sender that a ``comm.file`` names."""
    return Sender(CLAIMED, Name(handle), node, handle=handle)


def anonymous(label: str, node: str) -> Sender:
    """A sender that nobody attests. :param label: as :func:`sotbus.label.clean_from` returned it, or ``""``."""
    return Sender(ANONYMOUS, Name(ANON), node, label)
