"""The check that two linked nodes know each other by their current names, which a change of host name breaks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from sotbus.text import bounded

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.config.peers import Peer

REMEDY = "run 'sotbus link' for these two boxes again, which offers the rename"


class NameCheck:
    """The results of comparing the names in each peer's response to ``hello`` with this node's.

    - ``agreed``: the peers whose last response, on the current connection, showed no difference.
    - ``problems``: the difference and its remedy, for each peer whose last response showed one.
    - ``new_names``: the name that each of those peers gives itself, if it is not the one in the peers file.

    :param here: this node's name, or ``""`` to check nothing.
    """

    def __init__(self, here: str) -> None:
        self._here = here
        self.agreed: set[str] = set()
        self.problems: dict[str, str] = {}
        self.new_names: dict[str, str] = {}

    def is_due(self, peer: Peer) -> bool:
        """Return whether a request to a peer must wait for a response to ``hello``."""
        return bool(self._here) and peer.is_federated and peer.name not in self.agreed

    def note(self, peer: Peer, hello: Mapping[str, object]) -> None:
        """Record a response. It has no names if the peer is of an old release, or carries only mail for handles."""
        self.forget(peer.name)
        node, caller = (str(hello.get(key) or "") if self.is_due(peer) else "" for key in ("node", "caller"))
        if node and not peer.is_called(node):
            self.new_names[peer.name] = bounded(node)
            self.problems[peer.name] = f"its name is now {bounded(node)}; {REMEDY}"
        elif caller and caller.lower() != self._here.lower():
            self.problems[peer.name] = f"it knows this node as {bounded(caller)}, not {self._here}; {REMEDY}"
        else:
            self.agreed.add(peer.name)

    def forget(self, node: str) -> None:
        """Drop the result for a peer whose connection or entry has changed."""
        self.agreed.discard(node)
        self.problems.pop(node, None)
        self.new_names.pop(node, None)
