"""What the agents that sotbus extends from inside have in common. All of them speak the chat completions API."""

import json
import os
import signal

from harness.agents import WAKE_LINE, Agent, unique
from harness.terminal import wait_until


class Extended(Agent):
    """A driver sets the constants and implements the methods that raise.

    `id` is the session's ID on the bus, and `thread` tells its model requests apart.
    """

    NAME = PROGRAM = None
    """Its folder in `programs.py`, and its command."""

    TOOLS = None
    ENVIRON = {}  # noqa: RUF012
    JOINS_AT_START = False
    """Whether it announces a session before the first prompt."""

    NEW, QUIT = "/new", "/quit"
    thread = None

    @classmethod
    def prepare(cls, home):
        """Write the settings that make it use the stand-in model, offline."""
        raise NotImplementedError

    @classmethod
    def batch_command(cls, prompt):
        """The command line of a non-interactive run."""
        raise NotImplementedError

    @classmethod
    def shell_step(cls, command):
        raise NotImplementedError

    def tool_step(self, name, arguments):
        """The step that calls one of sotbus's MCP tools."""
        raise NotImplementedError

    def expect_prompt(self):
        """Wait until the terminal accepts a prompt."""
        raise NotImplementedError

    def is_idle(self):
        """By its screen or its own files, never by sotbus."""
        raise NotImplementedError

    def expect_ready(self):
        self.expect_prompt()
        if not self.JOINS_AT_START:
            self.take_turn()

    def adopt(self, prompt=""):
        self.request = self.box.model.take(lambda request: prompt in request.text("user"), f"a turn for {prompt!r}")
        self.thread = self.request.thread

    def expect_joined(self):
        """Unless the driver knows its ID already, take the live session that no other driver has."""

        def new():
            listed = map(json.loads, self.box.sotbus("recipients", "--json").splitlines())
            ids = (one["address"].partition("@")[0] for one in listed if one["kind"] == "instance")
            return next((one for one in ids if one not in self.box.claimed and self.box.handle_of(one)), None)

        if self.id is None or self.id in self.box.claimed:
            self.id = wait_until(new, f"{self.NAME} joins")
        super().expect_joined()

    def expect_wake(self, wakes_before):
        if self.thread is None:
            self.adopt(WAKE_LINE)
            self.box.model.pending.append(self.request)
        super().expect_wake(wakes_before)

    def run(self, command):
        return self.call(self.shell_step(command))

    def run_approved(self, command):
        """Run a command; these agents ask for no approval by default."""
        return self.run(command)

    def tool(self, name, **arguments):
        self.expect_tools()
        return self.call(self.tool_step(name, arguments))

    def read_mail(self):
        return self.given_mail() + self.run("sotbus poll")

    def request_new(self):
        self.terminal.enter(self.NEW)

    def new_conversation(self):
        self.request_new()
        self.thread = None
        self.expect_ready()
        self.expect_joined()

    def type_draft(self):
        draft = unique("draft")
        self.terminal.type(draft)
        return draft

    def quit(self):
        self.terminal.enter(self.QUIT)
        self.terminal.expect_end()

    def kill(self):
        os.kill(self.terminal.pid(), signal.SIGKILL)
        self.terminal.expect_end()
