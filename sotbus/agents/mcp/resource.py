"""The unread count as an MCP resource, so that a client can show that mail is waiting. It wakes no agent."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import mcp_types as types
import trio
from mcp.server.subscriptions import InMemorySubscriptionBus, ListenHandler, ResourceUpdated
from mcp.shared.exceptions import MCPError

from sotbus.bus.mail import follow
from sotbus.client.session.mail import own_mailboxes
from sotbus.errors import SotbusError
from sotbus.machine.text import quoted

if TYPE_CHECKING:
    from mcp.server.context import ServerRequestContext

    from sotbus.client.session.client import Client

Updated = Callable[[str], Awaitable[None]]

URI = "sotbus://inbox"

RESOURCE_NOT_FOUND = -32002
"""The error code for an unknown resource, up to MCP version 2025-11-25. Later versions use "invalid params"."""

AGAIN_S = 5.0
"""Seconds before retrying a failed mailbox watch; the session may not have joined yet."""


class MailResource:
    """The handlers of the ``sotbus://inbox`` resource, which holds the number of unread messages.

    :param nursery: runs the mailbox watch, which starts with the first subscription.
    """

    def __init__(self, nursery: trio.Nursery, open_client: Callable[[], Client]) -> None:
        self._open_client = open_client
        self._nursery = nursery
        self._bus = InMemorySubscriptionBus()
        self._listen = ListenHandler(self._bus)
        self._subscriber: Updated | None = None  # a stdio server has only one client
        self._is_watched = False
        self._thread = trio.CapacityLimiter(1)

    async def list(self, _context: object, _params: object) -> types.ListResourcesResult:
        says = "The number of your unread messages. Read them with the 'inbox' tool."
        resource = types.Resource(uri=URI, name="unread mail", description=says, mime_type="application/json")
        return types.ListResourcesResult(resources=[resource])

    async def templates(self, _context: object, _params: object) -> types.ListResourceTemplatesResult:
        return types.ListResourceTemplatesResult(resource_templates=[])

    async def read(
        self, context: ServerRequestContext[Any, Any], params: types.ReadResourceRequestParams
    ) -> types.ReadResourceResult:
        """Return the number of unread messages, without marking any as read."""
        _check_uri(context, params.uri)
        try:
            count = await trio.to_thread.run_sync(lambda: _unread(self._open_client()), limiter=self._thread)
        except SotbusError as error:
            raise MCPError(types.INTERNAL_ERROR, f"{error.code}: {error}", {"hint": error.hint}) from error
        text = json.dumps({"unread": count})
        return types.ReadResourceResult(
            contents=[types.TextResourceContents(uri=URI, text=text, mime_type="application/json")]
        )

    async def subscribe(
        self, context: ServerRequestContext[Any, Any], params: types.SubscribeRequestParams
    ) -> types.EmptyResult:
        """Subscribe to updates, in protocol versions up to 2025-11-25."""
        _check_uri(context, params.uri)
        self._subscriber = context.session.send_resource_updated
        self._watch()
        return types.EmptyResult()

    async def unsubscribe(
        self, context: ServerRequestContext[Any, Any], params: types.UnsubscribeRequestParams
    ) -> types.EmptyResult:
        _check_uri(context, params.uri)
        self._subscriber = None
        return types.EmptyResult()

    async def listen(
        self, context: ServerRequestContext[Any, Any], params: types.SubscriptionsListenRequestParams
    ) -> types.SubscriptionsListenResult:
        """Subscribe to updates, in protocol version 2026-07-28 and later."""
        if params.notifications.resource_subscriptions:
            self._watch()
        return await self._listen(context, params)

    def _watch(self) -> None:
        if not self._is_watched:
            self._is_watched = True
            self._nursery.start_soon(self._notify_subscribers)

    async def _notify_subscribers(self) -> None:
        """Notify subscribers whenever mail arrives, until cancelled."""
        filed = trio.Event()

        def note(_: bytes) -> None:
            filed.set()

        async def publish() -> None:
            nonlocal filed
            while True:
                await filed.wait()
                filed = trio.Event()
                await self._bus.publish(ResourceUpdated(uri=URI))
                if self._subscriber is not None:
                    await self._subscriber(URI)

        self._nursery.start_soon(publish)
        while True:
            try:
                boxes = await trio.to_thread.run_sync(
                    lambda: own_mailboxes(self._open_client(), waits=True), limiter=self._thread
                )
                await follow(boxes, note, unread=True)  # also report mail from before the watch
            except SotbusError:
                await trio.sleep(AGAIN_S)


def _check_uri(context: ServerRequestContext[Any, Any], uri: str) -> None:
    if uri != URI:
        code = RESOURCE_NOT_FOUND if context.protocol_version <= "2025-11-25" else types.INVALID_PARAMS
        raise MCPError(code, f"unknown resource {quoted(uri)}; the only one is {URI}", {"uri": uri})


def _unread(client: Client) -> int:
    """Count the session's unread messages. *Errors*: SotbusError."""
    return own_mailboxes(client).totals(client.notify)[1]
