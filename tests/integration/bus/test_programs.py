"""The runs of a named program: its lasting ID, and its removal after its end. Each run is a process."""

import asyncio
import json
import os
import sqlite3
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from support.federation import Federation
from support.world import WAIT_S, until

from sotbus import sync
from sotbus.cli.screen.sender import UserSender
from sotbus.errors import NoLiveSession, Refused
from sotbus.wire.message import stamp

pytestmark = pytest.mark.slow

MOVE = "print(bus.ask('stage@{host}', 'move by 3', 30, key='run-7').text)"
POLL = "with bus.poll({wait_s}) as mail: print([message.text for message in mail])"


@pytest.fixture
def sites(tmp_path):
    with ExitStack() as stack:
        federation = Federation(tmp_path, stack)
        desk, rig = federation.site("ann.desk"), federation.site("ann.rig")
        federation.link(desk, rig, same_user=True)
        federation.start()
        yield {"desk": desk, "rig": rig}


@pytest.fixture
def desk_site(tmp_path):
    with ExitStack() as stack:
        federation = Federation(tmp_path, stack)
        site = federation.site("ann.desk")
        federation.start()
        yield site


def open_at(site, name):
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr("os.environ", site.environ())
        return sync.open_bus(name)


def run(site, name, code="pass"):
    """Run a program once, and return what it prints."""
    source = f"import sotbus.sync\nwith sotbus.sync.open_bus({name!r}) as bus:\n    {code}"
    done = subprocess.run(
        [sys.executable, "-c", source], env=site.environ(), cwd=site.base, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@contextmanager
def stage(site):
    """Serve as ``stage``, and yield the list of handled requests."""
    handled = []

    def handle(request):
        handled.append(request.text)
        return f"at {3 * len(handled)}"

    with open_at(site, "stage") as bus:
        serving = threading.Thread(target=bus.serve, args=(handle,))
        serving.start()
        yield handled
    serving.join()


def handles(site):
    return set(site.registry()["agents"])


def id_of(site, name):
    return site.registry()["agents"][name]["instance"]


def known_ids(site):
    (path,) = site.base.rglob("node.db")
    with closing(sqlite3.connect(path)) as database:
        return {uuid for (uuid,) in database.execute("SELECT uuid FROM instances")}


def files_of(site, *words):
    return sorted(path.suffix for path in site.base.rglob("*") if any(word in path.name for word in words))


def let_ten_minutes_pass(site, *names):
    """Age these programs' entries, and restart the node, which looks for ended programs at its start."""
    site.process.end()
    for name in names:
        site.amend(name, last_seen=stamp(time.time() - 601))
    site.start()
    site.until_linked()


def let_leave(site, name):
    address = f"{id_of(site, name)}@{site.name}"
    let_ten_minutes_pass(site, name)
    until(lambda: site.command("resolve", address).returncode)
    assert name not in handles(site)


@pytest.mark.parametrize("host", ["desk", "rig"])
def test_a_key_outlasts_the_program_its_node_and_its_entry(sites, host):
    desk, move = sites["desk"], MOVE.format(host=host)
    with stage(sites[host]) as handled:
        assert run(desk, "scan", move) == run(desk, "scan", move) == "at 3"
        let_leave(desk, "scan")
        assert run(desk, "scan", move) == "at 3"
        assert handled == ["move by 3"]
        assert run(desk, "other", move) == "at 6"


@pytest.mark.parametrize("host", ["desk", "rig"])
@pytest.mark.parametrize("has_left", [False, True])
def test_the_next_run_gets_a_late_reply(sites, host, has_left):
    desk = sites["desk"]
    with open_at(sites[host], "stage") as service:
        run(desk, "scan", f"bus.send('stage@{host}', 'move by 3', key='run-7')")
        if has_left:
            let_leave(desk, "scan")
            sites["rig"].until_links(up=True)
        assert next(service.messages(WAIT_S)).reply("at 3").outcome == "queued"
    desk.process.end(9)  # before it has indexed the reply
    desk.start()
    desk.until_linked()
    assert run(desk, "scan", POLL.format(wait_s=0)) == "['at 3']"
    assert run(desk, "scan", MOVE.format(host=host)) == "at 3"


def test_the_next_run_gets_a_jobs_result_and_the_program_stays_for_it(desk_site):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as job:
        run(desk_site, "scan", f"bus.track('pid:{job.pid}', name='fit')")
        run(desk_site, "idle")
        let_ten_minutes_pass(desk_site, "scan", "idle")
        until(lambda: handles(desk_site) == {"scan"})
    assert "fit" in run(desk_site, "scan", POLL.format(wait_s=WAIT_S))


def test_a_request_to_a_services_id_waits_for_its_next_run(desk_site):
    run(desk_site, "stage")
    with open_at(desk_site, "client") as client:
        sent = client.send(id_of(desk_site, "stage"), "move by 3", key="k")
        assert sent.outcome == "queued"
        with stage(desk_site):
            assert client.ask(id_of(desk_site, "stage"), "move by 3", WAIT_S, key="k").text == "at 3"


def test_a_parked_program_needs_nobody_and_its_name_fails_after_ten_minutes(desk_site):
    run(desk_site, "scan")
    run(desk_site, "idle")
    with open_at(desk_site, "client") as client:
        client.send(id_of(desk_site, "scan"), "for the next run")
        let_ten_minutes_pass(desk_site, "scan", "idle")
        until(lambda: "idle" not in handles(desk_site))
        parked = [f"{id_of(desk_site, 'scan')}@ann.desk"]
        until(lambda: [row.address for row in client.recipients(status="parked")] == parked)  # its ID goes just after
        with pytest.raises(NoLiveSession):
            client.send("@scan", "too late")
        with pytest.raises(Refused, match="no live session"):
            client.send("scan", "too late")
    top = json.loads(desk_site.command("top", "--json").stdout)
    assert id_of(desk_site, "scan") not in json.dumps(top)


def test_a_session_that_takes_the_name_gets_nothing_of_the_program(desk_site):
    with stage(desk_site) as handled:
        run(desk_site, "scan", "bus.send('stage', 'move by 3', key='run-7')")
        program = id_of(desk_site, "scan")
        until(lambda: handled)
        agent = desk_site.agent("scan")
        assert id_of(desk_site, "scan") != program
        agent.send(program, "for the program")
        assert agent.mail() == []
        agent.send("stage", "move by 3", "--key", "run-7")
        until(lambda: len(handled) == 2)
        agent.ok("leave")
    assert "for the program" in run(desk_site, "scan", POLL.format(wait_s=0))


def test_a_second_bus_in_one_process_keeps_the_id_after_the_first_is_closed(desk_site):
    with stage(desk_site) as handled:
        first = open_at(desk_site, "notebook")
        before = id_of(desk_site, "notebook")
        assert first.ask("stage", "move by 3", WAIT_S, key="run-7").text == "at 3"
        with open_at(desk_site, "notebook") as second:
            first.close()
            assert second.ask("stage", "move by 3", WAIT_S, key="run-7").text == "at 3"
            assert second.ask("stage", "move by 3", WAIT_S).text == "at 6"
            assert second.resolve(before).live
    assert (id_of(desk_site, "notebook"), len(handled)) == (before, 2)


@pytest.mark.parametrize("is_leader", [False, True])
def test_a_release_by_a_programs_child_leaves_the_program_its_address(desk_site, is_leader):
    """The commands' session is that of the leader, so only then can they reach it."""
    source = f"""
import subprocess, sys, sotbus.sync
def command(*words):
    return subprocess.run([sys.executable, "-m", "sotbus", *words], capture_output=True).returncode
command("register")
with sotbus.sync.open_bus("scan") as bus:
    assert (command("release") == 0) is {is_leader}
    assert command("release") != 0
    bus.send("scan", "question")
    assert next(bus.messages({WAIT_S})).reply("answer").outcome == "delivered"
"""
    words = [sys.executable, "-c", source]
    words = words if is_leader else ["sh", "-c", '"$@"; exit $?', "sh", *words]
    subprocess.run(words, env=desk_site.environ(), cwd=desk_site.base, start_new_session=True, check=True, timeout=60)


def test_a_run_is_not_shown_the_replies_that_ask_returned_to_earlier_ones(desk_site):
    with stage(desk_site):
        run(desk_site, "scan", MOVE.format(host="desk"))
    assert run(desk_site, "scan", POLL.format(wait_s=0)) == "[]"


def test_an_ended_program_leaves_only_its_mail_and_a_prune_removes_that(desk_site):
    with stage(desk_site):
        run(desk_site, "client_1", MOVE.format(host="desk"))
    for name in ("unread", "recent", "service", "recent"):
        run(desk_site, name)
    desk_site.amend("service", service=True)
    assert desk_site.command("send", "--from", "cron", "@unread", "text").returncode == 0
    client = id_of(desk_site, "client_1")
    address = f"{client}@{desk_site.name}"

    let_ten_minutes_pass(desk_site, "client_1", "unread", "service")
    until(lambda: desk_site.command("resolve", address).returncode)
    assert handles(desk_site) == {"stage", "unread", "recent", "service"}
    assert files_of(desk_site, "client_1", "client%1") == []
    assert files_of(desk_site, "program.recent") == [".txt"]
    assert ".jsonl" in files_of(desk_site, client)

    desk_site.process.end()
    assert client not in known_ids(desk_site)
    desk_site.amend("unread", last_seen=stamp(time.time() - 30 * 86_400))
    month_ago = time.time() - 30 * 86_400
    for path in desk_site.base.rglob("*"):
        if client in path.name or "unread" in path.name:
            os.utime(path, (month_ago, month_ago))
    assert desk_site.command("prune", "--ended", "--yes").returncode == 0
    assert files_of(desk_site, client, "program.unread") == []


def test_top_shows_the_mail_of_a_saved_session_that_had_another_id(desk_site, monkeypatch):
    earlier = desk_site.agent("earlier")
    saved = id_of(desk_site, "earlier")
    assert desk_site.command("send", "--from", "cron", saved, "the reply").returncode == 0
    earlier.ok("leave")
    folder = Path(desk_site.folder.records(desk_site.host), "top")
    folder.mkdir()
    (folder / saved).write_text("person")
    monkeypatch.setattr("os.environ", desk_site.environ())

    async def resume():
        sender, shown = UserSender("person"), []
        await sender.resume()
        await sender.aclose(shown.append)
        return [message.text for message in shown]

    assert asyncio.run(resume()) == ["the reply"]
