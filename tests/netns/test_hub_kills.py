"""Mail by address between two guests that cannot append, while their hub is killed. All settings are ``link``'s."""

import json
import sys
from collections import Counter

import pytest
from netns.boxes import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.slow]

KILLS, PER_KILL = 5, 200

SENDER = """
import sys, trio, sotbus

async def send(bus, numbers):
    for number in numbers:
        print((await bus.send("reader@ws2", f"m{number}")).outcome)

async def main(first, count):
    async with sotbus.open_bus("writer") as bus, trio.open_nursery() as nursery:
        for offset in range(4):
            nursery.start_soon(send, bus, range(first + offset, first + count, 4))

trio.run(main, *map(int, sys.argv[1:]))
"""


def test_each_of_a_thousand_sends_is_delivered_or_held_and_arrives_once(network):
    hub = network.shell("fs", home="server")
    writer, reader = network.shell("ws1", home="nfs4"), network.shell("ws2", home="nfs3")
    hub.run("sotbus setup --yes")
    for guest in (writer, reader):
        guest.run("sotbus link fs --yes")
    reader.run("sotbus join --name reader")
    writer.write("sender.py", SENDER)
    inbox, outcomes = hub.home / ".sot-comm/inbox/reader.jsonl", Counter()

    def until_filed(count):
        wait_until(lambda: inbox.exists() and inbox.read_bytes().count(b"\n") >= count, f"{count} messages", 120)

    for kill in range(KILLS):
        pid = json.loads(hub.run("sotbus node --json"))["pid"]
        writer.start(f"{sys.executable} ~/sender.py {kill * PER_KILL} {PER_KILL}")
        until_filed(kill * PER_KILL + 20)
        hub.run(f"kill -KILL {pid}; sotbus node restart")
        outcomes.update(writer.finish().split())
        until_filed((kill + 1) * PER_KILL)
    wait_until(lambda: not writer.run("sotbus held --json").strip(), "no held mail")
    print(dict(outcomes))
    assert outcomes.keys() == {"delivered", "held"}
    lines = [json.loads(line) for line in inbox.read_text().splitlines()]
    assert sorted(line["msg"] for line in lines) == sorted(f"m{number}" for number in range(KILLS * PER_KILL))
    assert {line["sotbus"]["origin"]["node"] for line in lines} == {"ann.ws1"}
