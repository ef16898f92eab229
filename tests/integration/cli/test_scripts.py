"""Scripts send without joining: from nohup, cron, a compute node, a job array and Python. Own mail wakes."""

import json
import os
import shlex
import subprocess
import sys

import pytest
from support.agent_world import conversation
from support.agents import NODE, OWN, U, V
from support.paths import TESTS
from support.tools import new_pid_namespace
from support.world import until

SOTBUS = shlex.join(OWN)

ARRAY = """\
import importlib, os, pkgutil, runpy, sys
import sotbus.cli.commands, sotbus.cli.main, sotbus.cli.join, sotbus.cli.send, sotbus.client.node, sotbus.comm
import sotbus.config.document_cache, sotbus.plugin.assembly, sotbus.wire.operations
for package in map(importlib.import_module, ("sotbus.folder", "sotbus.client.session")):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        importlib.import_module(module.name)

def sotbus_command(*words):
    if not (pid := os.fork()):
        sys.argv[:] = [entry, *words]
        runpy.run_path(entry, run_name="__main__")
    return os.waitpid(pid, 0)[1]

entry, first, last = sys.argv[1:]
tasks = []
for number in range(int(first), int(last) + 1):
    if len(tasks) >= 20:  # like --array=1-100%20; more at once starve the node of CPU time on two busy cores
        os.waitid(os.P_PID, tasks[-20], os.WEXITED | os.WNOWAIT)
    if not (pid := os.fork()):
        os.setsid()
        name = f"task{number}"
        steps = ("join", "--name", name), ("send", "@boss", name), ("send", "boss", name)
        os._exit(any(sotbus_command(*words) for words in steps))
    tasks.append(pid)
sys.exit(any([os.waitpid(pid, 0)[1] for pid in tasks]))
"""
"""The tasks of a job array. Each is a Unix session, whose commands are forked to save their start-up time."""

WORKERS = """\
import multiprocessing, os, sys, threading
from concurrent.futures import ThreadPoolExecutor
import sotbus
from support.sotbus_command import use_test_machine

use_test_machine()

def work(number):
    return sotbus.send("@boss" if number % 2 else "boss", f"result {number}", sender=f"worker {number}").outcome

descriptors = os.listdir("/proc/self/fd")
sotbus.send("@boss", "started", quiet=True)
first, again = (sotbus.send("boss", "once", key="k") for _ in range(2))
assert (first.id, first.to, first.outcome) == (again.id, sys.argv[1], "delivered"), first
assert (threading.active_count(), os.listdir("/proc/self/fd")) == (1, descriptors)
with multiprocessing.get_context("fork").Pool(2) as pool, ThreadPoolExecutor(2) as threads:
    assert [*pool.map(work, range(4)), *threads.map(work, range(4, 8))] == ["delivered", "filed"] * 4
assert "trio" not in sys.modules
for arguments, error in (({"sender": "Human"}, sotbus.SotbusError), ({"quiet": 1}, TypeError)):
    try:
        sotbus.send("boss", "no", **arguments)
    except error:
        continue
    sys.exit(f"accepted {arguments}")
"""


def senders(lines):
    return sorted((line["from"], line["msg"]) for line in lines)


@pytest.mark.quick
@pytest.mark.slow_variants
@pytest.mark.parametrize("harness", ["claude", "codex"])
def test_a_background_command_wakes_its_agent(desk, harness):
    agent = getattr(desk, harness)(conversation(1))
    handle, env = agent.whoami()["handle"], {agent.variable: agent.conversation}
    log, go = desk.nodes.base / "nohup.out", desk.nodes.base / "go"
    os.mkfifo(go)
    script = f"cat {go}; {SOTBUS} send {handle}@{NODE} done"
    line = f"nohup sh -c {shlex.quote(script)} >{log} 2>&1 &"
    for is_orphan in (False, True):
        agent.begin_turn()
        assert agent.agent.command("sh", "-c", line if is_orphan else f"{line} : >{go}; wait", **env)[0] == 0
        if is_orphan:
            assert agent.end_turn() == ""
            go.write_text("")
            agent.expect_wake()
            until(lambda: "delivered" in log.read_text())
            assert "--from NAME" in log.read_text()
        else:
            assert '"decision":"block"' in agent.end_turn()  # the turn is prolonged
        sender = f"script · anon@{NODE}" if is_orphan else f"{handle} · {agent.conversation}@{NODE}"
        assert f"[{sender}] done" in agent.run("poll")[1]


@pytest.mark.slow
def test_own_mail_wakes_unless_it_is_plain(desk):
    agent = desk.claude(conversation(1))
    handle = agent.whoami()["handle"]
    assert agent.run("service", "register", "guard")[0] == 0
    assert agent.run("comm", "send", f"@{handle}", "a note")[2] == ""
    assert agent.run("unread")[1].split() == ["1", "0"]
    agent.poll()
    for to in (handle, f"@{handle}", f"{handle}@{NODE}", agent.conversation, "guard"):
        agent.begin_turn()
        assert agent.end_turn() == ""
        assert agent.run("send", to, to)[::2] == (0, "note: guard is up\n" if to == "guard" else "")
        agent.expect_wake()
        assert agent.run("unread")[1].split()[1] == "1"
        assert agent.poll() == [to]
    own = [line for line in desk.nodes.lines(handle) if line["msg"] != "a note"]
    assert [line["from"] != line["to"] for line in own] == [True] * 3  # so sot-comm's readers count them too


def test_the_person_is_not_told_to_answer_an_anonymous_sender(bench):
    nodes = bench.nodes
    assert nodes.command("send", "--from", "ci", "human", "green").returncode == 0
    read = nodes.command("human")
    assert "green" in read.stdout
    assert "to answer" not in read.stderr
    logged = nodes.command("human", "--json", "log").stdout
    assert "green" in logged
    assert '"anonymous"' not in logged


def test_from_names_an_anonymous_sender(bench):
    nodes, boss = bench.nodes, bench.agent()
    boss.join("boss")
    for run in (lambda *words: nodes.command(*words).returncode, lambda *words: boss.run(*words)[0]):
        for to in ("boss", "@boss"):
            assert run("send", "--from", "ci", to, "hello") == 0
    assert senders(nodes.lines("boss")) == [(f"ci · anon@{NODE}", "hello")] * 4
    assert boss.run("unread")[1].split() == ["4", "4"]
    assert boss.run("poll")[1].count(f"[ci · anon@{NODE}] hello") == 4
    assert nodes.command("send", "--from", "ci", "--id", "build-7", "@boss", "once").returncode == 0
    assert f"[ci · anon@{NODE}] once" in boss.run("poll")[1]

    for name in ("human", " HUMAN ", "hu'man", "human\u200b", "Sotbus", "anon"):
        assert "is reserved" in nodes.command("send", "--from", name, "@boss", "no").stderr
    for name in ("", "a@b", "a · b"):
        assert "invalid sender name" in nodes.command("send", "--from", name, "boss", "no").stdout
    refused = (
        ("comm", "send", "@boss", "no"),
        ("ask", "--from", "human", "--wait", "1s", "boss", "no"),
        ("ask", "--from", "ci", "--as", "child", "--wait", "1s", "boss", "no"),
        ("ask", "--as", "child", "--wait", "1s", "boss", "no"),
        ("ask", "--body", "--json", "--wait", "1s", "boss", "no"),
        ("send", "--from", "ci", "--broadcast", "no"),
        ("send", "--from", "ci", "--as", "child", "boss", "no"),
    )
    for words in refused:
        assert nodes.command(*words, env={"CLAUDE_CODE_SESSION_ID": U}).returncode == 1, words
    unknown = bench.agent("codex")
    assert unknown.run("send", "boss", "no")[0] == unknown.run("send", "--from", "ci", "boss", "no")[0] == 1
    for options in ((), ("--from", "ci")):
        assert unknown.run("ask", *options, "--wait", "1s", "boss", "no")[0] == 1
    gateway = bench.agent("hermes")
    assert "not in a session" in gateway.run("send", "boss", "no", SOTBUS_SHARED_PID=str(gateway.process.pid))[1]
    assert len(nodes.lines("boss")) == 5
    assert unknown.run("send", "boss", "yes", CODEX_SESSION_ID=V)[0] == 0


def test_cron_finds_the_node_and_a_compute_node_needs_none(bench):
    nodes = bench.nodes
    instance = bench.agent().join("boss")
    cron = {name: value for name, value in nodes.environ().items() if name.startswith(("HOME", "SOT_", "TEST_"))}
    cron |= {"PATH": "/usr/bin:/bin", "TEST_TMP": str(nodes.base)}
    done = subprocess.run([*OWN, "send", "boss", "cron"], env=cron, capture_output=True, text=True, check=False)
    assert done.stdout == f"delivered -> boss@{NODE}\n", done.stderr

    gpu = {"SOT_SELF_HOST": "gpu1", "XDG_RUNTIME_DIR": "", "TEST_TMP": str(nodes.base)}
    for to in (f"boss@{NODE}", instance):
        failed = nodes.command("send", to, "no", env=gpu)
        assert failed.stderr == "hint: without a node, run 'sotbus send --from NAME @boss TEXT'\n"
    assert nodes.command("send", "--from", "task", "--quiet", "@boss", "gpu", env=gpu).returncode == 0
    last = nodes.lines("boss")[-1]
    assert (last["from"], last["sotbus"]["quiet"]) == (f"task · anon@{NODE.replace('.vm', '.gpu1')}", True)


def test_scripts_share_one_rate_limit(nodes):
    config = nodes.base / "limits.toml"
    config.write_text("[limits]\nsender_per_min = 2\nanonymous_per_min = 1\n")
    nodes.serve(env={"SOTBUS_CONFIG": str(config)})
    nodes.join("boss")
    sends = (("--from", "a"), ("--from", "a"), ("--from", "b"), ())
    assert [nodes.command("send", *words, "boss", "hi").returncode for words in sends] == [0, 0, 75, 75]


@pytest.mark.slow
def test_the_tasks_of_an_array_are_neither_their_agent_nor_one_session(bench):
    unshare = new_pid_namespace()
    nodes, boss = bench.nodes, bench.agent()
    boss.join("boss", CLAUDE_CODE_SESSION_ID=U)
    env = nodes.environ({"CLAUDE_CODE_SESSION_ID": U})
    groups = [(1, 97), (98, 98), (99, 99), (100, 100)]  # the last three have the same PID, each in its own namespace
    arrays = [
        subprocess.Popen(
            [*unshare, sys.executable, "-c", ARRAY, OWN[1], str(first), str(last)], env=env, cwd=boss.folder
        )
        for first, last in groups
    ]
    assert [array.wait() for array in arrays] == [0] * len(groups)
    names = [f"task{number}" for number in range(1, 101)]
    # A task whose registration timed out on a busy machine sends anonymously, under its handle.
    found = [(sender.removesuffix(f" · anon@{NODE}"), text) for sender, text in senders(nodes.lines("boss"))]
    assert sorted(found) == sorted([(name, name) for name in names] * 2)
    assert len({entry["instance"] for entry in nodes.registry()["agents"].values()}) == 101


def test_python_sends_from_forked_workers_and_threads(bench):
    nodes, boss = bench.nodes, bench.agent()
    boss.join("boss")
    script = nodes.base / "train.py"
    script.write_text(WORKERS)
    words = [sys.executable, str(script), f"boss@{NODE}"]
    env = nodes.environ({"PYTHONPATH": str(TESTS)})
    done = subprocess.run(words, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    expected = [(f"worker {number} · anon@{NODE}", f"result {number}") for number in range(8)]
    expected += [(f"script · anon@{NODE}", text) for text in ("once", "started")]
    assert senders(nodes.lines("boss")) == sorted(expected)
    assert all(line["sotbus"]["origin"]["attested"] is False for line in nodes.lines("boss"))
    assert json.loads(boss.run("unread", "--json")[1])["unread"] == 10
