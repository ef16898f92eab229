"""The two commands of docs/upgrading.md, under everything that may be running: reinstall, then ``sotbus setup``.

Each release is upgraded to the working tree, and the working tree to a stand-in for the next release.
"""

import json
import os
import select
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
from compat.installation import Installation
from compat.machine import Machine, Session
from compat.releases import FIRST
from compat.upgrades import TREE, VERSIONS, since
from support.agent_program import install_program
from support.installed import install
from support.world import WAIT_S, until

IDLE, BUSY, USER, LOST = (f"3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a9{n}" for n in range(4))

SCRIPT = """\
import sys, trio, sotbus
async def main():
    async with sotbus.open_bus(sys.argv[1]) as bus:
        await bus.send("@sender-vm", f"{sys.argv[1]} has started")
        async for message in bus.messages():
            await bus.send("@sender-vm", f"{sys.argv[1]} got {message.text}")
            return
trio.run(main)
"""


class Tools(ExitStack):
    """An agent's connection to its MCP server."""

    def __init__(self, agent):
        super().__init__()
        for name in ("requests", "responses"):
            os.mkfifo(agent.folder / name)
        agent.background("exec sotbus mcp <requests >responses")
        self._requests = self.enter_context(open(agent.folder / "requests", "w"))  # noqa: SIM115
        self._responses = self.enter_context(open(agent.folder / "responses"))  # noqa: SIM115
        client = {"name": "test", "version": "1"}
        self._ask("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client)
        print(json.dumps({"jsonrpc": "2.0", "method": "notifications/initialized"}), file=self._requests, flush=True)

    def _ask(self, method, **params):
        request = {"jsonrpc": "2.0", "id": os.urandom(4).hex(), "method": method, "params": params}
        print(json.dumps(request), file=self._requests, flush=True)
        assert select.select([self._responses], [], [], WAIT_S)[0]
        response = json.loads(self._responses.readline())
        assert "result" in response, response
        return response["result"]

    def __call__(self, tool, **arguments):
        result = self._ask("tools/call", name=tool, arguments=arguments)
        assert not result.get("isError"), result
        return json.loads(result["content"][0]["text"])


def start_agent(machine, name, conversation):
    agent = Session(machine, name, "claude", conversation)
    agent.hook("start", source="startup")
    return agent


def start_watcher(agent):
    (agent.folder / "input").write_text(json.dumps({"session_id": agent.conversation, "cwd": str(agent.folder)}))
    agent.background("sotbus hook wait --harness claude <input 2>woken; echo $? >status")


def outcome(session):
    """Wait for the exit status of a session's background command."""
    status = session.folder / "status"
    return int(until(lambda: status.exists() and status.read_text()))


def is_watching(session):
    """Whether a command of the session waits for its mailbox to change."""
    with suppress(OSError, psutil.Error):
        children = psutil.Process(session.process.pid).children(recursive=True)
        return any("inotify" in os.readlink(fd) for child in children for fd in Path(f"/proc/{child.pid}/fd").iterdir())
    return False


def texts(session):
    inbox = session.machine.base / f"comm/inbox/{session.folder.name}-vm.jsonl"
    return [json.loads(line)["msg"] for line in inbox.read_text().split("\n")[:-1]] if inbox.exists() else []


def use_every_tool(tools, agent, sender):
    [question] = sender.json("send", agent.conversation, "which port?")
    assert "which port?" in json.dumps(tools("inbox"))
    tools("ack", id=question["id"])
    tools("reply", id=question["id"], text="8080")
    sent = tools("send", to="sender-vm", text="and TLS")
    assert sent["id"] in json.dumps(tools("message", id=sent["id"]))
    assert tools("ask", to="sender-vm", text="all right?", wait="1s")["reply"] is None
    assert "sender-vm" in json.dumps([tools("list"), tools("node")])
    assert "sender-vm" in json.dumps(tools("resolve", to="sender-vm"))
    assert {"8080", "and TLS", "all right?"} <= {message["msg"] for message in sender.json("poll")}


@pytest.fixture(scope="module", params=VERSIONS)
def upgraded(request, upgrade_from, tmp_path_factory):
    """A machine just after the upgrade. Each test uses other processes."""
    base, age = tmp_path_factory.mktemp("upgrade"), VERSIONS.index(request.param)
    old, new = upgrade_from(request.param)
    install(old.source / "tests" / "stranger", plugin := base / "plugin")
    with Machine(base, old) as machine:
        up = SimpleNamespace(machine=machine, admin=Session(machine, "admin"), sender=Session(machine, "sender"))
        machine.installation.replace(old, plugin)
        up.venv = Installation(base / "venv", machine.environ)
        up.venv.replace(old, plugin)
        machine.config.write_text('plugins = ["filesystem", "stranger"]\n')
        install_program(base / "agents", "claude")
        up.admin.env["PATH"] = f"{base / 'agents'}:{machine.environ['PATH']}"
        (base / ".claude").mkdir()
        machine.callback(lambda: (up.admin.begin("sotbus node stop"), up.admin.result()))
        if age >= VERSIONS.index("882dd3d"):
            up.admin("setup", "--yes", "--no-systemd")
        else:
            machine.serve()
        up.sender("join")
        up.script = machine.start([up.venv.bin / "python-with-sotbus", SCRIPT, "running"])
        if request.param != FIRST:
            up.idle, up.busy = start_agent(machine, "idle", IDLE), start_agent(machine, "busy", BUSY)
            up.tools = machine.enter_context(Tools(up.busy))
            up.user = start_agent(machine, "user", USER)
            up.used_tools = machine.enter_context(Tools(up.user))
            use_every_tool(up.used_tools, up.user, up.sender)
            for agent in (up.idle, up.busy, up.user):
                start_watcher(agent)
            until(lambda: up.sender.json("node")[0]["watchers"] == 3)
            up.waiting = Session(machine, "waiting")
            up.waiting("join")
            up.waiting.background("sotbus poll --wait 600 >polled 2>&1; echo $? >status")
            until(lambda: is_watching(up.waiting))
        if age >= VERSIONS.index("ebf5243"):
            up.owner = Session(machine, "owner")
            up.owner("join")
            up.owner("run", "--name", "train", "--", "sh", "-c", "until [ -e gate ]; do sleep 0.1; done")
            machine.callback((up.owner.folder / "gate").touch)
        until(lambda: "running has started" in texts(up.sender))

        machine.installation.replace(new, plugin)
        machine.add_program("squeue", "#!/bin/sh\n")  # so that setup enables one more plugin
        up.shown = up.admin("setup", "--yes", "--no-systemd")
        assert "restarted" in up.shown
        yield up


@since("3c96f41")
def test_an_idle_agent_is_woken(upgraded):
    upgraded.sender("send", IDLE, "wake up")
    assert outcome(upgraded.idle) == 2, (upgraded.machine.base / "comm/state/hooks.log").read_text()
    assert "you have mail" in (upgraded.idle.folder / "woken").read_text()
    assert "nothing wakes" not in upgraded.shown


@since("3c96f41")
def test_an_mcp_server_that_was_in_use_keeps_working(upgraded):
    use_every_tool(upgraded.used_tools, upgraded.user, upgraded.sender)


@since("ebf5243")
def test_an_mcp_server_that_had_no_call_yet_works(upgraded):
    use_every_tool(upgraded.tools, upgraded.busy, upgraded.sender)
    assert ("may fail" in upgraded.shown, "Restart any" in upgraded.shown) == (False, False)


@pytest.mark.upgrades("3c96f41", "882dd3d")
def test_setup_and_doctor_name_the_sessions_whose_mcp_servers_cannot_load_the_new_release(upgraded):
    upgraded.admin.begin("sotbus doctor")
    for shown in (upgraded.shown, upgraded.admin.result()[1]):
        assert "the MCP tools of @busy-vm, @user-vm may fail" in shown, shown


@pytest.mark.upgrades(TREE)
def test_setup_names_an_idle_agent_that_has_lost_its_watcher(upgraded):
    lost = start_agent(upgraded.machine, "lost", LOST)
    try:
        assert "nothing wakes @lost-vm" in upgraded.admin("setup", "--yes")
    finally:
        lost.hook("end", reason="other")


@since("3c96f41")
def test_a_waiting_poll_gets_its_mail(upgraded):
    upgraded.sender("send", "@waiting-vm", "at last")
    status, printed = outcome(upgraded.waiting), (upgraded.waiting.folder / "polled").read_text()
    assert (status, "at last" in printed) == (0, True), printed[-700:]


@since("ebf5243")
def test_a_running_job_reports_its_end(upgraded):
    (upgraded.owner.folder / "gate").touch()
    assert 'Job 1 "train" succeeded' in upgraded.owner("poll", "--wait", str(WAIT_S / 2))


def test_scripts_with_the_old_release_in_their_own_venv_keep_working(upgraded):
    machine, sender = upgraded.machine, upgraded.sender
    python = upgraded.venv.bin / "python-with-sotbus"
    scripts = {"running": upgraded.script, "new": machine.start([python, SCRIPT, "new"])}
    until(lambda: "new has started" in texts(sender) or scripts["new"].poll() is not None)
    for name, script in scripts.items():
        sender("send", f"@{name}", "stop")
        assert script.wait(WAIT_S) == 0
        assert f"{name} got stop" in texts(sender)
    old = Session(machine, "old", PATH=f"{upgraded.venv.bin}:{os.defpath}")
    old("join")
    old("send", "@sender-vm", "from the old command")
    assert "from the old command" in texts(sender)


def test_the_node_has_the_third_party_plugin_and_the_new_defaults(upgraded):
    [plugins] = upgraded.admin.json("plugins")
    assert {"stranger", "slurm"} <= {plugin["name"] for plugin in plugins if plugin["loaded"]}
    assert "human@" in upgraded.admin("human")
    upgraded.admin("config", "check")
