"""Stop and start this box's node."""

from __future__ import annotations

import os
import signal
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path

from sotbus.admin.setup import config_migrations, rights
from sotbus.admin.setup.record import SetupRecord
from sotbus.client.connection import NoDaemonError
from sotbus.client.node import NodeClient
from sotbus.client.served_folder import SECOND_NODE, is_same_folder
from sotbus.client.session import autostart
from sotbus.client.session.client import Client
from sotbus.config import loader
from sotbus.errors import SotbusError
from sotbus.folder.folder import remove_quietly
from sotbus.machine import system, user_manager
from sotbus.machine.box import Box
from sotbus.machine.processes import environ_at_start, is_alive, start_ticks
from sotbus.machine.runtime_folder import is_locked, lock_path, peer_credentials
from sotbus.machine.terminals import wait_until
from sotbus.node import systemd
from sotbus.node.sockets.node_lock import read_running
from sotbus.plugin.assembly import assemble
from sotbus.wire.operations import StatusRequest

STOP_S = 15.0
"""How long a node may take to finish its requests before it is killed, as in the systemd unit."""

START_S = 60.0

BIND_S = 10.0
"""How long a node that answers may take to try its listen address."""


class NodeControl:
    """A controller that starts and stops the node. This process's config and environment determine which node.

    It never accesses the comm folder (by default ``~/.sot-comm``), so it works even if that folder's mount hangs.

    *Errors* of all methods: SotbusError, OSError.
    """

    def __init__(self, box: Box) -> None:
        self.box = box
        self.record = SetupRecord.load(loader.setup_record(os.environ, box.declared_host))
        self.reload()

    def reload(self) -> None:
        """Read the config again."""
        self.config = loader.load_own(os.environ, self.box.declared_host, may_be_missing=True)
        self.client = assemble(self.box, os.environ, self.config, lambda _: None, Client)

    def merge_stored_config(self) -> list[str]:
        """Prepare the config for an edit (:func:`sotbus.admin.setup.config_migrations.merge`); return its notes."""
        notes = config_migrations.merge(self.config)
        if notes:
            self.reload()
        return notes

    @property
    def is_recorded(self) -> bool:
        """Whether ``sotbus setup`` has set up a node for the config file and comm folder that this process uses."""
        return bool(self.record.node) and autostart.serves(self.record.node, self.client, self.config.path or "")

    def pid(self, *, recorded: bool = False) -> int | None:
        """Return the pid of the process that listens on the node's socket, or None if nothing listens.

        No request is sent, so this works even if the node hangs.

        :param recorded: locate the socket using the environment variables that ``sotbus setup`` saved. If this is false
            or none were saved, this process's variables are used.

        *Errors*: SotbusError if the listener is not a sotbus node, or uses another comm folder (the folder of the
        handles' mailboxes).
        """
        daemon, home = self._daemon(recorded)
        try:
            with closing(daemon.connect()) as connection:
                pid = peer_credentials(connection.sock).pid
        except NoDaemonError:
            return None
        node = read_running(lock_path(connection.path))
        if node is not None and system.IS_EXPERIMENTAL:  # the peer's pid may be what has failed the self-test
            pid = node.pid
        homes = (home, self.client.folder.root)
        is_other = node is not None and not any(is_same_folder(node.comm_home, own) for own in homes)
        if not pid or node is None or is_other:
            hint = "stop it yourself, or set node.socket in the config to another path"
            if is_other:
                hint = f"to manage that node, set SOT_COMM_HOME to its comm folder; {SECOND_NODE}"
            raise SotbusError(
                f"the daemon at {connection.path} is not this box's node for {home} ({node or f'pid {pid}'})",
                hint=hint,
            )
        return pid

    def _daemon(self, recorded: bool) -> tuple[NodeClient, str]:
        """Return a client that starts no node, and the comm folder that it expects; see :meth:`pid`."""
        environ = self.record.node["environ"] if recorded and self.record.node else os.environ
        home = environ.get("SOT_COMM_HOME") or self.client.folder.root
        return NodeClient(environ, self.box.declared_host, socket=self.config.node_socket, comm_home=home), home

    def apply_rights(self) -> bool:
        """Have a running node use the edited rights; see :func:`sotbus.admin.setup.rights.apply_rights`."""
        return rights.apply_rights(self.config, self.box.declared_host)

    def listen_failure(self) -> str:
        """Return why the running node cannot listen on a transport's address, or ``""``.

        Such a node keeps serving its own box. If it has just started, wait for its first attempt.
        """
        daemon, _ = self._daemon(recorded=True)
        plugins = [name for name in self.config.plugins if self.config.plugin_tables.get(name, {}).get("listen")]
        failures: list[str] = []

        def has_tried() -> bool:
            status = daemon.call(StatusRequest()).status
            if status is None:
                return True
            unbound = [name for name in plugins if _is_unbound(status.deliveries.get(name, {}))]
            failures.extend(
                fault.error.removeprefix("raised SotbusError: ")
                for fault in status.plugin_faults
                if fault.current and fault.method == "serve" and fault.plugin in unbound
            )
            return bool(failures) or not unbound

        if plugins:
            with suppress(SotbusError):  # a node that does not answer has another problem
                wait_until(has_tried, BIND_S)
        return "; ".join(failures)

    def stop(self, *, recorded: bool = False, to_restart: bool = False) -> int | None:
        """Stop the node, and keep commands from starting it automatically.

        Return its pid, or None if it was not running.

        :param recorded: stop the node that ``sotbus setup`` last set up, even if it uses other folders.
        :param to_restart: keep commands from starting it only while this process lives, since that may be killed.
        """
        record = self.record
        home = record.node.get("environ", {}).get("SOT_COMM_HOME")
        managed = bool(home) and (recorded or is_same_folder(home, self.client.folder.root))

        def find() -> int | None:
            return self.pid(recorded=managed) or self.pid()

        if managed:
            _mark_stopped(Path(autostart.stop_marker(record.path)), to_restart)
            # Wait for a node that is still starting.
            wait_until(lambda: find() or not is_locked(autostart.lock_path(record.node)), STOP_S)
        pid = find()
        with suppress(SotbusError):  # if systemd is unavailable, the signal below stops the node
            if managed and record.unit:
                user_manager.systemctl("stop", os.path.basename(record.unit), environ=record.node["environ"])
            elif pid:
                _stop_manual_unit(pid)
        if running := find():
            _terminate(running)
        return pid

    def start(self) -> None:
        """Start the node with the command that ``sotbus setup`` saved, and wait until it accepts connections.

        After :meth:`stop`, commands do not start the node automatically. This method lifts that ban.
        """
        record = self.record
        try:
            if autostart.is_up(self.client):
                return
            if record.unit:
                user_manager.systemctl("restart", os.path.basename(record.unit), environ=record.node["environ"])
        finally:  # not earlier: requests wait while the marker exists, but fail at once for an inactive unit
            remove_quietly(autostart.stop_marker(record.path))
        if record.unit:
            if not wait_until(lambda: autostart.is_up(self.client), STOP_S):
                raise SotbusError(f"{record.unit} does not start this node", hint="delete it, then run 'sotbus setup'")
            return
        log = Path(autostart.log_path(record.node))
        before = log.stat().st_size if log.exists() else 0
        if not autostart.start(record.node, self.client, START_S, force=True):
            with log.open("rb") as file:
                file.seek(before if before <= log.stat().st_size else 0)  # the node might have rotated the log
                lines = file.read().decode(errors="replace").splitlines()
            raise SotbusError(
                f"the node did not start: {'; '.join(lines[-2:]) or 'it logged nothing'}",
                hint=f"see {log} and 'sotbus serve --check', then run 'sotbus setup'",
            )


def _is_unbound(statistics: Mapping[str, object]) -> bool:
    """Check whether a delivery's statistics say that it is not listening. Not every transport tells."""
    transport = statistics.get("transport")
    return isinstance(transport, dict) and not transport.get("listening", True)


def _mark_stopped(marker: Path, to_restart: bool) -> None:
    marker.write_text("")
    if to_restart:
        try:
            marker.write_text(autostart.restarter())
        except OSError:  # the disk is full, and an empty marker would keep the node down if the restart fails
            remove_quietly(str(marker))


def _stop_manual_unit(pid: int) -> None:
    """Stop the unit that was installed from ``conf/sotbus.service``, if it runs this node. It would undo a signal."""
    environ = environ_at_start(pid)
    if user_manager.FINAL_VARIABLE not in environ:
        return
    if user_manager.unit_properties(systemd.NAME, ("MainPID",), environ)["MainPID"] == str(pid):
        user_manager.systemctl("stop", systemd.NAME, environ=environ)


def _terminate(pid: int) -> None:
    if (start := start_ticks(pid)) is None:
        return
    for number in (signal.SIGTERM, signal.SIGKILL):
        with suppress(ProcessLookupError):
            os.kill(pid, number)
            os.kill(pid, signal.SIGCONT)
        if wait_until(lambda: not is_alive(pid, start), STOP_S):  # a zombie has closed its files
            return
    raise SotbusError(f"the node (pid {pid}) did not exit", hint="run 'sotbus doctor' to check for a hung mount")
