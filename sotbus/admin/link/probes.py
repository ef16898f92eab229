"""Test whether one box can connect to another, and whether two boxes use the same comm folder."""

from __future__ import annotations

import errno
import os
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from sotbus.admin.link import endpoints
from sotbus.errors import SotbusError
from sotbus.folder.folder import make_folders, refresh_folder, remove_quietly, write_synced
from sotbus.machine import port_marks, system
from sotbus.plugin.defaults import shared_files

FIRST_PORT, PORTS = 7710, 100
"""The first port and the number of ports from which a default listen port is chosen.

The search starts at an offset given by the uid, so that users of one machine choose different ports even while their
nodes are stopped.
"""

CONNECT_S = 3.0
"""How long to wait for a name lookup and a connection; a firewall may drop packets without an answer."""

LAST_PORT = FIRST_PORT + PORTS - 1

DEFAULT_PORTS = range(FIRST_PORT, LAST_PORT + 1)

MARK = ".link-probe."


def bind(listen: str) -> socket.socket:
    """Return a socket that listens on the address ``listen``. *Errors*: OSError.

    If the address's host is the wildcard ``*``, the socket accepts IPv4 and, where the system allows, IPv6.
    """
    host, port = endpoints.split(listen)
    if host in ("*", "::") and socket.has_dualstack_ipv6():
        return socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
    return socket.create_server((host.strip("*"), port), family=_family(host))


def wildcard() -> str:
    """Return the host with which a node listens on all addresses of this box. To a node, ``*`` means only IPv4.

    The box's own name does not decide this, because other boxes may resolve it differently.
    """
    return "::" if system.has_global_ipv6() and socket.has_dualstack_ipv6() else "*"


def free_listen(port: int = 0, host: str = "") -> str:
    """Return a listen address with ``port``, or with a free default port if it is 0. *Errors*: SotbusError.

    :param host: the IP address to listen on; by default a wildcard.
    """
    reason, host = "", host or wildcard()
    for candidate in [port] if port else _rank_ports():
        try:
            bind(listen := endpoints.join(host, candidate)).close()
        except OSError as error:
            reason = f"cannot listen on port {candidate}: {os.strerror(error.errno or errno.EINVAL)}"
        else:
            return listen
    raise SotbusError(reason, hint="choose another port with --port")


def _rank_ports() -> list[int]:
    from_uid = (FIRST_PORT + (os.geteuid() + step) % PORTS for step in range(PORTS))
    return sorted(from_uid, key=port_marks.read_state)


def reserve_port() -> None:
    """Mark the default port that :func:`free_listen` will return from now on. *Errors*: SotbusError."""
    for _ in range(PORTS):
        port = endpoints.split(free_listen())[1]
        port_marks.mark(port)
        if port_marks.read_state(port) != port_marks.PortState.FOREIGN:  # else another user was faster
            return


@contextmanager
def answering(listen: str, token: str) -> Iterator[None]:
    """Listen on an address during the block, and send ``token`` to everyone who connects. *Errors*: OSError.

    Nothing is read from the connections.
    """
    done = threading.Event()

    def answer() -> None:
        while not done.is_set():
            with suppress(OSError), server.accept()[0] as connection:
                connection.sendall(token.encode())

    with bind(listen) as server:
        server.settimeout(0.05)
        thread = threading.Thread(target=answer, daemon=True)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()


def first_reachable(addresses: Sequence[str], token: str) -> str:
    """Connect to all addresses at once; return the first in the list whose listener sends ``token``, or ``""``.

    :param token: the text that the other box's test listener sends. It is ``""`` if that box's node already listens on
        the port; any successful connection counts then.
    """
    reached = set()

    def connect(address: str) -> None:
        host, port = endpoints.split(address)
        for family in (socket.AF_INET, socket.AF_INET6):
            with suppress(OSError, ValueError), socket.socket(family) as connection:
                connection.settimeout(CONNECT_S)
                connection.connect((host, port))
                with connection.makefile("rb") as stream:
                    if stream.read(len(token)) == token.encode():
                        reached.add(address)
                        return

    # Daemon threads, because a name lookup has no timeout.
    threads = {address: threading.Thread(target=connect, args=(address,), daemon=True) for address in addresses}
    deadline = time.monotonic() + CONNECT_S
    for thread in threads.values():
        thread.start()
    for address, thread in threads.items():
        thread.join(max(0, deadline - time.monotonic()))
        if address in reached:
            return address
    return ""


def source_address(destination: str) -> str:
    """Return this box's IP address on the route to ``destination``, or ``""``. No packet is sent (udp(7))."""
    with suppress(OSError), socket.socket(_family(destination), socket.SOCK_DGRAM) as probe:
        probe.connect((destination, FIRST_PORT))
        return str(probe.getsockname()[0])
    return ""


def _family(host: str) -> socket.AddressFamily:
    """Return the address family of an IP address or a wildcard."""
    return socket.AF_INET6 if ":" in host else socket.AF_INET


@contextmanager
def marked(folder: str, name: str, token: str) -> Iterator[None]:
    """Keep a file that contains ``token`` in a folder during the block, so that another box can look for it.

    A missing folder is created temporarily. *Errors*: OSError.
    """
    with ExitStack() as stack:
        if not os.path.isdir(folder):
            make_folders(folder)
            stack.enter_context(suppress(OSError))
            stack.callback(Path(folder).rmdir)
        write_synced(path := f"{folder}/{MARK}{name}", token.encode())
        stack.callback(remove_quietly, path)
        yield


def read_mark(folder: str, name: str) -> str:
    """Return the token that :func:`marked` has put into this folder, or ``""``."""
    refresh_folder(folder)
    try:
        return shared_files.read_start(f"{folder}/{MARK}{name}").decode(errors="replace")
    except OSError:
        return ""
