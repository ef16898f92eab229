"""Reading and sending from the person's inbox in ``sotbus top`` (docs/top.md)."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from sotbus.cli.screen.needs import pasteable_text
from sotbus.client.inbox import PAGE, InboxClient
from sotbus.wire.activity import Activity
from sotbus.wire.address import without_label
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.results import PastMessage

if TYPE_CHECKING:
    from collections.abc import Sequence

    from sotbus.cli.screen.client import TopClient
    from sotbus.wire.results import SendResult, SessionRow

READ_KEPT = 2 * PAGE
"""Number of messages that stay on the screen, uncut, after they were marked as read, so that they can be answered."""


class InboxSender:
    """The person's inbox on this box, in the place of a :class:`sotbus.cli.screen.sender.UserSender`.

    It needs no join, and its mail waits while no ``sotbus top`` runs. *Errors* of all methods: SotbusError.
    """

    def __init__(self, client: TopClient) -> None:
        self._client = client
        self._in_order = asyncio.Lock()
        self._read: dict[str, PastMessage] = {}  # by ID, oldest first

    def owns(self, session: SessionRow) -> bool:
        """Check whether a row of the overview is the inbox."""
        return session.local and session.kind == RecipientKind.SERVICE and session.state == Activity.INBOX

    async def send(self, address: str, text: str) -> SendResult:
        async with self._in_order:
            return await self._client.inbox(lambda inbox: inbox.send(address, text))

    async def reply(self, message_id: str, text: str) -> SendResult:
        async with self._in_order:
            return await self._client.inbox(lambda inbox: inbox.reply(message_id, text))

    async def complete(self, history: Sequence[PastMessage]) -> list[PastMessage]:
        """Replace the unread messages in the inbox's history with the oldest unread ones, which are not cut.

        After a long absence, the history may not reach back to them. Each has its ``number`` for :meth:`mark_read`.
        """
        page = await self._client.inbox(InboxClient.unread)
        unread = [PastMessage(**mail, sender=without_label(mail.from_) if mail.id else "") for mail in page.messages]
        ids = {mail.id for mail in unread if mail.id}
        read = {mail.id: mail for mail in history if not mail.unread and mail.id} | self._read
        rest = [mail for mail in history if not (mail.unread or mail.id)]
        rest += (mail for mail in read.values() if mail.id not in ids)
        for mail in (*rest, *unread):
            mail["text"] = pasteable_text(mail, page.address)
        return sorted([*rest, *unread], key=lambda mail: (mail.at, mail.id))

    async def mark_read(self, shown: Sequence[PastMessage]) -> None:
        """Mark the unread messages from :meth:`complete` as read."""
        last = max(mail["number"] for mail in shown)
        await self._client.inbox(lambda inbox: inbox.mark_read(last))
        self._read |= {mail.id: PastMessage(**{**mail, "unread": False}) for mail in shown if mail.id}
        self._read = dict(list(self._read.items())[-READ_KEPT:])
