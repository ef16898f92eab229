"""The send pipeline of a real node: targets, plugins, counters and waiting, on every interface."""

import json
import os
import re
import shlex
import socket
import sys
from contextlib import ExitStack, closing

import pytest
from support.agents import NODE, U, V
from support.conversations import poll, send
from support.distributions import lay_out
from support.http_client import HttpClient
from support.http_node import Place, free_port
from support.mcp_client import use
from support.node_hub import Box
from support.node_world import Wire
from support.subagents import Parent, parent
from support.world import until

from sotbus.machine.processes import start_ticks
from sotbus.wire.message import stamp


@pytest.fixture
def stack():
    with ExitStack() as made:
        yield made


def connect(stack, world):
    """A connection to ``agent.sock``, on which this process is the service ``guard``."""
    wire = stack.enter_context(Wire(str(world.socket.parent / "agent.sock"))).greet()
    own = {"pid": os.getpid(), "start": int(start_ticks(os.getpid()))}
    assert wire.ask("service", {"action": "register", "name": "guard", **own})["ok"]
    return wire


def joined(stack, world, name="one", conversation=U):
    agent = Parent(world, name, conversation)
    stack.callback(agent.end)
    return agent


def texts(world, handle):
    return [line["msg"] for line in world.lines(handle)]


SPY = """
import dataclasses, os
from sotbus.api import FolderDelivery, LinkDelivery, NotSentError, hookimpl

async def spy(deliver, filing, deadline_s):
    if filing.text == "crash":
        raise ValueError("a bug")
    receipt = await deliver(dataclasses.replace(filing), deadline_s)
    with open(os.environ["SPY_LOG"], "a") as log:
        print(filing.text, file=log)
    return receipt

class Subclass(FolderDelivery):
    async def deliver(self, filing, deadline_s):
        return await spy(super().deliver, filing, deadline_s)

class Wrapper:
    @classmethod
    def of(cls, box, kind):
        made, folder = cls(), FolderDelivery.of(box, kind)
        made.reaches, made.serve = folder.reaches, folder.serve
        made.deliver = lambda *arguments: spy(folder.deliver, *arguments)
        return made

class DownLink:
    of = classmethod(lambda cls, box, kind: LinkDelivery(cls()))
    def reaches(self, node):
        return True
    async def request(self, node, request, deadline_s):
        open(os.environ["SPY_LOG"], "a").close()
        raise NotSentError("down")
    async def serve(self, inbound):
        pass

@hookimpl
def sotbus_delivery(box):
    return globals()[os.environ["SPY"]].of(box, "local ")
"""


def with_spy(world, kind, source=SPY):
    """The environment in which the plugin ``spy`` is installed."""
    lay_out(world.base / "site", "spy", "[sotbus]\nspy = spy\n", spy=source)
    path = os.pathsep.join([str(world.base / "site"), *sys.path])
    return {"PYTHONPATH": path, "SPY": kind, "SPY_LOG": str(world.base / "spied")}


def spied(world):
    return (world.base / "spied").read_text().splitlines()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["Subclass", "Wrapper"])
def test_the_selected_plugin_sees_every_message_and_keeps_batching(nodes, stack, kind):
    nodes.join("b")
    (nodes.config / "sotbus").mkdir(parents=True)
    (nodes.config / "sotbus" / "vm.toml").write_text('plugins = ["spy", "filesystem"]\n[http]\nsocket = true\n')
    nodes.serve(env=with_spy(nodes, kind) | {"SOT_INBOX_LOCK_WAIT_SECS": "60"})
    agent, plain = connect(stack, nodes), stack.enter_context(nodes.wire()).greet()
    assert agent.ask("send", {"to": "@b", "text": "crash"})["outcome_unknown"]
    assert agent.ask("send", {"to": "@b", "text": "at"})["ok"]
    assert agent.ask("send", {"to": "b", "text": "name", "key": "k"})["ok"]
    http = HttpClient(str(nodes.socket.parent / "http.sock"))
    assert http.post("/v1/messages", {"to": "@b", "text": "http"}).status == 202
    assert spied(nodes) == ["at", "name", "http"]
    with nodes.client("b").writer_gate.manager().hold(nodes.folder.inbox_lock("b"), True, 20):
        for number in range(10):
            plain.ask_later("comm.file", {"from": "a", "to": "b", "text": str(number)}, number)
        until(lambda: nodes.state()["mailboxes"]["depth"] == 10)
    assert [plain.hear()["payload"] for _ in range(10)] == [{"ok": True}] * 10
    assert sorted(spied(nodes)) == sorted(texts(nodes, "b"))
    assert nodes.state()["mailboxes"]["largest_batch"] == 10


def test_sends_to_an_id_are_counted_and_cost_a_commit_only_with_a_key(nodes, stack):
    place = Place(nodes)
    joined(stack, nodes)
    place.send(U)
    place.send("@one")
    assert nodes.state()["store"]["commits"] == 0
    place.send(U, idempotency_key="k")
    place.anybody.post("/v1/messages", {"to": V, "text": "x"})
    state = nodes.state()
    assert state["filings"] == {"filed": 3, "not_found": 1}
    assert (state["mailboxes"]["lines"], state["store"]["commits"]) == (3, 1)
    assert "3 filed" in nodes.command("node").stdout
    assert 'sotbus_filings_total{outcome="filed"} 3.0' in place.anybody.get("/metrics").body


def test_at_name_is_the_handle_even_if_a_service_has_the_name(bench, stack):
    agent, wire = parent(bench, "guard"), connect(stack, bench.nodes)
    assert wire.ask("resolve", {"to": "guard"})["resolution"]["destination"]["kind"] == "service"
    assert agent.run("resolve", "@guard")[1].endswith("-> @guard\n")
    request = {"to": "@guard", "text": "once", "key": "k"}
    sent = wire.ask("send", request)
    [line] = bench.nodes.lines("guard")
    assert (line["sotbus"]["id"], line["sotbus"]["origin"]["id"]) == (sent["id"], "guard")
    assert agent.run("leave")[0] == 0
    assert wire.ask("send", request) == sent
    for to, code in {"@guard": "not_here", "@": "bad_handle", "@a/b": "bad_handle", "x · ": "bad_request"}.items():
        assert wire.ask("send", {"to": to, "text": "x"})["code"] == code
    assert texts(bench.nodes, "guard") == ["once"]


def test_ask_and_mute_take_at_name(bench, one, two, tmp_path):
    ended, out = tmp_path / "ended", tmp_path / "out"
    one.leave(ended, out, "ask", "@two", "ready?")
    [line] = until(lambda: bench.nodes.lines("two"))
    assert two.run("reply", line["sotbus"]["id"], "go ahead")[0] == 0
    assert until(lambda: ended.exists() and ended.read_text()) == "0"
    assert "go ahead" in out.read_text()
    assert two.run("mute", "@one")[:2] == (0, f"muted {U}\n")
    assert one.ask("send", to="@two", text="x")["code"] == "op_denied"
    assert one.run("comm", "send", "@two", "plain mail is not muted")[0] == 0


@pytest.mark.slow
def test_every_printed_sender_and_recipient_is_a_target(nodes, stack):
    place = Place(nodes)
    one, two, wire = joined(stack, nodes), joined(stack, nodes, "two", V), connect(stack, nodes)
    assert one.ask("turn", action="begin", agent_id="a1", name="re]viewer")["ok"]
    assert one.run("comm", "send", "@two", "plain")[0] == 0
    stack.enter_context(nodes.wire()).greet().ask("comm.file", {"from": "one", "to": "two", "text": "relayed"})
    send(one, V, "session")
    send(one, V, "subagent", "--as", "a1")
    wire.ask("send", {"to": V, "text": "service"})
    place.send(V, "anonymous")
    senders = {text: shown for shown, text in re.findall(r"\] \[(.*)\] (\w+)", poll(two))}
    expected = {
        "plain": ("@one", U),
        "relayed": ("@one", U),
        "session": (f"{U}@{NODE}", U),
        "subagent": (f"{U}/a1@{NODE}", f"{U}/a1"),
        "service": (f"guard@{NODE}", "guard"),
        "anonymous": (None, "anon"),
    }
    assert senders.keys() == expected.keys()
    for text, shown in senders.items():
        sent = wire.ask("send", {"to": shown, "text": "back"})
        muted = wire.ask("mute", {"action": "add", "address": shown})
        assert (sent.get("to", {}).get("address"), muted["address"]) == expected[text], shown
        assert wire.ask("mute", {"action": "remove", "address": muted["address"]})["ok"]
        for pasted in (shown, f"[{shown}]"):
            assert f"[{shown}] {text}" in poll(two, "log", "--from", pasted)
    assert two.run("send", f"[{senders['session']}]", "pasted")[1] == f"delivered -> {U}@{NODE}\n"

    printed = set(re.findall(r"@(?:one|two)\b", two.run("list")[1]))
    printed |= {shlex.split(line)[0] for line in two.run("recipients")[1].splitlines()}
    printed |= {json.loads(line)["address"] for line in two.run("recipients", "--json")[1].splitlines()}
    printed |= {line["from"] for line in nodes.lines("one") + nodes.lines("two")}
    assert len(printed) >= 7
    for target in printed:
        sent = wire.ask("send", {"to": target, "text": "x"})
        receipt = wire.ask("message", {"id": sent["id"]})
        for again in (sent["to"]["address"], receipt["address"]):
            assert wire.ask("resolve", {"to": again})["resolution"]["destination"]["kind"] == sent["to"]["kind"]
    for remote in (f"{U}@u.far", "ci · anon@u.far"):
        assert wire.ask("mute", {"action": "add", "address": remote})["code"] == "unknown_node"
    assert wire.ask("send", {"to": "one:another-repo", "text": "x"})["code"] == "not_found"


def test_a_subagent_is_found_among_namesakes_and_forks(bench, one, stack):
    fork, wire = parent(bench, "fork"), connect(stack, bench.nodes)

    def send_to(to):
        sent = wire.ask("send", {"to": to, "text": to})
        return sent.get("candidates") or sent["outcome"]

    one.ask("bind", agent_id="a1", name="k")
    one.ask("turn", action="begin", agent_id="a2", name="k")
    assert wire.ask("resolve", {"to": f"{U}/k"})["resolution"]["destination"]["agent_id"] == "a2"
    assert send_to(f"{U}/k") == "queued"
    assert f"{U}/k" in poll(one, "inbox", "--for", "k")
    fork.ask("bind", agent_id="b1", name="k")
    one.end()
    assert send_to(f"{U}/k") == [f"{U}~2/k@{NODE}"]
    assert send_to(f"{U}~2/k@{NODE}") == "delivered"
    assert send_to(f"{U}/a1") == "queued", "no fork has it"


def test_a_wait_for_replies_ends_with_a_reply_a_hang_up_or_the_node(bench, stack):
    nodes = bench.nodes
    wire = connect(stack, nodes)
    answered, unanswered = (wire.ask("send", {"to": "guard", "text": "?"})["id"] for _ in range(2))

    def waiter(message_id):
        until(lambda: nodes.state()["under_way"] == 0)
        made = connect(stack, nodes)
        made.ask_later("replies", {"id": message_id, "wait_s": 1e9})
        until(lambda: nodes.state()["under_way"] == 1)
        return made

    assert wire.ask("replies", {"id": answered, "wait_s": 0.01})["replies"] == []
    assert wire.ask("replies", {"id": answered, "wait_s": -1})["code"] == "bad_request"
    assert wire.ask("replies", {"id": "unknown", "wait_s": 60})["code"] == "not_found"
    waiter(answered).close()
    waiting = waiter(answered.lower())
    waiting.sock.shutdown(socket.SHUT_WR)  # as with 'echo ... | sotbus bridge'
    wire.ask("send", {"to": "", "re": answered, "text": "yes"})
    assert [reply["text"] for reply in waiting.hear()["payload"]["replies"]] == ["yes"]
    waiting = waiter(unanswered)
    assert bench.node.end() == 0
    assert waiting.hear()["payload"] == {"ok": True, "replies": []}


@pytest.mark.parametrize("options", [{}, {"key": "k"}], ids=["plain", "repeatable"])
def test_the_first_reply_is_returned_as_stored_whenever_it_is_asked_for(bench, stack, options):
    wire, waiting = connect(stack, bench.nodes), connect(stack, bench.nodes)
    asked = wire.ask("send", {"to": "guard", "text": "?", **options})["id"]
    assert wire.ask("first_reply", {"id": asked, "wait_s": 0.01})["line"] == ""
    assert wire.ask("first_reply", {"id": "unknown", "wait_s": 60})["code"] == "not_found"
    until(lambda: bench.nodes.state()["under_way"] == 0)
    waiting.ask_later("first_reply", {"id": asked, "wait_s": 60})
    until(lambda: bench.nodes.state()["under_way"] == 1)
    wire.ask("send", {"to": "", "re": asked, "text": "yes"})
    line = waiting.hear()["payload"]["line"]
    wire.ask("send", {"to": "", "re": asked, "text": "no"})
    assert wire.ask("first_reply", {"id": asked})["line"] == line == wire.ask("thread", {"id": asked})["lines"][1]
    assert '"msg":"yes"' in line


@pytest.fixture
def hub_and_box(tmp_path, stack):
    """A hub with the handle ``near``, whose first transport is down, and a linked box with ``far`` and the spy."""
    hub, box = (
        stack.enter_context(closing(Box(tmp_path / host, host, f"tcp://127.0.0.1:{free_port()}"))) for host in "ab"
    )
    for one, handle in ((hub, "near"), (box, "far")):
        one.trust([hub, box])
        one.join(handle)
        config, peers = (one.config / "sotbus" / f"{one.host}{end}" for end in (".toml", ".peers.toml"))
        config.write_text(
            config.read_text().replace('["filesystem"', '["spy", "filesystem"') + "[http]\nsocket = true\n"
        )
        one.http = HttpClient(str(one.socket.parent / "http.sock"))
    peers.write_text(peers.read_text().replace('"linked"', '"hub"'))
    patient = {"SOT_INBOX_LOCK_WAIT_SECS": "10"}
    box.serve(env=with_spy(box, "Wrapper") | patient)
    hub.serve(env=with_spy(hub, "DownLink") | patient)
    config = hub.config / "sotbus" / "a.toml"
    config.write_text(config.read_text().replace('"spy", ', ""))  # it is installed for the node alone
    until(lambda: all(one.state()["links"][0]["up"] for one in (hub, box)))
    return hub, box


@pytest.mark.slow
def test_mcp_and_http_reach_a_handle_on_a_linked_box(hub_and_box, stack):
    hub, box = hub_and_box
    sent, resolved = use(joined(stack, hub), ("send", {"to": "@far", "text": "mcp"}), ("resolve", {"to": "@far"}))
    assert (sent["outcome"], sent["to"]["address"]) == ("delivered", "@far")
    assert resolved["resolution"]["destination"]["node"] == "*"
    more = box.lines("far")[0]["sotbus"]
    assert (more["id"], more["origin"]["id"], more["via"]) == (sent["id"], U, hub.node)
    for here, there, handle in ((hub, box, "far"), (box, hub, "near")):
        sent = here.http.post("/v1/messages", {"to": f"@{handle}", "text": "http", "quiet": True}).body
        assert there.lines(handle)[-1]["sotbus"]["quiet"]
        receipt = here.http.get(f"/v1/messages/{sent['id']}").body
        assert (receipt["state"], receipt["address"]) == ("filed", f"@{handle}")
        assert here.http.post("/v1/messages", {"to": "@typo", "text": "x"}).error == (404, "not_here")
    assert spied(box) == ["mcp", "http"]
    assert not (hub.base / "spied").exists(), "the transport that is up was chosen"
    assert hub.state()["filings"]["filed elsewhere"] == 2


@pytest.mark.promise("repeats")
@pytest.mark.never_rerun
def test_a_key_is_filed_once_across_boxes(hub_and_box):
    hub, box = hub_and_box

    def post(to):
        return hub.http.post("/v1/messages", {"to": to, "text": "once", "idempotency_key": "k"}).body

    first = post("@far")
    assert post("@late")["error"] == "not_here"
    hub.join("far", "late")
    assert post("@far") == first
    assert post("@late")["outcome"] == "delivered", "a certain failure is resolved again"
    box.nodes[0].end()
    until(lambda: not hub.state()["links"][0]["up"])
    assert post("@far")["outcome_unknown"]
    assert (texts(box, "far"), texts(hub, "far"), texts(hub, "late")) == (["once"], [], ["once"])


LUSTRE = """
from sotbus.api import FlockManager

@hookimpl
def sotbus_lock_manager():
    return FlockManager("lustre x")
"""


@pytest.mark.never_rerun
@pytest.mark.slow
def test_a_plugin_with_its_own_lock_manager_gets_a_folder_delivery(nodes):
    env = with_spy(nodes, "Subclass", SPY.replace('"local "', '"lustre "') + LUSTRE)
    (nodes.config / "sotbus").mkdir(parents=True)
    (nodes.config / "sotbus" / "vm.toml").write_text('plugins = ["spy", "filesystem"]\n')
    nodes.mountinfo.write_text(nodes.mountinfo.read_text() + f"22 21 0:50 / {nodes.home} rw - lustre x rw\n")
    nodes.serve(env=env)
    nodes.amend("b", host="vm", last_seen=stamp())
    with nodes.wire() as wire:
        assert wire.greet().ask("comm.file", {"from": "a", "to": "b", "text": "x"}) == {"ok": True}
    assert spied(nodes) == texts(nodes, "b") == ["x"]
