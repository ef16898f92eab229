"""The operations behind the feeds of ``sotbus human feed`` and ``sotbus top``.

They are served only on ``agent.sock``, to any process of this user in the node's pid namespace, since it could read the
files itself. No MCP tool, HTTP route or command that ``sotbus setup`` allows may call them.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, TypeVar

import trio

from sotbus.feed.naming import Naming
from sotbus.feed.reader import BoxReader
from sotbus.node.messages.stored_mail import read_page
from sotbus.node.values import in_thread
from sotbus.wire import message
from sotbus.wire.history import SessionName
from sotbus.wire.results import History

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.node.messages.receipts import Receipts
    from sotbus.node.send.routing import Router
    from sotbus.node.values import Caller
    from sotbus.wire.history import SessionNameRequest, StoredMailRequest, StoredPage
    from sotbus.wire.operations import FeedRequest
    from sotbus.wire.results import PastMessage

T = TypeVar("T")

FEED_LENGTH = 100

MAX_FEED_TEXT = 300
"""Maximum length of a message's text, and of each of its other fields, in the feed of ``top``, in characters."""

THREADS = 2


class FeedService:
    """The handlers of the feeds' requests. *Errors*: SotbusError, also for a caller in a container."""

    def __init__(self, auth: Authenticator, router: Router, receipts: Receipts) -> None:
        self._auth = auth
        self._links = router.links
        self._names = router.recipients.names
        self._receipts = receipts
        self._threads = trio.CapacityLimiter(THREADS)

    async def latest(self, _: FeedRequest, caller: Caller, bound_s: float) -> History:
        """Return this box's latest messages for ``top``. A mailbox that is locked or unreadable is left out."""
        return await self._serve(self._read_latest, caller, bound_s)

    async def stored(self, request: StoredMailRequest, caller: Caller, bound_s: float) -> StoredPage:
        """Return a page of the mail in the store. The caller reads the mailboxes itself, and so delays no send."""
        return await self._serve(partial(read_page, self._receipts, request), caller, bound_s)

    async def name(self, request: SessionNameRequest, caller: Caller, bound_s: float) -> SessionName:
        """Return the name for an ID."""
        return await self._serve(lambda: SessionName(name=self._names.of(request.id)), caller, bound_s)

    async def _serve(self, work: Callable[[], T], caller: Caller, bound_s: float) -> T:
        def check_and_work() -> T:
            self._auth.check_on_host(caller)
            return work()

        return await in_thread(check_and_work, bound_s, self._threads)

    def _read_latest(self) -> History:
        reader = BoxReader(self._receipts.index.clients, partial(read_page, self._receipts), lambda _: None)
        naming = self.make_naming()
        with reader.search(lambda entry: not entry.state, FEED_LENGTH) as found:
            return History(messages=[self._for_top(naming.describe(entry)) for entry in found])

    def make_naming(self) -> Naming:
        """Return a source of names for one request, since it caches them."""
        return Naming(self._receipts.node, self._names.of, self._nickname)

    def _nickname(self, node: str) -> str:
        peer = self._links.peers.get(node)
        return (peer.nickname if peer else "") or node

    def _for_top(self, data: PastMessage) -> PastMessage:
        cut_text(data, MAX_FEED_TEXT)
        for name, value in data.items():
            if isinstance(value, str):
                data[name] = message.to_valid_unicode(value[:MAX_FEED_TEXT])
        return data


def cut_text(data: PastMessage, most: int) -> None:
    """Shorten a message's text to ``most`` characters, and say how much is missing."""
    if len(data.text) > most:
        data.update(cut=f"{len(data.text) - most} more characters", text=data.text[:most])
