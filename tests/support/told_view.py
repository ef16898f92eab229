"""A comm folder as a test tells it to a node's pipeline: no disk, no thread; and a service of that alone."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import trio

from sotbus.api import FlockManager
from sotbus.core.send.counters import Counters
from sotbus.core.send.deadlines import ServiceDeadlines
from sotbus.core.send.deliveries import Deliveries
from sotbus.core.send.pipeline import Pipeline
from sotbus.core.send.repeats import Repeats
from sotbus.errors import SotbusError
from sotbus.links.links import Links
from sotbus.links.routing import Router
from sotbus.node.handlers.overview import Events
from sotbus.node.handlers.peers import PeerService
from sotbus.node.handlers.table import NodeService
from sotbus.state.messages.mutes import MuteLists
from sotbus.state.sessions.person import PersonInbox
from sotbus.state.sessions.registry_view import RegistrySnapshot
from sotbus.state.values import Outgoing
from sotbus.wire import message
from sotbus.wire.resolve.nodes import KnownNode
from sotbus.wire.response import refusal_payload
from support.world import World

MANAGER = FlockManager("local m")

RECIPIENTS = SimpleNamespace(
    node="u.vm",
    own=KnownNode("u", "vm"),
    person=PersonInbox("human", KnownNode("u", "vm")),
    names=SimpleNamespace(of_holder=lambda *_: ""),
)


class View:
    """A folder as a test tells it. ``later`` is what a look after the first one sees."""

    def __init__(self, world: World, agents: dict[str, Any], **more: Any) -> None:
        self.client = world.client("node")
        self.agents = agents
        self.manager: FlockManager | None = more.get("manager", MANAGER)
        self.refusal: str = more.get("refusal", "")
        self.guest: bool = more.get("guest", False)
        self.trouble: str = more.get("trouble", "")
        self.later: dict[str, Any] | None = None
        self.looks = 0
        self.hangs = False
        self.fresh = False
        """Whether each look is the asker's own, and not one that was under way."""

    last = None

    def recent(self) -> RegistrySnapshot | None:
        return None

    async def look(self, *, since: float | None = None) -> RegistrySnapshot:
        if self.hangs:
            await trio.sleep_forever()
        await trio.lowlevel.checkpoint()
        self.looks += 1
        agents = self.agents if since is None or self.later is None else self.later
        at = trio.current_time() if since is not None or self.fresh else trio.current_time() - 60
        return RegistrySnapshot(self.manager, self.refusal, self.guest, agents, self.trouble, at)


def entry(**more: object) -> dict[str, object]:
    return {"host": "vm", "last_seen": message.stamp(), "root": "/x"} | more


def pipeline_of(view, links, writer, sees_alive=lambda _handle: False, warn=lambda _event, **_fields: None):
    """A pipeline for ``comm.file`` alone. ``writer`` stands in for the comm folder's."""
    vars(writer).setdefault("target", SimpleNamespace(folder=view.client.folder))
    links.offer_s = view.client.settings.inbox_lock_wait_s + 1
    router = Router(view, links, RECIPIENTS, sees_alive)
    deliveries = Deliveries("u.vm", links, {"handle": writer}, SimpleNamespace(crossings=None), None)
    admission = SimpleNamespace(mutes=MuteLists(None, None))
    deadlines = ServiceDeadlines(router, view.client.folder)
    pipeline = Pipeline(Repeats(None, writer, None), router, admission, deliveries, deadlines)
    pipeline.subscribe(failed=Counters(warn).failed)
    return pipeline


def fake_pipeline(send=None, view=None):
    router = Router(view, Links({}, []), RECIPIENTS, None)
    return SimpleNamespace(send=send, router=router, deliveries=SimpleNamespace(remote=None))


def service_of(pipeline, rows=None, log=None):
    """A service without the operations of ``agent.sock``."""
    peers = PeerService(pipeline, SimpleNamespace(receipts=None), *[None] * 8)
    handlers = SimpleNamespace(peers=peers, overview=SimpleNamespace(events=Events()))
    return NodeService(pipeline, handlers, rows, log, dict, trio.lowlevel.checkpoint)


async def response_of(pipeline, request, *, origin=None, bound_s=5.0):
    """A node's response to ``comm.file``."""
    try:
        await pipeline.send(Outgoing.of_file(request, "u.vm", origin or "", trio.current_time() + bound_s))
    except SotbusError as error:
        return refusal_payload(error)
    return {"ok": True}
