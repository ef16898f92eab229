"""HTTP with ordinary clients and proxies."""

import http.client
import json
import re
import socket
import subprocess
from contextlib import closing, contextmanager, suppress

import pytest
from support.http_client import JSON, HttpClient
from support.http_node import Place, free_port, texts
from support.node_world import NodeWorld
from support.tools import require_tool
from support.world import until

from sotbus.node.http.routes import ROUTES

NGINX = """\
daemon off; master_process off; pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
    server { listen unix:%s; location / { proxy_pass http://127.0.0.1:%d; } }
}
"""


@pytest.fixture(scope="module")
def place(tmp_path_factory):
    world, port = NodeWorld(tmp_path_factory.mktemp("clients")), free_port()
    try:
        made = Place(world, f'listen = "127.0.0.1:{port}"\n[limits]\nanonymous_per_min = 1\n')
        made.port = port
        made.name, made.reader = made.service()
        yield made
    finally:
        world.close()


@pytest.fixture
def service(place):
    """The client of the service ``place.name``, which has no unread mail."""
    for message in place.reader.get("/v1/inbox").body["messages"][-1:]:
        place.reader.get(f"/v1/inbox?after={message['position']}")
    return place.reader


@pytest.fixture
def proxied(place, service, tmp_path):
    """The same through nginx."""
    nginx = require_tool("nginx", "nginx-light")
    client = HttpClient(str(place.world.runtime / "nginx.sock"), service.token)
    (tmp_path / "nginx.conf").write_text(NGINX % (client.at, place.port))

    def is_ready():
        with suppress(OSError):
            return client.get("/healthz")

    with subprocess.Popen([nginx, "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            until(is_ready)
            yield client
        finally:
            process.kill()
            (place.world.runtime / "nginx.sock").unlink(missing_ok=True)


@contextmanager
def stream(client, query="", headers=()):
    """An iterator over the messages of an event stream, and its socket."""
    with closing(http.client.HTTPConnection("localhost")) as connection:
        sock = connection.sock = client.connect()
        headers = {"Authorization": f"Bearer {client.token}", **dict(headers)}
        connection.request("GET", f"/v1/events{query}", headers=headers)
        with connection.getresponse() as response:
            assert response.status == 200
            yield (json.loads(line[6:]) for line in response if line.startswith(b"data: ")), sock


def curl(place, path, *words):
    words = ["-q", "-sS", "--noproxy", "*", "--oauth2-bearer", place.reader.token, *words]
    url = f"http://127.0.0.1:{place.port}{path}"
    return subprocess.check_output([require_tool("curl", "curl"), *words, url], text=True, timeout=30)


@pytest.mark.quick
def test_events_pass_a_bare_proxy_pass(place, proxied):
    with stream(proxied) as (events, _):
        for text in "ab":
            place.send(place.name, text)
            assert next(events)["text"] == text


def test_with_confirm_only_a_confirmation_moves_the_cursor(place, proxied):
    sent = [str(number) for number in range(103)]  # more than one page
    for text in sent:
        proxied.exchange("POST", "/v1/messages", {"to": place.name, "text": text})
    with stream(proxied, "?confirm=true") as (events, _):
        got = [next(events) for _ in sent]
    assert [message["text"] for message in got] == sent
    with stream(proxied, "?confirm=True", {"Last-Event-ID": got[50]["position"]}) as (events, _):
        assert next(events) == got[51]
    assert texts(proxied.get("/v1/inbox")) == sent[:100]
    for position in (got[100]["position"], got[3]["position"]):
        assert proxied.post("/v1/inbox/confirm", {"position": position}).body == {"confirmed": position}
    for position in ("", "1.2-3", None):
        assert proxied.post("/v1/inbox/confirm", {"position": position}).error == (400, "bad_request")
    with stream(proxied, "?confirm=true") as (events, _):
        assert next(events) == got[101]


def test_head_changes_nothing_on_any_route(place, service):
    sent = place.send(place.name, "unread")
    position = service.get("/v1/inbox").body["messages"][0]["position"]
    queries = {"/v1/inbox": f"?after={position}&wait=60s", "/v1/resolve": "?to=x"}
    readable = {route.path for route in ROUTES if route.method == "GET"}
    for path in {route.path for route in ROUTES}:
        head = curl(place, path.format(id=sent) + queries.get(path, ""), "-I", "-H", f"Last-Event-ID: {position}")
        assert head.split()[1] == ("403" if "replies" in path else "200" if path in readable else "405"), path
    head = curl(place, "/healthz", "-I", f"http://127.0.0.1:{place.port}/v1/events")  # both on one connection
    assert re.findall("content-type: ([a-z/-]+)", head) == ["text/event-stream", JSON]
    assert texts(service.get("/v1/inbox")) == ["unread"]
    assert service.get(f"/v1/messages/{sent}").body["state"] == "filed"


def test_curl_may_offer_http2(place, service):
    curl(place, "/v1/messages", "--http2", "-H", f"Content-Type: {JSON}", "-d", f'{{"to":"{place.name}","text":"h2"}}')
    assert json.loads(curl(place, "/v1/inbox", "--http2"))["messages"][0]["text"] == "h2"


def test_a_stream_that_offered_http2_ends_with_its_client(place, service):
    offer = {"Connection": "Upgrade, HTTP2-Settings", "Upgrade": "h2c", "HTTP2-Settings": "AAMAAABk"}
    with stream(HttpClient(place.port, service.token), headers=offer) as (_, sock):
        sock.shutdown(socket.SHUT_WR)
        while data := sock.recv(1000):
            assert b"nothing new" not in data
        place.send(place.name, "later")
    assert texts(service.get("/v1/inbox")) == ["later"]


def test_a_stream_with_a_replaced_token_takes_no_more_mail(place):
    name, old = place.service()
    with stream(old) as (events, _):
        _, new = place.service(name)
        place.send(name, "for the new holder")
        assert next(events, None) is None
    assert texts(new.get("/v1/inbox")) == ["for the new holder"]


def test_a_waiting_request_with_a_replaced_token_takes_no_mail(place):
    name, old = place.service()
    with closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = old.connect()
        connection.request("GET", "/v1/inbox?wait=60s", headers={"Authorization": f"Bearer {old.token}"})
        assert old.get("/v1/inbox").status == 200  # so the node has read the earlier request too
        _, new = place.service(name)
        place.send(name, "for the new holder")
        assert connection.getresponse().status == 401
    assert texts(new.get("/v1/inbox")) == ["for the new holder"]


def test_a_body_that_arrives_after_its_token_was_replaced_is_refused(place):
    name, old = place.service()
    body = json.dumps({"to": name, "text": "late"}).encode()
    headers = {"Authorization": f"Bearer {old.token}", "Content-Type": JSON, "Content-Length": str(len(body))}
    with closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = old.connect()
        connection.request("POST", "/v1/messages", headers=headers)
        place.service(name)
        connection.send(body)
        assert connection.getresponse().status == 401
    assert place.lines(name) == []


@pytest.mark.parametrize("host", ["localhost", "LOCALHOST.:9000", "127.0.0.1", "127.0.0.1:1", "[::1]", "[::1]:80"])
def test_the_port_in_host_is_ignored(place, host):
    assert [HttpClient(at).get("/v1/node", host=host).status for at in (place.port, place.path)] == [200, 200]


@pytest.mark.parametrize("host", ["bus.example", "localhost.example:80", "127.0.0.1.example"])
def test_another_host_needs_a_valid_token(place, service, host):
    for at in (place.port, place.path):
        statuses = [HttpClient(at, token).get("/v1/node", host=host).status for token in ("", "wrong", service.token)]
        assert statuses == [403, 401, 200]
    assert place.anybody.get("/healthz", host=host, authorization="").status == 401
    assert service.get("/v1/node", host=host, origin=f"https://{host}").status == 200
    assert service.get("/v1/node", host=host, origin="https://other.example").status == 403


@pytest.mark.parametrize(
    ("content_type", "encoding", "text", "status"),
    [
        (f'{JSON}; charset="utf-8"', "utf-8", "größe", 202),
        ("Application/JSON;v=1;Charset=UTF8;", "utf-8", "größe", 202),
        (JSON, "utf-8-sig", "größe", 202),
        (JSON, "utf-16", "größe", 202),
        (f"{JSON}; charset=ISO-8859-1", "latin-1", "plain", 202),
        (f"{JSON}; charset=ISO-8859-1", "latin-1", "größe", 415),
        (JSON, "latin-1", "größe", 400),
    ],
)
def test_encodings_of_a_body(place, service, content_type, encoding, text, status):
    body = json.dumps({"to": place.name, "text": text}, ensure_ascii=False).encode(encoding)
    assert service.post("/v1/messages", body, content_type=content_type).status == status
    assert texts(service.get("/v1/inbox")) == ([text] if status == 202 else [])


def test_an_invalid_body_is_refused_with_its_cause(service):
    for body, cause in [
        ("{“to”: “a”, “text”: “hi”}", "left double quotation mark"),
        ('{"to": "a”, "text": "hi"}', "right double quotation mark"),
        ('{"to": "a", "text": "hi”}', "right double quotation mark"),
        ('{"to":\xa0"a"}', "no-break space"),
    ]:
        refusal = service.post("/v1/messages", body.encode()).body
        assert (cause in refusal["detail"], "straight quotes" in refusal["hint"]) == (True, True)
    assert "quotation" not in service.post("/v1/messages", '{"text": "a “word”" "to": "a"}'.encode()).body["detail"]
    assert "binary" in service.post("/v1/messages", b"\x89PNG\r\n\x1a\n").body["detail"]


@pytest.mark.parametrize("body", [(), ("-d", ""), *(("-H", f"Content-Type: {JSON}", "-d", x) for x in ("", "null"))])
def test_an_ack_needs_no_body(place, service, body):
    sent = place.send(place.name)
    assert json.loads(curl(place, f"/v1/messages/{sent}/ack", "-X", "POST", *body)) == {"acknowledged": sent}
    assert service.get(f"/v1/messages/{sent}").body["state"] == "acked"


def test_null_is_the_same_as_a_missing_field(place, service):
    body = {"to": place.name, **dict.fromkeys(["text", "from", "expires", "quiet", "idempotency_key"])}
    assert service.post("/v1/messages", body).body["detail"] == "send: 'text' is required"
    assert service.post("/v1/messages", body | {"text": "hi"}).status == 202
    assert texts(service.get("/v1/inbox")) == ["hi"]


def test_an_expiry_too_far_away_is_refused(place, service):
    body = {"to": place.name, "text": "x", "expires": "999999999999d"}
    assert service.post("/v1/messages", body).error == (400, "bad_request")


def test_a_rate_limit_says_when_to_retry(place):
    _, refused = (place.anybody.post("/v1/messages", {"to": place.name, "text": "x"}) for _ in range(2))
    assert refused.error == (429, "rate_limited")
    assert refused.body["hint"].endswith(f" {int(refused.headers['retry-after'])}s")


def test_a_position_outlives_its_pruned_message(place):
    name, service = place.service()
    for text in "ab":
        place.send(name, text)
    position = service.get("/v1/inbox").body["messages"][0]["position"]
    path = place.world.base / f"state/sotbus/mail/service/{name}.jsonl"
    path.write_text("\n" + path.read_text().partition("\n")[2])
    assert texts(service.get(f"/v1/inbox?after={position}")) == ["b"]


def test_every_array_in_the_openapi_document_has_items(place):
    objects = []
    json.loads(curl(place, "/v1/openapi.json"), object_hook=objects.append)
    assert {"items" in one for one in objects if "array" in one.get("type", "")} == {True}
    resolution = place.anybody.get(f"/v1/resolve?to={place.name}").body["resolution"]  # validated by its schema
    assert (set(resolution["steps"][0]), resolution["destination"]["kind"]) == ({"step", "found"}, "service")


def test_ids_in_lower_case(place, service):
    sent = place.send(place.name)
    path = f"/v1/messages/{sent.lower()}"
    assert service.post(f"{path}/ack", {}).body == {"acknowledged": sent}
    first, second = (service.post(f"{path}/replies", {"text": text}).body["id"] for text in "ab")
    assert service.get(f"/v1/messages/{first.lower()}").body["id"] == first
    replies = place.anybody.get(f"{path}/replies?after={first.lower()}").body["replies"]
    assert [(one["id"], one["re"]) for one in replies] == [(second, sent)]


def test_an_empty_optional_field_or_parameter_counts_as_omitted(place, service):
    body = {"to": place.name, "text": "hi", **dict.fromkeys(["from", "expires", "quiet", "idempotency_key"], "")}
    assert service.post("/v1/messages", body).status == 202
    assert texts(service.get("/v1/inbox?wait=&after=")) == ["hi"]
