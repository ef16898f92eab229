"""Mail stays unread if the command or tool that reads it has lost its model."""

import json
from contextlib import suppress

import psutil
from harness.agents import Claude, Codex, unique
from harness.drivers.hermes import Hermes
from harness.drivers.opencode import Opencode1, Opencode2
from harness.drivers.pi import Pi
from harness.scenario import scenario
from harness.terminal import wait_until


def find_waiting_poll():
    """Return the process of ``sotbus poll --wait``, or None. The scenario sees only its own processes."""
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if process.cmdline()[-2:] == ["poll", "--wait"] and process.num_threads() > 2:
                return process
    return None


def leave_poll(agent):
    agent.begin_turn()
    step = {"run": "sotbus poll --wait", "more": {"run_in_background": True}}
    assert "running in background" in agent.call_approved(step)
    wait_until(find_waiting_poll, "the poll waits")
    agent.end_turn()


@scenario()
def background_poll_of_killed_agent(box):
    agent = box.start(Claude)
    leave_poll(agent)
    agent.kill()
    wait_until(lambda: not find_waiting_poll(), "the poll ends")
    text = box.send(agent.id, outcome=("delivered", "filed", "queued"))
    resumed = box.start(Claude, "--resume", agent.id)
    resumed.next_request("a wake")
    assert text in resumed.read_mail()


@scenario(background=True)
def reply_after_script_has_yielded(box):
    agent, answer = box.start(Codex), unique("answer")
    agent.begin_turn()
    arguments = json.dumps({"to": "human", "text": "may I?", "wait": "5m"})
    agent.respond({"script": f"text(await tools.{agent.tools}__ask({arguments}))"})
    assert "Script running" in agent.next_request("the script's yield").text("tool")
    box.sotbus("human", "reply", "1", answer)
    assert answer in agent.read_mail() + agent.given_mail()
    agent.end_turn()


@scenario(Claude, Codex, Pi, Hermes, Opencode1, Opencode2)
def completed_inbox_stays_read(box, kind):
    """The client must not cancel a call that it has completed, as when its turn ends at once."""
    agent = box.start(kind)
    agent.begin_turn()
    agent.load_tools()
    text = box.send(agent.address)
    assert text in agent.tool("inbox")
    agent.end_turn()
    agent.begin_turn()
    assert text not in agent.request.text() + agent.tool("inbox")
    agent.end_turn()
