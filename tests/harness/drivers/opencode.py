"""Drive opencode."""

import json
import re

from harness.agents import unique
from harness.drivers.extended import Extended
from harness.terminal import wait_until

BUSY = re.compile(r"esc (again to )?interrupt")


class Opencode(Extended):
    PROGRAM = "opencode"
    QUIT = "/exit"
    SHELL = None
    ENVIRON = {"npm_config_offline": "true"}  # noqa: RUF012
    """Without a network, its installs would retry for minutes."""

    @classmethod
    def prepare(cls, home):
        provider = {
            "npm": "@ai-sdk/openai-compatible",
            "options": {"baseURL": f"{home.model_url}/v1", "apiKey": "made-up"},
            "models": {"stand-in": {}, "other": {}},
        }
        # It has no default model. The name chooses the prompt and the tools that edit files, but not the shell or MCP.
        settings = {"provider": {"loopback": provider}, "model": "loopback/stand-in"}
        folder = home.path / ".config/opencode"
        folder.mkdir(parents=True)
        (folder / "opencode.json").write_text(json.dumps(settings))
        # Version 1 loads no plugin until it has installed this package. Offline it would try again at every start.
        (folder / "node_modules").mkdir()
        lock = {"packages": {"": {"dependencies": {"@opencode-ai/plugin": "*"}}}}
        (folder / "package-lock.json").write_text(json.dumps(lock))

    @classmethod
    def batch_command(cls, prompt):
        """The prompt goes to standard input, because opencode escapes the quotes in an argument."""
        return "sh", "-c", 'printf %s "$1" | opencode run', "sh", prompt

    @classmethod
    def shell_step(cls, command):
        return {"tool": cls.SHELL, "given": {"command": command}}

    def expect_prompt(self):
        self.terminal.expect("stand-in")

    def is_idle(self):
        return not BUSY.search(self.terminal.screen())

    def check_wake(self, target=None):
        """The screen is idle before the turn-end hook has run. Mail in between prolongs the turn, which is no wake."""

        def is_watched():
            hooks = self.box.run("pgrep", "-f", "hook (prompt|tool|turn-end) ", status=None).stdout
            return not hooks and self.box.json("node")["watchers"]

        self.expect_idle()
        wait_until(is_watched, "the hooks of the last turn finish")
        return super().check_wake(target)

    def adopt(self, prompt=""):
        super().adopt(prompt)
        if self.terminal:
            wait_until(lambda: not self.is_idle(), "the screen shows the turn")

    def interrupt(self):
        self.terminal.press("Escape")
        self.terminal.expect("again to interrupt")
        super().interrupt()

    def choose_agent(self, name):
        self.terminal.enter("/agents")
        self.terminal.expect("Select agent")
        self.terminal.type(name)
        self.terminal.answer("Select agent", "Enter")

    def subagent(self):
        """Start a subagent and return it, in its first turn. This turn waits for it."""
        prompt, child = unique("subtask"), type(self)(self.box)
        self.respond(self.subagent_step(prompt))
        child.adopt(prompt)
        return child

    def native_id(self):
        """opencode's own ID of the conversation or subagent, which must be in a turn."""
        return re.search(r"ses_\w+", self.run("printenv OPENCODE_SESSION_ID"))[0]


class Opencode1(Opencode):
    NAME = "opencode1"
    SHELL = "bash"
    TOOLS = "sotbus_"

    def tool_step(self, name, arguments):
        return {"tool": f"sotbus_{name}", "given": arguments}

    def subagent_step(self, prompt):
        return {"tool": "task", "given": {"description": "A part", "prompt": prompt, "subagent_type": "general"}}


class Opencode2(Opencode):
    NAME = "opencode2"
    SHELL = "shell"

    def tool_step(self, name, arguments):
        return {"tool": "execute", "given": {"code": f"return await tools.sotbus.{name}({json.dumps(arguments)})"}}

    def subagent_step(self, prompt):
        return {"tool": "subagent", "given": {"description": "A part", "prompt": prompt, "agent": "general"}}

    def expect_tools(self):
        """The tools are functions in the scripts of the tool ``execute``."""
        wait_until(lambda: "person" in self.call(self.tool_step("list", {})), "the MCP server starts", interval_s=0.5)
