"""A caller that names its comm folder, beside the node of another folder and that node's service ``laser``."""

import asyncio
import json
import os
import signal

import pytest
from support.bus.bus import enter
from support.setup_home import setup_home

import sotbus
from sotbus.agents.mcp.tools import ToolCall
from sotbus.aio import Monitor
from sotbus.cli.context import load_client
from sotbus.client.served_folder import is_served
from sotbus.client.session.autostart import make_node_client
from sotbus.errors import NeedsNode, SotbusError
from sotbus.machine.processes import start_ticks
from sotbus.sync import open_bus
from sotbus.wire.operations import ServiceRequest


@pytest.fixture
def laser(nodes, monkeypatch):
    nodes.serve()
    enter(nodes, monkeypatch)
    with open_bus("laser") as bus:
        yield bus


@pytest.fixture
def scratch(tmp_path):
    return str(tmp_path / "scratch")


def received(bus):
    with bus.poll() as messages:
        return [message.text for message in messages]


def write_config(nodes, text):
    path = nodes.base / "other.toml"
    path.write_text(text)
    return str(path)


def assert_out_of_reach(laser, **arguments):
    with open_bus("test", **arguments) as bus:
        with pytest.raises(NeedsNode, match="serves the comm folder"):
            bus.ask("laser", "fire", wait_s=0)
        with pytest.raises(SotbusError):
            bus.send("@laser", "fire")
    with pytest.raises(NeedsNode, match="serves the comm folder"):
        asyncio.run(Monitor(**arguments).overview())
    assert received(laser) == []


@pytest.mark.quick
def test_a_program_does_not_reach_the_node_of_another_folder(nodes, laser, scratch, monkeypatch):
    assert_out_of_reach(laser, comm_home=scratch)
    monkeypatch.delenv("SOT_COMM_HOME")
    assert_out_of_reach(laser, config=write_config(nodes, f'comm.home = "{scratch}"'))
    monkeypatch.setenv("SOT_COMM_HOME", scratch)
    with pytest.raises(NeedsNode):
        sotbus.send("laser", "fire")
    with pytest.raises(SotbusError):
        ToolCall(load_client(print), {"to": "laser", "text": "fire"}).send()
    assert_out_of_reach(laser)


def test_the_argument_overrides_the_sockets_that_were_set_for_another_folder(nodes, laser, scratch, monkeypatch):
    text = f'[node]\nsocket = "{nodes.socket}"\nagent_socket = "{nodes.socket.with_name("agent.sock")}"'
    assert_out_of_reach(laser, comm_home=scratch, config=write_config(nodes, text))
    for variable in ("SOT_SOCKET", "SOT_RELAY_ENDPOINT"):
        monkeypatch.setenv(variable, f"unix:{nodes.socket}")
        assert_out_of_reach(laser, comm_home=scratch)


def test_such_sockets_are_used_if_their_node_serves_the_arguments_folder(nodes, scratch, monkeypatch):
    config = write_config(nodes, f'[node]\nsocket = "{nodes.runtime}/m.sock"\nagent_socket = "{nodes.runtime}/a.sock"')
    nodes.serve(env={"SOTBUS_CONFIG": config})
    enter(nodes, monkeypatch)
    monkeypatch.setenv("SOT_COMM_HOME", scratch)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(nodes.base))
    with open_bus("test", comm_home=str(nodes.home), config=config) as bus:
        assert bus.send("test", "hello").outcome == "delivered"


def test_a_socket_that_is_set_with_the_folder_is_used(nodes, laser, scratch, monkeypatch):
    monkeypatch.setenv("SOT_COMM_HOME", scratch)
    monkeypatch.setenv("SOT_SOCKET", str(nodes.socket))
    sotbus.send("laser", "meant")
    assert asyncio.run(Monitor(comm_home=scratch).overview()).sessions
    assert received(laser) == ["meant"]


def test_a_handle_is_looked_up_in_the_callers_folder_whichever_node_is_set(nodes, laser, scratch, monkeypatch):
    monkeypatch.setenv("SOT_COMM_HOME", scratch)
    with open_bus("laser") as namesake:
        monkeypatch.setenv("SOT_SOCKET", str(nodes.socket))
        sotbus.send("@laser", "a test")
        assert received(namesake) == ["a test"]
    assert received(laser) == []


def test_another_path_to_the_same_folder_is_served(nodes, laser, scratch):
    os.symlink(nodes.home, scratch)
    with open_bus("test", comm_home=scratch) as bus:
        bus.send("laser", "meant")
    assert received(laser) == ["meant"]


def test_a_folder_is_recognised_where_the_nodes_path_does_not_exist(nodes, scratch):
    nodes.serve().end(signal.SIGKILL)
    nodes.home.rename(scratch)
    assert is_served(scratch, str(nodes.home), str(nodes.socket))
    assert not is_served(str(nodes.base), str(nodes.home), str(nodes.socket))


def test_a_caller_that_names_no_folder_is_served_with_one_note(nodes, laser):
    done = nodes.command("send", "--from", "ci", "laser", "meant", env={"SOT_COMM_HOME": ""})
    assert done.stderr.count(f"serves the comm folder {nodes.home}") == 1
    (nodes.base / "home").mkdir()
    (nodes.base / "home/.sot-comm").symlink_to(nodes.home)
    assert nodes.command("recipients", env={"SOT_COMM_HOME": "", "HOME": str(nodes.base / "home")}).stderr == ""
    assert received(laser) == ["meant"]


def test_the_lock_files_of_a_killed_node_do_not_lead_to_its_successor(nodes, scratch, request):
    nodes.serve(env={"SOT_COMM_HOME": scratch, "XDG_STATE_HOME": scratch}).end(signal.SIGKILL)
    assert_out_of_reach(request.getfixturevalue("laser"), comm_home=scratch)


def test_a_node_that_has_lost_its_lock_file_is_asked(nodes, laser, scratch):
    nodes.socket.with_suffix(".lock").unlink()
    assert_out_of_reach(laser, comm_home=scratch)
    assert sotbus.send("laser", "meant").outcome == "delivered"


def test_commands_and_hooks_leave_the_node_of_another_folder_alone(tmp_path, scratch):
    with setup_home(tmp_path) as home:
        home.run("setup", "--yes")
        pid = json.loads(home.run("node", "--json"))["pid"]
        recipients = home.run("recipients")
        config = home.write("other.toml", f'comm.home = "{scratch}"\nnode.autostart = true')
        event = home.write("event.json", json.dumps({"session_id": "3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90"}))
        lines = ("send human x", "human", "node", "node stop", "node restart", "serve", "bridge --print socket")
        for options, named in (((), scratch), (("--config", str(config)), "")):
            with event.open() as stdin:
                home.run(*options, "hook", "claude", "session-start", stdin=stdin, SOT_COMM_HOME=named)
            home.run(*options, "join", "--name", "test", SOT_COMM_HOME=named)
            for line in lines:
                refusal = home.run(*options, *line.split(), status=1, SOT_COMM_HOME=named)
                assert "comm folder" in refusal
                assert "kill" not in refusal
        assert home.run("recipients") == recipients
        assert home.nodes() == [pid]
        home.kill(pid)
        home.run("send", "--from", "ci", "human", "x", status=1, SOT_COMM_HOME=scratch)
        assert home.nodes() == []


def test_another_folder_has_none_of_the_mailboxes_in_the_nodes_state_folder(nodes, laser, scratch, monkeypatch):
    make_node_client(load_client(print)).call(
        ServiceRequest("register", "pump", os.getpid(), int(start_ticks(os.getpid())))
    )
    monkeypatch.setenv("SOTBUS_SERVICE", "pump")
    sotbus.send("pump", "start")
    with open_bus("test", comm_home=scratch) as bus:
        assert received(bus) == []
    assert nodes.command("prune", "--addresses", "--json", env={"SOT_COMM_HOME": scratch}).stdout == "[]\n"
    with open_bus("real") as bus:
        assert received(bus) == ["start"]
