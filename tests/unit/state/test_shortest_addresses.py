"""The address that a list of recipients tells its reader to type."""

import pytest

from sotbus.state.sessions.shortest import ShortestAddresses, is_typable
from sotbus.wire.results import Listed

U = "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"


def row(kind, address, **more):
    return Listed(kind=kind, address=address, **{"label": "", "live": True, "parked": False} | more)


def shortest(*rows, view=(), is_whole=True):
    ShortestAddresses(rows, "a.vm", view, is_whole, ["a.vm"], lambda node: node.partition(".")[2]).add_to(rows)
    return [listed.to for listed in rows]


def test_a_session_and_its_handle_get_the_shorter_of_its_names():
    assert shortest(row("instance", f"{U}@a.vm", to="db"), row("handle", "api@a.vm", instance=U)) == ["db", "db"]
    assert shortest(row("instance", f"{U}@a.vm", to="design"), row("handle", "api@a.vm", instance=U)) == ["api", "api"]


def test_the_node_is_left_out_only_if_the_name_is_known_to_be_unique():
    def rows():
        return row("handle", "api@a.vm"), row("service", "API@a.gpu"), row("handle", "db@a.gpu"), row("handle", "x@b.c")

    assert shortest(*rows(), view=["a.gpu"]) == ["api@vm", "API@gpu", "db", "x@c"]
    assert shortest(*rows(), view=["a.gpu"], is_whole=False) == ["api@vm", "API@gpu", "db@gpu", "x@c"]
    assert shortest(*rows(), is_whole=False) == ["api", "API@gpu", "db@gpu", "x@c"]


def test_a_peers_handle_is_never_the_address_of_another_nodes_session():
    assert shortest(row("instance", f"{U}@a.vm"), row("handle", "x@eve.pc", instance=U)) == [U, "x@pc"]


@pytest.mark.parametrize("label", ["--quiet", U, "claude:x", "/x"])
def test_a_label_that_would_be_misread_is_no_address(label):
    assert not is_typable(label)
