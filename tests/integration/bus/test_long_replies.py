"""A text of the maximum size arrives whole through every way of asking, however much its escapes lengthen it."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from support.federation import Federation
from support.http_client import HttpClient
from support.world import WAIT_S

from sotbus import sync
from sotbus.wire.message import MAX_TEXT_BYTES

pytestmark = pytest.mark.slow

TEXTS = {"quotes": '"' * MAX_TEXT_BYTES, "controls": "\x01" * MAX_TEXT_BYTES}


def open_bus(site, name, expertise=()):
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr("os.environ", site.environ())
        return sync.open_bus(name, expertise=expertise)


@pytest.fixture(scope="module")
def desk_site(tmp_path_factory):
    """A box with the service ``near``, which reaches the service ``far`` through its hub."""
    with ExitStack() as stack:
        federation = Federation(tmp_path_factory.mktemp("long"), stack)
        desk, hub, rig = (federation.site(f"ann.{host}") for host in ("desk", "hub", "rig"))
        federation.star(hub, desk, rig)
        desk.more_config += "[http]\nsocket = true\n"
        federation.start()
        threads = stack.enter_context(ThreadPoolExecutor())
        for site, name in ((desk, "near"), (rig, "far")):
            bus = stack.enter_context(open_bus(site, name, ["texts"]))
            threads.submit(bus.serve, lambda request: TEXTS.get(request.text, request.text))
        yield desk


@pytest.mark.parametrize("kind", TEXTS)
def test_ask_and_gather_return_the_text(desk_site, kind):
    with open_bus(desk_site, f"asker-{kind}") as bus:
        replies = [bus.ask(address, TEXTS[kind], WAIT_S) for address in ("near@desk", "far@rig")]
        replies += [outcome.reply for outcome in bus.gather("texts", kind, WAIT_S)]
    assert [reply.text == TEXTS[kind] for reply in replies] == [True] * 4


@pytest.mark.parametrize("kind", TEXTS)
def test_an_anonymous_command_prints_the_text(desk_site, kind):
    done = desk_site.command("ask", "--from", "cron", "--body", "far@rig", kind)
    assert (done.stderr, done.stdout == f"{TEXTS[kind]}\n") == ("", True)
    done = desk_site.command("ask", "--from", "cron", "--json", "near@desk", kind)
    assert (done.stderr, json.loads(done.stdout)["msg"] == TEXTS[kind]) == ("", True)


@pytest.mark.parametrize("kind", TEXTS)
def test_http_carries_the_text_both_ways(desk_site, kind):
    http = HttpClient(str(desk_site.socket.parent / "http.sock"))
    sent = http.post("/v1/messages", {"to": "far@rig", "text": TEXTS[kind]}).body
    replies = http.get(f"/v1/messages/{sent['id']}/replies?wait=60s").body["replies"]
    assert [reply["text"] == TEXTS[kind] for reply in replies] == [True]
