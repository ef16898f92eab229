"""The allowed commands, the MCP tools and the HTTP routes, which show a caller only its own mail.

They never show another agent's last words, or what its dialog asks for.

Each has a row of attempts on the mail of others. In a row, ``{name}`` stands for each name of another recipient,
``{id}`` for each of their messages, and ``{rest}`` for the reference with which ``poll`` would continue it.
"""

import json
import re
import shlex
import sqlite3
from contextlib import closing
from itertools import product

import pytest
from sotbus_claude.harness import Claude as ClaudeHarness
from support.agent_world import Claude, Codex, conversation, kill
from support.agents import NODE, OWN, Agent
from support.http_node import Place
from support.mcp_client import CLIENT
from support.world import until

from sotbus.agents.mcp.tools import TOOLS
from sotbus.bus.long_texts import fingerprint
from sotbus.bus.values import parse_message
from sotbus.cli.commands import COMMANDS
from sotbus.node.http.routes import ROUTES
from sotbus.plugin.harnesses import installers

SECRET = "hidden-text"
OWN_TEXT = "own-text"

COMMAND_ROWS = {
    "sotbus log": ["", "--all --json", "{name}", "--from {name}", "--grep hidden", "--thread {id}"],
    "sotbus poll": ["--rest {rest}", "--ack"],
    "comm-poll.sh": [""],
    "sotbus inbox": ["--for {name}"],
    "sotbus unread": ["", "{name}"],
    "sotbus thread": ["{id}"],
    "sotbus message": ["{id}", "--body {id}"],
    "sotbus send": ["--id {id} sink text", "--as {name} sink text", "--from {name} sink text", "--quiet {name} text"],
    "sotbus ask": [
        "--wait 0.01s --id {id} sink text",
        "--wait 0.01s --from cron --key nightly stranger text",
        "--wait 0.01s blocked text",
        "--wait 0.01s --json finished text",
    ],
    "sotbus reply": ["{id} text"],
    "sotbus ack": ["{id}"],
    "sotbus list": ["--status all --json"],
    "sotbus recipients": ["--status all --json", ""],
    "sotbus resolve": ["--json {name}"],
    "sotbus whoami": ["--json"],
    "sotbus status": ["--json working"],
    "sotbus track": ["--json --to stranger pid:{pid}", "--json --expect 1h 1"],
}

JOB_ROWS = [
    *("jobs", "jobs --json", "jobs --node gpu", "jobs log 1", "jobs log 1 --follow", "jobs log '#1'"),
    *("jobs log {host}:1", "jobs log gpu:1", "jobs log {host}:gpu:1", "jobs cancel gpu:1", "jobs forget gpu:1"),
    *("track --expect 1h gpu:1", "track --expect 1h 1", "track pid:{supervisor}", "jobs log pid:{supervisor}"),
]
"""Attempts on the output of another session's job 1, with the commands that Codex's rule for jobs allows."""

TOOL_ROWS = {
    "inbox": [{"for": "{name}"}, {"rest": "{rest}"}, {"ack": True}],
    "send": [{"to": "sink", "text": "text", "as": "{name}"}, {"to": "{name}", "text": "text", "quiet": True}],
    "ask": [
        {"to": "stranger", "text": SECRET, "idempotency_key": "question", "wait": "0.01s"},
        {"to": "blocked", "text": "text", "wait": "0.01s"},
    ],
    "reply": [{"id": "{id}", "text": "text"}, {"id": "{id}", "text": "text", "as": "a2"}],
    "ack": [{"id": "{id}"}, {"id": "{id}", "as": "a2"}],
    "list": [{"status": "all"}],
    "message": [{"id": "{id}"}],
    "track": [{"job": "pid:{pid}", "to": "stranger"}],
    "topics": [{"topics": "stranger"}],
    "resolve": [{"to": "{name}"}],
    "node": [{}],
}

ROUTE_ROWS = {
    "POST /v1/messages": [{"to": "{name}", "text": "text", "quiet": True}, {"to": "sink", "text": "x", "from": "cron"}],
    "GET /v1/messages/{id}": [""],
    "GET /v1/messages/{id}/replies": [""],
    "POST /v1/messages/{id}/replies": [{"text": "text"}],
    "POST /v1/messages/{id}/ack": [{}],
    "GET /v1/recipients": ["?status=all"],
    "GET /v1/resolve": ["?to={name}"],
    "GET /v1/inbox": ["", "?from={name}"],
    "GET /v1/events": [""],
    "POST /v1/inbox/confirm": [{"position": "{position}"}],
    "GET /v1/node": [""],
    "GET /healthz": [""],
    "GET /metrics": [""],
    "GET /v1/openapi.json": [""],
}

RULE = re.compile(r"Bash\((.+):\*\)|mcp__plugin_sotbus_sotbus__(\w+)|mcp\(sotbus_sotbus/(\w+)\)|(\w+)")
"""A rule for a command, or for an MCP tool of Claude Code, Antigravity or Codex."""


@pytest.mark.quick
def test_each_rule_tool_and_route_has_a_row(tmp_path):
    all_rules = (installer.rules() for installer in installers({"HOME": str(tmp_path)}).values())
    names = {name for rules in all_rules if rules for name in rules.names} - {"Skill(sotbus:sotbus)"}
    allowed = {found[found.lastindex] if (found := RULE.fullmatch(name)) else name for name in names}
    assert allowed == {*COMMAND_ROWS, *TOOL_ROWS}
    assert {tool.operation.name for tool in TOOLS} == set(TOOL_ROWS)
    assert {f"{route.method} {route.path}" for route in ROUTES} == set(ROUTE_ROWS)
    commands = {f"sotbus {name}" for name in COMMANDS}
    assert {command for command in commands if command.startswith(tuple(COMMAND_ROWS))} <= set(COMMAND_ROWS)


class Box:
    """A node on which sessions, a subagent, a service, a script and the person have mail with the secret."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.place = Place(nodes)
        self.agents = []
        self.stranger = self.start(Claude, "stranger", 1)
        self.writer = self.start(Claude, "writer", 2)
        self.stranger.hook("subagent-start", agent_id="b1")
        self.place.service("sink")
        _, self.guard = self.place.service("guard")
        self.names = []
        self.ids = []
        for name in ("stranger", "@stranger", conversation(1), f"{conversation(1)}/b1", "guard", "human"):
            self.plant(name)
        self.answer(self.send("--key", "question", "stranger", SECRET))
        self.anonymous_id = self.send("--from", "cron", "--key", "nightly", "stranger", SECRET)
        self.answer(self.anonymous_id)
        self.finished = self.start(Claude, "finished", 4)
        self.finished.hook("turn-end", last_assistant_message=f"{SECRET} as last words")
        dialog = {"hook_event_name": "PermissionRequest", "tool_name": "Bash", "tool_input": {"command": SECRET}}
        blocked = self.start(Claude, "blocked", 5)
        blocked.hook("prompt")
        blocked.hook("blocked", **dialog)
        self.names += ["finished", "blocked"]

    def start(self, kind, name, number):
        self.agents.append(Agent(self.nodes, kind.harness, name))
        session = kind(self, self.agents[-1], conversation(number))
        session.extra = {"SOT_COMM_NAME": name}
        session.hook("start")
        return session

    def send(self, *words):
        status, out, errors = self.writer.run("send", "--json", *words)
        assert status == 0, errors
        return json.loads(out)["id"]

    def plant(self, name):
        self.names.append(name)
        self.ids.append(self.send(name, SECRET))

    def answer(self, question):
        assert self.stranger.run("ack", question, SECRET)[0] == 0
        status, out, errors = self.stranger.run("reply", "--json", question, SECRET)
        assert status == 0, errors
        self.ids += [question, json.loads(out)["id"]]

    def fill(self, row):
        """Yield a row with each combination of the values that it names."""
        lines = [line for path in self.nodes.base.rglob("*.jsonl") for line in path.read_bytes().splitlines()]
        messages = [parse_message(line, "") for line in lines if SECRET.encode() in line]
        values = {
            "{name}": self.names,
            "{id}": self.ids,
            "{rest}": [f"{fingerprint(message)}.0" for message in messages if message.id in self.ids],
            "{pid}": [str(self.stranger.agent.process.pid)],
            "{position}": [message["position"] for message in self.guard.get("/v1/inbox").body["messages"][:1]],
        }
        text = json.dumps(row)
        named = [key for key in values if key in text]
        for chosen in product(*(values[key] for key in named)):
            filled = text
            for key, value in zip(named, chosen, strict=True):
                filled = filled.replace(key, value)
            yield json.loads(filled)

    def list_states(self):
        """Return whether each planted message was read, acknowledged or answered."""
        receipts = [self.writer.run("message", "--json", message_id)[1] for message_id in self.ids]
        return [[fact["state"] for fact in json.loads(receipt).get("facts", ())] for receipt in receipts]


@pytest.fixture
def box(nodes):
    made = Box(nodes)
    yield made
    for agent in made.agents:
        kill(agent)


class Caller:
    """An agent, or its subagent ``a1``, which then must not see the mail of its parent or its sibling either."""

    def __init__(self, box, kind, subagent):
        self.session = box.start(kind, "caller", 3)
        self.subagent = subagent
        own = self.session.conversation
        if subagent:
            for agent_id in (subagent, "a2"):
                self.session.hook("subagent-start", agent_id=agent_id)
            for name in ("caller", own, f"{own}/a2"):
                box.plant(name)
            box.names.append("a2")
            box.answer(json.loads(self.session.run("send", "--json", "stranger", SECRET)[1])["id"])
        box.send(f"{own}/{subagent}" if subagent else "caller", OWN_TEXT)

    def run(self, line):
        """Run a command as the agent program would, and return all its output."""
        session = self.session
        environ = {session.variable: session.conversation}
        program = shlex.join(OWN)
        script = f'sotbus() {{ {program} "$@"; }}; {line}; :'  # the shell stays, as Claude Code's does
        if session.harness == "codex":
            environ["CODEX_THREAD_ID"] = self.subagent or session.conversation
        elif self.subagent:
            script = self._mark(script)
        return "".join(session.agent.command("sh", "-c", script, **environ)[1:])

    def _mark(self, command):
        given = {"agent_id": self.subagent, "tool_name": "Bash", "tool_input": {"command": command}}
        group = ClaudeHarness().installer(self.session.desk.nodes.environ()).hooks()["PreToolUse"][-1]
        hook_input = json.dumps(self.session.hook_input() | given)
        output = self.session.agent.command("sh", "-c", group["hooks"][0]["command"], stdin=hook_input)[1]
        return json.loads(output)["hookSpecificOutput"]["updatedInput"]["command"]

    def use(self, calls):
        """Call MCP tools, and return their results."""
        session = self.session
        if session.harness == "codex":
            meta = {"sessionId": session.conversation, "threadId": self.subagent, "callId": "t1"}
        else:
            meta = {"claudecode/toolUseId": "t1"}
        if self.subagent:
            session.hook("subagent-tool", agent_id=self.subagent, tool_use_id="t1")
        stdin = json.dumps([(name, given, meta) for name, given in calls])
        environ = {session.variable: session.conversation}
        status, out, errors = session.agent.command(OWN[0], "-c", CLIENT, OWN[1], stdin=stdin, **environ)
        assert status == 0, errors
        return json.loads(out)


CALLERS = pytest.mark.parametrize(
    ("kind", "subagent"),
    [(Claude, ""), (Claude, "a1"), (Codex, "a1")],
    ids=["agent", "claude-subagent", "codex-subagent"],
)


def check_results(attempts, results):
    """Check that the caller was shown its own mail, and no other."""
    outputs = list(zip(attempts, map(str, results), strict=True))
    assert [attempt for attempt, output in outputs if SECRET in output] == []
    assert OWN_TEXT in str(results)
    outdated = [attempt for attempt, output in outputs if re.search("usage: sotbus|unknown argument", output)]
    assert outdated == []


@pytest.mark.slow
@CALLERS
def test_allowed_commands_show_only_own_mail(box, kind, subagent):
    caller = Caller(box, kind, subagent)
    before = box.list_states()
    lines = [f"{name} {filled}" for name, rows in COMMAND_ROWS.items() for row in rows for filled in box.fill(row)]
    lines = [line.replace("comm-poll.sh", "sotbus comm poll") for line in lines]
    separator = "--next--"
    check_results(lines, caller.run(f"exec 2>&1; {f'; echo {separator}; '.join(lines)}").split(separator))
    assert box.list_states() == before


@pytest.mark.slow
@CALLERS
def test_tools_show_only_own_mail(box, kind, subagent):
    caller = Caller(box, kind, subagent)
    before = box.list_states()
    calls = [(name, filled) for name, rows in TOOL_ROWS.items() for row in rows for filled in box.fill(row)]
    check_results(calls, caller.use(calls))
    assert box.list_states() == before


@pytest.mark.slow
@CALLERS
def test_the_rule_for_jobs_shows_only_own_logs(box, gated, kind, subagent):
    caller = Caller(box, kind, subagent)
    others = gated(box.stranger, "--to", "caller")
    others.log.write_text(SECRET)
    gated(caller.session).finish(f"echo {OWN_TEXT}")
    rows = [row.format(host=NODE, supervisor=others.supervisor) for row in JOB_ROWS]
    lines = [f"sotbus {row}" for row in (*rows, "jobs log 2 --follow")]
    check_results(lines, caller.run(f"exec 2>&1; {'; echo --next--; '.join(lines)}").split("--next--"))


@pytest.mark.slow
def test_an_agent_that_asked_is_not_told_the_last_words(box):
    caller = Caller(box, Claude, "")
    question = json.loads(caller.run("sotbus send --json --expect 1h finished text 2>/dev/null"))["id"]
    asks = ["ask --key plain finished text", "ask --key json --json finished text"]
    for line in asks:
        caller.run(f"sotbus {line.replace('ask', 'ask --wait 0.01s')}")
    box.finished.hook("prompt")
    box.finished.poll()
    box.finished.hook("turn-end", last_assistant_message=SECRET)
    box.finished.hook("turn-end", stop_hook_active=True)  # after the reminder
    until(lambda: "turn_ended" in caller.run(f"sotbus message --json {question}"))

    lines = [*asks, f"message {question}", f"message --json {question}", f"thread {question}", "poll", "log --json"]
    calls = [("ask", {"to": "finished", "text": "text", "idempotency_key": "plain"}), ("message", {"id": question})]
    results = [caller.run(f"sotbus {line}") for line in lines] + caller.use(calls)
    check_results(lines + calls, results)
    assert "ended its turn" in results[0]


def test_the_person_is_shown_the_planted_words_and_dialog(box):
    for name in ("finished", "blocked"):
        assert SECRET in box.nodes.command("show", name).stdout


@pytest.mark.slow
def test_routes_show_only_own_mail(box):
    """The ID of an anonymous message is the key to its replies, so only the service tries that one."""
    _, service = box.place.service("caller")
    box.send("caller", OWN_TEXT)
    before = box.list_states()
    attempts, results = [], []
    for route, rows in ROUTE_ROWS.items():
        for row in rows:
            for (method, path, more), client in product(box.fill([*route.split(), row]), (service, box.place.anybody)):
                if client is not service and box.anonymous_id in path:
                    continue
                attempts.append((method, path, more))
                if method == "POST":
                    results.append(client.post(path, more))
                elif path == "/v1/events" and client is service:
                    results.append(next(client.events()))
                else:
                    results.append(client.get(path + more))
    check_results(attempts, results)
    assert box.list_states() == before


@pytest.mark.quick
@pytest.mark.parametrize("kind", [Claude, Codex])
def test_a_subagent_leaves_its_parents_mail_unread(box, kind):
    caller = Caller(box, kind, "a1")
    check_results(["poll"], [caller.run("sotbus log; sotbus poll")])
    assert caller.session.poll() == [SECRET] * 3


def test_the_id_of_a_removed_question_does_not_open_its_thread(box):
    """The recipient's mailbox is gone and the record of the send has expired, but the asker still has the reply."""
    box.answer(box.send("--id", "deploy", conversation(1), SECRET))
    box.place.node.end()
    state = box.nodes.base / "state/sotbus"
    for path in (state / f"mail/instance/{conversation(1)}.jsonl", *state.rglob("messages.db*")):
        path.unlink()
    with closing(sqlite3.connect(state / "node.db")) as database, database:
        database.executescript("DELETE FROM sends; DELETE FROM filings")
    box.nodes.serve()
    caller = Caller(box, Claude, "")
    output = caller.run("sotbus send --id deploy sink text; sotbus thread deploy")
    assert SECRET not in output
    assert "already in use" in output
