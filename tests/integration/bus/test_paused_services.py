"""A paused service begins no request, however it reads, and its askers are told why they wait."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from support.bus.stage import ASK, Stage, at, is_filed, open_client
from support.federation import Federation
from support.world import WAIT_S, until

from sotbus import sync

pytestmark = pytest.mark.never_rerun

SHORT_S = 0.3


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    with ExitStack() as stack:
        federation = Federation(tmp_path_factory.mktemp("pauses"), stack)
        desk, rig = federation.site("ann.desk"), federation.site("ann.rig")
        federation.link(desk, rig, same_user=True)
        federation.start()
        yield {"desk": desk, "rig": rig}


@pytest.fixture
def client(sites):
    with open_client(sites["desk"]) as bus:
        yield bus


@pytest.fixture
def stage(sites):
    return Stage(sites["rig"])


def change(site, action, name):
    done = site.command(action, name)
    assert (done.returncode, done.stdout) == (0, f"{action}d {name}\n"), done.stderr


def test_the_running_request_finishes_and_the_waiting_ones_begin_after_the_resume(sites, client, stage):
    with stage.serving(client), ThreadPoolExecutor() as threads:
        running = threads.submit(client.ask, stage.address, "hold", WAIT_S)
        until(lambda: "hold" in stage.begun)
        ended_id = uuid.uuid4().hex
        ended = threads.submit(client.ask, stage.address, "move 40", 2, id=ended_id)
        until(lambda: is_filed(stage, "move 40"))
        client.send(stage.address, "move 1")
        change(sites["rig"], "pause", stage.name)
        stage.gate.set()
        assert running.result().text == "did hold"
        assert ended.result() is None
        assert client.receipt(ended_id).state == "will not run"
        assert stage.begun == ["ping", "hold"]
        change(sites["rig"], "resume", stage.name)
        assert client.ask(stage.address, "move 2", WAIT_S).text == "did move 2"
    assert stage.begun == ["ping", "hold", "move 1", "move 2"]


def test_a_request_that_waits_for_a_worker_is_held_too(sites, client, stage):
    stage.after_restart(client)
    client.send(stage.address, "hold")
    waiting = client.send(stage.address, "move 1")
    stage.gate.clear()
    with ThreadPoolExecutor(1) as thread, stage.open() as bus:
        thread.submit(bus.serve, stage.handle)
        until(lambda: "hold" in stage.begun)
        change(sites["rig"], "pause", stage.name)
        stage.gate.set()
        record = sites["rig"].home / "state" / f"sotbus-served-{stage.name}"
        until(lambda: "waiting" in record.read_text().splitlines()[-1])
        assert "paused" in [state for state, _, _ in client.receipt(waiting.id).facts]
    assert "move 1" not in stage.begun
    change(sites["rig"], "resume", stage.name)
    assert stage.after_restart(client) == ["hold", "move 1"]


def test_a_pause_outlasts_a_restart_and_resume_all_and_is_shown(sites, client, stage):
    rig = sites["rig"]
    stage.after_restart(client)
    change(rig, "pause", stage.name)
    with ThreadPoolExecutor(1) as thread, stage.open() as bus:
        thread.submit(bus.serve, stage.handle)
        until(lambda: [stage.name, "up,", "paused"] in map(str.split, rig.command("service").stdout.splitlines()))
        rig.command("resume", "--all")
        done = sites["desk"].command(*ASK, "--wait", f"{SHORT_S}s", stage.address, "move 40")
        assert "begins no request until it is resumed" in done.stderr
        assert "It is paused by its user. It had not begun the request, and will not run it." in done.stderr
        [row] = [line for line in rig.command("recipients").stdout.splitlines() if line.startswith(stage.name)]
        assert "paused by its user" in row
        for site in sites.values():
            rows = [line.split()[:4] for line in site.command("top", "--once").stdout.splitlines()]
            assert [row[1:] for row in rows if row and row[0].endswith(stage.name)] == [["rig", "service", "paused"]]
    assert stage.begun == ["ping"]


def test_a_python_asker_is_told_why_it_waits(sites, client, stage):
    notes = []
    with at(sites["desk"]):
        asker = sync.open_bus(f"asker-{uuid.uuid4().hex[:8]}", notify=notes.append)
    with asker, stage.serving(client):
        change(sites["rig"], "pause", stage.name)
        assert asker.ask(stage.address, "move 40", SHORT_S) is None
    assert notes == [f"{stage.address} is paused by its user, and begins no request until it is resumed"]


@pytest.mark.slow
def test_an_asker_that_waits_already_is_told_of_a_pause(sites, client, stage):
    notes = []
    with at(sites["desk"]):
        asker = sync.open_bus(f"asker-{uuid.uuid4().hex[:8]}", notify=notes.append)
    with ThreadPoolExecutor() as threads, asker, stage.serving(client):
        client.send(stage.address, "hold")
        reply = threads.submit(asker.ask, stage.address, "move 1", WAIT_S)
        until(lambda: is_filed(stage, "move 1"))
        change(sites["rig"], "pause", stage.name)
        stage.gate.set()
        until(lambda: notes)
        change(sites["rig"], "resume", stage.name)
        assert reply.result().text == "did move 1"
    assert len(notes) == 1


def test_a_program_that_iterates_gets_no_more_mail_while_it_is_paused(sites, client, stage):
    with stage.open() as bus:
        for text in ("move 1", "move 2"):
            client.send(stage.address, text)
        mail = bus.messages(0)
        assert next(mail).text == "move 1"
        change(sites["rig"], "pause", stage.name)
        assert next(mail, None) is None
        with bus.poll() as polled:
            assert polled == []
        with ThreadPoolExecutor(1) as thread:
            later = thread.submit(next, bus.messages(WAIT_S))
            change(sites["rig"], "resume", stage.name)
            assert later.result().text == "move 2"


def test_a_registered_service_polls_nothing_while_it_is_paused(sites, client):
    rig = sites["rig"]
    script = rig.service("pump")
    change(rig, "pause", "pump")
    client.send("pump@rig", "start")
    assert script.mail() == []
    assert "up, paused" in rig.command("service").stdout
    change(rig, "resume", "pump")
    assert [line["msg"] for line in script.mail()] == ["start"]


def test_a_program_that_would_not_notice_a_pause_is_refused(sites, client, stage):
    stage.after_restart(client)
    sites["rig"].amend(stage.name, release="")
    done = sites["rig"].command("pause", stage.name)
    assert done.returncode == 1
    assert "upgrade sotbus" in done.stderr
