"""A job has its caller's environment, but can never take, read or leave its agent's handle."""

import json
import shlex
import sys

import pytest
from support.agents import NODE, OWN, U, V
from support.world import until

ENVIRONMENT = """\
import json
from sotbus.cli.context import open_client
from sotbus.client.session.job_identity import job_environment
print(json.dumps(job_environment(open_client())))
"""

SUPERVISOR = "import subprocess, sys; sys.exit(subprocess.call(sys.argv[1:]))"

OPEN_BUS = "import sotbus.sync, sys\nwith sotbus.sync.open_bus(name=sys.argv[1]): pass"


def environment(agent, **env):
    status, out, errors = agent.command(sys.executable, "-c", ENVIRONMENT, **env)
    assert status == 0, errors
    return json.loads(out)


@pytest.fixture
def agent(bench):
    """An agent that has its default handle, and one unread message."""
    made = bench.agent()
    assert made.run("join", CLAUDE_CODE_SESSION_ID=U)[0] == 0
    (made.handle,) = bench.nodes.registry()["agents"]
    other = bench.agent("pi", "other")
    other.join("other")
    assert other.run("send", f"@{made.handle}", "secret")[0] == 0
    assert made.run("join", CLAUDE_CODE_SESSION_ID=U)[0] == 0  # the shared self file now names its handle
    return made


@pytest.mark.quick
def test_the_environment_loses_only_the_identity(agent):
    identity = {"CLAUDE_CODE_SESSION_ID": U, "CODEX_THREAD_ID": V, "SOT_COMM_NAME": "next", "SOTBUS_SERVICE": "ci"}
    identity |= {"SOTBUS_SHARED_PID": "1", "PI_SESSION_ID": V, "CLAUDECODE": "1"}
    found = environment(agent, LR="0.05", **identity)
    assert found["LR"] == "0.05"
    assert not identity.keys() & found.keys()
    assert found["SOTBUS_JOB"].split(":")[1:] == sorted([agent.handle, "next"])


def test_a_job_that_its_agent_has_adopted_is_not_that_agent(bench, agent):
    marker = {"SOTBUS_JOB": environment(agent)["SOTBUS_JOB"]}
    supervisor = bench.nodes.base / "sotbus/bus/jobs/supervisor.py"
    supervisor.parent.mkdir(parents=True)
    supervisor.write_text(SUPERVISOR)
    for start in ((), (sys.executable, "-I", "-S", str(supervisor), "env", "-u", "SOTBUS_JOB")):
        status, out, errors = agent.command(*start, *OWN, "poll", **marker)
        assert (status, out) == (1, ""), errors
        assert "Not joined" in errors
        assert "a job may not use it" in agent.command(*start, *OWN, "log", f"@{agent.handle}", **marker)[2]
        assert "not in a session" in agent.command(*start, *OWN, "mutes", **marker)[2]  # the node's view
    assert "secret" in agent.run("poll", CLAUDE_CODE_SESSION_ID=U)[1]


def test_a_command_of_run_is_a_job(bench, agent):
    out = bench.nodes.base / "out"
    sotbus = shlex.join(OWN)
    script = f"{sotbus} join --repin --name {agent.handle} 2>{out}; {sotbus} send {agent.handle} done"
    assert agent.run("run", "--", "sh", "-c", script, CLAUDE_CODE_SESSION_ID=U)[0] == 0
    until(lambda: [line for line in bench.mailbox("instance", U) if line["from"].startswith("sotbus@")])  # its notice
    assert "a job may not use it" in out.read_text()
    assert bench.nodes.lines(agent.handle)[-1]["from"] == f"script · anon@{NODE}"


@pytest.mark.slow
@pytest.mark.parametrize("host", ["vm", "gpu1"])
def test_a_job_cannot_use_the_handle_of_its_closed_agent(bench, agent, host):
    nodes, handle = bench.nodes, agent.handle
    env = {"SOTBUS_JOB": environment(agent)["SOTBUS_JOB"], "SOT_SELF_HOST": host}
    (shared,) = nodes.base.rglob("*__nopane.txt")
    (pin,) = nodes.base.rglob("*__sotbus-claude-*.txt")
    before = shared.read_text(), nodes.registry()["agents"][handle]["instance"]
    agent.end()
    job = bench.agent("shell")

    for words in (["join", "--name", handle], ["join", "--repin", "--name", handle], ["leave", "--name", handle]):
        assert "a job may not use it" in job.run(*words, **env)[2]
    assert "a job may not use it" in job.run("poll", **env, SOT_COMM_SELF_FILE=str(pin))[2]
    assert "a job may not use it" in job.command(sys.executable, "-c", OPEN_BUS, handle, **env)[2]
    assert "a job may not use it" in job.run("log", f"@{handle}", **env)[2]
    assert "a job may not use it" in job.run("register", "--label", handle, **env)[2]
    assert "a job may not register" in job.run("register", "--harness", "claude", "--conversation", U, **env)[2]
    assert "Not joined" in job.run("poll", **env)[2]
    sotbus = shlex.join(OWN)
    status, out, errors = job.command("sh", "-c", f"{sotbus} join && {sotbus} poll && {sotbus} leave; exit $?", **env)
    assert status == 0, errors
    assert f"@{handle}-2 removed" in out
    assert "secret" not in out
    assert (shared.read_text(), nodes.registry()["agents"][handle]["instance"]) == before


@pytest.mark.slow
def test_an_agent_that_a_job_starts_is_its_own_session(bench, agent):
    env = {"SOTBUS_JOB": environment(agent)["SOTBUS_JOB"], "CLAUDE_CODE_SESSION_ID": V}
    assert agent.run("leave", CLAUDE_CODE_SESSION_ID=U)[0] == 0
    script = bench.nodes.base / "inner.py"
    script.write_text(SUPERVISOR)
    sotbus = shlex.join(OWN)
    words = (str(bench.nodes.runtime / "claude"), str(script), "sh", "-c", f"{sotbus} join && {sotbus} send other hi")
    status, _, errors = agent.command(*words, **env)
    assert status == 0, errors
    (line,) = bench.nodes.lines("other") or bench.mailbox(
        "instance", bench.nodes.registry()["agents"]["other"]["instance"]
    )
    assert (line["from"], line["sotbus"]["origin"]["id"]) == (f"{agent.handle}-2", V)
