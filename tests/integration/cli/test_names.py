"""Names instead of IDs: the list of recipients, the note after a send, and a message's exact text."""

from __future__ import annotations

import json
import shlex
import shutil
import sys

from support.federation import Federation
from support.world import ENTRY, until

DIFF = "--- a\r\n+++ b\n\t\x1b[1m größe \u202e\n\n    no newline at the end "


def test_every_listed_address_resolves_and_senders_learn_the_state(federation: Federation) -> None:
    here, there = federation.site("ann.vm"), federation.site("ann.gpu")
    federation.star(here, there)
    for site in (here, there):  # the agents have no hooks
        site.more_config += f'[wake]\ncommand = "{shutil.which("true")}"\n'
    federation.start()
    api, web, twin = here.agent("api"), here.agent("web"), there.agent("web")
    design, shadowed = there.agent(label="design doc"), here.agent(label="api")
    web.ok("status", "working", "fixing the login")
    twin.ok("status", "blocked", "may I deploy?")

    assert [" ".join(line.split()) for line in api.ok("recipients").splitlines()] == [
        "human - inbox (a person)",
        "api project0 idle",
        "web@vm project1 working fixing the login",
        f"{shadowed.id} project2 idle (api)",
        "human@gpu - inbox (a person)",
        "web@gpu project0 blocked may I deploy?",
        "'design doc@gpu' project1 idle",
    ]
    rows = map(json.loads, api.ok("recipients", "--json").splitlines())
    typed = {row["address"]: row["to"] for row in rows}
    for member in (twin, design, shadowed):
        api.send(typed[member.address], member.id)
        assert [line["msg"] for line in member.mail()] == [member.id]

    sent = web.send("api", DIFF)
    assert "recipient" not in sent, "programs do not pay for the state"
    save = shlex.join([sys.executable, str(ENTRY), "message", sent["id"].lower(), "--body"])
    assert api.command("sh", "-c", f"{save} > {here.base}/saved") == (0, "", "")
    assert (here.base / "saved").read_bytes() == DIFF.encode()
    assert shadowed.run("message", sent["id"], "--body")[:2] == (1, "")
    assert api.run("reply", sent["id"], "x") == (0, f"delivered -> {web.address}\n", "note: web is working\n")
    assert api.run("send", "@web", "x") == (0, "  filed -> @web\n", "note: web is working\n")

    for member in (web, twin):
        member.ok("pause", member.address)
    assert "note: web on gpu is paused by its user. " in api.run("send", "web@gpu", "x")[2]
    assert "note: web is paused by its user. " in api.run("send", "web@vm", "x")[2]
    until(lambda: "paused" in api.ok("recipients", "--node", "vm"))
    here.process.end()
    status, out, errors = api.run("send", "@web", "x")
    assert (status, out) == (0, "  filed -> @web\n")
    assert errors.startswith("note: @web is paused by its user, and nothing can wake it: no node runs")
