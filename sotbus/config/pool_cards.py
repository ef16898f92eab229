"""The cards through which the nodes of a login pool learn each other's keys (docs/adr/0021-login-pools.md).

A card is a peers file with one entry: the one that the other hosts should have for its writer. Each host writes only
its own card and its own peers file, so hosts that enrol at once need no lock between them.
"""

from __future__ import annotations

from dataclasses import replace

from sotbus.config import peers, peers_edit
from sotbus.config.peers import Peer, Right
from sotbus.config.pool import card_path, members
from sotbus.errors import ConfigError, SotbusError
from sotbus.folder.folder import SharedFiles
from sotbus.wire.kinds import Role


def read_card(config_folder: str, host: str) -> Peer | None:
    """Return the entry on a host's card, or None if the host is not enrolled. *Errors*: ConfigError."""
    return next(iter(peers.read(card_path(config_folder, host))), None)


def is_pooled(config_folder: str, host: str, node: str) -> bool:
    """Return whether the login pool would make the link of ``host`` with a node again. *Errors*: ConfigError."""
    hosts = members(config_folder)
    if host not in hosts:
        return False
    cards = (read_card(config_folder, member) for member in hosts)
    return any(card and card.is_called(node) for card in cards)


def require_removable(config_folder: str, host: str, node: str) -> None:
    """Check that :func:`is_pooled` is false. *Errors*: SotbusError."""
    if is_pooled(config_folder, host, node):
        raise SotbusError(
            f"{node} is linked through the login pool; nothing was changed",
            hint="run 'sotbus setup --pool' with a pattern that leaves a host out, or 'sotbus setup --no-pool'",
        )


def trust_members(files: SharedFiles, config_folder: str, host: str) -> None:
    """Copy the cards that concern ``host`` to its peers file: the first host's, or on that host all the others.

    An existing entry keeps its rights, its nickname and its transport.

    *Errors*: OSError; ConfigError for the first unusable card, after the others were copied.
    """
    path, own = peers.peers_file(config_folder, host), read_card(config_folder, host)
    known, problems = peers.read(path), []
    for member in members(config_folder) if own else ():
        try:
            card = read_card(config_folder, member)
            if own and card and (card.role == Role.HUB) != (own.role == Role.HUB):
                old = next((peer for peer in known if peer.is_called(card.name)), None)
                if (new := _updated(old, card)) != old:
                    peers_edit.put(files, path, new)
        except ConfigError as error:
            problems.append(error)
    if problems:
        raise problems[0]


def _updated(old: Peer | None, card: Peer) -> Peer:
    if old is None:
        return card.with_rights(Right.OVERSEE)  # no card has it, so that an existing entry never gains it
    if (old.role, card.role) != (Role.LINKED, Role.GUEST) and old.role != card.role:  # its rights were for another role
        return card
    kept = replace(old, role=card.role, view=False)
    if old.via:
        return kept
    return replace(kept, public_key=card.public_key, address=card.address or old.address)
