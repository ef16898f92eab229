"""A client's settings: its time and size limits, and its topology.

The topology says which machine owns the comm folder, where the registry and the inboxes are. The owner is the *hub*,
and a machine that mounts the folder is a *guest*. See "The lock manager" in the sot-comm specification.
"""

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from sotbus.machine import system
from sotbus.machine.box import Box
from sotbus.wire.kinds import Role
from sotbus.wire.label import HUMAN
from sotbus.wire.message import MAX_TEXT_BYTES

COMMON_LEAF = "config.toml"
"""The name of the common config file, which every box that shares this home reads."""


ENDPOINT = "SOT_RELAY_ENDPOINT"
"""The environment variable with the address of the main machine (hub).

Setting it means that several machines take part, even if the config names no hub.
"""

WAKE_TEXT = True
"""Whether a wake shows short mail, which saves the agent a poll."""

WAKE_BUDGET = 30
"""How many wakes in a row, without the person, pause a session. It ends a loop of agents that answer each other."""

LOCK_WAIT_S = 10.0
"""How long a join, leave, spawn or work-state change waits for the registry lock (``SOT_LOCK_WAIT_SECS``)."""

TOUCH_WAIT_S = 1.0
"""How long a send or poll waits for the registry lock to update ``last_seen``, which is best effort."""

INBOX_LOCK_WAIT_S = 2.0
"""How long an append waits for the inbox lock (``SOT_INBOX_LOCK_WAIT_SECS``)."""

INBOX_READ_WAIT_S = 3.0
"""How long a reader waits for the shared inbox lock (``SOT_INBOX_READ_WAIT_SECS``)."""

MOUNT_WAIT_S = 10.0
"""How long a file system call may take, excluding waits for locks, before the mount counts as hung."""

WAIT_VARIABLES = {
    "lock_wait_s": "SOT_LOCK_WAIT_SECS",
    "inbox_lock_wait_s": "SOT_INBOX_LOCK_WAIT_SECS",
    "inbox_read_wait_s": "SOT_INBOX_READ_WAIT_SECS",
}
"""The environment variable that overrides each timeout of the config file."""


@dataclass(eq=False, repr=False)
class Topology:
    """The configuration that says which machine (the hub) owns the comm folder.

    Together with the folder's mount, it determines this machine's role.

    :param hub: the hub's host name, or None if the config names no hub.
    :param own_folder: treat this machine as its comm folder's owner on any mount, such as a container's overlay.
    :param relayed: whether the hub's address is given (``$SOT_RELAY_ENDPOINT``).
    """

    hub: str | None = None
    own_folder: bool = False
    relayed: bool = False

    def __post_init__(self) -> None:
        self.hub = self.hub or None

    @classmethod
    def of(cls, environ: Mapping[str, str], hub: str | None = None, own_folder: bool = False) -> "Topology":
        """Build the topology from the config's values and the environment."""
        return cls(hub, own_folder, bool(environ.get(ENDPOINT)))

    def at(self, folder: str, box: Box) -> "Topology":
        """Return the topology for the comm folder at the path ``folder``.

        :meth:`role_on` recognises a local disk by its lock manager. A Mac's lock manager does not name the file
        system, so there the mount decides.
        """
        if system.SHARES_FOLDERS or not self.configured or not box.file_system_of(folder).own_disk:
            return self
        return replace(self, own_folder=True)

    @property
    def configured(self) -> bool:
        """Whether a hub is configured, by name or by address. If not, this machine acts as the comm folder's owner."""
        return self.hub is not None or self.relayed

    @property
    def hub_name(self) -> str:
        """The hub's name for use in messages."""
        return self.hub or f"the hub at ${ENDPOINT}"

    def names(self, declared_host: str) -> bool:
        """Check whether a host is the topology's hub, ignoring case."""
        return self.hub is not None and self.hub.lower() == declared_host.lower()

    def role_on(self, identity: str | None, box: Box) -> str:
        """Return ``HUB`` if this machine owns the folder with its mailboxes, or ``GUEST`` if it mounts another's.

        The result is ``HUB`` if any of these holds: no hub (main machine) is configured; this machine is the configured
        hub; the folder is on a local disk; ``own_folder`` is set.

        :param identity: the string that says how this machine locks the inboxes, or None if that is unknown. Its first
            word names the folder's file system.
        """
        on_own_disk = box.file_systems.of_lock(identity).own_disk
        if not self.configured or self.own_folder or on_own_disk or self.names(box.declared_host):
            return Role.HUB
        return Role.GUEST

    def is_linked_on(self, identity: str | None, box: Box) -> bool:
        """Check whether this machine keeps its own mailboxes although another machine is configured as the main one.

        Such a machine exchanges mail with the main machine (the hub) over a link, instead of mounting its folder.
        """
        return self.configured and not self.names(box.declared_host) and self.role_on(identity, box) == Role.HUB

    def described_on(self, identity: str | None, box: Box) -> str:
        """Describe this machine's role (see :meth:`role_on`) in words, for text that is shown to the user.

        Return ``""`` if no main machine (hub) is configured.
        """
        if not self.configured:
            return ""
        if self.role_on(identity, box) == Role.GUEST:
            if identity is None:
                return f"this box counts as a guest of {self.hub_name}, because its mount is unknown"
            return f"this box is a guest of {self.hub_name}"
        if self.is_linked_on(identity, box):
            return f"this box is the hub of its own folder, and a linked box of {self.hub_name}"
        return "this box is the folder's hub"


NO_TOPOLOGY = Topology()
"""The default topology: a single box, which is its own hub."""


def config_pair(path: str, host: str) -> tuple[str, str]:
    """Return a host's own config file and the common one that it is read over, given the path of a config.

    ``<host>.toml`` and ``config.toml`` in one folder are such a pair, whichever is given. Any other file, such as
    ``lab.toml``, is a common one, and has ``lab.<host>.toml``.
    """
    folder, leaf = os.path.split(path)
    own_leaf = f"{host.replace('/', '_')}.toml"
    if leaf in (COMMON_LEAF, own_leaf):
        return os.path.join(folder, own_leaf), os.path.join(folder, COMMON_LEAF)
    return f"{path.removesuffix('.toml')}.{own_leaf}", path


@dataclass(kw_only=True, eq=False, repr=False)
class Settings:
    """A client's timeouts, limits and configured paths.

    Timeouts are in seconds, and ``max_text_bytes`` is in bytes of UTF-8. ``node_socket``, ``agent_socket`` and
    ``node_state`` are the configured paths, or None. ``terminal`` is the terminal program for spawned sessions.
    ``setup_record`` is the path of the file in which ``sotbus setup`` records what it did. ``autostart_config`` is the
    config file's path if commands may start the node on demand, and otherwise None. ``wake_text``, ``wake_budget`` and
    ``human_inbox`` are the config keys of those names.

    ``config_path`` is the config file in use; if it is None, the client starts no systemd unit. ``may_enrol`` says
    whether the client may give its host a node in a login pool. The host then gets a config file, and ``reread``
    updates the client from it. ``peer_roles`` reads the roles of the box's peers from its peers file.

    ``possible_sockets`` and ``possible_agent_socket`` are paths that were set for another comm folder than the
    client's. They are used only if their node turns out to serve the client's.
    """

    lock_wait_s: float = LOCK_WAIT_S
    touch_wait_s: float = TOUCH_WAIT_S
    inbox_lock_wait_s: float = INBOX_LOCK_WAIT_S
    inbox_read_wait_s: float = INBOX_READ_WAIT_S
    mount_wait_s: float = MOUNT_WAIT_S
    node_socket: str | None = None
    agent_socket: str | None = None
    node_state: str | None = None
    max_text_bytes: int = MAX_TEXT_BYTES
    terminal: str | None = None
    setup_record: str | None = None
    autostart_config: str | None = None
    wake_text: bool = WAKE_TEXT
    wake_budget: int = WAKE_BUDGET
    human_inbox: str = HUMAN
    config_path: str | None = None
    possible_sockets: list[str] = field(default_factory=list)
    possible_agent_socket: str | None = None
    may_enrol: bool = False
    reread: Callable[[], None] = lambda: None
    peer_roles: Callable[[], list[str]] = list

    @classmethod
    def of(cls, environ: Mapping[str, str], max_text_bytes: int = MAX_TEXT_BYTES, **configured: Any) -> "Settings":
        """Build the settings. Environment variables override the configured values, which override the defaults.

        :param configured: as for the constructor; None for a value that is not configured.

        A variable that is not a number of seconds is ignored.
        """
        configured["max_text_bytes"] = max_text_bytes
        values = {name: value for name, value in configured.items() if value is not None}
        for name, variable in WAIT_VARIABLES.items():
            wait_s = seconds(environ.get(variable, ""))
            if wait_s is not None:
                values[name] = wait_s
        return cls(**values)


def seconds(text: str) -> float | None:
    """Parse a decimal number of seconds, capped at one day. Return None if the text is not such a number."""
    whole, _, fraction = text.strip().partition(".")
    if (
        not whole.isascii()
        or not whole.isdigit()
        or len(whole) > 5
        or (fraction and not (fraction.isascii() and fraction.isdigit()))
    ):
        return None
    return min(float(f"{whole}.{fraction or 0}"), 86400.0)
