"""The MCP server as a client without the SDK sees it: long texts, null arguments and resources."""

import json
import subprocess
import sys
from itertools import count

import jsonschema
import pytest
from support.agents import U
from support.http_node import Place
from support.node_world import NodeWorld
from support.world import ENTRY, until

URI = "sotbus://inbox"

HARNESS = """\
import subprocess, sys
subprocess.run([*sys.argv[1:], "join", "--name", "agent"], stdin=subprocess.DEVNULL, stdout=sys.stderr, check=True)
subprocess.run([*sys.argv[1:], "mcp"])
"""


class Client:
    def __init__(self, place, process):
        self.place, self.process, self.ids, self.notifications = place, process, count(1), []
        info = {"name": "test", "version": "1"}
        self.request("initialize", protocolVersion="2025-11-25", capabilities={}, clientInfo=info)
        self.write(method="notifications/initialized")

    def write(self, **message):
        print(json.dumps({"jsonrpc": "2.0", **message}), file=self.process.stdin, flush=True)

    def request(self, method, **params):
        self.write(id=next(self.ids), method=method, params=params)
        while "id" not in (response := json.loads(self.process.stdout.readline())):
            self.notifications.append(response["params"]["uri"])
        return response

    def call(self, name, **arguments):
        result = self.request("tools/call", name=name, arguments=arguments)["result"]
        text = result["content"][0]["text"]
        assert len(json.dumps(text, ensure_ascii=False).encode()) <= 16_000
        return text if result.get("isError") else json.loads(text)

    def whole(self, message):
        text = message["text"]
        while "rest" in message:
            (message,) = self.call("inbox", rest=message["rest"])["messages"]
            text += message["text"]
        return text


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    world = NodeWorld(tmp_path_factory.mktemp("mcp"))
    try:
        place = Place(world)
        (world.runtime / "claude").symlink_to(sys.executable)
        (world.runtime / "harness.py").write_text(HARNESS)
        words = [world.runtime / "claude", world.runtime / "harness.py", sys.executable, ENTRY]
        env, pipe = world.environ({"CLAUDE_CODE_SESSION_ID": U}), subprocess.PIPE
        with subprocess.Popen(words, env=env, cwd=world.base, stdin=pipe, stdout=pipe, text=True) as process:
            yield Client(place, process)
    finally:
        world.close()


@pytest.mark.slow
@pytest.mark.parametrize("falls_back", [True, False])
def test_a_probe_is_answered_unless_the_client_has_given_up_on_it(world, falls_back):
    """A client that tires of waiting for a slow start has sent ``initialize`` too before the server reads anything."""
    hello = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
    meta = {"protocolVersion": "2026-07-28", "clientCapabilities": {}, "clientInfo": hello["clientInfo"]}
    modern = {"_meta": {f"io.modelcontextprotocol/{key}": value for key, value in meta.items()}}
    then = {"initialize": hello, "tools/list": {}} if falls_back else {"tools/list": modern}
    answered = {"initialize" if falls_back else "server/discover", "tools/list"}
    words, pipe = [sys.executable, ENTRY, "mcp"], subprocess.PIPE
    with subprocess.Popen(words, env=world.environ(), cwd=world.base, stdin=pipe, stdout=pipe, text=True) as server:
        for method, params in {"server/discover": modern, **then}.items():
            print(json.dumps({"jsonrpc": "2.0", "id": method, "method": method, "params": params}), file=server.stdin)
        server.stdin.flush()
        responses = [json.loads(server.stdout.readline()) for _ in answered]
    results = {response["id"]: response["result"] for response in responses}
    assert results.keys() == answered
    assert "inbox" in [tool["name"] for tool in results["tools/list"]["tools"]]


@pytest.mark.slow
def test_long_texts_come_whole_in_bounded_results(client):
    texts = ["<" * 29_000, " ".join(map(str, range(15_000))), '😀\u202e"\n\U000e0041' * 3000, *["<" * 2000] * 4]
    for text in texts:
        client.place.send(U, text)
    found, cuts = [], []
    while page := client.call("inbox")["messages"]:
        found += map(client.whole, page)
        cuts += ["cut" in message for message in page]
    assert found == texts
    assert cuts == [True] * 3 + [False] * 4


def test_a_long_text_stays_unread_until_its_last_part(client):
    text = " ".join(map(str, range(8000)))
    client.place.send(U, text)
    pages = [client.call("inbox") for _ in range(3)]
    assert [page["more"] for page in pages] == [True, True, False]
    assert ["continued" in page["messages"][0] for page in pages] == [False, True, True]
    assert "".join(page["messages"][0]["text"] for page in pages) == text
    assert client.call("inbox")["messages"] == []


@pytest.mark.slow
def test_truncated_mail_without_an_id_can_be_continued(client):
    texts = ["x" * 40_000 + end for end in "ab"]
    assert client.place.world.command("join", "--name", "shell").returncode == 0
    for text in texts:
        assert client.place.world.command("send", "@agent", text).returncode == 0
    assert [client.whole(client.call("inbox")["messages"][0]) for _ in texts] == texts
    assert client.call("inbox", rest="more").startswith("bad_request: ")
    assert client.call("inbox", rest="0" * 16 + ".5").startswith("not_found: ")


@pytest.mark.quick
def test_a_long_reply_to_ask_comes_whole(client):
    name, service = client.place.service()
    question, text = {"to": name, "text": "?", "idempotency_key": "k"}, '"' * 262_144
    service.post(f"/v1/messages/{client.call('send', **question)['id']}/replies", {"text": text})
    assert client.whole(client.call("ask", **question)["reply"]) == text
    assert client.call("inbox")["messages"] == []


def test_a_question_that_timed_out_is_kept_from_a_service_that_reads_over_http(client):
    name, service = client.place.service()
    asked = client.call("ask", to=name, text="move 40", wait="1s")
    assert asked["reply"] is None
    assert "will not run it" in asked["note"]
    assert client.call("message", id=asked["id"])["state"] == "will not run"
    client.call("send", to=name, text="later")
    assert [message["text"] for message in service.get("/v1/inbox").body["messages"]] == ["later"]


def test_the_tools_that_send_text_declare_an_open_world(client):
    tools = client.request("tools/list")["result"]["tools"]
    is_open = {tool["name"] for tool in tools if tool["annotations"]["openWorldHint"]}
    assert is_open == {"send", "ask", "reply", "track"}


def test_null_is_the_same_as_a_missing_argument(client):
    name, _ = client.place.service()
    schemas = {tool["name"]: tool["inputSchema"] for tool in client.request("tools/list")["result"]["tools"]}
    arguments = dict.fromkeys(schemas["send"]["properties"]) | {"to": name, "text": "hi", "expires": "1h30m"}
    jsonschema.validate(arguments, schemas["send"])
    assert client.call("send", **arguments)["outcome"] == "delivered"
    assert client.call("inbox", **dict.fromkeys(schemas["inbox"]["properties"])) == {"messages": [], "more": False}
    assert client.call("send", to=name, text=None) == "bad_request: send: 'text' is required"


@pytest.mark.parametrize("method", ["read", "subscribe", "unsubscribe"])
def test_an_unknown_resource_is_not_found(client, method):
    error = client.request(f"resources/{method}", uri="sotbus://other")["error"]
    assert (error["code"], error["data"]) == (-32002, {"uri": "sotbus://other"})


def test_there_are_no_resource_templates(client):
    assert client.request("resources/templates/list")["result"]["resourceTemplates"] == []


def test_notifications_end_at_unsubscribe(client):
    for _ in range(2):
        client.request("resources/subscribe", uri=URI)
    client.place.send(U)
    until(lambda: client.request("ping") and client.notifications)
    client.request("resources/unsubscribe", uri=URI)
    for _ in range(10):
        client.place.send(U)
        assert client.call("inbox")["messages"]
    assert client.notifications == [URI]


def test_an_id_in_lower_case(client):
    sent = client.place.send(U)
    client.call("inbox")
    assert client.call("ack", id=sent.lower()) == {"acknowledged": sent}
    assert client.call("message", id=sent.lower())["id"] == sent


def test_a_handle_is_a_target(client):
    assert client.call("resolve", to="@agent")["resolution"]["destination"]["kind"] == "handle"
    question = {"to": "@agent", "text": "?", "idempotency_key": "handle"}
    client.call("reply", id=client.call("send", **question)["id"], text="!")
    assert client.call("ask", **question)["reply"]["text"] == "!"
    assert [message["text"] for message in client.call("inbox")["messages"]] == ["?"]
