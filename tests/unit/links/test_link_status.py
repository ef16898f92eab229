"""What plugins contribute to the node's status."""

from collections import Counter
from types import SimpleNamespace

import trio

from sotbus.config.peers import Peer
from sotbus.links.links import Links
from sotbus.links.status import LinkReports, SharedReports, contact_peers, link_statistics, link_statuses
from sotbus.protocols import NotSentError
from sotbus.wire.fields import convert
from sotbus.wire.results import NodeStatus


def test_a_plugins_statistics_may_be_any_kind_of_dict():
    found = {"own": link_statistics(SimpleNamespace(statistics=lambda: Counter(sent=2)))}
    assert convert(NodeStatus.fields["deliveries"], found) == {"own": {"sent": 2}}


class Unreachable:
    """A delivery plugin whose links are all down."""

    def __init__(self, count):
        self.asked = 0
        self.links = Links({"far": self}, [Peer("u", f"gpu{number}", role="linked") for number in range(count)])

    def reaches(self, _destination):
        return True

    async def ask(self, node, *_):
        raise NotSentError(f"{node} is not connected")

    def statistics(self):
        self.asked += 1
        return {"transport": {"peers": [{"name": name, "why": f"{name} is off"} for name in self.links.peers]}}


async def test_one_report_of_the_transport_explains_all_links_that_are_down():
    delivery = Unreachable(20)
    peers = await contact_peers(delivery.links, "")
    assert [peer.detail for peer in peers] == [f"{name} is off" for name in sorted(delivery.links.peers)]
    assert delivery.asked == 1
    links = link_statuses(delivery.links, LinkReports(delivery.links))
    assert [link.why for link in links] == [peer.detail for peer in peers]
    assert delivery.asked == 2


async def test_requests_that_fail_together_share_a_report_that_is_newer_than_each(autojump_clock):
    delivery = Unreachable(20)
    shared = SharedReports(delivery.links)

    async def explain(name):
        assert (await shared.after_failure()).why_down(name) == f"{name} is off"

    async with trio.open_nursery() as nursery:
        for name in delivery.links.peers:
            nursery.start_soon(explain, name)
    assert delivery.asked == 1
    await explain("u.gpu0")
    assert delivery.asked == 2
