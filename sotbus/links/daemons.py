"""The daemons of sot-comm boxes that use this node as their hub (docs/protocol.md, Offers to other daemons).

They are in no peers file: each connects to the socket by itself. The store remembers them, so that a box whose link is
down can be named. It also remembers the message IDs that each was offered, since such a daemon would file a repeat.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Protocol

import trio

from sotbus.errors import FILE_HINT, Busy, Conflict, SotbusError
from sotbus.folder.registry.handles import for_sender
from sotbus.machine.text import bounded
from sotbus.machine.threads import run_in_thread
from sotbus.protocols import NotSentError, OutcomeUnknownError
from sotbus.state.log.log import Rate
from sotbus.wire.frames import FrameError
from sotbus.wire.kinds import Role
from sotbus.wire.response import Response, read_response

if TYPE_CHECKING:
    import sqlite3
    from collections.abc import Callable

    from sotbus.state.log.log import EventLog
    from sotbus.state.store.store import Store
    from sotbus.wire.operations import FileRequest

STORE_THREADS = 8

NOT_SINCE_START = "it has not connected since this node started"


class SocketLink(Protocol):
    """A daemon's connection to ``sotbus.sock``, over which this node offers it mail."""

    opened_at: float

    async def ask(self, op: str, payload: dict[str, Any], bound_s: float) -> dict[str, Any]: ...


@dataclass
class LinkedDaemon:
    """One box's daemon. ``link`` is its newest connection, or None while it has none; ``why`` then gives the reason.

    ``asked`` is the rate of offers to it, and ``taken`` that of mail from its host.
    """

    host: str
    link: SocketLink | None = None
    why: str = NOT_SINCE_START
    asked: Rate = field(default_factory=Rate)
    taken: Rate = field(default_factory=Rate)


class Daemons:
    """The daemons that are linked, or were within the last 24 hours. ``known`` has them by the name in their hello.

    Until :meth:`load` is called, nothing is stored or logged.
    """

    def __init__(self) -> None:
        self.known: dict[str, LinkedDaemon] = {}
        self._store: Store | None = None
        self._log: EventLog | None = None
        self._threads = trio.CapacityLimiter(STORE_THREADS)

    def load(self, store: Store, log: EventLog) -> None:
        """Read the daemons of earlier runs. Call this in a worker thread. *Errors*: StoreError."""
        self._store, self._log = store, log
        rows = store.read("SELECT name, host FROM daemons WHERE seen >= ?", (store.clock() - store.kept_s,))
        self.known = {name: LinkedDaemon(host) for name, host in rows}

    def attach(self, name: str, host: str, link: SocketLink) -> None:
        """Use a new connection for a daemon, instead of any earlier one."""
        daemon = self.known.setdefault(name, LinkedDaemon(host))
        daemon.host, daemon.link = host, link
        self._note_seen(name)
        if self._log:
            self._log.info("link up", peer=bounded(name), role=Role.LINK)

    def detach(self, name: str, link: SocketLink, why: str) -> None:
        """Record that a connection has ended. ``why`` is empty if this node is stopping."""
        if (daemon := self.known.get(name)) is None or daemon.link is not link:
            return
        daemon.link, daemon.why = None, why
        self._note_seen(name)
        if self._log and why:
            up_s = round(trio.current_time() - link.opened_at, 1)
            self._log.warning("link down", peer=bounded(name), role=Role.LINK, up_s=up_s, reason=why)

    def _note_seen(self, name: str) -> None:
        if store := self._store:
            store.defer("INSERT OR REPLACE INTO daemons VALUES (?, ?, ?)", (name, self.known[name].host, store.clock()))

    async def save(self) -> None:
        """Commit the list of daemons. If that fails, the store's next commit does it."""
        if self._store:
            with suppress(SotbusError):
                await run_in_thread(self._store.flush_deferred, self._threads)

    async def expire(self) -> None:
        """Forget the daemons and the message IDs that were last seen 24 hours ago. *Errors*: StoreError."""
        if (store := self._store) is None:
            return
        for name, daemon in self.known.items():
            if daemon.link:
                self._note_seen(name)

        def work(database: sqlite3.Connection) -> list[tuple[str]]:
            before = (store.clock() - store.kept_s,)
            old = database.execute("SELECT name FROM daemons WHERE seen < ?", before).fetchall()
            database.execute("DELETE FROM daemons WHERE seen < ?", before)
            database.execute("DELETE FROM daemon_offers WHERE at < ?", before)
            return old

        for (name,) in await run_in_thread(lambda: _change(store, work), self._threads):
            if name in self.known and not self.known[name].link:
                del self.known[name]

    def note_mail_from(self, host: str) -> None:
        """Count a message from a client on ``host``. A box sends its mail on other connections than its link."""
        for daemon in self.known.values():
            if daemon.host == host:
                daemon.taken.note()

    async def offer(self, name: str, mail: FileRequest, bound_s: float) -> Response:
        """Ask a daemon to file a message, unless it may already have a message with that ID.

        *Durability*: the ID is synced before the message is sent.
        *Errors*: NotSentError, OutcomeUnknownError; Busy if the ID cannot be stored.
        """
        if (store := self._store) is None or mail.message_id is None:
            return await self._ask(name, mail, bound_s)
        key, deadline = (mail.message_id, name), trio.current_time() + bound_s
        if (earlier := await self._claim(store, key, mail, deadline)) is not None:
            return earlier
        try:
            response = await self._ask(name, mail, max(0.0, deadline - trio.current_time()))
        except NotSentError:
            store.defer(f"DELETE FROM daemon_offers WHERE {_KEY}", key)
            raise
        if response.ok:
            store.defer(f"UPDATE daemon_offers SET filed = 1 WHERE {_KEY}", key)
        elif not response.outcome_unknown:
            store.defer(f"DELETE FROM daemon_offers WHERE {_KEY}", key)
        return response

    async def _claim(self, store: Store, key: tuple[str, str], mail: FileRequest, deadline: float) -> Response | None:
        """Record that a message is about to be offered, and return None. For a repeat, return the first outcome."""
        body = hashlib.sha256(f"{mail.to}\n{mail.text}".encode()).digest()

        def work(database: sqlite3.Connection) -> Any:
            row = database.execute(f"SELECT body_hash, filed FROM daemon_offers WHERE {_KEY}", key).fetchone()
            if row is None:
                database.execute("INSERT INTO daemon_offers VALUES (?, ?, ?, 0, ?)", (*key, body, store.clock()))
            return row

        try:
            with trio.fail_at(deadline):
                earlier = await run_in_thread(lambda: _change(store, work), self._threads)
        except (SotbusError, trio.TooSlowError) as error:
            raise Busy(f"the message's ID cannot be stored: {str(error) or 'timed out'}") from error
        if earlier is None:
            return None
        if earlier[0] != body:
            text = f"the message ID {bounded(key[0])} was already used with a different address or text"
            return Response(f"{text}; nothing was sent", Conflict.code)
        if not earlier[1]:
            raise OutcomeUnknownError(
                "an earlier attempt may have been filed there, and a repeat would be a second copy",
                hint="only the recipient can tell whether it arrived; a new key or ID sends it again",
            )
        return Response()

    async def _ask(self, name: str, mail: FileRequest, bound_s: float) -> Response:
        if (daemon := self.known.get(name)) is None or daemon.link is None:
            raise NotSentError(f"no link to {name}; nothing was sent")
        daemon.asked.note()
        payload = replace(mail, sender=for_sender(mail.sender)).payload()
        try:
            return read_response(await daemon.link.ask(mail.op, payload, bound_s), name)
        except FrameError as error:
            return Response(f"{error}; nothing was sent", "too_large", hint=FILE_HINT)


_KEY = "message_id = ? AND daemon = ?"


def _change(store: Store, work: Callable[[sqlite3.Connection], Any]) -> Any:
    store.flush_deferred()
    return store.change(work)
