"""Two ends of the ssh transport in one process, joined by a real ssh login and ``sotbus bridge``."""

import json
from dataclasses import replace
from pathlib import Path

import trio
from sotbus_ssh.settings import SshSettings
from sotbus_ssh.transport import SshTransport

from sotbus.api import BoxFacts, Peer
from sotbus.testing import Ends

QUICK = SshSettings(reconnect_min_s=0.1, reconnect_max_s=0.5)

ACCEPTED = {"v": 1, "id": 0, "kind": "res", "op": "hello", "payload": {}}


class BehindASocket(SshTransport):
    """The far end, with the part of a node's sockets that ``sotbus bridge`` needs."""

    async def listen(self):
        async def hand_over(stream):
            if (hello := await stream.receive_some()) and json.loads(hello)["payload"]["transport"] == "ssh":
                await stream.send_all(json.dumps(ACCEPTED).encode() + b"\n")
                await self.accept(stream)

        async def listen_at(name):
            Path(self.box.comm_home, name).unlink(missing_ok=True)
            with trio.socket.socket(trio.socket.AF_UNIX) as sock:
                await sock.bind(f"{self.box.comm_home}/{name}")
                sock.listen()
                await trio.serve_listeners(hand_over, [trio.SocketListener(sock)])

        async with trio.open_nursery() as nursery:
            for name in ("sotbus.sock", "agent.sock"):
                nursery.start_soon(listen_at, name)


def make_ends(address, host, folder, outage):
    """:param folder: where ``sotbus bridge`` on ``host`` looks for the node's sockets."""
    near = BoxFacts("near", "ann", None, "", QUICK, (Peer("ann", host, address=address),))
    far = BoxFacts(host, "ann", None, str(folder), peers=(Peer("ann", "near", via="ssh"),))
    stranger = replace(near, peers=(Peer("ann", host, address=address.replace("ssh:", "ssh:bob@")),))
    return Ends(SshTransport(near), BehindASocket(far), near.name, far.name, near, outage, SshTransport(stranger))
