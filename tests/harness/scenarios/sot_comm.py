"""A real agent beside, and inside, a row of the stand-in for sot-comm 0.7."""

import json
import shlex
import sys

from harness.agents import Claude
from harness.scenario import scenario
from support import sot07
from support.paths import SUPPORT
from support.sot07.stop_hook import HOLD

STOP_HOOK = f"""
import os, sys
sys.path.append({str(SUPPORT)!r})
from sot07.stop_hook import stop
print(stop(os.environ, os.getcwd(), os.environ["CLAUDE_CODE_SESSION_ID"]))
"""


@scenario()
def beside_and_inside_a_row(box):
    row, folder = {"SOT_WORKSPACE_ID": "ws-project-1a2b"}, box.home.path / ".sot-comm"

    def comm(command):
        return sot07.comm(box.environ | row, box.home.project, command).out

    def entry():
        return json.loads((folder / "registry.json").read_text())["agents"][handle]

    hook = {"type": "command", "command": shlex.join((sys.executable, "-c", STOP_HOOK))}
    box.home.set_claude(hooks={"Stop": [{"hooks": [hook]}]})
    handle = comm("join").split("@")[1].split()[0]
    theirs, text = entry(), box.send(f"@{handle}")

    beside = box.start(Claude)
    assert beside.handle == f"{handle}-2"
    assert text not in beside.check_wake()
    beside.quit()
    assert entry() == theirs
    assert text in comm("poll")

    inside = box.start(Claude, environ=row)
    assert inside.handle == handle
    inside.begin_turn()
    comm("join")
    theirs = entry()
    box.send(f"@{handle}")
    inside.respond("done")
    told = inside.next_request("the held turn continues").text("user")
    assert (told.count(HOLD), "sotbus" in told) == (1, True)
    inside.end_turn()
    inside.check_reply()
    inside.quit()
    assert entry() | {"last_seen": ""} == theirs | {"last_seen": ""}
    assert comm("poll") == "No new messages.\n"
