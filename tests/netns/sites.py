"""The sites of ``support.federation``, each with its node in a network namespace of its own, joined by a switch.

Agents stay outside the namespaces: they reach their node through its Unix socket.
"""

from contextlib import ExitStack, closing

from netns.boxes import PORT, Namespace
from support.federation import Site
from support.nats_cluster import Cluster, address
from support.nats_site import NatsSite

NO_INBOUND = """
table ip firewall {
    chain in {
        type filter hook input priority 0;
        iif "eth0" tcp flags & (syn | ack) == syn drop
    }
}
"""
"""Drops every attempt to connect to the box, as a NAT router does (nft(8))."""


class NetSite(Site):
    """:param address: where its node listens; None if it only dials out."""

    def start(self):
        """Links outlast any silence that a test causes, so that a silent node is asked and does not answer."""
        listen = f'listen = "{self.address}"\n' if self.address else ""
        (self.settings / f"{self.host}.toml").write_text(
            f'plugins = ["filesystem", "zmq"]\n[node]\nuser = "{self.user}"\n'
            f"[plugin.zmq]\n{listen}dead_after_s = 60.0\nreconnect_min_s = 0.05\nreconnect_max_s = 0.2\n"
        )
        self.process = self.begin()


class Network(ExitStack):
    """Leaving the context ends the nodes, the agents and the namespaces."""

    def __init__(self, base):
        super().__init__()
        self.base, self.sites, self.cluster = base, [], None
        self.switch = self.enter_context(closing(Namespace()))
        self.switch.run("ip", "link", "add", "switch", "type", "bridge")
        self.switch.run("ip", "link", "set", "switch", "up")

    def use_nats(self, program, names):
        """Link these nodes through three servers on the switch. As in ``NetSite``, links outlast a silence."""
        self.switch.run("ip", "address", "add", "10.77.0.254/24", "dev", "switch")
        self.cluster = self.enter_context(Cluster(self.base / "nats", self.switch.words(program), host="10.77.0.254"))
        self.cluster.start([*map(address, names)], lambda text: text.replace('"5s"', '"60s"'))

    def site(self, name, *, listens=True):
        net, ip = self.enter_context(closing(Namespace())), f"10.77.0.{len(self.sites) + 1}"
        if self.cluster:
            site = NatsSite(self.base / name, name, self.cluster)
        else:
            site = NetSite(self.base / name, name, f"tcp://{ip}:{PORT}" if listens else None)
        site.net, site.node_program = net, tuple(net.words(*site.node_program))
        self.sites.append(self.enter_context(closing(site)))
        self.switch.run("ip", "link", "add", "name", site.host, "type", "veth", "peer", "eth0", "netns", str(net.pid))
        self.switch.run("ip", "link", "set", "dev", site.host, "master", "switch", "up")
        net.run("ip", "address", "add", f"{ip}/24", "dev", "eth0")
        net.run("ip", "link", "set", "eth0", "up")
        if not listens:
            net.run("nft", NO_INBOUND)
        return site
