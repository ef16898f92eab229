"""The origin that a node stores with a message, and gives to delivery plugins."""

from sotbus.state.values import Sender
from sotbus.wire.address import Name
from sotbus.wire.kinds import Proof, SenderKind


def test_an_origin_has_no_members_of_enums():
    origin = Sender(SenderKind.SERVICE, Name("human"), "a.b", proof=Proof.PERSON).origin()
    assert {type(value) for value in origin.values()} == {str, bool}
