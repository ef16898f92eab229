"""Drive a session from both ends: as the user at its terminal, and as its model."""

import json
import os
import re
import signal
from uuid import uuid4

from harness.model import ERROR
from harness.terminal import wait_until

MESSAGE_ID = re.compile(r"\b[0-9A-Z]{26}\b")
WAKE_LINE = "[sot-comm] you have mail"
FRAME = re.compile(r"untrusted-message from=.*?/untrusted-message", re.DOTALL)
"""A message that came with a wake or a notice. Codex escapes the angle brackets at the end of a turn."""
WAKE = re.compile(rf'(^|": |sotbus: ){re.escape(WAKE_LINE)}', re.MULTILINE)
"""The wake line by itself, or after Claude Code's name for the hook; not a mention of it in a greeting."""
SHELL_TEXT = """sort < in.txt > out.txt && echo "&lt;" 'a\\b' $HOME `id`"""
"""A text that any escaping would change."""

APPROVALS = (("enter to stay in auto mode", "Enter"), ("❯ No", "Down"), ("❯ Yes", "Enter"), ("Yes, proceed", "y"))
"""The texts of the dialogs of Claude Code and Codex, and the keys that approve a single call."""


def unique(word):
    return f"{word}-{uuid4().hex[:8]}"


class Conversation:
    """The model's end of a session or subagent. `request` is the latest request taken."""

    def __init__(self, box, tools):
        self.box, self.tools = box, tools
        self.id = self.request = None
        self._given = []

    @property
    def thread(self):
        """What tells its model requests from others."""
        return self.id

    def respond(self, step):
        print(f"model -> {self.id}: {step}")
        self.request.response.set_result(step)

    def next_request(self, what="the next model request"):
        self.request = self.box.model.take(lambda request: request.thread == self.thread, f"{what} of {self.id}")
        self._given += FRAME.findall(self.request.text())
        return self.request

    def given_mail(self):
        """The mail that hooks have shown to the model since the last call."""
        given, self._given = self._given, []
        return "\n".join(given)

    def adopt(self, prompt=""):
        """Follow the conversation that receives this prompt."""
        self.request = self.box.model.take(lambda request: prompt in request.text("user"), f"a turn for {prompt!r}")
        self.id = self.request.thread

    def call(self, step):
        """Call a tool and return its result. A permission dialog makes this time out."""
        self.respond(step)
        return self.next_request().text("tool")

    def run(self, command, **options):
        return self.call({"run": command, "more": options})

    def expect_tools(self):
        """Keep the turn going until the MCP tools are offered: some agents do not wait for a slow server."""

        def offered():
            if not self.request.offers(self.tools):
                self.run("sleep 0.5")
            return self.request.offers(self.tools)

        wait_until(offered, "the MCP server starts")

    def load_tools(self):
        """Have Claude Code load its deferred tools now. The hook after that search would show any unread mail."""
        self.tool("node")

    def tool(self, name, **arguments):
        """Call one of sotbus's MCP tools."""
        self.expect_tools()
        return self.call({"tool": f"{self.tools}__{name}", "given": arguments})


class Agent(Conversation):
    """A session. Subclasses read whether it is idle from the agent's own files, never from sotbus."""

    @classmethod
    def configure(cls, home):
        """Change the agent's default settings, before a scenario that has this kind as its argument."""

    def __init__(self, box, terminal=None):
        super().__init__(box, self.TOOLS)
        self.terminal = terminal
        self.handle = None

    @property
    def address(self):
        return f"{self.handle}@{self.box.node_name}"

    def expect_joined(self):
        self.handle = wait_until(lambda: self.box.handle_of(self.id), f"{self.id} joins")
        self.box.claimed[self.id] = self

    def expect_idle(self):
        wait_until(self.is_idle, f"{self.id} is idle")

    def begin_turn(self):
        prompt = unique("prompt")
        self.terminal.enter(prompt)
        self.adopt(prompt)

    def end_turn(self):
        self.respond("done")
        self.expect_idle()

    def take_turn(self):
        self.begin_turn()
        self.end_turn()

    def interrupt(self):
        self.terminal.press("Escape")
        self.expect_idle()

    def fail_turn(self, error=ERROR):
        """Fail the open request and its retries."""
        self.box.model.failing = error
        self.respond(error)
        self.expect_idle()
        self.box.model.failing = None

    def call_approved(self, step, caller=None):
        """Call a tool that has nothing to do with mail, and approve it as the user if asked.

        Claude Code's auto mode needs a check by the real API; without it, it asks about whatever no rule allows.

        :param caller: a subagent that makes the call.
        """
        caller = caller or self

        def finished():
            for dialog, key in APPROVALS:
                if self.terminal.count(dialog):
                    self.terminal.answer(dialog, key)
            return any(request.thread == caller.thread for request in self.box.model.pending)

        caller.respond(step)
        wait_until(finished, f"the result of {step}")
        return caller.next_request().text("tool")

    def run_approved(self, command, caller=None):
        """Run a command that needs the user's approval with the agent's default settings."""
        return self.call_approved({"run": command}, caller)

    def run_outside_sandbox(self, command, caller=None):
        """Ask to run one command outside the sandbox, and approve that as the user."""
        return self.call_approved({"run": command, "more": self.OUTSIDE_SANDBOX}, caller)

    def subagent(self):
        """Start a subagent and return it, in its first turn."""
        prompt, child = unique("subtask"), Conversation(self.box, self.tools)
        self.call_approved({"child": prompt})
        child.adopt(prompt)
        return child

    def finish_subagent(self, child):
        """End a subagent, and keep this turn going until the agent reports that."""

        def reported():
            self.call_approved({"run": "true"})
            return re.search("<(task-|subagent_)notification>|Message Type: FINAL_ANSWER", self.request.text())

        handback = {"tool": "SubagentHandback", "given": {"message": "done"}}  # required in Claude Code's auto mode
        child.respond(handback if child.request.offers(handback["tool"]) else "done")
        wait_until(reported, "the subagent ends")

    def expect_wake(self, wakes_before):
        """Check that the next request carries the wake line, and that the node counted a wake."""
        request = self.next_request("a wake")
        assert WAKE.search(request.text("user")), "the turn was not started by a wake"
        wait_until(lambda: self.box.wakes() > wakes_before, "the node counts the wake")

    def check_wake(self, target=None):
        """Send mail to the idle session; check that it is woken and can read it. Return what it read."""
        self.expect_idle()
        before = self.box.wakes()
        text = self.box.send(target or self.address)
        self.expect_wake(before)
        mail = self.read_mail()
        assert text in mail
        self.end_turn()
        return mail

    def check_reply(self, with_tools=False, target=None):
        """Check that the idle session is woken, reads its mail, and gets a reply to the sender."""
        self.expect_idle()
        before, answer = self.box.wakes(), unique("answer")
        text = self.box.send(target or self.address)
        self.expect_wake(before)
        if not (mail := self.given_mail()):
            assert ("tool 'inbox'" if with_tools else "sotbus poll") in self.request.text("user")
            mail = self.tool("inbox") if with_tools else self.run("sotbus poll")
        assert text in mail
        message = MESSAGE_ID.search(mail)[0]
        if with_tools:
            self.tool("reply", id=message, text=answer)
        else:
            self.run(f"sotbus reply {message} {answer}")
        self.end_turn()
        assert f"{self.id}@{self.box.node_name}] {answer}" in self.box.sotbus("poll")

    def quit(self):
        self.terminal.enter("/exit")
        self.terminal.expect_end()


class Claude(Agent):
    NAME = PROGRAM = "claude"
    TOOLS = "mcp__plugin_sotbus_sotbus"
    OUTSIDE_SANDBOX = {"dangerouslyDisableSandbox": True}  # noqa: RUF012

    def _state(self, **wanted):
        for path in (self.box.home.path / ".claude/sessions").glob("*.json"):
            try:
                state = json.loads(path.read_text())
            except (FileNotFoundError, ValueError):  # being rewritten
                continue
            if wanted.items() <= state.items() and os.path.exists(f"/proc/{state['pid']}"):
                return state
        return {}

    def expect_ready(self):
        """Wait for the prompt of a new conversation, without typing."""
        pid = self.terminal.pid()

        def new_id():
            state = self._state(pid=pid)
            return "status" in state and state["sessionId"] != self.id and state["sessionId"]

        self.id = wait_until(new_id, "Claude Code opens a conversation")
        self.terminal.expect("❯")

    def expect_server(self):
        """Wait for the MCP tools without a shell, by taking turns."""

        def offered():
            self.take_turn()
            return self.request.offers(self.tools)

        wait_until(offered, "the MCP server starts")

    def pid(self):
        return self._state(sessionId=self.id).get("pid")

    def has_spare(self):
        return bool(self._state(spare=True))

    def is_idle(self):
        return self._state(sessionId=self.id).get("status") in ("idle", "shell")

    def read_mail(self):
        return self.given_mail() + self.run("sotbus poll")

    def json(self, command):
        return json.loads(self.run(f"sotbus {command} --json").splitlines()[0])

    def switch(self, command):
        """Change the conversation with /clear or /resume."""
        self.terminal.enter(command)
        self.expect_ready()

    def new_conversation(self):
        self.switch("/clear")
        self.expect_joined()

    def kill(self):
        os.kill(self.terminal.pid(), signal.SIGKILL)
        self.terminal.expect_end()


class Codex(Agent):
    NAME = PROGRAM = "codex"
    TOOLS = "mcp__sotbus"
    OUTSIDE_SANDBOX = {"sandbox_permissions": "require_escalated", "justification": "May I?"}  # noqa: RUF012

    def expect_prompt(self):
        if not self.box.hooks_reviewed:
            self.terminal.trust_hooks()
            self.box.hooks_reviewed = True
        self.terminal.expect("Ask Codex")

    def expect_ready(self):
        """Wait for the prompt and take a turn: Codex runs no hook before the first one."""
        self.expect_prompt()
        self.take_turn()

    def expect_tools(self):
        assert self.request.offers(self.tools), "Codex did not wait for the MCP server"

    def is_idle(self):
        (rollout,) = (self.box.home.path / ".codex/sessions").rglob(f"*{self.id}.jsonl")
        return (
            re.findall(r'"type":"(task_started|task_complete|turn_aborted)"', rollout.read_text())[-1] != "task_started"
        )

    def read_mail(self):
        return self.given_mail() + self.tool("inbox")

    def run_approved(self, command, caller=None):
        return self.run_outside_sandbox(command, caller)

    def new_conversation(self, command="/new"):
        self.terminal.enter(command)
        wait_until(lambda: not self.terminal.count("prompt-"), "an empty screen")
        self.expect_ready()
        self.expect_joined()


class CodexUnlisted(Codex):
    """Codex with a model that it does not list, such as a local one. It gets older tools, and calls them directly."""

    NAME = "codex_unlisted"

    @classmethod
    def configure(cls, home):
        home.choose_codex_model("made-up")
