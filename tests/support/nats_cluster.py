"""Real NATS servers with the config that sotbus prints, and certificates for them and for nodes.

The benchmarks use this module too, so it does not import pytest.
"""

import datetime
import itertools
import json
import socket
import subprocess
import time
from contextlib import ExitStack, suppress
from dataclasses import replace

import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from sotbus_nats import spiffe
from sotbus_nats.server_config import ROUTE_PORT_OFFSET, server_config
from sotbus_nats.settings import NatsSettings

from sotbus.config.peers import Peer

DOMAIN = "lab.example"
LOOPBACK = "127.0.0.1"
WAIT_S = 60.0
DAY_S = 86400


def address(name, *, pod=False, domain=DOMAIN):
    """The ``nats:`` address of the node ``user.host``, or of the pod ``account.namespace``."""
    first, second = name.split(".")
    return f"nats:spiffe://{domain}/" + (f"ns/{second}/sa/{first}" if pod else f"host/{second}/user/{first}")


def peer(name, *, pod=False, **keys):
    return Peer(*name.split("."), address=address(name, pod=pod), **keys)


class Authority:
    def __init__(self, parent=None):
        self.ca = parent.ca.create_child_ca() if parent else trustme.CA()
        self._key = serialization.load_pem_private_key(self.ca.private_key_pem.bytes(), None)

    def issue(self, stem, *uris, host=None, valid_s=(-DAY_S, 365 * DAY_S)):
        """Write ``stem.crt`` and ``stem.key``. trustme has no URI names, so its certificate is signed again with them.

        :param valid_s: the beginning and the end of its validity, in seconds from now.
        """
        leaf = self.ca.issue_cert(host or "unused.example")
        plain = x509.load_pem_x509_certificate(leaf.cert_chain_pems[0].bytes())
        now = datetime.datetime.now(datetime.UTC)
        since, until = (now + datetime.timedelta(seconds=one) for one in valid_s)
        builder = x509.CertificateBuilder(
            plain.issuer, plain.subject, plain.public_key(), plain.serial_number, since, until
        )
        for one in plain.extensions:
            value = one.value
            if isinstance(value, x509.SubjectAlternativeName):
                names = [*(value if host or not uris else ()), *map(x509.UniformResourceIdentifier, uris)]
                value = x509.SubjectAlternativeName(names)
            builder = builder.add_extension(value, one.critical)
        key, cert = (stem.with_name(f"{stem.name}.{suffix}") for suffix in ("key", "crt"))
        key.touch(0o600)
        key.write_bytes(leaf.private_key_pem.bytes())
        cert.write_bytes(builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
        return str(cert), str(key)


class Server:
    def __init__(self, cluster, port):
        self.cluster, self.port = cluster, port
        self.url = f"tls://{cluster.host}:{port}"
        self.log = cluster.folder / f"server-{port}.log"
        self.config_file = self.log.with_suffix(".conf")
        self.process = None

    def start(self):
        words = [*self.cluster.program, "-c", self.config_file]
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(words, stdout=log, stderr=log)
        self.until_logged("Server is ready")

    def until_logged(self, text, times=1):
        deadline = time.monotonic() + WAIT_S
        while self.log.read_text().count(text) < times:
            assert self.process.poll() is None, self.log.read_text()
            assert time.monotonic() < deadline, self.log.read_text()
            time.sleep(0.01)

    def until_routed(self):
        """Wait for the routes to all other servers. The config must have ``debug: true``."""
        self.until_logged("Registering remote route", len(self.cluster.servers) - 1)

    def tell(self, number):
        self.process.send_signal(number)

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()


class Cluster(ExitStack):
    """Leaving the context ends the servers. :param program: the words that run nats-server."""

    def __init__(self, folder, program, size=3, host=LOOPBACK, authority=None):
        super().__init__()
        folder.mkdir(exist_ok=True)
        self.folder, self.program, self.host = folder, program, host
        self.authority = authority or Authority()
        self.authority.ca.cert_pem.write_to_path(folder / "ca.crt")
        self.authority.issue(folder / "server", f"spiffe://{DOMAIN}/nats", host=host)
        self.servers = [Server(self, self.reserve_port()) for _ in range(size)]
        for server in self.servers:
            self.callback(server.kill)
        self._numbers = itertools.count()

    def reserve_port(self):
        """A port and its route port. Both stay bound without listening, so no other test is given them."""
        while True:
            with ExitStack() as stack, suppress(OSError, OverflowError):
                clients, routes = (stack.enter_context(socket.socket()) for _ in range(2))
                clients.bind((LOOPBACK, 0))
                port = clients.getsockname()[1]
                routes.bind((LOOPBACK, port + ROUTE_PORT_OFFSET))
                for one in (clients, routes):
                    one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                self.enter_context(stack.pop_all())
                return port

    def settings(self, node, *, servers=None, authority=None, valid_s=(-DAY_S, 365 * DAY_S), **more):
        """A node's settings, with a new certificate. :param node: its address."""
        stem = self.folder / f"node-{next(self._numbers)}"
        cert, key = (authority or self.authority).issue(stem, spiffe.uri_of(node), valid_s=valid_s)
        urls = tuple(server.url for server in servers or self.servers)
        return replace(NatsSettings(urls, str(self.folder / "ca.crt"), cert, key), **more)

    def table(self, node, **more):
        """The same as ``[plugin.nats]``."""
        return "[plugin.nats]\n" + "".join(
            f"{key} = {json.dumps(value)}\n" for key, value in vars(self.settings(node, **more)).items()
        )

    def configure(self, addresses, edit=lambda text: text):
        settings = self.settings(addresses[0])
        for server in self.servers:
            server.config_file.write_text(edit(server_config(settings, addresses, server.url, str(self.folder))))

    def start(self, addresses, edit=lambda text: text):
        """Start the servers for these nodes. Their routes follow within a second or so."""
        self.configure(addresses, edit)
        for server in self.servers:
            server.start()
        return self
