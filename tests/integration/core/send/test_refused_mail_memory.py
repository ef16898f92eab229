"""A node keeps nothing of the mail that it has refused."""

import os

import psutil
import pytest
from support.raw_client import Wire

from sotbus.machine.processes import start_ticks

SENDS, TEXT = 40, "x" * 250_000


@pytest.mark.slow
def test_refused_mail_does_not_wait_for_the_garbage_collector(federation):
    hub, east, west = map(federation.site, ("ann.hub", "ann.east", "ann.west"))
    east.more_config = hub.more_config = "[limits]\nsender_per_min = 1000000\n"
    federation.star(hub, east, west)
    federation.start()

    def refuse(to, count):
        for _ in range(count):
            response = wire.ask("send", {"to": to, "text": TEXT, "hold": False})
            assert response["code"] in ("not_found", "unavailable", "not_here")
        return [psutil.Process(site.process.process.pid).memory_info().rss / 2**20 for site in (hub, east)]

    def growth(to):
        before, after = refuse(to, 3), refuse(to, SENDS)
        return round(max(late - early for early, late in zip(before, after, strict=True)))

    with Wire(str(east.socket.with_name("agent.sock"))) as wire:
        own = {"harness": "claude", "pid": os.getpid(), "start": int(start_ticks(os.getpid()))}
        assert wire.greet().ask("register", own)["ok"]
        grown = {to: growth(to) for to in ("nobody@east", "nobody@hub")}
        west.process.end()
        hub.until_links(west.name, up=False)
        grown |= {to: growth(to) for to in ("nobody@west", "@nobody")}
    assert max(grown.values()) < 5, grown  # the texts of each kind are 9.5 MiB
