"""The NATS transport under the transports' contract, between a host and a pod on two servers of a cluster."""

import pytest
from sotbus_nats.transport import NatsTransport
from support.nats_cluster import Cluster, peer

from sotbus.api import BoxFacts
from sotbus.testing import Ends, TransportContract

NEAR, FAR = peer("ann.near"), peer("runner.ci", pod=True)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, nats_server):
    with Cluster(tmp_path_factory.mktemp("nats"), nats_server) as cluster:
        yield cluster.start([NEAR.address, FAR.address])


class TestNats(TransportContract):
    link_s = 30.0

    @pytest.fixture
    def ends(self, cluster):
        near, far = (
            NatsTransport(cluster.settings(own.address, servers=[server], heartbeat_s=0.2, dead_after_s=30.0), [other])
            for own, other, server in zip((NEAR, FAR), (FAR, NEAR), cluster.servers, strict=False)
        )
        return Ends(near, far, NEAR.name, FAR.name, BoxFacts("near", "ann", None, "/comm", peers=(FAR,)))
