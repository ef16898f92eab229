"""A handler's result reaches its asker through real nodes, also if it is empty or has to wait."""

import json
import signal
import sys
import time

import pytest
from support.http_client import HttpClient
from support.mcp_client import use
from support.world import WAIT_S, until

pytestmark = pytest.mark.never_rerun

PYTHON = """
from sotbus.sync import open_bus

with open_bus() as bus:
    for reply in bus.ask("stage@rig", "silent 1", 60), bus.gather("rig", "silent 2", 60)[0].reply:
        print(repr(reply.text), reply.error)
"""


def one_box(federation):
    site = federation.site("ann.rig")
    return site, site


def peers(federation):
    desk, rig = federation.site("ann.desk"), federation.site("ann.rig")
    federation.link(desk, rig, same_user=True)
    return desk, rig


def through_hub(federation):
    desk, hub, rig = map(federation.site, ("ann.desk", "ann.hub", "ann.rig"))
    federation.star(hub, desk, rig)
    return desk, rig


def list_results(site):
    return list(site.home.glob("state/sotbus-results-*/*"))


def wait_for_replies(asker, count):
    replies = []
    until(lambda: replies.extend(asker.mail()) or len(replies) >= count)
    return replies


@pytest.mark.slow
@pytest.mark.parametrize("layout", [one_box, through_hub])
def test_every_kind_of_question_gets_an_empty_reply_and_a_send_gets_none(federation, serving, layout):
    desk, rig = layout(federation)
    desk.more_config += "[http]\nsocket = true\n"
    federation.start()
    asker = desk.agent("asker")
    asker.conversation = ""
    http = HttpClient(str(desk.socket.with_name("http.sock")))
    with serving(rig.environ() | {"WORKERS": "1"}, "blocking"):
        asker.send("stage@rig", "silent send")
        expecting = asker.send("stage@rig", "silent send", "--expect", "1h")
        [reply] = wait_for_replies(asker, 1)
        assert (reply["msg"], reply["sotbus"]["re"]) == ("", expecting["id"])

        assert asker.run("ask", "--body", "stage@rig", "silent command")[:2] == (0, "\n")
        anonymous = desk.command("ask", "--body", "stage@rig", "silent script")
        assert (anonymous.returncode, anonymous.stdout) == (0, "\n")
        status, out, errors = asker.run("ask", "--json", "--topic", "rig", "silent all")
        assert (status, '"msg":""' in out.replace(" ", "")) == (0, True), (out, errors)
        assert asker.command(sys.executable, "-c", PYTHON)[:2] == (0, "'' False\n" * 2)
        [result] = use(asker, ("ask", {"to": "stage@rig", "text": "silent tool"}))
        assert result["reply"]["text"] == ""
        sent = http.post("/v1/messages", {"to": "stage@rig", "text": "silent http", "expires": "1m"}).body
        [reply] = http.get(f"/v1/messages/{sent['id']}/replies?wait=60s").body["replies"]
        assert (reply["text"], reply.get("error")) == ("", None)


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("variant", "workers", "number"),
    [
        ("blocking", "1", signal.SIGINT),
        ("blocking", "4", signal.SIGTERM),
        ("asyncio", "4", signal.SIGINT),
        ("asyncio", "1", signal.SIGKILL),
        ("trio", "4", signal.SIGINT),
        ("trio", "1", signal.SIGTERM),
    ],
)
def test_requests_that_were_handled_without_a_node_run_once_and_are_answered(
    federation, serving, variant, workers, number
):
    rig, _ = one_box(federation)
    federation.start()
    asker = rig.agent("asker")
    environ = rig.environ() | {"WORKERS": workers}
    with serving(environ, variant):
        asker.ok("ask", "stage", "echo up")
    sent = [asker.send("stage", f"dose {dose}")["id"] for dose in range(5)]
    rig.process.end()
    with serving(environ, variant) as first:
        until(lambda: sum(path.stat().st_size > 0 for path in list_results(rig)) == 5)
        first.process.send_signal(number)
        first.process.wait(WAIT_S)
    rig.start()
    rig.until_linked()
    with serving(environ, variant) as second:
        until(lambda: not list_results(rig))
    assert second.lines() == ["ready"]
    replies = [(reply["sotbus"]["re"], reply["msg"]) for reply in asker.mail() if reply["msg"] != "up"]
    assert replies == [(message_id, str(dose)) for dose, message_id in enumerate(sent)]


@pytest.mark.slow
@pytest.mark.parametrize("layout", [one_box, through_hub])
def test_a_result_whose_reply_was_filed_before_a_kill_is_not_filed_again(federation, serving, tmp_path, layout):
    desk, rig = layout(federation)
    federation.start()
    asker = desk.agent("asker")
    with serving(rig.environ(), "trio") as program:
        asker.send("stage@rig", "wait gate")
        until(lambda: "wait gate" in program.lines())
        rig.process.end()
        (tmp_path / "gate").touch()
        until(lambda: any("will be retried" in line for line in program.lines()))
    [path] = list_results(rig)
    stored = path.read_bytes()
    for _ in range(2):
        path.write_bytes(stored)
        rig.start()
        rig.until_linked()
        with serving(rig.environ(), "trio"):
            until(lambda: not path.exists())
        rig.process.end(signal.SIGKILL)
    assert desk.texts().count("gate") == 1


@pytest.mark.slow
def test_a_held_reply_that_its_node_finds_invalid_is_replaced_by_an_error(federation, serving, tmp_path):
    desk, rig = peers(federation)
    federation.start()
    asker = desk.agent("asker")
    gate = tmp_path / ("long" * 60)
    with serving(rig.environ(), "trio") as program:
        sent = asker.send("stage@rig", f"wait {gate}")
        desk.process.end()
        rig.until_links(up=False)
        gate.touch()
        until(lambda: rig.state()["links"][0].get("held"))
        desk.more_config += "[message]\nmax_bytes = 200\n"
        desk.start()
        [reply] = wait_for_replies(asker, 1)
    assert (reply["sotbus"]["re"], reply["sotbus"]["error"]) == (sent["id"], True)
    assert "too_large" in reply["msg"]
    assert program.lines().count(f"wait {gate}") == 1


@pytest.mark.slow
def test_a_reply_without_a_way_back_is_dropped(federation, serving):
    desk, rig = federation.site("ann.desk"), federation.site("ann.rig")
    desk.trust(rig, allow=())
    rig.trust(desk)
    federation.start()
    with serving(rig.environ(), "trio") as program:
        desk.agent("asker").send("stage@rig", "echo lost")
        until(lambda: any("cannot reply" in line for line in program.lines()))
    assert list_results(rig) == []


@pytest.mark.slow
@pytest.mark.parametrize("to", ["stage", "@stage"])
def test_the_owner_is_told_of_a_scripts_request_that_was_interrupted(federation, serving, to):
    rig, _ = one_box(federation)
    rig.more_config = '[human]\ninbox = "ann"\n'
    federation.start()
    with serving(rig.environ(), "blocking") as program:
        assert rig.command("send", "--from", "cron", to, "segfault now").returncode == 0
        program.process.wait(WAIT_S)
    with serving(rig.environ(), "blocking"):
        until(lambda: any("did not finish" in text for text in rig.texts()))
    assert "Nothing needs you" not in rig.command("top", "--once").stdout
    [report] = map(json.loads, rig.command("human", "--json").stdout.splitlines())
    assert "segfault now" in str(report)


STOPS = [
    ("blocking", "1", "wait", "ctrl-c"),
    ("blocking", "2", "wait", "ctrl-c"),
    *((variant, "1", verb, "ctrl-c") for variant in ("trio", "asyncio") for verb in ("wait", "block")),
]

NOTICE_S = 0.3
"""Seconds in which a program normally acts on a signal. A service that waits for its handlers gives no sign of it."""


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("variant", "workers", "verb", "how"),
    [*STOPS, ("blocking", "2", "wait", "exit"), ("trio", "2", "wait", "cancel"), ("asyncio", "2", "wait", "cancel")],
)
def test_a_clean_stop_lets_running_handlers_return_and_begins_no_others(
    federation, serving, tmp_path, variant, workers, verb, how
):
    rig, _ = one_box(federation)
    federation.start()
    asker = rig.agent("asker")
    count = int(workers)
    with serving(rig.environ() | {"WORKERS": workers, "ON_TERM": how, "STOP_S": "600"}, variant) as program:
        sent = [asker.send("stage", f"{verb} gate")["id"] for _ in range(count + 1)]
        until(lambda: program.lines().count(f"{verb} gate") == count)
        program.process.send_signal(signal.SIGINT if how == "ctrl-c" else signal.SIGTERM)
        time.sleep(NOTICE_S)
        (tmp_path / "gate").touch()
        program.process.wait(WAIT_S)
    assert program.lines() == ["ready", *count * [f"{verb} gate"]]
    assert sorted(reply["sotbus"]["re"] for reply in asker.mail()) == sent[:count]


@pytest.mark.slow
@pytest.mark.parametrize(("variant", "workers", "verb"), [stop[:3] for stop in STOPS])
def test_a_second_ctrl_c_cancels_the_handlers_and_is_no_death(federation, serving, tmp_path, variant, workers, verb):
    rig, _ = one_box(federation)
    federation.start()
    asker = rig.agent("asker")
    with serving(rig.environ() | {"WORKERS": workers, "STOP_S": "600"}, variant) as program:
        asker.send("stage", f"{verb} gate")
        until(lambda: f"{verb} gate" in program.lines())
        for _ in range(2):
            program.process.send_signal(signal.SIGINT)
            time.sleep(NOTICE_S)
        program.process.wait(WAIT_S)
    (tmp_path / "gate").touch()
    with serving(rig.environ(), variant) as program:
        [reply] = wait_for_replies(asker, 1)
    assert reply["msg"].startswith("error: stage stopped during this request")
    assert program.lines()[1].startswith("an earlier run has stopped during")
    assert f"{verb} gate" not in program.lines()
