"""The check that the peers files let one box's mail reach the person's inbox on another. It does no I/O."""

from __future__ import annotations

from sotbus.admin.link.facts import LinkFacts
from sotbus.admin.link.planning import grant_command
from sotbus.config.peers import Peer, Right
from sotbus.errors import BadRequest


def check(sender: LinkFacts, home: LinkFacts, hub: LinkFacts | None, name: str, *, relays: bool = False) -> None:
    """Check the way from ``sender`` to the inbox ``name`` on ``home``. *Errors*: BadRequest.

    :param hub: the hub of both, if that is a third box.
    :param relays: whether ``sender`` also passes on the mail of a login pool.
    """
    last = sender
    if hub and not sender.entry_for(home):
        if not _require(sender, hub).default_route:
            raise BadRequest(
                f"{sender.name} does not route mail for other nodes through {hub.name}; nothing was changed",
                hint=f"run 'sotbus keys trust {hub.name} --default-route' on {sender.host}",
            )
        _require(hub, sender, Right.FORWARD)
        last, relays = hub, True
    _require(last, home)
    entry = _require(home, last, Right.SEND, *([Right.RELAYED] if relays else []))
    if entry.targets is not None and name.lower() not in map(str.lower, entry.targets):
        raise BadRequest(
            f"{name} is not among the targets that {last.name} may reach on {home.name}; nothing was changed",
            hint=f"run 'sotbus keys trust {last.name} --targets {','.join([*entry.targets, name])}' on {home.host}",
        )


def not_own(node: str) -> BadRequest:
    """Build the error for another person's node."""
    return BadRequest(
        f"--inbox is only for your own boxes, and {node} is linked as another person's; nothing was changed",
        hint="omit --inbox",
    )


def _require(box: LinkFacts, other: LinkFacts, *rights: Right) -> Peer:
    """Return the entry for ``other`` on ``box``, which must be of the same user and grant these rights."""
    entry = box.entry_for(other)
    if entry is None or not entry.is_federated:
        command = f"run '{grant_command(entry)} --same-user' on {box.host}" if entry else ""
        raise BadRequest(
            f"{box.name} has no link with {other.name} that carries addresses; nothing was changed",
            hint=command or "first link those two boxes with 'sotbus link'",
        )
    if not entry.same_user:
        raise not_own(other.name)
    if missing := [right for right in rights if not entry.may(right)]:
        allow = f"+{','.join(missing)}"
        raise BadRequest(
            f"{box.name} would refuse mail for your inbox, because it does not grant {other.name} "
            f"{' and '.join(map(repr, missing))}; nothing was changed",
            hint=f"link without --inbox, run 'sotbus keys trust {other.name} --allow {allow}' on {box.host}, "
            "and try again without --allow",
        )
    return entry
