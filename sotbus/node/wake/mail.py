"""What mail of a session would wake it. For worker threads; nothing is locked, and no cursor moves."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import starmap
from typing import TYPE_CHECKING, Any

from sotbus.comm import cursor, offset_hint, reading
from sotbus.comm.attention import has_news, line_counts
from sotbus.comm.own_mail import Mailbox
from sotbus.comm.registry import entry_of, text_of
from sotbus.comm.snapshot import snapshot_of
from sotbus.errors import SotbusError
from sotbus.resolve.local import HANDLE, INSTANCE, SERVICE

if TYPE_CHECKING:
    from sotbus.comm.client import Client
    from sotbus.comm.session.record import Record
    from sotbus.comm.snapshot import Snapshot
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
        self._clients = clients
        self._services = services
        self._reconciler = reconciler

    def record(self, session: Known) -> Record | None:
        return self._reconciler.current(session)

    def sizes(self, session: Known) -> tuple[int, ...]:
        """The sizes of a session's mailboxes, which change with each filing. It takes a microsecond for each."""
        return tuple(_size(client.folder.inbox(key)) for client, key in self._keys(session))

    def waiting(self, session: Known, woken: Mapping[str, int], agents: Mapping[str, Any]) -> Waiting | None:
        """What waits; None for nothing.

        :param woken: how many lines each mailbox had at the last wake.
        :param agents: the registry's entries, which show whether a handle is still the session's.

        *Errors*: SotbusError where a mailbox cannot be read.
        """
        named = starmap(Mailbox, self._keys(session))
        boxes = [box for box in named if box.owner is None or holds(session, box.owner, agents)]
        several = list(map(_peek, boxes))
        if not has_news(boxes, several, {}):
            return None
        count = sum(reading.unread(seen, box.key) for box, seen in zip(boxes, several, strict=True))
        return Waiting(count, line_counts(boxes, several), has_news(boxes, several, woken))

    def _keys(self, session: Known) -> list[tuple[Client, str]]:
        clients, record = self._clients, self._reconciler.cached(session)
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


def _peek(box: Mailbox) -> Snapshot:
    folder = box.client.folder
    try:
        return snapshot_of(box.path, cursor.read(folder.cursor(box.key)), offset_hint.read(folder, box.key))
    except OSError as error:
        raise SotbusError(f"the mailbox {box.path} cannot be read: {error.strerror}") from error


def _size(path: str) -> int:
    try:
        return os.stat(path).st_size
    except OSError:
        return 0
