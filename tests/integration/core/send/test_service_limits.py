"""The limits on rates and on unread mail do not stop a service and its clients, on one box or across links."""

import json
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from support.http_client import HttpClient
from support.mcp_client import use
from support.paths import SUPPORT
from support.world import until

PROGRAM = "from sotbus.sync import open_bus\nwith open_bus() as bus:\n "


def one_box(federation):
    site = federation.site("ann.alpha")
    return site, site


def peers(federation):
    near, far = federation.site("ann.alpha"), federation.site("bob.beta")
    federation.link(near, far, hold="1h")
    return near, far


def colleagues_spokes(federation):
    near, near_hub, far_hub, far = map(federation.site, ("ann.alpha", "ann.hub", "bob.main", "bob.beta"))
    federation.star(near_hub, near)
    federation.star(far_hub, far)
    federation.join_people(near_hub, far_hub)
    return near, far


def restart(sites, config=""):
    for site in sites:
        site.process.end()
        site.more_config += config
        site.start()
    for site in sites:
        site.until_linked()


def backlog(federation, near, far, count):
    """Return a client, a service and the IDs of its unanswered requests."""
    federation.start()
    client, service = near.agent("client"), far.service("stage")
    return client, service, [client.send(service.address)["id"] for _ in range(count)]


@pytest.mark.slow_variants
@pytest.mark.parametrize("layout", [one_box, peers, colleagues_spokes])
def test_only_first_answers_are_free_also_after_a_restart(federation, layout):
    client, service, requests = backlog(federation, *layout(federation), 4)
    restart(federation.sites, "[limits]\nsender_per_min = 1\n")
    answers = [service.json("reply", request, "done") for request in requests]
    assert [answer.get("error") for answer in answers] == [None] * 4
    assert [service.json("reply", request, "again").get("error") for request in requests[:2]] == [None, "rate_limited"]
    assert [client.json("reply", answer["id"], "ok").get("error") for answer in answers[:2]] == [None, "rate_limited"]


@contextmanager
def serving(site):
    """Run the service ``laser``, and yield its address."""
    command = [sys.executable, "-u", SUPPORT / "bus" / "service.py", "trio", "laser"]
    log = site.base / "laser.log"
    with (
        log.open("w") as output,
        subprocess.Popen(command, env=site.environ(), cwd=site.base, stdout=output) as program,
    ):
        try:
            until(log.read_text)
            yield f"laser@{site.name}"
        finally:
            program.kill()


SCAN = """
from sotbus.errors import Refused
from sotbus.sync import open_bus
with open_bus("scan") as bus:
    print([bus.ask({to!r}, text, 30).error for text in ["echo 1", "fail 2"] * 3])
    try:
        for _ in range(3):
            bus.send({to!r}, "echo 3")
            next(reply for reply in bus.messages(30) if reply.unread)
    except Refused as error:
        print(error.code, 0 < error.retry_after_s <= 30)
"""


@pytest.mark.slow_variants
@pytest.mark.parametrize("layout", [one_box, peers, colleagues_spokes])
def test_a_caller_that_waits_for_each_answer_of_a_service_is_never_limited(federation, layout):
    near, far = layout(federation)
    for site in federation.sites:
        site.more_config += "[http]\nsocket = true\n[limits]\nsender_per_min = 2\nanonymous_per_min = 2\n"
    federation.start()
    http = HttpClient(str(near.socket.with_name("http.sock")))
    with serving(far) as to:
        command = [sys.executable, "-c", SCAN.format(to=to)]
        scan = subprocess.run(command, env=near.environ(), cwd=near.base, capture_output=True, text=True, check=False)
        assert scan.stdout.splitlines() == [str([False, True] * 3), "rate_limited True"], scan.stderr
        assert [near.command("ask", "--body", to, "echo 4").stdout for _ in range(3)] == ["4\n"] * 3
        for _ in range(3):
            sent = http.post("/v1/messages", {"to": to, "text": "echo 5"}).body
            assert http.get(f"/v1/messages/{sent['id']}/replies?wait=20s").body["replies"]
        *_, refused = [http.post("/v1/messages", {"to": to, "text": "echo 6"}) for _ in range(3)]
        assert 0 < refused.body["retry_after_s"] == int(refused.headers["retry-after"]) <= 30


@pytest.mark.slow
def test_a_registered_service_refunds_a_question_and_an_agent_does_not(federation):
    near, far = peers(federation)
    far.more_config = "[limits]\nsender_per_min = 1\n"
    client, service, _ = backlog(federation, near, far, 0)
    for responder in (service, service, far.agent("helper")):
        question = client.send(responder.address, "q", "--expect", "1h")
        responder.ok("reply", question["id"], "done")
    refused = client.send(service.address)
    assert refused["error"] == "rate_limited"
    assert 0 < refused["retry_after_s"] <= 60


@pytest.mark.slow
def test_held_answers_are_free_of_a_peers_rate(federation):
    near, far = peers(federation)
    client, service, requests = backlog(federation, near, far, 12)
    near.process.end()
    far.until_links(up=False)
    assert {service.json("reply", request, "done")["outcome"] for request in requests[1:]} == {"held"}
    near.more_config = "[limits]\npeer_per_min = 4\n"
    near.start()
    until(lambda: near.texts().count("done") == 11)
    until(lambda: service.json("reply", requests[1], "again").get("error") == "rate_limited")
    assert service.json("reply", requests[0], "done")["outcome"] == "delivered"
    assert service.send(client.address)["error"] == "rate_limited"


def test_the_read_mail_of_running_programs_can_be_pruned_but_not_the_persons(federation):
    site, _ = one_box(federation)
    site.more_config = '[human]\ninbox = "Ann"\n'
    client, service, requests = backlog(federation, site, site, 3)
    for request in requests:
        service.ok("reply", request, "done")
        service.send("ann", "for the person")
    for path in site.base.glob("state/sotbus/mail/*/*.jsonl"):
        path.write_text(re.sub(r'"ts":"\d{4}-\d\d-\d\d', '"ts":"2020-01-01', path.read_text()))
    assert len(client.mail()) == len(service.mail()) == site.command("human").stdout.count("for the person") == 3
    assert site.command("prune", "--addresses", "--yes").returncode == 0
    assert sorted(site.texts()) == ["done", *3 * ["for the person"], "text"]
    service.ok("reply", client.send(service.address)["id"], "later")
    assert [line["msg"] for line in client.mail()] == ["later"]


ASK = {
    "python": lambda client, to: client.command(sys.executable, "-c", f"{PROGRAM}print(bus.ask({to!r}, 'q', 30).text)"),
    "command": lambda client, to: client.ok("ask", "--wait", "30s", to, "q"),
    "tool": lambda client, to: use(client, ("ask", {"to": to, "text": "q"})),
}


@pytest.mark.slow
@pytest.mark.parametrize(("layout", "interface"), [*((one_box, name) for name in ASK), (peers, "python")])
def test_a_client_that_never_polls_is_answered_behind_unread_mail(federation, layout, interface):
    near, far = layout(federation)
    near.more_config = "[mail]\nmax_unread = 2\n"
    client, service, _ = backlog(federation, near, far, 0)
    client.conversation = ""
    service.send(client.address, "unread")
    for number in range(3):
        if number == 2:
            restart([near])
            far.until_links(up=True)
        with ThreadPoolExecutor() as threads:
            result = threads.submit(ASK[interface], client, service.address)
            request = json.loads(service.ok("poll", "--json", "--wait", "1m"))
            service.ok("reply", request["sotbus"]["id"], "the answer")
            assert "the answer" in str(result.result())
    assert [service.send(client.address).get("error") for _ in range(2)] == [None, "mailbox_full"]
    assert [line["msg"] for line in client.mail()] == ["unread", "text"]


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("layout", "interface"), [*((one_box, name) for name in ASK), (peers, "python"), (colleagues_spokes, "command")]
)
def test_a_full_mailbox_accepts_only_the_reply_that_ask_waits_for(federation, layout, interface):
    near, far = layout(federation)
    near.more_config += "[mail]\nmax_unread = 2\n"
    client, service, _ = backlog(federation, near, far, 0)
    client.conversation = ""
    assert [service.send(client.address).get("error") for _ in range(3)] == [None, None, "mailbox_full"]
    with ThreadPoolExecutor() as threads:
        result = threads.submit(ASK[interface], client, service.address)
        request = json.loads(service.ok("poll", "--json", "--wait", "1m"))["sotbus"]["id"]
        service.ok("reply", request, "the answer")
        assert "the answer" in str(result.result())
    assert service.json("reply", request, "more")["error"] == "mailbox_full"
    late = client.json("ask", "--wait", "0.1s", service.address, "q")
    assert service.json("reply", late["id"], "too late")["error"] == "mailbox_full"


def test_an_http_service_reports_a_failure(federation):
    site, _ = one_box(federation)
    site.more_config = "[http]\nsocket = true\n"
    client, _, _ = backlog(federation, site, site, 0)
    token = site.command("service", "register", "web", "--token").stdout.split()[-1]
    http = HttpClient(str(site.socket.with_name("http.sock")), token)
    with ThreadPoolExecutor() as threads:
        result = threads.submit(client.json, "ask", "--wait", "1m", "web", "q")
        [request] = http.get("/v1/inbox?wait=60s").body["messages"]
        assert http.post(f"/v1/messages/{request['id']}/replies", {"text": "jammed", "error": True}).status == 202
        assert result.result()["sotbus"]["error"] is True
    route = http.get("/v1/openapi.json").body["paths"]["/v1/messages/{id}/replies"]["post"]
    assert "error" in route["requestBody"]["content"]["application/json"]["schema"]["properties"]


@pytest.mark.slow
def test_every_interface_shows_a_failure_and_passes_an_expiry(federation):
    site, _ = one_box(federation)
    site.more_config = "[http]\nsocket = true\n"
    client, service, _ = backlog(federation, site, site, 0)
    client.conversation = ""
    http = HttpClient(str(site.socket.with_name("http.sock")))
    request = {"to": "laser", "text": "fail now", "expires": "1h"}
    with serving(site):
        assert service.json("ask", "--expires", "1h", "laser", "fail now")["sotbus"]["error"] is True
        failed = site.command("ask", "--body", "--expires", "1h", "laser", "fail now")
        assert (failed.returncode, failed.stdout, failed.stderr) == (1, "", "error: ValueError: now\n")
        assert use(client, ("ask", request))[0]["reply"]["error"] is True
        sent = http.post("/v1/messages", request).body
        assert http.get(f"/v1/messages/{sent['id']}/replies?wait=20s").body["replies"][0]["error"] is True
    assert ["exp" in line["sotbus"] for line in site.lines("laser")] == [True] * 4


@pytest.mark.slow_variants
@pytest.mark.parametrize("layout", [one_box, peers])
@pytest.mark.parametrize("limit", ["max_unread = 5", "max_bytes = 300000"])
def test_the_unread_limit_counts_only_the_unfinished_requests_of_a_service(federation, layout, limit):
    near, far = layout(federation)
    far.more_config = f"[mail]\n{limit}\n"
    client, _, _ = backlog(federation, near, far, 0)
    padding = "/" * 55_000
    gate = far.base / "gate"
    with serving(far) as to:
        client.ok("ask", to, "echo up")
        client.send(to, f"wait {gate}")
        for _ in range(7):  # finished out of order, behind the long request
            client.ok("ask", to, f"echo {padding}")
        for _ in range(3):  # the other workers
            client.send(to, f"wait {gate}")
        until(lambda: client.send(to, f"echo {padding}").get("error") == "mailbox_full")
        assert len(far.lines("laser")) <= 1 + 7 + 4 + 5
        gate.touch()
        until(lambda: "error" not in client.send(to, f"echo {padding}"))
