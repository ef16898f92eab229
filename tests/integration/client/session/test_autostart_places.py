"""The places from which a command starts the node: not from a sandbox, but after a restart and from any login."""

import json
import shlex
import subprocess
import sys

import pytest
from support.setup_home import setup_home
from support.tools import require_root, require_tool
from support.world import until

from sotbus.client.session.autostart import why_no_node

SANDBOXES = {
    "PID": ("bwrap", "--dev-bind", "/", "/", "--unshare-pid", "--proc", "/proc"),
    "user": ("bwrap", "--dev-bind", "/", "/", "--unshare-user"),
    "mount": ("bwrap", "--dev-bind", "/", "/"),  # as Apptainer's setuid mode
}

CONTAINER = ("unshare", "--pid", "--fork", "--mount-proc")

LOGIN = ("unshare", "--mount")

SOTBUS = f'sotbus() {{ {shlex.quote(sys.executable)} -m sotbus "$@"; }}; '


@pytest.fixture
def home(tmp_path):
    require_root("namespaces without a user namespace")
    require_tool("bwrap", "bubblewrap")
    with setup_home(tmp_path) as home:
        yield home


def command(place, script):
    return ["/usr/bin/env", "PATH=/usr/bin:/bin", *place, "sh", "-c", SOTBUS + script]


def inside(home, place, script):
    done = subprocess.run(
        command(place, script), env=home.environ, cwd=home.path, capture_output=True, text=True, check=False, timeout=90
    )
    return done.stdout + done.stderr


def set_up_and_crash(home):
    home.run("setup", "--yes")
    home.run("node", "stop")
    home.record.with_suffix(".stopped").unlink()


@pytest.mark.slow
def test_a_sandbox_does_not_start_the_node_but_a_login_with_its_own_mounts_does(home):
    set_up_and_crash(home)
    for kind, sandbox in SANDBOXES.items():
        said = inside(home, sandbox, "sotbus recipients; sotbus node restart; sotbus doctor")
        assert said.count(f"in another {kind} namespace than 'sotbus setup' was") == 3, said
        assert not home.nodes()
    inside(home, LOGIN, "sotbus recipients")
    assert len(home.nodes()) == 1


@pytest.mark.slow
def test_a_restarted_container_starts_its_node_but_a_sandbox_in_it_does_not(home):
    assert "Done." in inside(home, CONTAINER, "sotbus setup --yes")
    assert not home.nodes()
    assert "than 'sotbus setup' was" in inside(home, (*CONTAINER, *SANDBOXES["PID"]), "sotbus recipients")
    assert "links     none" in inside(home, CONTAINER, "sotbus recipients; sotbus node")


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", ["PID", "mount"])
def test_doctor_names_a_node_in_a_sandbox_and_a_restart_moves_it(home, kind):
    set_up_and_crash(home)
    with subprocess.Popen(command(SANDBOXES[kind], "sotbus serve"), env=home.environ, stderr=subprocess.DEVNULL):
        try:
            until(lambda: not why_no_node(home.client()))
            found = home.check("node")
        finally:
            home.run("node", "restart")
    assert f"in another {kind} namespace" in found["text"]
    assert "sotbus node restart" in found["remedy"]
    home.run("doctor")


def test_the_record_of_an_older_release_starts_the_node_anywhere(home):
    set_up_and_crash(home)
    record = json.loads(home.record.read_text())
    del record["node"]["place"]
    home.record.write_text(json.dumps(record))
    assert "links     none" in inside(home, CONTAINER, "sotbus recipients; sotbus node")


def test_the_reason_for_a_missing_node_has_its_remedy(home):
    home.write(home.config, "")
    assert why_no_node(home.client()) == "sotbus is not set up on vm; run 'sotbus setup'"
    home.run("setup", "--yes")
    assert why_no_node(home.client()) == ""
    home.run("node", "stop")
    assert why_no_node(home.client()).endswith("run 'sotbus node restart'")
    assert why_no_node(home.client(SOT_SELF_HOST="vm2")).endswith("on vm run: sotbus setup --pool 'vm*'")
