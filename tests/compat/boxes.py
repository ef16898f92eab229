"""Linked machines, each with its own version of sotbus."""

import json
import shlex
import uuid
from dataclasses import replace

from compat.machine import Machine, Session
from support.federation import NFS3, TALK
from support.nats_cluster import address as nats_address
from support.world import until
from support.zmq_ends import reserved

from sotbus.config import peers_edit
from sotbus.config.key_file import KeyPair, create
from sotbus.config.peers import Peer
from sotbus.plugin.defaults import shared_files

MOUNTED = """
import os
from sotbus.comm import Box
Box.__init__.__defaults__ = (os.environ["TEST_MOUNTINFO"], "/proc")
"""

SSH = """\
#!/bin/sh
printf 'debug1: Local version string SSH-2.0\\r\\nAuthenticated to hub (stand-in).\\r\\n' >&2
for command; do :; done
exec env -i {environ} sh -c "$command"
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
        self.machine.config.write_text(
            f'plugins = ["filesystem", "nfs", "zmq"]\n{self.common_config()}'
            f'[plugin.zmq]\nlisten = "{self.address}"\nreconnect_min_s = 0.05\nreconnect_max_s = 0.2\n'
        )

    def common_config(self):
        return f'[node]\nuser = "{self.user}"\n[human]\ninbox = "human"\n'

    def file(self, ending):
        return self.machine.config.with_name(f"{self.host}.{ending}")

    def trust(self, other, **keys):
        address = other.address if other.name > self.name else None
        entry = Peer(other.user, other.host, other.key.public, address=address, **keys)
        self.add_entry(entry)

    def add_entry(self, entry):
        peers_edit.put(shared_files, str(self.file("peers.toml")), replace(entry, hold="7d"))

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

    def grant_all_boxes(self, hub):
        self.trust(hub, allow=TALK, view=False)
        self.file("supplement.toml").write_text(f'[link.all_boxes]\n"{hub.name}" = "{hub.key.public}"\n')

    def start(self):
        """Start the node, and join this session under the name of its host."""
        self.machine.serve()
        self("join", "--name", self.host)

    def start_agent(self, handle, topic):
        agent = Session(self.machine, handle, "claude", str(uuid.uuid4()), SOT_COMM_NAME=handle)
        agent.hook("start", source="startup")
        agent("join", "--name", handle, "--expertise", topic)
        return agent

    @property
    def to(self):
        return f"{self.host}@{self.name}"

    def is_linked(self):
        return all(link["up"] for link in self.json("node")[0]["links"])

    def refusal(self, to):
        self.begin(f"sotbus send --json {to} refused")
        status, out, errors = self.result()
        assert status == 1, out + errors
        return json.loads(out)


class NatsBox(Box):
    """A box whose links run over NATS."""

    def use(self, cluster):
        table = cluster.table(nats_address(self.name), heartbeat_s=0.2)
        self.machine.config.write_text(f'plugins = ["filesystem", "nats"]\n{table}')

    def trust(self, other, **keys):
        self.add_entry(Peer(other.user, other.host, address=nats_address(other.name), **keys))


class SshBox(Box):
    """A box whose links run over ssh. A spoke dials its hub with a stand-in that runs the remote command there."""

    def trust(self, other, **keys):
        table = "[plugin.ssh]\nreconnect_min_s = 0.05\nreconnect_max_s = 0.2\n"
        self.machine.config.write_text(f'plugins = ["filesystem", "ssh"]\n{self.common_config()}{table}')
        address = f"ssh:{other.host}" if keys["role"] == "hub" else None
        self.add_entry(Peer(other.user, other.host, via="ssh", address=address, **keys))
        if address:
            environ = shlex.join(f"{name}={value}" for name, value in other.machine.environ.items())
            self.machine.add_program("ssh", SSH.format(environ=environ))


def until_linked(*boxes):
    until(lambda: all(box.is_linked() for box in boxes))


def texts(session):
    """The texts of a session's new messages."""
    return [message["msg"] for message in session.json("poll")]
