"""Drive Pi."""

import json
from pathlib import Path

from harness.agents import unique
from harness.drivers.extended import Extended
from harness.terminal import wait_until

PROBE = Path(__file__).with_name("pi_probe.js")


class Pi(Extended):
    NAME = PROGRAM = "pi"
    TOOLS = "mcp__sotbus"
    JOINS_AT_START = True

    @classmethod
    def prepare(cls, home):
        folder = home.path / ".pi/agent"
        (folder / "extensions").mkdir(parents=True)
        (folder / "extensions/probe.js").write_text(PROBE.read_text())
        # It has no default model, and gives every model the same tools.
        provider = {"baseUrl": f"{home.model_url}/v1", "api": "openai-completions", "apiKey": "none"}
        models = {"providers": {"loopback": provider | {"models": [{"id": "made-up"}]}}}
        (folder / "models.json").write_text(json.dumps(models))
        settings = {"defaultProvider": "loopback", "defaultModel": "made-up"}
        (folder / "settings.json").write_text(json.dumps(settings))

    @classmethod
    def batch_command(cls, prompt):
        return ("pi", "-p", prompt)

    @classmethod
    def shell_step(cls, command):
        return {"tool": "bash", "given": {"command": command}}

    def tool_step(self, name, arguments):
        return {"tool": f"{self.TOOLS}__{name}", "given": arguments}

    def state(self):
        try:
            return json.loads((self.box.home.path / f"pi-{self.terminal.pid()}").read_text())
        except (FileNotFoundError, ValueError):  # being rewritten
            return {}

    def expect_prompt(self):
        """Wait for a conversation other than the current one."""
        self.id = wait_until(lambda: (found := self.state().get("id")) != self.id and found, "Pi opens a conversation")
        self.terminal.expect("made-up")

    def is_idle(self):
        return self.state().get("idle")

    def reload(self):
        before = wait_until(self.state, "Pi's state")["loaded"]
        self.terminal.enter("/reload")
        wait_until(lambda: self.state().get("loaded", before) > before, "Pi reloads its extensions")
        self.terminal.expect("Reloaded")

    def start_subagent(self, *, bare=False):
        """Start a session inside the process, without extensions if `bare`. Return it in its first turn."""
        prompt, child = unique("subtask"), Pi(self.box)
        self.respond({"tool": "subagent", "given": {"prompt": prompt, "bare": bare}})
        child.adopt(prompt)
        child.id = child.run("printenv PI_SESSION_ID").strip()
        return child
