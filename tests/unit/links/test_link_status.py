"""What plugins contribute to the node's status."""

from collections import Counter
from types import SimpleNamespace

from sotbus.links.status import link_statistics
from sotbus.wire.fields import convert
from sotbus.wire.results import NodeStatus


def test_a_plugins_statistics_may_be_any_kind_of_dict():
    found = {"own": link_statistics(SimpleNamespace(statistics=lambda: Counter(sent=2)))}
    assert convert(NodeStatus.fields["deliveries"], found) == {"own": {"sent": 2}}
