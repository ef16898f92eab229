"""The ssh transport under its contract, through a real sshd, a noisy profile and ``sotbus bridge``."""

import json
import os
import sys
import tempfile
from pathlib import Path

import pytest
import trio
from sotbus_ssh.settings import Settings
from sotbus_ssh.transport import SshTransport
from support.sshd import Sshd
from support.tools import require_tool

from sotbus.api import BoxFacts, Peer
from sotbus.testing import Ends, TransportContract

pytestmark = pytest.mark.slow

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


@pytest.fixture(scope="module")
def sshd():
    require_tool("sshd", "openssh-server")
    require_tool("ssh", "openssh-client")
    with tempfile.TemporaryDirectory() as home:
        Path(home, ".bashrc").write_text("echo Welcome; echo 'Quota: 93%' >&2; printf 'no line break'")
        path = f"{Path(sys.executable).parent}:{os.defpath}"
        environ = {"HOME": home, "PATH": path, "SOT_SELF_HOST": "far", "SOT_SOCKET": f"{home}/sotbus.sock"}
        with Sshd(f"{home}/sshd", environ) as sshd:
            yield sshd


class TestSsh(TransportContract):
    link_s = 30.0

    @pytest.fixture
    def ends(self, sshd, monkeypatch):
        monkeypatch.setenv("PATH", f"{sshd.bin}:{os.environ['PATH']}")
        near = BoxFacts(
            "near", "ann", None, "", Settings(reconnect_min_s=0.1), (Peer("ann", "far", address="ssh:far"),)
        )
        far = BoxFacts("far", "ann", None, str(sshd.folder.parent), peers=(Peer("ann", "near", via="ssh"),))
        return Ends(SshTransport(near), BehindASocket(far), near.name, far.name, near)
