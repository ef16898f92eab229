"""Linked machines, each with its own version of sotbus."""

import json

from compat.machine import Machine, Session
from support.federation import NFS3, TALK
from support.zmq_ends import reserved

from sotbus.config import peers_edit
from sotbus.config.key_file import KeyPair, create
from sotbus.config.peers import Peer

MOUNTED = """
import os
from sotbus.machine.box import Box
Box.__init__.__defaults__ = (os.environ["TEST_MOUNTINFO"], "/proc")
"""


def mount_folder(guest, hub):
    """Give a machine the comm folder of another, on a mount where it cannot append."""
    comm = guest.environ["SOT_COMM_HOME"] = hub.environ["SOT_COMM_HOME"]
    with open(guest.environ["TEST_MOUNTINFO"], "a") as mounts:
        mounts.write(f"22 21 0:50 / {comm} rw - {NFS3}\n")
    (guest.bin / "sitecustomize.py").write_text(MOUNTED)
    guest.environ["PYTHONPATH"] = str(guest.bin)


class Box(Session):
    """A machine with the node of this name, and a session on it."""

    def __init__(self, stack, base, name, version):
        self.name = name
        self.user, self.host = name.rsplit(".", 1)
        super().__init__(stack.enter_context(Machine(base / name, version, self.host)), "secret-project")
        self.address = stack.enter_context(reserved())
        self.key = KeyPair.new()
        create(str(self.file("key")), lambda: self.key)
        self._is_0_2 = version.commit == "882dd3d"  # it had no inbox for the person, and held no mail
        inbox = "" if self._is_0_2 else '[human]\ninbox = "human"\n'
        self.machine.config.write_text(
            f'plugins = ["filesystem", "nfs", "zmq"]\n[node]\nuser = "{self.user}"\n{inbox}'
            f'[plugin.zmq]\nlisten = "{self.address}"\nreconnect_min_s = 0.05\nreconnect_max_s = 0.2\n'
        )

    def file(self, ending):
        return self.machine.config.with_name(f"{self.host}.{ending}")

    def trust(self, other, **keys):
        address = other.address if other.name > self.name else None
        if not self._is_0_2:
            keys["hold"] = "7d"
        entry = Peer(other.user, other.host, other.key.public, address=address, **keys)
        peers_edit.put(str(self.file("peers.toml")), entry)

    def add_guest(self, guest):
        """Link a box that uses this one's comm folder."""
        mount_folder(guest.machine, self.machine)
        guest.env |= guest.machine.environ
        with guest.machine.config.open("a") as config:
            config.write(f'[topology]\nhub = "{self.host}"\n')
        self.add_spoke(guest, "guest")

    def add_spoke(self, spoke, role="linked"):
        self.trust(spoke, role=role, allow=(*TALK, "forward"), same_user=True)
        spoke.trust(self, role="hub", allow=(*TALK, "relayed"), same_user=True, default_route=True)

    def grant_all_boxes(self, hub, **limits):
        self.trust(hub, **{"allow": TALK, "view": False} | limits)
        self.file("supplement.toml").write_text(f'[link.all_boxes]\n"{hub.name}" = "{hub.key.public}"\n')

    def is_linked(self):
        return all(link["up"] for link in self.json("node")[0]["links"])

    def refusal(self, to):
        self.begin(f"sotbus send --json {to} refused")
        status, out, errors = self.result()
        assert status == 1, out + errors
        return json.loads(out)
