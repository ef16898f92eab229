"""The path by which the person's commands list their boxes and ask them, with the right ``oversee``."""

import pytest
from support.federation import TALK

from sotbus.client.node import NodeClient
from sotbus.client.own_boxes import ask_box, ask_boxes, list_boxes
from sotbus.config.peers import Peer
from sotbus.errors import Refused, SotbusError
from sotbus.links.rights import require_oversight
from sotbus.wire import subcodes
from sotbus.wire.operations import NodeRequest, PauseRequest

RESUME_ALL = PauseRequest("resume", "", True)


def client(site):
    return NodeClient({}, site.host, socket=str(site.socket))


def ask_all(site):
    """Return for each box the agents that it has resumed, or its error."""
    node = client(site)
    answers = ask_boxes(node, list_boxes(node), RESUME_ALL)
    return {answer.box.box: answer.error or answer.result.sessions for answer in answers}


@pytest.fixture
def lab(federation):
    desk, gpu, laptop = map(federation.site, ("ann.desk", "ann.gpu", "ann.laptop"))
    federation.star(desk, gpu, laptop)
    federation.link(desk, federation.site("bob.gpu"), view=False)
    federation.start()
    gpu.agent("trainer")
    return desk, gpu, laptop


def test_each_box_asks_all_of_its_user_and_no_colleague(lab):
    for site in lab:
        assert ask_all(site) == {"desk": [], "laptop": [], gpu_name(site): ["trainer"]}
        assert list_boxes(client(site))[0].node == site.name


def gpu_name(site):
    return list_boxes(client(site), "gpu")[0].box


def test_a_selector_names_one_of_the_users_boxes(lab):
    node = client(lab[2])
    for selector in ("gpu", "GPU", "ann.gpu"):
        assert [box.node for box in list_boxes(node, selector)] == ["ann.gpu"]
    with pytest.raises(Refused, match="dsek is none of your boxes") as caught:
        list_boxes(node, "dsek")
    assert "did you mean desk?" in caught.value.hint
    with pytest.raises(Refused, match="none of your boxes"):
        list_boxes(client(lab[0]), "bob.gpu")


def test_each_entry_on_the_way_needs_the_right(lab):
    desk, gpu, laptop = lab
    name = gpu_name(laptop)
    gpu.trust(desk, role="hub", allow=(*TALK, "relayed"), same_user=True, default_route=True)
    answers = ask_all(laptop)
    assert answers["desk"] == []
    assert str(answers[name]) == f"{name} has not granted desk the right 'oversee'"
    assert answers[name].hint == f"run 'sotbus on {name} keys trust ann.desk --allow +oversee'"

    desk.trust(laptop, role="linked", allow=(*TALK, "forward"), same_user=True)
    answers = ask_all(laptop)
    for box in ("desk", name):
        assert str(answers[box]) == "desk has not granted laptop the right 'oversee'"
        assert "sotbus on desk keys trust ann.laptop" in answers[box].hint


def test_only_operations_for_the_person_are_performed(lab):
    node = client(lab[2])
    with pytest.raises(SotbusError) as caught:
        ask_box(node, list_boxes(node, "desk")[0], NodeRequest())
    assert caught.value.code == "unknown_op"


def test_a_box_that_is_down_is_named_and_the_others_answer(lab):
    desk, gpu, laptop = lab
    name = gpu_name(laptop)
    gpu.process.end()
    desk.until_links(gpu.name, up=False)
    answers = ask_all(laptop)
    assert answers["desk"] == []
    assert str(answers[name]).startswith(f"{name} is unreachable: ")

    desk.process.end()
    laptop.until_links(up=False)
    answers = ask_all(laptop)
    assert answers["laptop"] == []
    for box in ("desk", name):
        assert str(answers[box]).startswith("desk is unreachable: ")
        assert answers[box].hint


@pytest.mark.parametrize(
    ("keys", "subcode"),
    [
        ({"allow": ("oversee",)}, subcodes.NO_OVERSIGHT),
        ({"allow": TALK, "same_user": True, "address": "ssh:hpc"}, subcodes.DIALS_ASKER),
        ({"allow": ("oversee",), "same_user": True, "targets": ("@api",)}, ""),
    ],
)
def test_a_refusal_says_what_the_entry_lacks(keys, subcode):
    with pytest.raises(Refused) as caught:
        require_oversight(Peer("ann", "hpc", **keys))
    assert (caught.value.code, caught.value.subcode) == ("op_denied", subcode)
