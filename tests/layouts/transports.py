"""A layout of two people whose boxes are linked by another transport than ZeroMQ, with entries written by hand."""

import itertools

from layouts.layouts import SETUP, People
from support import babel_plugin
from support.distributions import lay_out
from support.paths import SUPPORT

TALK = "send,reply,list"

SPOKES = {"ann.hub": ("ann.desk", "ann.laptop"), "bob.lab": ("bob.laptop",)}

SERVER = "ann.hub"
"""The box that runs the NATS server."""

CERTIFY = """
umask 077; mkdir -p ~/ca; cd ~/ca
new() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 "$@" 2>/dev/null; }
[ -e ca.crt ] || new -subj /CN=ca -keyout ca.key -out ca.crt
new -CA ca.crt -CAkey ca.key -subj /CN=$1 -keyout $1.key -out $1.crt \
    -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=$2
"""


class OverTransport(People):
    """Mail passes between all boxes, also those of one user. A subclass configures the transport."""

    def pairs(self):
        return list(itertools.permutations(self.homes, 2))

    def set_up(self, shells):
        self.install(shells)
        for hub, spokes in SPOKES.items():
            for spoke in spokes:
                self._trust(shells, hub, spoke, f"--role linked --allow {TALK},forward --same-user")
                self._trust(shells, spoke, hub, f"--role hub --allow {TALK},relayed --same-user --default-route")
        for hub, other in itertools.permutations(SPOKES):
            self._trust(shells, hub, other, f"--allow {TALK} --no-view")
            grant = f'[link.all_boxes]\n"{other}" = ""'
            shells[hub].write(".config/sotbus/config.toml", grant)
        self.start(shells)
        for shell in shells.values():
            shell.run(SETUP)

    def _trust(self, shells, box, peer, options):
        shells[box].run(f"sotbus keys trust {peer} {self.reach(box, peer)} {options}")

    def configure(self, shell, plugin, table):
        hub = self.find_hub(f"{shell.user}.{shell.box.name}").split(".")[1]
        plugins = f'plugins = ["filesystem", "claude", "{plugin}"]'
        shell.write(
            f".config/sotbus/{shell.box.name}.toml", f'{plugins}\n[topology]\nhub = "{hub}"\n[plugin.{plugin}]\n{table}'
        )


class OverNats(OverTransport):
    def install(self, shells):
        authority = shells[SERVER]
        authority.write("certify", CERTIFY)
        authority.run("sh ~/certify server DNS:hub,URI:spiffe://lab.example/nats")
        for box, shell in shells.items():
            authority.run(f"sh ~/certify {box} URI:{self._uri(box)}")
            files = {"ca_file": "ca.crt", "cert_file": f"{box}.crt", "key_file": f"{box}.key"}
            table = 'servers = ["tls://hub:4222"]\n'
            for key, name in files.items():
                shell.write(f"nats/{name}", authority.run(f"cat ~/ca/{name}"))
                table += f'{key} = "~/nats/{name}"\n'
            shell.run("chmod 600 ~/nats/*")
            self.configure(shell, "nats", table)

    def reach(self, _box, peer):
        return f"--address nats:{self._uri(peer)}"

    def start(self, shells):
        server = shells[SERVER]
        for box, shell in shells.items():
            server.write(f"peers/{box}.toml", shell.run(f"cat ~/.config/sotbus/{shell.box.name}.peers.toml"))
        server.run("sotbus config server --folder ~/ca ~/peers/*.toml >~/nats.conf")
        server.run("(nohup /usr/sbin/nats-server -c ~/nats.conf >~/nats.log 2>&1 &)")

    def _uri(self, box):
        user, host = box.split(".")
        return f"spiffe://lab.example/host/{host}/user/{user}"


class OverBabel(OverTransport):
    PORT = 7700

    def install(self, shells):
        plugin = (SUPPORT / "babel_plugin.py").read_text()
        for box in {shell.box for shell in shells.values()}:
            lay_out(box.base / "site", "babel", babel_plugin.ENTRY_POINTS, babel_plugin=plugin)
        for box, shell in shells.items():
            port = self.PORT if box in SPOKES else 0
            self.configure(shell, "babel", f"port = {port}\nreconnect_min_s = 0.1\nreconnect_max_s = 0.5")

    def reach(self, box, peer):
        dials = peer in SPOKES and (box not in SPOKES or box < peer)
        return f"--via babel --address babel:{peer.split('.')[1]}:{self.PORT}" if dials else "--via babel"

    def start(self, _shells):
        pass


def make_layout(kind, name):
    hosts = dict.fromkeys(("desk", "hub", "lab", "laptop"), "disk")
    steps = tuple((spoke, "") for spokes in SPOKES.values() for spoke in spokes)
    return kind(name, hosts, hubs=tuple(SPOKES), steps=steps)


NATS = make_layout(OverNats, "nats")
BABEL = make_layout(OverBabel, "babel")
