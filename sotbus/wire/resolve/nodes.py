"""Selection of nodes by the part of an address after the ``@`` (docs/addressing.md)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from sotbus.machine.text import similar_names

NODE_SIMILARITY = 0.75
"""The least similarity of a suggested node. It allows one wrong letter in a host of four."""


class KnownNode(NamedTuple):
    """This node or a peer. The user and the host are separate, because either may contain dots."""

    user: str
    host: str
    nickname: str = ""

    @property
    def name(self) -> str:
        return f"{self.user}.{self.host}"


def select(selector: str, nodes: Sequence[KnownNode]) -> list[str]:
    """Return the names of the nodes that match ``selector``, the part of an address after the ``@``.

    It is compared with each node's name (``USER.HOST``) and nickname. If none matches, it is compared with each node's
    host. Case is ignored, except in the ``USER`` part of a name.
    """
    lower = selector.lower()
    exact = [
        node.name
        for node in nodes
        if lower == node.nickname.lower() or (lower == node.name.lower() and selector.startswith(node.user))
    ]
    return exact or [node.name for node in nodes if lower == node.host.lower()]


def similar_nodes(selector: str, nodes: Sequence[KnownNode]) -> list[str]:
    """Return the names, nicknames and hosts that a mistyped selector may mean. Each selects exactly one node."""
    spellings = {text for node in nodes for text in (node.name, node.nickname, node.host) if text}
    return similar_names(selector, (text for text in spellings if len(select(text, nodes)) == 1), NODE_SIMILARITY)


def may_select(selector: str, node: str) -> bool:
    """Return whether ``selector``, the part of an address after the ``@``, could mean the node named ``node``.

    A node's name is ``USER.HOST``, and a selector is either that name or the host. Both user and host may contain dots,
    so any part of the name that follows a dot, up to the end, could be the host and matches.
    """
    return f".{node}".lower().endswith(f".{selector}".lower())
