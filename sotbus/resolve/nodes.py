"""Which nodes the part of an address after its ``@`` selects (docs/addressing.md)."""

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
    """The names of the nodes with this name or nickname, else of all on this host. Only a user's case matters."""
    lower = selector.lower()
    exact = [
        one.name
        for one in nodes
        if lower == one.nickname.lower() or (lower == one.name.lower() and selector.startswith(one.user))
    ]
    return exact or [one.name for one in nodes if lower == one.host.lower()]


def may_select(selector: str, node: str) -> bool:
    """Whether a name or a host may select a node that is known only by its name."""
    return f".{node}".lower().endswith(f".{selector}".lower())
