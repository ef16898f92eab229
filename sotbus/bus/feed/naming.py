"""The names of a message's sender and recipient, as people see and select them."""

from __future__ import annotations

import re
import time
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from sotbus.bus.feed.entry import STORE
from sotbus.bus.values import as_data, make_message
from sotbus.folder.registry.entry import age_s
from sotbus.folder.registry.handles import is_handle
from sotbus.machine.text import bounded
from sotbus.wire import message, quotations
from sotbus.wire.address import UUID
from sotbus.wire.label import ANONYMOUS, SHORT_ID, is_reserved, qualify
from sotbus.wire.results import InboxMessage, PastMessage
from sotbus.wire.stored_message import StoredMessage

if TYPE_CHECKING:
    from collections.abc import Callable

    from sotbus.bus.feed.entry import FeedEntry

NAMES_KEPT = 4096

_PLAIN_NAME = re.compile(r"[\w./:~+-]+")


class Party(NamedTuple):
    """A sender or recipient, as a stored message describes it.

    :param address: its handle, ID or service name.
    :param name: the name that was stored beside the address, or ``""``.
    :param node: its node, or ``""`` for this one.
    :param is_own: false for another user's.
    :param handle: the handle under which a session sent, or ``""``.
    :param is_placed: false for a handle to which mail was sent away, and whose node is unknown.
    """

    address: str
    name: str
    node: str
    is_own: bool = True
    handle: str = ""
    is_placed: bool = True


class FeedNaming:
    """The source of the names in the feed of the node ``here``.

    :param look_up: returns the name for the ID of one of its sessions, or ``""``.
    :param nickname: returns the user's nickname for a node, or else its name.
    :param reader: the user's node on which the names are read, if that is another.
    :param locate: returns the other node that has a handle of a shared comm folder, or ``""``.
    """

    def __init__(
        self,
        here: str,
        look_up: Callable[[str], str],
        nickname: Callable[[str], str],
        *,
        reader: str = "",
        locate: Callable[[str], str] = lambda _: "",
    ) -> None:
        self.here = here
        self.nickname = nickname
        self._reader = reader or here
        self._locate = locate
        self._look_up = lru_cache(NAMES_KEPT)(look_up)

    def sender(self, stored: StoredMessage) -> Party:
        origin = stored.origin
        via = stored.via
        if not origin.id:
            if other := stored.other_users_node:
                return Party(stored.sender, "", other, is_own=False)
            return Party(stored.sender, "", via or self._locate(stored.sender), is_own=not via or self._is_own(via))
        node = origin.node
        is_own = (not via or stored.is_same_user) and self._is_own(node)
        return Party(
            address=origin.id,
            name=origin.clean_label,
            node="" if is_own and node == self.here else node,
            is_own=is_own,
            handle=origin.handle or stored.sender,
        )

    def recipient(self, entry: FeedEntry) -> Party:
        to, name = entry.to(self.here), entry.name or entry.stored.to_name
        if to.startswith("@"):
            node = self._locate(to[1:])
            return Party(to[1:], name, node, is_placed=bool(node) or entry.kind != STORE)
        address, _, node = to.rpartition("@")
        return Party(address, name, "" if node == self.here else node, is_own=self._is_own(node))

    def _is_own(self, node: str) -> bool:
        return _find_user(node) in (_find_user(self.here), _find_user(self._reader))

    def format(self, party: Party) -> str:
        """Return a party's name, with its node unless that is the reader's. A name that could mislead is quoted."""
        name = bounded(self._choose_name(party))
        if not _PLAIN_NAME.fullmatch(name):
            name = "'" + name.replace("'", "\\'") + "'"
        node = party.node or self.here
        if not party.is_placed or (party.is_own and node == self._reader):
            return name
        return f"{name}@{bounded(self._format_node(node, is_own=party.is_own))}"

    def _choose_name(self, party: Party) -> str:
        session, slash, subagent = party.address.partition("/")
        if not UUID.match(session):
            return party.name or party.address
        if not slash and is_reserved(party.name):  # its own node may not have qualified it
            return qualify(party.name, party.handle if is_handle(party.handle) else "", session)
        if party.name and ("/" in party.name or not slash):
            return party.name
        known = "" if party.node else self._look_up(session)
        return (known or session[:SHORT_ID]) + slash + (party.name or subagent)

    def _format_node(self, node: str, *, is_own: bool) -> str:
        nickname = self.nickname(node)
        if nickname != node or not is_own or _find_user(node) != _find_user(self._reader):
            return nickname
        return node.rpartition(".")[2]

    def format_sender(self, stored: StoredMessage) -> str:
        """Return the name of a stored message's sender, with a mark if nobody has verified it."""
        return mark_sender(self.format(self.sender(stored)), is_verified=_is_verified(stored))

    def describe(self, entry: FeedEntry) -> PastMessage:
        """Convert a message to the form in which commands show it."""
        origin = entry.stored.origin
        data = PastMessage(**as_data(make_message(entry.stored), message.stamp()))
        data["to"] = entry.to(self.here)
        if origin.id:
            data["sender"] = origin.address
        data["from_name"] = self.format(self.sender(entry.stored))
        data["to_name"] = self.format(self.recipient(entry))
        data["verified"] = _is_verified(entry.stored)
        if entry.state:
            data["state"] = entry.state
        return data

    def describe_for_inbox(self, line: bytes, number: int, *, is_unread: bool) -> InboxMessage | None:
        """Convert a line of the person's inbox, or return None if it is no message."""
        stored = StoredMessage.parse(line)
        if stored is None:
            return None
        mail = make_message(quotations.unquote(stored))
        data = InboxMessage(**as_data(mail, message.stamp()), number=number, unread=is_unread)
        data["from_name"] = self.format_sender(mail.stored)
        if stored.origin.id == ANONYMOUS:
            data["anonymous"] = True
        if mail.notice:
            data["notice"] = mail.notice
        return data


def _find_user(node: str) -> str:
    return node.rpartition(".")[0]


def cut_text(data: PastMessage, most: int) -> None:
    """Shorten a message's text to ``most`` characters, and say how much is missing."""
    if len(data.text) > most:
        data.update(cut=f"{len(data.text) - most} more characters", text=data.text[:most])


def _is_verified(stored: StoredMessage) -> bool:
    origin = stored.origin
    return origin.is_attested and origin.id not in ("", ANONYMOUS)


def mark_sender(name: str, *, is_verified: bool) -> str:
    """Return a sender's name, with a mark if nobody has verified it."""
    return name if is_verified else f"{name} (unverified)"


def format_route(data: PastMessage) -> str:
    """Return ``SENDER -> RECIPIENT``, with a mark for an unverified sender and for unfiled or expired mail."""
    sender = mark_sender(data.from_name, is_verified=data.verified)
    state = data.state or ("expired" if data.expired else "")
    recipient = f"{data.to_name} ({state})" if state else data.to_name
    return message.shown(f"{sender} -> {recipient}")


def format_time(stamp: str) -> str:
    """Format a time stamp as local time, with the date unless that is today."""
    now_s = int(time.time())
    if (age := age_s(stamp, now_s)) is None:
        return "??:??"
    then = time.localtime(now_s - age)
    is_today = then[:3] == time.localtime(now_s)[:3]
    return time.strftime("%H:%M" if is_today else "%Y-%m-%d %H:%M", then)
