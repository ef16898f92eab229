"""The survey's cases. Each begins its name with what it covers, such as ``sotbus log`` or ``MCP inbox``."""

from __future__ import annotations

import asyncio
import json
import shlex
import shutil
import time
from collections.abc import Callable, Sequence
from functools import partial
from importlib.util import find_spec
from typing import Any, NamedTuple

import sotbus
import sotbus.aio
from benchmarks.agent_place import SOTBUS, Ran
from benchmarks.harness import sized, skip
from benchmarks.node_place import USER
from benchmarks.survey.user import TEXT, TOPIC, User
from sotbus.config.key_file import KeyPair

Action = Callable[[], object]

IDLE_S = sized(2.0, 0.0)
AFTERMATH_S = sized(4.0, 0.0)

NOT_TIMED = {
    "sotbus notify": "it needs a server to notify, and reads only the config",
}
"""The reason for each command, method, route or tool that has no case."""

_ASKS_ALL = 3.0
"""A name or topic is looked for on each box that is up: twelve after a year, and one on the fresh box."""

KNOWN_GROWTH = {
    "Python send worker-1": _ASKS_ALL,
    "Python gather": _ASKS_ALL,
    "Python resolve": _ASKS_ALL,
    "HTTP GET /v1/resolve ?to=worker-1": _ASKS_ALL,
    "MCP send to=worker-1": _ASKS_ALL,
    "MCP resolve to=worker-1": _ASKS_ALL,
    "Python publish": _ASKS_ALL,
    "sotbus jobs, by a script": _ASKS_ALL,
    "Python recipients name=echo": 4.0,  # it asks each box too, and compares the names of all past sessions
    "Python history": 3.0,  # it reads more messages
    # These open every mailbox, or search all of a session's.
    "sotbus human feed, by a script": 3.0,
    "sotbus human feed {agent}, by a script": 3.0,
    "sotbus human feed --follow": 4.0,
    "sotbus human feed --thread {old}, by a script": 4.0,
    "sotbus log --since 1m": 4.0,
    "sotbus log --thread {old}": 4.0,
    "sotbus unlink --yes --local someone.guest, by a script": 3.0,  # it rewrites the peers file
}
"""The cases that cost more after a year although their result is no larger, each with its own limit of that ratio."""


class Case(NamedTuple):
    name: str
    prepare: Callable[[User], Action]
    """Called before each round. What it returns is timed, and raises if the result is wrong."""
    grows: bool = False
    """Whether the result grows with the box, or the task is to count, search or check something that does."""
    needs: Sequence[str] = ()
    """Programs."""

    def is_possible(self) -> bool:
        missing = [
            program
            for program in self.needs
            if not shutil.which(program) and not shutil.which(program, path="/usr/sbin")
        ]
        if self.name.startswith("MCP") and not find_spec("mcp"):
            missing.append("the extra 'mcp'")
        if missing:
            skip(self.name, " and ".join(missing))
        return not missing


def _check(result: object, expect: str) -> None:
    if expect not in str(result):
        raise RuntimeError(f"expected {expect!r} in {str(result)[-2000:]!r}")


def _check_status(ran: Ran, status: int) -> None:
    if ran.status != status:
        raise RuntimeError(f"expected status {status}, got {ran.status}: {ran.output[-2000:]}")


def _title(words: str, who: str) -> str:
    plain = " ".join(word for word in words.split() if "=" not in word)
    return plain + {"script": ", by a script", "behind": ", with a backlog"}.get(who, "")


def command(
    words: str,
    expect: str,
    who: str = "agent",
    *,
    before: Sequence[str] = (),
    after: Sequence[str] = (),
    status: int = 0,
    grows: bool = False,
    needs: Sequence[str] = (),
) -> Case:
    """A command. Those in ``before`` and ``after`` are not timed."""

    def prepare(user: User) -> Action:
        if who == "behind":
            user.rewind()
        for line in before:
            _check_status(user.run(who, shlex.split(user.fill(line))), 0)
        filled = shlex.split(user.fill(words))

        def action() -> None:
            ran = user.run(who, filled)
            for line in after:
                user.later(partial(user.run, who, shlex.split(user.fill(line))))
            _check_status(ran, status)
            _check(ran.output, expect)

        return action

    return Case(f"sotbus {_title(words, who)}", prepare, grows, needs)


def hook(event: str, who: str = "agent", expect: str = "", **fields: str) -> Case:
    def prepare(user: User) -> Action:
        agent = user.callers[who]
        given = json.dumps({"session_id": agent.id, "cwd": str(agent.project), "background_tasks": [], **fields})
        if who == "agent":
            agent.run(SOTBUS, "poll", "--json")
        elif who == "newcomer":
            agent.hook("start", source="resume")
        else:
            user.rewind()
            agent.hook("prompt")

        def action() -> None:
            output = user.run(who, ["hook", event, "--harness", "claude"], given).output
            if "sotbus hook:" in output:
                raise RuntimeError(output)
            _check(output, expect)

        return action

    return Case(f"sotbus hook {_title(event, who)}", prepare)


def following(words: str) -> Case:
    """A command that does not end, until it has printed the agent's newest message."""

    def prepare(user: User) -> Action:
        mark = user.new
        user.bus.send(user.agent, mark)
        return partial(user.follow, shlex.split(user.fill(words)), mark)

    return Case(f"sotbus {words}", prepare)


def python(
    name: str,
    call: Callable[..., object],
    expect: str,
    given: Callable[[User], object] | None = None,
    *,
    grows: bool = False,
) -> Case:
    """A call, which gets the user and what ``given`` has returned for it."""

    def prepare(user: User) -> Action:
        arguments = [given(user)] if given else []
        return lambda: _check(call(user, *arguments), expect)

    return Case(f"Python {name}", prepare, grows)


def http(
    route: str, expect: str, *, id: str = "", query: str = "", service: str = "guard", grows: bool = False, **body: str
) -> Case:
    def prepare(user: User) -> Action:
        if service == "queue":
            user.rewind()
        method, path = route.replace("{id}", id).split()
        path = user.fill(path + query)
        text = json.dumps({name: user.fill(value) for name, value in body.items()}) if method == "POST" else ""
        return lambda: _check(user.http(method, path, text, service), expect)

    return Case(f"HTTP {route} {query or body.get('to', '')}".strip(), prepare, grows)


def tool(name: str, expect: str, who: str = "agent", *, grows: bool = False, **arguments: Any) -> Case:
    def prepare(user: User) -> Action:
        client = user.mcp(who)
        if who == "behind":
            user.rewind()
        filled = {key: user.fill(value) if isinstance(value, str) else value for key, value in arguments.items()}
        return lambda: _check(user.call_tool(client, name, filled), expect)

    shown = [f"{key}={value}" for key, value in arguments.items() if key != "text"]
    return Case(f"MCP {' '.join([name, *shown])}{_title('', who)}", prepare, grows)


def _received(user: User) -> sotbus.Message:
    """Return a new message to the surveyor's bus."""
    user.sink.send("surveyor", TEXT)
    with user.bus.poll() as messages:
        return messages[-1]


def _poll(user: User, _: object) -> str:
    with user.bus.poll() as messages:
        return messages[-1].text


def _poll_backlog(user: User, _: object) -> bool:
    with user.sink.poll() as messages:
        return len(messages) >= 300


def _next_of_backlog(user: User, _: object) -> str:
    mail = user.sink.messages(wait_s=0)
    message = next(mail)
    mail.confirm()
    return message.to


def _open_bus(user: User) -> str:
    with user.open_bus("visitor") as bus:
        return bus.handle


def _send_without_a_bus(user: User) -> object:
    with user.inside():
        return sotbus.send("worker-1", TEXT, sender="trainer")


def _monitor(user: User, call: Callable[[sotbus.aio.Monitor], Any]) -> object:
    with user.inside():
        return asyncio.run(call(sotbus.aio.Monitor()))


def _serve_one(user: User, _: object) -> str:
    """Begin to serve, until the first request."""

    def stop(_: sotbus.Message) -> None:
        raise KeyboardInterrupt

    try:
        user.sink.serve(stop)
    except KeyboardInterrupt:
        return "served"
    return ""


def set_up(case: Case, name: str) -> Case:
    """A case that needs a node that ``setup`` has started, and may restart it."""

    def prepare(user: User) -> Action:
        user.set_up()
        prepared = case.prepare(user)
        user.find_node()

        def action() -> None:
            prepared()
            user.find_node()

        return action

    return case._replace(name=name, prepare=prepare)


def with_aftermath(case: Case) -> Case:
    """A case that includes the node's later checks. Otherwise these would count only where the case itself is slow."""

    def prepare(user: User) -> Action:
        time.sleep(AFTERMATH_S)  # those of the previous round
        prepared = case.prepare(user)

        def action() -> None:
            prepared()
            time.sleep(AFTERMATH_S)

        return action

    return case._replace(prepare=prepare)


_TRUST = f"keys trust someone.guest {shlex.quote(KeyPair.new().public).replace('{', '{{').replace('}', '}}')} --no-view"
_SPAWN = "TMUX_TMPDIR={home} spawn {home} --name spawned --task hello -- sleep 60"
_DESPAWN = "TMUX_TMPDIR={home} despawn spawned"
_LINK = f"PATH={{with_ssh}} link --yes --address 127.0.0.1 --remote-command {shlex.quote(SOTBUS)} up0"
_SSH = ("ssh", "sshd")

CASES = (
    # Sending
    command("send worker-1 '{text}'", "delivered"),
    command("send @worker-1 '{text}'", "filed"),
    command("send --id {new} @worker-1 '{text}'", "filed"),
    command("send --key {new} worker-1@box '{text}'", "delivered"),
    command("send --expect 1h {behind} '{text}'", "delivered"),
    command("send worker-0@up0 '{text}'", "delivered"),
    command("send api-down0@down0 '{text}'", "held"),
    command("send human '{text}'", "delivered"),
    command("send wroker-1 '{text}'", "worker-1", status=1),
    command("send worker-1 '{text}'", "delivered", "script"),
    command("send --topic {topic} '{text}'", "delivered", status=1),
    command("send --all --node up0 '{text}'", "delivered"),  # all sessions of this box would exceed the rate limit
    command("comm send @worker-1 '{text}'", "filed"),
    command("ask --wait 1m echo '{text}'", TEXT),
    command("reply {question} '{text}'", "delivered"),
    command("reply {ending} '{text}'", "delivered"),
    command("ack {question}", ""),
    command("message {question}", "filed"),
    command("message {old}", "replied"),
    command("held", "down0", "script", before=["send api-down0@down0 hello"]),
    command("held cancel --all", "", "script", before=["send api-down0@down0 hello"]),
    command("mute @worker-1", "", after=["unmute @worker-1"]),
    command("unmute @worker-1", "", before=["mute @worker-1"]),
    command("mutes", ""),
    # Reading
    command("poll", "hello", before=["poll --json", "send {agent} hello"]),
    command("poll", "more", "behind"),
    command("unread", " "),
    command("unread", " ", "behind", grows=True),
    command("log", "hello", before=["send {agent} hello"]),
    command("log", "*", "behind"),
    command("log --since 1m", "hello", before=["send {agent} hello"]),
    command("log --thread {old}", " "),
    command("log --grep 'no such text'", "", grows=True),
    command("log --all", " ", grows=True),
    command("comm log", " "),
    command("thread {old}", " "),
    command("export {home}/{new}", " ", grows=True),
    command("export --thread {old} {home}/{new}", " "),
    following("watch --unread {agent}"),
    command("human", "hello", "script", before=["human --json", "send human hello"]),
    command("human log", " ", "script"),
    command("human send worker-1 '{text}'", "delivered", "script"),
    command("human feed", "->", "script"),
    command("human feed {agent}", "->", "script"),
    command("human feed --thread {old}", "->", "script"),
    command("human feed --grep 'no such text'", "", "script", grows=True),
    following("human feed --follow"),
    # Hooks
    hook("start", expect="Your address", source="resume"),
    hook("prompt"),
    hook("tool", tool_name="Bash"),
    hook("turn-end"),
    hook("subagent-start", agent_id="a1", agent_type="reviewer"),
    command("inbox --for reviewer", "hello", before=["send {id}/reviewer@box hello"]),
    hook("subagent-end", agent_id="a1"),
    hook("end", "newcomer", reason="other"),
    hook("start", "newcomer", "Your address", source="resume")._replace(name="sotbus hook start, without a past"),
    hook("start", "behind", "Your address", source="resume"),
    hook("tool", "behind", tool_name="Bash"),
    hook("turn-end", "behind"),
    # Jobs
    command("jobs", "succeeded"),
    command("jobs", "succeeded", "script"),
    command("jobs --json", "succeeded", "script", grows=True),
    command("jobs log {job}", "done", "script"),
    command("run -- true", "started job"),
    command("track pid:{pid}", "job"),
    # Sessions
    command("join joiner", "joiner", "newcomer", before=["leave"]),
    command("leave", "", "newcomer", before=["join joiner"]),
    command("register --label {new}", "", "newcomer"),
    command("release", "", "newcomer", before=["register"]),
    command("whoami", "handle"),
    command("whoami", "handle", "behind", grows=True),
    command("status working '{text}'", ""),
    command("resolve worker-1", "worker-1"),
    command("recipients", "worker-1", grows=True),
    command("recipients --name echo", "echo"),
    command("list", "worker-1", grows=True),
    command("show {agent}", "api", "script"),
    command("show {behind}", "unread", "script"),
    command("show worker-0@up0", "worker-0", "script"),
    command("pause worker-1", "", "script", after=["resume worker-1"]),
    command("resume worker-1", "", "script", before=["pause worker-1"]),
    command("pause worker-0@up0", "", "script", after=["resume worker-0@up0"]),
    command("service", "guard"),
    command("service register spare --token", "", "script", after=["service release spare"]),
    command(_SPAWN, "spawned", "script", after=[_DESPAWN], needs=["tmux"]),
    command(_DESPAWN, "spawned", "script", before=[_SPAWN], needs=["tmux"]),
    # Administration
    command("top --once", "worker-1", "script", grows=True),
    command("top --json", "worker-1", "script", grows=True),
    command("doctor", "checks", "script", status=1, grows=True),
    command("doctor --all", "up0", "script", status=1, grows=True),
    command("node", "up0", "script", grows=True),
    command("peers", "up0", "script", grows=True),
    command("peers up0", "up0", "script"),
    command("prune", "", grows=True),
    command("prune --all", "", "script", grows=True),
    command("prune --addresses", "", "script", grows=True),
    command("prune --rows", "", "script", grows=True),
    command("prune --ended", "", "script", grows=True),
    command("init", "", "script"),
    command("serve --check", "running node", "script"),
    command("config show", "sender_per_min", "script"),
    command("hooks status", "", "script"),
    command("plugins", "zmq", "script"),
    command("completion handles", "worker-1", "script", grows=True),
    command("mcp config json", "mcp", "script"),
    command("bridge", "", "script"),
    command("keys show", "trust", "script"),
    command(_TRUST, "", "script", after=["keys trust someone.guest --remove"])._replace(name="sotbus keys trust"),
    command("unlink --yes --local someone.guest", "", "script", before=[_TRUST]),
    # Python
    python("open_bus", _open_bus, "visitor"),
    python("sotbus.send", _send_without_a_bus, "delivered"),
    python("send worker-1", lambda user: user.bus.send("worker-1", TEXT), "delivered"),
    python("send worker-1@box", lambda user: user.bus.send("worker-1@box", TEXT), "delivered"),
    python("send @worker-1", lambda user: user.bus.send("@worker-1", TEXT), "filed"),
    python("send worker-0@up0", lambda user: user.bus.send("worker-0@up0", TEXT), "delivered"),
    python("ask echo", lambda user: user.bus.ask("echo", TEXT, 60), TEXT),
    python("ask echo@box", lambda user: user.bus.ask("echo@box", TEXT, 60), TEXT),
    python("publish", lambda user: user.bus.publish(TOPIC, TEXT), "delivered"),
    python("gather", lambda user: user.bus.gather("echoes", TEXT, 60), TEXT),
    python("reply", lambda user, message: user.bus.reply(message, TEXT), "delivered", _received),
    python("ack", lambda user, message: user.bus.ack(message), "None", _received),
    python("receipt", lambda user, sent: user.bus.receipt(sent), "filed", lambda user: user.question),
    python("poll", _poll, TEXT, lambda user: user.sink.send("surveyor", TEXT)),
    python("poll, with a backlog", _poll_backlog, "True", User.rewind, grows=True),
    python("messages, with a backlog", _next_of_backlog, "sink", User.rewind),
    python("track", lambda user: user.bus.track(f"pid:{user.pid}"), "JobInfo"),
    python("resolve", lambda user: user.bus.resolve("worker-1"), "Recipient"),
    python("recipients", lambda user: user.bus.recipients(), "worker-1", grows=True),
    python("recipients name=echo", lambda user: user.bus.recipients(name="echo"), "echo"),
    python("list", lambda user: user.bus.list(), "worker-1", grows=True),
    python("overview", partial(_monitor, call=lambda monitor: monitor.overview()), "worker-1", grows=True),
    python("history", partial(_monitor, call=lambda monitor: monitor.history(f"guard@{USER}.box")), "text"),
    # HTTP
    http("POST /v1/messages", "delivered", to="worker-1", text="{text}"),
    http("POST /v1/messages", "delivered", to="worker-1@box", text="{text}"),
    http("GET /v1/messages/{id}", "replied", id="{posted}"),
    http("GET /v1/messages/{id}/replies", TEXT, id="{posted}"),
    http("POST /v1/messages/{id}/replies", "delivered", id="{request}", text="{text}"),
    http("POST /v1/messages/{id}/ack", "", id="{request}"),
    http("GET /v1/recipients", "worker-1", grows=True),
    http("GET /v1/resolve", "worker-1", query="?to=worker-1"),
    http("GET /v1/inbox", "position", service="queue"),
    http("POST /v1/inbox/confirm", "", service="queue", position="{position}"),
    http("GET /v1/events", "text", service="queue"),
    http("GET /v1/node", "up0", grows=True),
    http("GET /healthz", "ok"),
    http("GET /metrics", "sotbus_stalls", grows=True),
    http("GET /v1/openapi.json", "openapi"),
    # MCP
    tool("list", "worker-1", grows=True),
    tool("inbox", "text", "behind"),
    tool("send", "delivered", to="worker-1", text="{text}"),
    tool("send", "delivered", to="{behind}@box", text="{text}"),
    tool("ask", TEXT, to="echo", text="{text}"),
    tool("reply", "delivered", id="{question}", text="{text}"),
    tool("ack", "", id="{question}"),
    tool("message", "replied", id="{old}"),
    tool("track", "pid", job="pid:{pid}"),
    tool("topics", "parsers", topics="parsers"),
    tool("resolve", "worker-1", to="worker-1"),
    tool("node", "up0", grows=True),
    # By now the node has finished the work of its start.
    Case("the idle node", lambda _: partial(time.sleep, IDLE_S), grows=True),
    # These disturb the box, and so come last.
    python("serve, with a backlog", _serve_one, "served", User.rewind, grows=True),
    python("broadcast", lambda user: user.bus.broadcast(TEXT), "worker-1", grows=True),
    with_aftermath(command("pause --all --node box", "", "script", after=["resume --all --node box"], grows=True)),
    set_up(command("node restart", "", "script", grows=True), "sotbus node restart"),
    set_up(command("PATH={home} setup --yes --no-systemd", "", "script"), "sotbus setup, again"),
    set_up(command(_LINK, "up0", "script", before=[_LINK], needs=_SSH), "sotbus link up0, again"),
    set_up(command("PATH={with_ssh} on up0 node", "up0", "script", before=[_LINK], needs=_SSH), "sotbus on up0 node"),
)
