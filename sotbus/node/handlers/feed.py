"""The operations behind the feeds of ``sotbus human feed`` and ``sotbus top``.

They are served on ``agent.sock``, to any process of this user in the node's pid namespace, since it could read the
files itself; ``feed`` also to the user's other boxes with the right ``oversee``. No MCP tool, HTTP route or command
that ``sotbus setup`` allows may call them.
"""

from __future__ import annotations

import json
import re
from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.bus.feed.naming import FeedNaming
from sotbus.bus.feed.reader import BoxReader
from sotbus.bus.feed.search import BoxSearch, TooLongError, encode_event
from sotbus.errors import BadRequest, SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.node.handlers.feed_workers import PAGE_BYTES
from sotbus.state.messages.locating import locate
from sotbus.state.messages.stored_mail import read_page
from sotbus.state.values import in_thread
from sotbus.wire.feed import FeedPage, FeedQuery
from sotbus.wire.history import SessionName

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.links.routing import Router
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.node.handlers.feed_workers import FeedWorkers
    from sotbus.state.messages.receipts import Receipts
    from sotbus.state.values import Caller
    from sotbus.wire.feed import FeedRequest
    from sotbus.wire.history import LocateRequest, MailboxParts, SessionNameRequest, StoredMailRequest, StoredPage

T = TypeVar("T")

QUICK_MESSAGES = 2000
"""Number of messages that a search in the node itself may examine."""

QUICK_S = 1.0
"""Seconds that it may take, as when a mailbox is locked. After either limit, a worker begins anew."""

THREADS = 2


class FeedService:
    """The handlers of the feeds' requests. *Errors*: SotbusError, also for a caller in a container."""

    def __init__(self, auth: Authenticator, router: Router, receipts: Receipts, workers: FeedWorkers) -> None:
        self._auth = auth
        self._links = router.links
        self._names = router.recipients.names
        self._receipts = receipts
        self._workers = workers
        self._threads = trio.CapacityLimiter(THREADS)
        self._search_threads = trio.CapacityLimiter(THREADS)

    async def search(self, request: FeedRequest, caller: Caller, bound_s: float) -> FeedPage:
        """Return a page of a search of this box's mail. The last messages need no worker, which is slow to start."""
        deadline = trio.current_time() + bound_s
        if request.search:
            await self._serve(lambda: None, caller, bound_s)
            if request.query:
                return await self._workers.write(request.search, request.query, deadline - trio.current_time())
            return await self._workers.read(request.search, deadline - trio.current_time())
        query = await self._serve(partial(_read_query, request.query), caller, bound_s)
        if not query.reader:
            nicknames = {node: self._nickname(node) for node in self._links.peers}
            query.update(reader=self._receipts.node, nicknames=nicknames)
        if query.resumes:  # it has no output before it has its position
            return await self._workers.begin(json.dumps(query), 0)
        is_filtered = query.threads or {query.grep, query.sender, query.party, query.ending} != {None}
        if not (is_filtered or query.follows):
            with trio.move_on_after(min(QUICK_S, bound_s / 2)), suppress(TooLongError):
                return await run_in_thread(partial(self._search_quickly, query), self._search_threads)
        return await self._workers.begin(json.dumps(query), deadline - trio.current_time())

    async def stored(self, request: StoredMailRequest, caller: Caller, bound_s: float) -> StoredPage:
        """Return a page of the mail in the store. The caller reads the mailboxes itself, and so delays no send."""
        return await self._serve(partial(read_page, self._receipts, request), caller, bound_s)

    async def locate(self, request: LocateRequest, caller: Caller, bound_s: float) -> MailboxParts:
        """Return the places of messages in the mailboxes. It lists the comm folder, which may hang."""
        await self._serve(lambda: None, caller, bound_s)
        return await in_thread(partial(locate, self._receipts.index, request.endings), bound_s, self._search_threads)

    async def name(self, request: SessionNameRequest, caller: Caller, bound_s: float) -> SessionName:
        """Return the name for an ID."""
        return await self._serve(lambda: SessionName(name=self._names.of(request.id)), caller, bound_s)

    async def _serve(self, work: Callable[[], T], caller: Caller, bound_s: float) -> T:
        def check_and_work() -> T:
            self._auth.check_on_host(caller)
            return work()

        return await in_thread(check_and_work, bound_s, self._threads)

    def _search_quickly(self, query: FeedQuery) -> FeedPage:
        """Return the whole result of a query without filters. This blocks. *Errors*: TooLongError."""

        def give_up(_: SotbusError) -> None:
            raise TooLongError  # the worker names the mailbox

        reader = BoxReader(self._receipts.index.clients, partial(read_page, self._receipts), give_up)
        search = BoxSearch(query, reader, self._receipts.node, self._names.of, lambda _: [], QUICK_MESSAGES)
        text = ""
        with closing(search.run()) as events:
            for event in events:
                text += encode_event(event)
                if len(text) > PAGE_BYTES:
                    raise TooLongError
        return FeedPage(text=text)

    def make_naming(self) -> FeedNaming:
        """Return a source of names for one request, since it caches them."""
        return FeedNaming(self._receipts.node, self._names.of, self._nickname)

    def _nickname(self, node: str) -> str:
        peer = self._links.peers.get(node)
        return (peer.nickname if peer else "") or node


def _read_query(text: str) -> FeedQuery:
    try:
        query = FeedQuery.read(json.loads(text))
        re.compile(query.grep or "")  # the box that asks may have another version of Python
    except (ValueError, TypeError, RecursionError, OverflowError, re.error) as error:
        raise BadRequest(f"feed: 'query' is not valid: {error}") from None
    if query.most is not None and query.most < 1:
        raise BadRequest("feed: 'most' must be at least 1")
    return query
