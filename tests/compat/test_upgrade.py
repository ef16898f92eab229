"""The two commands of docs/upgrading.md, under everything that may be running: reinstall, then ``sotbus setup``.

The last release is upgraded to the working tree, and the working tree to a stand-in for the next release.
"""

import json
import os
import select
from contextlib import ExitStack, suppress
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
from compat import next_release
from compat.installation import packages_of
from compat.machine import SHOUTER, Machine, Session, admin
from compat.releases import RELEASES, WORKING_TREE
from support.agent_program import install_program
from support.installed import install
from support.world import WAIT_S, until

IDLE, BUSY, USER, LOST = (f"3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a9{n}" for n in range(4))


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


@pytest.fixture(scope="module", params=["from the last release", "to the next release"])
def versions(request, installed, tmp_path_factory):
    """The old and the new version."""
    if request.param == "from the last release":
        return installed(RELEASES[-1]), WORKING_TREE
    return WORKING_TREE, next_release.build(tmp_path_factory.mktemp("next"))


def start_everything(up):
    """Start three agents, two MCP servers, a waiting poll, a service and a job."""
    machine = up.machine
    up.sender = Session(machine, "sender")
    up.sender("join")

    up.idle = start_agent(machine, "idle", IDLE)
    up.busy = start_agent(machine, "busy", BUSY)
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

    # The service has its own copy of sotbus, as in a venv. Programs that use the replaced one must be restarted.
    machine.start(["python-with-sotbus", SHOUTER], {"PYTHONPATH": str(packages_of(machine.version))})
    until(lambda: "shouter" in up.sender("recipients"))
    assert up.sender("ask", "--body", "shouter", "before") == "BEFORE\n"

    up.owner = Session(machine, "owner")
    up.owner("join")
    up.owner("run", "--name", "train", "--", "sh", "-c", "until [ -e gate ]; do sleep 0.1; done")
    machine.callback((up.owner.folder / "gate").touch)


@pytest.fixture(scope="module")
def upgraded(versions, tmp_path_factory):
    """A machine just after the upgrade. Each test uses other processes."""
    old, new = versions
    base = tmp_path_factory.mktemp("upgrade")
    plugin = base / "plugin"
    install(old.source / "tests" / "stranger", plugin)
    with Machine(base, old) as machine, admin(machine) as terminal:
        up = SimpleNamespace(machine=machine, admin=terminal)
        machine.installation.replace(old, plugin)
        machine.config.write_text('plugins = ["filesystem", "stranger"]\n')
        install_program(base / "agents", "claude")
        up.admin.env["PATH"] = f"{base / 'agents'}:{machine.environ['PATH']}"
        (base / ".claude").mkdir()
        up.admin("setup", "--yes", "--no-systemd")
        start_everything(up)

        machine.installation.replace(new, plugin)
        if old is WORKING_TREE:
            next_release.add_setting(machine.config.with_name("vm.toml"))
        machine.add_program("squeue", "#!/bin/sh\n")  # so that setup enables one more plugin
        up.shown = up.admin("setup", "--yes", "--no-systemd")
        assert "restarted" in up.shown
        yield up


def test_an_idle_agent_is_woken(upgraded):
    upgraded.sender("send", IDLE, "wake up")
    assert outcome(upgraded.idle) == 2, (upgraded.machine.base / "comm/state/hooks.log").read_text()
    assert "you have mail" in (upgraded.idle.folder / "woken").read_text()
    assert "nothing wakes" not in upgraded.shown


def test_an_mcp_server_that_was_in_use_keeps_working(upgraded):
    use_every_tool(upgraded.used_tools, upgraded.user, upgraded.sender)


def test_an_mcp_server_that_had_no_call_yet_works(upgraded):
    use_every_tool(upgraded.tools, upgraded.busy, upgraded.sender)


def test_setup_names_an_idle_agent_that_has_lost_its_watcher(upgraded):
    lost = start_agent(upgraded.machine, "lost", LOST)
    try:
        assert "nothing wakes @lost-vm" in upgraded.admin("setup", "--yes")
    finally:
        lost.hook("end", reason="other")


def test_a_waiting_poll_gets_its_mail(upgraded):
    upgraded.sender("send", "@waiting-vm", "at last")
    status, printed = outcome(upgraded.waiting), (upgraded.waiting.folder / "polled").read_text()
    assert (status, "at last" in printed) == (0, True), printed[-700:]


def test_a_running_job_reports_its_end(upgraded):
    (upgraded.owner.folder / "gate").touch()
    assert 'Job 1 "train" succeeded' in upgraded.owner("poll", "--wait", str(WAIT_S / 2))


def test_a_running_service_answers(upgraded):
    assert upgraded.sender("ask", "--body", "shouter", "after") == "AFTER\n"


def test_the_node_has_its_plugins_and_the_inbox(upgraded):
    [plugins] = upgraded.admin.json("plugins")
    assert {"stranger", "slurm"} <= {plugin["name"] for plugin in plugins if plugin["loaded"]}
    assert "human@" in upgraded.admin("human")
    upgraded.admin("config", "check")
