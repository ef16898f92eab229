"""The sender of a message."""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple

from sotbus.address import Address, Name, Subagent
from sotbus.comm.registry import text_of
from sotbus.label import ANONYMOUS as ANON
from sotbus.label import clean, shown
from sotbus.node.recipients.directory import label_of, own_entry
from sotbus.resolve.local import INSTANCE, SERVICE, SUBAGENT

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.address import Recipient
    from sotbus.node.recipients.instances import Known
    from sotbus.resolve.directory import Child

SAID, TOOL = "session", "tool"

ANONYMOUS = "anonymous"
"""The kind of a sender that nobody attests: a script that sends over HTTP without a token."""

CLAIMED = "claimed"
"""The kind of a sender of ``comm.file``, which names itself. It has no rate limit or keys, and cannot be muted."""

SENDERS_KEPT = 256


class Sender(NamedTuple):
    """Who sends, as far as the node has found out.

    :param kind: ``instance``, ``service``, ``subagent``, ``anonymous`` or ``claimed``.
    :param node: the node that vouches for it: this one, or the peer that sent the request.
    :param handle: its handle in the comm folder, and ``repo`` its project there; ``""`` without one.
    :param proof: how the node knows which subagent it is: by ``SAID``, its session's word, or by a ``TOOL`` use.
    :param is_remote: it is an attested sender of another node.
    """

    kind: str
    recipient: Recipient
    node: str
    label: str = ""
    handle: str = ""
    repo: str = "daemon"
    proof: str = ""
    is_remote: bool = False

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


def sender_of(owner: Known | str, node: str, agents: Mapping[str, Any]) -> Sender:
    """The sender that a call's owner is.

    :param agents: the registry's entries: a session that has a handle there is answered to by it, also by programs that
        know no addresses.
    """
    if isinstance(owner, str):
        return Sender(SERVICE, Name(owner), node)
    entry = own_entry(owner, agents)
    if entry is None:
        return Sender(INSTANCE, owner.instance, node, owner.label or "")
    return Sender(INSTANCE, owner.instance, node, label_of(owner, agents), owner.handle, text_of(entry, "repo"))
