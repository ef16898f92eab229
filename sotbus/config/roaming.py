"""The marks of the colleagues who are often offline although they have an address (:attr:`Peer.roams`).

[link]
roaming = ["bob.laptop"]
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from sotbus.config.editing import ConfigEdit
    from sotbus.config.peers import Peer

KEY = ("link", "roaming")


def apply_marks(peers: Iterable[Peer], names: Collection[str]) -> tuple[Peer, ...]:
    """Return the peers, with ``marked_roaming`` set on exactly the colleagues that have one of these names."""
    return tuple(replace(peer, marked_roaming=peer.is_colleague and any(map(peer.is_called, names))) for peer in peers)


def marked_names(peers: Iterable[Peer]) -> list[str]:
    """Return the value of ``[link] roaming`` for these peers."""
    return sorted(peer.name for peer in peers if peer.marked_roaming)


def save(names: list[str], config: ConfigEdit) -> None:
    """Write these marks, and delete all others."""
    config.set_list(KEY, names)
