"""The choice of the node that notifies the person of a message.

That is the inbox's node. But if the message must wait, it is the sender's node, which then marks the message as
``notified``. If its notifications fail, it sends the message unmarked, and drops its alert once the other node has one.
"""

from __future__ import annotations

import json
import time
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from sotbus.errors import SotbusError
from sotbus.machine.threads import run_in_thread
from sotbus.supervision.notify import wording
from sotbus.supervision.notify.table import REMEMBERED
from sotbus.wire.address import parse
from sotbus.wire.label import HUMAN
from sotbus.wire.message import NOTIFIED, is_from_node

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.links.routing import Router
    from sotbus.state.store.store import Store
    from sotbus.state.values import Dispatch, Outgoing, Sender
    from sotbus.supervision.notices import Notices
    from sotbus.supervision.notify.notifications import Notifications


class MailAlerts:
    """The pipeline's :class:`~sotbus.core.send.pipeline.Announcer`. It does nothing without a notifier.

    :param with_text: the config's ``notify.text``.
    """

    def __init__(
        self, notifications: Notifications, router: Router, store: Store, notices: Notices, *, with_text: bool
    ) -> None:
        self._notifications = notifications
        self._table = notifications.table
        self._router = router
        self._person = router.recipients.person
        self._store = store
        self._notices = notices
        self._with_text = with_text
        self._thread = trio.CapacityLimiter(1)

    def mark(self, new: Outgoing, message_id: str) -> Outgoing:
        if not new.sender.is_remote and self._notifications.covers(message_id):
            return replace(new, fields={**new.fields, NOTIFIED: True})
        return new

    async def sent(self, new: Outgoing, sent: Dispatch) -> Dispatch:
        if not self._notifications.is_on:
            return sent
        if self._person.name and self._person.has_received(sent):
            has_alert = self._add(sent.message_id, new.sender, new.fields, new.text)
            sent = sent._replace(is_announced=has_alert)
        elif sent.is_held and self._is_inbox(sent.address):
            self._add(sent.message_id, new.sender, new.fields, new.text)
        elif sent.is_announced:
            self._notifications.withdraw(sent.message_id)
        else:
            return sent
        await self._table.save()
        return sent

    async def failed(self, new: Outgoing) -> None:
        """Notify the person of all notices that wait for their inbox. Only the first of them is ever tried."""
        if not self._notifications.is_on:
            return
        if new.sender.is_remote or not is_from_node(new.fields) or not self._is_inbox(new.to):
            return
        read_pending = partial(self._notices.pending_for, new.to, limit=REMEMBERED // 2)
        with suppress(SotbusError):  # the notice is tried again
            for notice in await run_in_thread(read_pending, self._thread):
                fields = {"origin": new.fields["origin"], "notice": json.loads(notice.fields)}
                self._add(notice.message_id, new.sender, fields, notice.text)
        await self._table.save()

    def _add(self, message_id: str, sender: Sender, fields: Mapping[str, Any], text: str) -> bool:
        """Add the alert for a message, unless it has or needs none. Return whether this node has one for it."""
        notice = fields.get("notice", {}) if is_from_node(fields) else {}
        is_own = not sender.is_remote or fields.get("same_user") is True
        if fields.get("quiet") or notice.get(NOTIFIED) is True or (is_own and fields.get(NOTIFIED)):
            return False
        at = self._table.added_at.get(message_id)
        if at is None or (not notice and time.time() - at > self._store.kept_s):  # a sender may use its ID again
            alert = wording.mail(sender, notice, text if self._with_text else "", is_own=is_own)
            self._notifications.add(message_id, alert)
        return True

    def _is_inbox(self, text: str) -> bool:
        """Check whether an address is the configured inbox, or the inbox on another of this user's nodes."""
        if text in (self._router.full_inbox_address(), self._person.address):
            return True
        with suppress(SotbusError):
            address = parse(text)
            name, node = str(address.recipient), address.node
            is_named = name.lower() == HUMAN or self._person.is_called(name)
            far = self._router.nodes.explicit(address) if is_named and node else None
            if far is not None and (peer := self._router.links.peers.get(far.node)) is not None and peer.same_user:
                # Behind a hub, only a node's full name can show that it is another user's.
                named = str(far.address).partition("@")[2]
                return "." not in named or named == peer.name or self._router.nodes.spokes.is_own(named)
        return False
