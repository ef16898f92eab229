"""Doctor names what keeps a stopped node from starting, and warns of a unit without linger."""

import json
import os
import re
import socket
import sys

import pytest
from support import fork_server
from support.http_node import free_port
from support.world import ENTRY

AS_ANN = f"""
import pwd, sys
sys.path.insert(0, {str(ENTRY.parent)!r})
import sotbus_command
sotbus_command.use_test_machine()
real = pwd.getpwuid
pwd.getpwuid = lambda uid: pwd.struct_passwd(("ann@corp.example", *real(uid)[1:]))
sys.exit(sotbus_command.main())
"""


@pytest.fixture
def box(nodes):
    assert nodes.command("init").returncode == 0
    nodes.config_file = nodes.config / "sotbus/vm.toml"
    return nodes


def doctor(box, name="node", env=None):
    command = [*box.node_program, "doctor", "--json"]
    done = fork_server.run(command, env=box.environ(env), cwd=box.base, capture_output=True, check=False)
    [row] = (row for row in json.loads(done.stdout) if row["name"] == name)
    assert done.returncode == (row["status"] == "fault")
    return row


def record_setup(box, command=None, unit="", **environ):
    environ = box.environ({"SOTBUS_CONFIG": str(box.config_file), **environ})
    launch = {"command": command or box.node_program, "environ": environ, "state": str(box.base / "state/sotbus")}
    (box.config / "sotbus/vm.setup.json").write_text(json.dumps({"node": launch, "unit": unit}))


def stand_in(box, name, script):
    """Return an environment in which a program is this shell script."""
    (box.base / "bin").mkdir(exist_ok=True)
    (box.base / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
    (box.base / "bin" / name).chmod(0o755)
    return {"PATH": f"{box.base}/bin:{os.defpath}"}


@pytest.mark.quick
def test_a_user_name_with_a_domain_is_a_fault_whose_remedy_works(box):
    (box.base / "as_ann.py").write_text(AS_ANN)
    box.node_program = sys.executable, str(box.base / "as_ann.py")
    row = doctor(box)
    assert (row["status"], "ann@corp.example" in row["text"]) == ("fault", True)
    setting, path = re.fullmatch(r"set (.*) under \[node\] in (.*)", row["remedy"]).groups()
    assert path == str(box.config_file)
    box.config_file.write_text(box.config_file.read_text().replace("\n[node]\n", f"\n[node]\n{setting}\n"))
    assert (doctor(box)["status"], doctor(box)["remedy"]) == ("ok", "")
    box.serve()
    assert box.state()["node"] == "ann.vm"


@pytest.mark.parametrize(
    ("config", "cause"),
    [
        ('[http]\nlisten = "127.0.0.1:{port}"', "port {port}"),
        ('[http]\nlisten = "127.0.0.1:{free}"\ntoken_file = "{base}/token"', "{base}/token"),
        ('[node]\nagent_socket = "{runtime}/none/a.sock"', "{runtime}/none"),
        ('[node]\nsocket = "{runtime}/a/b/s.sock"', "{runtime}/a"),
        ('[node]\nstate = "{base}/config/sotbus/vm.toml"', "vm.toml"),
        ('plugins = ["filesystem", "zmq"]\n[plugin.zmq]\nlisten = "tcp://127.0.0.1:{port}"', "vm.key"),
    ],
)
def test_doctor_names_the_cause_of_a_start_that_fails(box, config, cause):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        places = {"port": taken.getsockname()[1], "free": free_port(), "base": box.base, "runtime": box.runtime}
        box.config_file.write_text(config.format(**places))
        row = doctor(box)
        assert box.begin().wait() == 1
    assert (row["status"], cause.format(**places) in row["text"]) == ("fault", True)


def test_an_unusable_default_folder_is_a_warning_until_a_node_has_run(box):
    state = box.base / "state/sotbus"
    state.mkdir(parents=True)
    state.chmod(0o755)
    row = doctor(box)
    assert (row["status"], str(state) in row["text"], bool(row["remedy"])) == ("ok", True, True)
    state.chmod(0o700)
    assert box.serve().end() == 0
    state.chmod(0o755)
    assert doctor(box)["status"] == "fault"


def test_the_recorded_command_and_environment_are_checked(box):
    record_setup(box)
    assert doctor(box)["status"] == "ok"
    record_setup(box, [f"{box.base}/deleted/python"])
    assert "deleted/python" in doctor(box)["text"]
    record_setup(box, XDG_STATE_HOME=str(box.config_file))
    assert "not a folder" in doctor(box)["text"]


def test_a_start_that_failed_for_another_reason_is_quoted_from_the_log(box):
    record_setup(box)
    state = box.base / "state/sotbus"
    state.mkdir(0o700, parents=True)
    (state / "start.lock").write_bytes(b"\0")
    (state / "node.log").write_text("ModuleNotFoundError: No module named 'trio'\n")
    assert "No module named 'trio'" in doctor(box)["text"]
    (state / "start.lock").write_bytes(b"")
    assert doctor(box)["status"] == "ok"


@pytest.mark.parametrize(("result", "status"), [("exit-code", "fault"), ("success", "ok")])
def test_a_failed_unit_is_a_fault(box, result, status):
    record_setup(box, unit=f"{box.config}/systemd/user/sotbus.service")
    stand_in(box, "loginctl", "echo Linger=yes")
    assert doctor(box, env=stand_in(box, "systemctl", f"echo {result}"))["status"] == status


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("loginctl", "level"),
    [
        ("echo Linger=yes", "ok"),
        ("echo Linger=no", "warning"),
        ("echo 'Failed to get user: User ID 1000 is not logged in or lingering' >&2; exit 1", "warning"),
        ("echo 'Failed to connect to bus' >&2; exit 1", "skipped"),
    ],
)
def test_a_unit_without_linger_is_a_warning(box, loginctl, level):
    stand_in(box, "systemctl", "echo success")
    env = stand_in(box, "loginctl", loginctl)
    assert doctor(box, "linger", env)["status"] == "skipped"
    record_setup(box, unit=f"{box.config}/systemd/user/sotbus.service")
    row, done = doctor(box, "linger", env), box.command("doctor", env=env)
    assert (row["status"], "enable-linger" in row["remedy"]) == (level.replace("warning", "ok"), level == "warning")
    assert (done.returncode, [level, "linger"] in [line.split()[:2] for line in done.stdout.splitlines()]) == (0, True)
