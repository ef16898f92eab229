"""Simulated agents in real PID and mount namespaces, with the recipes of docs/containers.md and a real setup."""

import getpass
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
from support import containers
from support.agent_program import install_program
from support.agents import ASK, Agent, U, V
from support.containers import Recipe
from support.home_processes import kill_processes_with_home
from support.records import update_record
from support.tools import require_tool
from support.world import until

from sotbus.client.session import record as records
from sotbus.machine.processes import pid_namespace, start_ticks
from sotbus.plugin.defaults import shared_files
from sotbus.wire.activity import Activity

HOST = os.uname().nodename.partition(".")[0].lower()
NODE = f"{getpass.getuser()}.{HOST}"
SOTBUS = (sys.executable, "-m", "sotbus")


class Session(Agent):
    """A conversation of a stand-in for Claude Code."""

    def __init__(self, host, folder, inside=(), conversation=U, harness="claude"):
        super().__init__(host, harness, f"work/{folder}", inside)
        self.harness, self.conversation = harness, conversation
        self.variables = {f"{'CLAUDE_CODE' if harness == 'claude' else 'CODEX'}_SESSION_ID": conversation}
        host.sessions.append(self)

    def attempt(self, *words):
        return self.command(*SOTBUS, *words, **self.variables)

    def sotbus(self, *words):
        status, out, errors = self.attempt(*words)
        assert status == 0, out + errors
        return out + errors

    def start(self, **more):
        given = json.dumps({"session_id": self.conversation, "cwd": str(self.folder), **more})
        return self.command(*SOTBUS, "hook", "start", "--harness", self.harness, stdin=given, **self.variables)[1]

    def watch(self):
        """Start the watcher, and return a function that tells whether it has woken the session."""
        ended = self.folder / f"watcher-{os.urandom(4).hex()}"
        words = (*SOTBUS, "hook", "wait", "--harness", "claude")
        given = json.dumps({"session_id": self.conversation, "cwd": str(self.folder)})
        self.leave_command(ended, ended.with_suffix(".err"), *words, stdin=given, **self.variables)
        return lambda: ended.exists() and ended.read_text() == "2"

    def ask_node(self, socket, op, **payload):
        return json.loads(self.command(sys.executable, "-c", ASK, socket, op, json.dumps(payload))[1])


class Host:
    def __init__(self, base, runtime):
        self.base, self.runtime, self.sessions = base, Path(runtime) / "image", []
        self._environ = {"HOME": str(base), "XDG_RUNTIME_DIR": runtime, "PATH": str(self.runtime / "bin")}
        for folder in (self.runtime, base / "work"):
            folder.mkdir()
        self.comm = base / ".sot-comm"

    def environ(self, extra=None):
        return self._environ | {"TEST_COLD": "1", "TEST_OWNER": str(self.base)} | (extra or {})

    def sotbus(self, *words, inside=(), status=0):
        done = subprocess.run(
            [*inside, *SOTBUS, *words],
            env=self.environ(),
            cwd=self.base / "work",
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == status, done
        return done.stdout + done.stderr

    def set_up(self):
        self.sotbus("setup", "--yes", "--no-systemd")

    def recipe(self, make=containers.apptainer):
        return make(self.environ(), HOST)

    def inside(self, recipe):
        work = str(self.base / "work")
        return Recipe([*recipe.mounts, (work, work, False)], recipe.environ).command(self.runtime)

    def agents_check(self):
        done = subprocess.run([*SOTBUS, "doctor", "--json"], env=self.environ(), capture_output=True, check=False)
        return next(check for check in json.loads(done.stdout) if check["name"] == "agents")

    def record(self, handle):
        paths = (self.comm / "state/sessions" / HOST / "current").glob("*.json")
        return next(
            (path, found) for path in paths if (found := records.read(shared_files, str(path))).handle == handle
        )

    def close(self):
        for session in self.sessions:
            if session.process.returncode is None:
                session.end()
        kill_processes_with_home(self.base, ("HOME", "TEST_OWNER"))


@pytest.fixture
def bare(tmp_path):
    if not os.path.exists("/etc/machine-id"):
        require_tool("/etc/machine-id", "systemd or dbus")
    with tempfile.TemporaryDirectory(dir="/tmp", ignore_cleanup_errors=True) as runtime:
        made = Host(tmp_path, runtime)
        try:
            yield made
        finally:
            made.close()


@pytest.fixture
def host(bare):
    bare.set_up()
    return bare


def stop(session):
    """Kill a container, and wait until its processes are gone."""
    namespace = session.command(sys.executable, "-c", "import os; print(os.readlink('/proc/self/ns/pid'))")[1][5:-2]
    session.end()
    until(lambda: all(pid_namespace(path.name) != namespace for path in Path("/proc").glob("[0-9]*")))


@pytest.mark.slow_variants
@pytest.mark.parametrize("make", [containers.dev_container, containers.apptainer])
def test_with_a_recipe_an_agent_has_an_address_is_woken_and_replies(host, make):
    inside = host.inside(host.recipe(make))
    install_program(host.runtime / "bin", "claude")
    assert "only its agents were set up" in host.sotbus("setup", "--yes", inside=inside)
    assert "agents here use the host's node" in host.sotbus("doctor", inside=inside)
    (host.runtime / "bin/claude").unlink()
    asker, worker = Session(host, "lead", conversation=V), Session(host, "api", inside)
    asker.start()
    greeting = worker.start()
    assert f"Your address is api-{HOST}@{NODE}" in greeting
    assert ("mail wakes you" in greeting, "sotbus run --" in greeting) == (True, False)
    is_woken = worker.watch()
    until(lambda: host.record(f"api-{HOST}")[1].hooks.watcher)

    assert asker.sotbus("send", U, "which port?").startswith(f"delivered -> {U}@{NODE}\nnote: api-{HOST} is idle")
    until(is_woken)
    (mail,) = map(json.loads, worker.sotbus("poll", "--json").splitlines())
    assert "delivered" in worker.sotbus("reply", mail["sotbus"]["id"], "8080")
    assert re.search(rf"api-{HOST}.*8080", asker.sotbus("poll"), re.DOTALL)
    assert "filed" in worker.sotbus("send", f"@lead-{HOST}", "plain")
    assert "plain" in asker.sotbus("poll")

    stop(worker)
    assert asker.sotbus("send", U, "later").startswith("queued")
    again = Session(host, "api", inside)
    assert f"You are api-{HOST} " in again.start(source="resume")
    until(again.watch())
    assert "later" in again.sotbus("poll")


@pytest.mark.slow
def test_two_containers_in_one_project_keep_their_own_handles(host):
    inside = host.inside(host.recipe())
    first, second, fork = (Session(host, "api", inside, conversation) for conversation in (U, V, U))
    assert [re.search(r"You are (\S+)", one.start())[1] for one in (first, second, fork)] == [
        f"api-{HOST}{number}" for number in ("", "-2", "-3")
    ]
    assert [json.loads(one.sotbus("whoami", "--json"))["id"] for one in (first, second, fork)] == [U, V, f"{U}~2"]
    stop(first)
    assert f"You are api-{HOST} " in Session(host, "api", inside, V.replace("0", "1")).start()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (lambda recipe: recipe.without("/mail/"), "mail/instance is not mounted in it"),
        (lambda recipe: recipe.without("/run/sotbus"), "the node's socket is not mounted in it"),
    ],
    ids=["mail", "socket"],
)
def test_without_a_mount_everyone_is_told_the_truth(host, change, cause):
    inside = host.inside(change(host.recipe()))
    worker = Session(host, "api", inside)
    greeting = worker.start()
    assert "Your address" not in greeting
    assert all(text in greeting for text in ("mail does not wake you", cause, "docs/containers.md"))
    for target in (f"api-{HOST}", f"@api-{HOST}"):
        assert "nothing can wake it: it runs in a container" in host.sotbus("send", "--from", "cron", target, "hello")
    assert worker.sotbus("poll").count("hello") == 2
    assert "runs in a container that has not reached the node" in host.agents_check()["text"]
    assert "not mounted" in host.sotbus("doctor", inside=inside, status=1)


def test_after_a_logout_a_container_is_told_to_restart(host):
    inside = host.inside(host.recipe())
    worker = Session(host, "api", inside)
    worker.start()
    host.sotbus("node", "stop")
    shutil.rmtree(host.runtime.parent / "sotbus")
    assert "restart this container" in "".join(worker.attempt("doctor")[1:])
    host.sotbus("node", "restart")
    for words in (("doctor",), ("recipients",), ("node",)):
        assert "restart this container" in "".join(worker.attempt(*words)[1:]), words
    stop(worker)
    assert "Your address is" in Session(host, "api", inside).start(source="resume")


@pytest.mark.slow
def test_a_socket_outside_the_runtime_folder_keeps_a_container_connected_across_a_logout(bare):
    folder = bare.runtime.parent / "lasting"
    (bare.base / ".config/sotbus").mkdir(parents=True)
    (bare.base / f".config/sotbus/{HOST}.toml").write_text(f'[node]\nsocket = "{folder}/sotbus.sock"\n')
    bare.set_up()
    recipe = bare.recipe().without("/run/sotbus")
    recipe.mounts.append((str(folder), "/run/sotbus", True))
    worker = Session(bare, "api", bare.inside(recipe))
    worker.start()
    bare.sotbus("node", "stop")
    shutil.rmtree(bare.runtime.parent / "sotbus")
    bare.sotbus("node", "restart")
    assert "delivered" in worker.sotbus("send", U, "to myself")


@pytest.mark.slow
def test_a_container_with_another_host_name_is_told_to_use_the_hosts(host):
    recipe = host.recipe()
    recipe.environ["SOT_SELF_HOST"] = "3f9c1a"
    greeting = Session(host, "api", host.inside(recipe)).start()
    assert "Your address" not in greeting
    assert f"set SOT_SELF_HOST={HOST} in it" in greeting


@pytest.mark.slow
def test_an_agent_that_started_while_the_node_was_down_registers_through_its_watcher(host):
    worker = Session(host, "api", host.inside(host.recipe()))
    host.sotbus("node", "stop")
    assert "its host's node is not running" in worker.start()
    is_woken = worker.watch()
    assert f"no node runs on {HOST}" in host.sotbus("send", "--from", "cron", f"@api-{HOST}", "hello")
    host.sotbus("node", "restart")
    until(is_woken)
    assert "delivered" in host.sotbus("send", "--from", "cron", U, "by ID")


def test_the_host_uses_nothing_that_a_container_names(bare):
    wake, ran, victim = bare.base / "wake", bare.base / "ran", bare.base / "hook-victim"
    wake.write_text(f"#!/bin/sh\n: >'{ran}'\n")
    wake.chmod(0o755)
    victim.touch()
    (bare.base / ".config/sotbus").mkdir(parents=True)
    (bare.base / f".config/sotbus/{HOST}.toml").write_text(f'[wake]\ncommand = "{wake}"\n')
    bare.set_up()
    inside = bare.inside(bare.recipe())
    worker, codex = Session(bare, "api", inside), Session(bare, "cx", inside, V, "codex")
    worker.start()
    assert "Mail does not wake you" in codex.start()
    path, record = bare.record(f"api-{HOST}")
    record.hooks.gate, record.turn.activity, record.turn.active_at = str(victim), Activity.WORKING, 1e12
    records.write(shared_files, str(path), record)
    before = victim.stat().st_mtime_ns

    bare.sotbus("send", "--from", "cron", U, "to a busy agent")
    assert "nothing can wake it: no hook of it" in bare.sotbus("send", "--from", "cron", V, "to an idle agent")
    expected = {U: "working", V: "no waker can reach it"}
    until(lambda: json.loads(bare.sotbus("node", "--json"))["not_woken"] == expected)
    assert (ran.exists(), victim.stat().st_mtime_ns) == (False, before)

    me = {"pid": os.getpid(), "start": int(start_ticks(os.getpid()))}
    assert worker.ask_node("/run/sotbus/agent.sock", "register", **me)["code"] == "op_denied"
    assert "another PID namespace" in worker.ask_node("/run/sotbus/sotbus.sock", "sotbus.row", **me)["error"]
    refused = [("run", "--", sys.executable, "-V"), ("track", "pid:2"), ("jobs",), ("resume", U), ("held",)]
    refused += [("ask", "--from", "ci", "--wait", "1s", V, "q")]
    for words in (*refused, ("service", "register", "web", "--token")):
        status, out, errors = worker.attempt(*words)
        assert (status, "another pid namespace" in out + errors) == (1, True), words
    status, out, errors = worker.attempt("human", "feed")
    assert (status, out, "on the host" in errors) == (1, "", True)
    for op, given in (("feed", {}), ("stored_mail", {"kind": "kept", "position": 0}), ("session_name", {"id": U})):
        assert worker.ask_node("/run/sotbus/agent.sock", op, **given)["code"] == "op_denied"
    asked = json.loads(bare.sotbus("send", "--json", "--from", "cron", U, "q"))["id"]
    for op in ("first_reply", "message"):
        assert worker.ask_node("/run/sotbus/agent.sock", op, id=asked, sender="cron")["code"] == "op_denied"
    for path in (bare.comm / "bin/comm-join.sh", "/run/sotbus/other.sock", "/etc/sotbus/config.toml"):
        assert "Read-only" in worker.command(sys.executable, "-c", f"open({str(path)!r}, 'a')")[2]

    forged = record.copy()
    forged.instance, forged.handle, forged.handles = V.replace("0", "1"), "", {}
    update_record(forged, **me, pidns=pid_namespace(os.getpid()))
    records.write(shared_files, str(path := bare.record(f"api-{HOST}")[0].with_name("forged.json")), forged)
    assert worker.ask_node("/run/sotbus/agent.sock", "sync", key="forged")["ok"]
    assert forged.instance not in bare.sotbus("recipients")


@pytest.mark.parametrize("has_node", [True, False])
def test_after_a_restart_of_a_container_a_resumed_agent_has_its_handle_again(bare, has_node):
    """The container has its own node, or none. The new one starts first, so that its namespace has another number."""
    home = str(bare.base)
    inside = Recipe([(home, home, False), ("/etc/machine-id", "/etc/machine-id", True)], {}).command(bare.runtime)
    first = Session(bare, "api", inside)
    if has_node:
        first.sotbus("setup", "--yes", "--no-systemd")
    assert f"You are api-{HOST} " in first.start()
    again = Session(bare, "api", inside)
    again.command(sys.executable, "-V")
    stop(first)

    greeting = again.start(source="resume")
    assert f"You are api-{HOST} " in greeting
    assert ("Your address is" in greeting) == has_node
    assert json.loads(again.sotbus("whoami", "--json"))["id"] == U
    if has_node:
        assert "delivered" in again.sotbus("send", U, "to myself")
        stop(again)
        assert f"You are api-{HOST} " in Session(bare, "api", inside, V).start()


@pytest.mark.slow
def test_the_watcher_reports_a_rename_since_the_node_opens_no_file_of_a_container(host):
    worker = Session(host, "api", host.inside(host.recipe()))
    worker.start()
    worker.watch()
    until(lambda: host.record(f"api-{HOST}")[1].hooks.watcher)
    state = json.dumps({"sessionId": U, "name": "reviewer", "nameSource": "user"})
    path = f"~/.claude/sessions/{host.record(f'api-{HOST}')[1].process.pid}.json"

    worker.command("/bin/sh", "-c", f"/bin/mkdir -p ~/.claude/sessions; echo '{state}' > {path}")

    until(lambda: "reviewer" in host.sotbus("recipients"))


def test_a_container_cannot_pose_as_the_box_that_dials_over_ssh(bare):
    config = bare.base / f".config/sotbus/{HOST}.toml"
    config.parent.mkdir(parents=True)
    config.write_text('extra_plugins = ["ssh"]\n')
    bare.set_up()
    bridge = ("bridge", "--transport", "ssh")
    assert "cannot carry a link" in bare.sotbus(*bridge, inside=bare.inside(bare.recipe()), status=1)
    assert subprocess.run([*SOTBUS, *bridge], env=bare.environ(), input=b"", capture_output=True, check=True).stdout
