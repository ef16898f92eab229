"""Links for all boxes, where the spokes or one hub still run a release."""

from contextlib import ExitStack

import pytest
from compat.boxes import Box
from compat.machine import Session, kill
from compat.releases import WORKING_TREE
from support.world import until

pytestmark = pytest.mark.since("b5dc04f")

ANN_HUB, ANN, LEE_HUB, LEE = NODES = ("ann.fs", "ann.ws", "ann.lee.fs", "ann.lee.gpu")


@pytest.fixture
def start(release, tmp_path):
    """Starts ann's and ann.lee's hub and spoke. The named nodes run the release; ``limits`` go into lee's entry."""

    def make(*old, **limits):
        boxes = [Box(stack, tmp_path, name, release if name in old else WORKING_TREE) for name in NODES]
        ann_hub, ann, lee_hub, lee = boxes
        for hub, spoke, other, keys in ((ann_hub, ann, lee_hub, {}), (lee_hub, lee, ann_hub, limits)):
            hub.add_spoke(spoke)
            hub.grant_all_boxes(other, **keys)
        for box in boxes:
            box.machine.serve()
            box("join", "--name", box.host + box.user[-3:])
            box.to = f"{box.host}{box.user[-3:]}@{box.name}"
        until(lambda: all(box.is_linked() for box in boxes))
        return boxes

    with ExitStack() as stack:
        yield make


def test_old_spokes_converse_through_new_hubs_as_colleagues(start):
    ann_hub, ann, _, lee = start(ANN, LEE)
    [sent] = ann.json("send", lee.to, "question")
    ann("human", "send", lee.to, "in person")
    question, personal = (line["sotbus"] for line in lee.json("poll"))
    assert "same_user" not in question | personal
    assert "proof" not in personal["origin"]
    lee("ack", sent["id"])
    lee("reply", sent["id"], "answer")
    [answer] = ann.json("poll")
    assert (answer["sotbus"]["origin"]["node"], answer["sotbus"].get("same_user")) == (LEE, None)
    assert ann.json("message", sent["id"])[0]["state"] == "replied"
    assert ann.refusal("@gpulee")["error"] == "not_here"
    assert ann.refusal("gpulee@ann.gpu")["error"] == "unknown_node"

    lee("status", "working", "a secret plan")
    listed = ann_hub("recipients", "--json", "--node", LEE)
    assert lee.to in listed
    assert "secret" not in listed
    lists_colleagues = "--all-boxes" in ann("link", "--help")  # 0.4.0 would take them for its user's boxes
    assert ("ann.lee" in ann("recipients") + ann("top", "--once")) is lists_colleagues


def test_an_old_spoke_holds_mail_for_a_colleague_and_tells_a_refusal_from_an_outage(start):
    _, ann, lee_hub, lee = start(ANN, LEE)
    service = Session(lee.machine, "service", "claude")
    service("join", "--name", "runner")
    service("service", "register", "queue")
    kill(service.process)
    assert "queue is down" in ann.refusal(f"queue@{LEE}")["detail"]

    kill(lee.machine.node)
    until(lambda: not lee_hub.is_linked())
    assert ann.json("send", lee.to, "held")[0]["outcome"] == "held"
    lee.machine.serve()
    assert [line["msg"] for line in until(lambda: lee.json("poll"))] == ["held"]


@pytest.mark.parametrize(
    ("limits", "code"), [({"targets": ("@gpulee",)}, "not_found"), ({"allow": ("reply",)}, "op_denied")]
)
def test_a_new_hubs_limits_hold_for_its_old_spoke(start, limits, code):
    _, ann, _, lee = start(LEE, **limits)
    assert ann.refusal(lee.to)["error"] == code
    assert LEE not in ann("recipients")
    assert lee.json("poll") == []


@pytest.mark.before("a83383a")
def test_an_old_hub_exchanges_only_its_own_mail_and_is_named(start):
    ann_hub, ann, lee_hub, lee = boxes = start(LEE_HUB)
    for sender, recipient in ((ann_hub, lee), (ann, lee_hub), (ann, lee), (lee, ann_hub)):
        assert sender.refusal(recipient.to)["hint"].startswith(f"upgrade sotbus on {LEE_HUB}")
    refused = lee.refusal(ann.to)
    assert (refused["error"], f"upgrade sotbus on {LEE_HUB}" in refused["hint"]) == ("unknown_node", True)
    assert lee_hub.refusal(ann.to)["error"] == "unknown_node"
    for box in (ann_hub, ann):
        box.begin("sotbus recipients")
        assert f"the sotbus on {LEE_HUB} is too old" in box.result()[2]

    [sent] = ann_hub.json("send", lee_hub.to, "question")
    lee_hub("reply", sent["id"], "answer")
    assert [[line["msg"] for line in box.json("poll")] for box in boxes] == [["answer"], [], ["question"], []]
