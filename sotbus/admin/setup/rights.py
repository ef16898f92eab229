"""The last step of every command that edits rights: a running node applies them, and confirms that.

It loads no plugin, so that a broken one cannot keep a right in use.
"""

from __future__ import annotations

import os
import signal
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from sotbus.admin.setup.record import SetupRecord
from sotbus.client.connection import RESTART_HINT, NoDaemonError, NoResponse
from sotbus.client.node import NodeClient
from sotbus.config import loader
from sotbus.errors import SotbusError
from sotbus.machine.runtime_folder import lock_path, peer_credentials
from sotbus.node.sockets.node_lock import read_running
from sotbus.plugin.defaults import DefaultFolder
from sotbus.wire.operations import ReloadRequest

if TYPE_CHECKING:
    from sotbus.config.loader import Config

RELOAD_S = 30.0
"""How long to wait for a reload: the node has 10 s to read its files, and its peers' requests have 15 s to end."""


def apply_rights(config: Config, host: str) -> bool:
    """Have a running node apply the peers file, its key and ``[link]``, and wait until no former right is in use.

    Its other links stay up. Return False if no node runs; none is started.

    *Errors*: SotbusError if a node runs, or may run, and has not confirmed.
    """
    try:
        confirmed = [_ask_to_reload(node) for node in _list_nodes(config, host)]
    except SotbusError as error:
        raise SotbusError(
            f"the change is saved, but the running node may still use the former rights and keys: {error}",
            hint=error.hint or "fix that, and run 'sotbus node restart'",
        ) from error
    return any(confirmed)


def _list_nodes(config: Config, host: str) -> list[NodeClient]:
    """Return clients of the nodes that may use this host's peers file: this environment's, and that of ``setup``."""
    recorded = SetupRecord.load(loader.setup_record(os.environ, host)).node
    nodes = {}
    for environ in (os.environ, recorded.get("environ", os.environ)):
        home = DefaultFolder.of(environ, config.comm_home).root
        node = NodeClient(environ, host, socket=config.node_socket, comm_home=home)
        nodes[tuple(node.candidates())] = node
    return list(nodes.values())


def _ask_to_reload(node: NodeClient) -> bool:
    """Send the request, and wait for the response. Return False if no sotbus node listens. *Errors*: SotbusError."""
    try:
        if node.is_other_program(ReloadRequest()):  # this also finds a stopped node long before RELOAD_S
            return False
        node.call(ReloadRequest(), RELOAD_S)
    except NoDaemonError as error:
        if isinstance(error.__cause__, (FileNotFoundError, ConnectionRefusedError)):
            return False
        raise SotbusError(str(error), hint="run 'sotbus node restart' outside any sandbox") from error
    except NoResponse as error:
        _leave_signal(node)
        raise SotbusError("it does not answer", hint=RESTART_HINT) from error
    return True


def _leave_signal(node: NodeClient) -> None:
    """Send SIGHUP, so that a stopped node reloads as soon as it continues. Best effort."""
    with suppress(SotbusError, OSError), closing(node.connect()) as connection:
        running = read_running(lock_path(connection.path))
        if running is not None and running.pid == peer_credentials(connection.sock).pid:
            os.kill(running.pid, signal.SIGHUP)
