"""A named program that serves is a service: what each box shows of it, and where its mail goes while it is down."""

import json
import signal
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest
from support import held
from support.http_client import HttpClient
from support.mcp_client import use
from support.paths import SUPPORT
from support.world import WAIT_S, until

from sotbus.wire.message import stamp

pytestmark = [pytest.mark.slow, pytest.mark.never_rerun]

LIST = "from sotbus.sync import open_bus\nprint(*(row.state for row in open_bus().recipients(name='stage')))"
OPEN = "from sotbus.sync import open_bus\nopen_bus('stage').close()"


@pytest.fixture
def serve(federation):
    """A function that starts the service ``stage`` on a box, and returns its process once the node lists it as up."""
    with ExitStack() as stack:

        def start(site):
            command = [sys.executable, SUPPORT / "bus" / "service.py", "asyncio", "stage"]
            options = {"env": site.environ(), "cwd": site.base, "stdout": subprocess.DEVNULL}
            process = stack.enter_context(subprocess.Popen(command, **options))
            stack.callback(process.kill)
            until(lambda: entry(site).get("pid") == process.pid and entry(site).get("service"))
            until(lambda: not entry(site).get("service_ended"))
            return process

        yield start


def entry(site):
    return site.registry()["agents"].get("stage", {})


def end(process, site, number=signal.SIGKILL):
    process.send_signal(number)
    process.wait(WAIT_S)
    until(lambda: entry(site).get("service_ended"))


def age(site):
    """Make the service's end eleven minutes old."""
    then = stamp(time.time() - 660)
    site.amend("stage", last_seen=then, service_ended=then)
    until(lambda: [row["live"] for row in listed(site)] == [False])


def listed(site, *options):
    rows = map(json.loads, site.command("recipients", "--json", "--name", "stage", *options).stdout.splitlines())
    return [row for row in rows if row["kind"] != "instance"]


def in_top(site):
    sessions = json.loads(site.command("top", "--json").stdout)["sessions"]
    return [row["state"] for row in sessions if "stage" in (row.get("handle"), row.get("label"))]


def two_boxes(federation):
    desk, rig = federation.site("ann.desk"), federation.site("ann.rig")
    desk.more_config = "[http]\nsocket = true\n"
    federation.link(desk, rig, same_user=True, hold="1d")
    federation.start()
    return desk, rig


def test_every_interface_on_both_boxes_agrees_whether_it_is_up(federation, serve):
    desk, rig = two_boxes(federation)
    client = desk.agent("client")
    client.conversation = ""
    http = HttpClient(str(desk.socket.with_name("http.sock")))

    def check(state, *, live):
        for site in (desk, rig):
            assert [(row["state"], row["live"]) for row in listed(site)] == [(state, live)]
            assert in_top(site) == [state]
            [line] = [line for line in site.command("recipients").stdout.splitlines() if "stage" in line]
            assert line.split()[2:] == [state, "(service,", "topics:", "rig)"]
        assert rig.command("service").stdout.split() == ["stage", state]
        assert {row["state"] for row in http.get("/v1/recipients?name=stage").body["recipients"]} == {state}
        assert {row["state"] for row in use(client, ("list", {"name": "stage"}))[0]["recipients"]} == {state}
        assert set(client.command(sys.executable, "-c", LIST)[1].split()) == {state}

    def check_notes(state):
        near = rig.agent(f"near-{state}")
        for sender, to in ((client, "stage@rig"), (near, "stage"), (near, "@stage")):
            _, _, note = sender.run("send", to, "echo text")
            assert f"is {state}" in note, to
        for site, to in ((desk, "stage@rig"), (rig, "@stage")):
            note = site.command("send", "--from", "cron", to, "echo text").stderr
            assert ("is down" in note) if state == "down" else (note == ""), to

    process = serve(rig)
    check("up", live=True)
    check_notes("up")
    end(process, rig)
    check("down", live=True)
    check_notes("down")
    age(rig)
    check("down", live=False)
    assert listed(desk, "--status", "live") == []


def test_a_service_that_is_down_is_listed_among_many_closed_conversations_and_when_registered(federation):
    desk, rig = two_boxes(federation)
    for number in range(11):
        rig.agent(conversation=f"3f2b8c1e-9a4d-4e7f-8b21-0c5d6e7f8a{number:02}").end()
    assert rig.command("service", "run", "stage", "--", "true").returncode == 0
    for site in (desk, rig):
        lines = [line for line in site.command("recipients").stdout.splitlines() if "(a person)" not in line]
        assert (lines[0].split()[2:], len(lines)) == (["down", "(service)"], 2)
        assert in_top(site) == ["down"]


def test_late_requests_fail_and_held_ones_wait_for_the_next_run(federation, serve):
    desk, rig = two_boxes(federation)
    client, near = desk.agent("client"), rig.agent("near")
    end(serve(rig), rig, signal.SIGINT)
    assert client.send("stage@rig", "echo early")["outcome"] == "delivered"
    age(rig)
    rig.agent(label="stage")
    assert [near.send(to)["error"] for to in ("stage", "@stage")] == ["unavailable", "no_live_session"]
    assert client.send("stage@rig")["error"] == "unavailable"
    held.stop(rig, desk)
    assert client.send("stage@rig", "echo held")["outcome"] == "held"
    held.start(rig)
    until(lambda: any("is down" in link.get("held", {}).get("why", "") for link in desk.state()["links"]))
    serve(rig)
    replies = []
    until(lambda: replies.extend(line["msg"] for line in client.mail()) or len(replies) == 2)
    assert sorted(replies) == ["early", "held"]


def test_a_bare_name_follows_a_service_to_another_box(federation, serve):
    desk, rig = two_boxes(federation)
    end(serve(rig), rig)
    serve(desk)
    for site in (desk, rig):
        assert site.agent("client").send("stage", "echo text")["to"]["address"] == "stage@ann.desk"


def test_the_mark_outlasts_a_run_and_a_prune_but_not_a_release_or_a_join(federation, serve):
    site = federation.site("ann.rig")
    federation.start()

    def services():
        return site.command("service").stdout.split()

    process = serve(site)
    refused = site.command("service", "release", "stage")
    assert (refused.returncode, services()) == (1, ["stage", "up"])
    end(process, site)
    subprocess.run([sys.executable, "-c", OPEN], env=site.environ(), cwd=site.base, check=True)
    assert entry(site)["service_ended"]
    site.amend("stage", last_seen=stamp(time.time() - 40 * 86400))
    for option in ("--rows", "--ended"):
        assert site.command("prune", option, "--yes").returncode == 0
    assert services() == ["stage", "down"]
    assert (site.command("service", "release", "stage").returncode, services()) == (0, [])
    assert site.command("service", "release", "stage").returncode == 1

    end(serve(site), site)
    site.agent("stage")
    assert services() == []


def test_another_host_of_the_folder_gets_the_name_only_after_its_end(federation, serve):
    rig, login = federation.site("ann.rig"), federation.site("ann.login")
    federation.star(rig, login)
    federation.share_folder(rig, {login: "nfs4 rig:/home rw,vers=4.2,local_lock=none"})
    federation.start()

    def open_on_login():
        options = {"env": login.environ(), "cwd": login.base, "capture_output": True, "text": True}
        return subprocess.run([sys.executable, "-c", OPEN], check=False, **options)

    process = serve(rig)
    assert "SlotTaken: @stage is being served on rig" in open_on_login().stderr
    assert in_top(login) == ["up"]
    end(process, rig)
    assert in_top(login) == ["down"]
    opened = open_on_login()
    assert (opened.returncode, opened.stderr) == (0, "")
    assert entry(rig)["host"] == "login"
