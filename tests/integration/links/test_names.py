"""Bare names among one user's boxes: while one is off, behind the hub, and right after a name has moved."""

import json
import os
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest
from support.agent_world import Claude, conversation
from support.agents import Agent
from support.federation import NFS4, TALK
from support.held import behind_a_hub
from support.world import until


@pytest.fixture
def lab(federation):
    """The hub desk with its spoke gpu, and a laptop outside the view."""
    desk, gpu, laptop = (federation.site(f"ann.{host}") for host in ("desk", "gpu", "laptop"))
    federation.star(desk, gpu)
    desk.more_config = ""
    federation.star(desk, laptop, view=False)
    for site in (desk, gpu):
        site.plugins.append("claude")
    federation.start()
    return desk, gpu, laptop


def until_known(site, other, *names):
    """Wait until a site has stored exactly these names of another, apart from its inbox."""
    until(lambda: set(site.known_names().get(other.name, ["not listed"])) - {"human"} == set(names))


def switch_off(site, hub):
    site.process.end()
    hub.until_links(site.name, up=False)


def restart(site):
    site.process.end()
    site.start()
    site.process.until_said("READY=1")


def assert_reaches(sender, name, recipient):
    sent = sender.send(name, f"for {name}")
    assert sent.get("outcome") == "delivered", sent
    assert [line["msg"] for line in recipient.mail()] == [f"for {name}"]


@pytest.mark.slow
def test_a_box_that_is_off_blocks_only_the_handles_that_it_had(lab):
    desk, gpu, laptop = lab
    me, api, roamer = desk.agent("me"), desk.agent("api"), laptop.agent("roamer")
    desk.agent("twin"), desk.agent("guard"), desk.agent(label="design"), desk.service("backup")
    gpu.agent("twin"), gpu.service("Guard")
    trainer = gpu.agent("trainer")
    until_known(desk, gpu, "@twin", "guard", "@trainer")
    switch_off(gpu, desk)

    for _ in ("before a restart", "after it"):
        assert_reaches(me, "api", api)
        assert_reaches(me, "roamer", roamer)
        assert_reaches(roamer, "api", api)
        for name in ("twin", "guard", "trainer", "design", "backup", trainer.id, "nobody"):
            refused = me.send(name)
            assert (refused["error"], refused["nodes"]) == ("unavailable", [gpu.name]), name
        assert "trainer@ann.gpu" in me.send("trainer")["hint"]
        assert roamer.send("trainer")["nodes"] == [gpu.name]
        restart(desk)
        desk.until_links(laptop.name, up=True)
        laptop.until_links(up=True)

    assert me.ok("resolve", "api").endswith("-> api@ann.desk")
    assert me.run("run", "--to", "api", "--", "true")[0] == 0
    assert "trainer" in me.run("send", "api", "trainer", "stop")[2]


@pytest.mark.quick
def test_a_registered_service_on_either_box_outranks_a_handle_of_its_name(federation):
    desk, gpu = federation.site("ann.desk"), federation.site("ann.gpu")
    federation.star(desk, gpu)
    federation.start()
    me = desk.agent("me")
    for name, site in (("near", desk), ("far", gpu)):
        service, holder = site.service(name), desk.agent(name)
        assert_reaches(me, name, service)
        assert holder.mail() == []


STAGE = "import sotbus\nsotbus.sync.open_bus('stage').serve(lambda request: 'at 3 mm')"


@pytest.mark.slow
def test_a_python_service_answers_every_box_while_one_is_off(lab):
    desk, gpu, laptop = lab
    with subprocess.Popen([sys.executable, "-c", STAGE], env=desk.environ(), cwd=desk.base) as stage:
        try:
            until(lambda: desk.command("service").stdout.split() == ["stage", "up"])
            desk.until_listed(gpu)
            switch_off(gpu, desk)
            for site in (desk, laptop):
                assert site.command("ask", "--body", "stage", "where").stdout == "at 3 mm\n"
        finally:
            stage.kill()


def test_a_box_that_was_never_listed_blocks_every_name(federation):
    desk, gpu = federation.site("ann.desk"), federation.site("ann.gpu")
    federation.star(desk, gpu)
    desk.start()
    desk.process.until_said("READY=1")
    me = desk.agent("me")
    assert me.send("me")["nodes"] == [gpu.name]
    assert me.json("peers")["blocks_bare_names"]

    gpu.start()
    desk.until_listed(gpu)
    switch_off(gpu, desk)

    assert me.send("me")["outcome"] == "delivered"
    assert not me.json("peers")["blocks_bare_names"]


@pytest.mark.slow
def test_a_name_that_a_box_has_given_up_is_free_while_it_is_off(lab):
    desk, gpu, _ = lab
    before = gpu.agent("api")
    until_known(desk, gpu, "@api")
    before.ok("leave")
    until_known(desk, gpu)
    switch_off(gpu, desk)
    assert_reaches(desk.agent("me"), "api", desk.agent("api"))


@pytest.mark.slow
def test_a_guests_handle_works_while_the_owner_of_its_folder_is_off(federation):
    hub, owner, guest, other, far = (federation.site(f"ann.{host}") for host in ("hub", "a", "b", "c", "far"))
    federation.star(hub, owner, guest, other, far)
    owner.more_config += 'folder = "own"\n'
    federation.share_folder(owner, dict.fromkeys((owner, guest, other), NFS4))
    federation.start()
    senders, worker = (hub.agent("boss"), far.agent("me")), guest.agent("worker")
    assert_reaches(senders[0], "worker", worker)
    switch_off(owner, hub)
    for sender in senders:
        assert_reaches(sender, "worker", worker)


@pytest.mark.slow
def test_names_are_written_only_when_they_change(lab):
    desk, gpu, laptop = lab
    me, trainer = desk.agent("me"), gpu.agent("trainer")
    until_known(desk, gpu, "@trainer")
    desk.until_listed(laptop)
    stored = desk.base / "state" / "sotbus" / "names.json"
    os.link(stored, kept := stored.with_name("kept"))  # so that a new file cannot get the same inode

    restart(desk)
    desk.until_links(up=True)
    desk.process.reload()
    for _ in range(3):
        assert_reaches(me, "trainer", trainer)
        assert me.send("nobody")["error"] == "not_found"
    assert stored.samefile(kept)

    gpu.service("guard")
    until_known(desk, gpu, "@trainer", "guard")
    assert not stored.samefile(kept)


@pytest.mark.slow
def test_a_name_that_the_view_lacks_is_found_among_the_handles_of_other_boxes(lab):
    desk, gpu, laptop = lab
    api, trainer, roamer = desk.agent("api"), gpu.agent("trainer"), laptop.agent("roamer")
    for sender, name, recipient in [(roamer, "api", api), (roamer, "trainer", trainer), (trainer, "roamer", roamer)]:
        assert_reaches(sender, name, recipient)
    assert roamer.ok("resolve", "trainer").endswith("-> trainer@ann.gpu")

    desk.agent("twin"), gpu.agent("twin")
    assert roamer.send("twin")["candidates"] == ["twin@ann.desk", "twin@ann.gpu"]
    assert_reaches(roamer, "twin", laptop.agent("twin"))

    desk.agent("guard"), gpu.service("guard"), gpu.agent(label="design")
    for name in ("guard", "design"):
        refused = roamer.send(name)
        assert (refused["error"], f"{name}@ann.gpu" in refused["hint"]) == ("not_found", True)

    roamer.ok("mute", "trainer")
    assert "muted" in trainer.send("roamer")["detail"]
    roamer.ok("unmute", "trainer")
    assert_reaches(trainer, "roamer", roamer)


@pytest.mark.slow
@pytest.mark.real_timeouts
def test_a_sleeping_laptop_does_not_block_a_name_of_another_spoke(federation):
    hub, left, right, laptop = (federation.site(f"ann.{host}") for host in ("hub", "left", "right", "laptop"))
    federation.star(hub, left, right)
    hub.more_config = ""
    federation.star(hub, laptop, view=False)
    federation.start()
    me, worker = left.agent("me"), right.agent("worker")
    laptop.process.tell(signal.SIGSTOP)
    assert_reaches(me, "worker", worker)
    laptop.process.tell(signal.SIGCONT)


@pytest.mark.slow
def test_a_colleague_outside_the_view_is_neither_asked_nor_told(federation):
    desk, gpu, bob = map(federation.site, ("ann.desk", "ann.gpu", "bob.desk"))
    federation.star(desk, gpu)
    federation.link(desk, bob, allow=(*TALK, "forward"), view=False)
    federation.start()
    me, guest, _ = desk.agent("me"), bob.agent("guest"), gpu.agent("trainer")
    until_known(gpu, desk, "@me")
    until_known(desk, gpu, "@trainer")
    requests = bob.state()["inbound"]["requests"]

    desk.agent("api")
    until_known(gpu, desk, "@me", "@api")
    assert me.send("guest")["error"] == "not_found"

    assert bob.state()["inbound"]["requests"] == requests
    assert [guest.send(name)["error"] for name in ("me", "trainer")] == ["not_found"] * 2
    assert bob.known_names() == {}


def start_claude(site, number):
    site.agents.append(agent := Agent(site, "claude", f"project{number}"))
    session = Claude(SimpleNamespace(nodes=site), agent, conversation(number))
    session.lost = {"wait"}
    session.start()
    return session


def rename(session, name):
    session.state = {"name": name, "nameSource": "user"}
    session.show(busy=False)


@pytest.mark.slow
@pytest.mark.parametrize("boxes", ["desk gpu", "gpu gpu"])
def test_a_label_that_has_just_moved_reaches_its_new_bearer(lab, boxes):
    desk, gpu, _ = lab
    me = desk.agent("me")
    old, new = (start_claude(desk if box == "desk" else gpu, number) for number, box in enumerate(boxes.split(), 1))
    for turn in range(4):  # a node's periodic pass may fall into one turn
        rename(old, "retired")
        rename(new, "reviewer")
        assert me.send("reviewer", f"turn {turn}").get("outcome") == "delivered"
        assert new.poll() == [f"turn {turn}"]
        old, new = new, old


@pytest.mark.slow
def test_a_handle_that_has_just_moved_reaches_its_new_holder(lab):
    desk, gpu, laptop = lab
    me = gpu.agent("me")
    holder = None
    for site in (gpu, gpu, desk, desk, laptop, gpu):
        if holder is not None:
            holder.ok("leave")
        holder = site.agent("api")
        assert_reaches(me, "api", holder)


@pytest.mark.slow
def test_a_spoke_is_told_where_a_name_is_and_how_to_write_while_its_hub_is_off(federation):
    desk, hub, laptop = behind_a_hub(federation)
    me, web, _ = laptop.agent("me"), desk.agent("web"), hub.agent("api")
    laptop.agent("db-laptop")
    until_known(hub, desk, "@web")
    until_known(laptop, hub, "@api")
    me.ok("recipients")  # the hub names its spokes
    assert "web, names a recipient" in me.run("send", "db-laptop", "web", "stop")[2]
    assert me.run("send", "db-laptop", "please", "stop")[0] == 0
    for name, box in (("web", "desk"), ("api", "hub")):
        assert f"run 'sotbus on {box} log {name}'" in laptop.command("log", name).stderr

    switch_off(hub, laptop)
    assert me.send("api")["hint"].startswith("send to api@ann.hub instead")
    assert me.send("web")["hint"] == "send to web@desk if it is on desk; that mail waits until ann.hub is back"
    assert me.send("db")["hint"].startswith("did you mean db-laptop?")
    assert me.send("web@desk", "hello")["waits"].startswith("desk is reached through ann.hub, which is unreachable")
    hub.start()
    assert json.loads(web.ok("poll", "--json", "--wait", "30"))["msg"] == "hello"
