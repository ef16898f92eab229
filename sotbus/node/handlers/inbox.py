"""The operations on the person's inbox, for ``sotbus human`` and ``sotbus top``.

They are served only on ``agent.sock``, to any process of this user in the node's pid namespace. No MCP tool, HTTP route
or command that ``sotbus setup`` allows may call them.
"""

from __future__ import annotations

import json
from itertools import count, islice
from typing import TYPE_CHECKING

import trio

from sotbus.errors import BadRequest
from sotbus.folder.mailbox import reader
from sotbus.state.messages.messages import PAGE_BYTES
from sotbus.state.values import in_thread
from sotbus.wire.resolve.errors import NotFound
from sotbus.wire.results import InboxMessage, InboxPage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from sotbus.bus.feed.naming import FeedNaming
    from sotbus.client.session.client import Client
    from sotbus.node.handlers.authentication import Authenticator
    from sotbus.node.passing_on import PassingOn
    from sotbus.state.sessions.person import PersonInbox
    from sotbus.state.values import Caller
    from sotbus.wire import operations as ops

MAX_TEXT_JSON = 900_000
"""Maximum size of a message's text as JSON, in bytes. A longer one would not fit in a response, and is cut."""

NumberedLine = tuple[int, bytes]


class InboxService:
    """The handler of the request that reads the person's inbox by its messages' numbers.

    A message's number is its line number in the mailbox, which never changes.

    :param client: a client of the folder that holds the services' mailboxes.

    *Errors*: SotbusError if the inbox is not on this node, or cannot be read.
    """

    def __init__(
        self,
        auth: Authenticator,
        person: PersonInbox,
        client: Client,
        make_naming: Callable[[], FeedNaming],
        passing_on: PassingOn,
    ) -> None:
        self._passing_on = passing_on
        self._auth = auth
        self._person = person
        self._client = client
        self._make_naming = make_naming
        self._key = person.name.lower()
        self._thread = trio.CapacityLimiter(1)

    async def read(self, request: ops.InboxRequest, caller: Caller, bound_s: float) -> InboxPage:
        """Move the cursor if the request asks for it, and return a page of messages, or else the unread count."""
        if min(request.count, request.read_to) < 0:
            raise BadRequest("inbox: 'count' and 'read_to' must not be negative")
        if not self._person.name and not (request.count or request.read_to or request.number):
            await self._passing_on.recall_read()  # the person's poll asks this after it has shown their mail
            return self._status()

        def work() -> InboxPage:
            self._auth.check_on_host(caller)
            self._person.check_is_here()
            if request.read_to:
                self._mark_read(request.read_to)
            if request.number:
                return self._page_with(request.number)
            if request.count:
                return self._page(request.count, latest=request.latest)
            page = self._status()
            if not request.read_to:
                page["unread"] = reader.unread(self._unread(), self._key)
            return page

        return await in_thread(work, bound_s, self._thread)

    def _unread(self) -> reader.Snapshot:
        return reader.look_at(self._client, self._key, lambda _warning: None, lazy=True)

    def _mark_read(self, number: int) -> None:
        seen = self._unread()
        lines = [line for _, line in zip(range(seen.offset, number), seen.each_line(), strict=False)]
        if number > seen.offset + len(lines):
            raise self._unknown(number)
        if lines:
            reader.advance(self._client, self._key, seen.head(lines))

    def _page(self, most: int, *, latest: bool) -> InboxPage:
        seen = self._unread()
        lines = self._backwards(seen) if latest else zip(count(seen.offset + 1), seen.each_line())
        found = list(islice(self._fitting(lines, seen.offset), most))
        page = self._status()
        page["messages"] = found[::-1] if latest else found
        return page

    def _status(self) -> InboxPage:
        person = self._person
        page = InboxPage(address=person.address, is_here=bool(person.name), configured=person.configured)
        page["mailbox"] = person.mailbox
        if person.trouble:
            page.update(trouble=str(person.trouble), hint=person.trouble.hint)
        return page

    def _backwards(self, seen: reader.Snapshot) -> Iterator[NumberedLine]:
        """Yield the mailbox's lines from the last one in ``seen`` back to the first."""
        history = reader.open_history(self._client, self._key, lambda _warning: None)
        if history is not None:
            with history:
                history.end = seen.end  # later lines would shift the numbers
                yield from zip(count(seen.total, -1), (line for _, line in history.backwards()))

    def _fitting(self, lines: Iterable[NumberedLine], read_to: int) -> Iterator[InboxMessage]:
        """Yield the messages in these lines for as long as they fit in one response, but at least one."""
        size, naming = 0, self._make_naming()
        for number, line in lines:
            if (data := naming.describe_for_inbox(line, number, is_unread=number > read_to)) is None:
                continue
            length = len(data.text)
            while len(json.dumps(data.text)) > MAX_TEXT_JSON:
                kept = len(data.text) * 3 // 4
                data.update(text=data.text[:kept], cut=f"{length - kept} more characters")
            is_first, size = not size, size + len(json.dumps(data))
            if size > PAGE_BYTES and not is_first:
                return
            yield data

    def _page_with(self, number: int) -> InboxPage:
        seen = self._unread()
        lines = islice((found for found in self._backwards(seen) if found[0] == number), 1)
        page = self._status()
        page["messages"] = list(self._fitting(lines, seen.offset))
        if not page.messages:
            raise self._unknown(number)
        return page

    @staticmethod
    def _unknown(number: int) -> NotFound:
        return NotFound(f"your inbox has no message {number}", hint="run 'sotbus human log' to see the numbers")
