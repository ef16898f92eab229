"""The same 200 requests at every door: over HTTP, over MCP, on ``agent.sock`` and on the command line.

Each must find the same recipient, refuse with the same code, and write the same text.
"""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from support.agents import NODE, OWN, Agent, Bench, U, V
from support.http_client import HttpClient
from support.mcp_client import use
from support.node_world import NodeWorld
from support.subagents import Parent, parent

pytestmark = pytest.mark.slow

W = "7c9e6679-7425-40de-944b-e07fc1f90ae7"
GONE = "11111111-2222-4333-8444-555555555555"

TARGETS = (
    *(V, V.upper(), f"{V}@{NODE}", f"{V}@vm", f"{V}@elsewhere", f"{V}~2", f"{V}~1", W, f"{W}~2", GONE),
    *("guard", "GUARD", f"guard@{NODE}", "down", "two", "design", "twins", "nobody", "anon", "xmsg"),
    *(f"{V}/reviewer", f"{V}/nobody", "svc:guard", "a@b@c", "two@vm"),
)
"""Sessions that are live, parked, forked and gone, services that are up and down, handles, labels, and what is none."""

VARIANTS: tuple[dict[str, Any], ...] = (
    {"text": "plain"},
    {"text": "with a key", "idempotency_key": ""},
    {"text": "with a key", "idempotency_key": ""},
    {"text": "another text", "idempotency_key": ""},
    {"text": "two\nlines, \u202e and \x1b[31m", "expires": "2h"},
    {"text": "quietly", "quiet": True},
    {"text": ""},
    {"text": "x" * 262_145},
)

ASK = """\
import json, sys
from support.node_world import Wire
with Wire(sys.argv[1]) as wire:
    wire.greet()
    asked = [wire.ask("send", one) for one in json.load(sys.stdin)]
print(json.dumps(asked))
"""

Outcome = tuple[str, str]
"""``delivered`` or ``queued`` and an address; or a refusal's code and nothing."""


def requests(door: str = "") -> Iterator[dict[str, Any]]:
    """:param door: keys of its own, since all but one have the same sender."""
    for target in TARGETS:
        for variant in VARIANTS:
            key = {"idempotency_key": f"key {door}"} if "idempotency_key" in variant else {}
            yield {"to": target, **variant, **key}


def outcome(found: dict[str, Any]) -> Outcome:
    if "error" in found:
        return str(found.get("code") or found["error"]), ""
    return found["outcome"], found["to"]["address"]


def over_http(path: str) -> list[Outcome]:
    client = HttpClient(path)
    return [outcome(client.post("/v1/messages", {"from": "a script", **one}).body) for one in requests()]


def over_mcp(agent: Parent) -> list[Outcome]:
    found = use(agent, *(("send", one) for one in requests("mcp")))
    return [(one.partition(":")[0], "") if isinstance(one, str) else outcome(one) for one in found]


def on_the_socket(agent: Parent) -> list[Outcome]:
    names = {"idempotency_key": "key", "expires": "expires_s"}
    asked = [
        {names.get(name, name): 7200 if name == "expires" else one[name] for name in one} for one in requests("socket")
    ]
    status, out, errors = agent.command(sys.executable, "-c", ASK, agent.path, stdin=json.dumps(asked))
    assert status == 0, errors
    return [outcome(one) for one in json.loads(out)]


def on_the_command_line(agent: Parent) -> list[Outcome]:
    return [on_one_line(agent, one) for one in requests("line")]


def on_one_line(agent: Parent, one: dict[str, Any]) -> Outcome:
    words = ["--json"]
    words += ["--key", one["idempotency_key"]] if "idempotency_key" in one else []
    words += ["--expires", one["expires"]] if "expires" in one else []
    words += ["--quiet"] if "quiet" in one else []
    _, out, errors = agent.command(*OWN, "send", *words, one["to"], "-", stdin=one["text"])
    return outcome(json.loads(out or errors))


@pytest.mark.spec("X18")
def test_the_same_requests_have_the_same_outcome_on_every_interface(nodes: NodeWorld) -> None:
    (nodes.config / "sotbus").mkdir(parents=True)
    config = "[http]\nsocket = true\n[limits]\nsender_per_min = 1000000\nanonymous_per_min = 1000000\n"
    (nodes.config / "sotbus" / "vm.toml").write_text(config)
    bench = Bench(nodes)
    try:
        one = people(bench)
        path = str(nodes.socket.parent / "http.sock")
        by_handle = {"to": "@two", "text": "x"}  # not in TARGETS: a plain command files it without the node
        for sent in (HttpClient(path).post("/v1/messages", by_handle).body, one.ask("send", **by_handle)):
            assert outcome(sent) == ("delivered", "@two")
        doors: dict[str, Callable[[], list[Outcome]]] = {
            "http": lambda: over_http(path),
            "mcp": lambda: over_mcp(one),
            "agent.sock": lambda: on_the_socket(one),
            "command line": lambda: on_the_command_line(one),
        }
        found, written = {}, {}
        before = lines(bench)
        for name, ask in doors.items():
            found[name] = ask()
            now = lines(bench)
            written[name], before = now - before, now
    finally:
        for agent in bench.agents:
            agent.end()
    assert written["http"]
    first = found.pop("http")
    assert len(first) == 200
    for name, others in found.items():
        for request, ours, theirs in zip(requests(), first, others, strict=True):
            assert ours == theirs, (name, request["to"], request["text"][:20])
    assert all(each == written["http"] for each in written.values())
    codes = {code for code, _ in first}
    assert codes >= {
        "delivered",
        "queued",
        "bad_request",
        "not_found",
        "unknown_node",
        "ambiguous",
        "gone",
        "unavailable",
    }
    assert codes >= {"too_large", "conflict"}


def people(bench: Bench) -> Parent:
    """Everybody whom the targets name; returns the session that sends."""
    one, two = parent(bench), parent(bench, "two", V)
    parent(bench, "fork", V)
    two.ask("turn", action="begin", agent_id="a1", name="reviewer")
    assert two.run("service", "register", "guard")[0] == 0
    parked, gone = parent(bench, "parked", W), bench.agent("pi", "gone")
    assert gone.run("register", "--conversation", GONE)[0] == 0
    down = bench.agent(folder="down")
    assert down.run("register", "--conversation", "9" * 8 + U[8:])[0] == 0
    assert down.run("service", "register", "down")[0] == 0
    for label, count in (("design", 1), ("twins", 2)):
        for number in range(count):
            agent: Agent = bench.agent(folder=f"{label}{number}")
            assert agent.run("register", "--label", label)[0] == 0
    for ended in (parked, gone, down):
        ended.end()
    return one


def lines(bench: Bench) -> Counter[tuple[str, ...]]:
    """Every line that is filed: the mailbox, its text, and which fields it has."""
    found: Counter[tuple[str, ...]] = Counter()
    mail = bench.nodes.base / "state" / "sotbus" / "mail"
    for path in (*mail.glob("*/*.jsonl"), *(bench.nodes.home / "inbox").glob("*.jsonl")):
        for line in path.read_text().splitlines():
            value = json.loads(line)
            fields = set(value["sotbus"])
            if "exp" in fields:  # over HTTP, an expiry also marks a question
                fields.discard("ask")
            found[path.stem, value["to"], value["msg"], *sorted(fields)] += 1
    return found
