"""Describe the changes of a link for the user to confirm."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from sotbus.admin.link import addresses, endpoints, grants, oversight, planning
from sotbus.admin.link.facts import Change, LinkFacts
from sotbus.admin.link.list_planning import ListPlan
from sotbus.config.key_file import fingerprint
from sotbus.config.peers import Peer
from sotbus.wire.kinds import Role

ROLES: dict[str, str] = {
    Role.HUB: "this box's hub",
    Role.LINKED: "a linked box",
    Role.GUEST: "a guest of this box's comm folder",
    Role.PEER: "a peer",
}


def describe(box: LinkFacts, change: Change | None, title: str, inbox: Sequence[str] = ()) -> Iterator[str]:
    """Yield the plan for one box.

    :param change: None if its links stay as they are.
    :param inbox: the lines about the person's inbox.
    """
    yield f"On {box.name} ({title}):"
    if change:
        yield from _format(_link_rows(box, change))
    yield from _format(_box_rows(box, inbox))


def describe_list(box: LinkFacts, plan: ListPlan, listen: str) -> Iterator[str]:
    """Yield the plan for a list of invitations, with one line for each person."""
    yield f"On {box.name} (this box):"
    yield from _format(_list_rows(box, plan, listen))
    if plan.changed:
        yield from _format(_box_rows(box, ()))
    yield from _format(plan.remarks)


def round_trip(node: str, peer: str, seconds: float) -> str:
    return f"{node} -> {peer}: round trip {seconds * 1000:.1f} ms"


def reboot_warning(host: str) -> str:
    return (
        f"On {host}: nothing starts the node after a reboot, so the link stays down until you use sotbus there. "
        "Run 'sotbus node restart' from an @reboot line in its crontab."
    )


def _format(rows: Iterable[tuple[str, str]]) -> Iterator[str]:
    return (f"  {topic:<8} {text}" for topic, text in rows)


def _list_rows(box: LinkFacts, plan: ListPlan, listen: str) -> Iterator[tuple[str, str]]:
    width = max((len(entry.name) for entry in plan.changed), default=0)
    for entry in plan.new:
        yield "trust", f"{entry.name:<{width}}  {_proof(entry)}  {entry.address or 'dials this box'}"
    for entry in plan.upgraded:
        yield "extend", f"{entry.name:<{width}}  {_proof(entry)}  to all boxes: {_rights(entry)}"
    if plan.kept:
        yield "keep", ", ".join(entry.name for entry in plan.kept)
    if plan.new:
        yield "grant", f"{_rights(plan.new[0])}, to each new node as a peer (another user)"
    yield from grants.describe(box, plan.changed)
    if not plan.new:
        return
    entry = plan.new[0]  # all have the same settings
    names = "looked up there" if entry.view else "not looked up there; use NAME@USER.HOST"
    yield "names", f"bare names are {names}"
    yield from addresses.describe(box, plan.new)
    yield "hold", f"while one is unreachable, mail for it waits here for up to {entry.hold_time}"
    yield from _outage_rows(plan.new)
    yield "port", _port(box, listen)


def _proof(entry: Peer) -> str:
    return fingerprint(entry.public_key) if entry.public_key else f"via {entry.via}"


def _outage_rows(colleagues: Sequence[Peer]) -> Iterator[tuple[str, str]]:
    if roaming := [entry.name for entry in colleagues if entry.roams]:
        yield "roaming", f"often offline, so an outage is not reported: {', '.join(roaming)}"
    if steady := [entry.name for entry in colleagues if not entry.roams]:
        yield "outages", f"reported while mail waits for {', '.join(steady)}"


def _rights(entry: Peer) -> str:
    targets = f"; only for {', '.join(entry.targets) or 'no recipient'}" if entry.targets is not None else ""
    handles = "; also mail to any @handle" if entry.role != Role.PEER else ""
    return f"{', '.join(entry.allow or ()) or 'nothing'}{targets}{handles}"


def _port(box: LinkFacts, listen: str) -> str:
    if not listen:
        return "no new port opened" if box.listen else "no port opened"
    port = endpoints.split(listen)[1]
    return f"{'keep' if box.listen else 'open'} TCP port {port} on {interfaces(listen)}, for trusted keys only"


def interfaces(listen: str) -> str:
    """Name the interfaces on which a listen address accepts connections."""
    host = endpoints.split(listen)[0]
    where = "all interfaces" if host in endpoints.ALL_INTERFACES else host
    return f"{where} (IPv4 and IPv6)" if host == "::" else where


def _link_rows(box: LinkFacts, change: Change) -> Iterator[tuple[str, str]]:
    entry = change.entry
    nickname = f', nicknamed "{entry.nickname}"' if entry.nickname else ""
    yield (
        "trust",
        f"{entry.name} as {ROLES[entry.role]} ({'same' if entry.same_user else 'another'} user){nickname}",
    )
    if change.former_name:
        yield "rename", f"{change.former_name}, which has the same key, to {entry.name}"
        yield "", f"(if {entry.host} is a copy of that box, stop and run 'sotbus keys new --replace' on the copy)"
    if change.former_hub:
        yield "rename", f"the hub in the config from {change.former_hub} to {change.hub}"
    if entry.public_key:
        yield "key", fingerprint(entry.public_key)
    yield "grant", _rights(entry)
    if not entry.is_federated:
        yield "", f"its entry has no 'allow'; to add that, run '{planning.grant_command(entry)}' on {box.host}"
    yield from oversight.describe(entry)
    yield from grants.describe(box, [entry])
    route = "; mail for other nodes is routed through it" if entry.default_route else ""
    selector = entry.name if entry.is_colleague else entry.host
    apart = f"not looked up there; use NAME@{entry.nickname or selector}"
    if entry.same_user:
        apart = "looked up there last, and only among handles"
    yield "names", f"bare names are {'looked up there' if entry.view else apart}{route}"
    yield from addresses.describe(box, [entry])
    if entry.hold_s:
        yield "hold", f"while it is unreachable, mail for it waits here for up to {entry.hold_time}"
    if entry.is_colleague:
        yield from _outage_rows([entry])
    if entry.via:
        yield "via", entry.via if entry.address else f"{entry.via}; it dials this box"
    if entry.address:
        yield "dial", entry.address
    yield "port", _port(box, change.listen)
    if change.own_folder:
        yield "folder", 'set [topology] folder = "own", because the hub does not share the comm folder'
    elif change.folder_obstacle:
        yield "folder", f"stay a guest of the comm folder, which the hub does not share: {change.folder_obstacle}"


def _box_rows(box: LinkFacts, inbox: Sequence[str]) -> Iterator[tuple[str, str]]:
    yield from (("" if number else "inbox", line) for number, line in enumerate(inbox))
    yield "config", box.config
    yield (
        "node",
        "reload it, or restart it if its config changes"
        if box.is_set_up
        else "set it up, start it and keep it running",
    )
