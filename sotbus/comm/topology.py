"""The roles of a box towards its comm folder: the folder's hub, a guest of another box's folder, or a linked box.

See "The lock manager" in the sot-comm specification.
"""

from __future__ import annotations

from sotbus.machine import file_systems

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

HUB = "hub"
"""Owns the comm folder and writes its lock record."""

GUEST = "guest"
"""Works in a folder that another box owns, and never writes its record."""

LINKED = "linked"
"""Has a folder of its own, and a link to the hub."""

PEER = "peer"
"""Another node that is neither of these; no mail goes between the two."""

ENDPOINT = "SOT_RELAY_ENDPOINT"
"""The variable with the hub's address; a box that has one is part of a topology, named or not."""


class Topology:
    """Who owns the comm folder, by config and environment. A box's role depends on the folder's mount too.

    :param hub: the declared host of the box that owns the topology's comm folder, or None.
    :param own_folder: whether this box owns its comm folder whatever its mount is, as on a container's overlay.
    :param relayed: whether the hub's address is given (``$SOT_RELAY_ENDPOINT``).
    """

    __slots__ = ("hub", "own_folder", "relayed")

    def __init__(self, hub: str | None = None, own_folder: bool = False, relayed: bool = False) -> None:
        self.hub = hub or None
        self.own_folder = own_folder
        self.relayed = relayed

    @classmethod
    def of(cls, environ: Mapping[str, str], hub: str | None = None, own_folder: bool = False) -> Topology:
        """The topology of the config's values and this environment."""
        return cls(hub, own_folder, bool(environ.get(ENDPOINT)))

    @property
    def configured(self) -> bool:
        """Whether there is a topology. Without one a command acts as the hub."""
        return self.hub is not None or self.relayed

    @property
    def hub_name(self) -> str:
        """The topology's hub as a message names it."""
        return self.hub or f"the hub at ${ENDPOINT}"

    def names(self, declared_host: str) -> bool:
        """Whether this host is the topology's hub; hosts compare without case."""
        return self.hub is not None and self.hub.lower() == declared_host.lower()

    def role(self, identity: str | None, declared_host: str) -> str:
        """``HUB`` or ``GUEST``. Under a topology, a box is a guest unless it is the named hub or owns the folder.

        :param identity: that of this box's lock manager for the folder's inboxes now; None if it is unknown.
        """
        on_own_disk = file_systems.of_lock(identity).own_disk
        if not self.configured or self.own_folder or on_own_disk or self.names(declared_host):
            return HUB
        return GUEST

    def is_linked(self, identity: str | None, declared_host: str) -> bool:
        """Whether this box is a linked box: the hub of its own folder, and another one is the topology's hub."""
        return self.configured and not self.names(declared_host) and self.role(identity, declared_host) == HUB

    def described(self, identity: str | None, declared_host: str) -> str:
        """The role as a clause for a message; ``""`` if no topology is configured."""
        if not self.configured:
            return ""
        if self.role(identity, declared_host) == GUEST:
            if identity is None:
                return f"this box counts as a guest of {self.hub_name}, because its mount is unknown"
            return f"this box is a guest of {self.hub_name}"
        if self.is_linked(identity, declared_host):
            return f"this box is the hub of its own folder, and a linked box of {self.hub_name}"
        return "this box is the folder's hub"


NO_TOPOLOGY = Topology()
"""One box for itself."""
