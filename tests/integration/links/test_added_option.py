"""An option that is added to the tables travels with its message, through every interface and on every path.

All processes here have the option ``subject`` from ``support/added_option``. Mail from the desk to the laptop passes
the hub.
"""

import json
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from support import held, mcp_client
from support.agents import U
from support.federation import Federation
from support.http_client import HttpClient
from support.paths import TESTS
from support.subagents import Parent
from support.world import until

SITE = str(TESTS / "support" / "added_option")

SERVICE = "archive@ann.laptop"

PROGRAM = f"""\
import asyncio, sotbus, sotbus.aio, sotbus.sync, trio

async def send(module, subject):
    async with module.open_bus() as bus:
        await bus.send("{SERVICE}", "python", subject=subject)

trio.run(send, sotbus, "trio")
asyncio.run(send(sotbus.aio, "aio"))
with sotbus.sync.open_bus() as bus:
    bus.send("{SERVICE}", "python", subject="sync")
sotbus.send("{SERVICE}", "python", subject="script")
"""


@pytest.fixture(scope="module")
def boxes(tmp_path_factory):
    """Three nodes, with an agent at each end. The laptop also has the person's inbox, and a service that uses HTTP."""
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(SITE)  # an agent's commands get this process's path
        federation = Federation(tmp_path_factory.mktemp("added"), stack)
        desk, hub, laptop = map(federation.site, ("ann.desk", "ann.hub", "ann.laptop"))
        federation.star(hub, desk, laptop)
        for site in federation.sites:
            site.more_environ = {"PYTHONPATH": SITE, "TEST_COLD": "1"}
        for site in (desk, laptop):
            site.more_config += "[http]\nsocket = true\n"
        desk.more_config += '[human]\ninbox = "human@ann.laptop"\n'
        federation.start()
        sender = Parent(desk, "sender", U)
        desk.agents.append(sender)
        token = laptop.command("service", "register", "archive", "--token").stdout.split()[1]
        service = HttpClient(str(laptop.socket.parent / "http.sock"), token)
        yield SimpleNamespace(
            desk=desk, hub=hub, laptop=laptop, sender=sender, reader=laptop.agent("reader"), service=service
        )


def run(boxes, *words):
    """Return the output of a command of the desk's agent."""
    status, out, errors = boxes.sender.run(*words)
    assert status == 0, (out, errors)
    return out


def subjects(boxes, text):
    """Return the subjects of the messages with this text, as the service reads them over HTTP."""
    messages = boxes.service.get("/v1/inbox").body["messages"]
    return [message.get("subject") for message in messages if message["text"] == text]


@pytest.mark.parametrize("target", ["reader@ann.laptop", "@reader", "--all"])
def test_a_command_sends_it_to_an_address_a_handle_and_all_agents(boxes, target):
    run(boxes, "send", "--subject", "lunch", target, "command")
    assert [line["sotbus"]["subject"] for line in boxes.reader.mail()] == ["lunch"]


def test_each_python_api_sends_it(boxes):
    status, _, errors = boxes.sender.command(sys.executable, "-c", PROGRAM)
    assert status == 0, errors
    assert subjects(boxes, "python") == ["trio", "aio", "sync", "script"]


def test_http_sends_and_shows_it(boxes):
    anybody = HttpClient(str(boxes.desk.socket.parent / "http.sock"))
    assert anybody.post("/v1/messages", {"to": SERVICE, "text": "http", "subject": "lunch"}).status == 202
    assert subjects(boxes, "http") == ["lunch"]


def test_mcp_sends_and_shows_it(boxes):
    boxes.reader.ok("send", "--subject", "dinner", "sender@ann.desk", "for mcp")
    send = ("send", {"to": SERVICE, "text": "mcp", "subject": "lunch"})
    _, inbox = mcp_client.use(boxes.sender, send, ("inbox",))
    assert subjects(boxes, "mcp") == ["lunch"]
    assert [message["subject"] for message in inbox["messages"] if message["text"] == "for mcp"] == ["dinner"]


def test_a_retry_must_repeat_it(boxes):
    def send(*options):
        return json.loads(boxes.sender.run("send", "--json", "--key", "once", *options, SERVICE, "retry")[1])

    first = send("--subject", "lunch")
    assert send("--subject", "lunch")["id"] == first["id"]
    assert send("--subject", "dinner")["error"] == "conflict"
    assert send()["error"] == "conflict"
    assert subjects(boxes, "retry") == ["lunch"]


def test_an_answer_that_is_passed_on_to_the_persons_inbox_keeps_it(boxes):
    question = json.loads(boxes.desk.command("human", "send", "--json", "sender", "when?").stdout)
    run(boxes, "reply", "--subject", "lunch", question["id"], "at noon")
    shown = until(lambda: boxes.laptop.command("human", "--json").stdout)
    assert json.loads(shown)["subject"] == "lunch"


def test_held_mail_keeps_it(boxes):
    held.stop(boxes.hub, seen_by=boxes.desk)
    try:
        assert run(boxes, "send", "--subject", "lunch", SERVICE, "held").startswith("held")
    finally:
        held.start(boxes.hub)
    assert until(lambda: subjects(boxes, "held")) == ["lunch"]
