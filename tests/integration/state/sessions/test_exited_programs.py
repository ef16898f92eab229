"""A named program that has exited, or a joined terminal that has closed, is parked in each command on each box."""

import json
import sys

import pytest
from support.federation import Member
from support.world import until

pytestmark = pytest.mark.slow

OPEN = "from sotbus.sync import open_bus\nopen_bus('fit').close()"
READ = "from sotbus.sync import open_bus\nprint(*(message.text for message in open_bus('fit').messages(wait_s=0)))"


def run_and_exit(site, kind):
    shell = Member(site, "shell", "fitting", inside=["setsid"])
    if kind == "program":
        assert shell.command(sys.executable, "-c", OPEN)[0] == 0
    else:
        shell.ok("join", "fit")
    shell.end()


def list_states(site):
    """Return the state of ``fit`` in ``recipients``, its JSON, ``top`` and ``show``."""
    listed = [line.split() for line in site.command("recipients").stdout.splitlines()]
    rows = map(json.loads, site.command("recipients", "--json", "--name", "fit").stdout.splitlines())
    sessions = json.loads(site.command("top", "--json").stdout)["sessions"]
    return {
        "recipients": {words[2] for words in listed if words[0].partition("@")[0] == "fit"},
        "json": {row.get("state") for row in rows},
        "top": {row["state"] for row in sessions if row.get("handle") == "fit"},
        "show": set(site.command("show", "fit").stdout.split()[1:2]),
    }


@pytest.mark.parametrize("kind", ["program", "terminal"])
@pytest.mark.parametrize("role", ["linked", "guest"])
def test_every_command_on_both_boxes_says_that_it_is_parked(federation, kind, role):
    hub, rig = federation.site("ann.hub"), federation.site("ann.rig")
    federation.star(hub, rig, role=role)
    if role == "guest":
        federation.share_folder(hub, {rig: "nfs hub:/home rw,vers=3"})
    federation.start()
    run_and_exit(rig, kind)
    until(lambda: rig.registry()["agents"]["fit"].get("exited"))

    for site in (rig, hub):
        assert list_states(site) == {command: {"parked"} for command in ("recipients", "json", "top", "show")}
        sender = site.agent()
        status, out, note = sender.run("send", "fit", "by-name")
        assert (status, out.split()[0], "is not running" in note) == (0, "queued", True), (out, note)
        assert sender.ok("send", "@fit", "by-handle") == "filed -> @fit"

    reader = Member(rig, "shell", "fitting")
    rig.agents.append(reader)
    assert reader.command(sys.executable, "-c", READ)[1].split() == ["by-name", "by-handle"] * 2


def test_a_running_program_gets_the_mail_for_a_name_that_has_just_ended_on_another_box(federation):
    desk, rig = federation.site("ann.desk"), federation.site("ann.rig")
    federation.star(desk, rig)
    federation.start()
    run_and_exit(desk, "program")
    rig.agent("fit")
    sent = desk.agent().send("fit")
    assert (sent["outcome"], sent["to"]["address"]) == ("delivered", "fit@ann.rig")
