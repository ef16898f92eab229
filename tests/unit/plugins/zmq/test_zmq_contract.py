"""The ZeroMQ transport under the transports' contract: who dials makes no difference."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from support.zmq_ends import Node, reserved

from sotbus.api import BoxFacts
from sotbus.config.key_file import create
from sotbus.testing import Ends, TransportContract


class TestZmq(TransportContract):
    @pytest.fixture(params=[(False, True), (True, False), (True, True)], ids=["near dials", "far dials", "both dial"])
    def ends(self, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Ends]:
        """Two ends, each of which is dialled where it listens; the near one's box as a reload tells it."""
        near_listens, far_listens = request.param
        with reserved() as one, reserved() as other:
            near = Node("ann", "near", listens=one if near_listens else None)
            far = Node("ann", "far", listens=other if far_listens else None)
            create(f"{tmp_path}/near.key", lambda: near.key)
            box = BoxFacts("near", "ann", None, "/comm", peers=(far.peer(),), key_file=f"{tmp_path}/near.key")
            yield Ends(near.to(far.peer()), far.to(near.peer()), near.name, far.name, box)
