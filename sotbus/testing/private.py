"""A private bus for the tests of programs: scratch folders, a real node, and an environment that selects them."""

from __future__ import annotations

import os
import shutil
import site
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from sotbus.client.connection import NoDaemonError
from sotbus.client.node import NodeClient
from sotbus.config import loader
from sotbus.config.loader import STORAGE_PLUGINS
from sotbus.errors import ConfigError, NeedsNode
from sotbus.folder.settings import COMMON_LEAF
from sotbus.machine import system
from sotbus.machine.box import host_problem
from sotbus.plugin.defaults import DefaultBox
from sotbus.testing.fork_servers import ForkServers

START_S = 60.0
"""Seconds that the node may take to start on a busy machine."""

POLL_S = 0.02

SCRATCH = "/tmp"
"""The preferred parent of the scratch folder. ``$TMPDIR`` may be too long for a socket, or on a network mount."""

PLUGINS = STORAGE_PLUGINS
"""The default plugins. Those for agents are left out, because they could wake the agent that runs the tests."""

PLACES = ("comm.home", "node.state", "node.socket", "node.agent_socket", "node.key_file")
"""The config keys that would lead out of the scratch folder."""

FOLDERS = {"XDG_CONFIG_HOME": "config", "XDG_STATE_HOME": "state", "XDG_CACHE_HOME": "cache", "XDG_RUNTIME_DIR": "run"}

REPLACED = ("SOT_", "SOTBUS_CONFIG", "SOTBUS_SERVICE", "TMUX", *FOLDERS)
"""The beginnings of the names of the variables that a private bus sets or removes."""

NOT_FOR_NODE = (*REPLACED, "SOTBUS_", "NOTIFY_SOCKET", "WATCHDOG_")


@dataclass(frozen=True)
class PrivateBus:
    """The host name and the paths of a private bus. All paths are below ``root``.

    :param host: the host name in the bus's addresses.
    :param root: the scratch folder.
    :param comm_home: the comm folder.
    :param state: the node's state folder.
    :param config: the config file.
    :param socket: the node's main socket.
    :param log: the node's log.
    """

    host: str
    root: str
    comm_home: str
    state: str
    config: str
    socket: str
    log: str


@contextmanager
def private_bus(*, host: str | None = None, settings: str = "") -> Generator[PrivateBus, None, None]:
    """Run a node in scratch folders, and make it the bus of this process and its new children during the block.

    The block changes ``os.environ``, so it applies to all threads; if blocks overlap, the latest one counts. A bus
    keeps the folders that it was opened with: one from before the block is not private, and one that outlives the
    block fails. Code that names its own ``comm_home``, or a config file with ``node.agent_socket``, still gets those.
    The workers of :mod:`multiprocessing` use the bus that was current when they started, with any start method.

    :param host: the host name in addresses, such as ``rig`` for ``stage@rig``; by default this box's.
    :param settings: the text of the config file, in TOML. The person's inbox is ``human`` unless it says otherwise.

    *Resource handling*: the node ends and the folders are removed after the block, or if this process is killed.
    *Errors*: ConfigError for an invalid argument; NeedsNode if the node does not start; OSError.
    """
    if host is None:
        host = DefaultBox.here(os.environ).declared_host
    if problem := host_problem(host):
        raise ConfigError(problem)
    with ExitStack() as undo:
        parent = SCRATCH if os.access(SCRATCH, os.W_OK) else None
        root = os.path.realpath(tempfile.mkdtemp(prefix="sotbus-test-", dir=parent))
        undo.callback(_unless_forked, os.getpid(), lambda: shutil.rmtree(root, ignore_errors=True))
        bus = _make_folders(root, host)
        _write_config(bus, settings)
        node = _start_node(bus)
        undo.callback(_unless_forked, os.getpid(), lambda: _end_node(node))
        _wait_for_node(bus, node)
        with _selection.select(bus):
            yield bus


def _unless_forked(owner: int, clean_up: Callable[[], None]) -> None:
    if os.getpid() == owner:
        clean_up()


def _make_folders(root: str, host: str) -> PrivateBus:
    for name in (*FOLDERS.values(), "config/sotbus"):
        os.mkdir(f"{root}/{name}", 0o700)
    return PrivateBus(
        host=host,
        root=root,
        comm_home=f"{root}/comm",
        state=f"{root}/state/sotbus",
        config=f"{root}/config/sotbus/{host}.toml",
        socket=f"{root}/run/sotbus/sotbus.sock",
        log=f"{root}/node.log",
    )


def _write_config(bus: PrivateBus, settings: str) -> None:
    """Write the caller's settings, and the defaults that they override. *Errors*: ConfigError."""
    Path(bus.config).write_text(settings, encoding="utf-8")
    config = loader.load(bus.config)
    for key in PLACES:
        if config.source(tuple(key.split("."))):
            raise ConfigError(f"a private bus chooses its own {key}", hint="remove that key from the settings")
    machine_id = os.urandom(16).hex()  # used only where the system has none, as in many containers
    common = Path(bus.config).with_name(COMMON_LEAF)
    common.write_text(f'plugins = {list(PLUGINS)}\nbox.machine_id = "{machine_id}"\n', encoding="utf-8")


def _variables(bus: PrivateBus) -> dict[str, str]:
    """Return the variables that select a bus. With ``$SOT_SOCKET``, no client seeks or starts any other node."""
    return {
        "SOT_SOCKET": bus.socket,
        "SOT_COMM_HOME": bus.comm_home,
        "SOT_SELF_HOST": bus.host,
        "SOTBUS_CONFIG": bus.config,
        "TMUX_TMPDIR": bus.root,
        **{variable: f"{bus.root}/{name}" for variable, name in FOLDERS.items()},
    }


def _start_node(bus: PrivateBus) -> subprocess.Popen[bytes]:
    environ = {name: value for name, value in os.environ.items() if not name.startswith(NOT_FOR_NODE)}
    environ |= _variables(bus)
    environ["HOME"] = bus.root
    system.allow_node(True, home=bus.root)
    environ["PYTHONUSERBASE"] = site.getuserbase()  # sotbus may be installed in the real home folder
    command = [sys.executable, "-P", "-m", "sotbus.testing.private_node", str(os.getpid()), bus.root]
    with open(bus.log, "wb") as log:
        # In its own session, it survives a signal to the tests' process group for long enough to remove the folders.
        return subprocess.Popen(
            command, env=environ, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
        )


def _wait_for_node(bus: PrivateBus, node: subprocess.Popen[bytes]) -> None:
    """Wait until the node listens on both sockets. *Errors*: NeedsNode, with the node's log."""
    client = NodeClient({}, bus.host, socket=bus.socket)
    deadline = time.monotonic() + START_S
    while node.poll() is None and time.monotonic() < deadline:
        try:
            client.connect().close()
            client.connect(for_agents=True).close()
        except NoDaemonError:
            time.sleep(POLL_S)
        else:
            return
    log = Path(bus.log).read_text(encoding="utf-8", errors="replace").strip()
    raise NeedsNode(f"the private node did not start: {log or 'it logged nothing'}")


def _end_node(node: subprocess.Popen[bytes]) -> None:
    node.kill()  # its files are about to be removed, so it has nothing to finish
    node.wait()


class BusSelection:
    """The open private buses of this process. The real environment returns only when the last one has closed."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open: list[PrivateBus] = []
        self._real: dict[str, str] = {}
        self._fork_servers = ForkServers()

    @contextmanager
    def select(self, bus: PrivateBus) -> Generator[None, None, None]:
        owner = os.getpid()
        with self._lock:
            if not self._open:
                self._real = _replaced_variables()
            self._open.append(bus)
            _set_variables(_variables(bus))
        try:
            self._fork_servers.retire()
            yield
        finally:
            with self._lock:
                self._open.remove(bus)
                _set_variables(_variables(self._open[-1]) if self._open else self._real)
            _unless_forked(owner, self._fork_servers.retire)


def _replaced_variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name.startswith(REPLACED)}


def _set_variables(values: Mapping[str, str]) -> None:
    os.environ.update(values)
    for name in _replaced_variables().keys() - values.keys():
        del os.environ[name]


_selection = BusSelection()
