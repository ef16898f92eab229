"""``doctor --all`` with real nodes: a file server as the hub, a guest that cannot append, and a linked box."""

import json
import os
import shlex
import signal
from re import search

import pytest
from support.federation import NFS4, TALK
from support.world import until


@pytest.fixture
def lab(federation):
    fs, ws, gpu = (federation.site(f"ann.{host}") for host in ("fs", "ws", "gpu"))
    fs.more_environ["TEST_MACHINE_ID"] = "f" * 32
    federation.star(fs, gpu)
    fs.more_config = ""
    federation.star(fs, ws, role="guest")
    federation.share_folder(fs, {ws: NFS4})
    return fs, ws, gpu


def boxes(site, status=0):
    done = site.command("doctor", "--all", "--json")
    assert done.returncode == status, done
    return {box["node"].removeprefix("ann."): box for box in json.loads(done.stdout)}


def column(found, key):
    return {host: box[key] for host, box in found.items()}


def follow(remedy, sites):
    """Run the command of a remedy on the node that it names."""
    node, command = search(r"on (\S+), run 'sotbus (.*)'", remedy).groups()
    site = next(site for site in sites if site.name == node)
    done = site.command(*shlex.split(command))
    assert done.returncode == 0, done


def test_every_box_shows_the_same_lab_and_names_one_that_is_down(federation, lab):
    fs, ws, gpu = lab
    (alone,) = boxes(ws, 1).values()
    assert (alone["state"], "sotbus setup" in alone["findings"][0]["remedy"]) == ("down", True)
    federation.start()
    found = boxes(ws)
    assert found == boxes(fs) == boxes(gpu)
    assert column(found, "role") == {"fs": "hub", "gpu": "linked", "ws": "guest"}
    assert column(found, "files") == {"fs": "itself", "gpu": "itself", "ws": "hub"}
    assert {(box["status"], box["transport"], box["replies"]) for box in found.values()} == {("ok", "zmq", True)}
    assert (found["fs"]["lock_manager"], found["ws"]["lock_manager"]) == (
        f"local {'f' * 32}",
        "nfs4 filer.example:/export",
    )

    gpu.process.end()
    fs.until_links(gpu.name, up=False)
    done = ws.command("doctor", "--all")
    assert (done.returncode, "--roaming" in done.stdout) == (1, True)
    assert [line.split()[:2] for line in done.stdout.splitlines()[1:4]] == [
        ["ann.fs", "ok"],
        ["ann.gpu", "down"],
        ["ann.ws", "ok"],
    ]
    fs.trust(gpu, role="linked", allow=(*TALK, "forward"), same_user=True, view=False)
    assert boxes(ws)["gpu"]["status"] == "absent"

    fs.process.end()
    ws.until_links(up=False)
    found = boxes(ws, 1)
    assert column(found, "state") == {"fs": "down", "gpu": "unknown", "ws": "up"}
    assert (found["ws"]["files"], found["ws"]["replies"]) == ("no", False)


@pytest.mark.slow
def test_each_missing_right_is_named_with_a_remedy_that_restores_it(federation, lab):
    fs, ws, gpu = lab
    federation.start()
    as_spoke = {"role": "linked", "allow": (*TALK, "forward"), "same_user": True}
    as_hub = {"role": "hub", "allow": (*TALK, "relayed"), "same_user": True, "default_route": True}
    for site, other, entry, status in (
        (fs, gpu, as_spoke | {"allow": ("send", "list", "forward")}, "fault"),
        (fs, gpu, as_spoke | {"allow": TALK}, "warning"),
        (gpu, fs, as_hub | {"allow": ("send", "list", "relayed")}, "fault"),
        (gpu, fs, as_hub | {"allow": TALK}, "fault"),
        (gpu, fs, as_hub | {"default_route": False}, "fault"),
        (gpu, fs, as_hub | {"same_user": False}, "warning"),
        (gpu, fs, {"role": "hub", "allow": None}, "fault"),
        (fs, gpu, {"role": "linked", "allow": None}, "fault"),
    ):
        site.trust(other, **entry)
        found = boxes(ws, int(status == "fault"))
        assert column(found, "status") == {"fs": "ok", "gpu": status, "ws": "ok"}
        assert found["gpu"]["replies"] is (status != "fault")
        (finding,) = found["gpu"]["findings"]
        follow(finding["remedy"], lab)
        until(lambda: json.loads(ws.command("doctor", "--all", "--json").stdout)[1]["status"] == "ok")


@pytest.mark.slow
@pytest.mark.real_timeouts
def test_a_frozen_box_and_a_hung_folder_are_told_apart(federation, lab):
    fs, ws, gpu = lab
    ws.more_environ["TEST_HANGS"] = str(ws.hangs)
    federation.start()
    ws.hang(ws.home)
    gpu.process.tell(signal.SIGSTOP)
    found = boxes(fs, 1)
    assert column(found, "state") == {"fs": "up", "gpu": "down", "ws": "up"}
    assert column(found, "files") == {"fs": "itself", "gpu": None, "ws": "no"}
    gpu.process.tell(signal.SIGCONT)
    fs.until_links(up=True)
    assert boxes(fs, 1)["gpu"]["status"] == "ok"


@pytest.mark.slow
def test_a_guest_of_another_folder_does_not_file_through_the_hub(federation, lab):
    _, ws, gpu = lab
    gpu.refuse_appends()
    federation.start()
    assert column(boxes(ws, 1), "files") == {"fs": "itself", "gpu": "no", "ws": "hub"}


@pytest.mark.quick
def test_another_users_node_learns_nothing(federation):
    """Bob's entries call Ann's nodes his own, so his node asks. Hers grant him every right, but not ``same_user``."""
    hub, spoke, bob = (federation.site(name) for name in ("ann.hub", "ann.spoke", "bob.lab"))
    everything = (*TALK, "forward", "relayed")
    federation.star(hub, spoke)
    hub.trust(bob, role="linked", allow=everything)
    bob.trust(hub, role="hub", allow=everything, same_user=True, default_route=True)
    federation.start()
    found = boxes(bob)
    assert set(found) == {"hub", "bob.lab"}
    assert (found["hub"]["status"], found["hub"]["lock_manager"], found["hub"]["files"]) == ("warning", None, None)
    assert set(boxes(spoke)) == {"hub", "spoke"}
    hub.trust(bob, allow=everything)
    assert set(boxes(hub)) == {"hub", "spoke"}


def faults(site):
    checks = json.loads(site.command("doctor", "--json").stdout)
    return {check["name"]: check for check in checks if check["remedy"]}


@pytest.mark.slow
def test_a_file_server_with_a_new_machine_id_is_named_everywhere(federation, lab):
    fs, ws, gpu = lab
    federation.start()
    assert [faults(site) for site in lab] == [{}, {}, {}]
    sender, reader = ws.agent("sender"), ws.agent("reader")
    fs.process.end()
    fs.more_environ["TEST_MACHINE_ID"] = "e" * 32
    fs.start()
    fs.until_linked()
    for site in (ws, gpu):
        site.until_links(up=True)
    status, _, errors = sender.run("send", "@reader", "lost")
    found = boxes(gpu, 1)
    assert (status, column(found, "files")) == (1, {"fs": "no", "gpu": "itself", "ws": "no"})
    remedies = {faults(site)["record-manager"]["remedy"] for site in (fs, ws)}
    (remedy,) = remedies | {found[host]["findings"][0]["remedy"] for host in ("fs", "ws")}
    assert "fs has a new machine ID" in remedy
    assert remedy in errors

    os.unlink(search(r"delete (\S+),", remedy)[1])
    assert fs.command("init").returncode == 0
    sender.ok("send", "@reader", "filed")
    assert [line["msg"] for line in reader.mail()] == ["filed"]
    boxes(gpu)


def test_plain_doctor_names_every_box_that_is_down(federation):
    hub, *spokes = (federation.site(f"ann.box{number}") for number in range(8))
    federation.star(hub, *spokes)
    hub.start()
    hub.process.until_said("READY=1")
    found = faults(hub)["node"]
    assert [spoke.name for spoke in spokes if spoke.name not in found["text"]] == []
    assert "--roaming" in found["remedy"]
