"""Which spokes a hub names to one of its peers."""

import pytest

from sotbus.config.peers import Peer
from sotbus.errors import Refused
from sotbus.links.links import Links
from sotbus.links.spoke_relay import other_spokes


def test_another_users_spoke_cannot_tell_whether_the_hub_has_others():
    bob = Peer("bob", "desk", "", "linked", allow=("list", "forward"))
    refusals = set()
    for others in ([], [Peer("ann", "gpu", "", "linked", same_user=True)]):
        with pytest.raises(Refused) as caught:
            other_spokes(Links({}, [bob, *others], "ann.hub"), bob)
        refusals.add(str(caught.value))
    assert len(refusals) == 1
