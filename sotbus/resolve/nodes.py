"""Selection of nodes by the part of an address after the ``@`` (docs/addressing.md)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class KnownNode(NamedTuple):
    """This node or a peer. The user and the host are separate, because either may contain dots."""

    user: str
    host: str
    nickname: str = ""

    @property
    def name(self) -> str:
        return f"{self.user}.{self.host}"


def select(selector: str, nodes: Sequence[KnownNode]) -> list[str]:
    """Return the names of the nodes whose name or nickname is ``selector``, or else of those whose host is.

    Only the user part of a name is case-sensitive.
    """
    lower = selector.lower()
    exact = [
        node.name
        for node in nodes
        if lower == node.nickname.lower() or (lower == node.name.lower() and selector.startswith(node.user))
    ]
    return exact or [node.name for node in nodes if lower == node.host.lower()]


def may_select(selector: str, node: str) -> bool:
    """Check whether the part of an address after the ``@`` (a node name or a host) could mean this node name.

    A name alone does not show where the user ends and the host begins, so any suffix after a dot matches.
    """
    return f".{node}".lower().endswith(f".{selector}".lower())
