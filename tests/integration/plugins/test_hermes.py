"""The hermes plugin: recorded events through the installed extension, and its installer."""

import json
import os
import shutil
import sqlite3
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from unittest.mock import Mock

import psutil
import pytest
from sotbus_hermes.extension import host, session
from sotbus_hermes.extension.conversation import SHELL_WAKE_PROMPT
from sotbus_hermes.extension.hook_runner import PATIENCE_S
from sotbus_hermes.harness import make
from support import hermes_host
from support.agent_world import last_words
from support.agents import OWN
from support.extensions import ScriptedHooks, set_patience, too_long_for_a_wake
from support.tools import require_module
from support.world import WAIT_S, until

from sotbus.api import Screen, SotbusError
from sotbus.client.session.conversation import conversation_uuid
from sotbus.testing import HarnessCall, HarnessContract, HarnessExamples

RECORDED = json.loads((Path(__file__).parents[2] / "vectors/extensions/hermes-0.19.0.json").read_text())
SESSION = RECORDED["start"][0]["terminal"]["session_id"]
ID = conversation_uuid("hermes", SESSION)

PROGRAM = '#!/bin/sh\necho "$VERSION"\n'


@pytest.fixture
def installer_for(tmp_path, monkeypatch):
    program = tmp_path / "bin/hermes"
    program.parent.mkdir()
    program.write_text(PROGRAM)
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}{os.pathsep}{os.environ['PATH']}")

    def installer_for(command=OWN, *, has_mcp=False, **environ):
        installer = make().installer({"HOME": str(tmp_path), **environ})
        installer.command, installer.mcp_command = list(command), [*command, "mcp"] if has_mcp else None
        return installer

    return installer_for


class Host:
    def __init__(self, process):
        self.process = process
        self.tools = []

    def call(self, *words):
        print(json.dumps(words), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def replay(self, *parts):
        """Return what the hooks answered, as text."""
        return json.dumps(self.call("replay", [event for part in parts for event in RECORDED[part]]))

    def expect_prompt(self):
        return until(lambda: self.call("queued"))

    def children(self):
        return psutil.Process(self.process.pid).children()

    def exit(self):
        """Check that it has printed nothing."""
        assert self.process.communicate(timeout=WAIT_S) == ("", "")


@pytest.fixture
def start(nodes, installer_for):
    def start(*arguments, command=OWN, has_mcp=False, patience_s=WAIT_S, **environ):
        installer = installer_for(command, has_mcp=has_mcp)
        installer.install()
        set_patience(installer.files(), patience_s)
        script = shutil.copy(hermes_host.__file__, nodes.project("project") / "hermes.py")
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        words = [sys.executable, script, *arguments]
        process = subprocess.Popen(words, cwd=script.parent, env=nodes.environ(environ), text=True, **pipes)
        stack.enter_context(process)
        stack.callback(stop, process)
        made = Host(process)
        made.tools = made.call("load", str(nodes.base / ".hermes/plugins/sotbus"))
        return made

    def stop(process):
        if process.poll() is None:
            children = psutil.Process(process.pid).children()
            process.kill()
            for child in children:
                with suppress(psutil.NoSuchProcess):
                    child.kill()

    with ExitStack() as stack:
        yield start


@pytest.fixture
def person(bench):
    person = bench.agent("claude", "person")
    person.join("person")
    return person


def entry(nodes):
    """The registry entry of the hermes session."""
    return next((one | {"handle": name} for name, one in nodes.registry()["agents"].items() if name != "person"), {})


def expect(nodes, **fields):
    until(lambda: fields.items() <= entry(nodes).items())


def send(person, to, text="hello"):
    return person.run("send", "--json", to, text)[1]


def test_a_session_joins_shows_its_state_and_leaves(nodes, person, start):
    hermes = start(HERMES_SESSION_ID="stale")
    hermes.replay("start")
    expect(nodes, instance=ID)
    handle = entry(nodes)["handle"]
    told = hermes.replay("prompt", "dialog")
    expect(nodes, state="blocked")
    assert f"You are {handle}" in told + hermes.replay("tool result")
    expect(nodes, state="working")
    assert ID in hermes.call("run", *OWN, "whoami", "--json")
    hermes.replay("delegation and turn end", "delegate end", "second turn", "new")
    expect(nodes, instance=conversation_uuid("hermes", RECORDED["new"][-1]["arguments"]["session_id"]), handle=handle)
    assert "gone" in send(person, ID)
    last = entry(nodes)["instance"]
    hermes.replay("quit")
    hermes.exit()
    until(lambda: "gone" in send(person, last))


@pytest.mark.slow
def test_it_is_woken_after_a_failed_turn_and_a_review(nodes, person, start):
    hermes = start()
    hermes.replay("start")
    hermes.call("replay", RECORDED["failed turn"][:-1])
    expect(nodes, state="working")
    hermes.call("replay", RECORDED["failed turn"][-1:])
    expect(nodes, state="idle")
    hermes.replay("review")
    send(person, ID)
    (prompt,) = hermes.expect_prompt()
    assert prompt.startswith("[sot-comm] you have mail")


@pytest.mark.slow
def test_a_wake_that_hermes_has_just_taken_is_not_a_failed_turn(tmp_path, monkeypatch):
    """It would be followed by a second wake for the same mail."""
    clock, terminal = Mock(monotonic=lambda: 0), Mock(is_idle=False)
    monkeypatch.setattr(session, "time", clock)
    monkeypatch.setattr(session, "HookRunner", Mock())
    monkeypatch.setenv(session.SHARED, "")
    hermes = session.HermesSession(None, OWN, tmp_path / "state.db", has_tools=False)
    hermes._submit_wake(terminal, SHELL_WAKE_PROMPT)

    def has_stopped(now_s, is_idle):
        clock.monotonic, terminal.is_idle = lambda: now_s, is_idle
        return hermes._has_stopped(terminal)

    assert not has_stopped(60, is_idle=False)  # the prompt is still queued
    assert not has_stopped(60.2, is_idle=True)
    assert has_stopped(60 + session.START_S, is_idle=True)


def test_mail_waits_for_the_end_of_the_turn(nodes, person, start):
    hermes = start()
    hermes.replay("start", "prompt")
    expect(nodes, state="working")
    send(person, ID, too_long_for_a_wake("hello"))
    until(lambda: "is waiting for @" in hermes.replay("tool result"))
    assert hermes.call("queued") == []
    hermes.replay("delegation and turn end")
    (prompt,) = hermes.expect_prompt()
    assert prompt.startswith("[sot-comm] you have mail")


@pytest.mark.slow
def test_an_unanswered_question_starts_one_more_turn_which_keeps_the_last_words(nodes, person, start):
    hermes = start()
    begin = RECORDED["prompt"][-1]["arguments"]

    def call(hook, **arguments):
        return hermes.call("replay", [{"hook": hook, "arguments": begin | arguments}])

    def finish(text):
        call("post_llm_call", assistant_response=text)
        call("on_session_end", completed=True)

    hermes.replay("start")
    expect(nodes, instance=ID)
    question = json.loads(person.run("send", "--json", "--expect", "1h", ID, "ready?")[1])["id"]
    (mail,) = call("pre_llm_call", user_message=hermes.expect_prompt()[0])
    call("pre_api_request", request_messages=[{"content": mail["context"]}])
    call("post_api_request")
    finish("Yes.")
    (prompt,) = until(lambda: hermes.call("queued")[1:])
    assert question in json.dumps([prompt, call("pre_llm_call", user_message=prompt)])
    finish("Nothing to add.")
    expect(nodes, state="idle")
    assert (last_words(nodes, ID), len(hermes.call("queued"))) == ("Yes.", 2)


@pytest.mark.quick
def test_mail_is_context_and_not_the_prompt_and_is_proved_only_by_a_response(start, tmp_path):
    hooks = ScriptedHooks(tmp_path)
    hermes = start(command=hooks.command)
    begin = RECORDED["prompt"][-1]["arguments"]

    def call(hook, **arguments):
        return hermes.call("replay", [{"hook": hook, "arguments": begin | arguments}])

    hermes.call("replay", RECORDED["prompt"][:1])
    for number, token in enumerate(("interrupted", "answered"), 1):
        hooks.expect("wait", number)
        text = hooks.offer("wait", token)
        until(lambda: len(hermes.call("queued")) == number)  # noqa: B023
        assert call("pre_llm_call", user_message=hermes.call("queued")[-1]) == [{"context": text}]
        call("pre_api_request", request_messages=[{"content": text}])
        if token == "answered":
            call("post_api_request")
        else:
            call("api_request_error", reason="overloaded")
        call("on_session_end", completed=True, interrupted=token == "interrupted")
    assert set(hermes.call("queued")) == {SHELL_WAKE_PROMPT}
    hooks.expect("turn-abort")

    call("pre_llm_call", user_message="[IMPORTANT: Background process 1 completed]")
    call("pre_llm_call", user_message="go on")
    hooks.offer("tool", "in a result")
    call("post_tool_call")
    (result,) = until(lambda: call("transform_tool_result", result="{}"))
    call("pre_api_request", request_messages=[{"content": result}])
    call("post_api_request")
    call("subagent_start", parent_turn_id=begin["turn_id"], child_subagent_id="child")
    call("on_session_end", completed=True)
    hooks.expect("turn-end", 2)
    assert hooks.reported("shown") == [("turn-end", ["answered"]), ("turn-end", ["in a result"])]
    assert [value for _, value in hooks.reported("by_person")] == [False, False, False, True]

    call("pre_llm_call", user_message="go on")
    call("api_request_error", reason="rate_limit", error={"message": "sk-key"})
    call("on_session_end")
    hooks.expect("turn-abort", 2)
    assert hooks.reported("failure") == [("turn-abort", "limit")]


@pytest.mark.slow
def test_a_delegate_has_an_address_and_an_unknown_caller_is_refused(nodes, person, start, monkeypatch):
    require_module("mcp", "sotbus[mcp]")
    for name, value in nodes.environ().items():  # for the server that lists the tools
        monkeypatch.setenv(name, value)
    hermes = start(has_mcp=True)
    hermes.replay("start", "prompt", "delegation and turn end")
    (started,) = (one for one in RECORDED["delegation and turn end"] if one.get("hook") == "subagent_start")
    child = started["arguments"]["child_subagent_id"]
    until(lambda: f"{ID}/{child}" in person.run("recipients", "--json")[1])
    assert "queued" in send(person, f"{ID}/{child}")
    assert "hello" in hermes.call("tool", "sotbus_inbox", {}, child)
    hermes.call("tool", "sotbus_send", {"to": "person", "text": "hello"}, child)
    assert f"{ID}/{child}@" in person.run("poll")[1]
    hermes.replay("new")
    until(lambda: entry(nodes).get("instance", ID) != ID)
    for task_id in (child, "bg_120000_abcdef"):
        assert "not a sotbus session" in hermes.call("tool", "sotbus_inbox", {}, task_id)
        call = {"tool_name": "terminal", "args": {"command": "cd . && sotbus poll"}, "task_id": task_id}
        assert hermes.call("replay", [{"hook": "pre_tool_call", "arguments": call}])[0]["action"] == "block"


@pytest.mark.slow
def test_a_batch_run_is_not_woken(nodes, person, start):
    hermes = start("chat", "-q", "hello")
    hermes.call("replay", [event for event in RECORDED["prompt"] if "hook" in event])
    expect(nodes, instance=ID, state="working")
    send(person, ID)
    hermes.call(
        "replay", [event for event in RECORDED["delegation and turn end"] + RECORDED["quit"] if "hook" in event]
    )
    until(lambda: not hermes.children())
    assert hermes.call("queued") == []
    hermes.exit()


def test_a_review_does_not_take_over_a_batch_run(nodes, person, start):
    hermes = start("-z", "hello")
    hermes.call("replay", [event for event in RECORDED["prompt"] if "hook" in event])
    expect(nodes, instance=ID, state="working")
    hermes.call("replay", [event for event in RECORDED["review"] if "hook" in event], True)
    assert "gone" not in send(person, ID)


@pytest.mark.slow_variants
@pytest.mark.parametrize("arguments", [("gateway", "run", "-q"), ("some-future-server",)])
def test_a_process_with_many_conversations_is_refused(nodes, person, start, arguments):
    hermes = start(*arguments)
    assert hermes.call("replay", [event for event in RECORDED["prompt"] if "hook" in event]) == []
    assert "runs several conversations" in hermes.call("run", *OWN, "join")
    assert entry(nodes) == {}


@pytest.mark.parametrize("script", [None, "echo broken >&2; exit 2", "exec sleep 600"])
def test_a_broken_sotbus_does_no_harm(start, script):
    hermes = start(command=["sh", "-c", script] if script else ["/no/such/sotbus"], patience_s=PATIENCE_S)
    began = time.monotonic()
    assert hermes.replay(*RECORDED) == "[]"
    assert time.monotonic() - began < 10
    assert hermes.call("queued") == []
    until(lambda: not hermes.children())
    hermes.exit()


def test_the_plugin_can_be_switched_off(start):
    hermes = start(command=["sh", "-c", "exec sleep 600"], SOT_COMM_HOOKS="off")
    assert hermes.replay("start", "prompt") == "[]"
    assert not hermes.children()


def test_compression_keeps_the_conversation_and_a_branch_does_not(tmp_path):
    path = tmp_path / "odd ?#%.db"
    assert host.conversation_of("first", path) == "first"
    rows = [
        ("first", None, "compression", None),
        ("second", "first", "compression", "{}"),
        ("third", "second", None, None),
        ("branch", "second", None, '{"_branched_from": "second"}'),
    ]
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE sessions (id, parent_session_id, end_reason, model_config)")
        database.executemany("INSERT INTO sessions VALUES (?, ?, ?, ?)", rows)
    assert [host.conversation_of(name, path) for name in ("third", "branch", "new")] == ["first", "branch", "new"]


@pytest.mark.parametrize(
    ("line", "is_server", "is_batch"),
    [
        ("bin/hermes", False, False),
        ("bin/hermes -c gateway", False, False),
        ("bin/hermes chat --query=gateway", False, True),
        ("bin/hermes -z acp", False, True),
        ("bin/hermes gateway run -q", True, False),
        ("bin/hermes-acp", True, False),
        ("lib/tui_gateway/entry.py", True, False),
    ],
)
def test_server_and_batch_processes_are_recognised(line, is_server, is_batch):
    assert (host.is_server(line.split()), host.is_batch(line.split())) == (is_server, is_batch)


def test_install_update_and_remove_in_every_profile(tmp_path, installer_for):
    root = tmp_path / """it's a "home\""""
    profiles = (root, root / "profiles/work")
    own = "model: mine  # why\nplugins:\n  enabled:\n    - other\n  entries: {}\n"
    for profile in profiles:
        profile.mkdir(parents=True)
        (profile / "config.yaml").write_text(own)
    installers = installer_for(HERMES_HOME=str(profiles[1])).all_profiles()
    assert [installer.install() for installer in installers * 2] == [True, True, False, False]
    moved = installer_for(["/an 'odd' \"path\"/sotbus"], HERMES_HOME=str(root))
    for profile, installer in zip(profiles, moved.all_profiles(), strict=True):
        with pytest.raises(SotbusError, match="outdated"):
            installer.check()
        assert installer.install()
        installer.check()
        assert json.loads((profile / "plugins/sotbus/settings.json").read_text())["command"] == moved.command
        assert (profile / "config.yaml").read_text() == own.replace("other\n", "other\n    - sotbus\n")
        assert (profile / "skills/sotbus/SKILL.md").exists()
        (profile / "plugins/sotbus/__pycache__").mkdir()
    assert installer_for().remove()  # without HERMES_HOME
    assert [(profile / "config.yaml").read_text() for profile in profiles] == [own, own]
    assert not list(root.rglob("sotbus"))
    assert not moved.remove()


def test_a_disabled_plugin_is_a_fault_and_removal_needs_no_hermes(tmp_path, installer_for):
    installer = installer_for()
    installer.install()
    (tmp_path / ".hermes/config.yaml").write_text('{"plugins": {"disabled": ["sotbus"]}}')
    with pytest.raises(SotbusError, match="not enabled"):
        installer.check()
    installer.program = "no-such-hermes"
    assert installer.remove()
    assert not list((tmp_path / ".hermes").rglob("sotbus"))


@pytest.mark.parametrize(
    ("version", "obstacle"),
    [
        ("Hermes Agent v0.19.0 (2026.7.20)", ""),
        ("Hermes Agent v1.2.0", ""),
        ("Hermes Agent v0.9.0", "it is older than 0.19"),
        ("LLVM (http://llvm.org/):", "'hermes --version' did not print a Hermes Agent version"),
    ],
)
def test_an_old_or_unrelated_program_is_skipped(installer_for, monkeypatch, version, obstacle):
    monkeypatch.setenv("VERSION", version)
    assert installer_for().obstacle() == obstacle


def test_mcp_settings_name_the_variables_that_locate_mail(installer_for):
    assert installer_for(SOT_COMM_HOME="/a b").mcp_settings(["/bin/sotbus", "mcp"]).splitlines() == [
        "mcp_servers:",
        "  sotbus:",
        '    command: "/bin/sotbus"',
        '    args: ["mcp"]',
        '    env: {"SOT_COMM_HOME": "/a b"}',
    ]


class TestContract(HarnessContract):
    @pytest.fixture
    def harness(self):
        return make()

    @pytest.fixture
    def examples(self):
        return HarnessExamples(
            commands=[["hermes"], ["/venv/bin/python3.11", "/venv/bin/hermes"], ["python", "-m", "tui_gateway.entry"]],
            other_commands=[["python", "/site-packages/tools/mcp_stdio_watchdog.py"], ["less", "hermes"]],
            free=[],
            not_free=[Screen(["❯ "], 0, 2, 80)],
            calls=[HarnessCall({"HERMES_SESSION_ID": "stale"}, {"session_id": SESSION}, SESSION)],
        )


def test_only_a_title_that_the_user_has_set_is_reported(start, tmp_path):
    hooks = ScriptedHooks(tmp_path)
    hermes = start(command=hooks.command)
    hermes.replay("start")
    hooks.expect("wait")

    for line in ("/title taken", "/resume generated", "/title reviewer"):
        assert hermes.call("command", line) is True

    assert until(lambda: hooks.reported("given_name")) == [("rename", "reviewer")]
