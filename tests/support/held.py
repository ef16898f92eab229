"""Helpers for tests of held mail between real nodes."""

import json
import sqlite3
from contextlib import closing

from support.federation import TALK
from support.world import until


def linked(federation, config="", far_config="", hold=None):
    """Two running nodes, a desk and a laptop, that hold mail for each other."""
    desk, laptop = federation.site("ann.desk"), federation.site("ann.laptop")
    desk.more_config, laptop.more_config = config, far_config
    federation.link(desk, laptop, hold=hold, same_user=True, view=False)
    federation.start()
    return desk, laptop


def behind_a_hub(federation):
    """A running desk, hub and laptop. Each holds mail for its peers."""
    desk, hub, laptop = map(federation.site, ("ann.desk", "ann.hub", "ann.laptop"))
    federation.star(hub, desk, laptop)
    for spoke in (desk, laptop):
        hub.trust(spoke, role="linked", allow=(*TALK, "forward"), same_user=True)
        spoke.trust(hub, role="hub", allow=(*TALK, "relayed"), same_user=True, default_route=True)
    federation.start()
    return desk, hub, laptop


def stop(site, seen_by):
    site.process.end()
    seen_by.until_links(site.name, up=False)


def start(site):
    site.start()
    site.process.until_said("READY=1")


def held(site, state="held"):
    """The entries of ``sotbus held`` in one state."""
    entries = map(json.loads, site.command("held", "--json").stdout.splitlines())
    return [entry for entry in entries if entry["state"] == state]


def until_drained(site):
    until(lambda: not any("held" in link for link in site.state()["links"]))


def next_notice(agent):
    """The agent's next message, which must be its only one, and a notice."""
    return json.loads(agent.ok("poll", "--json", "--wait", "30s"))


def sql(site, statement):
    """Run a statement in the store of a node, and return its rows."""
    [path] = site.base.glob("state/sotbus/**/node.db")
    with closing(sqlite3.connect(path)) as database, database:
        return database.execute(statement).fetchall()
