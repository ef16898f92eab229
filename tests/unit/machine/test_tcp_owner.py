"""Whose the client's end of a TCP connection is."""

from __future__ import annotations

import os
import socket

import pytest

from sotbus.machine.tcp_owner import find_peer_uid


@pytest.mark.parametrize("closes", [False, True])
def test_a_closed_client_socket_is_not_attributed_to_root(closes: bool) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = socket.create_connection(server.getsockname())
        accepted, _ = server.accept()
        with accepted, client:
            if closes:
                client.sendall(b"GET / HTTP/1.1\r\n\r\n")
                client.close()
            assert find_peer_uid(accepted) == (-1 if closes else os.geteuid())
