"""What ``link --accept`` and ``--accept-file`` say about the links that are not up."""

import pytest

from sotbus.admin.link.waiting_links import explain
from sotbus.config.peers import Peer
from sotbus.links.advice import advise
from sotbus.wire.link_states import LinkCause
from sotbus.wire.results import LinkStatus


def down(user, cause):
    peer = Peer(user, "fs", address="tcp://fs:7711")
    advice = advise(peer, cause)
    return LinkStatus(node=peer.name, role="peer", up=False, address=peer.address, why="x", cause=cause, advice=advice)


@pytest.mark.parametrize(
    ("cause", "word", "may_come_up"),
    [
        (LinkCause.UNRESOLVED, "--address", False),
        (LinkCause.UNREACHABLE, "firewall", False),
        (LinkCause.REFUSED, "firewall", True),
        (LinkCause.KEY_REFUSED, "accepts", True),
        ("unknown", "bob.fs: x", False),
    ],
)
def test_only_a_link_that_acceptance_can_bring_up_is_promised(cause, word, may_come_up):
    said = "\n".join(explain([down("bob", cause)], "tcp://desk:7710"))
    assert word in said
    assert ("within a minute" in said) == may_come_up


def test_colleagues_who_have_yet_to_accept_share_a_line():
    [line] = explain([down("bob", LinkCause.REFUSED), down("cy", LinkCause.REFUSED)], "")
    assert line.startswith("bob.fs, cy.fs: ")
