"""A terminal and an agent on each box, as the matrix sees them through the box's driver."""

import json
import os
import re
import select
import shlex
import sys
import time
import uuid
from typing import NamedTuple

from support.paths import SUPPORT, TESTS

HEADER = re.compile(
    r"^\[[^]]*?(?:, to (?P<audience>[^],]*))?(?:, id (?P<id>\w+)[^]]*)?\] \[(?P<sender>[^]]*)\] ", re.MULTILINE
)

COMMAND_S = 150
"""When a command counts as hung."""

STAGE = """
import logging, sys, sotbus
def fail(request):
    raise ValueError(request.text)
logging.disable()
name, terminal, ready = sys.argv[1:]
with sotbus.sync.open_bus(name) as bus:
    bus.send(terminal, ready)
    bus.serve(fail)
"""


class Shown(NamedTuple):
    """A message as ``poll`` printed it."""

    audience: str | None
    id: str | None
    sender: str
    text: str


class Box:
    """One user's sessions on a host. Two users' agents and services there have the same names; their terminals do not.

    :param name: what follows the ``@`` in its addresses.
    :param shell: the user's shell. Its ``box.popen`` starts the driver.
    """

    def __init__(self, name, shell, timeout_s):
        self.name, self.shell, self.timeout_s = name, shell, timeout_s
        self.user = shell.user
        self.host = shell.box.name
        self.node = f"{self.user}.{self.host}"
        self.hub = self
        self.lab = [self]
        """All boxes of its user."""
        self.overseen = [self]
        """Those of them that the person's commands on this box cover."""
        self._driver = shell.box.popen(shell.user, "env", "-C", str(TESTS), sys.executable, "-m", "layouts.driver")
        self.terminal = Session(self, f"term-{name.replace('.', '-')}", "bash", {})
        self.script = Session(self, f"script-{name.replace('.', '-')}", "sh", {})  # it never joins
        self.agent = Agent(self, f"agent-{self.host}")
        self.service = f"service-{self.host}"
        self.stage = f"stage-{self.host}"

    def open_sessions(self):
        self.agent.hook("start")
        self.agent.hook("prompt")
        self.terminal.run("join", "--name", self.terminal.handle)
        self.terminal.run("service", "register", self.service)

    def start_stage(self):
        """Start a Python service whose handler always fails."""
        ready = f"run {uuid.uuid4()} is ready"
        self._finish_stage = self.terminal.start("-c", STAGE, self.stage, f"@{self.terminal.handle}", ready)
        self.terminal.read(ready)

    def kill_stage(self):
        """Send SIGKILL to the service, whose name stays registered."""
        self._finish_stage(None, 0)

    def remove_stage(self):
        self.terminal.run("leave", "--name", self.stage)

    def stop_stage(self):
        self.kill_stage()
        self.remove_stage()

    def stop_node(self):
        self.terminal.run("node", "stop")

    def restart_node(self):
        self.terminal.run("node", "restart")

    def start_node(self):
        self.restart_node()
        self.wait_for_links()

    def wait_for_links(self, but=None):
        """:param but: a box that is off."""
        deadline, pause_s = time.monotonic() + COMMAND_S, 0.1
        while True:
            peers = self.terminal.run("peers", "--json")
            rows = list(map(json.loads, peers.splitlines()))
            if rows and all(row["state"] == "up" or (but and row["node"] == but.node) for row in rows):
                return
            assert time.monotonic() < deadline, peers
            time.sleep(pause_s := min(2 * pause_s, 1))

    def request(self, request):
        self._driver.stdin.write(json.dumps(request).encode() + b"\n")
        self._driver.stdin.flush()
        line = b""
        while not line.endswith(b"\n"):
            assert select.select([self._driver.stdout], [], [], 2 * COMMAND_S)[0], f"{self.name} hangs: {line}"
            line += (more := os.read(self._driver.stdout.fileno(), 65536))
            assert more, f"the driver on {self.name} ended: {line}"
        assert line.startswith(b"{"), line.decode()
        return json.loads(line)

    def close(self):
        self._driver.stdin.close()
        self._driver.wait(self.timeout_s)
        self._driver.stdout.close()


class Session:
    def __init__(self, box, handle, program, environ):
        self.box, self.handle, self._shown = box, handle, []
        self._identity = {"session": handle, "program": program, "environ": environ}

    def start(self, *words, input=""):
        """Start ``sotbus WORDS``, and return a function that waits for its exit status and returns its output."""
        pid = self.box.request(self._identity | {"words": words, "input": input})["pid"]

        def finish(status=0, timeout_s=COMMAND_S):
            done = self.box.request(self._identity | {"pid": pid, "timeout_s": timeout_s})
            assert status in (None, done["status"]), f"{self.handle}: sotbus {' '.join(words)}: {done['output']}"
            return done["output"]

        return finish

    def run(self, *words, status=0, says=None):
        """:param says: the outcome that a send must print."""
        output = self.start(*words)(status)
        assert not says or f"{says} -> " in output, output
        return output

    def read(self, text, more_s=0):
        """Poll until a message with this text has been shown, and return it. It must be the only one."""
        deadline, wait = time.monotonic() + self.box.timeout_s + more_s, ()
        while not (found := [message for message in self._shown if text in message.text]):
            assert not wait or time.monotonic() < deadline, f"{self.handle} was not shown {text}"
            self._poll(*wait)
            wait = "--wait", f"{max(deadline - time.monotonic(), 0) + 1:.0f}s"
        assert len(found) == 1, found
        return found[0]

    def count(self, text):
        """Read all mail that has arrived, and return how many messages with this text were ever shown."""
        while self._poll():
            pass
        return sum(text in message.text for message in self._shown)

    def _poll(self, *options):
        """Poll once, and return whether any message was shown."""
        output = self.run("poll", *options, status=None)
        _, *parts = HEADER.split(output)
        assert parts or "FAILED" not in output, output
        self._shown += map(Shown, parts[::4], parts[1::4], parts[2::4], parts[3::4])
        return bool(parts)


class Agent(Session):
    """A stand-in for Claude Code, which runs the real hooks. It is in a turn except during :meth:`sleep`."""

    def __init__(self, box, handle, conversation=""):
        self.id = conversation or str(uuid.uuid4())
        super().__init__(box, handle, "claude", {"SOT_COMM_NAME": handle, "CLAUDE_CODE_SESSION_ID": self.id})

    def _start_hook(self, event, **given):
        return self.start("hook", event, "--harness", "claude", input=json.dumps({"session_id": self.id, **given}))

    def hook(self, event, **given):
        return self._start_hook(event, **given)()

    def sleep(self):
        """End the turn. Return a function that waits for the wake, and begins the next turn."""
        if self.hook("turn-end"):  # a failed cell has left mail, which would wake it
            self.run("poll")
            self.hook("turn-end")
        watcher = self._start_hook("wait")

        def woken():
            try:
                watcher(2, self.box.timeout_s)
            finally:
                self.hook("prompt")

        return woken


class SotCommBox:
    """A box with the stand-in for sot-comm: one session, and a daemon that links to ``hub`` until the box ends."""

    def __init__(self, shell, hub, **environ):
        self.shell, self.name, self._shown = shell, shell.box.name, ""
        self.handle = f"{self.name}-{self.name}"
        self._program = shlex.join([sys.executable, "-S", str(SUPPORT / "sot07")])
        given = " ".join(f"{name}={value}" for name, value in environ.items())
        shell.run(f"export XDG_RUNTIME_DIR=$(mktemp -d) SOT07_HUB=ssh:{hub} {given}")
        shell.run(f"{self._program} join && {{ {self._program} serve >~/sotd.log 2>&1 & }}")

    def wait_for(self, start):
        """Wait until the last line of the daemon's log starts with this."""
        deadline = time.monotonic() + COMMAND_S
        while not (log := self.shell.run("tail -n1 ~/sotd.log", status=None)).startswith(start):
            assert time.monotonic() < deadline, log
            time.sleep(0.05)

    def send(self, target, text, status=0):
        return self.shell.run(f"{self._program} send {shlex.join([target, text])}", status)

    def senders(self, text):
        """Poll, and return the sender of each message with this text that was ever shown."""
        self._shown += self.shell.run(f"{self._program} poll")
        return re.findall(rf"\[(\S+):daemon\] {re.escape(text)}$", self._shown, re.MULTILINE)

    def read(self, text):
        """Return the sender of the only message with this text, which must have been filed."""
        (sender,) = self.senders(text)
        return sender
