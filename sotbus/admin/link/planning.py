"""Planning of a link: which box forwards mail (the hub), what each node may do, and which one listens.

These functions do no I/O.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from sotbus.admin.link import addresses, grants, oversight
from sotbus.admin.link.endpoints import FALLBACK
from sotbus.admin.link.facts import Change, LinkFacts
from sotbus.admin.link.folder_owner import late_server, other_locks
from sotbus.config.config_edit import DEFAULT
from sotbus.config.key import is_dotted
from sotbus.config.key_file import fingerprint
from sotbus.config.peers import MAX_NICKNAME, Peer, Right
from sotbus.errors import BadRequest
from sotbus.wire.kinds import Role

if TYPE_CHECKING:
    from sotbus.admin.link.transports import LinkTransport

GRANTS: dict[str, tuple[str, ...]] = {
    Role.HUB: (Right.SEND, Right.REPLY, Right.LIST, Right.RELAYED),
    Role.LINKED: (Right.SEND, Right.REPLY, Right.LIST, Right.FORWARD),
    Role.GUEST: (Right.SEND, Right.REPLY, Right.LIST, Right.FORWARD),
    Role.PEER: (Right.SEND, Right.REPLY, Right.LIST),
}
"""The rights that a node of each role gets in a new entry, besides ``oversee``; see :mod:`.oversight`."""


@dataclass(frozen=True)
class Options:
    """The command-line options of ``sotbus link``.

    ``nickname``, ``allow`` and ``view`` are written to the first box's peers file, in its entry for the second box. If
    one of them is None, an existing entry keeps its value.

    ``roaming`` is about the joining box, or the node of an invitation. Without it, a colleague keeps its mark.

    ``via`` is the transport plugin; ``""`` keeps that of an existing link, or else lets ``link`` choose.
    """

    peer: bool = False
    roaming: bool = False
    replace: bool = False
    nickname: str | None = None
    allow: tuple[str, ...] | None = None
    view: bool | None = None
    address: str = ""
    port: int = 0
    listen: bool = True
    via: str = ""
    inbox: bool = False
    all_boxes: bool = False


@dataclass(frozen=True)
class DialRoute:
    """A way to reach a box: the address that it listens on, and the address that the other box dials."""

    listen: str
    address: str


def check_distinct(first: LinkFacts, second: LinkFacts) -> None:
    """Check that two nodes have different names and keys. *Errors*: BadRequest."""
    if first.user == second.user and first.host.lower() == second.host.lower():
        raise BadRequest(
            f"both ends are {first.name}; a node cannot be linked with itself",
            hint="if these are two boxes, give one of them another host name, or set SOT_SELF_HOST there",
        )
    if first.public_key == second.public_key:
        raise BadRequest(
            f"{second.name} has the same key as {first.name}",
            hint="run 'sotbus keys new --replace' on one of them",
        )


def why_peers(first: LinkFacts, second: LinkFacts, options: Options) -> str:
    """Return why two nodes must be linked as equals, with neither as the other's hub; ``""`` if they need not be."""
    if options.peer:
        return "they belong to different people"
    if _peer_entries(first, second):
        return "they were linked as peers before"
    if first.host.lower() == second.host.lower():
        return "a hub and its spoke need different host names"
    hosts = {_hub_host(first, second), _hub_host(second, first)} - {""}
    keys = [box.hub_entry.public_key if box.hub_entry else "" for box in (first, second)]
    if len(hosts) > 1 and not (keys[0] and keys[0] == keys[1]):  # only one may know the hub's new name
        return "they have different hubs"
    if (
        options.via not in ("", DEFAULT)
        and first.hub_entry not in (None, first.entry_for(second))
        and not second.hub_host
    ):
        return f"this box has the hub {first.hub_host}, and --via links only from this box"
    return ""


def nickname_from(destination: str, box: LinkFacts, other: LinkFacts) -> str | None:
    """Return the ssh alias by which ``box`` first links with ``other``, if it is of use as a nickname; else None."""
    alias = destination.rpartition("@")[2]
    hosts = [other.host, *(peer.host for peer in box.peers), *(node.host for node in addresses.known_nodes(box))]
    taken = {host.partition(".")[0].lower() for host in hosts}
    taken |= {peer.nickname.lower() for peer in box.peers if peer.nickname}
    is_valid = is_dotted(alias) and "." not in alias and len(alias) <= MAX_NICKNAME
    return alias if is_valid and alias.lower() not in taken and not box.entry_for(other) else None


def are_foreign(first: LinkFacts, second: LinkFacts, options: Options) -> bool:
    """Return whether two nodes belong to different people."""
    return options.peer or any(not entry.same_user for entry in _peer_entries(first, second))


def spoke_of_another(first: LinkFacts, second: LinkFacts, options: Options) -> LinkFacts | None:
    """Return the one of the two boxes whose hub, the box that forwards its mail, is some third box.

    The remaining box must then link to that third box instead. Return None if neither has such a hub, or if the new
    link has no hub (see :func:`why_peers`).
    """
    if why_peers(first, second, options):
        return None
    for box, other in ((first, second), (second, first)):
        if box.hub_entry and box.hub_entry != box.entry_for(other):
            return box
    hosts = ("", first.host.lower(), second.host.lower())
    return next((box for box in (first, second) if not box.hub_entry and box.hub_host not in hosts), None)


def plan(
    first: LinkFacts,
    second: LinkFacts,
    routes: Mapping[str, DialRoute],
    options: Options,
    *,
    same_folder: bool = False,
    transport: LinkTransport | None = None,
) -> tuple[Change, Change]:
    """Plan the link between two boxes, and return the settings that ``first`` and ``second`` must each write.

    Usually one box becomes the other's hub, the box that forwards its mail. In that case the caller must have checked
    that neither already has a third box as its hub (:func:`spoke_of_another`).

    :param routes: by node name, how each box can be reached from the other.
    :param transport: the plugin that carries the link, unless that is the default one.

    *Errors*: BadRequest, ConfigError.
    """
    if not routes:
        raise BadRequest(
            f"neither {first.name} nor {second.name} can connect to the other; nothing was changed",
            hint=f"between your own boxes, add --via {FALLBACK}. Otherwise open a TCP port on one of them and pass it "
            "with --port; give that box's name or IP address with --address",
        )
    hub = None if why_peers(first, second, options) else _choose_hub(first, second, routes, options, same_folder)
    if hub and not (first.entry_for(second) and second.entry_for(first)):
        _check_filing(hub, second if hub is first else first, same_folder)
    listener = _choose_listener(first, second, routes, hub)
    is_foreign = are_foreign(first, second, options)
    if is_foreign and transport and not transport.method.between_users:
        raise BadRequest(
            f"a link over {transport.name} is only for your own boxes; nothing was changed",
            hint="omit --via, or use 'sotbus link --invite'",
        )

    def change(box: LinkFacts, other: LinkFacts) -> Change:
        if hub is None:
            role = Role.PEER
        elif other is hub:
            role = Role.HUB
        else:
            role = Role.GUEST if same_folder else Role.LINKED
        own_options = options if box is first else replace(options, allow=None)
        entry = _entry(box, other, role, own_options, same_user=not is_foreign, transport=transport)
        if other is listener or (transport and other.name in routes):
            entry = replace(entry, address=routes[other.name].address)
        if other.in_pool and not box.entry_for(other):  # login hosts come and go, and must not block labels or IDs
            entry = replace(entry, view=False)
        entry = oversight.decide(entry, box.entry_for(other))
        if box is first:
            entry = _customized(entry, options)
        # Neither box's bare names depend on a roaming link, unless the roaming box asks for it with --view.
        if options.roaming and (box is (hub or second) or not (box is first and options.view)):
            entry = replace(entry, view=False)
        if options.roaming and box is second and entry.is_colleague:
            entry = replace(entry, marked_roaming=True)
        addresses.check(box, entry)
        listen = routes[box.name].listen if box is listener else ""
        planned = Change(_with_grant(box, other, entry, options), hub.host if hub else "", listen)
        if role == Role.HUB and not same_folder and box.needs_own_folder:
            planned = replace(planned, own_folder=not box.folder_obstacle, folder_obstacle=box.folder_obstacle)
        return _with_renames(box, other, planned)

    return change(first, second), change(second, first)


def plan_invited(
    own: LinkFacts,
    other: LinkFacts,
    address: str,
    listen: str,
    options: Options,
    transport: LinkTransport | None = None,
) -> Change:
    """Plan the settings that the box ``own`` must write to accept an invitation from ``other`` (``link --accept``).

    ``other`` always gets the role ``peer``. Its rights are decided on this box; an invitation cannot ask for more.

    :param address: the address at which to connect to ``other``, or ``""`` if it does not listen.
    :param listen: the address that ``own`` promised to listen on in its own invitation, or ``""``.
    :param transport: the plugin that carries the link, unless that is the default one.

    *Errors*: BadRequest.
    """
    check_distinct(own, other)
    if transport:
        _check_invited_via(own, other, address, transport, options)
    entry = _entry(own, other, Role.PEER, options, same_user=False, transport=transport)
    entry = replace(entry, address=address or entry.address)
    entry = _customized(oversight.decide(entry, own.entry_for(other)), options)
    if options.roaming and entry.is_colleague:
        entry = replace(entry, marked_roaming=True)
    elif options.roaming:  # one of this user's own boxes
        entry = replace(entry, view=False)
    if not (entry.address or listen or transport):
        raise BadRequest(
            f"neither {own.name} nor {other.name} offers to listen; nothing was changed",
            hint="on a box that the other can reach, run 'sotbus link --invite' without --no-listen",
        )
    addresses.check(own, entry)
    return _with_renames(own, other, Change(_with_grant(own, other, entry, options), listen=listen))


def _check_invited_via(
    own: LinkFacts, other: LinkFacts, address: str, transport: LinkTransport, options: Options
) -> None:
    """Check an invitation over a plugin's transport. *Errors*: BadRequest."""
    if not (address or transport.own_address):
        hint = f"set its address in [plugin.{transport.name}] on one box, and invite from there"
        raise BadRequest(f"neither box listens for links over {transport.name}; nothing was changed", hint=hint)
    if address and (problem := transport.address_problem(address)):
        raise BadRequest(f"{other.name} offers the address {address}; {problem}; nothing was changed")
    old = own.entry_for(other)
    if old and old.via != transport.name and not options.replace:  # anybody can write a linked node's name
        raise BadRequest(
            f"{old.name} is linked over another transport than {transport.name}; nothing was changed",
            hint="if this invitation really comes from that node, add --replace",
        )


def _with_grant(box: LinkFacts, other: LinkFacts, entry: Peer, options: Options) -> Peer:
    """Return the entry of ``box`` for ``other``, with the grant for all boxes if it gets or keeps that."""
    if options.all_boxes:
        return grants.grant(box, entry)
    old = box.entry_for(other)
    return replace(entry, all_boxes=old is not None and grants.is_inherited(old, entry))


def _hub_host(box: LinkFacts, other: LinkFacts) -> str:
    """Return :attr:`LinkFacts.hub_host` of ``box``, with the current name of ``other`` if that is its hub."""
    return other.host.lower() if box.hub_entry and box.hub_entry == box.entry_for(other) else box.hub_host


def _with_renames(box: LinkFacts, other: LinkFacts, change: Change) -> Change:
    """Add to a change the former names that it replaces on ``box``. *Errors*: BadRequest."""
    old = box.entry_for(other)
    if old and not old.is_called(other.name):
        if box.entry_called(other.name):
            raise BadRequest(
                f"{box.name} knows the key of {other.name} as {old.name}, and another node as {other.name}; nothing "
                "was changed",
                hint=f"first run 'sotbus unlink --local {other.name}' on {box.host}",
            )
        change = replace(change, former_name=old.name)
    if change.hub and box.hub.lower() not in ("", change.hub.lower()):
        change = replace(change, former_hub=box.hub)
    return change


def _peer_entries(first: LinkFacts, second: LinkFacts) -> list[Peer]:
    entries = (first.entry_for(second), second.entry_for(first))
    return [entry for entry in entries if entry and entry.is_federated and entry.role == Role.PEER]


def _choose_hub(
    first: LinkFacts, second: LinkFacts, routes: Mapping[str, DialRoute], options: Options, same_folder: bool
) -> LinkFacts:
    if existing := _hub_host(first, second) or _hub_host(second, first):
        return first if first.host.lower() == existing else second

    def merit(box: LinkFacts) -> tuple[bool, ...]:
        owns_folder = (box.on_own_disk, box.can_file) if same_folder else ()
        has_grants = any(peer.all_boxes for peer in box.peers)  # a spoke would lose them
        return (*owns_folder, not (options.roaming and box is first), has_grants, box.name in routes)

    hub = max((second, first), key=merit)
    if options.roaming and hub is first:
        raise BadRequest(f"{first.name} owns the shared comm folder, so it must be the hub", hint="omit --roaming")
    return hub


def _check_filing(hub: LinkFacts, spoke: LinkFacts, same_folder: bool) -> None:
    """Check that each box can file mail in its comm folder, or is the guest of a hub that can.

    A box that has the folder on its own disk is never a guest (sot-comm v1, The lock manager).

    *Errors*: ConfigError.
    """
    for box, other in ((hub, spoke), (spoke, hub)):
        owner = other.host if same_folder and other.can_file else box.folder_owner
        is_late = same_folder and box is spoke and bool(box.lock and other.lock) and box.lock != other.lock
        if box.on_own_disk and owner and (is_late or not box.can_file):
            raise late_server(box.host, owner)
        if not (box.can_file or (same_folder and box is spoke)):
            raise other_locks(box.host, owner, has_hub=bool(hub.hub_host))


def grant_command(entry: Peer) -> str:
    """Return the command that gives an entry the default rights of its role."""
    return f"sotbus keys trust {entry.name} --allow {','.join(GRANTS[entry.role])}"


def way_out(spoke: LinkFacts) -> str:
    """Return the step that frees a box from its hub without contacting the hub."""
    if spoke.in_pool:
        return f"run 'sotbus setup --no-pool' on {spoke.host}"
    if spoke.hub_entry:
        return f"run 'sotbus unlink --local {spoke.hub_entry.name}' on {spoke.host}"
    return f"delete the key 'hub' from [topology] in {spoke.hub_file} on {spoke.host}"


def _choose_listener(
    first: LinkFacts, second: LinkFacts, routes: Mapping[str, DialRoute], hub: LinkFacts | None
) -> LinkFacts:
    """Choose which of the two boxes listens for the other's connection. Only a box in ``routes`` can be chosen.

    Prefer a box whose working address is already in the other's peers file, then the box ``hub``, then a box whose
    config already has a listen address.
    """

    def merit(box: LinkFacts) -> tuple[bool, ...]:
        entry = (second if box is first else first).entry_for(box)
        return (entry is not None and entry.address == routes[box.name].address, box is hub, bool(box.listen))

    return max((box for box in (second, first) if box.name in routes), key=merit)


def _entry(
    box: LinkFacts,
    other: LinkFacts,
    role: str,
    options: Options,
    *,
    same_user: bool,
    transport: LinkTransport | None = None,
) -> Peer:
    """Build the entry that describes ``other`` in the peers file of ``box``.

    A new entry gets the defaults for ``role``. An existing one keeps its rights, even if it has none.
    """
    old = box.entry_for(other)
    key = other.public_key if transport is None or transport.method.needs_key else ""
    if old and not (old.public_key or old.via):
        raise BadRequest(
            f"{box.name} already reaches {old.name} at {old.address}; nothing was changed",
            hint=f"to link them directly, first run 'sotbus keys trust {old.name} --remove' on {box.host}",
        )
    if old and key and old.public_key not in ("", key) and not options.replace:
        raise BadRequest(
            f"{box.name} has a different key for {old.name} (fingerprint {fingerprint(old.public_key)}, now "
            f"{fingerprint(other.public_key)}); nothing was changed",
            hint="if that node really has a new key, add --replace",
        )
    entry = replace(old or Peer(other.user, other.host), public_key=key, role=role)
    if transport or entry.via:
        entry = replace(entry, via=transport.name if transport else None, address=None)
    if not entry.is_called(other.name):
        entry = replace(entry, user=other.user, host=other.host)
    if old and GRANTS[old.role] != GRANTS[role]:
        raise BadRequest(
            f"{old.name} has the role {old.role} on {box.name}, and would become {role}; nothing was changed",
            hint=f"first run 'sotbus unlink {old.name}' on {box.host}",
        )
    if old and (old.is_federated or options.allow is None):
        return replace(entry, same_user=False) if options.peer else entry
    default_route = role == Role.HUB and not any(peer.default_route for peer in box.peers)
    view = entry.view and role != Role.PEER
    return replace(entry, allow=GRANTS[role], same_user=same_user, view=view, default_route=default_route)


def _customized(entry: Peer, options: Options) -> Peer:
    if options.allow is not None:
        rights = GRANTS[entry.role]
        if oversight.is_eligible(entry):
            rights = (*rights, Right.OVERSEE)
        elif Right.OVERSEE in options.allow and not entry.same_user:
            raise oversight.not_own(entry.name, hint=f"choose from {','.join(rights)}")
        if extra := [right for right in options.allow if right not in rights]:
            raise BadRequest(
                f"--allow can only narrow the rights of {entry.name} ({entry.role}), which do not include "
                f"{', '.join(extra)}",
                hint=f"choose from {','.join(rights)}; 'sotbus keys trust' can grant more",
            )
        entry = replace(entry, allow=options.allow)
    if options.nickname is not None:
        entry = replace(entry, nickname=options.nickname or None)
    return entry if options.view is None else replace(entry, view=options.view)
