"""Mail for an unreachable node waits on the sender's node, and is then delivered once or returned once."""

import json
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from support.held import behind_a_hub, held, linked, next_notice, sql, start, stop, until_drained
from support.http_client import HttpClient
from support.mcp_client import CLIENT
from support.paths import TESTS
from support.world import ENTRY, until

from sotbus.config import peers_edit
from sotbus.plugin.defaults import shared_files

pytestmark = pytest.mark.never_rerun


def texts(agent):
    return [line["msg"] for line in agent.mail()]


@pytest.mark.promise("held mail")
def test_sends_and_replies_wait_through_a_restart_and_arrive_in_order(federation):
    desk, laptop = linked(federation)
    writer, reader = desk.agent("writer"), laptop.agent("reader")
    question = reader.send("writer@desk", "question")["id"]
    stop(laptop, desk)

    line = writer.ok("send", "reader@laptop", "one")
    assert line.startswith("held -> reader@ann.laptop: ann.laptop is unreachable")
    assert line.endswith("Do not send it again")
    reply, keyed = writer.json("reply", question, "two"), writer.send(reader.address, "three", "--key", "k")
    assert (reply["outcome"], reply["to"]["live"]) == ("held", False)
    assert writer.send("reader@laptop", "never", "--no-hold")["error"] == "unavailable"
    assert writer.send("reader", "never")["error"] == "not_found"
    assert writer.ok("send", "writer", "reader@laptop", "--", "four").splitlines()[1].startswith("held")
    desk.process.end(signal.SIGKILL)
    start(desk)

    assert writer.send(reader.address, "three", "--key", "k")["id"] == keyed["id"]
    assert [entry["text"] for entry in held(desk)] == ["one", "two", "three", "four"]
    assert writer.json("message", keyed["id"])["state"] == "held"
    for command in (("peers",), ("top", "--once")):
        assert "4 messages held, the oldest written" in desk.command(*command).stdout
    start(laptop)
    writer.send("reader@laptop", "five")
    until_drained(desk)

    assert ", written 20" in reader.ok("thread", keyed["id"])
    lines = reader.mail()
    assert [line["msg"] for line in lines] == ["one", "two", "three", "four", "five"]
    assert (lines[1]["sotbus"]["re"], lines[2]["sotbus"]["id"]) == (question, keyed["id"])
    assert writer.json("message", keyed["id"])["state"] == "shown"
    assert writer.send(reader.address, "three", "--key", "k")["outcome"] == "delivered"
    reader.ok("reply", keyed["id"], "thanks")
    assert (texts(writer), texts(reader), held(desk)) == (["question", "four", "thanks"], [], [])


PYTHON = """\
import asyncio, sotbus, sotbus.aio, sotbus.sync
def refusal(send):
    try:
        send()
    except sotbus.SotbusError as error:
        return error.code
with sotbus.sync.open_bus("blocking") as bus:
    print(bus.send("reader@laptop", "sync").outcome, bus.ask("reader@laptop", "ask", 0))
    print(refusal(lambda: bus.send("reader@laptop", "no", hold=False)))
    print(refusal(lambda: bus.ask("reader@laptop", "no", hold=False)))
print(refusal(lambda: sotbus.send("reader@laptop", "no", hold=False)))
async def main():
    async with sotbus.aio.open_bus("awaiting") as bus:
        print((await bus.receipt((await bus.send("reader@laptop", "asyncio")).id)).state)
asyncio.run(main())
"""


@pytest.mark.slow
def test_http_mcp_and_python_hold_mail_unless_told_not_to(federation):
    desk, laptop = linked(federation, "[http]\nsocket = true\n")
    writer, reader = desk.agent("writer"), laptop.agent("reader")
    stop(laptop, desk)

    def use(agent, *calls):
        calls = json.dumps([[*call, None] for call in calls])
        return json.loads(agent.command(sys.executable, "-c", CLIENT, str(ENTRY), stdin=calls)[1])

    http, message = HttpClient(str(desk.socket.parent / "http.sock")), {"to": "reader@laptop", "text": "text"}
    posted = http.post("/v1/messages", message)
    assert (posted.status, posted.body["outcome"]) == (202, "held")
    assert http.post("/v1/messages", message | {"hold": False}).error == (503, "unavailable")
    sent, refused = use(writer, ("send", message), ("send", message | {"hold": False}))
    assert (sent["outcome"], "Do not send it again" in sent["waits"], "unavailable" in refused) == ("held", True, True)
    _, out, errors = desk.agent().command(sys.executable, "-c", PYTHON)
    assert out.split() == ["held", "None", *["unavailable"] * 3, "held"], errors
    start(laptop)
    until_drained(desk)
    [inbox] = use(reader, ("inbox", {}))
    found = [(entry["text"], entry["written"] < entry["at"]) for entry in inbox["messages"]]
    assert found == [(text, True) for text in ("text", "text", "sync", "ask", "asyncio")]


@pytest.mark.slow
def test_doctor_warns_of_mail_that_has_waited_for_a_day(federation):
    desk, laptop = linked(federation)
    stop(laptop, desk)
    desk.agent("writer").send("reader@laptop")

    def check():
        return next(one for one in json.loads(desk.command("doctor", "--json").stdout) if one["name"] == "held-mail")

    assert "sotbus held" not in str(check())
    desk.process.end()
    sql(desk, "UPDATE held SET at = at - 90000")
    start(desk)
    assert ("the oldest written 1d ago" in check()["text"], "sotbus held" in check()["remedy"]) == (True, True)


def test_an_entry_with_hold_off_fails_at_once(federation):
    desk, laptop = linked(federation, hold="off")
    stop(laptop, desk)
    assert desk.agent("writer").send("reader@laptop")["error"] == "unavailable"


@pytest.mark.slow
def test_a_hub_holds_only_its_own_mail_and_a_spoke_retries_through_it(federation):
    desk, hub, laptop = behind_a_hub(federation)
    writer, reader, service = desk.agent("writer"), laptop.agent("reader"), laptop.agent()
    service.ok("service", "register", "guard")
    hub.agent("other")
    service.end()
    refusal = writer.send("guard@laptop")
    assert (refusal["error"], "guard is down" in refusal["detail"]) == ("unavailable", True)  # the laptop's own word
    assert writer.send("reader@nowhere")["error"] == "unknown_node"
    stop(laptop, hub)
    assert writer.send("reader@laptop", "one")["outcome"] == "held"
    assert "follows 1 message" in writer.send("reader@ann.laptop", "two")["waits"]
    assert writer.send("other@hub")["outcome"] == "delivered"
    assert held(hub) == []
    until(lambda: sql(desk, "SELECT max(tried_at) FROM held") == [(0,)])  # the hub is sure that it sent nothing
    start(laptop)
    until_drained(desk)
    assert [(line["msg"], "held_s" in line["sotbus"]) for line in reader.mail()] == [("one", True), ("two", True)]


IMPATIENT = """
from sotbus.machine import network
network.is_online = lambda: True
from sotbus.supervision.stalls import links, watch
links.DOWN_S, watch.TICK_S, watch.PASS_S = 1.0, 0.2, 0.2
"""


@pytest.mark.slow
def test_a_hub_reports_the_link_for_which_a_spoke_holds_mail(federation, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(IMPATIENT)
    desk, hub, laptop = behind_a_hub(federation)
    stop(laptop, hub)
    hub.process.end()
    hub.more_environ["PYTHONPATH"] = str(tmp_path)
    start(hub)
    for site, peer in ((hub, desk), (desk, hub)):
        site.until_links(peer.name, up=True)
    assert desk.agent("writer").send("reader@laptop")["outcome"] == "held"
    [stall] = until(lambda: hub.state()["stalls"])
    assert (stall["name"], stall["waits"]) == ("the link to ann.laptop", "mail that ann.desk holds")
    assert desk.state()["stalls"] == []
    needs = json.loads(desk.command("top", "--json").stdout)["needs"]
    assert [need["command"] for need in needs if need["kind"] == "stall"] == ["sotbus on hub peers"]
    overview = json.loads(hub.command("top", "--json").stdout)
    assert [event for event in overview["events"] if event["code"] == "unavailable"] == []
    start(laptop)
    until(lambda: hub.state()["stalls"] == [])


@pytest.mark.promise("held mail")
def test_each_message_that_cannot_be_delivered_gets_one_notice_with_the_reason(federation):
    desk, laptop = linked(federation)
    writer, reader, muting = desk.agent("writer"), laptop.agent("reader"), laptop.agent("muting")
    muting.ok("mute", writer.address)
    stop(laptop, desk)
    reasons = {writer.send("reader@laptop", "late", "--expires", "1s")["id"]: "expired"}
    notices = [next_notice(writer)]
    reasons[writer.send("nobody@laptop", "lost", "--expect", "1h", "--key", "k")["id"]] = "unknown recipient"
    reasons[writer.send("muting@laptop")["id"]] = "refused"
    reasons[cancelled := writer.send("reader@laptop", "regretted")["id"]] = "cancelled"
    writer.send("reader@laptop", "kept")
    assert desk.command("held", "cancel", cancelled.lower()).stdout.startswith(f"returned {cancelled}")
    assert desk.command("held", "cancel", cancelled).returncode == 1
    start(laptop)
    until_drained(desk)
    assert writer.send("nobody@laptop", "lost", "--key", "k")["error"] == "not_found"  # the key is free again
    stop(laptop, desk)
    reasons[writer.send("reader@laptop")["id"]] = "unlinked"
    peers_edit.remove(shared_files, desk.peers_file, laptop.name)
    desk.process.tell(signal.SIGHUP)

    until(lambda: notices.extend(writer.mail()) or len(notices) >= len(reasons))
    found = [(line["sotbus"]["notice"]["message"], line["sotbus"]["notice"]["reason"]) for line in notices]
    assert sorted(found) == sorted(reasons.items())
    fields = [line["sotbus"]["notice"] for line in notices]
    assert {notice["reason"] for notice in fields if notice.get("own_words")} == {"cancelled", "unlinked"}
    assert {entry["id"]: entry["reason"] for entry in held(desk, "returned")} == reasons
    assert writer.json("message", cancelled)["state"] == "returned"
    assert writer.ok("message", cancelled, "--body") == "regretted"
    until(lambda: not held(desk) and sql(desk, "SELECT ended > 0 FROM expectations") == [(1,)])  # listing commits it
    assert (texts(reader), texts(writer)) == (["kept"], [])


@pytest.mark.slow
def test_ask_waits_while_its_question_is_held_and_stops_when_it_is_returned(federation):
    desk, laptop = linked(federation)
    asker, mistaken, reader = desk.agent("asker"), desk.agent("mistaken"), laptop.agent("reader")
    stop(laptop, desk)
    with ThreadPoolExecutor() as threads:
        answered = threads.submit(asker.run, "ask", "--wait", "1m", "reader@laptop", "which port?")
        returned = threads.submit(mistaken.json, "ask", "--wait", "1m", "nobody@laptop", "which port?")
        until(lambda: len(held(desk)) == 2)
        start(laptop)
        reader.ok("reply", json.loads(reader.ok("poll", "--json", "--wait", "30s"))["sotbus"]["id"], "8080")
        status, out, errors = answered.result(20)
        assert (status, out.split()[-1], errors.startswith("note: held as")) == (0, "8080", True)
        assert returned.result(20)["error"] == "returned"


@pytest.mark.slow
def test_an_expectation_that_runs_out_says_that_the_message_is_still_held(federation):
    desk, laptop = linked(federation)
    writer = desk.agent("writer")
    stop(laptop, desk)
    sent = writer.send("reader@laptop", "question", "--expect", "1s")
    notice = next_notice(writer)
    assert "log in" not in sent["waits"] + notice["msg"] + desk.command("held").stdout  # an outage ends by itself
    assert (notice["sotbus"]["notice"]["state"], "Do not send it again" in notice["msg"]) == ("held", True)
    assert len(held(desk)) == 1


def test_the_limits_refuse_new_mail_and_cancelling_makes_room(federation):
    desk, laptop = linked(federation, "[mail]\nmax_held = 2\nmax_held_bytes = 2000\n")
    stop(laptop, desk)

    def send(text):
        return json.loads(desk.command("send", "--json", "--from", "cron", "reader@laptop", text).stdout)

    assert send("x" * 2000)["error"] == "hold_full"
    assert [send("x").get("error") for _ in range(3)] == [None, None, "hold_full"]
    assert desk.command("held", "cancel", "--all", "--node", "other").stdout == "no mail is held for other\n"
    assert len(desk.command("held", "cancel", "--all", "--node", "laptop").stdout.splitlines()) == 2
    assert send("x")["outcome"] == "held"
    until(lambda: len(desk.texts()) == 2)  # for the person, since cron has no mailbox
    assert desk.command("human").stdout.count("Its text was:\n    x\n") == 2


@pytest.mark.slow
def test_the_person_sees_when_held_mail_was_written(federation):
    desk, laptop = linked(federation, '[human]\ninbox = "human@laptop"\n')
    stop(laptop, desk)
    assert desk.agent("writer").send("human", "the run is done")["outcome"] == "held"
    start(laptop)
    until_drained(desk)
    assert ", written 20" in laptop.command("human").stdout


@pytest.mark.slow
def test_a_full_mailbox_delays_only_its_own_mail(federation):
    desk, laptop = linked(federation, far_config="[mail]\nmax_unread = 2\n")
    writer, slow, other = desk.agent("writer"), laptop.agent(), laptop.agent()
    stop(laptop, desk)
    for text in "abc":
        writer.send(slow.address, text)
    writer.send(other.address, "passes")
    start(laptop)
    until(lambda: "passes" in laptop.texts())
    [entry] = until(lambda: (entries := held(desk))[1:] == [] and entries)
    assert (entry["text"], "is full" in entry["detail"]) == ("c", True)
    assert writer.send(other.address)["outcome"] == "delivered"
    assert texts(slow) == ["a", "b"]
    writer.send(slow.address, "d")
    until_drained(desk)
    assert (texts(slow), texts(writer)) == (["c", "d"], [])


def hold_backlog(desk, laptop, count):
    """Hold numbered messages for the laptop's reader, start the laptop, and return the reader and the texts."""
    writer, reader = desk.agent("writer"), laptop.agent("reader")
    stop(laptop, desk)
    program = f"import sotbus\nfor n in range({count}): assert sotbus.send('reader@laptop', str(n)).outcome == 'held'"
    assert writer.command(sys.executable, "-c", program)[::2] == (0, "")
    start(laptop)
    return reader, [str(number) for number in range(count)]


@pytest.mark.slow
def test_a_backlog_wakes_once_when_all_of_it_has_arrived(federation, tmp_path):
    wakes, command = tmp_path / "wakes", tmp_path / "wake"
    desk, laptop = linked(federation, far_config=f'[wake]\ncommand = "{command}"\n')
    command.write_text(f"#!/bin/sh\ncat {laptop.home}/inbox/reader.jsonl | wc -l >> {wakes}\n")
    command.chmod(0o700)
    reader, sent = hold_backlog(desk, laptop, 10)
    assert until(lambda: wakes.exists() and wakes.read_text()) == "10\n"
    assert texts(reader) == sent


@pytest.mark.slow
def test_mail_over_the_rate_limit_stays_held(federation):
    desk, laptop = linked(federation, far_config="[limits]\nsender_per_min = 1\n")
    reader, sent = hold_backlog(desk, laptop, 2)
    until(lambda: ["rate limit" in entry["detail"] for entry in held(desk)] == [True])
    assert (texts(reader), held(desk, "returned")) == (sent[:1], [])


@pytest.mark.slow
def test_a_backlog_longer_than_the_rate_limit_arrives_whole(federation):
    desk, laptop = linked(federation, far_config="[limits]\nsender_per_min = 60\n")
    reader, sent = hold_backlog(desk, laptop, 62)
    until_drained(desk)
    assert [line["msg"] for line in reader.all_mail()] == sent


@pytest.mark.promise("held mail")
def test_a_send_that_gets_no_answer_is_held_and_filed_once(federation):
    desk, laptop = linked(federation)
    writer, reader = desk.agent("writer"), laptop.agent("reader")
    laptop.process.tell(signal.SIGSTOP)
    try:
        sent = writer.send("reader@laptop", "as it fell asleep")
    finally:
        laptop.process.tell(signal.SIGCONT)
    assert (sent["outcome"], sent["waits"].startswith("ann.laptop did not answer")) == ("held", True)
    until_drained(desk)
    assert (texts(reader), texts(writer)) == (["as it fell asleep"], [])


@pytest.mark.slow
@pytest.mark.parametrize("route", [linked, behind_a_hub])
def test_an_attempt_that_a_node_may_have_forgotten_is_asked_about_and_never_repeated(federation, route):
    desk, *_, laptop = sites = route(federation)
    writer, reader = desk.agent("writer"), laptop.agent("reader")
    arrived = writer.send("reader@laptop", "arrived")["id"]
    stop(laptop, sites[-2])
    lost, clock_set_back, _ = (writer.send("reader@laptop", text)["id"] for text in ("lost", "set back", "untried"))
    desk.process.end()
    # As if the answers to three attempts had been lost, two of them two days ago.
    columns = "peer, node, address, got, size, at, until"
    sql(desk, "UPDATE held SET number = number + 10")
    sql(desk, f"INSERT INTO held SELECT 1, '{arrived}', {columns}, 0, 0 FROM held LIMIT 1")
    sql(desk, "UPDATE crossings SET filed = 0")
    sql(desk, f"UPDATE held SET tried_at = {time.time() - 2 * 86400} WHERE link_id IN ('{arrived}', '{lost}')")
    sql(desk, f"UPDATE held SET (tried_at, tried_elapsed) = (at + 3600, 1e12) WHERE link_id = '{clock_set_back}'")
    start(laptop)
    start(desk)
    until_drained(desk)
    assert texts(reader) == ["arrived", "untried"]
    returned = {entry["id"]: entry["reason"] for entry in held(desk, "returned")}
    assert returned == dict.fromkeys((lost, clock_set_back), "outcome unknown")
    assert writer.json("message", arrived)["state"] == "shown"


@pytest.mark.slow
def test_held_mail_and_its_key_outlive_the_memory_of_ids_and_the_pruning_of_its_sender(federation):
    desk, laptop = linked(federation)
    writer, reader = desk.agent(), laptop.agent("reader")
    stop(laptop, desk)
    desk.process.end()
    desk.node_program = (sys.executable, str(TESTS / "support" / "forgetful_node.py"))
    desk.begin = partial(desk.begin, env={"TEST_ID_MEMORY_S": "0.2"})
    start(desk)
    sent = writer.send("reader@laptop", "last words", "--key", "k")
    writer.send(desk.agent().address, "forgotten", "--key", "k")
    until(lambda: sql(desk, "SELECT message_id FROM sends") == [(sent["id"],)])
    assert writer.send("reader@laptop", "last words", "--key", "k")["id"] == sent["id"]
    writer.ok("send", writer.address, "makes a mailbox")
    writer.mail()
    writer.ok("release")
    writer.end()
    for path in desk.base.rglob(f"*{writer.id}*"):
        os.utime(path, (0, 0))
    assert "index rows" in desk.command("prune", "--ended", "--older", "1ms", "--yes").stdout
    start(laptop)
    until_drained(desk)
    assert texts(reader) == ["last words"]


@pytest.mark.slow
def test_a_job_notice_follows_when_the_link_returns(federation):
    desk, laptop = linked(federation)
    owner, reader = desk.agent("owner"), laptop.agent("reader")
    stop(laptop, desk)
    owner.ok("run", "--to", "reader@laptop", "--", "true")
    until(lambda: owner.json("jobs").get("notice_detail"))
    start(laptop)
    assert next_notice(reader)["sotbus"]["notice"]["kind"] == "job"
    until(lambda: owner.json("jobs")["notice"] == "sent")
    assert (reader.mail(), owner.mail()) == ([], [])
