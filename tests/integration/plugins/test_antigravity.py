"""The Antigravity plugin, with a fake ``agy`` and a fake engine.

The hook inputs follow the hook reference that the SDK's engine (0.1.22) embeds; they were not recorded from the CLI.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import pytest
from sotbus_antigravity import harness as antigravity
from sotbus_antigravity.sdk.runner import Runner
from sotbus_antigravity.sdk.session import SdkSession
from support.agent_world import last_words
from support.agents import OWN, U, V
from support.extensions import ScriptedHooks, install, set_patience
from support.scripts import python_script
from support.setup_home import setup_home
from support.world import WAIT_S, until

from sotbus.api import Screen, SotbusError
from sotbus.testing import HarnessCall, HarnessContract, HarnessExamples

W = "7c1d2e3f-4a5b-4c6d-8e7f-90a1b2c3d4e5"

PLUGIN_COMMANDS = """\
import os, shutil, sys
copy = os.environ["HOME"] + "/.gemini/config/plugins/sotbus"
match sys.argv[1:]:
    case ["--help"]:
        print("Usage of agy:\\n  --print\\n\\nAvailable subcommands:\\n  plugin", file=sys.stderr)
    case ["--version"]:
        print("1.5.4")
    case ["plugin", "install", source]:
        shutil.copytree(source, copy, dirs_exist_ok=True)
    case ["plugin", "uninstall", "sotbus"]:
        shutil.rmtree(copy)
    case _:
        sys.exit("unknown command")
"""

SESSION = """\
import json, os, subprocess, sys
for line in sys.stdin:
    asked = json.loads(line)
    if isinstance(asked, list):
        locks = [open(path, "w") for path in asked]
        print("null", flush=True)
    else:
        done = subprocess.run(**asked, capture_output=True, text=True)
        print(json.dumps([done.returncode, done.stdout, done.stderr]), flush=True)
"""


def write_program(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


class Agy:
    """A process named ``agy`` that runs the installed hooks, and shell commands."""

    def __init__(self, nodes, process):
        self.nodes, self.process = nodes, process
        self.plugin = nodes.base / ".gemini/config/plugins/sotbus"

    def _ask(self, asked):
        print(json.dumps(asked), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def hold_locks(self, *conversations):
        folder = self.nodes.base / ".gemini/antigravity-cli/presence"
        folder.mkdir(parents=True, exist_ok=True)
        self._ask([f"{folder}/{one}.lock" for one in conversations])

    def _environ(self, conversation, **more):
        return self.nodes.environ({antigravity.VARIABLE: conversation, **more})

    def hook(self, name, conversation, environ=None, **fields):
        (handler,) = json.loads((self.plugin / "hooks.json").read_text())["sotbus"][name]
        common = {
            "conversationId": conversation,
            "workspacePaths": [str(self.nodes.base / "project")],
            "transcriptPath": f"/home/me/.gemini/antigravity-cli/brain/{conversation}/transcript.jsonl",
            "artifactDirectoryPath": f"/home/me/.gemini/antigravity-cli/brain/{conversation}",
            "modelName": "auto",
        }
        asked = {
            "args": ["sh", "-c", handler["command"]],
            "cwd": str(self.plugin),
            "input": json.dumps(common | fields),
        }
        status, output, errors = self._ask(asked | {"env": self._environ(conversation, **environ or {})})
        assert (status, errors) == (0, "")
        return json.loads(output)

    def invoke(self, conversation, number=0, **fields):
        return self.hook("PreInvocation", conversation, invocationNum=number, initialNumSteps=1, **fields)

    def stop(self, conversation, reason="NO_TOOL_CALL", **fields):
        return self.hook("Stop", conversation, executionNum=1, terminationReason=reason, fullyIdle=True, **fields)

    def sotbus(self, conversation, *words):
        return "".join(self._ask({"args": [*OWN, *words], "env": self._environ(conversation)})[1:])


@pytest.fixture
def installer(nodes, monkeypatch):
    """The installed plugin. Its relay is patient, because the machine may be busy."""
    write_program(nodes.base / "bin/agy", python_script(PLUGIN_COMMANDS, "-S"))
    monkeypatch.setenv("PATH", f"{nodes.base}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("HOME", str(nodes.base))
    return install(antigravity.make(), nodes)


@pytest.fixture
def start_agy(nodes, installer):
    project = nodes.base / "project"
    project.mkdir(exist_ok=True)
    with ExitStack() as stack:

        def start(*arguments, name="agy"):
            if not (program := nodes.runtime / name).exists():
                program.symlink_to(sys.executable)
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            process = subprocess.Popen([program, "-Sc", SESSION, *arguments], cwd=project, **pipes)
            return Agy(nodes, stack.enter_context(process))

        yield start


@pytest.fixture
def send(nodes):
    """Sends a text as a person, through a running node, and returns the outcome."""
    nodes.serve()
    pin = {"SOT_COMM_SELF_FILE": str(nodes.base / "person")}
    assert nodes.command("join", "--name", "person", env=pin).returncode == 0

    def send(target, text="hello", *options):
        return nodes.command("send", *options, target, text, env=pin).stdout.partition(" ")[0]

    return send


def instances(nodes):
    return {entry["instance"] for name, entry in nodes.registry()["agents"].items() if name != "person"}


def test_a_conversation_joins_is_told_of_mail_is_held_and_parks(nodes, start_agy, send):
    agy = start_agy()
    (greeting,) = agy.invoke(U)["injectSteps"]
    assert "Your address is project-vm@" in greeting["systemMessage"]["systemMessage"]
    assert agy.invoke(U, 1) == {}
    assert send(U, "first") == "delivered"
    (notice,) = until(lambda: agy.invoke(U, 2))["injectSteps"]
    assert "is waiting for @" in notice["ephemeralMessage"]
    assert agy.stop(U, "USER_CANCELED") == {}
    held = agy.stop(U)
    assert held["decision"] == "continue"
    assert "sotbus poll" in held["reason"]
    assert "first" in agy.sotbus(U, "poll")
    assert send(U, "again") == "delivered"
    assert agy.stop(U, "model_stop")["decision"] == "continue"
    assert "again" in agy.sotbus(U, "poll")
    assert agy.stop(U) == {}

    agy.process.communicate()
    until(lambda: send(U, "second") == "queued")
    resumed = start_agy()
    assert resumed.invoke(U)["injectSteps"]
    assert resumed.stop(U)["decision"] == "continue"
    assert "second" in resumed.sotbus(U, "poll")


@pytest.mark.slow
@pytest.mark.parametrize("sign", ["presence lock", "parentConversationId"])
def test_a_subagent_gets_an_address_under_its_parent(nodes, start_agy, send, sign):
    agy, fields = start_agy(), {} if sign == "presence lock" else {sign: U}
    agy.hold_locks(*[] if fields else [U])
    agy.invoke(U)
    assert agy.invoke(V, **fields) == {}
    assert instances(nodes) == {U}
    assert send(U, "for the parent") == "delivered"
    assert send(f"{U}/{V}", "for the child") == "queued"
    mail = agy.sotbus(V, "poll")
    assert "for the child" in mail
    assert "for the parent" not in mail
    assert agy.stop(V, **fields) == {}
    assert agy.stop(U)["decision"] == "continue"


@pytest.mark.slow
def test_a_subagent_that_cannot_be_recognised_is_a_session_of_its_own(nodes, start_agy, send):
    agy = start_agy()
    agy.invoke(U)
    agy.invoke(V)
    assert instances(nodes) == {U, V}
    assert "does not identify its conversation" in agy.sotbus("", "poll")


@pytest.mark.never_rerun
@pytest.mark.slow
@pytest.mark.parametrize("is_pinned", [False, True], ids=["plain", "pinned as by spawn"])
def test_a_new_conversation_parks_the_one_whose_lock_was_released(nodes, start_agy, send, is_pinned):
    agy, environ = start_agy(), {"SOT_COMM_SELF_FILE": str(nodes.base / "pin")} if is_pinned else {}
    for conversation in (U, W, U):
        agy.hold_locks(conversation)
        assert agy.invoke(conversation, environ=environ)["injectSteps"]
        assert instances(nodes) == {conversation}
    assert send(W) == "queued"


@pytest.mark.slow
def test_a_new_conversation_that_was_taken_for_a_subagent_recovers(nodes, start_agy, send):
    agy = start_agy()
    agy.hold_locks(U)
    agy.invoke(U)
    agy.invoke(W)
    agy.hold_locks(W)
    assert agy.invoke(W, 1)["injectSteps"]
    assert instances(nodes) == {W}


@pytest.mark.slow
def test_print_mode_is_not_held(start_agy, send):
    agy = start_agy("--print=hello")
    agy.invoke(U)
    assert send(U) == "delivered"
    assert agy.stop(U) == {}


@pytest.mark.slow
def test_nothing_joins_in_the_editor_with_hooks_off_or_without_an_id(nodes, start_agy):
    assert start_agy(name="language_server").invoke(U) == {}
    agy = start_agy()
    assert agy.invoke(U, environ={"SOT_COMM_HOOKS": "off"}) == {}
    for odd in (None, 5, "../x"):
        assert agy.invoke(U, conversationId=odd) == {}
    assert not os.path.exists(nodes.folder.registry)


@pytest.mark.quick
@pytest.mark.slow_variants
@pytest.mark.parametrize("script", ["echo junk", """echo '{"decision": "continue"}'; exit 2""", None])
def test_a_broken_sotbus_does_not_change_a_turn(nodes, installer, start_agy, script):
    installer.command = [str(nodes.base / "a 'b\" $(c)")]
    if script:
        write_program(Path(installer.command[0]), f"#!/bin/sh\n{script}\n")
    installer.install()
    agy = start_agy()
    assert agy.invoke(U) == agy.stop(U) == {}
    shutil.rmtree(installer.folder)
    assert agy.invoke(U) == agy.stop(U) == {}


@pytest.mark.never_rerun
def test_a_sotbus_that_hangs_is_waited_for_once_and_killed(nodes, installer, start_agy):
    installer.command = [str(nodes.base / "hangs")]
    write_program(nodes.base / "hangs", '#!/bin/sh\necho $$ >> "$HOME/pids"\nexec sleep 600\n')
    installer.install()
    set_patience(installer.files(), 0.5)
    agy = start_agy()
    assert agy.invoke(U) == agy.invoke(U, 1) == agy.stop(U) == {}
    (pid,) = (nodes.base / "pids").read_text().split()
    assert not os.path.exists(f"/proc/{pid}")


def test_an_outdated_disabled_or_missing_copy_is_reported_and_repaired(nodes, installer):
    copy = nodes.base / ".gemini/config/plugins/sotbus"
    assert installer.install()
    (copy / "plugin.json").write_text(json.dumps(json.loads((copy / "plugin.json").read_text())))
    assert not installer.install()
    installer.mcp_command = None
    with pytest.raises(SotbusError, match="outdated"):
        installer.check()
    assert installer.install()
    assert json.loads((copy / "mcp_config.json").read_text()) == {"mcpServers": {}}
    (nodes.base / ".gemini/config/config.json").write_text('{"plugins": {"sotbus": {"enabled": false}}}')
    with pytest.raises(SotbusError, match="disabled"):
        installer.check()
    shutil.rmtree(copy)
    with pytest.raises(SotbusError, match="no longer"):
        installer.check()
    assert installer.install()
    (nodes.base / "bin/agy").unlink()
    assert installer.remove()
    assert not copy.exists()
    assert not installer.remove()


def test_the_editors_launcher_is_not_taken_for_the_cli(nodes, installer):
    assert not installer.obstacle()
    write_program(nodes.base / "bin/agy", "#!/bin/sh\necho 'Usage: antigravity [options][paths...]'\n")
    assert installer.obstacle()


def test_setup_is_idempotent_and_removal_restores_the_settings(tmp_path):
    with setup_home(tmp_path) as home:
        write_program(home.bin / "agy", python_script(PLUGIN_COMMANDS, "-S"))
        own = {"theme": "é", "permissions": {"deny": ["mcp(sotbus_sotbus/send)"]}}
        settings = home.write(".gemini/antigravity-cli/settings.json", json.dumps(own))
        assert "is not woken" in home.run("setup", "--yes")
        allowed = json.loads(settings.read_text())["permissions"]["allow"]
        assert "mcp(sotbus_sotbus/inbox)" in allowed
        assert "mcp(sotbus_sotbus/send)" not in allowed
        copy = home.path / ".gemini/config/plugins/sotbus"
        assert list(json.loads((copy / "hooks.json").read_text())["sotbus"]) == ["PreInvocation", "Stop"]
        assert (copy / "skills/sotbus/SKILL.md").exists()
        assert "is not woken" not in home.run("setup", "--yes")
        home.run("setup", "--remove", "--yes")
        assert json.loads(settings.read_text()) == own
        assert not copy.exists()
        assert not (home.path / ".local/share/sotbus/plugins/antigravity").exists()


@pytest.mark.parametrize(
    ("given", "has_task", "adds"),
    [(["--model", "x"], True, True), ([], False, False), (["-i", "go"], True, False), (["--print=go"], True, False)],
)
def test_spawn_adds_a_prompt_for_a_task_unless_there_is_one(given, has_task, adds):
    added = ["--prompt-interactive", antigravity.TASK_PROMPT] if adds else []
    assert antigravity.make().spawn_arguments(given, has_task=has_task, has_node=True) == [*added, *given]


@asynccontextmanager
async def sdk_session(nodes, command=OWN):
    """A session of the SDK helper, whose engine only waits for the end of its input."""
    (engine := nodes.runtime / "localharness").symlink_to(sys.executable)
    (project := nodes.base / "project").mkdir(exist_ok=True)
    async with Runner(str(engine), command) as runner:
        words = [runner.launcher, "-Sc", "import sys; sys.stdin.read()"]
        with subprocess.Popen(words, stdin=subprocess.PIPE, env=nodes.environ()):
            async with SdkSession(runner, U.replace("-", ""), [str(project)], interactive=True) as session:
                yield session


def test_an_sdk_session_joins_is_woken_is_held_and_parks(nodes, send, monkeypatch):
    monkeypatch.setattr("sotbus_antigravity.sdk.session.PATIENCE_S", WAIT_S)

    async def run():
        async with sdk_session(nodes) as session, asyncio.timeout(WAIT_S):
            assert await asyncio.to_thread(send, U) == "delivered"
            wake, *shown, greeting = (await session.next_wake()).splitlines()
            assert wake.startswith("[sot-comm] you have mail")
            assert "Your address is project-vm@" in greeting
            assert "hello" in "".join(shown)
            assert await asyncio.to_thread(send, U, "second") == "delivered"
            assert "second" in await session.end_turn(aborted=False)
            assert not await session.end_turn(aborted=False)

    asyncio.run(run())
    assert not instances(nodes)
    assert send(U) == "queued"


def test_an_sdk_session_is_reminded_of_a_question_and_keeps_its_last_words(nodes, send, monkeypatch):
    monkeypatch.setattr("sotbus_antigravity.sdk.session.PATIENCE_S", WAIT_S)

    async def run():
        async with sdk_session(nodes) as session, asyncio.timeout(WAIT_S):
            assert await asyncio.to_thread(send, U, "ready?", "--expect", "1h") == "delivered"
            assert "ready?" in await session.next_wake()
            assert "sotbus reply" in await session.end_turn(aborted=False, last_words="Yes.")
            assert not await session.end_turn(aborted=False, last_words="Nothing to add.")

    asyncio.run(run())
    assert last_words(nodes, U) == "Yes."


def test_only_a_turn_that_ends_normally_proves_its_mail_in_the_sdk(nodes, tmp_path, monkeypatch):
    monkeypatch.setattr("sotbus_antigravity.sdk.session.PATIENCE_S", WAIT_S)
    hooks = ScriptedHooks(tmp_path)

    async def run():
        async with sdk_session(nodes, hooks.command) as session, asyncio.timeout(WAIT_S):
            for token in ("failed", "cancelled", "woken"):
                assert hooks.offer("wait", token) == await session.next_wake()
                if token == "cancelled":
                    session.note_cancel(is_idle=lambda: False)
                reason = hooks.offer("turn-end", "continued") if token == "woken" else ""
                assert await session.end_turn(aborted=token == "failed") == reason
            await session.end_turn(aborted=False)
            session.begin_turn(by_person=True)
            await session.end_turn(aborted=False)

    asyncio.run(run())
    assert hooks.reported("shown") == [("turn-end", ["woken"]), ("turn-end", ["continued"])]
    assert [value for _, value in hooks.reported("by_person")] == [False, False, False, True]


def test_an_sdk_session_is_woken_after_a_cancel_that_runs_no_hook(nodes, send, monkeypatch):
    monkeypatch.setattr("sotbus_antigravity.sdk.session.PATIENCE_S", WAIT_S)

    async def run():
        async with sdk_session(nodes) as session, asyncio.timeout(WAIT_S):
            stopped = asyncio.Event()
            session.begin_turn(by_person=True)
            session.note_cancel(stopped.is_set)
            assert await asyncio.to_thread(send, U) == "delivered"
            stopped.set()
            assert "hello" in await session.next_wake()

    asyncio.run(run())


@pytest.mark.never_rerun
def test_an_sdk_session_waits_once_for_a_sotbus_that_hangs_and_kills_it(nodes, monkeypatch):
    monkeypatch.setattr("sotbus_antigravity.sdk.session.PATIENCE_S", 0.5)
    write_program(nodes.base / "hangs", '#!/bin/sh\necho $$ >> "$HOME/pids"\nexec sleep 600\n')
    pids = nodes.base / "pids"

    async def run():
        async with sdk_session(nodes, [str(nodes.base / "hangs")]) as session:
            await asyncio.to_thread(until, lambda: pids.exists() and pids.read_text())
            with monkeypatch.context() as patch:
                patch.setattr("sotbus_antigravity.sdk.session.PATIENCE_S", 600)
                assert not await asyncio.wait_for(session.end_turn(aborted=False), WAIT_S / 2)

    def runs(pid):
        try:
            return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
        except OSError:
            return False

    asyncio.run(run())
    until(lambda: not any(map(runs, pids.read_text().split())))


class TestContract(HarnessContract):
    @pytest.fixture
    def harness(self):
        return antigravity.make()

    @pytest.fixture
    def examples(self):
        return HarnessExamples(
            commands=[["agy"], ["/home/me/.local/bin/agy", "-p", "hello"], ["/x/google/antigravity/bin/localharness"]],
            other_commands=[["/usr/share/antigravity/antigravity"], ["python3", "-m", "antigravity"], ["man", "agy"]],
            free=[],
            not_free=[Screen(["> "], 0, 2, 80)],
            calls=[
                HarnessCall({antigravity.VARIABLE: U}, {}, U),
                HarnessCall({antigravity.VARIABLE: W}, {"conversationId": U}, U),
                HarnessCall({}, {"conversationId": V, "rootConversationId": U}, U),
            ],
        )
