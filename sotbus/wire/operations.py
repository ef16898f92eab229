"""The operations of a node, and their requests as typed values that read and write the payloads.

A payload is the same over the socket and over links (facts 11). :mod:`sotbus.wire.response` has the refusals.
"""

from __future__ import annotations

from sotbus.errors import BadRequest, Refused
from sotbus.text import quoted
from sotbus.wire.message import NO_FIELDS, check_fields, check_sender

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

FILE = "comm.file"
"""Files mail, for sessions and between hub, guest and linked box."""

JOIN = "agent.join"
NOTICE = "agent.send"
ROW = "sotbus.row"
WAKES = "sotbus.wakes"
"""Asks whether each live agent could be woken, for ``sotbus doctor``."""

STATUS = "sotbus.status"

HELLO = "hello"
"""Asked by each end when a link is up: ``role`` says what the other end is to it, in request and response."""


class FileRequest:
    """One message to be filed.

    :param broadcast: a copy whose ``to`` is empty in the line.
    :param message_id: the message is filed once, however often it is asked.
    :param forwarded: another node has handed it on, which happens once.
    :param offer: a hub asks every linked box, and each decides by its own registry alone (decisions, sot-comm 27).
    :param more: the other fields of the message (:data:`sotbus.wire.message.FIELDS`).
    """

    __slots__ = ("broadcast", "forwarded", "message_id", "more", "offer", "sender", "text", "to")

    def __init__(
        self,
        sender: str,
        to: str,
        text: str,
        broadcast: bool = False,
        message_id: str | None = None,
        forwarded: bool = False,
        offer: bool = False,
        more: Mapping[str, object] = NO_FIELDS,
    ) -> None:
        self.sender = sender
        self.to = to
        self.text = text
        self.broadcast = broadcast
        self.message_id = message_id
        self.forwarded = forwarded
        self.offer = offer
        self.more = more

    @classmethod
    def read(cls, payload: Mapping[str, Any]) -> FileRequest:
        """The request of a payload. *Errors*: BadRequest; Refused under ``bad_handle``. Nothing was filed."""
        get = payload.get
        to = get("to")
        if not isinstance(to, str):
            raise Refused(f"not a handle: {quoted(to)}", "bad_handle")
        sender, text = get("from"), get("text")
        if not isinstance(sender, str) or not isinstance(text, str):
            raise BadRequest("comm.file needs from, to and text, each a string; nothing was filed")
        check_sender(sender)
        broadcast, forwarded, offer = get("broadcast", False), get("forwarded", False), get("offer", False)
        if not (isinstance(broadcast, bool) and isinstance(forwarded, bool) and isinstance(offer, bool)):
            raise BadRequest("broadcast, forwarded and offer are true or false; nothing was filed")
        if "sotbus" not in payload:
            return cls(sender, to, text, broadcast, None, forwarded, offer)
        more = check_fields(payload["sotbus"])
        return cls(sender, to, text, broadcast, more.pop("id", None), forwarded, offer, more)

    def payload(self) -> dict[str, Any]:
        """What is sent. Older releases ignore ``offer`` and ``sotbus``."""
        payload: dict[str, Any] = {"from": self.sender, "to": self.to, "text": self.text, "broadcast": self.broadcast}
        if self.forwarded:
            payload["forwarded"] = True
        if self.offer:
            payload["offer"] = True
        if self.message_id is not None or self.more:
            payload["sotbus"] = {**self.more} if self.message_id is None else {"id": self.message_id, **self.more}
        return payload

    def attested_by(self, node: str | None) -> FileRequest:
        """The same message without an origin that its caller cannot attest: only a sender's own node knows who it is.

        :param node: the node that has sent the request, None for a session.
        """
        origin = self.more.get("origin")
        if origin is None or (isinstance(origin, dict) and origin["node"] == node):
            return self
        more = {key: value for key, value in self.more.items() if key != "origin"}
        return FileRequest(
            self.sender, self.to, self.text, self.broadcast, self.message_id, self.forwarded, self.offer, more
        )

    def handed_on(self, *, offer: bool = False) -> FileRequest:
        """The same message for another node, marked so that it is not handed on, or offered, without end."""
        return FileRequest(self.sender, self.to, self.text, self.broadcast, self.message_id, True, offer, self.more)


class JoinRequest:
    """Declares the handle of a row's session; with an empty ``workspace_id``, asks whether a handle is free.

    :param own_row: the row that the node gave to the session that asks, whose handle is not another's.
    """

    __slots__ = ("handle", "own_row", "workspace_id")

    def __init__(self, workspace_id: str, handle: str, own_row: str = "") -> None:
        self.workspace_id = workspace_id
        self.handle = handle
        self.own_row = own_row

    @classmethod
    def read(cls, payload: Mapping[str, Any]) -> JoinRequest:
        """The request of a payload. *Errors*: BadRequest."""
        workspace_id, handle = payload.get("workspace_id"), payload.get("handle")
        if not isinstance(workspace_id, str) or not isinstance(handle, str):
            raise BadRequest("agent.join needs workspace_id and handle, each a string")
        more = payload.get("sotbus")
        own_row = more.get("row") if isinstance(more, dict) else None
        return cls(workspace_id, handle, own_row if isinstance(own_row, str) else "")

    def payload(self) -> dict[str, Any]:
        """What is sent. Other daemons ignore ``sotbus``."""
        payload: dict[str, Any] = {"workspace_id": self.workspace_id, "handle": self.handle}
        if self.own_row:
            payload["sotbus"] = {"row": self.own_row}
        return payload


class RowRequest:
    """Asks for a row for a process of this box, by its id and start tick: its handle is live while it lives."""

    __slots__ = ("pid", "start")

    def __init__(self, pid: int, start: int) -> None:
        self.pid = pid
        self.start = start

    @classmethod
    def read(cls, payload: Mapping[str, Any]) -> RowRequest:
        """The request of a payload. *Errors*: BadRequest."""
        pid, start = payload.get("pid"), payload.get("start")
        if type(pid) is not int or type(start) is not int:
            raise BadRequest("sotbus.row needs pid and start, each a whole number")
        return cls(pid, start)

    def payload(self) -> dict[str, Any]:
        return {"pid": self.pid, "start": self.start}
