"""HTTP from end to end: a node, scripts without a name, and services that hold a token."""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from openapi_spec_validator import validate
from support.agents import NODE, Agent, U
from support.http_client import Answer, HttpClient
from support.http_node import Place, free_port, texts
from support.node_world import NodeWorld
from support.world import until

from sotbus.machine.text import SEPARATOR
from sotbus.node.http.api import refusal

LIMITS = "[limits]\nanonymous_per_min = 5\nsender_per_min = 10000\n[mail]\nmax_unread = 20\n"


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Place]:
    """One node for many tests, each with services of its own."""
    world = NodeWorld(tmp_path_factory.mktemp("http"))
    try:
        yield Place(world, LIMITS)
    finally:
        world.close()


@pytest.mark.quick
@pytest.mark.spec("X10")
def test_a_script_and_a_service_hold_a_conversation(place: Place) -> None:
    name, guard = place.service()
    sent = place.anybody.post("/v1/messages", {"to": name, "text": "may I?", "from": "ci"})
    assert (sent.status, sent.body["outcome"]) == (202, "delivered")
    assert sent.body["to"] == {"kind": "service", "address": f"{name}@{NODE}", "live": True}
    path = f"/v1/messages/{sent.body['id']}"
    (message,) = guard.get("/v1/inbox").body["messages"]
    assert (message["from"], message["text"]) == (f"ci{SEPARATOR}anon@{NODE}", "may I?")
    assert message["origin"] == {"kind": "anonymous", "id": "anon", "node": NODE, "label": "ci", "attested": False}
    assert place.anybody.get(path).body["state"] == "filed"
    assert guard.post(f"{path}/ack", {"note": "I look"}).body == {"acknowledged": sent.body["id"]}
    reply = guard.post(f"{path}/replies", {"text": "yes"})
    assert (reply.status, reply.body["outcome"], reply.body["to"]["kind"]) == (202, "queued", "anonymous")
    guard.post(f"{path}/replies", {"text": "but be quick"})
    replies = place.anybody.get(f"{path}/replies").body["replies"]
    assert [(one["from"], one["text"], one["re"]) for one in replies] == [
        (f"{name}@{NODE}", text, sent.body["id"]) for text in ("yes", "but be quick")
    ]
    assert [one["text"] for one in place.anybody.get(f"{path}/replies?after={replies[0]['id']}").body["replies"]] == [
        "but be quick"
    ]
    facts = place.anybody.get(path).body["facts"]
    assert [fact["state"] for fact in facts] == ["filed", "acked", "replied", "replied"]
    assert guard.get(f"/v1/messages/{reply.body['id']}").body["state"] == "filed"
    assert guard.get(f"/v1/inbox?after={message['position']}").body == {"messages": [], "more": False}
    assert place.anybody.get(path).body["facts"][1]["state"] == "shown"


def test_a_paused_service_gets_no_mail(place: Place) -> None:
    name, guard = place.service()
    assert place.world.command("pause", name).returncode == 0
    sent = guard.post("/v1/messages", {"to": name, "text": "move"})
    assert guard.get("/v1/inbox").body == {"messages": [], "more": False}
    assert "paused" in [fact["state"] for fact in guard.get(f"/v1/messages/{sent.body['id']}").body["facts"]]
    assert place.world.command("resume", name).returncode == 0
    assert [message["text"] for message in guard.get("/v1/inbox").body["messages"]] == ["move"]


def test_a_service_that_only_asks_does_not_fill_its_mailbox(place: Place) -> None:
    (name, guard), (client_name, client) = place.service(), place.service()
    place.send(client_name, "unread")
    for _ in range(21):
        path = f"/v1/messages/{client.post('/v1/messages', {'to': name, 'text': 'may I?'}).body['id']}/replies"
        guard.get(f"/v1/inbox?after={guard.get('/v1/inbox').body['messages'][0]['position']}")
        assert guard.post(path, {"text": "yes"}).status == 202
        assert len(client.get(path).body["replies"]) == 1
    assert texts(client.get("/v1/inbox")) == ["unread", *21 * ["yes"]]


@pytest.mark.parametrize(
    "name",
    [
        *("a@b", "a·b", "a·anon@x", "svc:a", "a/b", " ", '"<>"', "\n", "\u200b@", "a\u00b7", "@", "`'"),
        *(f"x{SEPARATOR}{'3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a90'}@{NODE}",),
    ],
)
def test_a_name_that_could_be_taken_for_an_attested_sender_is_refused(place: Place, name: str) -> None:
    to, _ = place.service()
    assert place.anybody.post("/v1/messages", {"to": to, "text": "x", "from": name}).error == (400, "bad_sender")
    assert place.lines(to) == []


@pytest.mark.parametrize("name", ["a\uff20b", "a\ufe6bb", "a\u2219b", "a\u30fbb", "\u202eb", "\x1b[31mred", "a\u2028b"])
def test_a_name_cannot_look_like_the_attested_part(place: Place, name: str) -> None:
    """Look-alikes of ``@`` and ``·``, and what turns or colours a terminal's text."""
    to, guard = place.service()
    assert place.anybody.post("/v1/messages", {"to": to, "text": "x", "from": name}).status == 202
    (message,) = guard.get("/v1/inbox").body["messages"]
    label, _, attested = message["from"].rpartition(SEPARATOR)
    assert attested == f"anon@{NODE}"
    assert label.isascii()
    assert label.isprintable()
    assert "@" not in label


def refusals(place: Place, name: str, guard: HttpClient) -> Iterator[tuple[str, Answer]]:
    """Each code that a request can be refused with, and a request that is."""
    anybody, message = place.anybody, {"to": name, "text": "x"}
    sent = place.send(name)
    yield "bad_request", anybody.post("/v1/messages", {"to": name})
    yield "bad_request", anybody.post("/v1/messages", {**message, "sender": "x"})
    yield "bad_request", anybody.post("/v1/messages", {**message, "as": "x"})
    yield "bad_request", anybody.post("/v1/messages", {**message, "quiet": "yes"})
    yield "bad_request", anybody.post("/v1/messages", {**message, "expires": "soon"})
    yield "not_here", anybody.post("/v1/messages", {**message, "to": "@handle"})
    yield "bad_handle", anybody.post("/v1/messages", {**message, "to": "@../handle"})
    place.world.amend("stale", host="vm", last_seen="2020-01-01T00:00:00Z")
    yield "no_live_session", anybody.post("/v1/messages", {**message, "to": "@stale", "from": "late"})
    yield "bad_request", anybody.post("/v1/messages", b"{")
    yield "bad_request", anybody.post("/v1/messages", b"[]")
    yield "bad_request", anybody.post("/v1/messages", b'{"to":"a","to":"b","text":"x"}')
    yield "bad_request", anybody.post("/v1/messages", b'{"to":"a","text":"\xff"}')
    yield "bad_request", anybody.post("/v1/messages", b'{"to":"a","text":"\\ud800"}')
    yield "bad_request", anybody.post("/v1/messages?to=x", message)
    yield "bad_request", anybody.get("/v1/resolve")
    yield "bad_request", anybody.get("/v1/resolve?to=a&to=b")
    yield "bad_request", anybody.get(f"/v1/messages/{sent}?id=x")
    yield "bad_request", guard.get("/v1/inbox?after=1.2-3")
    yield "bad_request", guard.get("/v1/inbox?wait=61s")
    yield "bad_request", guard.post("/v1/messages", {**message, "from": "somebody else"})
    yield "bad_sender", anybody.post("/v1/messages", {**message, "from": "a@b"})
    yield "too_large", anybody.post("/v1/messages", {**message, "text": "x" * 300_000})
    yield "too_large", anybody.post("/v1/messages", {**message, "text": "x" * 2_200_000})
    yield "unsupported_media_type", anybody.post("/v1/messages", message, content_type="text/plain")
    yield "unauthorized", anybody.get("/v1/inbox")
    yield "unauthorized", anybody.get("/v1/events")
    yield "unauthorized", anybody.get("/v1/recipients", authorization="Bearer x")
    yield "unauthorized", anybody.get("/v1/recipients", authorization="Basic eDp4")
    yield "unauthorized", anybody.post(f"/v1/messages/{sent}/replies", {"text": "x"})
    yield "not_found", anybody.post("/v1/messages", {**message, "to": "nobody"})
    yield "not_found", anybody.post("/v1/messages", {**message, "to": "anon"})
    yield "not_found", anybody.get("/v1/messages/01J00000000000000000000000")
    yield "not_found", anybody.get("/v1/messages/..%2f..%2fetc%2fpasswd")
    yield "not_found", anybody.get("/v1/../../etc/passwd")
    yield "unknown_node", anybody.post("/v1/messages", {**message, "to": f"{name}@elsewhere"})
    yield "unknown_node", anybody.get("/v1/recipients?node=elsewhere")
    yield "method_not_allowed", anybody.ask("DELETE", f"/v1/messages/{sent}", None)
    yield "op_denied", anybody.get("/v1/recipients", host="evil.example")
    yield "op_denied", anybody.get("/v1/recipients", origin="http://evil.example")
    once = {**message, "from": "once", "idempotency_key": f"key {name}"}
    assert anybody.post("/v1/messages", once).status == 202
    yield "conflict", anybody.post("/v1/messages", {**once, "text": "another"})
    _, other = place.service()
    yield "not_recipient", other.post(f"/v1/messages/{sent}/replies", {"text": "x"})
    yield "not_recipient", other.get(f"/v1/messages/{sent}")
    for _ in range(5):
        assert anybody.post("/v1/messages", {**message, "from": f"loud {name}"}).status == 202
    yield "rate_limited", anybody.post("/v1/messages", {**message, "from": f"loud {name}"})
    for _ in range(20 - len(place.lines(name))):
        place.send(name)
    yield "mailbox_full", anybody.post("/v1/messages", {**message, "from": f"last {name}"})


@pytest.mark.slow
def test_error_responses_have_a_code_and_file_nothing(place: Place) -> None:
    name, guard = place.service()
    seen = set()
    for code, answer in refusals(place, name, guard):
        assert answer.body["error"] == code, answer
        assert answer.body["detail"]
        seen.add(code)
    assert {line["msg"] for line in place.lines(name)} == {"x"}
    document = place.anybody.get("/v1/openapi.json").body
    validate(document)
    documented = {
        code
        for methods in document["paths"].values()
        for operation in methods.values()
        for status, response in operation["responses"].items()
        if int(status) >= 400
        for code in response["description"].split(", ")
    }
    elsewhere = {"ambiguous", "gone", "unavailable", "file_failed", "timeout", "internal", "busy", "hold_full"}
    assert documented == (seen - {"method_not_allowed"}) | elsewhere


@pytest.mark.never_rerun
def test_a_message_under_one_key_is_filed_once(place: Place) -> None:
    name, _ = place.service()
    body = {"to": name, "text": "x", "idempotency_key": "k", "from": f"ci {name}"}
    ids = {place.anybody.post("/v1/messages", body).body["id"] for _ in range(7)}  # a repeat counts for no limit
    assert [line["sotbus"]["id"] for line in place.lines(name)] == list(ids)
    other = place.anybody.post("/v1/messages", {**body, "from": f"other {name}"})
    assert other.body["id"] not in ids  # another sender's key is its own


RAW = {
    "not HTTP": (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03 hello\r\n\r\n", b"400"),
    "a thousand headers": (b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n%s\r\n" % (b"a: b\r\n" * 1000), b"400"),
    "a header without end": (b"GET /healthz HTTP/1.1\r\nHost: localhost\r\na: " + b"b" * 20_000, b"431"),
    "both framings": (
        b"POST /v1/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\nTransfer-Encoding: chunked\r\n"
        b"Content-Type: application/json\r\n\r\n0\r\n\r\n",
        b"400",
    ),
    "two lengths": (
        b"POST /v1/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\nContent-Length: 5\r\n\r\nabcde",
        b"400",
    ),
    "a gigabyte": (
        b"POST /v1/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1073741824\r\n"
        b"Content-Type: application/json\r\n\r\n{",
        b"413",
    ),
    "a number of digits": (
        b"POST /v1/messages HTTP/1.1\r\nHost: localhost\r\nContent-Length: " + b"9" * 5000 + b"\r\n\r\n",
        b"4",
    ),
    "no host": (b"GET /healthz HTTP/1.1\r\n\r\n", b"400"),
    "two hosts": (b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nHost: evil\r\n\r\n", b"4"),
    "another version": (b"GET /healthz HTTP/9.9\r\nHost: localhost\r\n\r\n", b"4"),
    "a path in a terminal's language": (b"GET /\x1b[31m HTTP/1.1\r\nHost: localhost\r\n\r\n", b"400"),
}


@pytest.mark.parametrize("what", RAW)
def test_an_invalid_request_is_refused_before_it_is_fully_read(place: Place, what: str) -> None:
    data, status = RAW[what]
    with place.anybody.connect() as sock:
        sock.sendall(data)
        found = sock.recv(1 << 16)
    assert re.match(rb"HTTP/1\.1 " + status, found), found
    assert place.anybody.get("/healthz").body == {"status": "ok"}


def test_a_long_poll_returns_as_soon_as_mail_arrives(place: Place) -> None:
    name, guard = place.service()
    asked = place.send(name)
    (position,) = [one["position"] for one in guard.get("/v1/inbox").body["messages"]]
    found: dict[str, Answer] = {}
    waits = {
        "mail": lambda: guard.get(f"/v1/inbox?after={position}&wait=20s"),
        "reply": lambda: place.anybody.get(f"/v1/messages/{asked}/replies?wait=20s"),
    }
    threads = [threading.Thread(target=lambda key=key: found.update({key: waits[key]()})) for key in waits]

    def looks():
        counts = re.findall(r'op="(?:mail|replies)",outcome="ok"} (\d+)', place.anybody.get("/metrics").body)
        return sum(map(int, counts))

    before = looks()
    for thread in threads:
        thread.start()
    until(lambda: looks() >= before + 2)
    place.send(name, "new")
    guard.post(f"/v1/messages/{asked}/replies", {"text": "yes"})
    for thread in threads:
        thread.join()
    assert texts(found["mail"]) == ["new"]
    assert [one["text"] for one in found["reply"].body["replies"]] == ["yes"]
    assert (
        guard.get("/v1/inbox?after=" + found["mail"].body["messages"][0]["position"] + "&wait=1").body["messages"] == []
    )


def test_an_event_stream_resumes_without_gaps_or_repeats(nodes: NodeWorld) -> None:
    place = Place(nodes)
    name, guard = place.service()
    for number in range(3):
        place.send(name, str(number))
    stream = guard.events()
    seen = [next(stream) for _ in range(2)]
    stream.close()  # type: ignore[attr-defined]
    again = guard.events(seen[-1][0])
    seen.append(next(again))
    place.send(name, "3")
    seen.append(next(again))
    place.node.end()
    assert list(again) == []
    place.node = nodes.serve()
    for number in (4, 5):
        place.send(name, str(number))
    last = guard.events(seen[-1][0])
    seen += [next(last), next(last)]
    assert [message["text"] for _, message in seen] == list("012345")
    assert guard.get("/healthz", last_event_id="x").status == 200
    assert guard.get("/v1/events", last_event_id="9.9-9").error == (400, "bad_request")
    last.close()  # type: ignore[attr-defined]
    place.send(name, "6")
    assert texts(guard.get(f"/v1/inbox?after={seen[-1][0]}")) == ["6"]


@pytest.mark.quick
def test_events_stay_unread_until_the_client_presents_a_position(place: Place) -> None:
    name, guard = place.service()
    for text in "abc":
        place.send(name, text)
    with closing(guard.events()) as stream:
        first, second, _ = (next(stream)[0] for _ in "abc")
        place.send(name, "d")
        assert next(stream)[1]["text"] == "d"  # so the node has gone on from the first three
    assert texts(guard.get("/v1/inbox")) == list("abcd")
    with closing(guard.events()) as stream:
        assert [next(stream)[1]["text"] for _ in "abcd"] == list("abcd")
    with closing(guard.events(first)) as stream:
        assert next(stream)[1]["text"] == "b"
    assert texts(guard.get("/v1/inbox")) == list("bcd")
    guard.post("/v1/inbox/confirm", {"position": second})
    assert texts(guard.get("/v1/inbox")) == list("cd")


@pytest.mark.parametrize(("query", "room"), [("", 50), ("?confirm=true", 20)])
def test_streamed_events_use_no_room_unless_the_client_will_confirm_them(place: Place, query: str, room: int) -> None:
    name, guard = place.service()
    _, sender = place.service()
    with closing(guard.events(query=query)) as stream:
        for number in range(room):
            assert sender.post("/v1/messages", {"to": name, "text": str(number)}).status == 202
            assert next(stream)[1]["text"] == str(number)
        one_more = sender.post("/v1/messages", {"to": name, "text": "more"})
    assert one_more.status == (507 if query else 202)
    if not query:
        statuses = [sender.post("/v1/messages", {"to": name, "text": "unseen"}).status for _ in range(23)]
        assert (statuses[15], statuses[-1]) == (202, 507)


def test_a_name_that_a_token_holds_is_released_before_a_process_takes_it(place: Place) -> None:
    name, guard = place.service()
    taken = place.world.command("service", "register", name)
    assert (taken.returncode, "registered with a token" in taken.stderr) == (1, True)
    _, again = place.service(name)
    assert guard.get("/v1/inbox").error == (401, "unauthorized")
    assert again.get("/v1/inbox").status == 200
    assert place.world.command("service", "release", name).returncode == 0
    assert again.get("/v1/inbox").error == (401, "unauthorized")
    store = b"".join(path.read_bytes() for path in (place.world.base / "state" / "sotbus").glob("node.db*"))
    assert name.encode() in store
    assert again.token.encode() not in store


NOBODY = """\
import encodings.idna, os, socket, sys
os.setuid(65534)
sock = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
sock.sendall(b"GET /healthz HTTP/1.1\\r\\nHost: localhost\\r\\n\\r\\n")
print(sock.recv(99))
"""
"""A program of another user."""


def test_a_session_can_refuse_anonymous_mail(place: Place) -> None:
    agent = Agent(place.world, "claude", "muting")
    try:
        session = agent.join("muting", CLAUDE_CODE_SESSION_ID=U)
        place.send(session)
        assert agent.run("mute", "anon", CLAUDE_CODE_SESSION_ID=U)[0] == 0
        assert "anon" in agent.run("mutes", CLAUDE_CODE_SESSION_ID=U)[1]
        refused = place.anybody.post("/v1/messages", {"to": session, "text": "x", "from": "another"})
        assert refused.error == (403, "op_denied")
        assert agent.run("unmute", "anon", CLAUDE_CODE_SESSION_ID=U)[0] == 0
        place.send(session)
    finally:
        agent.end()


def test_a_loopback_listener_accepts_only_this_user(nodes: NodeWorld) -> None:
    port = free_port()
    place = Place(nodes, f'listen = "127.0.0.1:{port}"\n')
    client = HttpClient(port)
    [inbox] = client.get("/v1/recipients", host=f"127.0.0.1:{port}").body["recipients"]
    assert inbox["address"] == f"human@{NODE}"
    assert client.get("/v1/recipients", host=f"rebound.example:{port}").error == (403, "op_denied")
    assert client.get("/v1/recipients", host=f"localhost:{port}", origin=f"http://localhost:{port}").status == 200
    if os.geteuid() != 0:
        pytest.skip("needs root")
    done = subprocess.run([sys.executable, "-c", NOBODY, str(port)], capture_output=True, text=True, check=False)
    assert "200" not in done.stdout
    assert until(lambda: place.node.events("client refused"))[0]["uid"] == 65534


def test_a_listener_with_a_token_accepts_any_client_that_presents_it(nodes: NodeWorld) -> None:
    port, token = free_port(), nodes.base / "token"
    token.write_text("0123456789abcdef\n")
    token.chmod(0o644)
    config = f'listen = "0.0.0.0:{port}"\ntoken_file = "{token}"\n'
    (nodes.config / "sotbus").mkdir(parents=True)
    file = nodes.config / "sotbus" / "vm.toml"
    file.write_text(f"[http]\n{config}")
    refused = nodes.command("serve")
    assert (refused.returncode, "is accessible to other users" in refused.stderr) == (1, True)
    checked = nodes.command("serve", "--check")
    assert (checked.returncode, f"chmod 600 {token}" in checked.stdout + checked.stderr) == (1, True)
    file.write_text(f'[http]\nlisten = "0.0.0.0:{port}"\n')
    assert "requires a token" in nodes.command("serve").stderr
    token.chmod(0o600)
    place = Place(nodes, config)
    until(lambda: place.node.events("serves other machines"))
    where = {"host": f"127.0.0.1:{port}"}
    proxied = {"host": "proxy.example:8443", "origin": "https://proxy.example:8443"}
    assert HttpClient(port, "0123456789abcdef").exchange("GET", "/v1/recipients", None, **proxied).status == 200
    assert HttpClient(port).exchange("GET", "/v1/recipients", None, **where).error == (401, "unauthorized")
    assert HttpClient(port).exchange("GET", "/healthz", None, **where).status == 200
    assert HttpClient(port, "0123456789abcdef").get("/v1/recipients", **where).status == 200
    _, guard = place.service()
    assert HttpClient(port, guard.token).get("/v1/inbox", **where).body["messages"] == []
    assert "0123456789abcdef" not in place.node.text()


def test_a_node_does_not_start_where_it_cannot_listen(nodes: NodeWorld) -> None:
    (nodes.config / "sotbus").mkdir(parents=True)
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        (nodes.config / "sotbus" / "vm.toml").write_text(f'[http]\nlisten = "127.0.0.1:{port}"\n')
        done = nodes.command("serve")
    assert done.returncode == 1
    assert f"cannot listen on 127.0.0.1 port {port}" in done.stderr
    assert not Path(nodes.socket).exists()


def test_metrics_have_counts_but_no_addresses(place: Place) -> None:
    name, _ = place.service()
    place.send(name, "a secret")
    found = place.anybody.get("/metrics").body
    assert re.search(r'^sotbus_requests_total{op="send",outcome="ok"} [1-9]', found, re.MULTILINE)
    assert "\nsotbus_stalls 0.0\n" in found
    assert name not in found
    assert "secret" not in found


STATUS_OF = {
    "bad_request": 400, "bad_sender": 400, "no_forward": 400, "not_recipient": 403, "op_denied": 403,
    "peer_rejected": 403, "not_found": 404, "unknown_node": 404, "ambiguous": 409, "conflict": 409, "gone": 410,
    "no_live_session": 410, "too_large": 413, "rate_limited": 429, "busy": 429, "internal": 500,
    "inbox_unavailable": 502, "unavailable": 503, "timeout": 504, "mailbox_full": 507,
}  # fmt: skip


@pytest.mark.parametrize("code", STATUS_OF)
def test_a_node_error_keeps_its_code_and_details(code: str) -> None:
    more = {"hint": "do this", "candidates": ["a@n"], "outcome_unknown": True}
    made = refusal({"error": "why", "code": code, **more})
    assert made.status_code == STATUS_OF[code]
    assert json.loads(bytes(made.body)) == {"error": code, "detail": "why", **more}


@pytest.mark.slow
def test_excess_long_polls_are_refused_as_busy(place: Place) -> None:
    name, guard = place.service()
    socks = []

    def wait_long() -> None:
        sock = place.anybody.connect()
        socks.append(sock)
        token = f"Authorization: Bearer {guard.token}\r\n"
        sock.sendall(f"GET /v1/inbox?wait=50s HTTP/1.1\r\nHost: localhost\r\n{token}\r\n".encode())

    def refused() -> Answer | None:
        wait_long()  # one more, since an earlier short one may have had the place of a long one
        found = guard.get("/v1/inbox?wait=1s")
        return found if found.status == 429 else None

    try:
        for _ in range(127):
            wait_long()
        answer = until(refused)
        assert answer.error == (429, "busy")
        assert answer.headers["retry-after"] == "1"
    finally:
        for sock in socks:
            sock.close()
    until(lambda: guard.get("/v1/inbox?wait=1s").status == 200)  # a client that has gone frees its place
    assert place.send(name)
