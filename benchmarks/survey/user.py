"""The clients through which the survey uses a box, and the CPU time that they and its node take."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import time
import uuid
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from functools import cached_property
from pathlib import Path
from typing import Any
from unittest.mock import patch

import sotbus.sync
from benchmarks.agent_place import SOTBUS, Parent, Ran
from benchmarks.aging import Agent
from benchmarks.harness import cpu_s, sized
from benchmarks.http import UnixConnection
from benchmarks.mcp import HELLO
from benchmarks.old_box import OldBox
from benchmarks.past_mail import Party, PastMail
from benchmarks.ssh_links import start_sshd

TEXT = "The build fails in tests/unit/test_parser.py; please look at the change to the grammar."
TOPIC = "builds"
SETTLE_S = 0.005
"""The time after a result in which the node's work still counts, such as a wake."""

QUIET_S = 0.01
QUIET_SHARE = 0.1
QUIET_TRIES = sized(100, 0)
"""Before an action, the node must use less than this share of a core for QUIET_S, in one of so many tries."""


class McpClient:
    """The client of a server that an agent has started. They talk through named pipes."""

    def __init__(self, agent: Parent, folder: Path) -> None:
        folder.mkdir()
        for name in ("in", "out"):
            os.mkfifo(folder / name)
        self.pids = [agent.start("sh", "-c", 'exec "$0" mcp <"$1/in" >"$1/out"', SOTBUS, str(folder))]
        self._requests = (folder / "in").open("w")
        self._responses = (folder / "out").open()
        self.request("initialize", HELLO)
        print(json.dumps({"jsonrpc": "2.0", "method": "notifications/initialized"}), file=self._requests, flush=True)
        self.request("tools/list", {})

    def request(self, method: str, params: object) -> Any:
        request = {"jsonrpc": "2.0", "id": str(uuid.uuid4()), "method": method, "params": params}
        print(json.dumps(request), file=self._requests, flush=True)
        return json.loads(self._responses.readline())["result"]

    def wake(self) -> None:
        """Have the server run, and find its processes."""
        self.request("tools/call", {"name": "resolve", "arguments": {"to": "guard@box"}})
        self.pids = _family(self.pids[0])

    def close(self) -> None:
        self._requests.close()
        self._responses.read()
        self._responses.close()


def _family(pid: int) -> list[int]:
    """Return a process and its descendants."""
    found = [pid]
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):  # the thread has ended
            for child in path.read_text().split():
                found += _family(int(child))
    return found


class User:
    """The clients of one box. A ``{name}`` in a case stands for the attribute of that name, and is not timed."""

    text = TEXT
    topic = TOPIC

    def __init__(self, box: OldBox, stack: ExitStack) -> None:
        self.box = box
        self._stack = stack
        self._node = box.pid
        self._is_set_up = False
        self._spent_s = 0.0
        self._afterwards: list[Callable[[], object]] = []
        self._mcp: dict[str, McpClient] = {}
        newcomer = stack.enter_context(closing(Agent(box.place, "newcomer")))
        self.callers = {"agent": box.agent, "behind": box.behind, "newcomer": newcomer, "script": box.script}
        self.id = box.agent.id
        self.old = box.thread
        self.agent = box.agent.handle
        self.behind = box.behind.handle
        self.home = box.place.base
        self.pid = box.script.process.pid
        self._http = stack.enter_context(closing(UnixConnection(box.place)))
        self.bus = stack.enter_context(self.open_bus("surveyor"))
        box.behind.run(SOTBUS, "status", "--topics", TOPIC)

    def fill(self, template: str) -> str:
        return template.format_map(_Attributes(self))

    def cost_s(self, action: Callable[[], object]) -> float:
        """Return the CPU time that an action takes in this process, in those that it uses, and in the node."""
        self._until_quiet()
        node = self._node
        node_s = cpu_s(node)
        before_s = self._spent_s + time.process_time()
        action()
        time.sleep(SETTLE_S)
        cost_s = time.process_time() + self._spent_s - before_s + cpu_s(self._node)
        if self._node == node:
            cost_s -= node_s
        while self._afterwards:
            self._afterwards.pop(0)()
        return cost_s

    def _until_quiet(self) -> None:
        for _ in range(QUIET_TRIES):
            before_s = cpu_s(self._node)
            time.sleep(QUIET_S)
            if cpu_s(self._node) - before_s < QUIET_S * QUIET_SHARE:
                return

    def later(self, action: Callable[[], object]) -> None:
        """Do something once the current action has been timed."""
        self._afterwards.append(action)

    # What a case can name

    @property
    def new(self) -> str:
        """A name that was never used."""
        return f"n{uuid.uuid4().hex[:12]}"

    @property
    def question(self) -> str:
        """The ID of a new message to the agent."""
        return self.bus.send(self.box.agent.id, TEXT).id

    @property
    def ending(self) -> str:
        return self.question[-7:]

    @property
    def request(self) -> str:
        """The ID of a new message to the service ``guard``."""
        return self.bus.send("guard@box", TEXT).id

    @property
    def posted(self) -> str:
        """The ID of a new message from ``guard`` to ``echo``, which has replied."""
        sent = json.loads(self.http("POST", "/v1/messages", json.dumps({"to": "echo", "text": TEXT, "expires": "1m"})))
        self.http("GET", f"/v1/messages/{sent['id']}/replies?wait=30s")
        return str(sent["id"])

    @property
    def position(self) -> str:
        """The position of the first unread message of ``queue``."""
        return str(json.loads(self.http("GET", "/v1/inbox", service="queue"))["messages"][0]["position"])

    @property
    def job(self) -> int:
        """The number of a past job."""
        return self.box.size.jobs

    @cached_property
    def with_ssh(self) -> str:
        """A PATH on which every ssh destination leads to the first spoke."""
        sshd = self._stack.enter_context(start_sshd(self.home, self.box.spokes[0]))
        return f"{sshd.bin}:{os.environ['PATH']}"

    # Ways to use the box

    def run(self, who: str, words: list[str], given: str = "") -> Ran:
        """Run a command as one of the ``callers``. Leading assignments set its variables."""
        count = next(number for number, word in enumerate(words) if "=" not in word)
        variables = ["env", *words[:count]] if count else []
        ran = self.callers[who].attempt(*variables, SOTBUS, *words[count:], given=given)
        self._spent_s += ran.cpu_s
        return ran

    def follow(self, words: list[str], expect: str) -> None:
        """Run a script's command until it has printed a text."""
        place = self.box.place
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with subprocess.Popen([SOTBUS, *words], env=place.environ, cwd=place.base, **output) as process:  # type: ignore[call-overload]
            try:
                if not any(expect in line for line in process.stdout):
                    raise RuntimeError(f"{shlex.join(words)} has ended without {expect!r}")
                self._spent_s += cpu_s(process.pid)
            finally:
                process.kill()

    def inside(self) -> AbstractContextManager[object]:
        """Give this process the box's environment during a block."""
        return patch.dict(os.environ, self.box.place.environ, clear=True)

    def open_bus(self, name: str) -> sotbus.sync.Bus:
        with self.inside():
            return sotbus.sync.open_bus(name, project=str(self.home), notify=lambda _: None)

    @cached_property
    def sink(self) -> sotbus.sync.Bus:
        return self._stack.enter_context(self.open_bus("sink"))

    def http(self, method: str, path: str, body: str = "", service: str = "guard") -> str:
        """Return a response's body, or the first event of a stream."""
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {self.box.tokens[service]}"}
        self._http.close()  # the node may have closed it
        self._http.request(method, path, body or None, headers)
        response = self._http.getresponse()
        if response.status >= 300:
            raise RuntimeError(f"status {response.status}: {response.read()!r}")
        if path != "/v1/events":
            return response.read().decode()
        event = next(line for line in response if line.startswith(b"data:"))
        self._http.close()
        return event.decode()

    def mcp(self, who: str) -> McpClient:
        """Return an agent's client, with its server awake."""
        if who not in self._mcp:
            client = McpClient(self.callers[who], self.home / f"mcp-{who}")
            self._mcp[who] = self._stack.enter_context(closing(client))
        self._mcp[who].wake()
        return self._mcp[who]

    def call_tool(self, client: McpClient, name: str, arguments: object) -> str:
        before_s = sum(map(cpu_s, client.pids))
        result = client.request("tools/call", {"name": name, "arguments": arguments})
        self._spent_s += sum(map(cpu_s, client.pids)) - before_s
        if result.get("isError"):
            raise RuntimeError(f"the tool has failed: {result}")
        return str(result["content"][0]["text"])

    def rewind(self) -> None:
        """Make the backlogs unread again."""
        mail = PastMail(self.box.place)
        behind = Party(self.box.behind.id, self.behind)
        for mailbox in (
            mail.by_handle("sink"),
            mail.of_service("queue"),
            mail.by_handle(self.behind),
            mail.by_id(behind),
        ):
            Path(mailbox.folder.cursor(mailbox.key)).unlink(missing_ok=True)

    def set_up(self) -> None:
        """Have ``setup`` start the nodes of the box and of its first spoke, so that commands may restart them."""
        if self._is_set_up:
            return
        self._is_set_up = True
        for place in (self.box.place, self.box.spokes[0]):
            place.sotbus("node", "stop")
            self._stack.callback(place.sotbus, "node", "stop")
            without_agents = place.environ | {"PATH": str(place.base)}
            setup = [SOTBUS, "setup", "--yes", "--no-systemd"]
            subprocess.run(setup, env=without_agents, cwd=place.base, stdout=subprocess.DEVNULL, check=True)
        self.find_node()

    def find_node(self) -> None:
        """Measure the node that now runs, from its start."""
        self._node = self.box.place.status()["pid"]


class _Attributes:
    def __init__(self, user: User) -> None:
        self._user = user

    def __getitem__(self, name: str) -> object:
        return getattr(self._user, name)
