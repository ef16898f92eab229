"""A node's parts in this process, with mock clocks, so that a test can pass hours and see what the person is told.

Sessions are real processes with real records and mailboxes. The wake loop does not run, so nothing reads mail.
"""

import json
import subprocess
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import trio

from sotbus.client.session import record as records
from sotbus.folder.mailbox import reader
from sotbus.links.links import Links
from sotbus.links.routing import Router
from sotbus.machine.processes import start_ticks
from sotbus.node.handlers.table import NodeService
from sotbus.node.state import build_sessions, load_state
from sotbus.node.wiring import build_parts
from sotbus.plugin.defaults import shared_files
from sotbus.protocols import JobStatus
from sotbus.state import config, standstill
from sotbus.state.filing.writer import Workers
from sotbus.state.store.store import Store
from sotbus.supervision.jobs.job import TrackedJob
from sotbus.wire import message
from sotbus.wire.activity import Activity
from support.address_node import Folder
from support.agent_world import conversation
from support.records import update_record

MINUTE, HOUR = 60, 3600

STEP_S = 30


class Night:
    """:param alerts: the name, cause and words of each stall that was passed on for a notification, with its time."""

    def __init__(self, nodes, monkeypatch, clock):
        self.nodes, self.clock, self.slept_s, self.began = nodes, clock, 0.0, time.time() // 1
        self.alerts, self.agents, self.peers, self.parts, self.looks = [], {}, [], None, 0
        self.text = ""
        monkeypatch.setattr(time, "time", lambda: self.began + clock.current_time() + self.slept_s)
        monkeypatch.setattr(standstill, "asleep_s", lambda: self.slept_s)
        monkeypatch.setattr(standstill, "elapsed_s", lambda: HOUR + clock.current_time() + self.slept_s)

    async def start(self):
        """Start the node, or start it again."""
        self.stop()
        (self.nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
        (self.nodes.config / "sotbus" / "config.toml").write_text(self.text)
        setup = config.read(self.nodes.environ(), None)
        self.client, self.store = setup.make_client(), Store(setup.store)
        self.client.clock = time.time
        self.client.ensure()
        log = Mock()
        state = load_state(setup, self.store, build_sessions(setup, self.store), self.client, log)
        self.links = Links({}, self.peers)
        router = Router(Folder(), self.links, state.sessions.recipients, lambda _handle: False)
        folder = SimpleNamespace(target=SimpleNamespace(folder=self.client.folder))
        self.parts = parts = build_parts(state, router, folder, lambda: Workers(trio.CapacityLimiter(1)), str, log)
        self.stalls = parts.supervision.stalls
        parts.bus.writers["instance"].target.clock = time.time
        parts.supervision.notifications.stalled = lambda cause, name, why: self.alerts.append(
            (name, cause, why, time.time())
        )
        statuses = parts.bus.waking.statuses
        statuses._clock = statuses._turns._clock = statuses._mail._clock = time.time
        gather = statuses.facts

        def facts(session, *arguments, **options):
            self.looks += 1
            found = gather(session, *arguments, **options)
            vars(found).update(self.agents[session.label].facts)
            return found

        parts.bus.waking.statuses.facts = facts
        await self.wait(STEP_S)

    def stop(self):
        if self.parts is not None:
            self.parts.state.receipts.index.close()
            self.store.close()
            self.parts = None

    def close(self):
        self.stop()
        for agent in self.agents.values():
            agent.kill()

    async def wait(self, length_s, step_s=STEP_S):
        """Let time pass, and return the name and the cause of each new alert."""
        before = len(self.alerts)
        for _ in range(int(length_s // step_s)):
            self.clock.jump(step_s)
            self.parts.upkeep.read_sessions()
            await self.stalls.look()
        return [alert[:2] for alert in self.alerts[before:]]

    async def needs(self):
        return await self.parts.handlers.overview.needs.here(trio.current_time() + 5)

    async def respond(self, caller, op, **payload):
        """Return the node's response to a request."""
        service = NodeService(self.parts.bus.pipeline, self.parts.handlers, None, Mock(), status=None, reload=None)
        return await service.respond(op, payload, caller)

    def reports(self):
        """Return the text and the fields of each notice for the person."""
        rows = self.store.read("SELECT text, fields FROM notices WHERE recipient LIKE 'human@%' ORDER BY id")
        return [(text, json.loads(fields)) for text, fields in rows]

    @asynccontextmanager
    async def sending(self):
        """File the notices that the block stores."""
        yield
        async with trio.open_nursery() as nursery:
            for kind in ("instance", "service"):
                await nursery.start(self.parts.bus.writers[kind].run)
            nursery.start_soon(self.parts.send_notices)
            while self.store.read("SELECT 1 FROM notices WHERE state = 'pending' AND why = ''"):
                await trio.to_thread.run_sync(time.sleep, 0.002)
            nursery.cancel_scope.cancel()

    def agent(self, name, harness="claude", process=None):
        self.agents[name] = Agent(self, name, harness, process)
        return self.agents[name]


class Agent:
    """A session. ``facts`` replaces what the node finds in the agent program's own files."""

    def __init__(self, night, name, harness, process):
        self.night, self.name, self.facts = night, name, {}
        self.id = conversation(len(night.agents) + 1)
        self.process = process or subprocess.Popen(["cat"], stdin=subprocess.PIPE)
        pid, instances = self.process.pid, night.parts.state.sessions.instances
        named = instances.processes.named(pid, int(start_ticks(pid)))
        instances.register(harness, self.id, named, name)
        self.record = record = records.Record()
        record.process = named
        record.harness, record.instance, record.conversation, record.names.label = harness, self.id, self.id, name
        record.since, record.folder = time.time(), "/"
        self._path = records.Records(night.client.folder, night.client.box).path(f"{harness}-{pid}")
        self.hook(Activity.IDLE)

    def hook(self, activity=None, **fields):
        update_record(
            self.record, **fields | {"activity": activity or self.record.turn.activity, "active_at": time.time()}
        )
        records.write(shared_files, self._path, self.record)
        self.night.parts.state.reconciler.sync(self._path.rpartition("/")[2].removesuffix(".json"))

    def kill(self):
        with self.process:
            self.process.kill()

    def exit(self, *, closed):
        self.hook(ended=True, closed=closed, since=time.time())
        self.kill()

    def mail(self, text="hello", **fields):
        line = {"from": "web", "to": self.id, "repo": "", "msg": text, "ts": message.stamp(), "sotbus": fields}
        with open(self.night.parts.state.receipts.index.clients["instance"].folder.inbox(self.id), "a") as file:
            file.write(json.dumps(line) + "\n")

    def read(self):
        client = self.night.parts.state.receipts.index.clients["instance"]
        reader.advance(client, self.id, reader.look_at(client, self.id, print))

    def start_job(self, kind="pid"):
        job = TrackedJob(0, kind, "train", self.id, self.name, self.id, None, JobStatus(str(time.time())), time.time())
        return self.night.parts.state.jobs.table.add(job)
