"""Login pools: hosts with one home, ordinary users, and a laptop behind a jump host."""

import json
import re
import subprocess
import sys

import pytest
from netns.boxes import wait_until
from support.config_files import load_config
from support.keeper import kill_both
from support.pool_agent import agent_command

pytestmark = pytest.mark.lab

FIRST, SECOND, THIRD, OUTSIDE = "gpu", "node1", "desk", "lab"

SYSTEMCTL = """#!/bin/sh
case $2 in
show) echo ~/.config/systemd/user ;;
restart) setsid sotbus serve >/dev/null 2>&1 </dev/null & ;;
esac"""

POOL = "sotbus setup --yes --pool 'gpu,node*,d?sk'"


def hosts(network, *names):
    return [network.shell(name, nfs_home=True) for name in names]


def start_agent(shell, handle, *, wait=True, work=":", environ=""):
    shell.run(f"mkdir -p ~/{handle}; (cd ~/{handle}; {environ} {agent_command(handle, work)} >log 2>&1 &)")
    return greeting(shell, handle) if wait else ""


def greeting(shell, handle):
    log = shell.home / handle / "log"
    wait_until(lambda: log.exists() and "started" in log.read_text(), f"the start of {handle}", 60)
    return log.read_text()


def check(shell, name):
    return next(found for found in json.loads(shell.run("sotbus doctor --json", None)) if found["name"] == name)


def wait_for_link(shell, host):
    wait_until(lambda: f"ann.{host}: up" in shell.run(f"sotbus peers ann.{host}", None), f"the link to {host}", 60)


def node_pid(shell):
    output = shell.run("sotbus node --json", None)
    return json.loads(output)["pid"] if output.startswith("{") else None


def crash(shell):
    shell.run(kill_both(node_pid(shell)))
    wait_until(lambda: not node_pid(shell), "the end of the node")


def clone_machine_id(original, *others):
    """Make hosts look diskless: one machine ID, but each its own boot."""
    for number, shell in enumerate(others):
        box = shell.box
        (box.base / "machine-id").write_text((original.box.base / "machine-id").read_text())
        (box.base / "boot").write_text(f"{number:08}-0000-4000-8000-000000000000\n")
        mount = ["mount", "-n", "--bind", "/run/box/boot", "/proc/sys/kernel/random/boot_id"]
        subprocess.run(["nsenter", "--target", str(box.pid), "--mount", *mount], check=True)


def test_hosts_enrol_at_once_and_outlive_the_first_host_and_its_port(network):
    first, second, third = hosts(network, FIRST, SECOND, THIRD)
    clone_machine_id(first, second, third)
    plan = first.run(POOL.replace("--yes", ""), 2)
    assert "gpu is their hub: open TCP port 7710 on all interfaces" in plan
    assert first.box.open_ports() == set()
    first.run(POOL)
    assert "the first agent on this host" in check(second, "node")["text"]

    for shell, handle in ((second, "two"), (third, "three")):
        start_agent(shell, handle, wait=False)
    assert "two@ann.node1" in greeting(second, "two")
    assert "three@ann.desk" in greeting(third, "three")
    first.run("sotbus join --name one")
    for to in ("two", "@three", "two@node1"):
        assert "answer of" in first.run(f"sotbus ask --wait 60s {to} question")
    assert "answer of three" in second.run("sotbus join --name me && sotbus ask --wait 60s three@desk question")
    assert [shell.box.open_ports() for shell in (first, second, third)] == [{7710}, set(), set()]
    assert len({shell.files()[f"{shell.box.name}.key"] for shell in (first, second, third)}) == 3
    assert "node.db" in second.run("ls /var/tmp/sotbus-state-1000-node1")
    assert {"one", "two", "three"} <= {line.split()[0] for line in second.run("sotbus recipients").splitlines()}
    assert second.run("sotbus top --once").count("\n@two ") == 1
    second.run("sotbus send human 'for the person'")
    assert "for the person" in first.run("sotbus human")
    for shell in (first, second):
        assert "with the hub gpu; enrolled: desk, gpu, node1" in shell.run("sotbus doctor")

    third.run("sotbus node stop")
    assert "answer of two" in first.run("sotbus ask --wait 60s two question")
    assert "not connected now: desk" in first.run("sotbus doctor")
    crash(first)
    assert "answer of two" in second.run("sotbus ask --wait 60s two question")
    assert second.run("sotbus send one@gpu later").startswith("held")
    assert "sotbus node restart' on gpu" in check(second, "login-pool")["remedy"]

    squatter = "import socket, time; s = socket.create_server(('', 7710)); time.sleep(600)"
    network.shell(FIRST, "bob").run(f'{sys.executable} -c "{squatter}" >/dev/null 2>&1 &')
    wait_until(lambda: first.box.open_ports() == {7710}, "the other user's program")
    assert "later" in first.run("sotbus poll --wait 60")
    assert first.box.open_ports() == {7710, 7711}


def test_a_repeated_setup_changes_nothing_and_a_replaced_key_needs_no_step(network):
    first, second = hosts(network, FIRST, SECOND)
    results = []
    for _ in range(2):
        for shell in (first, second):
            shell.run(POOL)
        wait_for_link(first, SECOND)
        results.append((first.run("grep -r '' ~/.config/sotbus | sort"), node_pid(first), node_pid(second)))
    assert results[0] == results[1]

    for shell, other in ((second, first), (first, second)):
        said = shell.run("sotbus keys new --replace")
        assert "keys trust" not in said
        key, name = re.search(r"public key +(\S+)", said)[1], f"ann.{shell.box.name}"
        wait_until(lambda other=other, name=name, key=key: other.peers()[name].public_key == key, "the new key")
        wait_for_link(other, shell.box.name)
    assert (node_pid(first), node_pid(second)) == results[0][1:]


def test_new_settings_of_the_pool_restart_a_node_while_sends_wait_but_not_a_stopped_one(network):
    first, second = hosts(network, FIRST, SECOND)
    for shell, handle in ((first, "one"), (second, "two")):
        shell.run(f"{POOL} && sotbus join --name {handle}")
    first.run(f"PATH=$PATH:/opt/new {POOL}")
    wait_for_link(second, FIRST)
    old = node_pid(second)

    def has_restarted():
        assert "no box knows" in second.run("sotbus comm send @nobody text", 1)
        return node_pid(second) not in (old, None)

    wait_until(has_restarted, "the restart", 60)

    second.run("sotbus node stop")
    first.run(f"PATH=$PATH:/opt/newer {POOL}")
    assert "the node is not running" in second.run("sotbus send @nobody text", 1)
    assert not node_pid(second)


def test_a_host_gets_the_proxy_that_was_saved_on_the_first_host(network):
    first, second = hosts(network, FIRST, SECOND)
    first.write(".config/sotbus/config.toml", 'plugins = ["filesystem", "nfs", "apprise"]\n')
    first.run(f"https_proxy=http://127.0.0.1:9 {POOL}")
    second.run("sotbus recipients")
    saved = json.loads(second.run(f"cat ~/.config/sotbus/{SECOND}.setup.env"))
    assert saved["https_proxy"] == "http://127.0.0.1:9"
    assert "127.0.0.1:9" not in first.run("cat ~/.config/sotbus/pool.json")


def test_only_matching_hosts_outside_jobs_get_a_node_until_the_pool_ends(network):
    first, second, third, outside = hosts(network, FIRST, SECOND, THIRD, OUTSIDE)
    assert "does not match this host, gpu" in first.run("sotbus setup --yes --pool 'login*'", 1)
    assert "not a pattern of host names" in first.run("sotbus setup --yes --pool 'a b'", 2)
    (second.box.base / "machine-id").write_text("")
    third.run("sotbus setup --yes")
    before = third.config.read_text()
    first.run(POOL)
    assert "not in the login pool" in outside.run("sotbus recipients", 1)
    assert "SLURM_JOB_ID is set" in second.run("export SLURM_JOB_ID=7; sotbus join; sotbus recipients", 1)
    assert "part of a batch job" in second.run("sotbus node restart", 1)
    assert "part of a batch job" in check(second, "node")["text"]
    assert not [name for name in second.files() if name.startswith((SECOND, OUTSIDE))]
    second.run("unset SLURM_JOB_ID; sotbus recipients")
    assert check(second, "machine-id")["status"] == "ok"
    third.run("sotbus join")  # its node was running before the pool
    for host in (SECOND, THIRD):
        wait_for_link(first, host)
    assert "linked through the login pool" in first.run("sotbus unlink node1 --yes", 1)

    first.run("sed -i '1i wake.budget = 7' ~/.config/sotbus/gpu.toml; sed -i '/^.wake.$/d' ~/.config/sotbus/gpu.toml")
    assert "'gpu,node*,d?sk'" in second.run("sotbus setup --yes").replace('"', "'")
    assert load_config(second.config).wake_budget == 7

    first.run("sotbus setup --yes --pool gpu,desk")
    wait_until(lambda: not node_pid(second), "the end of the second node")
    assert not [path for path in second.folder.iterdir() if path.name.startswith(SECOND)]
    assert list(first.peers()) == ["ann.desk"]
    assert "node.db" in second.run("ls /var/tmp/sotbus-state-1000-node1")

    assert "desk keeps the node" in first.run("sotbus setup --yes --no-pool")
    assert (first.peers(), third.peers(), first.settings(), first.box.open_ports()) == ({}, {}, (None, None), set())
    assert third.config.read_text() == before
    assert node_pid(third)

    first.run(POOL)
    assert "@HANDLE" in outside.run("SLURM_JOB_ID=7 sotbus send --from job human done", 1)
    second.run("sotbus node restart")
    assert "gets an inbox of its own" in second.run("sotbus setup --yes --no-pool")
    assert "login pool" not in second.config.read_text()
    assert "delivered -> human@ann.node1" in second.run("sotbus send --from me human hello")
    second.run("sotbus setup --yes --remove; rm ~/.config/sotbus/node1.*")

    first.run(POOL)
    second.run("sotbus node restart")
    first.run("sotbus setup --yes --remove")
    wait_until(lambda: not node_pid(second), "the end of the second node")
    assert not list(first.folder.glob("pool*"))
    assert first.box.open_ports() == set()


def test_without_a_pool_everyone_is_told_that_nothing_wakes_an_agent_on_another_host(network):
    first, second = hosts(network, FIRST, SECOND)
    first.run("sotbus setup --yes && sotbus join --name one")
    said, remedy = start_agent(second, "two"), "on gpu run: sotbus setup --pool 'gpu,node1'"
    assert "You are two" in said
    assert "two@" not in said
    assert remedy in said
    for to in ("two", "@two"):
        assert "nothing can wake it: no node runs on node1" in first.run(f"sotbus send {to} hello"), to
    assert remedy in check(first, "login-pool")["remedy"]
    assert remedy in check(second, "node")["remedy"]

    first.run(POOL)  # the agent's waiting hook now enrols its host
    assert "answer of two" in first.run("sotbus ask --wait 60s two question")


def test_a_pool_on_a_file_system_without_shared_locks_has_units_and_a_scheduler(network):
    first, second, clone = hosts(network, FIRST, SECOND, THIRD)
    clone_machine_id(first, clone)
    for shell in (first, second, clone):
        mounts = shell.box.base / "mountinfo"
        mounts.write_text(mounts.read_text().partition("nfs4")[0] + "lustre 10.0.0.1@tcp:/home rw,localflock\n")
    first.write(".local/bin/systemctl", SYSTEMCTL)
    first.write(".local/bin/squeue", "#!/bin/sh")
    first.run(f"chmod +x ~/.local/bin/s[yq]*; {POOL}")
    assert "two@ann.node1" in start_agent(second, "two")
    assert "answer of two" in first.run("sotbus join --name one && sotbus ask --wait 60s two question")
    second.run("sotbus send --from script @one 'through the hub'")
    assert "through the hub" in first.run("sotbus poll")
    assert "slurm" in load_config(second.config).plugins
    units = first.home / ".config/systemd/user"
    for host in (FIRST, SECOND):
        assert f"ConditionHost={host}\n" in (units / f"sotbus-{host}.service").read_text()
    assert "desk has the machine ID of gpu" in clone.run("sotbus recipients", 1)

    second.run("sotbus setup --yes --remove")
    assert [unit.name for unit in units.glob("*.service")] == ["sotbus-gpu.service"]


@pytest.mark.parametrize("links_first", [True, False])
def test_a_laptop_reaches_every_host_and_gets_an_answer_after_its_sleep(network, links_first):
    first, second = hosts(network, FIRST, SECOND)
    laptop = network.shell("laptop")
    network.box(OUTSIDE)
    for shell in (first, second):
        shell.box.filter(f"ip saddr {laptop.box.address} reject")
    laptop.run("cp ~/.ssh/config ~/.ssh/common")

    def lead_to(host):
        laptop.write(".ssh/config", f"Host cluster\n HostName {host}\n ProxyJump {OUTSIDE}\nMatch all\nInclude common")

    if links_first:
        lead_to(FIRST)
        laptop.run("sotbus link cluster --via ssh --roaming --yes")
        assert "run this command on gpu" in second.run(POOL, 1)
        first.run(POOL)
        lead_to(SECOND)
    else:
        first.run(POOL)
        lead_to(SECOND)
        assert "Linked ann.laptop and ann.gpu" in laptop.run("sotbus link cluster --via ssh --yes")
    assert not laptop.peers()["ann.gpu"].view
    start_agent(second, "trainer", work="until [ -e ~/gate ]; do sleep 0.1; done")
    crash(first)  # as after a reboot: the laptop's next login starts it, through the second host
    # Two back-offs add up: that of the laptop's ssh, and then up to 30 s until the second host redials.
    wait_until(lambda: "@ann.node1" in laptop.run("sotbus recipients --json", None), "the list", 120)
    assert [line.split()[0] for line in laptop.run("sotbus recipients").splitlines() if "trainer" in line] == [
        "trainer@gpu"
    ]
    laptop.run("sotbus join --name me")
    targets = ("trainer@node1", "trainer@gpu")  # the hub also answers for every handle of the pool
    for to in targets:
        assert laptop.run(f"sotbus send {to} train").startswith("delivered")
        # The second message arrives in the middle of a turn.
        wait_until(lambda: "train" in second.run("cat ~/trainer/mail 2>/dev/null", None), "the poll", 60)

    laptop.run("sotbus node stop")
    second.run("touch ~/gate; sotbus run --to human@laptop -- echo 'loss 0.1'")
    log = second.home / "trainer/log"
    wait_until(lambda: log.read_text().count("held ->") == len(targets), "the held answers", 60)
    laptop.run("sotbus node restart")
    wait_until(lambda: laptop.run("sotbus log").count("answer of trainer") == len(targets), "the answers", 60)
    wait_until(lambda: "loss 0.1" in laptop.run("sotbus human"), "the job's result", 60)
    if links_first:
        for shell, host in ((laptop, SECOND), (second, FIRST)):
            assert f'"ann.{host}"' in shell.run(f"sotbus on {host} node --json | jq .node")
        assert "unknown job 99" in laptop.run("sotbus on gpu jobs cancel 99", 1)
        assert "connect to host laptop" in first.run("sotbus on laptop human", 255)  # its firewall drops that
    laptop.run("sotbus unlink gpu --yes")
    assert first.settings() == (FIRST, "tcp://*:7710")
