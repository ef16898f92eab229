"""What a node knows and does for addresses, in this process: no socket, and nobody in the comm folder."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar

import trio

from sotbus.client.session.client import Client
from sotbus.core.send.admission import Admission, Rates
from sotbus.core.send.deadlines import ServiceDeadlines
from sotbus.core.send.deliveries import Deliveries
from sotbus.core.send.pipeline import Pipeline
from sotbus.core.send.repeats import Repeats
from sotbus.errors import SotbusError
from sotbus.folder.settings import Settings
from sotbus.links.links import Links
from sotbus.links.routing import Router
from sotbus.machine.box import Box
from sotbus.machine.process_watch import Processes
from sotbus.machine.processes import start_ticks
from sotbus.node.state import open_mailboxes
from sotbus.state.filing.unread_limit import UnreadLimit
from sotbus.state.filing.writer import FolderWriter, Workers
from sotbus.state.messages.index import MessageIndex
from sotbus.state.messages.mutes import MuteLists
from sotbus.state.messages.receipts import Receipts
from sotbus.state.sessions.directory import LocalRecipients
from sotbus.state.sessions.hand_over import HandOver
from sotbus.state.sessions.instances import Instances
from sotbus.state.sessions.services import ServiceTable
from sotbus.state.sessions.subagents import Children
from sotbus.state.store.store import Store
from sotbus.state.values import Dispatch, Outgoing, Sender, anonymous
from sotbus.wire.address import Instance
from sotbus.wire.operations import SendRequest
from sotbus.wire.resolve.directory import RegisteredSession

T = TypeVar("T")

BOUND_S = 20.0


class Folder:
    """In place of the comm folder, in which nobody is ever listed, so that its snapshot is always fresh."""

    client = SimpleNamespace(settings=Settings(), box=SimpleNamespace(declared_host="vm"), clock=time.time)
    last = None

    def recent(self):
        return SimpleNamespace(agents={}, routes={}, guest=False, at=float("inf"))


def outgoing(sender, request, replied_to=None):
    """A message from a session, or from an anonymous sender if that is ``""``."""
    own = Sender("instance", Instance(sender), "u.vm") if sender else anonymous("ci", "u.vm")
    return Outgoing.of_send(request, own, trio.current_time() + BOUND_S, replied_to)


class AddressNode:
    """One life of a node ``u.vm``. Its sessions are of Claude Code; they run in processes that the test names."""

    def __init__(self, state: str, box: Box, max_unread: int = 100, inbox: str = "human") -> None:
        self.state = state
        self.view = Folder()
        self.store = Store(f"{state}/node.db")
        self.processes = Processes(box)
        self.instances = Instances(self.processes, self.store, time.time)
        self.instances.load()
        services = ServiceTable(self.processes, self.store, time.time)
        self.children = Children(self.instances, self.store, time.time)
        self.children.load()
        settings = Settings(inbox_lock_wait_s=BOUND_S)
        self.targets = open_mailboxes(state, self.store, settings, UnreadLimit(max_unread, 1 << 20))
        client = Client(self.targets["subagent"].folder, box, {}, settings, notify=print)
        self.hand_over = HandOver(client, self.targets, self.children)
        self.recipients = LocalRecipients("u", "vm", self.instances, services, self.children, inbox=inbox)
        self.recipients.person.open(services)
        self.mutes = MuteLists(self.store, time.time)
        self.mutes.load()
        mailboxes = {kind: client.with_folder(target.folder) for kind, target in self.targets.items()}
        self.receipts = Receipts(MessageIndex(state, mailboxes), self.store, self.mutes, time.time, "u.vm")

    def close(self):
        self.receipts.index.close()
        self.store.close()

    def register(self, conversation: str, pid: int = 0, label: str | None = None) -> RegisteredSession:
        """A session; of this process, unless another one is named."""
        process = self.processes.named(pid or os.getpid(), int(start_ticks(pid or os.getpid()) or 0))
        return self.instances.register("claude", conversation, process, label, shared=True)

    def build_pipeline(self, links: Links, mailboxes: dict[str, FolderWriter]) -> Pipeline:
        """Build a send pipeline. The caller must run the writers of the ``mailboxes``."""
        no_folder = SimpleNamespace(target=SimpleNamespace(folder=SimpleNamespace(root="")))
        router = Router(self.view, links, self.recipients, lambda _handle: False)
        pipeline = Pipeline(
            Repeats(self.store, no_folder, self.receipts.is_taken),
            router,
            Admission(self.mutes, Rates(600, time.monotonic), Rates(60, time.monotonic)),
            Deliveries("u.vm", links, {**mailboxes, "handle": no_folder}, self.receipts, self.hand_over),
            ServiceDeadlines(router, no_folder.target.folder),
        )
        pipeline.subscribe(filed=self.receipts.filed)
        return pipeline

    def run(self, work: Callable[[Pipeline], Awaitable[T]]) -> T:
        """Do some work while this node delivers. *Errors*: SotbusError of the work."""

        async def main() -> T:
            mailboxes = {
                kind: FolderWriter(one, Workers(trio.CapacityLimiter(4))) for kind, one in self.targets.items()
            }
            delivery = self.build_pipeline(Links({}, []), mailboxes)
            async with trio.open_nursery() as nursery:
                for mailbox in mailboxes.values():
                    await nursery.start(mailbox.run)
                try:
                    result: T | SotbusError = await work(delivery)
                except SotbusError as error:  # which the nursery would put into a group
                    result = error
                nursery.cancel_scope.cancel()
            if isinstance(result, SotbusError):
                raise result
            return result

        return trio.run(main)

    def send(self, sender: str, to: str, text: str = "once", **named: Any) -> Dispatch:
        """File a text from a session, or from an anonymous sender where that is ``""``."""

        async def work(delivery: Pipeline) -> Dispatch:
            request = SendRequest(to, text, **named)
            replied_to = self.receipts.index.find(request.re) if request.re else None
            return await delivery.send(outgoing(sender, request, replied_to))

        return self.run(work)

    def mail(self, kind: str, key: str) -> list[dict[str, Any]]:
        """The messages in a mailbox."""
        path = Path(self.targets[kind].folder.inbox(key))
        return [json.loads(line) for line in path.read_text().splitlines()] if path.exists() else []
