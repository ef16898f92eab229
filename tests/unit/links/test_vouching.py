"""Which mail from outside a node counts as its own user's, or as the person's."""

import pytest

from sotbus.config.peers import Peer
from sotbus.links.rights import vouched
from sotbus.wire.message_fields import check_fields
from sotbus.wire.stored_message import StoredMessage


@pytest.mark.parametrize(
    ("peer_is_own", "node", "claimed", "expected"),
    [
        (True, "ann.hub", False, True),
        (True, "ann.gpu", True, True),
        (True, "bob.pc", False, False),
        (True, "bob.pc", "yes", False),
        (False, "ann.hub", True, False),
        (False, "ann.gpu", True, False),
    ],
)
def test_only_a_peer_of_the_same_user_can_vouch_for_a_sender(peer_is_own, node, claimed, expected):
    origin = {"kind": "service", "id": "human", "node": node, "proof": "person"}
    given = check_fields({"origin": origin, "same_user": claimed})
    stored = vouched(given, Peer("ann", "hub", "", same_user=peer_is_own)) | {"via": "ann.hub"}
    mail = StoredMessage.of_fields(stored)
    assert mail.is_from_own_user == mail.is_from_person == ("proof" in stored["origin"]) == expected


def test_a_local_client_cannot_write_same_user():
    assert vouched({"quiet": True, "same_user": True}, None) == {"quiet": True}
