"""Finding and loading the config: a host's own file, read over the common one.

Each key is declared once, in :class:`Config`. :mod:`sotbus.config.schema` validates a file's content.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from sotbus.config import key, migrations
from sotbus.config.config_file import ConfigFile, merge
from sotbus.config.key import Key, setting
from sotbus.config.table import Problem, parse
from sotbus.errors import ConfigError
from sotbus.folder.settings import (
    COMMON_LEAF,
    INBOX_LOCK_WAIT_S,
    INBOX_READ_WAIT_S,
    LOCK_WAIT_S,
    MOUNT_WAIT_S,
    WAKE_BUDGET,
    WAKE_TEXT,
    config_pair,
)
from sotbus.machine.files import read_whole
from sotbus.wire.label import HUMAN
from sotbus.wire.message import MAX_TEXT_BYTES

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

STORAGE_PLUGINS = ("filesystem", "nfs")
AGENT_PLUGINS = ("claude", "codex", "pi", "opencode", "hermes", "antigravity")
DEFAULT_PLUGINS = (*STORAGE_PLUGINS, *AGENT_PLUGINS)
"""The default of ``plugins``: inboxes on local disks and NFS v4, and the supported coding agents."""

OPTION, VARIABLE, HOST_FILE, COMMON_FILE = "--config", "$SOTBUS_CONFIG", "file of this host", "common file"
"""The sources of the config file's path, in order of precedence."""

CLUSTER_PLUGIN, CLUSTERS = "slurm", "clusters"
"""The plugin, and the key of its table, that name the batch clusters which are reached over ssh."""

MAX_UNREAD, MAX_UNREAD_BYTES = 10_000, 64 << 20

MAX_HELD, MAX_HELD_BYTES = 10_000, 64 << 20
"""Limits on the unread messages and bytes of a mailbox in the node's state folder.

They keep mail that is queued for a closed conversation from filling the disk.
"""


class UnreadableConfig(ConfigError):
    """The file at ``path`` cannot be read. ``problem`` says so without its name."""

    def __init__(self, path: str, cause: OSError) -> None:
        self.path = path
        self.problem = f"cannot be read: {cause.strerror or cause}"
        super().__init__(f"{path}: {self.problem}")


class Config:
    """The typed settings of one box. Each attribute holds the value of a key in the file, or its default.

    ``path`` names the config, as ``--config`` would; it is None if there is no config file. ``own_path`` is this
    host's file, which commands change, and ``common_path`` the one below it; neither need exist. ``paths`` are the
    files that do, each read over the next, and ``files`` their content.

    ``plugins`` ends with the ``extra_plugins`` of all files. ``plugin_tables`` maps each plugin's name to its raw
    ``[plugin.NAME]`` table. ``given`` names the settings that the files set. ``ignored`` describes the unknown keys
    that were tolerated, except those in the plugins' tables.
    """

    plugins = setting("plugins", key.plugin_names, DEFAULT_PLUGINS, "plugins to load, in order")
    extra_plugins = setting("extra_plugins", key.plugin_names, (), "more plugins, loaded after those")
    hub = setting("topology.hub", key.host, None, "host name of the machine that owns the shared comm folder")
    own_folder = setting(
        "topology.folder", key.own_folder, False, "treat the comm folder as owned by this machine on any file system"
    )
    machine_id = setting("box.machine_id", key.machine_id, None, "a unique ID of 32 lower-case hex digits")
    comm_home = setting(
        "comm.home", key.absolute_path, None, "the comm folder, which holds the registry and the inboxes"
    )
    trust_owner = setting(
        "comm.trust_owner", key.user, None, "name or uid of another user whose comm folder may be used"
    )
    shared_locks = setting(
        "comm.shared_locks", key.mount_name, None, "type and source of a mount whose locks work between machines"
    )
    lock_wait_s = setting(
        "comm.lock_wait_s", key.seconds, LOCK_WAIT_S, "how long `join` and `leave` wait for the registry lock"
    )
    inbox_lock_wait_s = setting(
        "comm.inbox_lock_wait_s",
        key.seconds,
        INBOX_LOCK_WAIT_S,
        "how long `send` waits for a mailbox lock",
    )
    inbox_read_wait_s = setting(
        "comm.inbox_read_wait_s",
        key.seconds,
        INBOX_READ_WAIT_S,
        "how long `poll` waits for a mailbox lock",
    )
    mount_wait_s = setting(
        "comm.mount_wait_s",
        key.seconds,
        MOUNT_WAIT_S,
        "additional time for the file system to respond",
    )
    max_text_bytes = setting(
        "message.max_bytes", key.number_of_bytes, MAX_TEXT_BYTES, "maximum size of a message text, in bytes of UTF-8"
    )
    node_state = setting("node.state", key.absolute_path, None, "folder for the node's data")
    node_socket = setting("node.socket", key.absolute_path, None, "the node's main socket")
    max_unread = setting(
        "mail.max_unread",
        key.number,
        MAX_UNREAD,
        "maximum number of unread messages for a session ID or service; for other users, also for a handle",
    )
    max_unread_bytes = setting(
        "mail.max_bytes", key.number_of_bytes, MAX_UNREAD_BYTES, "maximum size of those unread messages, in bytes"
    )
    max_held = setting("mail.max_held", key.number, MAX_HELD, "maximum number of messages held for one peer")
    max_held_bytes = setting(
        "mail.max_held_bytes", key.number_of_bytes, MAX_HELD_BYTES, "maximum size of those held messages, in bytes"
    )
    receipts_days = setting("mail.receipts_days", key.number, 30, "how many days delivery receipts are kept")
    sender_per_min = setting(
        "limits.sender_per_min",
        key.number,
        600,
        "messages per minute to addresses, for each session or service, and for all anonymous scripts together",
    )
    anonymous_per_min = setting(
        "limits.anonymous_per_min",
        key.number,
        60,
        "messages per minute for each anonymous HTTP sender name",
    )
    peer_per_min = setting(
        "limits.peer_per_min", key.number, 6000, "requests per minute from a node with the role `peer`"
    )
    http_socket = setting("http.socket", key.flag, False, "serve HTTP on the Unix socket `http.sock`")
    http_listen = setting("http.listen", key.tcp_address, None, "serve HTTP on this TCP address")
    http_token_file = setting(
        "http.token_file", key.absolute_path, None, "file with the bearer token for requests over TCP"
    )
    wake_hook = setting("wake.hook", key.flag, True, "wake idle agents through their hooks")
    wake_command = setting(
        "wake.command", key.absolute_path, None, "program to run when nothing else can wake a session"
    )
    wake_text = setting(
        "wake.text", key.flag, WAKE_TEXT, "show short mail with the wake, so that the agent need not poll"
    )
    wake_budget = setting(
        "wake.budget",
        key.count,
        WAKE_BUDGET,
        "wakes in a row, without the person, after which a session is paused; 0 for no limit",
    )
    wake_retry = setting("wake.retry", key.flag, True, "wake an agent again after a usage limit or an outage")
    human_inbox = setting(
        "human.inbox", key.inbox_address, HUMAN, "name of the person's inbox, or its address on another node"
    )
    notify_text = setting("notify.text", key.flag, False, "include the start of a message's text in its notification")
    spawn_terminal = setting(
        "spawn.terminal", key.absolute_path, None, "terminal program for spawned sessions outside tmux"
    )
    remember_days = setting("node.remember_days", key.number, 90, "how many days an inactive session is remembered")
    node_autostart = setting(
        "node.autostart", key.flag, False, "let hooks and commands start the node that `sotbus setup` configured"
    )
    node_agent_socket = setting(
        "node.agent_socket", key.absolute_path, None, "the socket for requests that use addresses"
    )
    node_user = setting("node.user", key.node_user, None, "the user part of the node name")
    node_key_file = setting(
        "node.key_file", key.absolute_path, None, "the key pair that identifies this node to its peers"
    )
    all_boxes = setting(
        "link.all_boxes", key.public_keys, None, "colleagues' hubs whose link covers all boxes, each with its key"
    )
    roaming = setting("link.roaming", key.node_names, None, "colleagues' nodes that are often offline")

    def __init__(self, selected: str = "", host: str = "", *, lenient: bool = False) -> None:
        self.host = host
        self.is_lenient = lenient
        self.own_path = self.common_path = selected
        if selected and host:
            self.own_path, self.common_path = config_pair(selected, host)
        self.path: str | None = None
        self.paths: list[str] = []
        self.files: list[ConfigFile] = []
        self.plugin_tables: Mapping[str, Mapping[str, object]] = {}
        self.given: Collection[str] = ()
        self.ignored: Sequence[Problem] = ()

    def __repr__(self) -> str:
        return f"<Config {self.path or 'defaults'}>"

    @property
    def clusters(self) -> tuple[str, ...]:
        """The ssh destinations of the batch clusters, read without loading their plugin, which validates them."""
        names = self.plugin_tables.get(CLUSTER_PLUGIN, {}).get(CLUSTERS) if CLUSTER_PLUGIN in self.plugins else None
        return tuple([name for name in names if isinstance(name, str)]) if isinstance(names, list) else ()

    @property
    def listed_plugins(self) -> list[str]:
        """The plugins without the extra ones."""
        listing = self.source(("plugins",))
        return listing.names(("plugins",)) if listing else list(DEFAULT_PLUGINS)

    def reread(self) -> Config:
        """Load the same config again, with any file that has appeared since. *Errors*: ConfigError."""
        return load(self.common_path or None, self.host, lenient=self.is_lenient, may_be_missing=True)

    def source(self, keys: tuple[str, ...]) -> ConfigFile | None:
        """Return the file whose value of a key or table is in effect, or None if no file has it."""
        return next((file for file in self.files if file.get(keys) is not None), None)

    def locate(self, keys: tuple[str, ...]) -> tuple[str, int | None]:
        """Return the file and the line of a key or table, or else of the closest table above it that is there."""
        for end in range(len(keys), 0, -1):
            if file := self.source(keys[:end]):
                return file.locate(keys[:end])
        return self.path or "the config", None

    def locate_plugin(self, name: str) -> tuple[str, int | None]:
        """Return the file and the line of the list that enables a plugin."""
        for file in self.files:
            for keys in (("extra_plugins",), ("plugins",)):
                if name in file.names(keys):
                    return file.locate(keys)
        return self.locate(("plugins",))

    def tolerates(self, problem: Problem) -> bool:
        """Return whether a problem is only an unknown key that this reader ignores."""
        return problem.is_unknown and (self.is_lenient or migrations.is_supplement(problem.file))


KEYS = tuple(found for found in vars(Config).values() if isinstance(found, Key))

TABLES = tuple(dict.fromkeys(found.table for found in KEYS if found.table))
"""The tables that a config file may have, apart from ``[plugin.NAME]``."""


def config_folder(environ: Mapping[str, str]) -> str:
    """Return ``$XDG_CONFIG_HOME/sotbus``, or ``~/.config/sotbus`` if that is unset or relative (XDG base dirs)."""
    base = environ.get("XDG_CONFIG_HOME", "")
    return (base if os.path.isabs(base) else os.path.expanduser("~/.config")) + "/sotbus"


def peers_file(config_folder: str, declared_host: str) -> str:
    """Return the path of a box's peers file, which lists the other nodes that its node talks to."""
    return f"{config_folder}/{declared_host.replace('/', '_')}.peers.toml"


def pool_path(config_folder: str) -> str:
    """Return the path of the file that describes a login pool; see :mod:`sotbus.config.pool`."""
    return f"{config_folder}/pool.json"


def key_path(configured: str | None, config_folder: str, host: str) -> str:
    """Return the key file's path: ``configured`` if set, or else a file in the config folder.

    The default is named after the host, because several boxes may share a home folder.
    """
    return configured or f"{config_folder}/{host.replace('/', '_')}.key"


def cache_folder(environ: Mapping[str, str]) -> str:
    """Return ``$XDG_CACHE_HOME/sotbus``, or ``~/.cache/sotbus`` if that is unset or relative."""
    base = environ.get("XDG_CACHE_HOME", "")
    return (base if os.path.isabs(base) else os.path.expanduser("~/.cache")) + "/sotbus"


def is_there(path: str) -> bool:
    """Return whether a config file exists.

    *Errors*: ConfigError if that cannot be determined, so that the file's settings are never silently ignored.
    """
    try:
        os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError as error:
        raise UnreadableConfig(path, error) from error
    return True


def host_file(environ: Mapping[str, str], declared_host: str) -> str:
    """Return the path of a box's own config file. It is named after the host, since boxes may share a home."""
    return f"{config_folder(environ)}/{declared_host.replace('/', '_')}.toml"


def setup_record(environ: Mapping[str, str], declared_host: str) -> str:
    """Return the path of the file that records what ``sotbus setup`` did on this box, and how to start the node."""
    return host_file(environ, declared_host).removesuffix(".toml") + ".setup.json"


def candidates(
    environ: Mapping[str, str], declared_host: str, option: str | None = None
) -> tuple[tuple[str, str | None], ...]:
    """Return ``(source, path)`` for each way to select a config file, in order of precedence.

    The path is None for a source that is not set, such as an omitted ``--config`` option.
    """
    folder = config_folder(environ)
    at_home = os.path.isabs(folder)
    return (
        (OPTION, option or None),
        (VARIABLE, environ.get("SOTBUS_CONFIG") or None),
        (HOST_FILE, host_file(environ, declared_host) if at_home else None),
        (COMMON_FILE, f"{folder}/{COMMON_LEAF}" if at_home else None),
    )


def found(environ: Mapping[str, str], declared_host: str, option: str | None = None) -> tuple[str, str] | None:
    """Return the source and the path of the file that selects the config, or None if there is no config file.

    A file named by ``--config`` or ``$SOTBUS_CONFIG`` is returned even if it is missing; reading it then fails.

    *Errors*: ConfigError.
    """
    for way, path in candidates(environ, declared_host, option):
        if path is not None and (way in (OPTION, VARIABLE) or is_there(path)):
            return way, path
    return None


def find(environ: Mapping[str, str], declared_host: str, option: str | None = None) -> str | None:
    """Return the path of the config file that :func:`found` selects, or None if there is none.

    *Errors*: ConfigError.
    """
    first = found(environ, declared_host, option)
    return first[1] if first else None


def load_own(
    environ: Mapping[str, str],
    declared_host: str,
    option: str | None = None,
    *,
    lenient: bool = False,
    may_be_missing: bool = False,
) -> Config:
    """Load a box's settings, from the config that ``option`` or the environment selects.

    :param lenient: ignore unknown keys. For processes that outlive an upgrade, whose setup may write new ones.
    :param may_be_missing: allow a named config file to be missing, because the command will create it.

    *Errors*: :class:`ConfigError` for the first problem.
    """
    if named := option or environ.get("SOTBUS_CONFIG"):
        return load(named, declared_host, lenient=lenient, may_be_missing=may_be_missing)
    own = host_file(environ, declared_host)
    has_home = os.path.isabs(own)
    return load(own if has_home else None, declared_host, lenient=lenient, may_be_missing=True)


def load(path: str | None, host: str = "", *, lenient: bool = False, may_be_missing: bool = False) -> Config:
    """Load a config, as :func:`read` does. *Errors*: :class:`ConfigError` for the first problem."""
    config, problems = read(path, host, lenient=lenient, may_be_missing=may_be_missing)
    if problems:
        raise ConfigError(str(problems[0]))
    return config


def read(
    path: str | None, host: str = "", *, lenient: bool = False, may_be_missing: bool = False
) -> tuple[Config, list[Problem]]:
    """Read a config, and return its valid settings and all of its problems, in line order.

    :param path: a config file, or None for the defaults.
    :param host: the host whose pair of files to read (:func:`config_pair`). Without it, only ``path`` is read.

    *Errors*: :class:`ConfigError` if a file cannot be read at all.
    """
    config = Config(path or "", host, lenient=lenient)
    if not path:
        return config, []
    paths = [name for name in dict.fromkeys((config.own_path, config.common_path)) if is_there(name)]
    if os.path.basename(config.common_path) == COMMON_LEAF:
        config.path = paths[0] if paths else None
    elif path in paths:
        config.path = path
    if config.path is None and not may_be_missing:
        paths = [path]  # reading it gives the error
    if host:
        paths = migrations.with_supplement(paths, config.own_path, config.common_path)
    config.paths = paths
    parsed = list(map(_parse_file, paths))
    config.files = [file for file in parsed if isinstance(file, ConfigFile)]
    if problems := [problem for problem in parsed if isinstance(problem, Problem)]:
        return config, problems
    values, problems = merge(config.files, KEYS, DEFAULT_PLUGINS)
    config.given = values.keys()
    config.ignored = list(filter(config.tolerates, problems))
    for name, value in values.items():
        setattr(config, name, value)
    return config, [problem for problem in problems if not config.tolerates(problem)]


def _parse_file(path: str) -> ConfigFile | Problem:
    try:
        parsed = parse(path, read_whole(path))
    except OSError as error:
        raise UnreadableConfig(path, error) from error
    if isinstance(parsed, Problem):
        return parsed
    kind = migrations.Supplement if migrations.is_supplement(path) else ConfigFile
    return kind(path, *parsed)
