"""The configuration file: its keys, each declared once in :class:`Config`, where it is found, and its settings.

A file without any key (comments and bare headers, as ``sotbus init`` writes it) is read without a TOML parser, because
every command reads it first. :mod:`sotbus.config.schema` validates what is in a file.
"""

from __future__ import annotations

import os

from sotbus.comm.settings import INBOX_LOCK_WAIT_S, INBOX_READ_WAIT_S, LOCK_WAIT_S, MOUNT_WAIT_S
from sotbus.config import key
from sotbus.config.key import Key, setting
from sotbus.errors import ConfigError
from sotbus.wire.message import MAX_TEXT_BYTES

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from sotbus.config.table import Lines, Problem

DEFAULT_PLUGINS = ("filesystem", "nfs", "claude", "codex")
"""Folders on this box's own disk, and on an NFS v4 mount; the sessions of two coding agents."""

OPTION, VARIABLE, HOST_FILE, COMMON_FILE = "--config", "$SOTBUS_CONFIG", "file of this host", "common file"
"""How a file is found, in this order."""

COMMON_LEAF = "config.toml"
"""The name of the common file, which every box with this home reads that has no file of its own."""

MAX_UNREAD, MAX_UNREAD_BYTES = 10_000, 64 << 20
"""Bounds of a mailbox of the state folder (decisions, Bounds of a state mailbox)."""

_TEXT = bytes([0x09, 0x0A, *range(0x20, 0x7F), *range(0x80, 0x100)])
"""The bytes that may be in a TOML comment, and newline."""


class Config:
    """Typed settings of one box: a key of the file each, and its default where the file does not have it.

    ``path`` is the file that was read, or None for defaults alone; ``plugin_tables`` has each ``[plugin.NAME]`` by
    name, as it is in the file; ``given`` names the settings that are in it.
    """

    plugins = setting("plugins", key.plugin_names, DEFAULT_PLUGINS, "the plugins to load, in this order")
    hub = setting("topology.hub", key.host, None, "the host name of the box that owns the shared comm folder")
    own_folder = setting(
        "topology.folder", key.own_folder, False, "this box owns its comm folder, whatever file system it is on"
    )
    machine_id = setting("box.machine_id", key.machine_id, None, "32 lower-case hex digits that no other box has")
    comm_home = setting("comm.home", key.absolute_path, None, "the comm folder")
    trust_owner = setting(
        "comm.trust_owner", key.user, None, "another user, by name or uid, whose comm folder may be used"
    )
    lock_wait_s = setting(
        "comm.lock_wait_s", key.seconds, LOCK_WAIT_S, "seconds that `join` and `leave` wait for the registry"
    )
    inbox_lock_wait_s = setting(
        "comm.inbox_lock_wait_s",
        key.seconds,
        INBOX_LOCK_WAIT_S,
        "seconds that `send` waits for the recipient's mailbox",
    )
    inbox_read_wait_s = setting(
        "comm.inbox_read_wait_s",
        key.seconds,
        INBOX_READ_WAIT_S,
        "seconds that `poll` waits for a mailbox that is being written",
    )
    mount_wait_s = setting(
        "comm.mount_wait_s",
        key.seconds,
        MOUNT_WAIT_S,
        "seconds that the file system may take to answer, besides those waits",
    )
    max_text_bytes = setting(
        "message.max_bytes", key.number_of_bytes, MAX_TEXT_BYTES, "the largest text of one message, in bytes of UTF-8"
    )
    node_state = setting("node.state", key.absolute_path, None, "where the node keeps its data")
    node_socket = setting("node.socket", key.absolute_path, None, "the socket where the node listens")
    max_unread = setting(
        "mail.max_unread",
        key.number,
        MAX_UNREAD,
        "how many unread messages the mailbox of an instance or a service takes",
    )
    max_unread_bytes = setting(
        "mail.max_bytes", key.number_of_bytes, MAX_UNREAD_BYTES, "how many bytes of unread messages it takes"
    )
    receipts_days = setting(
        "mail.receipts_days", key.number, 30, "for how many days the node knows what became of a message"
    )
    sender_per_min = setting(
        "limits.sender_per_min",
        key.number,
        600,
        "how many messages a minute a session or a service may send to addresses",
    )
    anonymous_per_min = setting(
        "limits.anonymous_per_min",
        key.number,
        60,
        "how many messages a minute senders without a token may send over HTTP under one name",
    )
    peer_per_min = setting(
        "limits.peer_per_min", key.number, 6000, "how many requests a minute a node of role `peer` may make"
    )
    http_socket = setting("http.socket", key.flag, False, "whether the node serves HTTP on `http.sock`")
    http_listen = setting(
        "http.listen", key.tcp_address, None, "the TCP address where the node serves HTTP, such as `127.0.0.1:8765`"
    )
    http_token_file = setting(
        "http.token_file", key.absolute_path, None, "a file with the token that each request over TCP has to show"
    )
    wake_hook = setting("wake.hook", key.flag, True, "whether an idle session is woken by its own hook")
    wake_command = setting(
        "wake.command", key.absolute_path, None, "a program that is run for an idle session that nothing else wakes"
    )
    spawn_terminal = setting(
        "spawn.terminal", key.absolute_path, None, "the terminal program for new sessions where there is no tmux"
    )
    remember_days = setting(
        "node.remember_days", key.number, 90, "for how many days a session is remembered after it was last seen"
    )
    node_autostart = setting(
        "node.autostart", key.flag, False, "whether hooks and commands start the node that `sotbus setup` recorded"
    )
    node_agent_socket = setting(
        "node.agent_socket", key.absolute_path, None, "the socket where the node takes what is sent to addresses"
    )
    node_user = setting("node.user", key.node_user, None, "the user in the node's name")
    node_key_file = setting(
        "node.key_file", key.absolute_path, None, "the key pair that identifies this node to others"
    )

    def __init__(self, path: str | None = None) -> None:
        self.path = path
        self.plugin_tables: Mapping[str, Mapping[str, object]] = {}
        self._text = ""
        self.given: Collection[str] = ()
        self._lines: Lines | None = None

    def __repr__(self) -> str:
        return f"<Config {self.path or 'defaults'}>"

    @property
    def lines(self) -> Lines:
        """The lines of the file's tables and keys, found at the first use: a command whose file is valid needs none."""
        if self._lines is None:
            from sotbus.config.toml_lines import lines_of

            self._lines = lines_of(self._text)
        return self._lines


KEYS = tuple(found for found in vars(Config).values() if isinstance(found, Key))

TABLES = tuple(dict.fromkeys(found.table for found in KEYS if found.table))
"""The tables that a file may have, but for the plugins' own."""


def config_folder(environ: Mapping[str, str]) -> str:
    """``$XDG_CONFIG_HOME/sotbus``, by default ``~/.config/sotbus``; a relative variable is ignored (XDG base dirs)."""
    base = environ.get("XDG_CONFIG_HOME", "")
    return (base if os.path.isabs(base) else os.path.expanduser("~/.config")) + "/sotbus"


def cache_folder(environ: Mapping[str, str]) -> str:
    """``$XDG_CACHE_HOME/sotbus``, by default ``~/.cache/sotbus``."""
    base = environ.get("XDG_CACHE_HOME", "")
    return (base if os.path.isabs(base) else os.path.expanduser("~/.cache")) + "/sotbus"


def is_there(path: str) -> bool:
    """Whether a file is there. *Errors*: ConfigError where that is unknown: settings are never ignored silently."""
    try:
        os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror or error}") from error
    return True


def host_file(environ: Mapping[str, str], declared_host: str) -> str:
    """The file that is one box's alone, also where several boxes mount one home."""
    return f"{config_folder(environ)}/{declared_host.replace('/', '_')}.toml"


def setup_record(environ: Mapping[str, str], declared_host: str) -> str:
    """The file in which ``sotbus setup`` records what it did on this box, and how the node is started."""
    return host_file(environ, declared_host).removesuffix(".toml") + ".setup.json"


def candidates(
    environ: Mapping[str, str], declared_host: str, option: str | None = None
) -> tuple[tuple[str, str | None], ...]:
    """Every way to a file, in order, and the file's path; None for a way that names none."""
    folder = config_folder(environ)
    at_home = os.path.isabs(folder)
    return (
        (OPTION, option or None),
        (VARIABLE, environ.get("SOTBUS_CONFIG") or None),
        (HOST_FILE, host_file(environ, declared_host) if at_home else None),
        (COMMON_FILE, f"{folder}/{COMMON_LEAF}" if at_home else None),
    )


def found(environ: Mapping[str, str], declared_host: str, option: str | None = None) -> tuple[str, str] | None:
    """How the file to read is found, and its path: the first that is named, or that is there. None for defaults alone.

    A file that is named need not be there: reading it is an error then. *Errors*: ConfigError.
    """
    for way, path in candidates(environ, declared_host, option):
        if path is not None and (way in (OPTION, VARIABLE) or is_there(path)):
            return way, path
    return None


def find(environ: Mapping[str, str], declared_host: str, option: str | None = None) -> str | None:
    """The path of the file to read, as :func:`found` tells it; None for defaults alone. *Errors*: ConfigError."""
    first = found(environ, declared_host, option)
    return first[1] if first else None


def load(path: str | None, cache: str | None = None) -> Config:
    """Read a file, or the defaults for None. *Errors*: :class:`ConfigError` for the first thing that is wrong.

    :param cache: as of :func:`read`.
    """
    config, problems = read(path, cache)
    if problems:
        raise ConfigError(str(problems[0]))
    return config


def read(path: str | None, cache: str | None = None) -> tuple[Config, list[Problem]]:
    """A file's valid settings, and everything that is wrong with the file's text, by line.

    :param cache: a folder that keeps the parsed file (:mod:`sotbus.config.document_cache`); None to parse it each time.

    *Errors*: :class:`ConfigError` where the file cannot be read at all.
    """
    config = Config(path)
    if path is None:
        return config, []
    try:
        with open(path, "rb") as file:
            data = file.read()
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror or error}") from error
    if has_no_key(data):
        return config, []
    from sotbus.config.schema import validate
    from sotbus.config.table import Problem, parse

    kept = None
    if cache is not None:
        from sotbus.config.document_cache import DocumentCache

        kept = DocumentCache(cache, os.path.basename(path))
    parsed = parse(path, data, kept)
    if isinstance(parsed, Problem):
        return config, [parsed]
    config._text, document = parsed
    values, problems = validate(path, document, lambda: config.lines, KEYS)
    config.given = values.keys()
    for name, value in values.items():
        setattr(config, name, value)
    return config, problems


def has_no_key(data: bytes) -> bool:
    """Whether a file is valid TOML without a key: blank lines, comments, and headers of known tables, each once."""
    headers = [f"[{table}]".encode() for table in TABLES]
    data = data.replace(b"\r\n", b"\n")
    for line in data.split(b"\n"):
        text = line.strip(b" \t")
        if text in headers:
            headers.remove(text)
        elif text and not text.startswith(b"#"):
            return False
    try:
        data.decode("utf-8")
    except UnicodeDecodeError:
        return False
    return not data.translate(None, _TEXT)
