"""The NATS transport under the transports' contract, between a host and a pod on two servers of a cluster."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
from sotbus_nats.subjects import Subjects
from sotbus_nats.transport import NatsTransport
from support.nats_cluster import Cluster, peer

from sotbus.api import BoxFacts
from sotbus.testing import Ends, TcpRelay, TransportContract

NEAR, FAR = peer("ann.near"), peer("runner.ci", pod=True)
THIRD = peer("bob.three")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, nats_server):
    with Cluster(tmp_path_factory.mktemp("nats"), nats_server) as cluster:
        yield cluster.start([NEAR.address, FAR.address, THIRD.address])


class TestNats(TransportContract):
    link_s = 30.0

    @pytest.fixture
    async def ends(self, cluster, nursery):
        relays = [TcpRelay(cluster.host, server.port) for server in cluster.servers[:2]]
        transports = []
        for own, other, relay in zip((NEAR, FAR), (FAR, NEAR), relays, strict=True):
            await nursery.start(relay.run)
            settings = cluster.settings(own.address, heartbeat_s=0.2, dead_after_s=30.0)
            transports.append(NatsTransport(replace(settings, servers=(f"tls://127.0.0.1:{relay.port}",)), [other]))

        @asynccontextmanager
        async def outage():
            async with relays[0].outage(), relays[1].outage():
                yield

        impostor = NatsTransport(cluster.settings(THIRD.address), [FAR])
        impostor._subjects = Subjects(settings.subject_prefix, NEAR.address)  # on NATS, the subject names the sender
        box = BoxFacts("near", "ann", None, "/comm", peers=(FAR,))
        return Ends(*transports, NEAR.name, FAR.name, box, outage, impostor)
