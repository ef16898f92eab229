import shutil
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from sotbus_flag.redis import RedisTransport, Settings
from sotbus_flag.redis_client import Client

from sotbus.api import BoxFacts, Peer
from sotbus.testing import Ends, TcpRelay, TransportContract

USER = "user {0} on >secret +@pubsub +ping &sotbus:{0}:* &sotbus:*:{0} &sotbus:*:{0}:*"


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """The port of a private server, on which each node has a login."""
    program = shutil.which("valkey-server") or shutil.which("redis-server") or pytest.skip("needs redis-server")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    users = [USER.format(node) for node in ("ann.near", "ann.far", "bob.other")]
    config = tmp_path_factory.mktemp("redis") / "redis.conf"
    config.write_text("\n".join(["bind 127.0.0.1", f"port {port}", 'save ""', "user default off", *users]))
    with subprocess.Popen([program, config], cwd=config.parent, stdout=subprocess.PIPE) as server:
        try:
            assert any(b"Ready to accept" in line for line in server.stdout or ())
            yield port
        finally:
            server.kill()


class Impostor(RedisTransport):
    async def subscribe(self, channel: str) -> Client:
        return await Client.subscribe("127.0.0.1", self.settings.port, "bob.other", "secret", channel)


class TestRedis(TransportContract):
    @pytest.fixture
    async def ends(self, port: int, tmp_path: Path, nursery: trio.Nursery) -> Ends:
        relay = TcpRelay("127.0.0.1", port)
        await nursery.start(relay.run)
        (tmp_path / "password").write_text("secret\n")
        direct = Settings(host="127.0.0.1", port=port, password_file=str(tmp_path / "password"), reconnect_min_s=0.05)
        relayed = replace(direct, port=relay.port)
        near = BoxFacts("near", "ann", None, "", relayed, (Peer("ann", "far", address="redis:far"),))
        far = BoxFacts("far", "ann", None, "", direct, (Peer("ann", "near", address="redis:near"),))
        return Ends(RedisTransport(near), RedisTransport(far), near.name, far.name, near, relay.outage, Impostor(near))
