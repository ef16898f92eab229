"""A real agent beside, and inside, a row of the stand-in for sot-comm 0.7."""

import json
import shlex
import sys

from harness.agents import Claude
from harness.scenario import scenario
from harness.terminal import wait_until
from support import sot07
from support.paths import SUPPORT
from support.sot07.stop_hook import HOLD

from sotbus.core.wake.decision import NotWoken

ROW = "ws-project-1a2b"

STOP_HOOK = f"""
import os, sys
sys.path.append({str(SUPPORT)!r})
from sot07.stop_hook import stop
print(stop(os.environ, os.getcwd(), os.environ["CLAUDE_CODE_SESSION_ID"]))
"""


@scenario()
def beside_and_inside_a_row(box):
    runtime = box.home.path / "runtime"
    runtime.mkdir(mode=0o700)
    with sot07.Daemon(box.environ | {"XDG_RUNTIME_DIR": str(runtime), "SOT07_ROWS": ROW}) as daemon:
        check_agents(box, {"SOT_WORKSPACE_ID": ROW, "SOT_SOCKET": daemon.path})


def check_agents(box, row):
    """:param row: the variables that the daemon gives the agent of its row."""
    folder = box.home.path / ".sot-comm"

    def comm(command):
        return sot07.comm(box.environ | row, box.home.project, command).out

    def entry():
        return json.loads((folder / "registry.json").read_text())["agents"][handle]

    hook = {"type": "command", "command": shlex.join((sys.executable, "-c", STOP_HOOK))}
    box.home.set_claude(hooks={"Stop": [{"hooks": [hook]}]})
    handle = comm("join").split("@")[1].split()[0]
    theirs, text = entry(), box.send_plain(handle)

    beside = box.start(Claude)
    assert beside.handle == f"{handle}-2"
    assert text not in beside.check_wake()
    beside.quit()
    assert entry() == theirs
    assert text in comm("poll")

    box.kill_node()
    inside = box.launch(Claude, environ=row)
    box.expect_autostart()
    inside.expect_joined()
    assert inside.handle == handle
    inside.begin_turn()
    comm("join")
    theirs = entry()
    text = box.send_plain(handle)
    inside.respond("done")
    told = inside.next_request("the held turn continues").text("user")
    assert (told.count(HOLD), "sotbus" in told) == (1, True)
    assert text in inside.read_mail()  # left unread, it would wake the agent during the next step
    inside.end_turn()
    text = box.send_plain(handle)
    wait_until(
        lambda: box.json("node")["not_woken"].get(inside.id) == NotWoken.LEFT_TO_SOTD, "the wake is left to the daemon"
    )
    assert text in inside.check_wake(inside.id)
    inside.check_reply(target=inside.id)
    inside.quit()
    assert entry() | {"last_seen": ""} == theirs | {"last_seen": ""}
    assert comm("poll") == "No new messages.\n"
