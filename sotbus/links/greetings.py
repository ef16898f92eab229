"""The checks of a peer's response to ``hello``. A link that fails one counts as down, although it is connected.

The peer's release must be one that this node links with. And the two nodes must know each other by their current names,
which a change of host name breaks.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from sotbus.machine.text import bounded
from sotbus.wire import subcodes
from sotbus.wire.link_states import LinkCause
from sotbus.wire.releases import OLDEST_LINKED, can_link

if TYPE_CHECKING:
    from sotbus.config.peers import Peer
    from sotbus.wire.response import Response

RENAME = "run 'sotbus link' for these two boxes again, which offers the rename"


class LinkProblem(NamedTuple):
    """The reason why a connected link is not used. The other fields are as in :class:`LinkStatus`.

    :param why: for the cause ``OUTDATED``, words that are true on both boxes, since the older one can only quote them.
    :param is_peer_old: the box to upgrade is the peer.
    """

    why: str
    cause: str = ""
    hint: str = ""
    misnamed: bool = False
    answers_as: str = ""
    is_peer_old: bool = False


class Greetings:
    """The results of checking each peer's last response to ``hello`` on its current connection.

    - ``agreed``: the peers that passed.
    - ``problems``: the problem of each peer that did not.

    :param here: this node's name, or ``""`` to check nothing.
    """

    def __init__(self, here: str) -> None:
        self._here = here
        self.agreed: set[str] = set()
        self.problems: dict[str, LinkProblem] = {}

    def is_due(self, node: str) -> bool:
        """Return whether a request to a peer must wait for a response to ``hello``."""
        return bool(self._here) and node not in self.agreed

    def is_too_old(self, node: str) -> bool:
        """Return whether a peer was found to run a release that this node does not link with."""
        return node in self.problems and self.problems[node].is_peer_old

    def note(self, peer: Peer, response: Response) -> None:
        """Check a response. A refusal that says nothing about releases, such as a rate limit, changes nothing."""
        if not self._here:
            return
        if response.ok or response.code == "unknown_op":
            release = str(response.payload.get("version") or "")
            problem = self._check_names(peer, response) if can_link(release) else self._too_old(peer, release)
        elif response.subcode == subcodes.OUTDATED:
            problem = LinkProblem(
                str(response.error), LinkCause.OUTDATED, "upgrade sotbus on this box, and run 'sotbus setup'"
            )
        else:
            return
        self.forget(peer.name)
        if problem:
            self.problems[peer.name] = problem
        else:
            self.agreed.add(peer.name)

    def note_too_old(self, peer: Peer, release: str) -> LinkProblem:
        """Record that a peer's request has come from a release that is too old, and return the problem."""
        if not self.is_too_old(peer.name):  # its response to ``hello`` may have named a release that its requests omit
            self.agreed.discard(peer.name)
            self.problems[peer.name] = self._too_old(peer, release)
        return self.problems[peer.name]

    def forget(self, node: str) -> None:
        """Drop the result for a peer whose connection or entry has changed."""
        self.agreed.discard(node)
        self.problems.pop(node, None)

    def _too_old(self, peer: Peer, release: str) -> LinkProblem:
        runs = bounded(release) or "an older release"
        why = f"sotbus must be upgraded on {peer.name}: it runs {runs}, and {self._here} needs {OLDEST_LINKED} or later"
        hint = f"upgrade sotbus on {peer.name}, and run 'sotbus setup' there"
        if peer.is_colleague:
            hint = f"ask {peer.user} to upgrade sotbus on {peer.name}, and to run 'sotbus setup' there"
        return LinkProblem(why, LinkCause.OUTDATED, hint, is_peer_old=True)

    def _check_names(self, peer: Peer, hello: Response) -> LinkProblem | None:
        """Compare the names. A link that carries only mail for handles needs none."""
        if not peer.is_federated:
            return None
        node = str(hello.payload.get("node") or "")
        if node and not peer.is_called(node):
            return LinkProblem(f"its name is now {bounded(node)}; {RENAME}", misnamed=True, answers_as=bounded(node))
        caller = str(hello.payload.get("caller") or "")
        if caller and caller.lower() != self._here.lower():
            return LinkProblem(f"it knows this node as {bounded(caller)}, not {self._here}; {RENAME}", misnamed=True)
        return None
