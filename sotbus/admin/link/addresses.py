"""The effect of new links on the part of an address after the ``@``. These functions do no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from sotbus.admin.link.facts import LinkFacts, is_same_node
from sotbus.config.peers import MAX_NICKNAME, Peer
from sotbus.errors import BadRequest
from sotbus.wire.kinds import Role
from sotbus.wire.resolve.nodes import KnownNode, select


def check(box: LinkFacts, entry: Peer) -> None:
    """Check that a planned entry of ``box`` takes no address from another node. *Errors*: BadRequest."""
    known = known_nodes(box)
    itself = {entry.name, *(peer.name for peer in box.peers if is_same_node(peer, entry))}
    colleagues = {peer.name for peer in box.peers if peer.is_colleague}
    for selector in filter(None, [entry.nickname, entry.name]):
        found = select(selector, known)
        for node in sorted(set(found) - itself):
            hides_own_box = entry.is_colleague and node not in colleagues
            if len(found) == 1 or hides_own_box:
                raise BadRequest(
                    f"mail for NAME@{selector} would go to {entry.name} instead of {node}; nothing was changed",
                    hint="choose another --nickname" if selector == entry.nickname else "rename one of the two nodes",
                )
    name, _, selector = box.inbox.partition("@")
    goes_through_hub = bool(selector and box.hub_entry) and not select(selector, known)
    is_by_host = goes_through_hub and not entry.is_called(selector)
    if is_by_host and entry.is_colleague and select(selector, [_as_known(entry)]):
        raise BadRequest(
            f"your inbox, {box.inbox}, would be taken to be on {entry.name}; nothing was changed",
            hint=f'on {box.host}, first name its node in full, as in inbox = "{name}@{box.user}.{selector}" '
            "under [human] in the config",
        )


def pin_inbox(box: LinkFacts, entries: Sequence[Peer]) -> str:
    """Return the full address of the person's inbox, if these entries make its present one ambiguous; else ``""``."""
    name, _, selector = box.inbox.partition("@")
    node = _find_ambiguous(box, entries).get(selector.lower())
    return f"{name}@{node}" if node else ""


def keep_own_hosts(box: LinkFacts, entries: Sequence[Peer]) -> list[Peer]:
    """Return the entries of the user's own boxes whose hosts these colleagues share, with the host as their nickname.

    A nickname outranks a host, so ``NAME@HOST`` keeps its meaning. A box that has a nickname keeps that.
    """
    shared = _find_ambiguous(box, [entry for entry in entries if entry.is_colleague]).values()
    own = [peer for peer in box.peers if peer.name in shared and not peer.is_colleague and not peer.nickname]
    return [
        replace(peer, nickname=peer.host) for peer in own if "." not in peer.host and len(peer.host) <= MAX_NICKNAME
    ]


def describe(box: LinkFacts, entries: Sequence[Peer]) -> Iterator[tuple[str, str]]:
    """Yield the rows of a plan that name the addresses whose meaning these entries change."""
    spokes = [peer.name for peer in box.peers if peer.role in (Role.LINKED, Role.GUEST)]
    kept = {peer.name for peer in keep_own_hosts(box, entries)}
    for host, node in _find_ambiguous(box, entries).items():
        if node in kept:
            yield "address", f'nickname {node} "{host}", so that NAME@{host} still means your own box'
            continue
        elsewhere = ", also for [human] inbox on your other boxes" if node in spokes else ""
        yield "address", f"NAME@{host} becomes ambiguous; write NAME@{node} for that node{elsewhere}"
    if pinned := pin_inbox(box, entries):
        yield "", f"change [human] inbox from {box.inbox} to {pinned}"
    for entry in entries:
        for peer in box.peers:
            if (peer.nickname or "").lower() == entry.host.lower() and not is_same_node(peer, entry):
                yield "address", f"NAME@{entry.host} still means {peer.name}, by its nickname; write NAME@{entry.name}"


def known_nodes(box: LinkFacts) -> list[KnownNode]:
    """Return the nodes that a box can name by their host: itself, its peers and its hub's other spokes."""
    nodes = [KnownNode(box.user, box.host)]
    nodes += [_as_known(peer) for peer in box.peers if peer.is_federated]
    for name in box.other_spokes.split():
        user = box.user if name.startswith(f"{box.user}.") else name.rpartition(".")[0]
        if all(node.name != name for node in nodes):
            nodes.append(KnownNode(user, name.removeprefix(f"{user}.")))
    return nodes


def _find_ambiguous(box: LinkFacts, entries: Sequence[Peer]) -> dict[str, str]:
    """Return the hosts, in lower case, that these entries make ambiguous, each with the node that it means now."""
    known = known_nodes(box)
    ambiguous = {}
    for entry in entries:
        itself = {entry.name, *(peer.name for peer in box.peers if is_same_node(peer, entry))}
        others = [node for node in known if node.name not in itself]
        before = select(entry.host, known)
        after = select(entry.host, [*others, _as_known(entry)])
        if len(before) == 1 and len(after) > 1:
            ambiguous[entry.host.lower()] = before[0]
    return ambiguous


def _as_known(peer: Peer) -> KnownNode:
    return KnownNode(peer.user, peer.host, peer.nickname or "")
