"""The node's unit under a real ``systemd --user``."""

import json
import sys

import pytest
from support.paths import ROOT
from support.tools import require_module
from support.user_manager import HOME, UNIT, managed_box
from support.world import until

pytestmark = pytest.mark.lab

NEEDS_NODE = "sotbus recipients"

AS_HOOK = """
import sys
from sotbus.cli.context import open_client
from sotbus.client.session.autostart import ensure_node
ensure_node(open_client(), 0)
print(*sys.modules)
"""

KILLED_SETUP = """
import os
from sotbus.comm import Box
from sotbus.admin.setup.control import NodeControl
NodeControl(Box.here(os.environ)).stop(recorded=True, to_restart=True)
"""

PROXY = """
import http.server, sys
class Proxy(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        with open("proxied", "a") as file:
            print(self.path, self.headers["Proxy-Authorization"], file=file)
        self.send_response(200)
        self.end_headers()
server = http.server.HTTPServer(("127.0.0.1", 3128), Proxy)
open("proxied", "w").close()
server.serve_forever()
"""

SSHD = """
HostKey /etc/ssh/ssh_host_ed25519_key
HostbasedAuthentication yes
HostbasedUsesNameFromPacketOnly yes
PidFile none
SetEnv PATH={path} SOT_SELF_HOST=far XDG_RUNTIME_DIR={home}/far/run HOME={home}/far
"""

SERVE_SSH = """
mount -t tmpfs -o mode=755 tmpfs /etc/ssh
ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/ssh_host_ed25519_key
echo "localhost,vm $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >/etc/ssh/ssh_known_hosts
echo localhost >/etc/ssh/shosts.equiv
echo 'EnableSSHKeysign yes' >/etc/ssh/ssh_config
/usr/sbin/sshd -f ~/sshd_config -E /run/scratch/sshd.log
"""


@pytest.fixture
def box(tools, tmp_path):
    with managed_box(tmp_path) as made:
        yield made


def pid(box):
    """The pid of the node that answers, or None. This starts no node."""
    return json.loads(box.run("sotbus node --json", None) or "{}").get("pid")


def terminate(box, unit=UNIT):
    """Send SIGTERM to the unit's node, and wait until systemd has seen it exit."""
    old = box.show("MainPID", unit)
    assert old != "0"
    box.run(f"kill {old}")
    until(lambda: box.show("MainPID", unit) != old)


def test_the_node_comes_back_unless_the_user_stopped_it(box):
    box.write(f".config/systemd/user/{UNIT}.d/slow.conf", "[Service]\nRestartSec=1h\n")
    assert "systemd user unit" in box.run("sotbus setup --yes")
    started = pid(box)
    assert f"up to date (pid {started})" in box.run("sotbus setup --yes")
    for command in (NEEDS_NODE, "sotbus bridge --transport ssh"):
        terminate(box)
        assert box.show("SubState") == "auto-restart"
        box.run(command, None, XDG_RUNTIME_DIR=None)  # as from cron, or over ssh
        assert box.show("MainPID") == str(pid(box))

    for stop in (f"systemctl --user stop {UNIT}", "sotbus node stop"):
        box.run(f"{stop}; systemctl --user daemon-reload")
        assert "sotbus node restart" in box.run(NEEDS_NODE, 1)
        assert box.show("ActiveState") == "inactive"
        box.run(f"systemctl --user start {UNIT}")

    box.run(f"rm .config/systemd/user/{UNIT}.d/slow.conf; systemctl --user daemon-reload")
    terminate(box)
    until(lambda: box.show("SubState") == "running")

    box.run("touch .config/sotbus/vm.setup.stopped")  # "node stop" of an older release that cannot reach systemd
    terminate(box)
    assert box.show("ActiveState") == "inactive"


def test_a_command_starts_the_unit_that_a_killed_setup_has_stopped(box):
    box.run(f"sotbus setup --yes; {sys.executable} -c '{KILLED_SETUP}'")
    assert box.show("ActiveState") == "inactive"
    box.run(NEEDS_NODE)
    box.run(f"systemctl --user stop {UNIT}")
    box.run(NEEDS_NODE, 1)


def test_the_unit_gives_way_to_another_node_and_a_hook_starts_it_afterwards(box):
    box.run(f"sotbus setup --yes; systemctl --user stop {UNIT}")
    by_hand = box.start("exec sotbus serve")
    other = until(lambda: pid(box))
    box.run(f"systemctl --user start {UNIT}", 1)
    assert (box.show("ActiveState"), box.show("NRestarts")) == ("failed", "0")
    box.run(f"kill {other}")
    by_hand.wait()
    box.run(f"{sys.executable} -c '{AS_HOOK}'")
    assert until(lambda: pid(box)) == int(box.show("MainPID"))
    assert "sotbus.client.connection" not in box.run(f"{sys.executable} -c '{AS_HOOK}'")


def test_a_node_that_another_host_removed_from_its_pool_stays_down(box):
    box.run("sotbus setup --yes --pool vm")
    box.run(f"cd .config; rm -r sotbus/pool/* sotbus/vm.setup.json systemd/user/{UNIT}")  # systemd is not told
    until(lambda: box.show("ActiveState") == "inactive")
    assert box.show("NRestarts") == "0"


def test_the_example_unit_restarts_the_node_and_obeys_node_stop(box):
    box.run(
        f"sotbus init; ln -s $(command -v sotbus) .local/bin; mkdir -p .config/systemd/user;"
        f"cp {ROOT}/conf/sotbus.service .config/systemd/user; systemctl --user enable --now sotbus"
    )
    assert box.show("NoNewPrivileges", "sotbus") == "no"
    terminate(box, "sotbus")
    until(lambda: box.show("SubState", "sotbus") == "running")
    box.run("sotbus node stop")
    assert box.show("ActiveState", "sotbus") == "inactive"


def test_notifications_use_the_shells_proxy_and_then_that_of_a_drop_in(box):
    require_module("apprise", "apprise")
    box.write("proxy.py", PROXY)
    box.start(f"exec {sys.executable} proxy.py 2>/dev/null")
    box.write(".config/sotbus/config.toml", 'plugins = ["filesystem", "apprise"]\n')
    box.write(".config/sotbus/notify.urls", "json://127.0.0.1:9/topic\n")
    box.run("systemctl --user set-environment 'http_proxy=http://a b@127.0.0.1:9'")
    shown = box.run("sotbus setup --yes", http_proxy="http://me:s3cret@127.0.0.1:3128")
    until((box.home / "proxied").exists)
    box.log_out()
    box.log_in()
    box.run(f"systemctl --user start {UNIT}; sotbus notify")
    shown += box.run(f"systemctl --user show {UNIT}; systemctl --user cat {UNIT}")
    assert ("http_proxy" in shown, "s3cret" in shown) == (True, False)

    box.run("systemctl --user set-environment 'http_proxy=http://a b@127.0.0.1:9'; sotbus node restart; sotbus notify")
    box.write(".config/systemd/user/sotbus.service.d/a.conf", "[Service]\nEnvironment=http_proxy=127.0.0.1:3128\n")
    assert "restarted" in box.run("sotbus setup --yes; sotbus notify")
    logins = [line.split()[-1] for line in (box.home / "proxied").read_text().splitlines()]
    assert logins == ["bWU6czNjcmV0", "bWU6czNjcmV0", "None"]


def is_linked(box):
    """Check the link from a shell that has no ssh agent."""
    return [link["up"] for link in json.loads(box.run("sotbus node --json"))["links"]] == [True]


def start_agent(box, name):
    box.run(f"ssh-agent -a /tmp/{name} >{name}.sh; . ./{name}.sh; ssh-add -q key")
    return f"/tmp/{name}"


def test_a_link_logs_in_with_each_new_ssh_agent_and_with_the_host_key(box):
    box.write("sshd_config", SSHD.format(path=box.environ["PATH"], home=HOME))
    box.run(SERVE_SSH, as_root=True)
    box.run("mkdir -m 700 -p .ssh far/run; ssh-keygen -q -t ed25519 -N '' -f key; cp key.pub .ssh/authorized_keys")
    box.run("sotbus setup --yes; sotbus link localhost --via ssh --yes", SSH_AUTH_SOCK=start_agent(box, "first"))
    assert is_linked(box)

    box.run(". ./first.sh; kill -9 $SSH_AGENT_PID")  # its socket stays
    box.run(f"systemctl --user restart {UNIT}")
    until(lambda: "denied" in box.run("sotbus node"))
    node = pid(box)
    box.run(NEEDS_NODE, SSH_AUTH_SOCK=start_agent(box, "second"))
    until(lambda: is_linked(box))
    assert pid(box) == node

    box.run(f"systemctl --user set-environment SSH_AUTH_SOCK={start_agent(box, 'third')}")  # as a desktop does
    box.run(f"systemctl --user restart {UNIT}")
    until(lambda: is_linked(box))

    box.write(".ssh/config", "HostbasedAuthentication yes\nPreferredAuthentications hostbased\n")
    box.run(f"systemctl --user restart {UNIT}")
    until(lambda: is_linked(box))
    assert "Accepted hostbased" in (box.home.parent / "sshd.log").read_text()
