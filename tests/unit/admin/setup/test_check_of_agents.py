"""The check of the running agents at the end of ``setup``, while the new node is still busy."""

from unittest.mock import Mock

import pytest

from sotbus.admin.doctor.checks import agents
from sotbus.errors import Refused
from sotbus.wire.results import Wakes

BUSY = Refused("timed out after 4.5s checking the sessions", "timeout")


@pytest.fixture
def place(monkeypatch):
    monkeypatch.setattr(agents, "ASK_AGAIN_S", 0)
    return Mock()


def test_a_node_that_times_out_is_asked_again(place):
    place.node_client.call.side_effect = [BUSY, Wakes(sessions=[])]
    assert agents.after_upgrade(place) == []


def test_a_node_that_stays_busy_gives_a_warning(place, monkeypatch):
    monkeypatch.setattr(agents, "RETURN_S", 0)
    place.node_client.call.side_effect = BUSY
    [(text, remedy)] = agents.after_upgrade(place)
    assert ("too busy" in text, "sotbus doctor" in remedy) == (True, True)


def test_any_other_error_is_raised(place):
    place.node_client.call.side_effect = Refused("no", "op_denied")
    with pytest.raises(Refused):
        agents.after_upgrade(place)
