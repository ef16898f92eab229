"""The optional ways to wake Claude Code, with the hook's wake turned off."""

from harness.agents import WAKE_LINE, Claude
from harness.scenario import scenario
from harness.terminal import wait_until


@scenario()
def wake_by_typing(box):
    box.reconfigure('plugins = ["tmux"]\n[wake]\nhook = false')
    agent = box.start(Claude, in_tmux=True)
    agent.take_turn()
    agent.terminal.type("half a line")
    text = box.send(f"@{agent.handle}")
    wait_until(lambda: "draft" in str(box.json("node")["not_woken"]), "the node reports the draft")
    assert agent.terminal.count("half a line")
    assert not agent.terminal.count(WAKE_LINE)
    agent.terminal.press("C-u")
    agent.expect_wake(0)
    assert text in agent.read_mail()
    assert agent.terminal.count(WAKE_LINE) == 1
    assert box.json("node")["woken"] == {"tmux": 1}


@scenario()
def wake_by_socket(box):
    box.reconfigure('plugins = ["claude"]\n[wake]\nhook = false\n[plugin.claude]\nsocket = true')
    agent = box.start(Claude)
    agent.take_turn()
    agent.check_wake()
    assert box.json("node")["woken"] == {"claude": 1}
