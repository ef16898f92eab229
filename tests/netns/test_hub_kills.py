"""Mail by address between two guests that cannot append, while their hubs are killed. All settings are ``link``'s."""

import json
import sys
from collections import Counter

import pytest
from layouts.layouts import link_people
from netns.boxes import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.slow, pytest.mark.never_rerun]

SENDS = 1000
KILLS = 5

SENDER = """
import sys, trio, sotbus

async def send(bus, numbers):
    for number in numbers:
        print((await bus.send(sys.argv[1], f"m{number}")).outcome)

async def main(first, count):
    async with sotbus.open_bus("writer") as bus, trio.open_nursery() as nursery:
        for offset in range(4):
            nursery.start_soon(send, bus, range(first + offset, first + count, 4))

trio.run(main, *map(int, sys.argv[2:]))
"""


def test_each_of_a_thousand_sends_is_delivered_or_held_and_arrives_once(network):
    hub = network.shell("fs", home="server")
    writer, reader = network.shell("ws1", home="nfs4"), network.shell("ws2", home="nfs3")
    hub.run("sotbus setup --yes")
    for guest in (writer, reader):
        guest.run("sotbus link fs --yes")
    send_during_kills(writer, reader, "reader@ws2", [hub] * KILLS)


def test_each_of_a_thousand_sends_to_a_colleagues_spoke_is_delivered_or_held_and_arrives_once(network):
    hubs = [network.shell("fs", user, home="server") for user in ("ann", "bob")]
    writer = network.shell("ws1", "ann", home="nfs4")
    reader = network.shell("old", "bob", home="nfs3")
    for hub, guest in zip(hubs, (writer, reader), strict=True):
        hub.run("sotbus setup --yes")
        guest.run("sotbus link fs --yes")
    link_people(hubs)
    send_during_kills(writer, reader, "reader@bob.old", hubs * KILLS)


def send_during_kills(writer, reader, target, victims):
    """Send ``SENDS`` messages in equal rounds, and kill the node of the next victim during each."""
    reader.run("sotbus join --name reader")
    writer.write("sender.py", SENDER)
    inbox = reader.home / ".sot-comm/inbox/reader.jsonl"
    outcomes = Counter()
    per_kill = SENDS // len(victims)

    def until_filed(count):
        wait_until(lambda: inbox.exists() and inbox.read_bytes().count(b"\n") >= count, f"{count} messages", 120)

    for kill, hub in enumerate(victims):
        pid = json.loads(hub.run("sotbus node --json"))["pid"]
        writer.start(f"{sys.executable} ~/sender.py {target} {kill * per_kill} {per_kill}")
        until_filed(kill * per_kill + 20)
        hub.run(f"kill -KILL {pid}; sotbus node restart")
        found = Counter(writer.finish().split())
        print(f"killed {hub.user}.{hub.box.name}: {dict(found)}")
        outcomes += found
        until_filed((kill + 1) * per_kill)
    wait_until(lambda: not writer.run("sotbus held --json").strip(), "no held mail")
    assert outcomes.keys() == {"delivered", "held"}
    lines = [json.loads(line) for line in inbox.read_text().splitlines()]
    assert sorted(line["msg"] for line in lines) == sorted(f"m{number}" for number in range(SENDS))
    assert {line["sotbus"]["origin"]["node"] for line in lines} == {"ann.ws1"}
