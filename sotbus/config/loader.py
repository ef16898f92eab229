"""Finding and loading the config file and its supplement. Each key is declared once, in :class:`Config`.

The supplement is a second file for each host, which releases before 0.4.0 do not read, and in which unknown keys are
ignored. It holds what an older release would refuse in the config file (:mod:`sotbus.config.editing`).

Every command reads the file first, so a file without keys (only comments and bare headers, as ``sotbus init`` writes
it) is read without a TOML parser. :mod:`sotbus.config.schema` validates the content.
"""

from __future__ import annotations

import os

from sotbus.comm.settings import INBOX_LOCK_WAIT_S, INBOX_READ_WAIT_S, LOCK_WAIT_S, MOUNT_WAIT_S, WAKE_BUDGET, WAKE_TEXT
from sotbus.config import key
from sotbus.config.key import Key, setting
from sotbus.errors import ConfigError
from sotbus.files import read_whole
from sotbus.label import HUMAN
from sotbus.package import bundled_plugins
from sotbus.wire.message import MAX_TEXT_BYTES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Mapping, Sequence

    from sotbus.config.config_file import ConfigFile
    from sotbus.config.table import Problem

DEFAULT_PLUGINS = bundled_plugins("lock_manager", "harness")
"""The plugins loaded by default: file locking for local disks and NFS v4, and the supported coding agents."""

OPTION, VARIABLE, HOST_FILE, COMMON_FILE = "--config", "$SOTBUS_CONFIG", "file of this host", "common file"
"""The sources of the config file's path, in order of precedence."""

COMMON_LEAF = "config.toml"
"""The name of the common config file, read by every box that shares this home and has no file of its own."""

SUPPLEMENT_ENDING = ".supplement.toml"

CLUSTER_PLUGIN, CLUSTERS = "slurm", "clusters"
"""The plugin, and the key of its table, that name the batch clusters which are reached over ssh."""

MAX_UNREAD, MAX_UNREAD_BYTES = 10_000, 64 << 20

MAX_HELD, MAX_HELD_BYTES = 10_000, 64 << 20
"""Limits on the unread messages and bytes of a mailbox in the node's state folder.

They keep mail that is queued for a closed conversation from filling the disk.
"""

_TEXT = bytes([0x09, 0x0A, *range(0x20, 0x7F), *range(0x80, 0x100)])
"""The bytes allowed in a TOML comment, plus newline."""


class UnreadableConfig(ConfigError):
    """The file at ``path`` cannot be read. ``problem`` says so without its name."""

    def __init__(self, path: str, cause: OSError) -> None:
        self.path = path
        self.problem = f"cannot be read: {cause.strerror or cause}"
        super().__init__(f"{path}: {self.problem}")


class Config:
    """The typed settings of one box. Each attribute holds the value of a key in the file, or its default.

    ``path`` is the config file, or None if there is none. ``supplement`` is the path of its supplement, which need not
    exist. ``files`` are those of the two that set anything. ``plugin_tables`` maps each plugin's name to its raw
    ``[plugin.NAME]`` table. ``given`` names the settings that the files set. ``ignored`` describes the supplement's
    unknown keys, except those in the plugins' tables.
    """

    plugins = setting("plugins", key.plugin_names, DEFAULT_PLUGINS, "plugins to load, in order")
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

    def __init__(self, path: str | None = None, supplement: str | None = None) -> None:
        self.path, self.supplement = path, supplement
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

    def source(self, keys: tuple[str, ...]) -> ConfigFile | None:
        """Return the file whose value of a key or table is in effect, or None if neither file has it."""
        return next((file for file in self.files if file.get(keys) is not None), None)

    def locate(self, keys: tuple[str, ...]) -> tuple[str, int | None]:
        """Return the file and the line of a key or table, or else of the closest table above it that is there."""
        for end in range(len(keys), 0, -1):
            if file := self.source(keys[:end]):
                return file.locate(keys[:end])
        return self.path or "the config", None

    def locate_plugin(self, name: str) -> tuple[str, int | None]:
        """Return the file and the line of the list that enables a plugin."""
        listing = (file for file in self.files if isinstance(names := file.get(("plugins",)), list) and name in names)
        return next(listing, self).locate(("plugins",))

    def tolerates(self, problem: Problem) -> bool:
        """Return whether a problem is only an unknown key in the supplement, which a later release may have written."""
        return problem.is_unknown and problem.file == self.supplement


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


def supplement_file(environ: Mapping[str, str], declared_host: str, config: str | None = None) -> str:
    """Return the path of a box's supplement to a config file: ``<host>.supplement.toml`` in that file's folder.

    If the config file is named neither ``config.toml`` nor after the host, its name comes first, as in
    ``lab.<host>.supplement.toml``. But a file that is another host's config has that host's supplement.
    """
    own = host_file(environ, declared_host)
    folder, leaf = os.path.split(config or own)
    plain = os.path.basename(own).removesuffix(".toml") + SUPPLEMENT_ENDING
    if leaf in (COMMON_LEAF, os.path.basename(own)):
        return os.path.join(folder, plain)
    stem = os.path.join(folder, leaf.removesuffix(".toml"))
    return stem + SUPPLEMENT_ENDING if os.path.lexists(stem + SUPPLEMENT_ENDING) else f"{stem}.{plain}"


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
    """Return the source and the path of the config file to read, or None if there is no config file.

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
    cached: bool = False,
    may_be_missing: bool = False,
) -> Config:
    """Load a box's settings: the config file that :func:`found` selects, and its supplement.

    :param cached: use the cache of parsed files, which is faster but may write to the cache folder.
    :param may_be_missing: allow a named config file to be missing, because the command will create it.

    *Errors*: :class:`ConfigError` for the first problem.
    """
    path = find(environ, declared_host, option)
    supplement = supplement_file(environ, declared_host, path)
    if may_be_missing and path is not None and not os.path.lexists(path):
        path = None
    has_place = path is not None or os.path.isabs(supplement)  # without a home folder, the path is relative
    return load(path, cache_folder(environ) if cached else None, supplement if has_place else None)


def load(path: str | None, cache: str | None = None, supplement: str | None = None) -> Config:
    """Load the named files, as :func:`read` does. *Errors*: :class:`ConfigError` for the first problem."""
    config, problems = read(path, cache, supplement)
    if problems:
        raise ConfigError(str(problems[0]))
    return config


def read(path: str | None, cache: str | None = None, supplement: str | None = None) -> tuple[Config, list[Problem]]:
    """Read a config file and its supplement, and return their valid settings and all of their problems, in line order.

    :param path: the config file, or None for the defaults.
    :param cache: the cache folder (:mod:`sotbus.config.document_cache`), or None to parse the files each time.
    :param supplement: a file that need not exist.

    *Errors*: :class:`ConfigError` if a file cannot be read at all.
    """
    config, contents = Config(path, supplement), {}
    for name in (path, supplement if supplement and is_there(supplement) else None):
        try:
            if name is not None and not has_no_key(data := read_whole(name)):
                contents[name] = data
        except OSError as error:
            raise UnreadableConfig(str(name), error) from error
    if not contents:
        return config, []
    from sotbus.config.config_file import merge, parse_files

    config.files, problems = parse_files(contents, cache)
    if problems:
        return config, problems
    values, problems = merge(config.files, supplement, KEYS, DEFAULT_PLUGINS)
    config.given, config.ignored = values.keys(), list(filter(config.tolerates, problems))
    for name, value in values.items():
        setattr(config, name, value)
    return config, [problem for problem in problems if not config.tolerates(problem)]


def has_no_key(data: bytes) -> bool:
    """Return whether a config file is valid and sets nothing, without using a TOML parser.

    Such a file has only blank lines, comments and headers of known tables, with no header repeated.
    """
    data = data.replace(b"\r\n", b"\n")
    lines = [text for line in data.split(b"\n") if (text := line.strip(b" \t")) and text[:1] != b"#"]
    if len({f"[{table}]".encode() for table in TABLES}.intersection(lines)) < len(lines):
        return False
    try:
        data.decode("utf-8")
    except UnicodeDecodeError:
        return False
    return not data.translate(None, _TEXT)
