"""The relay with the real server: rests, crashes, upgrades, bad input, and the end of either side."""

import json
import os
import select
import signal
import subprocess
import sys
from contextlib import suppress
from itertools import count

import pytest
from support.http_node import Place
from support.world import ENTRY, WAIT_S, until

from sotbus.agents.mcp import relay
from sotbus.machine.processes import DEAD_STATES, stat_fields

pytestmark = pytest.mark.slow

HELLO = {"protocolVersion": "2025-11-25", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
META = {"protocolVersion": "2026-07-28", "clientCapabilities": {}, "clientInfo": HELLO["clientInfo"]}
MODERN = {"_meta": {f"io.modelcontextprotocol/{key}": value for key, value in META.items()}}

SERVER = """\
import os, runpy
with open({pids!r}, "a") as file:
    print(os.getpid(), file=file)
{change}
runpy.run_path({entry!r}, run_name="__main__")
"""

FEWER_TOOLS = "from sotbus.agents.mcp import tools; tools.TOOLS = tools.TOOLS[:-1]"


class Client:
    """A client that is no known agent. As with the SDK's client, the relay leads its own Unix session."""

    def __init__(self, world, rest_s, change=""):
        self.script, self._pids = world.base / "server.py", world.base / "pids"
        self._ids, self._meta, self.notifications = count(1), {}, []
        self.install(change)
        words = [sys.executable, "-IS", relay.__file__, str(rest_s), sys.executable, self.script, "mcp"]
        self.errors, pipe = world.base / "errors", subprocess.PIPE
        with self.errors.open("w") as errors:
            options = {"env": world.environ(), "cwd": world.base, "start_new_session": True, "bufsize": 0}
            self.process = subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=errors, **options)

    def install(self, change):
        self.script.write_text(SERVER.format(pids=str(self._pids), change=change, entry=str(ENTRY)))

    def begin(self, era="legacy"):
        if era == "legacy":
            assert self.request("initialize", **HELLO)["result"]["capabilities"]["tools"]["listChanged"]
            self.write(method="notifications/initialized")
        else:
            self._meta = MODERN
            self.request("server/discover")
            self.listen(toolsListChanged=True)
        return self

    def listen(self, **wanted):
        request_id = self.start("subscriptions/listen", notifications=wanted)
        assert self.read()["method"] == "notifications/subscriptions/acknowledged"
        return request_id

    def write(self, **message):
        self.process.stdin.write(json.dumps({"jsonrpc": "2.0", **message}).encode() + b"\n")

    def read(self):
        assert select.select([self.process.stdout], [], [], WAIT_S)[0]
        return json.loads(self.process.stdout.readline())

    def start(self, method, **params):
        request_id = next(self._ids)
        self.write(id=request_id, method=method, params=params | self._meta)
        return request_id

    def request(self, method, **params):
        request_id = self.start(method, **params)
        while "id" not in (response := self.read()):
            self.notifications.append(response)
        assert response["id"] == request_id
        return response

    def call(self, name, **arguments):
        result = self.request("tools/call", name=name, arguments=arguments)["result"]
        assert not result.get("isError"), result
        return json.loads(result["content"][0]["text"])

    @property
    def servers(self):
        return [int(pid) for pid in self._pids.read_text().split()]

    def running(self):
        return [pid for pid in self.servers if (stat_fields(pid) or ["X"])[0] not in DEAD_STATES]

    def rest(self):
        until(lambda: not self.running())

    def crash(self):
        os.kill(self.servers[-1], signal.SIGKILL)
        self.rest()


@pytest.fixture
def connect(nodes):
    clients = []

    def start(rest_s=600, change=""):
        clients.append(Client(nodes, rest_s, change))
        return clients[-1]

    yield start
    for client in clients:
        with client.process, suppress(ProcessLookupError):
            os.killpg(client.process.pid, signal.SIGKILL)
        assert "Traceback" not in client.errors.read_text()


@pytest.fixture
def place(nodes):
    return Place(nodes)


@pytest.mark.parametrize("era", ["legacy", "modern"])
def test_a_session_keeps_its_address_and_its_mail_through_a_rest(connect, place, era):
    client = connect(0.3).begin(era)
    name, service = place.service()
    client.call("send", to=name, text="before")
    address = service.get("/v1/inbox").body["messages"][0]["from"]
    place.send(address, "read")
    assert [message["text"] for message in client.call("inbox")["messages"]] == ["read"]
    client.rest()
    place.send(address, "new")
    assert [message["text"] for message in client.call("inbox")["messages"]] == ["new"]
    client.call("send", to=name, text="after")
    assert [message["from"] for message in service.get("/v1/inbox").body["messages"]] == [address] * 2
    assert client.notifications == []


def test_an_open_call_prevents_a_rest_and_is_not_repeated_after_a_crash(connect, place):
    client = connect(0.3).begin()
    name, _ = place.service()
    assert client.call("ask", to=name, text="first", wait="1s")["reply"] is None
    asked = client.start("tools/call", name="ask", arguments={"to": name, "text": "second", "wait": "10m"})
    until(lambda: len(place.lines(name)) == 2)
    client.crash()
    failure = client.read()
    assert (failure["id"], failure["error"]["message"]) == (asked, relay.INTERRUPTED)
    client.call("send", to=name, text="third")
    assert [line["msg"] for line in place.lines(name)] == ["first", "second", "third"]


def test_a_subscription_is_renewed_after_a_crash(connect, place):
    client = connect(0.3).begin()
    name, service = place.service()
    client.call("send", to=name, text="x")
    client.request("resources/subscribe", uri="sotbus://inbox")
    os.kill(client.servers[-1], signal.SIGKILL)
    place.send(service.get("/v1/inbox").body["messages"][0]["from"])
    assert client.read()["method"] == "notifications/resources/updated"
    client.request("resources/unsubscribe", uri="sotbus://inbox")
    client.rest()


@pytest.mark.parametrize("era", ["legacy", "modern"])
def test_an_upgrade_during_a_rest(connect, era):
    client = connect(0.3).begin(era)
    before = client.request("tools/list")["result"]["tools"]
    client.rest()
    client.script.unlink()
    assert client.request("tools/list")["error"]["message"] == relay.NOT_BEGUN
    client.install(FEWER_TOOLS)
    client.request("resources/list")
    changed = client.notifications or [client.read()]
    assert [notification["method"] for notification in changed] == ["notifications/tools/list_changed"]
    assert client.request("tools/list")["result"]["tools"] == before[:-1]


def test_malformed_lines_and_stray_output_do_no_harm(connect):
    client = connect(0.3, change="print('a plugin prints', flush=True)").begin()
    client.rest()
    for line in (b"", b'{"id": 1}', b'{"method": [], "params": 1}'):
        client.process.stdin.write(line + b"\n")
    for line, code in ((b"{", -32700), (b"\xff\0", -32700), (b"[1]", -32600), (b"[" * 100_000, -32700)):
        client.process.stdin.write(line + b"\n")
        response = client.read()
        assert (response["id"], response["error"]["code"]) == (None, code)
    client.write(id="bad", method=["ping"], params=3)
    assert client.read()["error"]["code"] == -32600
    client.process.stdin.write(b'{"jsonrpc": "2.0",\r"id": "cr", "method": "tools/list"}\n')
    assert client.read()["id"] == "cr"
    client.rest()


def test_a_request_that_cannot_be_parsed_gets_a_parse_error(connect):
    client = connect().begin()
    for value in ('"a\tb"', "[" * 5000 + "]" * 5000, "9" * 5000, "[" * 300 + "]" * 300, '"\\ud800"'):
        params = f'{{"name": "send", "arguments": {{"id": 1, "text": {value}}}}}'
        line = f'{{"jsonrpc": "2.0", "method": "tools/call", "params": {params}, "id": "mine"}}\n'
        client.process.stdin.write(line.encode())
        response = client.read()
        assert (response["id"], response["error"]["code"]) == ("mine", -32700)
        assert client.request("tools/list")["result"]["tools"]


def test_initialize_works_after_a_probe_that_was_answered_too_late(connect):
    client = connect()
    client.request("server/discover", **MODERN)
    assert client.begin().request("tools/list")["result"]["tools"]


@pytest.mark.parametrize("end", ["input closed", "output closed", "relay killed"])
def test_no_process_is_left(connect, place, end):
    client = connect().begin()
    name, _ = place.service()
    client.start("tools/call", name="ask", arguments={"to": name, "text": "?", "wait": "10m"})
    until(lambda: place.lines(name))
    if end == "relay killed":
        client.process.kill()
    elif end == "input closed":
        client.process.stdin.close()
    else:
        client.process.stdout.close()
        client.start("tools/list")
    assert client.process.wait(WAIT_S) == (-signal.SIGKILL if end == "relay killed" else 0)
    client.rest()


def test_a_server_that_hangs_at_its_exit_is_killed(connect):
    client = connect().begin()
    os.kill(client.servers[-1], signal.SIGSTOP)
    client.process.stdin.close()
    assert client.process.wait(relay.EXIT_S + WAIT_S) == 0
    assert client.running() == []


def test_the_relay_fails_if_the_first_server_does(connect):
    client = connect(change="raise SystemExit('not installed')")
    assert client.process.wait(WAIT_S) == 1
    assert "not installed" in client.errors.read_text()
