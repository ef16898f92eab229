"""The NATS transport with real servers: certificates, permissions, and what each failure means for a request."""

import asyncio
import itertools
import json
import math
import re
import shutil
import signal
import socket
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import nats
import pytest
import trio
from sotbus_nats.credentials import tls_context
from sotbus_nats.server_config import ROUTE_PORT_OFFSET
from sotbus_nats.subjects import Subjects
from sotbus_nats.transport import NatsTransport
from support.nats_cluster import DAY_S, DOMAIN, Authority, Cluster, address, peer
from support.zmq_ends import PATIENT_S, eventually

from sotbus.api import BadRequest, BoxFacts, NotSentError, OutcomeUnknownError
from sotbus.testing import FakeInbound

ANN, BOB, EVE = peer("ann.desk"), peer("bob.lab"), peer("eve.attic")
ALL = [one.address for one in (ANN, BOB, EVE)]
PATIENT = {"heartbeat_s": 0.1, "dead_after_s": PATIENT_S}


def node(cluster, own, *peers, **settings):
    return NatsTransport(cluster.settings(own.address, **PATIENT | settings), peers)


@asynccontextmanager
async def serving(transport, answer=None):
    inbound = FakeInbound(answer) if answer else FakeInbound()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(transport.serve, inbound)
        yield inbound
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def linked(ann, bob, answer=None):
    """Both serve and see each other; yields what Bob's node is handed."""
    async with serving(ann) as at_ann, serving(bob, answer) as at_bob:
        await eventually(lambda: at_ann.peers and at_bob.peers)
        yield at_bob


async def refused(transport, why):
    """The transport finds this fault, does not serve, and certainly sends nothing."""
    async with serving(transport):
        await eventually(lambda: why in transport.statistics()["fault"])
        with pytest.raises(NotSentError):
            await transport.request(BOB.name, b"hello", PATIENT_S)
        assert transport.statistics()["connects"] == 0


async def as_client(settings, work):
    """Run ``work(client, errors)`` with a plain NATS client, which is not held back by the plugin."""

    async def main():
        errors = []

        async def note(error):
            errors.append(str(error))

        client = await nats.connect(settings.servers[0], tls=tls_context(settings), error_cb=note)
        try:
            return await asyncio.wait_for(work(client, errors), PATIENT_S)
        finally:
            await client.close()

    return await trio.to_thread.run_sync(lambda: asyncio.run(main()))


def box(*peers):
    return BoxFacts("desk", "ann", None, "/comm", peers=peers)


def replace_files(settings, new):
    shutil.copy(new.key_file, settings.key_file)
    shutil.copy(new.cert_file, settings.cert_file)


# ---- certificates


@pytest.mark.parametrize(("valid_s", "why"), [((-2 * DAY_S, -DAY_S), "expired on"), ((DAY_S, 2 * DAY_S), "not valid")])
async def test_a_certificate_outside_its_validity_is_not_used(single, valid_s, why):
    await refused(node(single.start(ALL), ANN, BOB, valid_s=valid_s), why)


async def test_the_server_refuses_an_expired_certificate_too(single, monkeypatch):
    monkeypatch.setattr("sotbus_nats.credentials.Certificate.invalid", lambda _: "")
    await refused(node(single.start(ALL), ANN, BOB, valid_s=(-2 * DAY_S, -DAY_S)), "this node's certificate")


async def test_the_server_refuses_a_certificate_of_another_authority(single):
    await refused(node(single.start(ALL), ANN, BOB, authority=Authority()), "this node's certificate")


async def test_a_server_of_another_authority_is_not_trusted(single, tmp_path):
    Authority().ca.cert_pem.write_to_path(tmp_path / "other.crt")
    await refused(node(single.start(ALL), ANN, BOB, ca_file=str(tmp_path / "other.crt")), "certificate is not trusted")


async def test_ca_file_may_hold_only_an_intermediate_authority(tmp_path, nats_server):
    with Cluster(tmp_path / "nats", nats_server, 1, authority=Authority(Authority())) as cluster:
        ann = node(cluster.start(ALL), ANN, BOB)
        async with linked(ann, node(cluster, BOB, ANN)):
            assert await ann.request(BOB.name, b"hello", PATIENT_S) == b"hello"


async def test_an_intermediate_authority_does_not_vouch_for_its_sibling(tmp_path, nats_server):
    root = Authority()
    Authority(root).ca.cert_pem.write_to_path(tmp_path / "sibling.crt")
    with Cluster(tmp_path / "nats", nats_server, 1, authority=Authority(root)) as cluster:
        with (cluster.folder / "server.crt").open("ab") as chain:
            chain.write(cluster.authority.ca.cert_pem.bytes() + root.ca.cert_pem.bytes())
        await refused(node(cluster.start(ALL), ANN, BOB, ca_file=str(tmp_path / "sibling.crt")), "is not trusted")


async def test_a_node_cannot_pose_as_the_server(single):
    single.authority.issue(single.folder / "server", f"spiffe://{DOMAIN}/host/attic/user/eve")
    await refused(node(single.start(ALL), ANN, BOB), "certificate is not trusted")


async def test_an_identity_that_the_server_does_not_list_is_refused(single):
    await refused(node(single.start(ALL[1:]), ANN, BOB), "does not admit this node")


async def test_a_renewed_certificate_ends_an_outage_without_a_restart(single):
    settings = single.start(ALL).settings(ANN.address, valid_s=(-2 * DAY_S, -DAY_S), **PATIENT)
    ann = NatsTransport(settings, [BOB])
    async with serving(ann) as at_ann, serving(node(single, BOB, ANN)):
        await eventually(lambda: "expired" in ann.statistics()["fault"])
        replace_files(settings, single.settings(ANN.address))
        await eventually(lambda: at_ann.peers)
        assert await ann.request(BOB.name, b"back", PATIENT_S) == b"back"


async def test_a_renewal_keeps_the_connection_and_is_used_for_the_next_one(single, monkeypatch):
    monkeypatch.setattr("sotbus_nats.cluster.READ_EVERY_S", 0)
    settings = single.start(ALL).settings(ANN.address, valid_s=(-DAY_S, DAY_S), **PATIENT)
    ann, renewed = NatsTransport(settings, [BOB]), Authority()
    before = ann.statistics()["certificate_expires"]
    async with linked(ann, node(single, BOB, ANN)):
        new = single.settings(ANN.address, authority=renewed)
        shutil.copy(new.key_file, settings.key_file)
        await eventually(lambda: "key_file" in ann.statistics()["fault"])
        assert await ann.request(BOB.name, b"half renewed", PATIENT_S) == b"half renewed"
        shutil.copy(new.cert_file, settings.cert_file)
        await eventually(lambda: ann.statistics()["certificate_expires"] != before)
        assert (ann.statistics()["fault"], ann.statistics()["connects"]) == ("", 1)
        (server,) = single.servers
        server.kill()
        renewed.ca.cert_pem.write_to_path(single.folder / "nodes.crt")  # only the new certificate is accepted now
        server.config_file.write_text(server.config_file.read_text().replace("ca.crt", "nodes.crt"))
        await trio.to_thread.run_sync(server.start)
        await eventually(lambda: ann.statistics()["connects"] == 2)


async def test_a_node_leaves_when_its_certificate_expires(single, monkeypatch):
    ann = node(single.start(ALL), ANN, BOB)
    async with linked(ann, node(single, BOB, ANN, valid_s=(-DAY_S, 900 * DAY_S))) as at_bob:
        later = time.time() + 400 * DAY_S
        monkeypatch.setattr("sotbus_nats.credentials.time.time", lambda: later)
        await eventually(lambda: "expired" in ann.statistics()["fault"] and not at_bob.peers)


async def test_a_certificate_with_another_identity_does_not_rename_a_running_node(single):
    settings = single.settings(ANN.address)
    ann = NatsTransport(settings, [BOB])
    replace_files(settings, single.settings(EVE.address))
    with pytest.raises(BadRequest, match="another identity"):
        ann.prepare(box(BOB))


async def test_a_second_node_with_one_identity_waits_until_the_first_has_gone(single, nursery):
    ann, first, second = node(single.start(ALL), ANN, BOB), node(single, BOB, ANN), node(single, BOB, ANN)
    at_second = FakeInbound()
    async with serving(ann) as at_ann:
        async with serving(first) as at_first:
            await eventually(lambda: at_ann.peers and at_first.peers)
            nursery.start_soon(second.serve, at_second)
            await eventually(lambda: "another node with this identity" in second.statistics()["fault"])
            await ann.request(BOB.name, b"first", PATIENT_S)
        await eventually(lambda: at_second.peers)
        await ann.request(BOB.name, b"second", PATIENT_S)
    assert (at_first.requests, at_second.requests) == ([(ANN.name, b"first")], [(ANN.name, b"second")])


# ---- permissions


def without_permissions(text):
    return re.sub(r", permissions: \{.*?\}", "", text, flags=re.DOTALL)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("edit", "why"),
    [
        (without_permissions, "publish under another node's name"),
        (lambda text: re.sub(r"publish: \[(.*?), .*", r'publish: [\1, "sotbus.res.>"]', text), "publish under another"),
        (lambda text: re.sub(r"subscribe: \[.*\]", 'subscribe: ">"', text), "read another node's mail"),
        (lambda text: text[: text.index("tls {")], "does not offer TLS"),
        (lambda text: text.replace("sotbus.re", "other.re"), "subject_prefix"),
        (lambda text: re.sub(r"publish: .*", 'publish: "nothing"', text), "does not permit this node's subjects"),
    ],
    ids=["none", "responses", "subscriptions", "no TLS", "another prefix", "no publishing"],
)
async def test_a_server_with_the_wrong_permissions_is_not_used(single, edit, why):
    await refused(node(single.start(ALL, edit), ANN, BOB), why)


async def test_a_node_without_peers_checks_the_server_too(single):
    lonely = node(single.start(ALL, without_permissions), ANN)
    async with serving(lonely):
        await eventually(lambda: "another node's name" in lonely.statistics()["fault"])


async def test_a_node_cannot_forge_or_read_the_messages_of_others(single):
    ann, bob, eve = (Subjects("sotbus", one) for one in ALL)

    async def forge(client, errors):
        await client.publish(ann.request_to(bob.own), b"forged", ann.response_from(bob.own, "1"))
        await client.publish(bob.response_to(ann.own, "1"), b"forged")
        for subject in (bob.requests, ann.responses, "sotbus.>", "sotbus.req.*.*"):
            await client.subscribe(subject)
        responses = await client.subscribe(eve.responses)
        await client.publish(eve.request_to(bob.own), b"honest", eve.response_from(bob.own, "1"))
        return (await responses.next_msg(PATIENT_S)).data, len(errors)

    async with linked(node(single.start(ALL), ANN, BOB), node(single, BOB, ANN, EVE)) as at_bob:
        assert await as_client(single.settings(EVE.address), forge) == (b"honest", 6)
        assert at_bob.requests == [(EVE.name, b"honest")]


async def test_a_response_goes_only_to_the_requesters_own_subject(single):
    ann, bob, eve = (Subjects("sotbus", one) for one in ALL)
    replies = [bob.request_to(ann.own), bob.response_to(ann.own, "1"), eve.response_from(bob.own, "1.2"), ""]

    async def redirect(client, _):
        responses = await client.subscribe(eve.responses)
        for reply in replies:
            await client.publish(eve.request_to(bob.own), b"redirected", reply)
        await client.publish(eve.request_to(bob.own), b"honest", eve.response_from(bob.own, "1"))
        return (await responses.next_msg(PATIENT_S)).data

    async with serving(node(single.start(ALL), BOB, ANN, EVE)) as at_bob, serving(node(single, ANN, BOB)) as at_ann:
        await eventually(lambda: at_ann.peers)
        assert await as_client(single.settings(EVE.address), redirect) == b"honest"
        assert (at_bob.requests, at_ann.requests) == ([(EVE.name, b"honest")], [])


async def test_a_nodes_certificate_cannot_join_the_cluster_as_a_server(three):
    server = three.start(ALL).servers[0]

    def join(cert_file, key_file):
        context = tls_context(replace(three.settings(EVE.address), cert_file=cert_file, key_file=key_file))
        plain = socket.create_connection((three.host, server.port + ROUTE_PORT_OFFSET), PATIENT_S)
        with context.wrap_socket(plain, server_hostname=three.host) as route, route.makefile("rb") as lines:
            route.sendall(b"CONNECT %s\r\nPING\r\n" % json.dumps({"name": "new", "cluster": "sotbus"}).encode())
            return next(line for line in lines if line.startswith((b"PONG", b"-ERR")))

    await trio.to_thread.run_sync(server.until_logged, "Listening for route connections")
    eve = three.settings(EVE.address)
    assert join(eve.cert_file, eve.key_file).startswith(b"-ERR 'Authorization Violation'")
    assert join(str(three.folder / "server.crt"), str(three.folder / "server.key")) == b"PONG\r\n"


@pytest.mark.parametrize("other", [address("ann.desk", pod=True), address("ann.desk", domain="other.example")])
async def test_a_namesake_of_a_peer_is_not_that_peer(single, other):
    namesake = NatsTransport(single.start([*ALL, other]).settings(other, **PATIENT), [BOB])
    async with serving(node(single, BOB, ANN)) as at_bob, serving(namesake):
        await eventually(lambda: "its peers file" in namesake.statistics()["peers"][0]["why"])
        with pytest.raises(NotSentError, match="this node is not in its peers file"):
            await namesake.request(BOB.name, b"hello", PATIENT_S)
        assert at_bob.requests == at_bob.changes == []


async def test_a_reload_adds_and_removes_peers(single):
    ann, bob = node(single.start(ALL), ANN, BOB), node(single, BOB)
    async with serving(ann) as at_ann, serving(bob) as at_bob:
        await eventually(lambda: bob.statistics()["server"] and ann.statistics()["server"])
        bob.prepare(box(ANN))()
        await eventually(lambda: at_ann.peers and at_bob.peers)
        bob.prepare(box())()
        with pytest.raises((NotSentError, OutcomeUnknownError)):
            await ann.request(BOB.name, b"removed", PATIENT_S)
        await eventually(lambda: not at_ann.peers)
        assert (at_bob.requests, at_bob.peers, bob.reaches(ANN.name)) == ([], set(), False)
        assert "removed from the peers file" in at_bob.reasons[ANN.name]


# ---- names


class Resolver(trio.abc.HostnameResolver):
    """Gives every name these ports on loopback as its addresses, after a delay."""

    def __init__(self, *ports, delay_s=0):
        self.ports, self.delay_s = ports, delay_s
        trio.socket.set_custom_hostname_resolver(self)

    async def getaddrinfo(self, *_):
        await trio.sleep(self.delay_s)
        if not self.ports:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port)) for port in self.ports]

    async def getnameinfo(self, *_):
        raise NotImplementedError


@pytest.fixture
def named(tmp_path, nats_server):
    with Cluster(tmp_path / "nats", nats_server, 1, host="localhost") as cluster:
        yield cluster.start(ALL)


async def test_a_lookup_may_take_longer_than_a_server_may_be_silent(named):
    Resolver(named.servers[0].port, delay_s=1.5)
    ann = node(named, ANN, BOB, dead_after_s=1.0)
    async with serving(ann):
        await eventually(lambda: ann.statistics()["server"])


@pytest.mark.parametrize("first", ["refuses", "drops packets", "is frozen", "is not NATS"])
async def test_a_dead_first_address_does_not_hide_the_next(named, nursery, first):
    async def greet():
        while True:
            with (await trio.socket.from_stdlib_socket(dead).accept())[0] as client:
                await client.send(b"SSH-2.0\r\n")

    with socket.socket() as dead, socket.socket() as filler:
        dead.bind(("127.0.0.1", 0))
        if first != "refuses":
            dead.listen(0)
        if first == "drops packets":
            filler.connect(dead.getsockname())  # a full backlog
        if first == "is not NATS":
            nursery.start_soon(greet)
        Resolver(dead.getsockname()[1], named.servers[0].port)
        ann = node(named, ANN, BOB, dead_after_s=10 * PATIENT_S)
        async with serving(ann):
            await eventually(lambda: ann.statistics()["server"])
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("delay_s", "why"), [(0, "Name or service not known"), (math.inf, "no name server answered")])
async def test_a_failed_lookup_is_reported(single, monkeypatch, delay_s, why):
    monkeypatch.setattr("sotbus_nats.dialer.LOOKUP_S", 0.1)
    Resolver(delay_s=delay_s)
    settings = replace(single.settings(ANN.address), servers=("tls://nats.invalid",))
    await refused(NatsTransport(settings, [BOB]), f"its name cannot be looked up ({why})")


# ---- a server that announces its shutdown


def server_of(cluster, transport):
    return next(server for server in cluster.servers if server.url == transport.statistics()["server"])


def has_left(server):
    log = server.log.read_text()
    return log.count("Client connection closed") == log.count("Client connection created")


@asynccontextmanager
async def traffic(*ways):
    """Keep slow requests open from each transport to its peer. Yield each request's outcome, as they come."""
    outcomes, going = {}, True

    async def send(transport, to, worker):
        for number in itertools.takewhile(lambda _: going, itertools.count()):
            request = f"{to.name} {worker} {number}".encode()
            try:
                assert await transport.request(to.name, request, PATIENT_S) == request
                outcomes[request] = "answered"
            except NotSentError:
                outcomes[request] = "not sent"
                await trio.sleep(0.01)

    async with trio.open_nursery() as nursery:
        for way, worker in itertools.product(ways, range(4)):
            nursery.start_soon(send, *way, worker)
        yield outcomes
        going = False


async def slowly(_, request):
    await trio.sleep(0.1 * int(request.split()[1]) ** 2)
    return request


def logging_clients(text):
    return text + "debug: true\n"


@pytest.mark.slow
@pytest.mark.parametrize("together", [True, False], ids=["on one server", "on two servers"])
async def test_nodes_leave_a_lame_duck_without_a_failed_or_repeated_request(three, monkeypatch, together):
    monkeypatch.setattr("sotbus_nats.cluster.random.sample", lambda servers, _: servers)
    monkeypatch.setattr("sotbus_nats.cluster.MOVE_S", PATIENT_S)
    first, second, third = three.start(ALL, logging_clients).servers
    for server in three.servers:
        await trio.to_thread.run_sync(server.until_routed)
    ann = node(three, ANN, BOB, servers=[first, second])
    bob = node(three, BOB, ANN, servers=[first, third] if together else [third])
    async with serving(ann, slowly) as at_ann, serving(bob, slowly) as at_bob:
        await eventually(lambda: at_ann.peers and at_bob.peers)
        before = list(at_ann.changes), list(at_bob.changes)
        async with traffic((ann, BOB), (bob, ANN)) as outcomes:
            await eventually(lambda: outcomes)
            first.tell(signal.SIGUSR2)
            await eventually(lambda: has_left(first))
            assert "Closing existing clients" not in first.log.read_text()
            first.kill()
        assert (server_of(three, ann), server_of(three, bob)) == (second, third)
        assert (at_ann.changes, at_bob.changes) == before
    assert set(outcomes.values()) == {"answered"}
    assert sorted(request for _, request in at_ann.requests + at_bob.requests) == sorted(outcomes)


async def test_nodes_finish_their_requests_before_the_only_server_shuts_down(single, monkeypatch):
    monkeypatch.setattr("sotbus_nats.cluster.MOVE_S", 0.2)
    (server,) = single.start(ALL, logging_clients).servers
    ann, bob = node(single, ANN, BOB), node(single, BOB, ANN)
    async with serving(ann, slowly) as at_ann, serving(bob, slowly) as at_bob:
        await eventually(lambda: at_ann.peers and at_bob.peers)
        async with traffic((ann, BOB), (bob, ANN)) as outcomes:
            await eventually(lambda: outcomes)
            server.tell(signal.SIGUSR2)
            await eventually(lambda: has_left(server) and not at_ann.peers and not at_bob.peers)
            assert "Closing existing clients" not in server.log.read_text()
            server.kill()
            await trio.to_thread.run_sync(server.start)
            await eventually(lambda: at_ann.peers and at_bob.peers)
    answered = [request for request, outcome in outcomes.items() if outcome == "answered"]
    assert sorted(request for _, request in at_ann.requests + at_bob.requests) == sorted(answered)


async def test_a_ping_does_not_overtake_the_end_of_a_subscription(single, monkeypatch):
    monkeypatch.setattr("sotbus_nats.cluster.MOVE_S", 0)
    (server,) = single.start(ALL, lambda text: logging_clients(text) + "trace: true\n").servers
    ann = node(single, ANN, BOB, heartbeat_s=PATIENT_S - 1)
    async with serving(ann):
        await eventually(lambda: ann.statistics()["server"])
        server.tell(signal.SIGUSR2)
        await eventually(lambda: has_left(server))
    leaving = server.log.read_text().partition("Entering lame duck mode")[2]
    assert re.findall(r"<<- \[(UNSUB|PING)", leaving)[:2] == ["UNSUB", "PING"]


# ---- outcomes


async def test_a_request_to_an_absent_node_is_not_sent(three):
    ann = node(three.start(ALL), ANN, BOB)
    async with serving(ann):
        await eventually(lambda: ann.statistics()["server"])
        with pytest.raises(NotSentError, match="host/lab/user/bob is connected to the NATS cluster"):
            await ann.request(BOB.name, b"hello", PATIENT_S)


async def test_max_payload_limits_requests_and_responses(single):
    async def twice(_, request):
        return request * 2

    ann = node(single.start(ALL, lambda text: text.replace("max_payload: 1MB", "max_payload: 1000")), ANN, BOB)
    async with linked(ann, node(single, BOB, ANN), twice) as at_bob:
        with pytest.raises(NotSentError, match="max_payload is 1000"):
            await ann.request(BOB.name, b"x" * 1001, PATIENT_S)
        with pytest.raises(OutcomeUnknownError, match="max_payload"):
            await ann.request(BOB.name, b"x" * 1000, PATIENT_S)
        assert await ann.request(BOB.name, b"x" * 500, PATIENT_S) == b"x" * 1000
        assert [len(request) for _, request in at_bob.requests] == [1000, 500]


async def test_a_request_during_an_outage_is_not_delivered_after_it(single):
    ann, (server,) = node(single.start(ALL), ANN, BOB), single.servers
    async with linked(ann, node(single, BOB, ANN)) as at_bob:
        server.kill()
        await eventually(lambda: not ann.statistics()["server"] and not at_bob.peers)
        with pytest.raises(NotSentError, match=re.escape(server.url)):
            await ann.request(BOB.name, b"during", PATIENT_S)
        await trio.to_thread.run_sync(server.start)
        await eventually(lambda: at_bob.peers and ann.statistics()["server"])
        await ann.request(BOB.name, b"after", PATIENT_S)
        assert at_bob.requests == [(ANN.name, b"after")]


async def test_a_request_that_loses_its_server_has_an_unknown_outcome(single):
    async def kill(_, request):
        single.servers[0].kill()
        return request

    ann = node(single.start(ALL), ANN, BOB)
    async with linked(ann, node(single, BOB, ANN), kill):
        with trio.fail_after(PATIENT_S), pytest.raises(OutcomeUnknownError, match="closed the connection"):
            await ann.request(BOB.name, b"hello", 2 * PATIENT_S)


async def test_a_node_ends_while_its_server_is_frozen_and_leaves_no_socket_open(single):
    ann, files = node(single.start(ALL), ANN, BOB), set(Path("/proc/self/fd").iterdir())
    with trio.fail_after(PATIENT_S / 2):
        async with linked(ann, node(single, BOB, ANN)):
            single.servers[0].tell(signal.SIGSTOP)
            with pytest.raises(OutcomeUnknownError):
                await ann.request(BOB.name, b"x" * (1 << 20), 0.1)
    assert len(set(Path("/proc/self/fd").iterdir())) <= len(files)


@pytest.mark.slow
@pytest.mark.parametrize(
    "greeting", [b"", b"HTTP/1.1 400 Bad Request\r\n\r\n", b"INFO\r\n", b"INFO []\r\n", b"\xff" * 9]
)
async def test_a_server_that_is_not_nats_is_reported(single, nursery, greeting):
    async def greet(stream):
        await stream.send_all(greeting)

    (listener,) = await nursery.start(
        lambda task_status: trio.serve_tcp(greet, 0, host="127.0.0.1", task_status=task_status)
    )
    server = f"tls://127.0.0.1:{listener.socket.getsockname()[1]}"
    await refused(NatsTransport(replace(single.settings(ANN.address), servers=(server,)), [BOB]), server)


async def test_a_request_whose_handler_raises_has_an_unknown_outcome_and_ends_no_link(single):
    async def divide(_, request):
        return b"%d" % (1 // int(request))

    ann = node(single.start(ALL), ANN, BOB)
    async with linked(ann, node(single, BOB, ANN), divide) as at_bob:
        with pytest.raises(OutcomeUnknownError, match="log"):
            await ann.request(BOB.name, b"0", PATIENT_S)
        assert await ann.request(BOB.name, b"1", PATIENT_S) == b"1"
        assert at_bob.changes == [("up", ANN.name)]


async def test_a_node_reconnects_if_nats_py_stops_reading(single, monkeypatch):
    """nats-py ends its reading task, and reports nothing, when it cannot parse a message."""
    ann = node(single.start(ALL), ANN, BOB, dead_after_s=2.0)
    async with serving(ann):
        await eventually(lambda: ann.statistics()["server"])
        before = ann.statistics()["connects"]
        with monkeypatch.context() as patch:
            patch.setattr("nats.protocol.parser.Parser.parse", lambda *_: 1 / 0)
            await eventually(lambda: not ann.statistics()["server"])
        await eventually(lambda: ann.statistics()["connects"] > before)
