"""The Pi plugin without Pi. ``make harness ONLY=record_events_pi`` records the events that are replayed here."""

import json
from contextlib import ExitStack

import pytest
from sotbus_pi.harness import TASK, Pi
from support.agent_world import last_words
from support.extensions import ScriptedHooks, host, install, recordings, too_long_for_a_wake
from support.setup_home import setup_home
from support.world import until

from sotbus.api import Screen
from sotbus.testing import HarnessCall, HarnessContract, HarnessExamples

FIRST, CHILD, SECOND = (f"00000000-0000-7000-8000-{number:012}" for number in (1, 2, 3))

FAKE_PI = """
import { readFileSync } from "node:fs";

process.title = process.env.TITLE ?? "pi";
const source = readFileSync(`${process.env.HOME}/.pi/agent/extensions/sotbus.js`);
const sessions = {};
const seen = { messages: [], servers: [] };
const lines = [];
let loads = 0;

async function load(id) {
  const session = (sessions[id] = { listeners: {} });
  const extension = await import(`data:text/javascript;base64,${source.toString("base64")}#${loads++}`);
  extension.default({
    on: (name, listener) => (session.listeners[name] = listener),
    sendMessage: ({ content }, { triggerTurn }) => seen.messages.push({ id, content, triggerTurn }),
    getCommands: () => [{ name: "mcp", sourceInfo: { path: "builtin:mcp" } }],
    registerMcpServer: (name, { exposure }) => seen.servers.push([id, name, exposure]),
  });
}

handlers.seen = () => seen;
handlers.lines = () => lines;
handlers.emit = async ({ id, mode, idle, event }) => {
  if (event.type === "session_start") await load(id);
  const session = Object.assign(sessions[id], { idle });
  const sessionManager = { getSessionId: () => id, getSessionName: () => undefined };
  const ui = { notify: (line) => lines.push(line) };
  const ctx = { mode, cwd: process.cwd(), sessionManager, ui, isIdle: () => session.idle };
  const result = await session.listeners[event.type]?.(event, ctx);
  if (result?.message) seen.messages.push({ id, content: result.message.content, triggerTurn: false });
};
"""


class Replay:
    def __init__(self, nodes, process, recording):
        self.nodes, self.host, self.recording = nodes, process, recording

    def play(self, *actions, **changes):
        for action in actions:
            for line in self.recording[action]:
                self.host.call("emit", line | changes)

    def person(self, *words):
        done = self.nodes.sotbus("person", *words)
        return done.stdout + done.stderr

    def entry(self, instance):
        entries = self.nodes.registry()["agents"].items()
        return next(({**one, "handle": name} for name, one in entries if one.get("instance") == instance), {})

    def expect_state(self, state):
        until(lambda: self.entry(FIRST).get("state") == state)

    def texts(self, *, wakes):
        return [
            (one["id"], one["content"]) for one in self.host.call("seen")["messages"] if one["triggerTurn"] == wakes
        ]

    def expect_wake(self, instance, number=1):
        until(lambda: len(self.texts(wakes=True)) == number)
        woken, text = self.texts(wakes=True)[-1]
        assert woken == instance
        return text

    def start(self, **changes):
        self.play("start", **changes)
        until(lambda: self.host.call("seen")["servers"])


@pytest.fixture(params=recordings("pi"), ids=lambda path: path.stem)
def launch(request, nodes):
    install(Pi(), nodes)
    nodes.serve()
    nodes.sotbus("person", "join", "--name", "person")
    with ExitStack() as stack:

        def launch(**environ):
            process = stack.enter_context(host(nodes.project("work") / "host.mjs", FAKE_PI, nodes.environ(environ)))
            return Replay(nodes, process, json.loads(request.param.read_text()))

        yield launch


def test_a_session_joins_is_woken_before_any_prompt_and_ends(launch):
    pi = launch()
    pi.start()
    assert pi.host.call("seen")["servers"] == [[FIRST, "sotbus", "direct"]]
    pi.person("send", FIRST, "hello")
    assert pi.expect_wake(FIRST).startswith("[sot-comm] you have mail")
    pi.play("prompt")
    assert f"You are {pi.entry(FIRST)['handle']}" in pi.texts(wakes=False)[0][1]
    assert "hello" in pi.host.sotbus("poll", PI_SESSION_ID=FIRST)
    pi.play("finish", "quit", id=FIRST)
    pi.host.exit()
    until(lambda: "gone" in pi.person("send", "--json", FIRST, "late"))


@pytest.mark.slow
def test_mail_during_a_turn_gives_a_notice_and_then_another_turn(launch):
    pi = launch()
    pi.start()
    pi.play("prompt", "open dialog")
    pi.expect_state("blocked")
    pi.person("send", FIRST, too_long_for_a_wake("hello"))
    pi.play("close dialog")
    pi.expect_state("working")

    def is_told():
        pi.host.call("emit", pi.recording["close dialog"][-1])
        return "is waiting for @" in pi.texts(wakes=False)[-1][1]

    until(is_told)
    assert not pi.texts(wakes=True)
    pi.play("finish")
    assert "New sot-comm mail" in pi.expect_wake(FIRST)


@pytest.mark.slow
def test_an_unanswered_question_starts_one_more_turn_which_keeps_the_last_words(nodes, launch):
    pi = launch()

    def finish(text):
        ended, settled = pi.recording["finish"]
        content = [{"type": "thinking", "thinking": "hidden"}, {"type": "text", "text": text}]
        messages = [{"role": "assistant", "stopReason": "stop", "content": content}]
        pi.host.call("emit", ended | {"event": {"type": "agent_end", "messages": messages}})
        pi.host.call("emit", settled)

    pi.start()
    pi.play("prompt")
    pi.expect_state("working")
    question = json.loads(pi.person("send", "--json", "--expect", "1h", FIRST, "ready?"))["id"]
    assert "ready?" in pi.host.sotbus("poll", PI_SESSION_ID=FIRST)
    finish("Yes.")
    assert question in pi.expect_wake(FIRST)
    pi.play("prompt")
    finish("Nothing to add.")
    pi.expect_state("idle")
    assert (last_words(nodes, FIRST), len(pi.texts(wakes=True))) == ("Yes.", 1)


@pytest.mark.slow
@pytest.mark.parametrize("action", ["interrupt", "fail"])
def test_an_unfinished_turn_is_not_held(launch, action):
    pi = launch()
    pi.start()
    pi.play("prompt")
    pi.expect_state("working")
    pi.person("send", FIRST, "hello")
    pi.play(action)
    assert pi.expect_wake(FIRST).startswith("[sot-comm] you have mail")


@pytest.mark.quick
def test_a_wake_with_mail_is_not_the_person_and_is_proved_only_by_a_response(nodes, tmp_path):
    hooks = ScriptedHooks(tmp_path)
    install(Pi(), nodes, hooks.command)
    with host(nodes.project("work") / "host.mjs", FAKE_PI, nodes.environ()) as process:
        pi = Replay(nodes, process, json.loads(recordings("pi")[-1].read_text()))

        def emit(name, **fields):
            process.call("emit", pi.recording["start"][0] | {"event": {"type": name, **fields}})

        pi.play("start")
        for number, reason in enumerate(("error", "aborted", "stop"), 1):
            hooks.expect("wait", number)
            text = hooks.offer("wait", reason)
            assert pi.expect_wake(FIRST, number) == text
            pi.play("prompt")
            emit("context", messages=[{"role": "custom", "content": text}])
            emit("message_end", message={"role": "assistant", "stopReason": reason})
            pi.play("finish")
        for source in ("extension", "interactive"):
            emit("input", source=source)
            pi.play("prompt", "finish")
        hooks.expect("turn-end", 5)
        assert process.call("lines") == ["from error", "from aborted", "from stop"]
    assert hooks.reported("shown") == [("turn-end", ["stop"])]
    assert [value for _, value in hooks.reported("by_person")] == [False, False, False, False, True]


@pytest.mark.slow
def test_a_reload_keeps_the_id_and_a_new_session_only_the_handle(launch):
    pi = launch()
    pi.start()
    handle = pi.entry(FIRST)["handle"]
    pi.play("reload")
    pi.person("send", FIRST, "for the first")
    pi.expect_wake(FIRST)
    pi.play("new")
    assert until(lambda: pi.entry(SECOND))["handle"] == handle
    until(lambda: len(pi.host.call("seen")["servers"]) == 3)
    pi.person("send", SECOND, "for the second")
    pi.expect_wake(SECOND, 2)
    assert "for the first" not in pi.host.sotbus("poll", PI_SESSION_ID=SECOND)


@pytest.mark.slow
def test_another_session_of_the_process_is_a_subagent(launch):
    pi = launch()
    pi.start()
    pi.play("prompt", "start subagent")
    pi.person("send", FIRST, "for the parent")
    until(lambda: f"{FIRST}/{CHILD}" in pi.person("recipients", "--json"))
    pi.person("send", f"{FIRST}/subagent", "for the child")
    mail = pi.host.sotbus("poll", PI_SESSION_ID=CHILD)
    assert "for the child" in mail
    assert "for the parent" not in mail
    pi.host.sotbus("send", "@person", "hello", PI_SESSION_ID=CHILD)
    assert f"{FIRST}/{CHILD}" in pi.person("poll")
    assert "nothing was sent" in pi.host.sotbus("send", "@person", "hello", status=1, PI_SESSION_ID=SECOND)
    pi.play("end subagent")
    assert pi.entry(FIRST)
    assert pi.host.call("seen")["servers"] == [[FIRST, "sotbus", "direct"]]


@pytest.mark.slow
def test_the_terminal_takes_over_from_a_session_that_started_first(launch):
    pi = launch()
    pi.start(id=CHILD, mode="print")
    pi.play("start")
    until(lambda: pi.entry(FIRST))
    assert not pi.entry(CHILD)


@pytest.mark.slow
def test_a_print_run_ends_although_mail_waits(launch):
    pi = launch()
    pi.start(mode="print")
    pi.play("prompt")
    pi.person("send", FIRST, "hello")
    pi.play("finish", "quit", id=FIRST)
    assert not pi.texts(wakes=True)
    pi.host.exit()


@pytest.mark.slow_variants
@pytest.mark.parametrize("environ", [{"SOT_COMM_HOOKS": "off"}, {"TITLE": "sdk-program"}], ids=str)
def test_an_inactive_extension_registers_nothing(launch, environ):
    pi = launch(**environ)
    pi.play("start", "prompt")
    assert pi.host.call("seen") == {"messages": [], "servers": []}
    assert not pi.entry(FIRST)


@pytest.fixture
def home(tmp_path):
    with setup_home(tmp_path) as home:
        home.write("bin/pi", '#!/bin/sh\necho "${PI_VERSION:-1.10.0}"\n').chmod(0o755)
        yield home


@pytest.mark.parametrize("folder", [".pi/agent", "moved 'here'"])
def test_install_update_and_remove(home, folder):
    if folder != ".pi/agent":
        home.environ["PI_CODING_AGENT_DIR"] = f"~/{folder}"
    own = {home.write(f"{folder}/{name}", "{}") for name in ("settings.json", "mcp.json", "extensions/mine.js")}
    extension = home.path / folder / "extensions/sotbus.js"
    installer = Pi().installer(home.environ)

    def files():
        return {path for path in (home.path / folder).rglob("*") if path.is_file()}

    home.run("hooks", "install", "pi", "--yes")
    assert files() - own == {extension, home.path / folder / "skills/sotbus/SKILL.md"}
    assert not installer.install()
    installer.check()
    extension.write_text("// of an earlier release")
    assert installer.install()
    assert "registerMcpServer" in extension.read_text()
    home.run("hooks", "remove", "pi")
    assert files() == own
    assert {path.read_text() for path in own} == {"{}"}
    assert not list((home.path / folder).rglob("sotbus*"))
    assert not installer.is_installed()


def test_an_old_pi_is_refused(home):
    assert "older than 1.2" in home.run("hooks", "install", "pi", "--yes", status=1, PI_VERSION="0.74.2")
    assert not (home.path / ".pi").exists()


def test_another_program_named_pi_is_ignored(home):
    home.run("hooks", "install", "pi", "--yes", status=1, PI_VERSION="pi (CLN 1.3.6)")
    assert not (home.path / ".pi").exists()


def test_mcp_config_exposes_the_tools_directly(home):
    assert '"exposure": "direct"' in home.run("mcp", "config", "pi")


@pytest.mark.parametrize(
    ("given", "has_node", "added"),
    [([], True, []), ([], False, ["--", TASK]), (["--", "-p"], False, [TASK]), (["-p"], True, ["--", TASK])],
)
def test_spawn_adds_a_prompt_unless_a_node_will_wake_it(given, has_node, added):
    assert Pi().spawn_arguments(given, has_task=True, has_node=has_node) == given + added
    assert Pi().spawn_arguments(given, has_task=False, has_node=has_node) == given


class TestContract(HarnessContract):
    @pytest.fixture
    def harness(self):
        return Pi()

    @pytest.fixture
    def examples(self):
        script = "/usr/lib/node_modules/@earendil-works/pi-coding-agent/dist/bundle/cli.js"
        return HarnessExamples(
            commands=[["pi"], ["pi-rpc"], ["node", "/usr/bin/pi", "-c"], ["node", script]],
            other_commands=[["pip"], ["vim", "pi"], ["node", "cli.js"]],
            free=[],
            not_free=[Screen(["", "~/project"], 0, 0, 80)],
            calls=[
                HarnessCall({"PI_SESSION_ID": FIRST}, {}, FIRST),
                HarnessCall({"SOTBUS_PI_SESSION": FIRST, "PI_SESSION_ID": CHILD}, {}, FIRST),
                HarnessCall({"SOTBUS_PI_SESSION": FIRST}, {"session_id": SECOND}, SECOND),
            ],
        )


def test_a_name_becomes_the_label(launch):
    pi = launch()
    pi.start()
    pi.play("start", event={"type": "session_info_changed", "name": "reviewer"})
    until(lambda: FIRST in pi.person("resolve", "reviewer"))
