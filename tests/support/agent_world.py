"""Simulated Claude Code and Codex sessions: real processes that run the real hooks against a real node."""

import json
import os
import signal
from contextlib import suppress
from itertools import count

import psutil
from sotbus_claude.session_files import _pid_domain

from sotbus.machine.processes import start_ticks
from support.agents import Agent
from support.world import until

NUMBERS = count()


def conversation(number):
    return f"{number:08x}-0000-4000-8000-000000000000"


class Session:
    """One conversation in one process. ``lost`` names the hooks that do not run."""

    harness = variable = ""

    def __init__(self, desk, agent, conversation):
        self.desk, self.agent, self.conversation = desk, agent, conversation
        self.home = self.cwd = agent.folder
        self.lost = set()
        self.extra = {}

    def __repr__(self):
        return f"<{self.harness} {self.agent.process.pid} {self.conversation[:8]}>"

    def run(self, *words, **environ):
        self.agent.folder = self.cwd
        try:
            return self.agent.run(*words, **{self.variable: self.conversation, **self.extra, **environ})
        finally:
            self.agent.folder = self.home

    def hook(self, event, **given):
        if event in self.lost:
            return ""
        return self.agent.hook(event, self.harness, self.hook_input() | given, **self.hook_environ())

    def hook_input(self):
        return {"session_id": self.conversation, "cwd": str(self.cwd)}

    def hook_environ(self):
        return self.extra

    def whoami(self):
        return json.loads(self.run("whoami", "--json")[1])

    def poll(self, **environ):
        status, out, errors = self.run("poll", "--json", **environ)
        assert status == 0, errors
        return [json.loads(line)["msg"] for line in out.splitlines()]

    def start(self):
        self.show(busy=False)
        self.watch()
        return self.hook("start")

    def begin_turn(self):
        self.show(busy=True)
        self.watch()
        self.hook("prompt")

    def end_turn(self, **given):
        held = self.hook("turn-end", **given)
        self.show(busy=False)
        return held

    def watch(self):
        pass

    def expect_wake(self):
        until(self.take_wake)


class Claude(Session):
    harness, variable = "claude", "CLAUDE_CODE_SESSION_ID"

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.watchers = []
        self.state = {}
        """More fields for its session file."""

    def hook_environ(self):
        return {self.variable: self.conversation, "CLAUDE_PROJECT_DIR": str(self.home), **self.extra}

    def show(self, busy, status="busy"):
        pid, folder = self.agent.process.pid, self.desk.nodes.base / ".claude/sessions"
        folder.mkdir(parents=True, exist_ok=True)
        state = {"pid": pid, "procStart": start_ticks(pid), "pidDomain": _pid_domain(), "sessionId": self.conversation}
        (folder / "new").write_text(json.dumps({**state, **self.state, "status": status if busy else "idle"}))
        (folder / "new").rename(folder / f"{pid}.json")

    def watch(self):
        if "wait" not in self.lost:
            ended = self.desk.nodes.base / f"watcher-{next(NUMBERS)}"
            self.agent.leave_watcher(ended, ended.with_suffix(".err"), self.hook_input(), **self.hook_environ())
            self.watchers.append(ended)

    def take_wake(self):
        woken = [path for path in self.watchers if path.exists() and path.read_text() == "2"]
        self.watchers = [path for path in self.watchers if path not in woken]
        return bool(woken)

    def clear(self, conversation):
        self.hook("end", reason="clear")
        self.conversation = conversation
        self.start()

    def exit(self):
        self.hook("end", reason="prompt_input_exit")
        kill(self.agent)


class Codex(Session):
    harness, variable = "codex", "CODEX_SESSION_ID"

    @property
    def transcript(self):
        return self.desk.nodes.base / f"{self.conversation}.jsonl"

    def hook(self, event, **given):
        return super().hook(event, transcript_path=str(self.transcript), **given)

    def show(self, busy):
        event = {"type": "event_msg", "payload": {"type": "task_started" if busy else "task_complete"}}
        with self.transcript.open("a") as file:
            file.write(json.dumps(event) + "\n")

    def take_wake(self):
        with suppress(FileNotFoundError):
            (self.desk.programs / f"codex.{self.conversation}").unlink()
            return True
        return False

    def exit(self):
        self.hook("end", reason="other")


def last_words(nodes, name):
    """The last words of a session, as the person sees them."""
    done = nodes.command("show", "--json", name)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout).get("last_words", "")


def children(agent):
    with suppress(psutil.NoSuchProcess):
        return [child.pid for child in psutil.Process(agent.process.pid).children()]
    return []


def kill_watchers(agent):
    for pid in children(agent):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def kill(agent):
    if agent.process.returncode is None:
        kill_watchers(agent)
        agent.end()


class Desk:
    """A node, a sender, and the sessions of one test. ``environ`` has more variables for the node."""

    def __init__(self, nodes, environ=None):
        self.nodes = nodes
        self.environ = environ or {}
        self.agents = []
        self.programs = nodes.base / "programs"
        self.programs.mkdir()
        (self.programs / "codex").write_text('#!/bin/sh\n: >"$0.$3"\n')
        (self.programs / "codex").chmod(0o755)
        self.serve()
        self.sender = self.agent("pi", "sender")
        self.sender.join("sender")

    def serve(self):
        self.node = self.nodes.serve(env={"PATH": str(self.programs), **self.environ})

    def agent(self, harness, folder="project"):
        self.agents.append(Agent(self.nodes, harness, folder))
        return self.agents[-1]

    def claude(self, conversation, folder="project", lost=()):
        session = Claude(self, self.agent("claude", folder), conversation)
        session.lost = set(lost)
        session.start()
        return session

    def codex(self, conversation, daemon=None, lost=()):
        session = Codex(self, daemon or self.agent("codex"), conversation)
        session.lost = set(lost)
        session.start()
        return session

    def send(self, to, text):
        """The outcome, or the error code."""
        result = json.loads(self.sender.run("send", "--json", to, text)[1])
        return result.get("error") or result["outcome"]
