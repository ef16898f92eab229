"""A lab of several Unix users whose links fail: a hub stays down after a reboot, or a dial or a key is refused."""

import json
import re
import sys
import uuid

import pytest
from netns.boxes import wait_until
from netns.ssh_boxes import USERS

pytestmark = pytest.mark.lab

ACCEPT = "sotbus link --accept-file /tmp/lab.txt --all-boxes --yes"

REPORT_S = 120
"""How long a report may take. A spoke tries its held mail again within a minute."""

IMPATIENT = """
import sys
if "serve" in sys.orig_argv:
    from sotbus.supervision.stalls import stall
    stall.DOWN_S = stall.LOGIN_S = 4.0
    from sotbus.supervision.stalls import watch
    watch.BACKLOG_S = 0.0
"""


def prepare(box):
    """Make a box report a link within seconds."""
    site = box.base / "site/sitecustomize.py"
    site.write_text(IMPATIENT + (site.read_text() if site.exists() else ""))
    return box


def reboot(network, name, home):
    """End a box with all its processes, and start it again with its homes."""
    old = network.boxes.pop(name)
    [card] = json.loads(old.run("ip", "-json", "link", "show", "eth0"))
    network.switch.run("ip", "link", "delete", name)
    old.close()
    old.base.rename(old.base.with_name(f"{name}-{old.pid}"))
    new = network.box(name, home)
    new.run("ip", "link", "set", "eth0", "address", card["address"])
    (new.base / "boot_id").write_text(f"{uuid.uuid4()}\n")
    new.as_root("mount", "-n", "--bind", "/run/box/boot_id", "/proc/sys/kernel/random/boot_id")
    return new


def invite(shell, options=""):
    return re.search(r"--accept (\S+)", shell.run(f"sotbus link --invite {options}"))[1]


def read_peer(shell, node):
    return json.loads(shell.run(f"sotbus peers {node} --json"))


def read_reports(shell):
    """Return the texts of all reports in the person's inbox."""
    messages = map(json.loads, shell.run("sotbus human log --json").splitlines())
    return [message["text"] for message in messages if message["from"].startswith("sotbus")]


def await_report(shell):
    wait_until(lambda: shell.run("sleep 1") or read_reports(shell), f"a report for {shell.user}", REPORT_S)
    return read_reports(shell)[0]


def read_remedies(shell):
    checks = json.loads(shell.run("sotbus doctor --json", None))
    return {check["name"]: check["remedy"] for check in checks if check["remedy"]}


def await_link(shell, node):
    wait_until(lambda: read_peer(shell, node)["state"] == "up", f"the link to {node}", REPORT_S)


def test_a_hub_that_stays_down_after_a_reboot_is_reported_once_with_a_command_that_works(network):
    prepare(network.box("fs", "server")).as_root("install", "-m666", "/dev/null", "/tmp/lab.txt")
    prepare(network.box("gpu"))
    hubs = [network.shell("fs", user) for user in USERS]
    ann_gpu = network.shell("gpu", "ann")
    bob_gpu = network.shell("gpu", "bob")
    for spoke in (ann_gpu, bob_gpu):
        spoke.run("sotbus link fs --yes")
    for hub in hubs:
        hub.run("sotbus link --invite >>/tmp/lab.txt")
    for hub in hubs:
        accepted = hub.run(ACCEPT)
        assert "@reboot" in accepted, accepted
    bob_gpu.run("sotbus join train")

    prepare(reboot(network, "fs", "server"))
    ann, bob, cy, svc = (network.shell("fs", user) for user in USERS)
    for hub in (ann, cy, svc):
        hub.run("sotbus node restart")  # as the @reboot line does
    await_link(ann_gpu, "ann.fs")
    for sender in (ann_gpu, cy):
        assert "held" in sender.run(f"sotbus human send train@bob.gpu 'from {sender.user}'")
    report = await_report(ann)
    assert "ask bob" in report
    assert "ask bob" in await_report(cy)
    assert "stalls" in read_remedies(ann)
    assert "bob.fs" in ann_gpu.run("sotbus top --once")
    cy.run("sotbus node restart")
    wait_until(lambda: "stalls" in read_remedies(cy), "the stall after a restart")

    needs = json.loads(bob_gpu.run("sotbus top --json"))["needs"]
    [shown] = [need["command"] for need in needs if need["node"] == "bob.fs"]
    assert f"    {shown}\n" in bob_gpu.run("sotbus top --once")
    bob_gpu.run(shown)
    for sender in ("ann", "cy"):
        wait_until(lambda text=f"from {sender}": text in bob_gpu.run("sleep 1; sotbus log"), "held mail", REPORT_S)
    assert [len(read_reports(box)) for box in (ann, ann_gpu, cy, svc)] == [1, 0, 1, 0]

    command = re.search(r"'(sotbus .*?)'", report)[1]
    for remedy in (command, None):  # on the hub's own box
        bob.run("sotbus node stop")
        bob.run(remedy or re.search(r"run '(sotbus .*?)'", bob.run("sotbus top --once", 1))[1])
        await_link(ann, "bob.fs")


def test_top_shows_a_host_of_the_pool_how_to_start_its_hub_and_starts_it_on_the_hubs_box(network):
    network.shell("fs", home="server").run("sotbus setup --pool 'fs,ws*' --yes")
    client = network.shell("ws1", home="nfs4")
    client.run("sotbus setup --yes")
    await_link(client, "ann.fs")
    reboot(network, "fs", "server")
    wait_until(lambda: read_peer(client, "ann.fs")["cause"] == "refused", "the loss of the hub", REPORT_S)
    [need] = json.loads(client.run("sotbus top --json"))["needs"]
    client.run(need["command"])
    await_link(client, "ann.fs")

    reboot(network, "fs", "server")
    assert "after a sleep" not in network.shell("fs").run("sotbus top --once")
    await_link(client, "ann.fs")


def test_top_says_that_a_hubs_port_was_taken_during_the_reboot(network):
    network.box("fs", "server")
    spoke = network.shell("gpu")
    spoke.run("sotbus link fs --port 7710 --yes")
    reboot(network, "fs", "server")
    hub = network.shell("fs")
    holder = f"{sys.executable} -c 'import signal, socket; held = socket.create_server((\"\", 7710)); signal.pause()'"
    bob = network.shell("fs", "bob")
    bob.run(f"{holder} &")
    wait_until(hub.box.open_ports, "the other program's port")
    wait_until(lambda: "7710" in hub.run("sotbus top --once"), "the port in top")
    bob.run("kill $!")
    await_link(spoke, "ann.fs")
    wait_until(lambda: "7710" not in hub.run("sotbus top --once"), "the end of the fault")


def test_a_remote_restart_warns_if_the_unit_will_stop_with_the_login(network):
    hub = network.managed_shell("lab")
    spoke = network.shell("gpu")
    hub.run("sotbus setup --yes")
    spoke.run("sotbus link lab --yes")
    assert "enable-linger" in spoke.run("sotbus on lab node restart")
    assert "enable-linger" not in hub.run("sotbus node restart")


@pytest.mark.parametrize("option", ["--accept", "--accept-file"])
def test_accepting_says_why_each_dial_fails(network, option):
    ann = network.shell("desk")
    prepare(network.box("lab"))
    cases = {  # the user's box, the options of the invitation, the cause, and a word of the remedy
        "bob": ("lab", "--address nameless", "unresolved", "--address"),
        "cy": ("gpu", "", "unreachable", "firewall"),
        "svc": ("lab", "", "refused", "firewall"),
    }
    network.box("gpu").filter("tcp dport != 22 drop")
    for user, (host, options, cause, word) in cases.items():
        invitation = invite(network.shell(host, user), options)
        ann.write("lab.txt", f"sotbus link --accept {invitation}")
        said = ann.run(f"sotbus link {option} {invitation if option == '--accept' else '~/lab.txt'} --yes")
        assert word in said
        assert ("within a minute" in said) == (cause == "refused"), said
        assert read_peer(ann, f"{user}.{host}")["cause"] == cause
        assert word in ann.run(f"sotbus peers {user}.{host}")
    assert "node" not in read_remedies(ann)

    gpu = network.boxes["gpu"]
    gpu.run("nft", "flush ruleset")
    gpu.filter("tcp dport != 22 reject with icmpx admin-prohibited")
    wait_until(lambda: "No route" in read_peer(ann, "cy.gpu")["detail"], "the firewall's answer")
    assert read_peer(ann, "cy.gpu")["cause"] == "unreachable"

    bob = network.shell("lab", "bob")
    ann.run(f"sotbus link --accept {invite(bob, f'--address {bob.box.address}')} --yes")
    bob.run(f"sotbus link --accept {invite(ann, '--no-listen')} --yes")
    await_link(ann, "bob.lab")


def test_a_refused_key_is_reported_only_once_mail_waits(network):
    prepare(network.box("lab"))
    ann, bob, cy = (network.shell("lab", user) for user in ("ann", "bob", "cy"))
    bob.run(f"sotbus link --accept {invite(cy)} --yes")  # so his port is open
    ann.run(f"sotbus link --accept {invite(bob)} --yes")
    assert read_peer(ann, "bob.lab")["cause"] == "key-refused"
    assert "ask bob" in read_remedies(ann)["node"]

    cy.run(f"sotbus link --accept {invite(ann)} --yes")
    cy.run("sotbus human send human@ann.lab hello")
    assert "ask ann" in await_report(cy)  # ann's link has been refused for longer than cy's
    assert read_reports(ann) == []

    ann.run("sotbus human send human@bob.lab hello")
    report = await_report(ann)
    printed = ann.run(re.search(r"'(sotbus .*?)'", report)[1])
    bob.run(re.search(r"sotbus link --accept \S+", printed)[0] + " --yes")
    wait_until(lambda: "hello" in bob.run("sleep 1; sotbus human log"), "the held mail", REPORT_S)
    assert "node" not in read_remedies(ann)
    assert len(read_reports(ann)) == 1
