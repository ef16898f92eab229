"""Real nodes that are linked through a cluster of three NATS servers."""

import json
import os
import shutil
import signal
import threading
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.agents import U
from support.federation import Site, converse
from support.nats_cluster import DAY_S, address
from support.nats_site import NatsSite
from support.raw_client import Wire
from support.world import until

from sotbus.machine.processes import start_ticks


@pytest.fixture
def start(three, federation):
    def start():
        three.start([site.address for site in federation.sites if isinstance(site, NatsSite)])
        federation.start()

    return start


@pytest.mark.slow
def test_a_conversation_reaches_a_pod_by_every_form_of_address(federation, sites, start):
    desk, pod = sites("ann.desk"), sites("runner.ci", pod=True, box="runner-7f9c5")
    federation.link(desk, pod, view=True)
    start()
    asker, worker = desk.agent("asker"), pod.agent("worker")
    assert pod.state()["node"] == "runner.ci"
    for to in (worker.address, "worker@ci", "worker", worker.id):
        converse(asker, to, worker)
    converse(worker, "asker@ann.desk", asker)
    assert worker.send("@worker", "to itself").get("outcome") == "delivered"


@pytest.mark.slow
def test_mail_for_a_handle_crosses_a_hub(federation, sites, start):
    hub, left, right = (sites(f"ann.{host}") for host in ("hub", "left", "right"))
    federation.star(hub, left, right)
    start()
    asker, worker = left.agent("asker"), right.agent("worker")
    converse(asker, "@worker", worker)
    converse(asker, "worker@right", worker)
    assert hub.texts() == []


@pytest.mark.slow
def test_one_node_has_zeromq_and_nats_peers(federation, sites, start):
    both, by_nats, by_zmq = sites("ann.both"), sites("bob.far"), federation.site("cy.near")
    both.plugins += ', "zmq"'
    both.table += "[plugin.zmq]\nreconnect_min_s = 0.05\nreconnect_max_s = 0.2\n"
    federation.link(both, by_nats, view=True)
    both.trust(by_zmq, address=by_zmq.address)
    Site.trust(by_zmq, both, address=None)
    start()
    asker = both.agent("asker")
    converse(asker, "first", by_nats.agent("first"))
    converse(asker, "second", by_zmq.agent("second"))


def test_an_agent_is_greeted_with_its_certificates_name_and_woken(federation, sites, start, tmp_path):
    desk, pod = sites("ann.desk"), sites("runner.ci", pod=True, box="runner-7f9c5")
    pod.plugins += ', "claude"'
    federation.link(desk, pod)
    start()
    sleeper, own = pod.agent(conversation=U), {"CLAUDE_CODE_SESSION_ID": U, "SOT_COMM_NAME": "sleeper"}
    assert "sleeper@runner.ci." in sleeper.hook("start", "claude", {"session_id": U}, **own)
    ended = tmp_path / "ended"
    sleeper.leave_watcher(ended, tmp_path / "errors", {"session_id": U}, **own)
    until(lambda: pod.state()["watchers"] == 1)
    assert desk.agent("asker").send("sleeper@runner.ci")["outcome"] == "delivered"
    until(lambda: ended.exists() and ended.read_text() == "2")


@pytest.mark.slow
@pytest.mark.spec("X47")
def test_a_nodes_user_is_its_certificates_and_a_pod_is_a_user_of_its_own(federation, sites, start):
    desk, gpu, pod = sites("ann.desk"), sites("ann.gpu"), sites("ann.ci", pod=True)
    tower, attic = sites("bob.tower"), sites("bob.attic")
    for other in (gpu, pod, tower, attic):
        federation.link(desk, other, view=True)
    start()
    sender = desk.agent("sender")

    def send(live, parked=()):
        wanted = str(uuid.uuid4())
        for site in (*live, *parked):
            session = site.agent(conversation=wanted)
            if site in parked:
                session.end()
        result = sender.send(wanted)
        found = result.get("candidates") or [result["to"]["address"]]
        return result.get("outcome") or result["error"], sorted(one.partition("@")[2] for one in found)

    assert send([tower, pod], parked=[gpu]) == ("queued", ["ann.gpu"])
    assert send([tower], parked=[attic]) == ("delivered", ["bob.tower"])
    assert send([tower, attic]) == ("ambiguous", ["bob.attic", "bob.tower"])
    assert send([tower], parked=[pod]) == ("ambiguous", ["ann.ci", "bob.tower"])
    peers = map(json.loads, sender.ok("peers", "--json").splitlines())
    assert [one["node"] for one in peers if one["same_user"]] == ["ann.gpu"]


@pytest.mark.quick
def test_all_nodes_can_use_copies_of_one_peers_file(federation, sites, start):
    first, *others = nodes = [sites(name) for name in ("ann.desk", "ann.gpu", "bob.lab")]
    for site in nodes:
        first.trust(site)
    for site in others:
        shutil.copy(first.peers_file, site.peers_file)
    start()
    for site in nodes:
        assert {link["node"] for link in site.state()["links"]} == {one.name for one in nodes} - {site.name}


@pytest.mark.slow
def test_another_users_service_does_not_take_the_mail_for_a_bare_name(federation, sites, start):
    desk, gpu, lab = sites("ann.desk"), sites("ann.gpu"), sites("bob.lab")
    federation.link(desk, gpu)
    federation.link(desk, lab)
    start()
    sender, own, other = desk.agent("sender"), gpu.agent("api"), lab.service("api")
    converse(sender, "api", own)
    assert lab.texts() == []
    assert sender.send("api@lab")["to"]["address"] == other.address


@pytest.mark.slow
def test_a_node_with_an_expired_certificate_serves_its_own_box_and_says_why_it_has_no_links(federation, sites, three):
    desk, lab = sites("ann.desk", valid_s=(-2 * DAY_S, -DAY_S)), sites("bob.lab")
    federation.link(desk, lab)
    three.start([desk.address, lab.address])
    desk.start()
    desk.process.until_said("READY=1")
    asker, other = desk.agent("asker"), desk.agent("other")
    converse(asker, other.address, other)
    until(lambda: "expired on" in asker.ok("peers"))
    error = asker.send("anybody@lab", "text", "--no-hold")
    assert (error["error"], error.get("outcome_unknown")) == ("unavailable", None)
    assert "expired on" in error["detail"]


@pytest.mark.slow
def test_doctor_and_node_say_why_a_node_without_peers_is_not_connected(sites, three):
    desk = sites("ann.desk")
    three.start([address("bob.lab")])
    desk.start()
    for command in ("doctor", "node"):
        until(lambda command=command: "does not admit this node" in desk.command(command).stdout)


SENDS, SENDERS = 2000, 4


@pytest.mark.never_rerun
@pytest.mark.slow
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_each_accepted_message_is_filed_once_while_servers_fail(federation, sites, start, three, fault):
    """First the sender's server fails, then the recipient's; each comes back once sending has resumed."""
    quick = {"heartbeat_s": 0.2, "dead_after_s": 2.0}
    desk, lab = sites("ann.desk", **quick), sites("bob.lab", **quick)
    desk.more_config = lab.more_config = "[limits]\nsender_per_min = 1000000\npeer_per_min = 1000000\n"
    federation.link(desk, lab)
    start()
    to, outcomes, done = lab.agent("worker").address, {}, threading.Event()
    accepted = []

    def connect():
        return Wire(str(desk.socket.with_name("agent.sock")))

    def send(sender):
        with connect() as wire:
            wire.greet()
            while not done.is_set():
                text = f"{sender} {uuid.uuid4()}"
                result = wire.ask("send", {"to": to, "text": text, "hold": False})
                outcomes[text] = (
                    "filed" if result.get("ok") else "unknown" if result.get("outcome_unknown") else "failed"
                )
                if result.get("ok"):
                    accepted.append(text)
                else:
                    done.wait(0.02)

    def server_of(site):
        url = until(lambda: site.state()["deliveries"]["nats"]["transport"]["server"])
        return next(server for server in three.servers if server.url == url)

    def until_accepted(count):
        until(lambda: len(accepted) >= count or [one.result() for one in senders if one.done()], 120)

    with connect() as wire:
        own = {"harness": "claude", "pid": os.getpid(), "start": int(start_ticks(os.getpid()))}
        assert wire.greet().ask("register", own)["ok"]
    with ThreadPoolExecutor(SENDERS) as pool:
        senders = [pool.submit(send, number) for number in range(SENDERS)]
        try:
            for site in (desk, lab):
                until_accepted(len(accepted) + SENDS // 5)
                failed = server_of(site)
                failed.tell(fault)
                until_accepted(len(accepted) + SENDS // 5)
                assert failed not in (server_of(desk), server_of(lab))
                if fault == signal.SIGKILL:
                    failed.kill()
                    failed.start()
                else:
                    failed.tell(signal.SIGCONT)
            until_accepted(max(SENDS, len(accepted) + SENDS // 5))
        finally:
            done.set()
    copies, counts = Counter(lab.texts()), Counter(outcomes.values())
    allowed = {"filed": (1,), "unknown": (0, 1), "failed": (0,)}
    assert [(text, outcome) for text, outcome in outcomes.items() if copies[text] not in allowed[outcome]] == []
    assert copies.keys() <= outcomes.keys()
    assert counts["filed"] >= SENDS


def test_doctor_ignores_a_colleague_who_is_away_and_advises_no_mark_for_an_own_certificate(federation, sites, start):
    desk, gpu, bob = map(sites, ("ann.desk", "ann.gpu", "bob.lab"))
    federation.link(desk, bob)
    desk.trust(gpu)
    gpu.trust(desk, allow=("send", "reply"))
    start()
    bob.process.end()
    done = desk.command("doctor", "--all")
    assert (done.returncode, "bob.lab" in done.stdout) == (0, False)
    assert "'sotbus keys trust ann.desk --allow send,reply,list'" in done.stdout
    assert desk.command("doctor").returncode == 0


def test_doctor_all_blames_the_broker_and_not_the_other_box(federation, sites):
    desk, gpu = sites("ann.desk"), sites("ann.gpu")
    federation.link(desk, gpu, view=True)
    desk.start()
    desk.nodes[-1].until_said("READY=1")
    until(lambda: "refused" in desk.state()["deliveries"]["nats"]["transport"]["fault"])
    done = desk.command("doctor", "--all")
    assert done.returncode == 1
    assert "connection refused" in done.stdout
    assert "transport nats on ann.desk" in done.stdout
    assert "start ann.gpu" not in done.stdout
