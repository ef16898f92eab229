"""A stand-in agent in one of the roles of :mod:`soak.traffic`: ``python -m soak.agent NODE ROLE JOURNAL SEED``.

It registers and prints its ID, and begins when it has read the IDs of all agents and :func:`soak.traffic.in_flight`.
It then prints its counts a few times a second. At the next line of input it stops sending. At the end of the input it
reads the rest of its mail, and exits.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
import uuid
from collections import Counter
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

from soak import traffic
from soak.checker import tag_of
from soak.sender import Sender
from soak.traffic import SCOUT, WORKER, Ids
from soak.wire import Wire
from support import sotbus_command

from sotbus.aio import Bus, open_bus
from sotbus.errors import InboxBusy

REPORT_S = 0.2
TURN_S = 0.5
READ_S = {"talk": 0.3, "guard": 0.3, "review": 6}
"""Between two reads. A command costs more than a call."""

NO_NODE = (
    b'{"error": "unavailable"',
    b'{"error": "file_failed"',
    b'{"error": "internal", "detail": "the daemon did not answer',
)


def sotbus(*words: str) -> str:
    """The output of a command; ``""`` if it asks to try again, or its node is down or too slow."""
    command = [sys.executable, sotbus_command.__file__, *words]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if done.returncode == os.EX_TEMPFAIL or done.stdout.startswith(NO_NODE):
        return ""
    assert done.returncode == 0, done
    return done.stdout.decode()


class Agent:
    def __init__(self, node: str, role: str) -> None:
        self.node, self.role, self.name = node, role, traffic.name_of(role, node)
        self.sockets = f"{os.environ['XDG_RUNTIME_DIR']}/sotbus"
        self.wire = Wire(f"{self.sockets}/agent.sock")
        self.counts: Counter[str] = Counter()
        self.bus: Bus | None = None
        self.position = ""

    async def register(self) -> str:
        if self.role == "guard":
            await self.wire.must("service", action="register", name=self.name)
            return self.name
        if self.role == "gone":
            return (await self.wire.must("register"))["id"]
        conversation = os.environ["CLAUDE_CODE_SESSION_ID"] = str(uuid.uuid4())
        if self.role in ("talk", "deaf"):
            sotbus("join", "--name", self.name)
        else:
            sotbus("register", "--conversation", conversation, "--label", self.name)
        if self.role == "review":
            await self.turn("begin", WORKER)
            await self.turn("begin", SCOUT)
        return conversation

    async def turn(self, action: str, subagent: str) -> None:
        await self.wire.must("turn", action=action, agent_id=traffic.agent_id(subagent), name=subagent)

    async def run(
        self, ids: Ids, in_flight: dict[str, int], lines: asyncio.StreamReader, journal: Path, seed: int
    ) -> None:
        async with AsyncExitStack() as stack:
            sent = stack.enter_context((journal / f"{self.name}.sent").open("w"))
            self.sender = Sender(self.node, self.role, ids, self.sockets, sent, self.counts, seed)
            if self.role == "talk":
                self.bus = await stack.enter_async_context(open_bus())
            tasks = await stack.enter_async_context(asyncio.TaskGroup())
            background = [tasks.create_task(self.report())]
            if self.role != "guard":
                background.append(tasks.create_task(self.watch()))
            work = []
            if self.role != "deaf":
                self.shown = (journal / f"{self.name}.shown").open("w")
                print(json.dumps(self.mailboxes(ids)), file=self.shown)
                work += [
                    tasks.create_task(self.sender.run(in_flight, self.bus)),
                    tasks.create_task(self.keep_reading()),
                ]
            if self.role == "review":
                work.append(tasks.create_task(self.take_turns()))
            await lines.readline()
            self.sender.is_paused = True
            await asyncio.gather(*work)
            self.counts["paused"] = 1
            await lines.read()
            if self.role == "review":
                await self.turn("end", SCOUT)
            if self.role != "deaf":
                while await self.read():
                    pass
                self.shown.close()
            for task in background:
                task.cancel()

    def mailboxes(self, ids: Ids) -> list[str]:
        more = {"talk": [traffic.inbox("talk", self.node)], "review": [traffic.own_mailbox(WORKER, self.node, ids)]}
        return [traffic.own_mailbox(self.role, self.node, ids), *more.get(self.role, ())]

    async def report(self) -> None:
        while True:
            self.counts["horizon"] = self.sender.horizon()
            print(json.dumps(self.counts), flush=True)
            await asyncio.sleep(REPORT_S)

    async def watch(self) -> None:
        """Wait to be woken, as ``sotbus hook wait`` does."""
        wire = Wire(f"{self.sockets}/agent.sock")
        while True:
            self.counts[f"{self.name}: {(await wire.ask('wait', {})).get('why')}"] += 1
            await asyncio.sleep(REPORT_S)

    async def take_turns(self) -> None:
        while not self.sender.is_paused:
            for action in ("end", "begin"):
                await asyncio.sleep(TURN_S)
                await self.turn(action, SCOUT)

    async def keep_reading(self) -> None:
        while not self.sender.is_paused:
            await asyncio.sleep(READ_S[self.role])
            await self.read()

    async def read(self) -> bool:
        """Read the new mail; returns whether there was any."""
        before = self.counts[f"{self.name}: read"]
        if self.role == "talk":
            with suppress(InboxBusy):
                async with self.bus.poll() as messages:
                    for message in messages:
                        self.note(message.raw)
        elif self.role == "review":
            for words, may_answer in ((("poll",), True), (("inbox", "--for", WORKER), False)):
                for line in (await asyncio.to_thread(sotbus, *words, "--json")).split("\n")[:-1]:
                    self.note(json.loads(line), may_answer=may_answer)
        else:
            page = {"more": True}
            while page["more"]:
                page = await self.wire.must("mail", **({"after": self.position} if self.position else {}))
                for one in page["messages"]:
                    self.position = one["position"]
                    self.note({"msg": one["text"], "to": self.name, "sotbus": one})
        return self.counts[f"{self.name}: read"] > before

    def note(self, line: dict[str, Any], *, may_answer: bool = True) -> None:
        tag, more = tag_of(line["msg"], "" if line["to"] else self.name), line.get("sotbus", {})
        print(tag, file=self.shown)
        self.counts[f"{self.name}: read"] += 1
        if may_answer and more.get("origin") and line["msg"].startswith(tag):
            self.sender.may_answer(tag, more["id"])


async def main(node: str, role: str, journal: str, seed: str) -> None:
    agent = Agent(node, role)
    print(await agent.register(), flush=True)
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    if line := await lines.readline():
        await agent.run(*json.loads(line), lines, Path(journal), int(seed))


if __name__ == "__main__":
    sotbus_command.use_test_machine()
    asyncio.run(main(*sys.argv[1:]))
