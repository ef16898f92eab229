"""``sotbus bridge``: a connection to this box's node over standard input and output, for use as a subprocess."""

from __future__ import annotations

import os
from argparse import Namespace

from sotbus.cli import output
from sotbus.cli.context import open_client, this_box
from sotbus.cli.parser import Parser
from sotbus.client.connection import NoDaemonError, NodeConnection
from sotbus.client.node import RELAY_ENDPOINT, NodeClient
from sotbus.client.served_folder import OtherFolderError
from sotbus.client.session import autostart
from sotbus.config import loader as configuration
from sotbus.errors import EX_FAILED, Refused, SotbusError, UsageError
from sotbus.machine.box import Box
from sotbus.machine.ssh_command import OTHER_HOST
from sotbus.machine.terminals import wait_until
from sotbus.plugin.defaults import DefaultFolder

LOOK_S = 1.0
"""Timeout in seconds of the test connection with which ``--print`` finds the node's socket."""

START_S = 10.0
"""Seconds that the bridge waits for the node to start, and ``--transport`` then for its answer."""


def declare_bridge(parser: Parser) -> None:
    parser.describe(
        "Connect standard input and output to this box's node, and copy bytes until either side closes. A node that "
        "was set up is started if needed. sot-comm's clients, and its daemons that link over ssh, run this as "
        "'sotd stdio-bridge'. 'sotbus init' installs a 'sotd' wrapper for them if there is no such command.",
        "  sotbus bridge                                  connect to this box's node\n"
        "  sotbus bridge --endpoint unix:/run/x/n.sock    connect to another socket that you own\n"
        "  sotbus bridge --print socket                   print the node's socket\n\n"
        "exit status: 0 the connection or input was closed, 1 cannot connect, 2 usage error,\n"
        "68 with --transport: this box is not --host",
    )
    parser.add("--endpoint", "the socket to connect to (default: that of this box's node)", metavar="unix:PATH")
    parser.add("--host", "fail unless this box has this host name")
    parser.add("--transport", "connect to this plugin's transport", metavar="PLUGIN")
    parser.add("--print", "print the node's socket or the hub's endpoint, then exit", choices=("socket", "relay"))


def run_bridge(given: Namespace) -> int:
    """Copy data between standard input and output and the node's socket, until either side closes.

    The exit status is 1 if the connection cannot be made.

    *Errors*: ConfigError, FolderError.
    """
    if given.transport and (given.print or given.endpoint is not None):
        raise UsageError("sotbus bridge: --transport cannot be combined with --print or --endpoint")
    here = this_box()
    if given.host is not None and given.host.lower() != here.declared_host.lower():
        status = _failed(f"this box is {here.declared_host}, not {given.host}")
        return OTHER_HOST if given.transport else status
    if given.print == "relay" and os.environ.get(RELAY_ENDPOINT):
        output.out(os.environ[RELAY_ENDPOINT])
        return 0
    if given.endpoint == "":
        return _failed("--endpoint needs unix:PATH")
    try:
        daemon = own_node(here) if given.endpoint is None else NodeClient({}, here.declared_host, socket=given.endpoint)
        if given.print:
            output.out(_path(daemon) if given.print == "socket" else f"unix:{_path(daemon)}")
            return 0
        try:
            connection = _start_and_connect(given.transport) if given.transport else daemon.connect()
        except NoDaemonError as error:
            if given.endpoint is not None or not isinstance(error.__cause__, OSError):  # it runs, or is not trusted
                raise
            connection = _start_and_connect(None)
    except (NoDaemonError, Refused) as error:
        return _failed(str(error))
    except SotbusError as error:
        if not given.transport:
            raise
        return _failed(str(error))  # the node that dials would take any other form for a refused login
    from sotbus.wire.bridge import join

    try:
        join(connection.sock)
    finally:
        connection.close()
    return 0


def _start_and_connect(plugin: str | None) -> NodeConnection:
    """Start the node if ``sotbus setup`` allows it, and connect to it or to a plugin's transport. *Errors*: Refused."""
    client = open_client()
    node, record = autostart.make_node_client(client), client.settings.setup_record or ""

    def is_settled() -> bool:  # a systemd unit starts with the login, and needs a moment
        return autostart.ensure_node(client, START_S) or autostart.is_up(client) or autostart.is_stopped(record)

    if plugin or os.path.exists(record):  # sot-comm waits 5 s, and would miss the error
        wait_until(is_settled, START_S)
    try:
        return node.connect_to_transport(plugin, START_S) if plugin else node.connect()
    except OtherFolderError:
        raise
    except NoDaemonError:
        raise Refused(f"no node is running; {autostart.start_hint(record)} there", "unavailable") from None


def own_node(box: Box) -> NodeClient:
    """Return a client for this box's node. *Errors*: ConfigError, FolderError."""
    config = configuration.load_own(os.environ, box.declared_host)
    folder = DefaultFolder.of(os.environ, config.comm_home)
    return NodeClient(
        os.environ,
        box.declared_host,
        socket=config.node_socket,
        comm_home=folder.root,
        is_named=folder.is_named,
        notify=output.err,
    )


def _path(daemon: NodeClient) -> str:
    """Return the path of the socket that the node listens on, or the default path if it is not running."""
    try:
        connection = daemon.connect(LOOK_S)
    except OtherFolderError:
        raise
    except NoDaemonError:
        return daemon.path
    connection.close()
    return connection.path


def _failed(why: str) -> int:
    output.err(f"sotbus bridge: {output.shown(why)}")
    return EX_FAILED
