"""Planning of the links with everybody in a list of invitations. These functions do no I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from statistics import mode

from sotbus.admin.link import grants, planning
from sotbus.admin.link.facts import LinkFacts
from sotbus.admin.link.invitation import ListedNode
from sotbus.admin.link.planning import Options
from sotbus.admin.link.transports import LinkTransport
from sotbus.config.config_edit import DEFAULT
from sotbus.config.key_file import fingerprint
from sotbus.config.peers import Peer
from sotbus.errors import BadRequest


@dataclass
class ListPlan:
    """The effect of a list on one box.

    :param new: the entries to add.
    :param upgraded: the existing entries that get the grant for all boxes.
    :param kept: the listed entries that stay as they are.
    :param remarks: rows for the user, about the lines that are skipped and the entries that differ from the list.
    """

    new: list[Peer] = field(default_factory=list)
    upgraded: list[Peer] = field(default_factory=list)
    kept: list[Peer] = field(default_factory=list)
    remarks: list[tuple[str, str]] = field(default_factory=list)

    @property
    def changed(self) -> list[Peer]:
        return [*self.new, *self.upgraded]

    @property
    def linked(self) -> list[Peer]:
        return [*self.changed, *self.kept]


def find_own(box: LinkFacts, invitations: Sequence[ListedNode]) -> ListedNode | None:
    """Return the invitation with the present name and key of ``box``."""
    for listed in invitations:
        if listed.node.name == box.name and listed.node.public_key == box.public_key:
            return listed
    return None


def choose_transport(invitations: Sequence[ListedNode], own: ListedNode | None) -> str:
    """Return the plugin over which a box links with a list: that of its own line, or else of most lines."""
    return own.via if own else mode(listed.via for listed in invitations)


def plan(
    box: LinkFacts,
    invitations: Sequence[ListedNode],
    listen: str,
    options: Options,
    transport: LinkTransport | None = None,
) -> ListPlan:
    """Plan the entries that ``box`` adds for a list. No existing entry changes, except that it may get the grant.

    :param listen: the address on which ``box`` has offered to listen, or ``""``.
    :param transport: the plugin that carries the links, unless that is the default one. Other lines are skipped.

    *Errors*: BadRequest, which names the line.
    """
    if options.all_boxes and box.hub_entry:
        grants.grant(box, Peer("", ""))  # refused whatever the list holds
    planned = ListPlan()
    own = find_own(box, invitations)
    for listed in invitations:
        if listed is own:
            continue
        if remark := _why_skipped(box, listed, listen, transport):
            planned.remarks.append(remark)
            continue
        if not box.entry_for(listed.node):
            _check_unique(listed, invitations)
        so_far = replace(box, peers=grants.with_entries(box.peers, planned.changed, box.user))
        try:
            _include(planned, so_far, listed, listen, options, transport)
        except BadRequest as error:
            raise BadRequest(f"line {listed.line} ({listed.node.name}): {error}", hint=error.hint) from error
    planned.remarks += _unmarked_rows([*planned.upgraded, *planned.kept], options)
    planned.remarks += _unlisted_rows(box, invitations)
    planned.remarks += _shared_address_rows(invitations)
    return planned


def _include(
    planned: ListPlan,
    box: LinkFacts,
    listed: ListedNode,
    listen: str,
    options: Options,
    transport: LinkTransport | None,
) -> None:
    old = box.entry_for(listed.node)
    if old is None:
        planned.new.append(planning.plan_invited(box, listed.node, listed.address, listen, options, transport).entry)
        return
    if options.all_boxes and not old.all_boxes:
        planned.upgraded.append(grants.grant(box, old))
    else:
        planned.kept.append(old)
    if listed.address and listed.address != old.address:
        planned.remarks.append(_differs(listed, f"has another address, {listed.address}"))


def _why_skipped(
    box: LinkFacts, listed: ListedNode, listen: str, transport: LinkTransport | None
) -> tuple[str, str] | None:
    node = listed.node
    old = box.entry_for(node)
    who = f"{node.name} (line {listed.line})"
    if node.public_key == box.public_key or node.name == box.name:
        return "differs", f"{who} has only the name or only the key of this box; remove that line"
    if old and not old.is_colleague:
        return "skip", f"{who} is your own box"
    if node.user == box.user:
        return "skip", f"{who} has your user name; if it is another person's, use 'sotbus link --accept'"
    if listed.via != (transport.name if transport else DEFAULT):
        return "skip", f"{who} invites over {listed.via}; exchange invitations with 'sotbus link --accept'"
    if old is None:
        has_listener = listed.address or listen or (transport and transport.own_address)
        return None if has_listener else ("skip", f"{who} does not listen, and nor does this box")
    if transport and old.via != transport.name:
        return _differs(listed, "is linked over another transport", " --replace")
    if transport and not transport.method.needs_key:
        return None
    if not old.public_key:
        return "differs", f"{who} stays linked without a key, over another transport"
    if old.public_key != node.public_key:
        options = " --replace --all-boxes" if old.all_boxes else " --replace"
        return _differs(listed, f"has another key, {fingerprint(node.public_key)}", options)
    if not old.is_called(node.name):
        return _differs(listed, f"is a new name for {old.name}")
    return None


def _differs(listed: ListedNode, how: str, option: str = "") -> tuple[str, str]:
    remedy = f"only 'sotbus link --accept INVITATION{option}' changes that"
    return "differs", f"{listed.node.name} (line {listed.line}) {how}; {remedy}"


def _check_unique(listed: ListedNode, invitations: Sequence[ListedNode]) -> None:
    """Check that no other line has a newcomer's name or key, since either line could be the right one."""
    node = listed.node
    for other in invitations:
        has_name = Peer(node.user, node.host).is_called(other.node.name)
        if other is not listed and (has_name or other.node.public_key == node.public_key):
            raise BadRequest(
                f"line {listed.line} and line {other.line} give {node.name} two {'keys' if has_name else 'names'}; "
                "nothing was changed",
                hint=f"ask {node.user} which is right, and remove the other line",
            )


def _unmarked_rows(existing: Sequence[Peer], options: Options) -> Iterator[tuple[str, str]]:
    """Yield a row about the existing links to which ``--roaming`` does not spread."""
    names = [peer.name for peer in existing if not peer.roams]
    if options.roaming and names:
        remedy = "only 'sotbus keys trust NODE --roaming' changes that"
        yield "differs", f"linked before, and still expected to be up: {', '.join(names)}; {remedy}"


def _unlisted_rows(box: LinkFacts, invitations: Sequence[ListedNode]) -> Iterator[tuple[str, str]]:
    listed = [box.entry_for(invited.node) for invited in invitations]
    colleagues = [peer for peer in box.peers if peer.is_colleague]
    if names := [peer.name for peer in colleagues if peer not in listed]:
        yield "differs", f"linked, but not in the list: {', '.join(names)}; only 'sotbus unlink NODE' removes a link"


def _shared_address_rows(invitations: Sequence[ListedNode]) -> Iterator[tuple[str, str]]:
    first: dict[str, LinkFacts] = {}
    for listed in invitations:
        holder = first.setdefault(listed.address.lower(), listed.node)
        if listed.via == DEFAULT and listed.address and holder.user != listed.node.user:
            clash = f"{holder.name} and {listed.node.name} both offer {listed.address}"
            yield "warning", f"{clash}; one of them must invite again with --port"
