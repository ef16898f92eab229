"""Links between the last release and the working tree carry every kind of mail."""

import json
import subprocess
from contextlib import ExitStack

import pytest
from compat.boxes import Box, texts, until_linked
from compat.machine import Session, kill
from compat.releases import RELEASES, WORKING_TREE
from support.world import WAIT_S, until

HUB, GPU, RIG = STAR = ("ann.hub", "ann.gpu", "ann.rig")
BOB_HUB, BOB = "bob.fs", "bob.lab"

TOPIC = "cryostat"


@pytest.fixture(params=[(HUB, BOB), (RIG, BOB_HUB)], ids=["old hub", "old spoke"])
def make_box(request, installed, tmp_path):
    def make(name):
        version = installed(RELEASES[-1]) if name in request.param else WORKING_TREE
        return Box(stack, tmp_path, name, version)

    with ExitStack() as stack:
        yield make


def start(*boxes):
    for box in boxes:
        box.start()
    until_linked(*boxes)
    return boxes


@pytest.fixture
def star(make_box):
    hub, gpu, rig = map(make_box, STAR)
    hub.add_spoke(gpu)
    hub.add_spoke(rig)
    return start(hub, gpu, rig)


def converse(sender, reader):
    """Check a question, its acknowledgement, its reply and its receipt. Return the question's fields."""
    [sent] = sender.json("send", reader.to, "question")
    [question] = reader.json("poll")
    reader("ack", sent["id"])
    reader("reply", sent["id"], "answer")
    assert texts(sender) == ["answer"]
    states = {fact["state"] for fact in sender.json("message", sent["id"])[0]["facts"]}
    assert {"filed", "acked", "replied"} <= states
    return question["sotbus"]


SEND_CONTROLS = """
import sys, sotbus.sync
with sotbus.sync.open_bus() as bus:
    try:
        bus.send(sys.argv[1], chr(1) * 250_000)
    except sotbus.errors.SotbusError as error:
        print(error.code, error.outcome_unknown, error.hint)
"""


def test_a_text_that_an_old_node_cannot_take_is_refused(star):
    _, gpu, rig = star
    assert gpu.python(SEND_CONTROLS, rig.to).startswith("bad_request False upgrade sotbus on")
    assert texts(rig) == []


def test_mail_replies_and_notices_cross_both_ways(star):
    hub, gpu, rig = star
    for sender, reader in ((hub, rig), (rig, hub), (gpu, rig), (rig, gpu)):
        assert converse(sender, reader)["same_user"]

        for _ in range(2):
            sender("send", "--id", f"{sender.host}-{reader.host}", f"@{reader.host}", "for a handle")
        sender("send", f"human@{reader.name}", "for the person")
        assert texts(reader) == ["for a handle"]
        assert [mail["text"] for mail in reader.json("human")] == ["for the person"]

        [job] = sender.json("run", "--to", reader.to, "--", "false")
        [notice] = until(lambda reader=reader: texts(reader))
        assert notice.startswith(f'Job {job["id"]} "false" failed')


def test_bare_names_cross_and_work_while_a_box_is_off(star):
    hub, gpu, rig = star
    for sender, reader in ((hub, rig), (rig, hub), (gpu, hub), (hub, gpu)):
        sender("send", reader.host, "by name")
        assert texts(reader) == ["by name"]
    if hub.machine.version == WORKING_TREE:
        gpu("send", rig.host, "through the hub")
        assert texts(rig) == ["through the hub"]

    old = next(box for box in star if box.machine.version != WORKING_TREE)
    kill(old.machine.node)
    neighbour = gpu if old is hub else hub
    until(lambda: not neighbour.is_linked())
    agent = neighbour.start_agent("web", TOPIC)
    neighbour("send", "web", "while it is off")
    assert texts(agent) == ["while it is off"]


def test_each_box_lists_and_checks_the_others_and_sends_to_many(star):
    agents = {box.name: box.start_agent("web", TOPIC) for box in star}
    for name, sender in agents.items():
        others = [agent for other, agent in agents.items() if other != name]
        listed = sender.json("recipients", "--topic", TOPIC)
        assert {row["address"].partition("@")[2] for row in listed} == set(STAR)
        sender("send", "--topic", TOPIC, "warm")
        assert [texts(agent) for agent in others] == [["warm"], ["warm"]]

        sender.begin(f"sotbus ask --all --json --wait {WAIT_S:.0f}s where")
        for agent in others:
            [question] = until(lambda agent=agent: agent.json("poll"))
            agent("reply", question["sotbus"]["id"], "here")
        assert [json.loads(line)["msg"] for line in sender.output().splitlines()] == ["here", "here"]
        sender("poll")

        [shown] = sender.json("top")
        assert (shown["needs"], shown["boxes"]) == ([], len(STAR))


def test_mail_for_a_box_that_is_down_is_held_and_a_refusal_is_not(star):
    hub, gpu, rig = star
    for sender, reader in ((gpu, rig), (rig, gpu)):
        service = Session(reader.machine, "service", "claude")
        service("join", "--name", "runner")
        service("service", "register", "queue")
        kill(service.process)
        assert "queue is down" in sender.refusal(f"queue@{reader.name}")["detail"]

        [question] = reader.json("send", sender.to, "question")
        sender("poll")
        kill(reader.machine.node)
        until(lambda: not hub.is_linked())
        assert sender.json("reply", question["id"], "answer")[0]["outcome"] == "held"
        assert sender.json("send", reader.to, "news")[0]["outcome"] == "held"
        reader.machine.serve()
        until(lambda sender=sender: not sender.json("held"))
        assert texts(reader) == ["answer", "news"]


SILENT = """
import sotbus

with sotbus.sync.open_bus("stage") as bus:
    print("ready", flush=True)
    bus.serve(lambda request: "")
"""


def test_a_service_answers_a_question_from_the_other_release(star):
    _, gpu, _ = star
    old = next(box for box in star if box.machine.version != WORKING_TREE)
    for asker, server in ((old, gpu), (gpu, old)):
        service = server.machine.start(["python-with-sotbus", SILENT], stdout=subprocess.PIPE)
        assert service.stdout.readline() == "ready\n"
        [reply] = asker.json("ask", "--wait", "1m", f"stage@{server.name}", "open the shutter")
        assert (reply["msg"], reply["sotbus"].get("error")) == ("", None)


def test_a_guest_that_cannot_append_gets_its_mail(make_box):
    hub, gpu, guest = map(make_box, STAR)
    hub.add_spoke(gpu)
    hub.add_guest(guest)
    hub("init")
    start(hub, gpu, guest)
    for sender, reader in ((hub, guest), (guest, hub), (gpu, guest), (guest, gpu)):
        sender("send", reader.to, "text")
        assert texts(reader) == ["text"]


def test_the_spokes_of_two_people_converse_as_colleagues(make_box):
    ann_hub, ann, bob_hub, bob = boxes = [make_box(name) for name in (HUB, RIG, BOB_HUB, BOB)]
    for hub, spoke, other in ((ann_hub, ann, bob_hub), (bob_hub, bob, ann_hub)):
        hub.add_spoke(spoke)
        hub.grant_all_boxes(other)
    start(*boxes)
    for sender, reader in ((ann, bob), (bob, ann)):
        assert "same_user" not in converse(sender, reader)
        assert sender.refusal(f"nobody@{reader.name}")["error"] == "not_found"
        reader("status", "working", "a secret plan")
        listed = sender("recipients", "--json", "--node", reader.name)
        assert (reader.to in listed, "secret" in listed) == (True, False)

    kill(bob.machine.node)
    until(lambda: not bob_hub.is_linked())
    assert ann.json("send", bob.to, "held")[0]["outcome"] == "held"
    bob.machine.serve()
    assert until(lambda: texts(bob)) == ["held"]
