"""The config of nats-server for a set of nodes."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING

from sotbus.api import BadRequest
from sotbus_nats.settings import split_server
from sotbus_nats.spiffe import domain_of, uri_of
from sotbus_nats.subjects import Subjects

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus_nats.settings import Settings

FOLDER = "/etc/nats"

_LOOPBACK = re.compile(r"localhost|127\.[0-9.]+|\[::1\]")

ROUTE_PORT_OFFSET = 2000
"""A server takes routes from the other servers this far above its client port, as in the usual 4222 and 6222."""


def server_config(settings: Settings, addresses: Sequence[str], server: str = "", folder: str = "") -> str:
    """*Errors*: BadRequest.

    :param addresses: of the nodes to admit. The first one's trust domain is that of the servers.
    :param server: which of the servers it is for; ``""`` if all can use the same file.
    :param folder: where the server has ``ca.crt``, ``server.crt`` and ``server.key``.
    """
    servers = [split_server(server) for server in settings.servers]
    interface, port = _listener(servers, server)
    files = {"ca_file": "ca.crt", "cert_file": "server.crt", "key_file": "server.key"}
    tls = ["tls {", *(f"  {key}: {_quoted(f'{folder or FOLDER}/{name}')}" for key, name in files.items())]
    tls += ["  verify_and_map: true", "}"]
    lines = [
        "# Printed by 'sotbus config server'. Print it again when a node is added or removed.",
        f'listen: "{interface}:{port}"',
        "max_payload: 1MB  # the longest request that a node makes",
        'ping_interval: "5s"  # a node that is silent for 15 s is disconnected, and its senders fail at once',
        "ping_max: 2",
        *tls,
    ]
    if len(servers) > 1:
        if any(port + ROUTE_PORT_OFFSET > 65535 for _, port in servers):
            raise BadRequest(f"the port of each server must leave room for its routes, {ROUTE_PORT_OFFSET} above it")
        routes = [f"nats://{host}:{port + ROUTE_PORT_OFFSET}" for host, port in servers]
        cluster = [
            'name: "sotbus"',
            f'listen: "{interface}:{port + ROUTE_PORT_OFFSET}"',
            f"routes: {json.dumps(routes)}",
            "no_advertise: true",
            "# Only a certificate with this URI may join. A node that could join would escape its permissions.",
            f'authorization {{ user: "spiffe://{domain_of(addresses[0])}/nats" }}',
            *tls,
        ]
        lines += ["cluster {", *(f"  {line}" for line in cluster), "}"]
    lines += ["authorization {", "  users: ["]
    for address in sorted(set(addresses)):
        subjects = Subjects(settings.subject_prefix, address)
        lines += [
            f'    {{ user: "{uri_of(address)}", permissions: {{',
            f"      publish: {json.dumps(subjects.may_publish())}",
            f"      subscribe: {json.dumps(subjects.may_subscribe())} }} }}",
        ]
    return "\n".join([*lines, "  ]", "}", ""])


def _listener(servers: Sequence[tuple[str, int]], server: str) -> tuple[str, int]:
    """The interface and port of one server, or of all. A server on loopback is not opened to the network."""
    names = ", ".join(f"{host}:{port}" for host, port in servers)
    wanted = server.rpartition("/")[2]
    chosen = [(host, port) for host, port in servers if wanted in ("", host, f"{host}:{port}")]
    found = {(host if _LOOPBACK.fullmatch(host) else "0.0.0.0", port) for host, port in chosen}
    if len(found) != 1:
        why = "the servers need different configs" if found else f"[plugin.nats] servers does not have {server!r}"
        raise BadRequest(why, hint=f"choose one with --server: {names}")
    return found.pop()


def _quoted(path: str) -> str:
    if not path.isprintable():
        raise BadRequest(f"{path!r} contains a control character; name another folder")
    return json.dumps(path, ensure_ascii=False)
