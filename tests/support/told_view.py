"""A comm folder as a test tells it to a node's deliverer: no disk, no thread; and a service of that alone."""

from __future__ import annotations

from typing import Any, cast

import trio

from sotbus.comm.lock.managers import FlockManager
from sotbus.errors import SotbusError
from sotbus.node.deliver import Deliverer
from sotbus.node.folder_view import Seen
from sotbus.node.log.log import EventLog
from sotbus.node.service import Service
from sotbus.node.store.rows import Rows
from sotbus.wire import message
from sotbus.wire.operations import FileRequest
from sotbus.wire.response import refusal_payload
from support.world import World

MANAGER = FlockManager("local m")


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

    def recent(self) -> Seen | None:
        return None

    async def look(self, *, since: float | None = None) -> Seen:
        if self.hangs:
            await trio.sleep_forever()
        await trio.lowlevel.checkpoint()
        self.looks += 1
        agents = self.agents if since is None or self.later is None else self.later
        at = trio.current_time() if since is not None or self.fresh else trio.current_time() - 0.01
        return Seen(self.manager, self.refusal, self.guest, agents, self.trouble, at)


def entry(**more: object) -> dict[str, object]:
    return {"host": "vm", "last_seen": message.stamp(), "root": "/x"} | more


def service_of(deliverer: object) -> Service:
    """A service that files mail, and has no rows and no log."""
    return Service(cast("Deliverer", deliverer), cast("Rows", None), cast("EventLog", None), dict)


async def response_of(
    deliverer: Deliverer, request: FileRequest, *, origin: str | None = None, bound_s: float = 5.0
) -> dict[str, Any]:
    """What a node responds to whoever has it file a message."""
    try:
        await deliverer.deliver(request, origin=origin, bound_s=bound_s)
    except SotbusError as error:
        return refusal_payload(error)
    return {"ok": True}
