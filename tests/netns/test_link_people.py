"""Several Unix users join a lab with ``link --invite`` and ``link --accept-file``."""

import json
import re

import pytest
from netns import ssh_boxes
from netns.boxes import wait_until

pytestmark = pytest.mark.lab

AT_TERMINAL = "script -qec 'sotbus link --invite >>/tmp/lab.txt' /dev/null"
ACCEPT = "sotbus link --accept-file /tmp/lab.txt --all-boxes --yes"


def read_pid(shell):
    return json.loads(shell.run("sotbus node --json"))["pid"]


def check_mail(sender, recipient, node):
    for shell in (sender, recipient):
        shell.run(f"sotbus join --name {shell.user}-{shell.box.name}")
    sender.run(f"sotbus send {recipient.user}-{recipient.box.name}@{node} hello")
    wait_until(lambda: "hello" in recipient.run("sotbus poll"), f"mail on {node}")


def test_two_commands_suffice_for_each_kind_of_hub_on_one_host(network, monkeypatch):
    monkeypatch.setitem(ssh_boxes.USERS, "svc", ssh_boxes.USERS["bob"] + 100)  # both prefer the same port
    ann, bob, cy, svc = hubs = [network.shell("lab", user, nfs_home=True) for user in ("ann", "bob", "cy", "svc")]
    ann_gpu = network.shell("gpu", "ann")
    bob_gpu = network.shell("gpu", "bob")
    cy_login = network.shell("node1", "cy", nfs_home=True)
    ann_gpu.run("sotbus link lab --yes")
    bob_gpu.run("sotbus link lab --via ssh --yes")
    ann.box.as_root("install", "-m666", "/dev/null", "/tmp/lab.txt")
    for hub in (ann, bob, svc):
        assert "fingerprint" in hub.run(AT_TERMINAL)
    cy.run("sotbus setup --pool lab,node1 --yes")
    cy_login.run("sotbus setup --yes")
    cy.run(AT_TERMINAL)
    assert len(set(re.findall(r"tcp://lab:\d+", ann.run("cat /tmp/lab.txt")))) == len(hubs)

    running = [read_pid(hub) for hub in (ann, cy)]
    for hub in hubs:
        hub.run(ACCEPT)
    assert [read_pid(hub) for hub in (ann, cy)] == running  # they listened already
    assert "sotbus-port" not in ann.run("ls /var/tmp")
    check_mail(ann_gpu, bob_gpu, "bob.gpu")
    check_mail(bob_gpu, cy_login, "cy.node1")
    check_mail(cy_login, svc, "svc.lab")
    check_mail(svc, ann_gpu, "ann.gpu")

    assert "ann.lab" in ann_gpu.run("sotbus link --invite | tee /tmp/lab.txt")
    assert "spoke of ann.lab" in ann_gpu.run(ACCEPT, 1)


@pytest.mark.parametrize("cause", ["user", "host", "rights"])
def test_the_remedy_for_a_spoke_that_is_left_out_works(network, cause):
    ann = network.shell("desk")
    bob = network.shell("lab", "bob")
    spoke = network.shell("gpu", "cy" if cause == "user" else "ann")
    if cause == "host":
        spoke.run("export SOT_SELF_HOST=gpu.example")
    spoke.run("sotbus link ann@desk --yes")
    if cause == "rights":
        ann.run("sotbus keys trust ann.gpu --no-same-user")
    plan = ann.run("sotbus link bob@lab --peer --all-boxes --yes")
    ann.run(re.search(r"'(sotbus unlink .*?)'", plan)[1] + " --yes")
    if cause == "user":
        spoke.write(".config/sotbus/gpu.toml", '[node]\nuser = "ann"')
        spoke.run("sotbus setup --yes")
    if cause == "host":
        spoke.run("sotbus setup --remove --yes && export SOT_SELF_HOST=gpu")
    assert "left out" not in spoke.run("sotbus link ann@desk --yes")
    check_mail(bob, spoke, "ann.gpu")
