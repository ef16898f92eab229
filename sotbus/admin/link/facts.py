"""The facts that a box reports before a link is planned, and the change that it is then asked to make."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, fields, replace
from typing import Any

import tomlkit

from sotbus.admin.link import endpoints
from sotbus.config import peers, roaming
from sotbus.config.key import is_dotted
from sotbus.config.peers import Peer
from sotbus.config.peers_edit import peer_table
from sotbus.wire.fields import convert
from sotbus.wire.kinds import Role


@dataclass(frozen=True)
class LinkFacts:
    """A box's description of itself and its link settings, from which ``sotbus link`` plans a link.

    :param hub: the host name of the box that forwards this box's mail, from the config; ``""`` if not set.
    :param listen: the listen address in the config; ``""`` if not set.
    :param config: the path of the config file that linking will edit.
    :param hub_file: the config file that sets ``hub``.
    :param is_set_up: whether ``sotbus setup`` has recorded how to start the box's node.
    :param on_own_disk: whether the comm folder (``~/.sot-comm``) is on a local disk of the box.
    :param can_file: whether the box may append to inboxes directly. It may not if its way of locking them differs from
        the one named in the comm folder's file ``inbox-lock-manager``.
    :param needs_own_folder: whether a spoke would take its comm folder for another box's, as it is on no local disk.
    :param folder_obstacle: why the box must not declare that folder its own; ``""`` if it may.
    :param in_pool: whether the box is a host of a login pool.
    :param lock: the box's lock manager for its comm folder.
    :param folder_owner: if the box cannot file, the host that has set its comm folder up; ``""`` if unknown.
    :param inbox: ``human.inbox`` in the config.
    :param other_spokes: the names of its hub's other spokes that the box knows of, one on each line.

    *Errors*: ValueError or BadRequest for an invalid value.
    """

    user: str
    host: str
    public_key: str
    hub: str = ""
    listen: str = ""
    peers: tuple[Peer, ...] = ()
    config: str = ""
    hub_file: str = ""
    is_set_up: bool = True
    on_own_disk: bool = False
    can_file: bool = True
    needs_own_folder: bool = False
    folder_obstacle: str = ""
    in_pool: bool = False
    lock: str = ""
    folder_owner: str = ""
    inbox: str = ""
    other_spokes: str = ""

    def __post_init__(self) -> None:
        peers.split_node_name(self.name, self.user)
        if not peers.is_public_key(self.public_key):
            raise ValueError("invalid public key")
        if self.hub and not is_dotted(self.hub):
            raise ValueError("topology.hub is not a host name")
        if self.listen:
            endpoints.split(self.listen)

    @property
    def name(self) -> str:
        return f"{self.user}.{self.host}"

    @property
    def hub_entry(self) -> Peer | None:
        return next((peer for peer in self.peers if peer.role == Role.HUB), None)

    @property
    def hub_host(self) -> str:
        """The host name of this box's hub in lower case, or ``""`` if it has no hub. A box can be its own hub."""
        if self.hub_entry:
            return self.hub_entry.host.lower()
        has_spokes = any(peer.role in (Role.LINKED, Role.GUEST) for peer in self.peers)
        return (self.host if has_spokes else self.hub).lower()  # a renamed hub's config may have its former name

    def entry_for(self, other: LinkFacts) -> Peer | None:
        """Return this box's entry for another node: the one with its key, under any name, or else with its name."""
        by_key = (peer for peer in self.peers if peer.public_key and peer.public_key == other.public_key)
        return next(by_key, None) or self.entry_called(other.name)

    def entry_called(self, name: str) -> Peer | None:
        return next((peer for peer in self.peers if peer.is_called(name)), None)

    def to_json(self) -> dict[str, Any]:
        granted = [peer.name for peer in self.peers if peer.all_boxes]
        marked = roaming.marked_names(self.peers)
        return vars(self) | {"peers": write_peers(self.peers), "all_boxes": granted, "roaming": marked}

    @classmethod
    def from_json(cls, value: object) -> LinkFacts:
        """Validate and convert the result of :meth:`to_json`. *Errors*: ValueError, KeyError, BadRequest."""
        given = convert(dict, value)
        values = {
            field.name: convert(bool if field.type == "bool" else str, given[field.name]) for field in fields(cls)
        }
        granted = convert(list[str], given["all_boxes"])
        entries = roaming.apply_marks(read_peers(values["peers"]), convert(list[str], given["roaming"]))
        values["peers"] = tuple(replace(peer, all_boxes=peer.name in granted) for peer in entries)
        return cls(**values)


@dataclass(frozen=True)
class Change:
    """The settings that one box must write to make a link.

    :param entry: the entry to add to this box's peers file, which describes the other node.
    :param hub: the host name of the box that forwards mail (``topology.hub``); ``""`` if the two boxes are equals.
    :param listen: the address that this box listens on; ``""`` if it connects to the other box instead.
    :param former_name: the name under which this box has known the other node, if that differs from the entry's.
    :param former_hub: the value of ``topology.hub`` that ``hub`` replaces, if any.
    :param own_folder: whether to set ``topology.folder = "own"``.
    :param folder_obstacle: why that is not set although the box needs it.
    """

    entry: Peer
    hub: str = ""
    listen: str = ""
    former_name: str = ""
    former_hub: str = ""
    own_folder: bool = False
    folder_obstacle: str = ""


def is_same_node(old: Peer, new: Peer) -> bool:
    """Check whether a new entry replaces an old one, because it has its name or its key."""
    return old.is_called(new.name) or (bool(old.public_key) and old.public_key == new.public_key)


def may_reach(entries: Iterable[Peer], node: str) -> bool:
    """Check whether a box with these peers has a way to a node: a link with it, or a hub."""
    return any(peer.role == Role.HUB or peer.is_called(node) for peer in entries)


def write_peers(entries: Iterable[Peer]) -> str:
    """Serialise entries as the text of a peers file, so that the receiver validates them like one."""
    return tomlkit.dumps({peers.TABLE: {peer.name: peer_table(peer) for peer in entries}})


def read_peers(text: str) -> tuple[Peer, ...]:
    """Parse the result of :func:`write_peers`. *Errors*: ValueError."""
    entries, problems = peers.validate("its peers file", text.encode())
    if problems:
        raise ValueError(str(problems[0]))
    return entries
