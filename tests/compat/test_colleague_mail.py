"""A colleague who runs a release meets the limits, and reaches a moved inbox."""

from contextlib import ExitStack

import pytest
from compat.boxes import Box
from compat.machine import kill
from compat.releases import WORKING_TREE
from support.world import until

pytestmark = pytest.mark.since("a83383a")

ANN_HUB, ANN, BOB_HUB, BOB = NODES = ("ann.fs", "ann.ws", "bob.fs", "bob.laptop")


@pytest.fixture
def start(release, tmp_path):
    """Starts both people's hub and spoke, with bob's inbox on his spoke. The named nodes run the release."""

    def make(*old):
        boxes = [Box(stack, tmp_path, name, release if name in old else WORKING_TREE) for name in NODES]
        ann_hub, ann, bob_hub, bob = boxes
        for hub, spoke, other in ((ann_hub, ann, bob_hub), (bob_hub, bob, ann_hub)):
            hub.add_spoke(spoke)
            hub.grant_all_boxes(other)
        for box in (bob_hub, bob):
            config = box.machine.config.read_text().replace('"human"', f'"human@{BOB}"')
            box.machine.config.write_text(f"{config}[mail]\nmax_unread = 3\n")
        for box in boxes:
            box.machine.serve()
            box("join", "--name", box.host)
        until(lambda: all(box.is_linked() for box in boxes))
        return boxes

    with ExitStack() as stack:
        yield make


def test_an_old_colleague_converses_with_an_old_inbox_behind_a_new_hub(start):
    ann_hub, ann, bob_hub, bob = start(ANN_HUB, ANN, BOB)
    for sender in (ann_hub, ann):
        [sent] = sender.json("send", f"human@{BOB_HUB}", "question")
        assert sent["outcome"] == "delivered"
        [mail] = bob.json("human")
        bob("human", "reply", str(mail["number"]), "answer")
        assert [line["msg"] for line in sender.json("poll")] == ["answer"]
        assert sender.json("message", sent["id"])[0]["state"] == "replied"

    kill(bob.machine.node)
    until(lambda: not bob_hub.is_linked())
    for sender in (ann_hub, ann):
        assert sender.json("send", f"human@{BOB_HUB}", "held")[0]["outcome"] == "held"
        sender("send", f"fs@{BOB_HUB}", "passes")
        until(lambda: bob_hub.json("poll"))
    bob.machine.serve()
    until(lambda: not ann_hub.json("held") and not ann.json("held"))
    assert [mail["text"] for mail in bob.json("human")] == ["held", "held"]


def test_mail_through_old_hubs_meets_the_limits_and_a_mute(start):
    _, ann, bob_hub, bob = start(ANN_HUB, ANN, BOB_HUB)
    for name, room in (("laptop", 3), ("human", 2)):
        for _ in range(room):
            ann("send", f"{name}@{BOB}", "text")
        assert ann.refusal(f"{name}@{BOB}")["error"] == "mailbox_full"
        bob_hub("send", f"{name}@{BOB}", "own")

    bob.begin(f"sotbus mute '*@{ANN}'")
    assert bob.result()[0] == 1
    bob("mute", f"ws@{ANN}")
    assert ann.refusal(f"laptop@{BOB}")["error"] == "op_denied"
