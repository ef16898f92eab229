"""Permission checks for peers, based on their entries in the peers file (docs/links.md). They do no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from sotbus.config.peers import MAX_NAME, Right
from sotbus.errors import BadRequest, Refused
from sotbus.folder.registry.handles import is_handle
from sotbus.links.listing import is_kind
from sotbus.machine.text import quoted
from sotbus.state.values import Sender
from sotbus.wire import subcodes
from sotbus.wire.address import NODE, Name, parse
from sotbus.wire.kinds import Proof, RecipientKind, Role, SenderKind
from sotbus.wire.label import ANONYMOUS as ANON
from sotbus.wire.label import clean
from sotbus.wire.message import NOTICE_SENDER
from sotbus.wire.resolve.local import ANY_BOX
from sotbus.wire.resolve.nodes import KnownNode, may_select, select

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.config.peers import Peer
    from sotbus.state.messages.crossings import Crossing

PROOFS = {SenderKind.ANONYMOUS: (Proof.USER,), SenderKind.SERVICE: (Proof.PERSON,)}
"""The proofs that a peer may give for these kinds of sender. Any other kind may have those of a subagent."""


def require(peer: Peer, right: Right) -> None:
    """Raise Refused with the code ``op_denied`` unless the peer has this right."""
    if not peer.may(right):
        hint = f'ask its owner to add "{right}" to allow for {peer.name}'
        if right == Right.RELAYED and peer.is_colleague:
            hint = "to join all their boxes, both people must link their hubs with --all-boxes"
        raise Refused(f"it does not grant {peer.name} the right '{right}'", "op_denied", hint=hint)


def may_oversee(peer: Peer) -> bool:
    """Check whether the person on a peer may see all mail, last words and dialogs here, and pause agents."""
    return peer.same_user and peer.may(Right.OVERSEE) and peer.targets is None


def require_oversight(peer: Peer) -> None:
    """Raise Refused with the code ``op_denied`` unless :func:`may_oversee` is true."""
    if may_oversee(peer):
        return
    if peer.same_user and peer.may(Right.OVERSEE):
        hint = f"run \"sotbus keys trust {peer.name} --targets ''\" there"
        raise Refused(f"it limits {peer.name} to some targets", "op_denied", hint=hint)
    error = Refused(f"it does not grant {peer.name} the right '{Right.OVERSEE}'", "op_denied")
    error.subcode = subcodes.DIALS_ASKER if peer.is_dialled_over_ssh else subcodes.NO_OVERSIGHT
    raise error


def origin_node(origin: Mapping[str, Any], peer: Peer, here: str) -> str:
    """Return the validated name of the sender's node, from the ``origin`` field of a peer's message.

    That is the peer itself, or a third node whose mail the peer passes on.

    *Errors*: BadRequest.
    """
    node: str = origin["node"]
    if peer.is_called(node):
        return peer.name
    if not is_node_name(node) or node.lower() == here.lower():
        raise BadRequest(f"{peer.name} cannot send on behalf of the node {quoted(node)}; nothing was filed")
    return node


def is_node_name(node: str) -> bool:
    return NODE.fullmatch(node) is not None and "." in node and len(node) <= MAX_NAME


def check_node_name(node: str) -> None:
    """Check that a text from a peer is a node's full name. *Errors*: BadRequest."""
    if not is_node_name(node):
        raise BadRequest(f"{quoted(node)} is not the name of a node; nothing was filed")


def needs_record(guest: Peer, origin: str, peers: Mapping[str, Peer], here: str) -> bool:
    """Check whether a hub may file a guest's message from the node ``origin`` only if it sent that message there.

    A line in a shared inbox lets its recipient reply to the hub and its boxes. So a guest must not invent mail from
    them. It may name its own peers, which accept a reply only to what they have sent.
    """
    if guest.is_called(origin) or guest.may(Right.RELAYED):
        return False
    return origin.lower() in {here.lower(), *(name.lower() for name, peer in peers.items() if peer.role != Role.PEER)}


def require_record(guest: Peer, origin: Mapping[str, Any], sent: Crossing | None) -> None:
    """Raise Refused unless ``sent`` records a message from this origin that went to this guest."""
    if sent is None or (sent.peer, sent.sender, sent.origin) != (guest.name, origin["id"], origin["node"]):
        raise Refused(
            f"the hub did not pass this message from {quoted(origin['node'])} to {guest.name}; nothing was filed",
            "op_denied",
            hint=f"remove the direct link between those two boxes, or grant {guest.name} '{Right.RELAYED}' on the hub",
        )


def vouched(fields: Mapping[str, Any], peer: Peer | None) -> dict[str, Any]:
    """Return the fields of a message that arrives from outside this node, with ``same_user`` set by this node.

    The sender belongs to this user if the peer does, and either the sender is on that peer, or the peer passes the
    message on and has found the same. The value from any other peer counts for nothing. Only a sender of this user
    keeps the proof ``PERSON``.

    :param peer: the node that the message comes from, or None for a local client.
    """
    checked = {key: value for key, value in fields.items() if key != "same_user"}
    if (origin := fields.get("origin")) is None:
        return checked
    if peer is not None and peer.same_user and (peer.is_called(origin["node"]) or fields.get("same_user")):
        checked["same_user"] = True
    elif origin.get("proof") == Proof.PERSON:
        checked["origin"] = {key: value for key, value in origin.items() if key != "proof"}
    return checked


def make_peer_sender(origin: Mapping[str, Any], peer: Peer, here: str) -> Sender:
    """Build a Sender from the ``origin`` field of a peer's message.

    Pass the origin through :func:`vouched` first. If the sender is on a third node, the caller must check that the peer
    may pass on that node's mail.

    *Errors*: BadRequest.
    """
    kind, address = origin["kind"], parse(origin["id"])
    is_valid = address.recipient == Name(ANON) if kind == SenderKind.ANONYMOUS else is_kind(kind, address.recipient)
    is_valid |= (kind, origin["id"]) == (SenderKind.SERVICE, NOTICE_SENDER)
    if not is_valid or kind == RecipientKind.HANDLE or address.node:
        raise BadRequest(f"invalid sender in origin: {quoted(origin['id'])}; nothing was filed")
    label = "" if kind == SenderKind.SERVICE else clean(origin.get("label")) or ""
    proofs = PROOFS.get(kind, (Proof.SESSION, Proof.TOOL))
    proof = Proof(origin["proof"]) if origin.get("proof") in proofs else Proof.NONE
    handle = origin.get("handle", "")
    public_label = origin.get("public_label")
    if public_label is not None:
        public_label = clean(public_label) or ""
    return Sender(
        kind=kind,
        recipient=address.recipient,
        node=origin_node(origin, peer, here),
        label=label,
        proof=proof,
        is_remote=True,
        remote_handle=handle if kind == SenderKind.INSTANCE and is_handle(handle) else "",
        public_label=public_label,
    )


def may_share_folder(one: Peer, other: Peer | None) -> bool:
    """Check whether two of a hub's peers might share a comm folder that is not the hub's. The hub cannot see that."""
    return (
        other is not None
        and other is not one
        and all(box.role == Role.LINKED and box.same_user for box in (one, other))
    )


def may_respond(
    peer: Peer, sender: Sender, got: str, crossing: Crossing, filer: Peer | None = None, *, speaks: bool = False
) -> bool:
    """Check that a reply or acknowledgement comes from the peer, node and recipient that the message was sent to.

    The peer may have passed mail for a handle on to another box. So for such mail the node is not checked, provided
    that the peer has the right to relay other nodes' mail. A handle's session may also run on another box of the
    folder in which the mail was filed.

    :param sender: the sender of the reply or acknowledgement.
    :param got: the mailbox in which ``sender`` claims to have received the message.
    :param crossing: this node's record of the message.
    :param filer: the peer that the message was sent to.
    :param speaks: the peer is a colleague's hub, and the sender is on one of its boxes.
    """
    is_offered = crossing.peer == ANY_BOX and peer.role == Role.LINKED
    if is_offered or (crossing.kind == RecipientKind.HANDLE and may_share_folder(peer, filer)):
        crossing = crossing._replace(peer=peer.name, node=peer.name)
    # the forwarding node has not said which node it chose
    is_selector = crossing.kind == RecipientKind.REMOTE and crossing.node != crossing.peer
    is_node = may_select(crossing.node, sender.node) if is_selector else crossing.node == sender.node
    if peer.all_boxes and not peer.default_route:  # the selector was a full name
        is_node &= speaks
    is_node |= crossing.kind in (RecipientKind.HANDLE, RecipientKind.REMOTE) and (speaks or peer.may(Right.RELAYED))
    return crossing.peer == peer.name and is_node and crossing.was_for(got, str(sender.recipient))


def as_known(peer: Peer) -> KnownNode:
    """Return the names by which a target may mean a peer's box."""
    return KnownNode(peer.user, peer.host, peer.nickname or "")


def list_targets_on(peer: Peer, node: KnownNode) -> set[str]:
    """Return the recipients that a peer's ``targets`` name together with this node, as ``scope@desk`` does."""
    addresses = (parse(target) for target in peer.targets or () if not target.startswith("@"))
    return {str(address.recipient) for address in addresses if address.node and select(address.node, [node])}


def may_reach(peer: Peer, node: KnownNode, kind: RecipientKind, key: str, *aliases: str) -> bool:
    """Return whether a peer's ``targets`` setting allows it to reach a recipient on ``node``.

    A subagent is allowed if its parent session is.

    :param key: the recipient's name or ID.
    :param aliases: the recipient's other names: a session's ``@handle``, or a handle's session ID.
    """
    if peer.targets is None:
        return True
    names = {f"@{key}" if kind == RecipientKind.HANDLE else key.partition("/")[0], *aliases}
    listed = {target if target.startswith("@") else target.lower() for target in peer.targets}
    for name in list_targets_on(peer, node):
        listed |= {f"@{name}", name.lower()}
    return any((name if name.startswith("@") else name.lower()) in listed for name in names)
