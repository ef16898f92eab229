"""A question to a service ends with its asker's wait: on one box, through a hub, and with clocks that differ."""

import asyncio
import json
import signal
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from support.bus.stage import ASK, Stage, asking, at, is_filed, open_client
from support.federation import NFS4, Federation
from support.mcp_client import CLIENT
from support.paths import SUPPORT
from support.world import ENTRY, WAIT_S, until

from sotbus import aio
from sotbus.client.kept import ReplyWaits
from sotbus.errors import NeedsNode
from sotbus.folder.mailbox.withdrawals import Withdrawals
from sotbus.folder.registry.entry import Entry
from sotbus.wire.stored_message import StoredMessage

pytestmark = pytest.mark.never_rerun

SHORT_S = 0.3

INTERRUPTED_EARLY = """
import signal, sotbus_command, sotbus.cli.ask
sotbus.cli.ask.pin_code = lambda: signal.raise_signal(signal.SIGINT)
sotbus_command.use_test_machine()
sotbus_command.main()
"""


@pytest.fixture(scope="module")
def sites(tmp_path_factory):
    with ExitStack() as stack:
        federation = Federation(tmp_path_factory.mktemp("withdrawals"), stack)
        desk, hub, rig = (federation.site(f"ann.{host}") for host in ("desk", "hub", "rig"))
        hub.more_environ = {"TEST_CLOCK_AHEAD_S": "-7200", "TEST_COLD": "1"}
        federation.star(hub, desk, rig)
        federation.start()
        yield {"desk": desk, "hub": hub, "rig": rig}


@pytest.fixture
def client(sites):
    with open_client(sites["desk"]) as bus:
        yield bus


@pytest.fixture(params=["desk", "rig"])
def stage(request, sites, client):
    """A service that is down, on the asker's box or behind the hub."""
    made = Stage(sites[request.param])
    made.after_restart(client)
    return made


def new_id():
    return uuid.uuid4().hex


def test_a_reply_comes_with_the_result_of_its_question_only_if_it_is_quick(sites, client, monkeypatch):
    stage, waits, first = Stage(sites["desk"]), [], ReplyWaits.first

    async def counted(self, *given):
        waits.append(given)
        stage.gate.set()
        return await first(self, *given)

    def is_answered_at_once():
        waits.clear()
        assert client.ask(stage.address, "now", WAIT_S).text == "did now"
        return not waits

    with stage.serving(client):
        monkeypatch.setattr(ReplyWaits, "first", counted)
        assert (client.ask(stage.address, "hold", WAIT_S).text, len(waits)) == ("did hold", 1)
        until(is_answered_at_once)
        assert not any(message.unread for message in client.messages(0))


@pytest.mark.quick
def test_a_question_that_timed_out_never_runs(sites, client, stage):
    done = sites["desk"].command(*ASK, "--body", "--wait", f"{SHORT_S}s", stage.address, "move 40")
    assert done.returncode == 75
    verdict = f"No answer from {stage.address} after 0.3s. It had not begun the request, and will not run it."
    assert verdict in done.stderr
    assert "do not send it again" not in done.stderr
    assert stage.after_restart(client) == []


@pytest.mark.parametrize("form", ["@{name}", "{id}@{host}"])
def test_a_question_for_a_handle_or_an_id_is_withdrawn_too(client, stage, form):
    asked = new_id()
    entry = stage.site.registry()["agents"][stage.name]
    address = form.format(name=stage.name, id=Entry(entry).instance, host=stage.site.host)
    assert client.ask(address, "move 40", SHORT_S, id=asked) is None
    assert client.receipt(asked).state == "will not run"
    assert stage.after_restart(client) == []


def test_the_key_of_a_question_that_will_not_run_is_free(client, stage):
    first = new_id()
    assert client.ask(stage.address, "move 3", SHORT_S, id=first, key="k") is None
    assert client.receipt(first).state == "will not run"
    with stage.serving(client):
        replies = [client.ask(stage.address, "move 3", WAIT_S, key="k") for _ in range(2)]
    assert [reply.text for reply in replies] == ["did move 3"] * 2
    assert stage.begun.count("move 3") == 1
    assert client.receipt(first).state == "will not run"


def ask_by_bus(sites, client, address, wait_s):
    reply = client.ask(address, "move 3", wait_s, id=new_id(), key="k")
    return reply and reply.text


def ask_by_command(sites, client, address, wait_s):
    done = sites["desk"].command(*ASK, "--body", "--key", "k", "--wait", f"{wait_s}s", address, "move 3")
    return done.stdout.strip() or None


@pytest.mark.slow
@pytest.mark.parametrize("ask", [ask_by_bus, ask_by_command])
def test_a_retry_becomes_a_new_request_once_it_learns_that_the_first_will_not_run(sites, client, ask):
    stage = Stage(sites["rig"])
    stage.after_restart(client)
    assert ask(sites, client, stage.address, SHORT_S) is None
    sites["hub"].process.end()
    with ThreadPoolExecutor() as threads:
        retry = threads.submit(ask, sites, client, stage.address, WAIT_S)
        with pytest.raises(TimeoutError):  # it waits for the first request, about which its node can learn nothing
            retry.result(timeout=1)
        sites["hub"].start()
        with stage.serving(client):
            assert retry.result() == "did move 3"
    assert stage.begun.count("move 3") == 1


def gather_by_bus(sites, client, stage, wait_s):
    [outcome] = client.gather(stage.name, "move 3", wait_s, key="k")
    assert outcome.reply is None or (outcome.reply.re, outcome.error) == (outcome.sent.id, None)
    return outcome.reply and outcome.reply.text


def gather_by_command(sites, client, stage, wait_s):
    done = sites["desk"].command(*ASK, "--body", "--key", "k", "--wait", f"{wait_s}s", "--topic", stage.name, "move 3")
    return done.stdout.strip() or None


@pytest.mark.slow
@pytest.mark.parametrize("gather", [gather_by_bus, gather_by_command])
def test_a_copy_is_sent_again_if_another_wait_with_its_key_has_withdrawn_it(sites, client, stage, gather):
    with ThreadPoolExecutor() as threads:
        patient = threads.submit(gather, sites, client, stage, WAIT_S)
        until(lambda: is_filed(stage, "move 3"))
        assert gather(sites, client, stage, SHORT_S) is None
        with stage.serving(client):
            assert patient.result() == "did move 3"
    assert stage.begun.count("move 3") == 1


@pytest.mark.slow
@pytest.mark.parametrize("stage", ["rig"], indirect=True)
def test_mcp_asks_again_if_another_wait_with_its_key_has_withdrawn_its_question(sites, client, stage, tmp_path):
    agent = sites["desk"].agent("asker")
    calls, ended, out = (tmp_path / name for name in ("calls", "ended", "out"))
    calls.write_text(json.dumps([["ask", {"to": stage.address, "text": "move 3", "idempotency_key": "k"}, None]]))
    script = 'exec "$0" -c "$1" "$2" <"$3" >"$4"'
    agent.leave_command(
        ended, tmp_path / "errors", "sh", "-c", script, sys.executable, CLIENT, *map(str, (ENTRY, calls, out))
    )
    until(lambda: is_filed(stage, "move 3"))
    first = agent.json("ask", "--key", "k", "--wait", f"{SHORT_S}s", stage.address, "move 3")
    assert first["state"] == "will not run"
    with stage.serving(client):
        until(lambda: ended.exists() and ended.read_text())
    [result] = json.loads(out.read_text())
    assert (result["reply"]["text"], result["reply"]["re"]) == ("did move 3", result["id"])
    assert stage.begun.count("move 3") == 1


def test_a_running_question_may_have_begun_and_a_retry_gets_its_reply(sites, client, stage):
    running, retry, waiting = new_id(), new_id(), new_id()
    with stage.serving(client), ThreadPoolExecutor() as threads:
        first = threads.submit(client.ask, stage.address, "hold", WAIT_S, id=running, key="k")
        until(lambda: "hold" in stage.begun)
        assert client.ask(stage.address, "hold", SHORT_S, id=retry, key="k") is None
        assert client.ask(stage.address, "move 3", SHORT_S, id=waiting) is None
        states = [client.receipt(asked).state for asked in (running, retry, waiting)]
        assert states == ["may have begun", "may have begun", "will not run"]
        stage.gate.set()
        assert first.result().text == client.ask(stage.address, "hold", WAIT_S, key="k").text == "did hold"
    assert stage.after_restart(client) == ["hold"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_an_interrupted_command_withdraws_its_question(sites, client, stage, number):
    with asking(sites["desk"], stage.address, "move 40") as process:
        until(lambda: is_filed(stage, "move 40"))
        process.send_signal(number)
        process.wait(WAIT_S)
    until(lambda: list(stage.site.home.glob(f"state/*{stage.name}/*.not-run")))
    assert stage.after_restart(client) == []


def test_a_command_whose_reader_has_gone_withdraws_its_question(sites, client, stage):
    with asking(sites["desk"], stage.address, "move 40") as process:
        until(lambda: is_filed(stage, "move 40"))
        process.stdout.close()  # as sshd does when its client has ended
        assert process.wait(WAIT_S) == 1
    until(lambda: list(stage.site.home.glob(f"state/*{stage.name}/*.not-run")))
    assert stage.after_restart(client) == []


def test_a_command_that_is_interrupted_before_its_wait_says_what_became_of_its_question(sites, client, stage):
    command = [sys.executable, "-c", INTERRUPTED_EARLY, *ASK, stage.address, "move 40"]
    done = subprocess.run(command, env=sites["desk"].environ(), cwd=SUPPORT, capture_output=True, text=True)
    assert "It had not begun the request, and will not run it." in done.stderr
    assert stage.after_restart(client) == []


def test_a_cancelled_ask_withdraws_its_question(sites, client, stage):
    asked = new_id()

    async def cancel():
        async with aio.open_bus(f"client-{new_id()}") as bus:
            task = asyncio.create_task(bus.ask(stage.address, "move 40", id=asked))
            await asyncio.to_thread(until, lambda: is_filed(stage, "move 40"))
            task.cancel()

    with at(sites["desk"]):
        asyncio.run(cancel())
    assert stage.after_restart(client) == []


def test_a_question_that_ended_before_its_recipient_first_served_never_runs(sites, client):
    stage = Stage(sites["desk"])
    with stage.open():
        with asking(sites["desk"], stage.address, "move 40") as process:
            until(lambda: is_filed(stage, "move 40"))
            process.send_signal(signal.SIGINT)
        until(lambda: list(stage.site.home.glob(f"state/*{stage.name}/*.abandoned")))
        assert stage.after_restart(client) == []


def test_a_question_that_waited_for_a_blocked_event_loop_never_runs(sites, client):
    stage, asked = Stage(sites["desk"]), new_id()

    async def serve():
        async with aio.open_bus(stage.name) as bus:
            task = asyncio.create_task(bus.serve(stage.handle))
            await asyncio.to_thread(client.ask, stage.address, "ping", WAIT_S)
            assert client.ask(stage.address, "move 40", SHORT_S, id=asked) is None
            await asyncio.to_thread(client.ask, stage.address, "ping", WAIT_S)
            task.cancel()

    with at(sites["desk"]):
        asyncio.run(serve())
    assert stage.begun == ["ping", "ping"]
    assert client.receipt(asked).state == "will not run"


@pytest.mark.slow
def test_a_question_waits_for_a_node_that_its_bus_has_used(federation):
    desk = federation.site("ann.desk")
    federation.start()
    stage = Stage(desk)
    with open_client(desk) as client, stage.serving(client), ThreadPoolExecutor() as threads:
        desk.process.end()
        reply = threads.submit(client.ask, stage.address, "move 3", WAIT_S)
        with pytest.raises(NeedsNode):
            client.ask(stage.address, "move 40", 1)
        desk.start()
        assert reply.result().text == "did move 3"
    assert stage.begun == ["ping", "move 3"]


def test_an_expiry_overrides_the_wait_and_a_send_waits(client, stage):
    assert client.ask(stage.address, "move 1", SHORT_S, expires_s=600) is None
    client.send(stage.address, "move 2")
    assert stage.after_restart(client) == ["move 1", "move 2"]


def test_a_question_that_expires_behind_a_long_one_gets_an_error(sites, client, stage):
    with stage.serving(client):
        client.send(stage.address, "hold")
        until(lambda: "hold" in stage.begun)
        done = sites["desk"].command(*ASK, "--json", "--expires", "1s", stage.address, "move 40")
        assert done.returncode == 1
        assert json.loads(done.stdout)["sotbus"]["error"] is True
    assert stage.after_restart(client) == ["hold"]


def test_an_expectation_learns_that_its_question_has_expired(client, stage):
    """The service sends an error reply, unless the asker's node has fetched that verdict first."""
    sent = client.send(stage.address, "move 40", expires_s=1, expect_s=600)
    line = stage.site.lines(stage.name)[-1]
    until(lambda: Withdrawals(stage.site.folder, stage.name).has_ended(StoredMessage(line)))
    with stage.serving(client):
        told = next(mail for mail in client.messages(WAIT_S) if mail.re == sent.id or sent.id in mail.text)
    assert "move 40" not in stage.begun
    assert told.error or told.notice["reason"] in ("expired", "down", "ended"), told


@pytest.mark.parametrize("stage", ["rig"], indirect=True)
def test_an_expectation_ends_once_a_receipt_says_that_its_question_will_not_run(client, stage):
    with stage.serving(client):
        client.send(stage.address, "hold")
        sent = client.send(stage.address, "move 40", expires_s=1, expect_s=600)
        told = next(mail for mail in client.messages(WAIT_S) if mail.notice)
    assert (told.notice["message"], told.notice["reason"]) == (sent.id, "expired")
    assert "will not run" in told.text


def test_a_program_that_polls_a_service_sees_no_withdrawn_question(client, stage):
    taken = new_id()
    assert client.ask(stage.address, "move 40", SHORT_S) is None
    with stage.open() as bus, ThreadPoolExecutor() as threads:
        first = threads.submit(client.ask, stage.address, "move 1", WAIT_S, id=taken, key="k")
        mail = bus.messages(WAIT_S)
        request = next(mail)
        assert request.text == "move 1"
        assert client.ask(stage.address, "move 1", SHORT_S, key="k") is None
        assert client.receipt(taken).state == "may have begun"
        request.reply("done")
        assert first.result().text == "done"


def test_a_registered_service_polls_no_withdrawn_question_but_an_agent_does(sites, client):
    rig = sites["rig"]
    script, agent = rig.service("guard"), rig.agent("reviewer")
    agent.ok("service", "register", "review")
    asked = {name: new_id() for name in ("guard", "review", "reviewer")}
    for name, message_id in asked.items():
        assert client.ask(f"{name}@rig", f"for {name}", SHORT_S, id=message_id) is None
    assert [client.receipt(message_id).state for message_id in asked.values()] == ["will not run", "filed", "filed"]
    client.send("guard@rig", "later")
    assert [line["msg"] for line in script.mail()] == ["later"]
    assert sorted(line["msg"] for line in agent.mail()) == ["for review", "for reviewer"]


@pytest.mark.parametrize("options", [(), ("--json",), ("--body",)])
def test_an_error_reply_fails_the_command(sites, client, options):
    stage = Stage(sites["desk"])
    with stage.open() as bus, ThreadPoolExecutor(1) as thread:
        thread.submit(bus.serve, lambda _: 1 / 0)
        assert client.ask(stage.address, "fail", WAIT_S).error
        assert sites["desk"].command(*ASK, *options, stage.address, "fail").returncode == 1
        bus.close()


@pytest.mark.slow
def test_a_held_question_runs_only_if_its_asker_waits_again(federation):
    desk, rig = federation.site("ann.desk"), federation.site("ann.rig")
    federation.link(desk, rig, same_user=True)
    federation.start()
    stage, asked = Stage(rig), new_id()
    with open_client(desk) as client, stage.serving(client), ThreadPoolExecutor() as threads:
        rig.process.end()
        desk.until_links(up=False)
        with asking(desk, stage.address, "move 40") as process:
            until(lambda: "move 40" in desk.command("held").stdout)
            process.send_signal(signal.SIGINT)
            assert "A service will not run it" in process.communicate(timeout=WAIT_S)[1]
        assert client.ask(stage.address, "move 3", SHORT_S, id=asked, key="k") is None
        assert "will not run" in str(client.receipt(asked).facts)
        retry = threads.submit(client.ask, stage.address, "move 3", WAIT_S, key="k")
        until(lambda: "will not run" not in str(client.receipt(asked).facts))
        rig.start()
        assert retry.result().text == "did move 3"
    assert stage.begun == ["ping", "move 3"]


@pytest.mark.slow
@pytest.mark.parametrize("ahead_s", [-300, 300])
def test_hosts_of_one_folder_go_by_its_clock(federation, ahead_s):
    desk, rig = federation.site("ann.desk"), federation.site("ann.rig")
    desk.more_environ = {"TEST_CLOCK_AHEAD_S": str(ahead_s), "TEST_COLD": "1", "TEST_BOOT_ID": new_id()}
    federation.star(desk, rig, role="guest")
    federation.share_folder(desk, {desk: NFS4, rig: NFS4})
    federation.start()
    stage = Stage(rig)
    stage.address = f"@{stage.name}"
    with open_client(rig) as client:
        with stage.serving(client):
            assert desk.command(*ASK, "--body", "--wait", "60s", stage.address, "move 1").stdout == "did move 1\n"
        assert desk.command("send", "--from", "cron", "--expires", "1s", stage.address, "move 40").returncode == 0
        line = rig.lines(stage.name)[-1]
        until(lambda: Withdrawals(rig.folder, stage.name).has_ended(StoredMessage(line)))
        assert stage.after_restart(client) == ["move 1"]
