"""A node replaces sot-comm's daemon as the hub of a box that links over ssh. The stand-in plays that box."""

import json

import pytest
from layouts.sessions import SotCommBox
from netns.boxes import wait_until
from netns.ssh_boxes import Network
from support.keeper import kill_both

pytestmark = [pytest.mark.lab, pytest.mark.usefixtures("tools")]

THEIRS = ".local/share/sot/bin/sotd"


def test_the_box_links_by_itself_and_outages_give_true_answers(tmp_path):
    with Network(tmp_path) as network:
        hub = network.shell("lab")

        def send(text, *options):
            return json.loads(hub.run(f"sotbus send --json {' '.join(options)} @{far.handle} {text} 2>/dev/null", None))

        def link():
            (found,) = json.loads(hub.run("sotbus node --json"))["links"]
            return found

        def cross(text):
            far.wait_for("linked")
            hub.run(f"sotbus send @{far.handle} {text}")
            far.send(f"@{far.read(text)}", f"re {text}")
            assert hub.run("sotbus poll").count(f"re {text}") == 1

        # The daemon that is being replaced comes first on the path that the box sets.
        hub.write(THEIRS, "#!/bin/sh\necho no daemon runs >&2; exit 1")
        hub.run(f"chmod +x ~/{THEIRS} && sotbus setup --yes && sotbus join --name ann")
        far = SotCommBox(network.shell("gpu"), "lab", SOT07_PING_S=2, SOT07_REDIAL_S=0.02)
        assert "no daemon runs" in far.send("@ann", "too early", status=1)
        hub.run(f"mv ~/{THEIRS} ~/{THEIRS}.off && sotbus init")
        cross("first")
        assert "sotd-gpu (link, incoming): up" in hub.run("sotbus node")
        assert [check for check in json.loads(hub.run("sotbus doctor --json", None)) if check["remedy"]] == []

        # After a crash, the box's next login starts the node. After a stop, it does not.
        pid = json.loads(hub.run("sotbus node --json"))["pid"]
        hub.run(kill_both(pid))
        wait_until(lambda: int(far.shell.run("grep -c ^linked ~/sotd.log")) > 1, "a second link")
        cross("second")
        hub.run("sotbus node stop")
        assert "sotbus node restart" in far.send("@ann", "stopped", status=1)

        # A restarted node names the box that cannot reach it.
        hub.box.filter("tcp dport 22 reject with tcp reset")
        hub.run("sotbus node restart")
        refusal = send("unsent")
        assert (refusal["error"], refusal.get("outcome_unknown", False), link()["up"]) == ("not_here", False, False)
        assert "sotd-gpu" in refusal["detail"]
        hub.box.run("nft", "flush ruleset")
        cross("third")

        # No answer to an offer comes back. The box gives up on the silent link, and dials again.
        hub.box.filter("tcp dport 22 drop")
        assert send("unsure", "--id", "u")["outcome_unknown"] is True
        far.wait_for("link dropped")
        hub.box.run("nft", "flush ruleset")
        cross("fourth")
        assert send("unsure", "--id", "u")["outcome_unknown"] is True
        assert len(far.senders("unsure")) <= 1
        assert far.senders("unsent") == []
        assert "too early" not in (inbox := hub.run("cat ~/.sot-comm/inbox/ann.jsonl"))
        assert "stopped" not in inbox
