"""The ZeroMQ transport under the transports' contract: who dials makes no difference."""

from contextlib import asynccontextmanager

import pytest
from support.zmq_ends import Node, proxied, reserved

from sotbus.api import BoxFacts
from sotbus.config.key_file import create
from sotbus.testing import Ends, TransportContract


class TestZmq(TransportContract):
    impostor_s = 0.5

    @pytest.fixture(params=[(False, True), (True, False), (True, True)], ids=["near dials", "far dials", "both dial"])
    def listens(self, request):
        return request.param

    @pytest.fixture
    async def ends(self, tmp_path, listens):
        """Two ends, each of which is dialled through a relay if it listens; the near one's box as a reload tells it."""
        with reserved() as one, reserved() as other:
            async with proxied(one) as to_near, proxied(other) as to_far:

                @asynccontextmanager
                async def outage():
                    async with to_near.outage(), to_far.outage():
                        yield

                near = Node("ann", "near", listens=one if listens[0] else None)
                far = Node("ann", "far", listens=other if listens[1] else None)
                near_peer = near.peer(address=near.listens and to_near.address)
                far_peer = far.peer(address=far.listens and to_far.address)
                create(f"{tmp_path}/near.key", lambda: near.key)
                box = BoxFacts("near", "ann", None, "/comm", peers=(far_peer,), key_file=f"{tmp_path}/near.key")
                impostor = Node("ann", "near", listens=near.listens)
                third = Node("bob", "three", impostor.key).peer()
                far_end = far.to(near_peer, third)
                yield Ends(near.to(far_peer), far_end, near.name, far.name, box, outage, impostor.to(far_peer))
