"""What mail of a session would wake it. For worker threads; nothing is locked, and no cursor moves."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import starmap
from typing import TYPE_CHECKING, Any

from sotbus.comm.own_mail import Mailbox
from sotbus.comm.registry import entry_of, text_of
from sotbus.errors import SotbusError
from sotbus.node.wake.backlog import Backlog, backlog_of
from sotbus.resolve.local import HANDLE, INSTANCE, SERVICE
from sotbus.wire import message

if TYPE_CHECKING:
    from sotbus.comm.client import Client
    from sotbus.comm.session.record import Record
    from sotbus.node.recipients.instances import Known
    from sotbus.node.recipients.reconciler import Reconciler
    from sotbus.node.recipients.services import Services


@dataclass(frozen=True)
class Waiting:
    """Unread mail that asks for attention.

    :param count: of the messages, all mailboxes together.
    :param totals: how many lines each mailbox has, by its key.
    :param is_new: whether any of it was filed after the last wake.
    """

    count: int
    totals: Mapping[str, int]
    is_new: bool


class SessionMail:
    """The mailboxes of this node's sessions: those of a session's handles, ID and services count as one.

    :param clients: of the folder of each kind of mailbox.
    """

    def __init__(self, clients: Mapping[str, Client], services: Services, reconciler: Reconciler) -> None:
        self.clients = clients
        self._services = services
        self._reconciler = reconciler
        self._backlogs: dict[str, Backlog] = {}

    def record(self, session: Known) -> Record | None:
        return self._reconciler.current(session)

    def last_record(self, session: Known) -> Record | None:
        """As :meth:`record`, up to a few seconds old. No I/O."""
        return self._reconciler.cached(session)

    def mailboxes(self, session: Known) -> list[Mailbox]:
        """A session's mailboxes, also those of handles that it may have lost (:func:`holds`). No I/O."""
        return list(starmap(Mailbox, self._keys(session)))

    def paths(self, session: Known) -> tuple[str, ...]:
        """The paths of a session's mailboxes. No I/O."""
        return tuple(client.folder.inbox(key) for client, key in self._keys(session))

    def version(self) -> object:
        """Return a value that changes whenever :meth:`paths` may have another result for the same session."""
        return self._services.version, self._reconciler.version

    def forget(self, path: str) -> None:
        """No session reads this mailbox any more."""
        self._backlogs.pop(path, None)

    def waiting(self, session: Known, woken: Mapping[str, int], agents: Mapping[str, Any]) -> Waiting | None:
        """What waits; None for nothing.

        :param woken: how many lines each mailbox had at the last wake.
        :param agents: the registry's entries, which show whether a handle is still the session's.

        *Errors*: SotbusError where a mailbox cannot be read.
        """
        boxes = [box for box in self.mailboxes(session) if box.owner is None or holds(session, box.owner, agents)]
        found = {box.name: self._backlog(box) for box in boxes}
        now = message.stamp(self.clients[INSTANCE].clock())
        if not any(one.asks(now) for one in found.values()):
            return None
        is_new = any(one.asks(now, woken.get(name, 0)) for name, one in found.items())
        return Waiting(sum(one.unread for one in found.values()), {k: one.total for k, one in found.items()}, is_new)

    def _backlog(self, box: Mailbox) -> Backlog:
        try:
            found = self._backlogs[box.path] = backlog_of(box, self._backlogs.get(box.path))
        except OSError as error:
            raise SotbusError(f"cannot read the mailbox ({error.strerror}): {box.path}") from error
        return found

    def _keys(self, session: Known) -> list[tuple[Client, str]]:
        clients, record = self.clients, self._reconciler.cached(session)
        keys = [(clients[HANDLE], session.handle)] if session.handle else []
        keys.append((clients[INSTANCE], str(session.instance)))
        if record is not None:
            keys += [(clients[HANDLE], handle) for handle in record.handles.values() if handle != session.handle]
            keys += [(clients[INSTANCE], record.former)] if record.former else []
        for name in self._services.all_held_by(session.process):
            if not session.shared or (record and name in record.services):
                keys.append((clients[SERVICE], name))
        return keys


def holds(session: Known, handle: str, agents: Mapping[str, Any]) -> bool:
    """Whether a handle is listed, and not as another session's."""
    entry = entry_of(agents, handle)
    if entry is None or text_of(entry, "instance") in ("", str(session.instance)):
        return entry is not None
    # After a /clear on a full disk, the entry still has the process's previous ID.
    return bool(session.harness and session.process and session.process[:2] == (entry.get("pid"), entry.get("start")))


def request_notice(record: Record, waiting: Waiting) -> None:
    """Make a working session's next tool hook check for mail, unless the agent has been told. Best effort."""
    if record.gate and any(total > record.told.get(name, 0) for name, total in waiting.totals.items()):
        past_s = time.time() - 60
        with suppress(OSError, ValueError):
            os.utime(record.gate, (past_s, past_s), follow_symlinks=False)
