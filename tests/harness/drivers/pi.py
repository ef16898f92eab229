"""Drive Pi."""

import json

from harness.drivers.extended import Extended
from harness.terminal import wait_until

PROBE = """
import { writeFileSync } from "node:fs";

export default function (pi) {
  let timer;
  pi.on("session_start", (event, ctx) => {
    if (ctx.mode !== "tui") return;
    const id = ctx.sessionManager.getSessionId();
    const note = () => writeFileSync(`${process.env.HOME}/pi-${process.pid}`, JSON.stringify({ id, idle: ctx.isIdle() }));
    timer = setInterval(note, 50);
  });
  pi.on("session_shutdown", () => clearInterval(timer));
}
"""
"""An extension that publishes what Pi itself knows about the session."""


class Pi(Extended):
    NAME = PROGRAM = "pi"
    TOOLS = "mcp__sotbus"
    ENVIRON = {"PI_OFFLINE": "1"}  # noqa: RUF012
    JOINS_AT_START = True

    @classmethod
    def prepare(cls, home):
        folder = home.path / ".pi/agent"
        (folder / "extensions").mkdir(parents=True)
        (folder / "extensions/probe.js").write_text(PROBE)
        provider = {"baseUrl": f"{home.model_url}/v1", "api": "openai-completions", "apiKey": "none"}
        models = {"providers": {"loopback": provider | {"models": [{"id": "made-up"}]}}}
        (folder / "models.json").write_text(json.dumps(models))
        settings = {"defaultProvider": "loopback", "defaultModel": "made-up", "compaction": {"keepRecentTokens": 1}}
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
