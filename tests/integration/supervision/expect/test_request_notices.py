"""The notice about an overdue request to a service says how far the service has come with it."""

import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from support.federation import Federation
from support.world import WAIT_S, until

from sotbus import sync

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    with ExitStack() as stack:
        federation = Federation(tmp_path_factory.mktemp("notices"), stack)
        desk, rig = federation.site("ann.desk"), federation.site("bob.rig")
        federation.link(desk, rig)
        federation.start()
        yield {"desk": desk, "rig": rig}


def open_bus(site):
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr("os.environ", site.environ())
        return sync.open_bus(f"program-{uuid.uuid4().hex[:8]}")


@pytest.fixture
def asker(sites):
    with open_bus(sites["desk"]) as bus:
        yield bus


@pytest.fixture(params=["desk", "rig"])
def site(request, sites):
    return sites[request.param]


def notices_for(asker, *sent):
    found = {}
    for mail in asker.messages(WAIT_S):
        if mail.notice and mail.notice["message"] in [message.id for message in sent]:
            found[mail.notice["message"]] = mail
        if len(found) == len(sent):
            break
    return [found[message.id] for message in sent]


def test_a_running_request_and_those_behind_it_also_during_a_pause(asker, site):
    begun, gate = [], threading.Event()

    def handle(request):
        begun.append(request.text)
        if request.text == "long":
            gate.wait(WAIT_S)

    with ThreadPoolExecutor() as threads, open_bus(site) as service, ExitStack() as at_end:
        at_end.callback(gate.set)
        threads.submit(service.serve, handle)
        address = f"{service.handle}@{site.name}"
        assert asker.ask(address, "ping", WAIT_S)
        long = asker.send(address, "long", expect_s=8)
        short = asker.send(address, "short", expect_s=1)
        expired = asker.send(address, "expired", expect_s=2, expires_s=1)
        behind, late = notices_for(asker, short, expired)
        assert (behind.notice["request"], late.notice["request"]) == ("queued", "expired")
        assert "will still run" in behind.text

        assert site.command("pause", service.handle).returncode == 0
        held = asker.send(address, "held", expect_s=600)
        running, paused = notices_for(asker, long, held)
        assert [running.notice[name] for name in ("request", "read", "reason")] == ["running", True, "timeout"]
        assert [paused.notice[name] for name in ("request", "read", "reason")] == ["queued", False, "paused"]
        assert "is running the request" in running.text
        assert not any("without the answer" in mail.text for mail in (behind, running, paused))

        gate.set()
        assert site.command("resume", service.handle).returncode == 0
        until(lambda: "held" in begun)
    assert begun == ["ping", "long", "short", "held"]


def test_the_requests_of_a_killed_service(asker, sites, serving, tmp_path):
    with serving(sites["rig"].environ({"WORKERS": "1"}), "trio") as program:
        begun = asker.send("stage@bob.rig", f"wait {tmp_path / 'never'}", expect_s=600)
        behind = asker.send("stage@bob.rig", "move", expect_s=600)
        until(lambda: len(program.lines()) == 2)
        program.process.kill()
        interrupted, queued = notices_for(asker, begun, behind)
    assert (interrupted.notice["request"], queued.notice["request"]) == ("interrupted", "queued")
    assert ("may have partly run" in interrupted.text, "will still run. The service is down" in queued.text) == (
        True,
        True,
    )


def test_a_service_that_polls_may_be_running_a_request(asker, sites):
    guard = sites["desk"].service("guard")
    [unread] = notices_for(asker, asker.send("guard", "one", expect_s=1))
    sent = asker.send("guard", "two", expect_s=3)
    assert len(guard.mail()) == 2
    [read] = notices_for(asker, sent)
    assert (unread.notice["request"], read.notice["request"]) == ("unfinished", "taken")
