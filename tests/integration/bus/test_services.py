"""Services and their clients with real nodes: in trio, asyncio and blocking code, on one box and over a link."""

import asyncio
import json
import signal
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import psutil
import pytest
from support.federation import Federation
from support.setup_home import setup_home
from support.world import WAIT_S, until

from sotbus import aio, sync
from sotbus.bus import bus as native
from sotbus.errors import Refused
from sotbus.folder.mailbox.reader import count_unread_mail

pytestmark = pytest.mark.never_rerun

VARIANTS = ["trio", "asyncio", "blocking"]

INTERRUPTED = "error: {} stopped during this request. It may have partly run, and will not run again."


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    with ExitStack() as stack:
        federation = Federation(tmp_path_factory.mktemp("services"), stack)
        desk, rig = federation.site("ann.desk"), federation.site("ann.rig")
        desk.more_config = rig.more_config = "[mail]\nmax_unread = 20\n"
        federation.link(desk, rig, same_user=True, hold="1d")
        federation.start()
        yield {"desk": desk, "rig": rig}


def open_at(environ, name):
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr("os.environ", environ)
        return sync.open_bus(name)


@pytest.fixture
def client(sites):
    with open_at(sites["desk"].environ(), f"client-{uuid.uuid4().hex}") as bus:
        yield bus


@pytest.mark.parametrize("host", ["desk", pytest.param("rig", marks=pytest.mark.slow)])
@pytest.mark.parametrize("variant", VARIANTS)
def test_a_service_answers_fails_and_asks_another_without_filling_a_mailbox(sites, client, serving, variant, host):
    with serving(sites[host].environ(), variant) as stage, serving(sites["desk"].environ(), variant, "laser"):
        failure = client.ask(f"stage@{host}", "fail now", WAIT_S)
        assert (failure.text, failure.error) == ("error: ValueError: now", True)
        with ThreadPoolExecutor(4) as threads:
            replies = list(threads.map(lambda n: client.ask(f"stage@{host}", f"laser@desk {n}", WAIT_S), range(30)))
        assert [(reply.text, reply.error) for reply in replies] == [(str(n), False) for n in range(30)]
        assert client.receipt(replies[0].re).state == "replied"
    assert "ValueError: now" in stage.lines()
    assert not [line for line in stage.lines() if "skipped" in line]


@pytest.mark.slow
@pytest.mark.parametrize(("variant", "host"), [("trio", "rig"), ("asyncio", "desk"), ("blocking", "rig")])
def test_a_request_that_a_kill_has_interrupted_or_that_has_expired_never_runs(
    sites, client, serving, tmp_path, variant, host
):
    with ThreadPoolExecutor() as threads:
        with serving(sites[host].environ(), variant) as stage:
            slow = threads.submit(client.ask, f"stage@{host}", "wait gate", WAIT_S)
            until(lambda: "wait gate" in stage.lines())
            assert client.ask(f"stage@{host}", "echo overtaking", WAIT_S).text == "overtaking"
            stage.process.kill()
        assert client.ask(f"stage@{host}", "echo late", WAIT_S, expires_s=1).error
        (tmp_path / "gate").touch()
        with serving(sites[host].environ(), variant) as stage:
            assert (slow.result().text, slow.result().error) == (INTERRUPTED.format("stage"), True)
            until(lambda: any("skipped an expired request" in line for line in stage.lines()))
    assert not {"wait gate", "echo late"} & set(stage.lines())


class Restarted:
    """A service on the desk with a name of its own, which a test starts several times."""

    def __init__(self, serving, desk, client, *, is_registered):
        self.name = f"stage-{uuid.uuid4().hex[:8]}"
        self._serving = serving
        self._desk = desk
        self._client = client
        self._launcher = [*desk.node_program, "service", "run", self.name, "--"] if is_registered else []

    def run(self, variant, **environ):
        return self._serving(self._desk.environ() | environ, variant, self.name, self._launcher)

    def send(self, text):
        return self._client.send(f"{self.name}@desk", text).id

    def ask(self, text):
        return self._client.ask(f"{self.name}@desk", text, WAIT_S).text

    def until_recorded(self, message_id):
        until(lambda: "shown" in [state for state, _, _ in self._client.receipt(message_id).facts])


@pytest.fixture(params=["handle", "registered"])
def stage(request, serving, sites, client):
    return Restarted(serving, sites["desk"], client, is_registered=request.param == "registered")


def read_inbox(site):
    return [json.loads(line) for line in site.command("human", "--json").stdout.splitlines()]


def find_deaths(program):
    return [line for line in program.lines() if "the service died during" in line]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variant", "workers", "fatal"),
    [
        *((variant, "4", fatal) for variant in VARIANTS for fatal in ("segfault now", "parse --typo")),
        ("trio", "4", "subtask --typo"),
        ("asyncio", "4", "subtask --typo"),
        ("asyncio", "1", "subtask --help"),
        ("blocking", "1", "parse --typo"),
    ],
)
def test_with_repeat_only_the_request_that_kills_the_service_is_given_up(
    stage, client, tmp_path, variant, workers, fatal
):
    expected = {}
    with stage.run(variant, WORKERS=workers, REPEAT="1") as program:
        if workers != "1":
            expected[stage.send("wait gate")] = False
            until(lambda: "wait gate" in program.lines())
        fatal_id = stage.send(fatal)
        program.process.wait(WAIT_S)
    (tmp_path / "gate").touch()
    for _ in range(2 if workers == "1" else 3):  # a death beside another request does not count
        with stage.run(variant, WORKERS=workers, REPEAT="1") as program:
            program.process.wait(WAIT_S)
        assert fatal in program.lines()
        assert fatal_id in find_deaths(program)[-1]
    with stage.run(variant, WORKERS=workers, REPEAT="1") as program:
        assert stage.ask("echo next") == "next"
    assert fatal not in program.lines()
    assert fatal_id in find_deaths(program)[-1]
    replies = [(reply.re, reply.error) for reply in client.messages(0) if reply.unread]
    assert replies == [*expected.items(), (fatal_id, True)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variant", "workers", "how"),
    [
        *((variant, "4", how) for variant in VARIANTS for how in ("ctrl-c", "exit")),
        ("trio", "4", "cancel"),
        ("asyncio", "4", "cancel"),
        ("blocking", "1", "ctrl-c"),
        ("blocking", "1", "exit"),
    ],
)
def test_a_requested_stop_is_no_death(stage, client, tmp_path, variant, workers, how):
    with stage.run(variant, WORKERS=workers, ON_TERM=how) as program:
        sent = stage.send("wait gate")
        until(lambda: "wait gate" in program.lines())
        program.process.send_signal(signal.SIGINT if how == "ctrl-c" else signal.SIGTERM)
        program.process.wait(WAIT_S)
    (tmp_path / "gate").touch()
    with stage.run(variant) as program:
        reply = next(client.messages(WAIT_S))
    assert (reply.re, reply.text) == (sent, INTERRUPTED.format(stage.name))
    assert "wait gate" not in program.lines()
    assert find_deaths(program) == []


@pytest.mark.slow_variants
@pytest.mark.parametrize("variant", VARIANTS)
def test_sigterm_is_a_death_and_only_the_unfinished_request_is_reported(sites, stage, client, tmp_path, variant):
    read_inbox(sites["desk"])  # earlier tests may have filled it
    with stage.run(variant) as program:
        long_id = stage.send("wait gate")
        for text in ("open", "close"):
            stage.until_recorded(stage.send(f"echo {text}"))
        assert client.receipt(long_id).state == "filed"
        program.process.terminate()
        program.process.wait(WAIT_S)
    (tmp_path / "gate").touch()
    with stage.run(variant) as program:
        assert stage.ask("echo next") == "next"
    [death] = find_deaths(program)
    assert long_id in death
    assert not {"wait gate", "echo open", "echo close"} & set(program.lines())
    reports = until(lambda: [mail["text"] for mail in read_inbox(sites["desk"]) if long_id in mail["text"]])
    assert f"from {client.handle}" in reports[0]
    assert reports[0].endswith("> wait gate")


@pytest.mark.slow
def test_one_long_request_neither_holds_up_the_others_nor_fills_the_mailbox(stage):
    with stage.run("trio", WORKERS="2"):
        stage.send("wait gate")
        for number in range(70):
            assert stage.ask(f"echo {number}") == str(number)


def test_a_repeated_ask_with_a_key_runs_once(sites, client, serving, tmp_path):
    with serving(sites["desk"].environ(), "trio") as program:
        for _ in range(2):
            assert client.ask("stage@desk", "wait gate", 0, key="move") is None
        (tmp_path / "gate").touch()
        replies = [client.ask("stage@desk", "wait gate", WAIT_S, key="move") for _ in range(2)]
    assert replies[0].text == "gate"
    assert replies[0].id == replies[1].id
    assert program.lines().count("wait gate") == 1


@pytest.mark.parametrize("host", ["desk", "rig"])
def test_a_message_names_the_node_of_its_sender(sites, client, host):
    with open_at(sites[host].environ(), f"caller-{host}") as caller:
        caller.send(f"{client.handle}@desk", "hello")
        assert next(client.messages(WAIT_S)).node == f"ann.{host}"


def test_an_ask_that_expires_while_its_link_is_down_is_returned(sites, client):
    sites["rig"].process.end()
    try:
        sites["desk"].until_links(up=False)
        with pytest.raises(Refused) as refusal:
            client.ask("stage@rig", "echo late", WAIT_S, expires_s=2)
        assert refusal.value.code == "returned"
    finally:
        sites["rig"].start()
        sites["rig"].until_linked()
        sites["desk"].until_links(up=True)


@pytest.mark.parametrize("number", [pytest.param(signal.SIGTERM, marks=pytest.mark.slow), signal.SIGKILL])
@pytest.mark.parametrize(("host", "restarted"), [("desk", "desk"), ("rig", "rig"), ("rig", "desk")])
def test_a_restart_of_a_node_neither_loses_nor_doubles_a_reply(
    sites, client, serving, tmp_path, host, restarted, number
):
    with serving(sites[host].environ(), "asyncio"):
        sent = [client.send(f"stage@{host}", "wait gate").id for _ in range(20)]
        (tmp_path / "gate").touch()
        mail = client.messages(WAIT_S)
        answered = [next(mail).re]
        sites[restarted].process.end(number)
        sites[restarted].start()
        sites[restarted].until_linked()
        answered += [next(mail).re for _ in range(19)]
        mail.confirm()
        until(lambda: count_unread_mail(sites[host].client("p"), "stage") == 0)
    assert sorted(answered) == sorted(sent)
    assert list(client.messages(0)) == []


@pytest.mark.quick
def test_a_reply_that_ask_is_about_to_return_is_not_unread(sites, client, monkeypatch):
    monkeypatch.setattr(native, "mark_shown", lambda *_: None)  # as if the reader had come first
    with ThreadPoolExecutor() as threads, open_at(sites["desk"].environ(), "other") as other:
        mail = client.messages(WAIT_S)
        asking = threads.submit(client.ask, "other@desk", "ready?", WAIT_S)
        question = next(other.messages(WAIT_S))
        reading = threads.submit(next, mail)
        question.reply("yes")
        assert (reading.result().re, reading.result().unread) == (question.id, False)
        assert asking.result().text == "yes"
        question.reply("still")
        assert next(mail).unread


def test_the_reply_to_an_asyncio_ask_that_is_cancelled_at_the_last_moment_is_unread(sites, client, monkeypatch):
    parsed = threading.Event()
    parse = native.parse_message
    monkeypatch.setattr(native, "parse_message", lambda *line: parsed.set() or parse(*line))
    monkeypatch.setattr("os.environ", sites["desk"].environ())

    async def main():
        async with aio.open_bus("impatient") as bus:
            asking = asyncio.create_task(bus.ask(f"@{client.handle}", "ready?"))
            await asyncio.sleep(0)
            next(client.messages(WAIT_S)).reply("yes")  # this blocks the loop
            assert parsed.wait(WAIT_S)
            asking.cancel()
            return await anext(bus.messages(WAIT_S))

    assert asyncio.run(main()).unread


def test_a_service_outlasts_its_node_but_ends_once_it_loses_the_name(sites, client, serving, tmp_path):
    desk = sites["desk"]
    launcher = [*desk.node_program, "service", "run", "pump", "--"]
    with serving(desk.environ(), "blocking", "old", [*launcher, "sh", "-c", '"$@"; true', "sh"]) as old:
        [orphan] = psutil.Process(old.process.pid).children()
        try:
            desk.process.end()
            desk.start()
            desk.until_linked()
            assert client.ask("pump@desk", "echo back", WAIT_S).text == "back"
            sent = client.send("pump@desk", "wait gate")
            until(lambda: "wait gate" in old.lines())
            old.process.kill()
            old.process.wait()
            (tmp_path / "gate").touch()
            until(lambda: any("no longer holds the name pump" in line for line in old.lines()))
        finally:
            with suppress(psutil.NoSuchProcess):
                orphan.kill()
    with serving(desk.environ(), "blocking", "pump") as by_hand:
        until(lambda: any("sotbus service release pump" in line for line in by_hand.lines()))
    with serving(desk.environ(), "blocking", "pump", launcher) as new:
        until(lambda: client.receipt(sent.id).state == "replied")
        assert client.ask("pump@desk", "echo next", WAIT_S).text == "next"
    assert "wait gate" not in new.lines()  # its result was stored


def test_plain_calls_wait_for_node_restart(tmp_path):
    with setup_home(tmp_path) as home, ThreadPoolExecutor(4) as threads:
        home.run("setup", "--yes")
        with open_at(home.environ, "client") as client, open_at(home.environ, "stage") as stage:
            answering = threads.submit(lambda: [request.reply(request.text) for request in stage.messages()])
            restart = threads.submit(home.run, "node", "restart")
            asked = 0
            while not restart.done():
                asked += 1
                assert client.ask("stage", str(asked), WAIT_S).text == str(asked)
                time.sleep(0.01)  # stay below the rate limit
            assert "Started" in restart.result()
        assert len(answering.result()) == asked


FORK = """
import asyncio, os, threading, time
from sotbus import SotbusError, aio, sync

def in_child(lock, *calls):
    holder = threading.Thread(target=lambda: (lock.acquire(), held.set(), forked.wait(), lock.release()))
    held, forked = threading.Event(), threading.Event()
    holder.start()
    held.wait()
    if os.fork() == 0:
        for call in calls:
            try:
                print(call())
            except SotbusError as error:
                print("after a fork" in str(error))
        os._exit(0)
    forked.set()
    os.wait()

async def open_bus():
    return await aio.open_bus("b")

bus = sync.open_bus("a")
mail = bus.messages()
calls = [lambda: bus.send("@a", "x"), lambda: next(mail), lambda: bus.serve(str), bus.close]
in_child(bus._portal._token._reentry_queue.lock, *calls, lambda: sync.open_bus("child").handle)
bus = asyncio.run(open_bus())
calls = [lambda: asyncio.run(bus.send("@a", "x")), lambda: asyncio.run(bus.aclose())]
in_child(bus._portal._token._reentry_queue.lock, *calls)
"""


def test_a_forked_child_gets_an_error_although_a_thread_held_trios_lock(sites):
    command = [sys.executable, "-u", "-W", "ignore", "-c", FORK]
    printed = subprocess.check_output(command, env=sites["desk"].environ(), text=True, timeout=WAIT_S)
    assert printed.split() == ["True", "True", "True", "None", "child", "True", "None"]
