"""The caller's view of past mail, which ``log``, ``watch``, ``thread``, ``export`` and the feed share."""

from __future__ import annotations

import os
from functools import cached_property
from typing import TYPE_CHECKING, Any

from sotbus.bus.feed import scope as scopes
from sotbus.bus.feed.entry import parse_stored
from sotbus.bus.feed.filters import build_filter
from sotbus.bus.feed.reader import BoxReader
from sotbus.bus.feed.sieve import Sieve
from sotbus.cli import caller, context, messages, output
from sotbus.client.nicknames import Nicknames
from sotbus.client.session.autostart import make_node_client
from sotbus.client.session.node_presence import is_contained
from sotbus.client.state_folder import FOLDERS, StateMail, find_state_folder, is_foreign_state
from sotbus.errors import Refused, SotbusError
from sotbus.machine.text import bounded
from sotbus.plugin.catalog import DEFAULTS
from sotbus.wire import message, quotations
from sotbus.wire.history import BearersRequest, SessionNameRequest, StoredLine
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from argparse import Namespace
    from collections.abc import Callable, Iterator

    from sotbus.bus.feed.entry import FeedEntry
    from sotbus.bus.feed.filters import MailFilter
    from sotbus.bus.feed.naming import FeedNaming
    from sotbus.bus.feed.reader import MailReader
    from sotbus.bus.feed.selection import NameMatcher
    from sotbus.client.session.client import Client
    from sotbus.client.session.mail import SessionMailbox
    from sotbus.wire.feed import FeedEvent, FeedQuery
    from sotbus.wire.fields import R, Request
    from sotbus.wire.history import Bearer

DEFAULT_COUNT = 20

WITHOUT_NODE = "other boxes, mail sent to them and replies to scripts are not shown"


class MailView:
    """The mail that a command's caller may read, and the form in which it is shown. By default it needs no node.

    ``problems`` has the error of each mailbox that a search of everybody's mail has left out.

    :param notify: gets each warning and note; by default they are printed.
    :param needs_node: fail if the node does not answer, instead of going on without what only it knows.
    :param without_node: the words that say what is missing then.
    """

    def __init__(
        self,
        client: Client,
        notify: Callable[[str], None] | None = None,
        *,
        needs_node: bool = False,
        without_node: str = WITHOUT_NODE,
    ) -> None:
        self._needs_node = needs_node
        self._without_node = without_node
        self._notify = notify or (lambda text: output.err(output.shown(text)))
        self.client = client
        self.problems: set[str] = set()
        self.nicknames = Nicknames(client)
        self._node = make_node_client(client, starts=False)
        self._reads_store = False
        self._is_silent = False

    def find_scope(self, named: str | None, *, waits: bool = False) -> scopes.Scope:
        """Return the mailboxes for the name on a command line, or by default the caller's. *Errors*: SotbusError.

        :param waits: whether the caller will wait for mail.
        """
        if named is None:
            scope = scopes.find_own_scope(self.client, waits=waits)
        else:
            scope = scopes.find_named_scope(self.client, named, has_services=not context.is_script)
        if context.is_script:
            return scopes.Scope(scope.polled)
        if named is not None:
            scopes.check_readable(self.client, scope, named)
            return scope._replace(is_whole=not scopes.is_agent(self.client))
        return scope

    def list_holders_mailboxes(self, handle: str) -> list[SessionMailbox]:
        """Return the other mailboxes of the session that holds a handle now, if the caller may read them."""
        boxes = scopes.list_holders_mailboxes(self.client, handle)
        return boxes if context.is_script or scopes.may_read(self.client, boxes) else []

    def open_box(self, *, starts: bool = True) -> BoxReader:
        """Return the reader of everybody's mail, which may start the node. *Errors*: Refused in a container."""
        if is_contained(self.client):
            raise Refused("the feed is not available in a container", "op_denied", hint="run the command on the host")
        self._node = make_node_client(self.client, starts=starts)
        self._reads_store = True
        return BoxReader(self._list_folders(), self.ask, self._warn, self.ask)

    def open_mailboxes(self) -> BoxReader:
        """Return the reader of everybody's mailboxes, without the mail in the node's store."""
        return BoxReader(self._list_folders(), lambda _: None, self._warn)

    def _list_folders(self) -> dict[RecipientKind, Client]:
        state, is_announced = find_state_folder(self.client)
        folders = {RecipientKind.HANDLE: self.client}
        if is_announced or not is_foreign_state(self.client, state):
            folders |= {kind: self.client.with_folder(StateMail(DEFAULTS, state, kind)) for kind in FOLDERS}
        return folders

    def read_thread(self, typed: str) -> list[FeedEntry | None]:
        """Return a thread, oldest first, with None for each pruned message. *Errors*: SotbusError.

        The node's index finds those in which the caller took part. Only the person gets any other, by a search.
        """
        from sotbus.cli import feed_hints
        from sotbus.cli.message_ids import whole_id

        try:
            pages = make_node_client(self.client).thread_pages(whole_id(self.client, typed))
        except Refused as error:
            if not (self.client.as_person and error.code in ("not_found", "not_recipient")):
                raise
            reader = self.open_box()
            thread = reader.find_thread(typed)
            if not thread:
                from sotbus.wire.resolve.errors import NotFound

                hint = f"to search all your boxes, {feed_hints.format_advice('--thread', typed)}"
                raise NotFound(f"no message on this box has an ID that ends with {bounded(typed)}", hint=hint) from None
            with reader.search(lambda entry: entry.thread == thread, None, sieve=Sieve.of_ids([thread])) as found:
                return list(found)
        states = pages[-1].states
        entries = (parse_stored(StoredLine(line=line, to="")) for page in pages for line in page.lines)
        return [entry and entry._replace(state=states.get(entry.id, "")) for entry in entries]

    def search_box(
        self, reader: BoxReader, query: FeedQuery, position: dict[str, Any] | None = None
    ) -> Iterator[FeedEvent]:
        """Search everybody's mail for the feed; see :meth:`BoxSearch.run`."""
        from sotbus.bus.feed.search import BoxSearch  # slow to import

        return BoxSearch(query, reader, self.naming.here, self._find_name, self._find_bearers).run(position)

    def build_filter(self, given: Namespace, reader: MailReader) -> MailFilter:
        """Return the test of the command's filters."""
        threads = [] if given.thread is None else [reader.find_thread(given.thread) or given.thread]
        sender = None if given.sender is None else self._build_matcher(given.sender)
        return build_filter(since=format_since(given), grep=given.grep, threads=threads, sender=sender)

    def _build_matcher(self, typed: str) -> NameMatcher:
        from sotbus.bus.feed.selection import NameMatcher, split_name  # slow to import

        return NameMatcher(self.naming, self.nicknames.expand(typed), self._find_bearers(split_name(typed)[0]))

    def _find_bearers(self, name: str) -> list[Bearer]:
        bearers = self.ask(BearersRequest(message.to_valid_unicode(name)))
        return bearers.sessions if bearers else []

    @cached_property
    def naming(self) -> FeedNaming:
        from sotbus.bus.feed.naming import FeedNaming  # slow to import
        from sotbus.plugin.own_node import own_node_name

        return FeedNaming(own_node_name(self.client), self._find_name, self.nicknames.of)

    @cached_property
    def shows_names(self) -> bool:
        """Whether a person reads the output. Agents and programs get the IDs and addresses with which they reply."""
        if context.is_script:
            return False
        return self.client.as_person or (os.isatty(1) and not scopes.is_agent(self.client))

    def format_sender(self, stored: StoredMessage) -> str:
        """Return the name of a stored message's sender if a person reads the output, and otherwise ``""``."""
        return self.naming.format_sender(stored) if self.shows_names else ""

    def format(self, stored: StoredMessage, *, raw: bool, ages: messages.Ages | None = None, state: str = "") -> str:
        """Format a stored message as a line of ``poll``; see :func:`sotbus.cli.messages.as_text`."""
        if self.client.as_person and not raw:
            stored = _with_pasteable_commands(quotations.unquote(stored))
        sender = "" if raw else self.format_sender(stored)
        return messages.as_text(stored, raw, ages, self.nicknames.of, sender=sender, state=state)

    def stop_starting(self) -> None:
        """Leave the node alone from now on if somebody stops it."""
        self._node = make_node_client(self.client, starts=False)

    def ask(self, request: Request[R]) -> R | None:
        """Return the node's answer, or None. *Errors*: Refused if the caller may not read everybody's mail."""
        try:
            result = self._node.call(request) if self._reads_store else self._node.call(request, scopes.NODE_WAIT_S)
        except SotbusError as error:
            if self._reads_store:
                self._note_silence(error)
            return None
        self._is_silent = False
        return result

    def _note_silence(self, error: SotbusError) -> None:
        if error.code == "op_denied":
            raise error
        if self._needs_node:
            raise SotbusError("its node does not answer") from error
        self.stop_starting()
        if not self._is_silent:
            why = f"{error}; {error.hint}" if error.hint else str(error)
            self._notify(f"note: until the node answers, {self._without_node}: {why}")
        self._is_silent = True

    def _find_name(self, instance: str) -> str:
        found = self.ask(SessionNameRequest(instance))
        return found.name if found else ""

    def _warn(self, error: SotbusError) -> None:
        if str(error) not in self.problems:
            self.problems.add(str(error))
            self._notify(f"WARNING: a mailbox is left out: {error}")


def _with_pasteable_commands(stored: StoredMessage) -> StoredMessage:
    """Point a notice's commands at the box that sent it. Here, ``jobs cancel 7`` would end another job."""
    if not (stored.is_from_node and stored.has_plain_text):
        return stored
    from sotbus.cli.screen.needs import point_commands  # slow to import

    box = stored.origin.node if stored.is_forwarded else caller.called_as
    return stored.with_text(point_commands(stored.text, box))


def format_since(given: Namespace) -> str:
    return message.stamp(given.since) if given.since else ""


def choose_count(given: Namespace) -> int | None:
    """Return how many messages to show, or None for all. ``--since`` and ``--thread`` set a limit of their own."""
    count: int | None = given.n
    has_own_limit = (given.since or given.thread) and not context.is_script
    if count or given.all or has_own_limit:
        return count
    return DEFAULT_COUNT
