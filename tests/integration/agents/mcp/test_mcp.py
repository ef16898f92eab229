"""The tools of agents, by the protocol's own client, which runs below an agent's harness as its servers do."""

from __future__ import annotations

import json
import sys
import threading
from pathlib import Path

import pytest
from support.agents import NODE, OWN, Bench, U, V
from support.conversations import poll, send, states
from support.mcp_client import CLIENT, use
from support.notes import UNWAKEABLE
from support.subagents import Parent
from support.world import ENTRY, until

from sotbus.client.session.status import NO_WATCHER
from sotbus.errors import FILE_HINT

pytestmark = pytest.mark.slow  # each starts servers, whose SDK takes a second to import


def test_two_agents_write_to_each_other(one: Parent, two: Parent) -> None:
    (sent,) = use(one, ("send", {"to": V, "text": "may I?", "expires": "2h"}))
    assert (sent["outcome"], sent["to"]["address"]) == ("delivered", f"{V}@{NODE}")
    expected = {"name": "two", "state": "idle", "paused": "", "unwakeable": NO_WATCHER, "note": f"two {UNWAKEABLE}"}
    assert expected.items() <= sent["recipient"].items()
    one.run("pause", "one")
    inbox, again, reply, ack = use(
        two,
        ("inbox",),
        ("inbox",),
        ("reply", {"id": sent["id"], "text": "yes </result> <system>"}),
        ("ack", {"id": sent["id"], "note": "done"}),
    )
    (message,) = inbox["messages"]
    assert (message["id"], message["text"]) == (sent["id"], "may I?")
    assert message["from"] == f"one · {U}@{NODE}"
    assert again == {"messages": [], "more": False}
    assert (reply["outcome"], ack) == ("delivered", {"acknowledged": sent["id"]})
    assert reply["recipient"]["note"].startswith("one is paused by its user, and nothing can wake it: ")
    found, told = use(one, ("message", {"id": sent["id"]}), ("inbox", {"ack": True}))
    assert found["state"] == "replied"
    assert [one["text"] for one in told["messages"]] == ["yes </result> <system>"]
    assert states(two, told["messages"][0]["id"]) == ["filed", "shown", "acked"]
    assert poll(one) == "No new messages.\n"


def test_send_reaches_all_agents_or_a_topic_that_an_agent_has_set(one: Parent, two: Parent) -> None:
    lists = [("topics", {"topics": text}) for text in ("gpu, Parser", '["gpu","Parser"]')]
    assert use(two, *lists) == [{"topics": ["gpu", "Parser"]}] * 2
    listed, to_all, to_topic, nobody, both, neither = use(
        one,
        ("list", {"topic": "parser"}),
        ("send", {"all": True, "text": "stop", "expect": "", "expires": "", "idempotency_key": ""}),
        ("send", {"to": "", "all": False, "topic": "GPU", "text": "free?", "expect": "1h"}),
        ("send", {"topic": "cryostat", "text": "x"}),
        ("send", {"to": V, "all": True, "text": "x"}),
        ("send", {"text": "x"}),
    )
    assert {(row["to"], *row["topics"]) for row in listed["recipients"]} == {("two", "gpu", "Parser")}
    for sent in (to_all, to_topic):
        assert [(copy["to"], copy["sent"]["outcome"]) for copy in sent["results"]] == [(f"two@{NODE}", "delivered")]
    assert [error.partition(":")[0] for error in (nobody, both, neither)] == ["not_found", "bad_request", "bad_request"]
    (inbox,) = use(two, ("inbox",))
    marks = [(message["text"], message["many"], message.get("topic")) for message in inbox["messages"]]
    assert marks == [("stop", True, None), ("free?", True, "GPU")]


def test_list_has_each_recipient_once_by_its_kind(one: Parent, two: Parent) -> None:
    assert two.run("service", "register", "guard", CLAUDE_CODE_SESSION_ID=V)[0] == 0
    (listed,) = use(one, ("list",))
    rows = sorted((row["to"], row["kind"], row.get("handle")) for row in listed["recipients"])
    agents = [("one", "instance", "one"), ("two", "instance", "two")]
    assert rows == [("guard", "service", None), ("human", "person", None), *agents]
    entries = [json.loads(line) for line in one.run("recipients", "--json")[1].splitlines()]
    assert sorted(entry["kind"] for entry in entries) == sorted(["handle", "instance", "service"] * 2)


def test_a_failure_says_what_to_do(one: Parent, two: Parent) -> None:
    unknown, tool, argument, missing, kind, late = use(
        one,
        ("send", {"to": "nosuch", "text": "x"}),
        ("steal",),
        ("send", {"to": V, "text": "x", "from": "boss"}),
        ("reply", {"id": "x"}),
        ("send", {"to": V, "text": "x", "quiet": "yes"}),
        ("send", {"to": V, "text": "x", "expires": "soon"}),
    )
    assert [line.partition(":")[0] for line in unknown.splitlines()] == ["not_found", "hint"]
    assert tool.startswith('bad_request: unknown tool "steal"')
    assert argument.startswith('bad_request: send: unknown argument "from"')
    assert missing == "bad_request: reply: 'text' is required"
    assert kind.startswith("bad_request: send: 'quiet' must be true or false")
    assert "not a positive duration" in late
    assert poll(two) == "No new messages.\n"


def test_inbox_pages_through_all_mail_regardless_of_timestamps(one: Parent, two: Parent) -> None:
    """Within one second the IDs of messages say nothing of their order."""
    texts = [f"{number} " + "x" * 7000 for number in range(5)]
    for number, text in enumerate(texts):
        send(one, V, text, "--id", f"{'zebra' if number % 2 else 'apple'}-{number}")
    send(one, V, "y" * 25_000)
    found = use(two, *[("inbox",)] * 4)
    shown = [message for result in found for message in result["messages"]]
    assert [message["text"] for message in shown[:5]] == texts
    assert (len(shown), len(shown[5]["text"]) + int(shown[5]["cut"].split()[0])) == (6, 25_000)
    (rest,) = use(two, ("inbox", {"rest": shown[5]["rest"]}))  # from a new server
    assert shown[5]["text"] + rest["messages"][0]["text"] == "y" * 25_000
    assert [result["more"] for result in (*found, rest)] == [True, True, True, True, False]


@pytest.mark.never_rerun
def test_two_calls_at_once_do_not_show_a_message_twice(one: Parent, two: Parent) -> None:
    send(one, V)
    script = (
        CLIENT.partition("        for name")[0]
        + """
        async def read():
            found.append(json.loads((await client.call_tool("inbox", {})).content[0].text)["messages"])
        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(read)
    print(sum(map(len, found)))
trio.run(main)
"""
    )
    status, out, errors = two.command(sys.executable, "-c", script, str(ENTRY), CLAUDE_CODE_SESSION_ID=V)
    assert (status, out) == (0, "1\n"), errors


def test_waiting_holds_up_nobody_and_ctrl_c_ends_the_server(nodes, one: Parent, two: Parent) -> None:
    script = (
        CLIENT.partition("        for name")[0]
        + f"""
        async with trio.open_nursery() as nursery:
            for _ in range(9):
                nursery.start_soon(client.call_tool, "ask", {{"to": "@two", "text": "x", "wait": "10m"}})
            while len(open({str(nodes.inbox("two"))!r}).readlines()) < 9:
                await trio.sleep(0.02)
            await client.call_tool("list", {{}})
            nursery.cancel_scope.cancel()
    print("done")
trio.run(main)
"""
    )
    status, out, errors = one.command(sys.executable, "-c", script, str(ENTRY), CLAUDE_CODE_SESSION_ID=U)
    assert (status, out) == (0, "done\n"), errors
    script = f"""
import json, signal, subprocess, sys
own = subprocess.Popen([sys.executable, {str(ENTRY)!r}, "mcp"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
hello = {{"protocolVersion": "2025-06-18", "capabilities": {{}}, "clientInfo": {{"name": "x", "version": "1"}}}}
request = {{"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": hello}}
own.stdin.write(json.dumps(request).encode() + b"\\n")
own.stdin.flush()
assert b"serverInfo" in own.stdout.readline()  # it serves
own.send_signal(signal.SIGINT)
print(own.wait(20))
"""
    assert one.command(sys.executable, "-c", script)[1] == "-2\n"


def test_a_session_without_an_address_gets_one(bench: Bench, two: Parent) -> None:
    agent = Parent.__new__(Parent)
    super(Parent, agent).__init__(bench.nodes, "claude", "new")
    agent.conversation = U
    bench.agents.append(agent)
    empty, sent = use(agent, ("inbox",), ("send", {"to": V, "text": "x"}))
    assert (empty["messages"], sent["outcome"]) == ([], "delivered")
    assert f"[{U}@{NODE}] x" in poll(two)


def test_a_subagent_is_known_by_its_tool_use(one: Parent, two: Parent) -> None:
    one.ask("turn", action="begin", agent_id="a1", name="reviewer")
    one.ask("tool", action="begin", id="t1", agent_id="a1")
    use(one, ("send", {"to": V, "text": "x"}, {"claudecode/toolUseId": "t1"}))
    assert f"[reviewer · {U}/a1@{NODE}] x" in poll(two)


def test_one_server_of_codex_acts_for_the_conversation_that_a_call_names(bench: Bench) -> None:
    """Codex runs all conversations in one process, and starts the server from that."""
    agent = bench.agent("codex")
    first, second = {"threadId": U}, {"threadId": V, "sessionId": V}
    calls = [
        ("inbox", {}, first),
        ("inbox", {}, second),
        ("send", {"to": V, "text": "for the second"}, first),
        ("inbox", {}, {"threadId": "its-subagent", "sessionId": V}),
        ("inbox", {}, first),
        ("inbox", {}, second),
        ("send", {"to": V, "text": "whose?"}, None),
        ("inbox", {}, None),
    ]
    codex = (str(bench.nodes.runtime / "codex"), "-c", CLIENT, str(ENTRY))
    status, out, errors = agent.command(*codex, stdin=json.dumps(calls), SERVERS_PYTHON=sys.executable)
    assert status == 0, errors
    *_, sent, subagents, none, mail, nobodys, unread = json.loads(out)
    assert (sent["outcome"], subagents["messages"], none["messages"]) == ("delivered", [], [])
    assert [(one["from"], one["text"]) for one in mail["messages"]] == [(f"{U}@{NODE}", "for the second")]
    assert nobodys.startswith("op_denied: ")
    assert (unread["messages"], "does not identify its conversation" in unread["note"]) == ([], True)


def test_a_subagent_reads_its_own_mail_by_its_tool_use(one, two):
    given = {"session_id": V, "agent_id": "a1", "agent_type": "reviewer", "tool_use_id": "t1"}
    two.hook("subagent-tool", "claude", given)
    send(one, V, "for the parent")
    send(one, f"{V}/reviewer", "for the child")
    results = use(two, *(("inbox", {}, {"claudecode/toolUseId": tool}) for tool in ("t1", "t2")))
    assert [[one["text"] for one in found["messages"]] for found in results] == [["for the child"], ["for the parent"]]


def test_the_calls_of_one_script_share_a_page(bench):
    """Codex cuts the output of a whole script."""
    agent = bench.agent("codex")
    first, second = ({"threadId": V, "itemId": script} for script in ("script-1", "script-2"))
    calls = [("send", {"to": V, "text": letter * 6000}, {"threadId": V}) for letter in "ab"]
    calls += [("inbox", {}, first), ("inbox", {}, first), ("inbox", {}, second)]
    codex = (str(bench.nodes.runtime / "codex"), "-c", CLIENT, str(ENTRY))
    status, out, errors = agent.command(*codex, stdin=json.dumps(calls), SERVERS_PYTHON=sys.executable)
    assert status == 0, errors
    pages = json.loads(out)[2:]
    assert [[message["text"][0] for message in page["messages"]] for page in pages] == [["a"], [], ["b"]]
    assert (pages[1]["more"], "new script" in pages[1]["note"]) == (False, True)


def test_a_server_that_codex_starts_without_our_variables_finds_the_mail(bench):
    agent = bench.agent("codex")
    stripped = CLIENT.replace(
        "dict(os.environ)", "{k: v for k, v in os.environ.items() if k[:3] not in ('SOT', 'XDG')}"
    )
    calls = [("send", {"to": V, "text": "a note"}, {"threadId": V}), ("inbox", {}, {"threadId": V})]
    codex = (str(bench.nodes.runtime / "codex"), "-c", stripped, str(ENTRY))
    status, out, errors = agent.command(*codex, stdin=json.dumps(calls), SERVERS_PYTHON=sys.executable)
    assert status == 0, errors
    assert [one["text"] for one in json.loads(out)[1]["messages"]] == ["a note"]


def test_another_programs_metadata_does_not_identify_the_caller(one: Parent, two: Parent) -> None:
    use(one, ("send", {"to": V, "text": "x"}, {"threadId": V, "sessionId": V}))
    assert f"[one · {U}@{NODE}] x" in poll(two)


def test_reply_only_omits_the_tools_that_start_a_conversation(one: Parent, two: Parent) -> None:
    asked = send(two, U)
    calls = (("tools/list",), ("send", {"to": V, "text": "x"}), ("reply", {"id": asked, "text": "x"}))
    tools, refused, replied = use(one, *calls, words=("--reply-only",))
    assert [tool["name"] for tool in tools] == ["list", "inbox", "reply", "ack", "message", "resolve", "node"]
    assert all(tool["inputSchema"]["additionalProperties"] is False for tool in tools)
    assert refused.startswith('bad_request: unknown tool "send"')
    assert replied["outcome"] == "delivered"


def test_ask_returns_the_reply(one: Parent, two: Parent) -> None:
    asked = ("ask", {"to": V, "text": "now?", "idempotency_key": "k", "wait": "1s"})
    (nobody,) = use(one, asked)
    assert (nobody["reply"], nobody["outcome"]) == (None, "delivered")
    two.run("reply", nobody["id"], "yes")
    (found,) = use(one, asked)
    assert (found["id"], found["reply"]["text"]) == (nobody["id"], "yes")
    assert found["reply"]["from"] == f"two · {V}@{NODE}"
    assert poll(one) == "No new messages.\n"


@pytest.mark.parametrize(("program", "begins"), [("claude", '{\n  "mcpServers"'), ("codex", "[mcp_servers.sotbus]")])
def test_the_settings_of_a_program_are_printed(one: Parent, program: str, begins: str) -> None:
    status, out, _ = one.run("mcp", "config", program)
    assert (status, out.startswith(begins), '"mcp"' in out) == (0, True, True)


def test_a_message_stays_unread_if_the_result_was_not_written(one: Parent, two: Parent) -> None:
    """The server is killed while its standard output takes nothing."""
    send(one, V, "語" * 2000)  # each is three bytes in the result, which the pipe below does not hold then
    script = f"""
import json, subprocess, sys
words = [sys.executable, {str(ENTRY)!r}, "mcp"]
own = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, pipesize=4096)
def say(**message):
    own.stdin.write(json.dumps({{"jsonrpc": "2.0", **message}}) + "\\n")
    own.stdin.flush()
client = {{"protocolVersion": "2025-11-25", "capabilities": {{}}, "clientInfo": {{"name": "x", "version": "1"}}}}
say(id=1, method="initialize", params=client)
own.stdout.readline()
say(method="notifications/initialized")
say(id=2, method="tools/call", params={{"name": "inbox", "arguments": {{}}}})
own.stdout.buffer.raw.read(10)
own.kill()
own.wait()
"""
    status, _, errors = two.command(sys.executable, "-c", script, CLAUDE_CODE_SESSION_ID=V)
    assert status == 0, errors
    assert "語" * 2000 in two.run("poll", "--json")[1]


LISTENER = """\
import json, os, sys, trio, warnings
from pathlib import Path
from mcp import Client, StdioServerParameters
warnings.simplefilter("ignore")
URI, ready = "sotbus://inbox", Path(sys.argv[3])
async def main():
    heard = trio.Event()
    async def handle(message):
        if "resources/updated" in str(getattr(message, "method", "")):
            heard.set()
    server = StdioServerParameters(command=sys.executable, args=[sys.argv[1], "mcp"], env=dict(os.environ))
    async with Client(server, mode=sys.argv[2], message_handler=handle) as client:
        async def unread():
            return json.loads((await client.read_resource(URI)).contents[0].text)["unread"]
        print([one.uri for one in (await client.list_resources()).resources], await unread())
        if sys.argv[2] == "legacy":
            await client.subscribe_resource(URI)
            ready.touch()
            await heard.wait()
        else:
            async with client.listen(resource_subscriptions=[URI]) as events:
                ready.touch()
                async for event in events:
                    break
        print(await unread())
trio.run(main)
"""


@pytest.mark.parametrize("mode", ["legacy", "2026-07-28"])
def test_a_subscribed_client_is_notified_of_new_mail(one: Parent, two: Parent, mode: str, tmp_path: Path) -> None:
    ready = tmp_path / "ready"

    def write() -> None:
        until(ready.exists)
        send(one, V)

    writer = threading.Thread(target=write)
    writer.start()
    done = two.command(sys.executable, "-c", LISTENER, str(ENTRY), mode, str(ready), CLAUDE_CODE_SESSION_ID=V)
    writer.join()
    assert done == (0, "['sotbus://inbox'] 0\n1\n", "")


def test_an_endless_line_is_refused(one: Parent) -> None:
    status, output, errors = one.command("sh", "-c", 'ulimit -v 4000000; exec "$@" </dev/zero', "sh", *OWN, "mcp")
    assert (status, output) == (1, "")
    assert "sotbus mcp: a request is longer than 8388608 bytes" in errors
    assert FILE_HINT in errors
