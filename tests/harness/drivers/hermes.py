"""Drive hermes in its classic terminal."""

import json
import re
import time
from contextlib import suppress

from harness.agents import Conversation, unique
from harness.drivers.extended import Extended
from harness.terminal import wait_until

BUSY = "Ctrl+C cancel"
"""In the placeholder of the prompt during a turn."""

EXIT_KEY_S = 2.5
"""hermes exits at a second Ctrl+C within 2 s."""


class Hermes(Extended):
    NAME = PROGRAM = "hermes"
    TOOLS = "sotbus_"
    JOINS_AT_START = True
    _interrupted_at = 0.0

    @classmethod
    def prepare(cls, home, folder=".hermes"):
        model = {"provider": "custom", "default": "made-up", "api_key": "made-up"}
        settings = {
            "model": model | {"base_url": f"{home.model_url}/v1"},
            "security": {"allow_lazy_installs": False},  # pip would change the installation that all scenarios share
            # These two start a review after ten turns or tool calls. Its request looks like an unexpected turn of the
            # session, so only the scenarios that expect a review enable one.
            "memory": {"nudge_interval": 0},
            "skills": {"creation_nudge_interval": 0},
        }
        (home.path / folder).mkdir(parents=True, exist_ok=True)
        (home.path / folder / "config.yaml").write_text(json.dumps(settings))

    @classmethod
    def batch_command(cls, prompt):
        return "hermes", "chat", "-Q", "-q", prompt

    @classmethod
    def shell_step(cls, command):
        return {"tool": "terminal", "given": {"command": command}}

    @classmethod
    def tool_step(cls, name, arguments):
        return {"tool": f"sotbus_{name}", "given": arguments}

    def expect_prompt(self):
        self.terminal.expect("❯")

    def is_idle(self):
        prompts = [line for line in self.terminal.screen().splitlines() if "❯" in line]
        return bool(prompts) and re.match(r"(\w+ )?❯", prompts[-1])  # after the name of a profile

    def check_wake(self, target=None):
        """Its screen is idle before the hook at the turn's end has looked for mail, which would then need no wake."""
        wait_until(lambda: self.box.json("node")["watchers"], "its watcher waits")
        return super().check_wake(target)

    def begin_turn(self):
        super().begin_turn()
        self.terminal.expect(BUSY)

    def interrupt(self):
        """Repeat the key if necessary: hermes loses it while it prints above its input area."""

        def stopped():
            time.sleep(max(0, self._interrupted_at + EXIT_KEY_S - time.monotonic()))
            self.terminal.press("C-c")
            self._interrupted_at = time.monotonic()
            with suppress(TimeoutError):
                return wait_until(self.is_idle, "the turn ends", 15)

        wait_until(stopped, f"{self.id} is interrupted")

    def request_new(self):
        super().request_new()
        self.terminal.answer("Approve Once", "1", "Enter")

    def switch(self, command):
        """Change the conversation with a command that keeps the process."""
        old = self.id
        self.terminal.enter(command)
        wait_until(lambda: not self.box.recipient(old).get("live"), f"{old} ends")
        del self.box.claimed[old]
        self.id = None
        self.expect_joined()

    def subagent(self):
        prompt, child = unique("subtask"), Delegate(self.box, self.tools)
        self.call({"tool": "delegate_task", "given": {"goal": prompt}})
        child.adopt(prompt)
        return child


class Delegate(Conversation):
    def run(self, command):
        return self.call(Hermes.shell_step(command))

    def tool(self, name, **arguments):
        return self.call(Hermes.tool_step(name, arguments))
