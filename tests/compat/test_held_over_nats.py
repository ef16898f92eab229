"""Held mail behind a hub on NATS, where one of the three nodes still runs a release."""

from contextlib import ExitStack

import pytest
from compat.boxes import Box
from compat.machine import Session, kill
from compat.releases import WORKING_TREE
from support.nats_cluster import Cluster, address
from support.tools import require_tool
from support.world import until

from sotbus.config import peers_edit
from sotbus.config.peers import Peer

pytestmark = pytest.mark.since("a83383a")

NODES = ("ann.desk", "ann.hub", "ann.laptop")


class NatsBox(Box):
    def use(self, cluster):
        table = cluster.table(address(self.name), heartbeat_s=0.2)
        self.machine.config.write_text(f'plugins = ["filesystem", "nats"]\n{table}')

    def trust(self, other, **keys):
        entry = Peer(other.user, other.host, address=address(other.name), hold="7d", **keys)
        peers_edit.put(str(self.file("peers.toml")), entry)


@pytest.fixture(params=NODES)
def boxes(request, release, tmp_path):
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path / "nats", [require_tool("nats-server", "nats-server")], 1))
        cluster.start([address(name) for name in NODES])
        boxes = [NatsBox(stack, tmp_path, name, release if name == request.param else WORKING_TREE) for name in NODES]
        desk, hub, laptop = boxes
        hub.add_spoke(desk)
        hub.add_spoke(laptop)
        for box in boxes:
            box.use(cluster)
            box.machine.serve()
            box("join", "--name", box.host)
        until(lambda: all(box.is_linked() for box in boxes))
        yield boxes


def test_a_send_and_a_reply_are_held_and_a_refusal_is_not(boxes):
    desk, hub, laptop = boxes
    service = Session(laptop.machine, "service", "claude")
    service("join", "--name", "runner")
    service("service", "register", "queue")
    kill(service.process)
    assert "queue is down" in desk.refusal("queue@laptop")["detail"]

    [question] = laptop.json("send", "desk@desk", "question")
    kill(laptop.machine.node)
    until(lambda: not hub.is_linked())
    assert desk.json("reply", question["id"], "answer")[0]["outcome"] == "held"
    assert desk.json("send", "laptop@laptop", "news")[0]["outcome"] == "held"
    laptop.machine.serve()
    until(lambda: not desk.json("held"))
    assert [line["msg"] for line in laptop.json("poll")] == ["answer", "news"]
