"""The opencode plugin: its installer, and its JavaScript in a fake opencode that replays recorded events."""

import json
import os
import re
import time
from pathlib import Path

import pytest
from sotbus_opencode import harness as opencode
from sotbus_opencode.spawn import PROMPT
from support import extensions
from support.world import until

from sotbus.api import Screen, SotbusError
from sotbus.client.session.conversation import conversation_uuid
from sotbus.machine.processes import Ancestry, Process
from sotbus.testing import HarnessCall, HarnessContract, HarnessExamples

FAKE_OPENCODE = """
import { readFileSync } from "node:fs";

const load = async (path) => (await import(`data:text/javascript;base64,${readFileSync(path, "base64")}`)).default;
const directory = process.cwd();
const sessions = {}, prompts = [], hooks = {}, config = {};
let shown, rpc, emit, stops;

async function version1(server, terminal) {
  const session = {
    get: async ({ path }) => ({ data: sessions[path.id] }),
    promptAsync: async ({ path, body }) => prompts.push({ id: path.id, text: body.parts[0].text, ...body }),
  };
  Object.assign(hooks, await server.server({ client: { session }, directory }));
  await hooks.config?.(config);
  emit = (event) => hooks.event?.({ event });
  stops = [hooks.dispose];
  const route = { get current() { return shown ? { name: "session", params: { sessionID: shown } } : {}; } };
  await terminal.tui({ route, lifecycle: { onDispose: (stop) => stops.unshift(stop) } });
}

async function version2(server, terminal) {
  const domain = (prefix) => ({ hook: async (name, callback) => (hooks[`${prefix}.${name}`] = callback) });
  const events = new ReadableStream({ start: (controller) => (emit = (event) => controller.enqueue(event)) });
  const stop = await server.setup({
    location: { directory },
    event: { subscribe: () => events },
    rpc: { register: async (_, methods) => (rpc = methods) },
    mcp: { transform: async (edit) => edit({ get() {}, set: (name, value) => (config.mcp = { [name]: value }) }) },
    shell: domain("shell"),
    tool: domain("tool"),
    session: {
      ...domain("session"),
      get: async ({ sessionID }) => sessions[sessionID],
      prompt: async ({ sessionID, text }) => prompts.push({ id: sessionID, text }),
      synthetic: process.env.OLD ? undefined : async (message) => prompts.push({ id: message.sessionID, ...message }),
    },
  });
  const ctx = {
    client: { rpc: () => rpc },
    data: { session: { get: (id) => sessions[id], root: (id) => id } },
    ui: { router: { current: () => (shown ? { type: "session", sessionID: shown } : {}) } },
  };
  stops = [terminal.setup(ctx), stop];
}

Object.assign(handlers, {
  async start(version, plugins) {
    const parts = [await load(`${plugins}/sotbus.js`), await load(`${plugins}/sotbus/tui.js`)];
    await (version === 1 ? version1 : version2)(...parts);
    return config;
  },
  async replay(entries) {
    for (const { session, event, hook, values } of entries) {
      if (session) sessions[session.id] = session;
      else await (event ? emit(event) : hooks[hook]?.(...values));
    }
    return entries;
  },
  setenv: (variables) => void Object.assign(process.env, variables),
  show: (id) => void (shown = id),
  prompts: () => prompts.splice(0),
  async stop() {
    for (const stop of stops) await stop?.();
  },
});
"""


class FakeOpencode:
    """`parts` are the recorded stages of a turn. Its conversation is `native` to opencode, and `id` on the bus."""

    def __init__(self, host, world, path):
        self.host, self.world = host, world
        self.version = int(path.stem.partition("-")[2][0])
        self._text = path.read_text().replace("/home/me/project", str(world.project("project")))
        self.parts = json.loads(self._text)
        self.native, self.child = (self._session_in(part) for part in ("prompt", "subagent"))
        self.id = conversation_uuid("opencode", self.native)

    def _session_in(self, part):
        return next(entry["session"]["id"] for entry in self.parts[part] if "session" in entry)

    def start(self):
        return self.host.call("start", self.version, str(self.world.config / "opencode/plugins"))

    def replay(self, part, native=None):
        """Return the entries as the plugin has left them, as text. :param native: replay it for another session."""
        entries = json.loads(self._text.replace(self.native, native or self.native))[part]
        return json.dumps(self.host.call("replay", entries))

    def begin(self):
        """Start, and begin a turn in a conversation that the terminal shows."""
        self.start()
        self.host.call("replay", [entry for entry in self.parts["prompt"] if "session" in entry])
        self.host.call("show", self.native)
        until(self.live)
        self.replay("prompt")

    def sotbus(self, native, *words):
        return self.host.sotbus(*words, OPENCODE_SESSION_ID=native)

    def send(self, target, text):
        done = self.world.sotbus("person", "send", target, text)
        assert done.returncode == 0, done.stderr

    def live(self):
        return {entry["instance"] for entry in self.world.registry()["agents"].values() if "conversation" in entry}

    def record(self):
        path = next(self.world.home.glob(f"state/sessions/vm/current/*{self.native}.json"), None)
        return json.loads(path.read_text()) if path else {}

    def next_prompt(self):
        (prompt,) = until(lambda: self.host.call("prompts"))
        assert prompt["id"] == self.native
        return prompt


@pytest.fixture(params=extensions.recordings("opencode"), ids=lambda path: path.stem)
def agent(request, nodes):
    nodes.serve()
    assert nodes.sotbus("person", "join", "--name", "person").returncode == 0
    extensions.install(opencode.make(), nodes)
    environ = nodes.environ({"OPENCODE_SESSION_ID": "ses_outer"})
    with extensions.host(nodes.project("project") / "opencode.mjs", FAKE_OPENCODE, environ) as host:
        yield FakeOpencode(host, nodes, request.param)


def set_wake_closed(world, value):
    path = world.config / "sotbus/vm.toml"
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"[plugin.opencode]\nwake_closed = {json.dumps(value)}\n")


@pytest.mark.slow_variants
def test_a_shown_conversation_is_held_woken_and_ended(agent):
    agent.begin()
    assert agent.live() == {agent.id}
    until(lambda: "Your address is" in agent.replay("shell"))
    agent.send(agent.id, extensions.too_long_for_a_wake("during the turn"))
    until(lambda: "is waiting for @" in agent.replay("shell") + json.dumps(agent.host.call("prompts")))
    assert not agent.host.call("prompts")
    agent.replay("end")
    assert "sotbus poll" in agent.next_prompt()["text"]

    agent.replay("prompt")
    assert "during the turn" in agent.sotbus(agent.native, "poll")
    agent.replay("end")
    until(lambda: agent.record()["activity"] == "idle")
    agent.send(agent.id, "while idle")
    wake = agent.next_prompt()
    assert wake["text"].startswith("[sot-comm] you have mail")
    if agent.version == 1:
        assert (wake["agent"], wake["model"]) == ("build", {"providerID": "loopback", "modelID": "stand-in"})

    agent.host.call("stop")
    until(lambda: not agent.live())
    agent.host.exit()


@pytest.fixture
def scripted(request, nodes, tmp_path):
    """A conversation that is shown and idle after the person's prompt, and the hooks that stand in for sotbus."""
    index, environ = request.param
    hooks = extensions.ScriptedHooks(tmp_path)
    extensions.install(opencode.make(), nodes, hooks.command)
    with extensions.host(nodes.project("project") / "opencode.mjs", FAKE_OPENCODE, nodes.environ(environ)) as host:
        agent = FakeOpencode(host, nodes, extensions.recordings("opencode")[index])
        agent.live = lambda: hooks.reported("session_id")
        agent.begin()
        agent.replay("end")
        hooks.expect("turn-end")
        yield agent, hooks


@pytest.mark.quick
@pytest.mark.parametrize("scripted", [(0, {}), (-1, {})], indirect=True, ids=["1", "2"])
def test_mail_comes_as_a_synthetic_message_and_is_proved_by_a_tool_call(scripted):
    agent, hooks = scripted
    text = hooks.offer("wait", "token")
    wake = agent.next_prompt()
    if agent.version == 1:
        parts = [
            {"type": "text", "text": text, "synthetic": True},
            {"type": "text", "text": "from token", "ignored": True},
        ]
        assert wake["parts"] == parts
        messages = [{"info": {"sessionID": agent.native}, "parts": parts}]
        entries = [
            {"hook": "chat.message", "values": [{"sessionID": agent.native}, {"parts": parts}]},
            {"hook": "experimental.chat.messages.transform", "values": [{}, {"messages": messages}]},
        ]
    else:
        assert (wake["text"], wake["description"]) == (text, "from token")
        entries = [{"hook": "session.context", "values": [{"sessionID": agent.native, "system": [], "messages": text}]}]
    agent.host.call("replay", entries)
    agent.replay("shell")
    assert until(lambda: hooks.reported("shown")) == [("tool", ["token"])]
    assert [value for _, value in hooks.reported("by_person")] == [True, False]


@pytest.mark.parametrize("scripted", [(0, {}), (-1, {})], indirect=True, ids=["1", "2"])
def test_mail_follows_a_failed_tool_call(scripted):
    agent, hooks = scripted
    agent.replay("prompt")
    text = hooks.offer("tool", "token")
    if agent.version == 2:
        agent.host.call("replay", [{"hook": "tool.execute.after", "values": [{"sessionID": agent.native}]}])
        assert agent.next_prompt()["text"] == text
        return
    part = {"id": "call", "type": "tool", "state": {"status": "error", "error": "not found"}}
    messages = [{"info": {"sessionID": agent.native}, "parts": [part]}]
    request = {"hook": "experimental.chat.messages.transform", "values": [{}, {"messages": messages}]}
    for sent in agent.host.call("replay", [request, request]):
        assert sent["values"][1]["messages"][0]["parts"][0]["state"]["error"] == f"not found\n\n{text}"


@pytest.mark.parametrize("index", [0, -1], ids=["1", "2"])
def test_a_greeting_is_kept_if_only_the_report_of_the_terminal_has_it(nodes, tmp_path, index):
    hooks = extensions.ScriptedHooks(tmp_path)
    extensions.install(opencode.make(), nodes, hooks.command)
    with extensions.host(nodes.project("project") / "opencode.mjs", FAKE_OPENCODE, nodes.environ()) as host:
        agent = FakeOpencode(host, nodes, extensions.recordings("opencode")[index])
        agent.start()
        agent.replay("prompt")  # neither the start nor this prompt has a greeting
        agent.replay("shell")
        hooks.expect("tool")  # hooks run in order, so that of the prompt has ended
        hooks.offer("prompt", "You are @project")
        host.call("show", agent.native)
        until(lambda: not (hooks.folder / "prompt").exists())
        agent.replay("end")
        hooks.expect("turn-end")
        agent.replay("prompt")
        until(lambda: "You are @project" in agent.replay("shell"))


@pytest.mark.parametrize("scripted", [(0, {}), (-1, {})], indirect=True, ids=["1", "2"])
def test_the_end_of_a_turn_reports_its_last_text(scripted):
    agent, hooks = scripted
    agent.replay("prompt")
    session = {"sessionID": agent.native}
    for text in ("Looking.", "Done."):
        if agent.version == 1:
            entry = {"hook": "experimental.text.complete", "values": [session, {"text": text}]}
        else:
            entry = {"event": {"type": "session.text.ended", "data": session | {"text": text}}}
        agent.host.call("replay", [entry])
    agent.replay("end")
    until(lambda: hooks.reported("last_words") == [("turn-end", ""), ("turn-end", "Done.")])


@pytest.mark.parametrize("scripted", [(-1, {"OLD": "1"})], indirect=True, ids=["2"])
def test_a_version_without_synthetic_messages_asks_for_no_text_and_has_no_budget(scripted):
    _, hooks = scripted
    assert not hooks.reported("shows_text")
    assert not hooks.reported("by_person")


@pytest.mark.slow
def test_a_conversation_that_no_terminal_shows_has_its_own_id_and_leaves_after_its_turn(agent):
    agent.begin()
    agent.replay("prompt", "ses_batch")
    batch = conversation_uuid("opencode", "ses_batch")
    until(lambda: agent.live() == {agent.id, batch})
    agent.send(agent.id, "private")
    assert "private" not in agent.sotbus("ses_batch", "poll")
    agent.send(batch, "unread")
    agent.replay("end", "ses_batch")
    until(lambda: agent.live() == {agent.id})
    assert not agent.host.call("prompts")
    assert "does not identify its conversation" in agent.host.sotbus("poll", status=1, OPENCODE_SESSION_ID="")


@pytest.mark.slow
def test_wake_closed_is_read_when_it_matters(agent):
    agent.begin()
    agent.replay("end")
    set_wake_closed(agent.world, True)
    agent.host.call("show", None)
    agent.send(agent.id, "wakes it")
    agent.next_prompt()
    agent.replay("prompt")
    set_wake_closed(agent.world, False)
    agent.send(agent.id, "does not wake it")
    agent.replay("end")
    until(lambda: not agent.live())
    assert not agent.host.call("prompts")
    agent.host.call("show", agent.native)
    until(lambda: agent.live() == {agent.id})


@pytest.mark.never_rerun
@pytest.mark.slow
def test_a_conversation_counts_as_interactive_once_it_is_shown_in_its_first_turn(agent):
    agent.start()
    agent.replay("prompt")
    until(lambda: agent.record().get("activity") == "working")
    assert not agent.record()["interactive"]
    agent.host.call("show", agent.native)
    until(lambda: agent.record()["interactive"])


@pytest.mark.slow
def test_only_a_conversation_that_is_created_after_new_replaces_the_one_before(agent):
    def show(native, created_s):
        session = next(entry["session"] for entry in agent.parts["prompt"] if "session" in entry)
        agent.host.call("replay", [{"session": session | {"id": native, "time": {"created": created_s * 1000}}}])
        agent.host.call("show", native)
        agent.native = native
        until(lambda: agent.record().get("watcher"))
        return agent.record()["follows"]

    def leave():
        agent.host.call("show", None)
        until(lambda: not agent.live())

    agent.start()
    assert show("ses_first", time.time()) == ""
    leave()
    assert show("ses_new", time.time()) == conversation_uuid("opencode", "ses_first")
    leave()
    assert show("ses_listed", time.time() - 3600) == ""


@pytest.mark.slow
def test_a_subagent_sends_and_reads_under_its_own_address(agent):
    agent.begin()
    agent.replay("subagent")
    address = f"{agent.id}/{agent.child}"
    until(lambda: address in agent.world.command("recipients", "--json").stdout)
    agent.sotbus(agent.child, "send", "person", "from below")
    assert f"{address}@" in agent.world.sotbus("person", "poll").stdout
    agent.send(agent.id, "for the parent")
    agent.send(address, "for the child")
    assert re.findall(r"for the \w+", agent.sotbus(agent.child, "poll")) == ["for the child"]
    agent.replay("subagent_end")
    until(lambda: agent.record()["finished"] == {agent.child: "general"})
    assert agent.live() == {agent.id}


@pytest.mark.parametrize("agent", extensions.recordings("opencode")[:1], indirect=True, ids=["1"])
def test_version_1_names_the_conversation_in_every_call(agent):
    agent.start()
    for entry in agent.parts["mcp"]:
        if entry.get("hook") == "tool.execute.before":
            entry["values"][1]["args"]["_meta"] = {opencode.META_KEY: "ses_forged"}
    assert "ses_forged" not in json.dumps(agent.host.call("replay", agent.parts["mcp"]))
    assert json.dumps({opencode.META_KEY: agent.native}) in agent.replay("mcp")
    assert json.dumps({"OPENCODE_SESSION_ID": agent.native}) in agent.replay("shell")


@pytest.mark.slow_variants
def test_the_mcp_server_inherits_no_conversation(agent):
    config = agent.start()
    assert config["mcp"]["sotbus"]["environment"] == {"OPENCODE_SESSION_ID": ""}


@pytest.mark.slow_variants
def test_the_hooks_can_be_turned_off(agent):
    agent.host.call("setenv", {"SOT_COMM_HOOKS": "off"})
    assert agent.start() == {}
    agent.replay("prompt")
    agent.host.call("stop")
    agent.host.exit()
    assert not agent.live()


def test_only_opencodes_own_key_names_an_mcp_caller():
    caller = opencode.make().mcp_caller
    assert caller({opencode.META_KEY: "ses_a", "session_id": "ses_b", "agent_id": "ses_c"}) == {"session_id": "ses_a"}
    assert caller({"session_id": "ses_b"}) == {}


@pytest.mark.parametrize(("server", "layers"), [(True, [3]), (False, [3, 2])])
def test_a_private_server_and_its_terminal_are_one_agent(server, layers):
    chain = [Process(pid, pid - 1, 0, "1", "opencode", 0, wrapper=False, server=server and pid == 3) for pid in (3, 2)]
    assert [one.pid for one in Ancestry(chain, readable=True, complete=True).layers()] == layers


@pytest.fixture
def program(tmp_path, monkeypatch):
    """A function that puts an ``opencode`` of some version on the PATH."""
    monkeypatch.setenv("PATH", str(tmp_path))

    def write(version):
        (tmp_path / "opencode").write_text(f"#!/bin/sh\necho {version}\n")
        (tmp_path / "opencode").chmod(0o755)

    write("1.19.5")
    return write


@pytest.mark.parametrize(
    ("version", "given", "has_task", "expected"),
    [
        ("1.19.5", [], False, []),
        ("1.19.5", ["-m", "a/b"], True, ["-m", "a/b", "--prompt", PROMPT]),
        ("opencode v2.2.5", [], True, ["--standalone", "--prompt", PROMPT]),
        ("opencode v2.2.5", ["--prompt=hi", "--standalone"], True, ["--prompt=hi", "--standalone"]),
        ("opencode v2.2.5", ["run", "--", "hi"], True, ["run", "--standalone", "--", "hi"]),
    ],
)
def test_spawn_arguments(program, version, given, has_task, expected):
    program(version)
    found = opencode.make().spawn_command(["opencode", *given], has_task=has_task, has_node=True)
    assert found == ["opencode", *expected]


@pytest.fixture
def installer(tmp_path, program):
    made = opencode.make().installer({"HOME": str(tmp_path / """it's "my" home""")})
    os.makedirs(made.profile_folder)
    return made


def contents(installer):
    return {path: path.read_text() for path in Path(installer.home).rglob("*") if path.is_file()}


COMMENTED = '// mine\n{"theme": "dark"}\n'


@pytest.mark.parametrize(
    ("existing", "listed_in"),
    [
        ({"opencode.jsonc": COMMENTED}, "tui.jsonc"),
        ({"tui.jsonc": '{\n  "plugin": [\n    "mine"\n  ]\n}\n'}, "tui.jsonc"),
        ({"tui.jsonc": COMMENTED, "tui.json": COMMENTED}, "tui.jsonc"),
    ],
)
def test_installing_is_idempotent_and_removal_restores_the_users_files(installer, existing, listed_in):
    for name, text in existing.items():
        Path(installer.profile_folder, name).write_text(text)
    before = contents(installer)
    assert installer.install()
    assert "./plugins/sotbus/tui.js" in installer.load(f"{installer.profile_folder}/{listed_in}")["plugin"]
    installer.check()
    assert not installer.install()
    assert installer.remove()
    assert contents(installer) == before
    assert not list(Path(installer.profile_folder).rglob("sotbus*"))


def test_a_plugin_that_is_commented_out_is_a_fault_in_version_1(installer, program):
    installer.install()
    path = Path(installer.profile_folder, "tui.jsonc")
    path.write_text(path.read_text().replace('"./plugins', '// "./plugins'))
    with pytest.raises(SotbusError, match=r"commented out.*tui\.jsonc"):
        installer.check()
    program("opencode v2.2.5")
    installer.check()


def test_removal_keeps_comments_that_were_added_since(installer):
    installer.install()
    path = Path(installer.profile_folder, "tui.jsonc")
    path.write_text('// mine\n{"plugin": ["./plugins/sotbus/tui.js", "other"]}')
    assert not installer.install()
    installer.remove()
    assert path.read_text() == '// mine\n{"plugin": ["other"]}'


def test_another_installation_is_updated(installer):
    installer.install()
    installer.command = ["""/it's "here"/sotbus"""]
    with pytest.raises(SotbusError, match="outdated"):
        installer.check()
    assert installer.install()
    assert json.dumps(installer.command) in Path(installer.profile_folder, "plugins/sotbus.js").read_text()


@pytest.mark.parametrize(("variable", "below"), [("XDG_CONFIG_HOME", "opencode"), ("OPENCODE_CONFIG_DIR", "")])
def test_a_second_config_folder_is_connected_too(installer, variable, below):
    installer.install()
    moved = opencode.make().installer({**installer.environ, variable: f"{installer.home}/moved"})
    assert moved.install()
    assert Path(installer.home, "moved", below, "plugins/sotbus.js").exists()
    installer.check()
    installer.remove()
    assert not contents(installer)


def test_an_old_version_or_another_program_is_an_obstacle(installer, program):
    assert not installer.obstacle()
    program("1.18.28")
    assert "1.18.29" in installer.obstacle()
    program("something else")
    assert "did not print an opencode version" in installer.obstacle()


class TestContract(HarnessContract):
    @pytest.fixture
    def harness(self):
        return opencode.make()

    @pytest.fixture
    def examples(self):
        return HarnessExamples(
            commands=[
                ["opencode"],
                ["opencode2", "run"],
                ["/lib/@opencode/cli/bin/opencode.exe", "serve", "--service"],
            ],
            other_commands=[["vim", "opencode"], ["opencode-helper"]],
            free=[],
            not_free=[Screen(["Ask anything"], 0, 0, 80)],
            calls=[
                HarnessCall({"OPENCODE_SESSION_ID": "ses_a"}, {}, "ses_a"),
                HarnessCall({"OPENCODE_SESSION_ID": "ses_outer"}, {"session_id": "ses_a"}, "ses_a"),
            ],
        )


@pytest.mark.parametrize("scripted", [(0, {}), (-1, {})], indirect=True, ids=["1", "2"])
def test_only_a_title_that_the_user_has_set_is_reported(scripted):
    agent, hooks = scripted
    session = {"sessionID": agent.native}

    def titled(title):
        if agent.version == 1:
            return {"event": {"type": "session.updated", "properties": {"info": {"id": agent.native, "title": title}}}}
        return {"event": {"type": "session.renamed", "data": session | {"title": title}}}

    if agent.version == 1:
        made_up = [titled("New session - 2027-01-04T12:00:00.000Z"), titled("generated"), titled("generated")]
    else:
        tool = {"hook": "tool.execute.before", "values": [session | {"tool": "opencode_session_rename"}]}
        made_up = [{"hook": "session.title", "values": [session]}, titled("generated"), tool, titled("by the model")]
    for entry in (*made_up, titled("reviewer")):
        agent.host.call("replay", [entry])

    assert until(lambda: hooks.reported("given_name")) == [("rename", "reviewer")]
