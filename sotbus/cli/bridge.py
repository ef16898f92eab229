"""``sotbus bridge``: a connection to this box's node over standard input and output, for use as a subprocess."""

from __future__ import annotations

import os
from argparse import Namespace

from sotbus.cli import output
from sotbus.cli.context import this_box
from sotbus.client.connection import NoDaemonError
from sotbus.client.node import RELAY_ENDPOINT, NodeClient
from sotbus.comm.folder import Folder
from sotbus.config import loader as configuration
from sotbus.errors import EX_FAILED
from sotbus.machine.box import Box

LOOK_S = 1.0
"""Timeout in seconds of the test connection with which ``--print`` finds the node's socket."""


def run_bridge(given: Namespace) -> int:
    """Copy data between standard input and output and the node's socket, until either side closes.

    The exit status is 1 if the connection cannot be made.

    *Errors*: ConfigError, FolderError.
    """
    here = this_box()
    if given.host is not None and given.host.lower() != here.declared_host.lower():
        return _failed(f"this box is {here.declared_host}, not {given.host}")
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
        connection = daemon.connect()
    except NoDaemonError as error:
        return _failed(str(error))
    from sotbus.wire.bridge import join

    try:
        join(connection.sock)
    finally:
        connection.close()
    return 0


def own_node(box: Box) -> NodeClient:
    """Return a client for this box's node. *Errors*: ConfigError, FolderError."""
    config = configuration.load(configuration.find(os.environ, box.declared_host))
    home = Folder.of(os.environ, config.comm_home).root
    return NodeClient(os.environ, box.declared_host, socket=config.node_socket, comm_home=home)


def _path(daemon: NodeClient) -> str:
    """Return the path of the socket that the node listens on, or the default path if it is not running."""
    try:
        connection = daemon.connect(LOOK_S)
    except NoDaemonError:
        return daemon.path
    connection.close()
    return connection.path


def _failed(why: str) -> int:
    output.err(f"sotbus bridge: {output.shown(why)}")
    return EX_FAILED
