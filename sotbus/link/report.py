"""Describe the changes of a link for the user to confirm."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from sotbus.comm.settings import GUEST, HUB, LINKED, PEER
from sotbus.config.key_file import fingerprint
from sotbus.link import endpoints
from sotbus.link.facts import Change, Facts
from sotbus.setup.defaults import INBOX

ROLES = {HUB: "this box's hub", LINKED: "a linked box", GUEST: "a guest of this box's comm folder", PEER: "a peer"}


def describe(box: Facts, change: Change | None, title: str, inbox: Sequence[str] = ()) -> Iterator[str]:
    """Yield the plan for one box.

    :param change: None if its links stay as they are.
    :param inbox: the lines about the person's inbox.
    """
    yield f"On {box.name} ({title}):"
    for topic, text in (*(_link_rows(box, change) if change else ()), *_box_rows(box, inbox)):
        yield f"  {topic:<8} {text}"


def interfaces(listen: str) -> str:
    """Name the interfaces on which a listen address accepts connections."""
    host = endpoints.split(listen)[0]
    where = "all interfaces" if host in endpoints.ALL_INTERFACES else host
    return f"{where} (IPv4 and IPv6)" if host == "::" else where


def _link_rows(box: Facts, change: Change) -> Iterator[tuple[str, str]]:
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
    targets = f"; only for {', '.join(entry.targets) or 'no recipient'}" if entry.targets is not None else ""
    handles = "; also mail to any @handle" if entry.role != PEER else ""
    yield "grant", f"{', '.join(entry.allow or ()) or 'nothing'}{targets}{handles}"
    route = "; mail for other nodes is routed through it" if entry.default_route else ""
    apart = f"not looked up there, so they work while it is unreachable; use NAME@{entry.nickname or entry.host}"
    yield "names", f"bare names are {'looked up there' if entry.view else apart}{route}"
    if entry.hold_s:
        yield "hold", f"while it is unreachable, mail for it waits here for up to {entry.hold}"
    if entry.via:
        yield "via", entry.via if entry.address else f"{entry.via}; it dials this box"
    if entry.address:
        yield "dial", entry.address
    if change.listen:
        where, port = interfaces(change.listen), endpoints.split(change.listen)[1]
        yield "port", f"{'keep' if box.listen else 'open'} TCP port {port} on {where}, for trusted keys only"
    else:
        yield "port", "no new port opened" if box.listen else "no port opened"
    if change.own_folder:
        yield "folder", 'set [topology] folder = "own", because the hub does not share the comm folder'
    elif change.folder_obstacle:
        yield "folder", f"stay a guest of the comm folder, which the hub does not share: {change.folder_obstacle}"


def _box_rows(box: Facts, inbox: Sequence[str]) -> Iterator[tuple[str, str]]:
    yield from (("" if number else "inbox", line) for number, line in enumerate(inbox))
    copy = f" (a new copy of {box.copy_of}, which this host will stop reading)" if box.copy_of else ""
    yield "config", f"{box.config}{copy}{f', and {box.supplement}' if box.supplement else ''}"
    yield from (("", line) for line in box.new_settings.splitlines() if not (inbox and line.startswith(INBOX)))
    yield (
        "node",
        "reload it, or restart it if its config changes"
        if box.is_set_up
        else "set it up, start it and keep it running",
    )
