"""A site of ``support.federation`` whose node is named by a certificate and linked through NATS."""

from sotbus.config import peers_edit
from sotbus.config.peers import Peer
from sotbus.plugin.defaults import shared_files
from support.federation import TALK, Site
from support.nats_cluster import address


class NatsSite(Site):
    """:param box: its host name, where that is not the one in its certificate."""

    def __init__(self, base, name, cluster, *, pod=False, box=None, **settings):
        super().__init__(base, name, address(name, pod=pod))
        self.host = box or self.host
        self.peers_file = str(self.settings / f"{self.host}.peers.toml")
        self.plugins = '"filesystem", "nats"'
        self.table = cluster.table(self.address, **{"heartbeat_s": 0.2, "dead_after_s": 60.0} | settings)

    def configure(self):
        (self.settings / f"{self.host}.toml").write_text(f"plugins = [{self.plugins}]\n{self.more_config}{self.table}")

    def start(self):
        self.configure()
        self.process = self.begin()

    def trust(self, other, **keys):
        """The entry names an identity, and never says that it is of the same user."""
        if not isinstance(other, NatsSite):
            return super().trust(other, **keys)
        keys = {"allow": TALK} | keys | {"address": other.address, "same_user": False}
        keys["states_view"] = "view" in keys
        peers_edit.put(shared_files, self.peers_file, Peer(*other.name.split("."), **keys))
        if self.process is not None:
            self.process.reload()
        return None
