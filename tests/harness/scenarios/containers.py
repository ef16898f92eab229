"""An agent in a container that is made from the Apptainer recipe of the manual, with bubblewrap."""

import json
import os
import shutil

from harness.agents import Claude
from harness.scenario import scenario
from harness.terminal import wait_until
from support import containers


class ContainedClaude(Claude):
    """Its status files are in the container's home, and name the pid in the container."""

    def _state(self, **wanted):
        paths = (self.box.home.path / "agent-home/.claude/sessions").glob("*.json")
        try:
            states = [json.loads(path.read_text()) for path in paths]
        except (FileNotFoundError, ValueError):  # being rewritten
            return {}
        return next((state for state in states if wanted.items() <= state.items()), {})

    def expect_ready(self):
        self.terminal.expect("❯")
        self.id = wait_until(lambda: self._state(status="idle").get("sessionId"), "Claude Code opens a conversation")


def container(box):
    """Return the words that run a command in the container."""
    home, sockets = box.home.path, box.json("node")["socket"]
    os.symlink(os.path.dirname(sockets), home / "sotbus")
    recipe = containers.apptainer(box.environ | {"XDG_RUNTIME_DIR": str(home)}, box.node_name.partition(".")[2])
    recipe.mounts.append((str(box.home.project), str(box.home.project), False))
    shutil.copy(home / ".claude.json", home / "agent-home")
    return recipe.command(box.home.programs.parent, "/etc/alternatives")


@scenario()
def claude_in_container(box):
    inside = container(box)
    box.run(*inside, "sotbus", "setup", "--yes")
    assert "agents here use the host's node" in box.run(*inside, "sotbus", "doctor", status=None).stdout
    agent = ContainedClaude(box, box.terminal(*inside, "claude"))
    agent.expect_ready()
    agent.expect_joined()
    agent.begin_turn()
    assert f"Your address is {agent.address}" in agent.request.everything
    agent.end_turn()
    agent.check_reply()
    box.sotbus("node", "restart")
    agent.check_reply(with_tools=True)
    assert "would be woken by hook" in box.diagnosis("agents")["text"]

    agent.kill()
    wait_until(lambda: not box.recipient(agent.id).get("live"), "the node sees the end")
    text = box.send(agent.address, "queued")
    shutil.rmtree(box.home.path / "agent-home/.claude/sessions")
    agent.terminal = box.terminal(*inside, "claude", "--continue")
    agent.next_request("the wake for the queued mail")
    assert text in agent.read_mail()
    assert box.handle_of(agent.id) == agent.handle
    agent.end_turn()
