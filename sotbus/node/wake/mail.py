"""What mail of a session would wake it. For worker threads; nothing is locked, and no cursor moves (facts 13)."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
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
        return tuple(_size(box.path) for box in self._boxes(session))

    def waiting(self, session: Known, woken: Mapping[str, int], agents: Mapping[str, Any]) -> Waiting | None:
        """What waits; None for nothing.

        :param woken: how many lines each mailbox had at the last wake.
        :param agents: the registry's entries, which show whether a handle is still the session's.

        *Errors*: SotbusError where a mailbox cannot be read.
        """
        boxes = [box for box in self._boxes(session) if box.owner is None or holds(session, box.owner, agents)]
        several = list(map(_peek, boxes))
        if not has_news(boxes, several, {}):
            return None
        count = sum(reading.unread(seen, box.key) for box, seen in zip(boxes, several, strict=True))
        return Waiting(count, line_counts(boxes, several), has_news(boxes, several, woken))

    def _boxes(self, session: Known) -> list[Mailbox]:
        record = self._reconciler.cached(session)
        services = self._services.all_held_by(session.process)
        if session.shared:
            services = [name for name in services if record and name in record.services]
        keys = {
            HANDLE: dict.fromkeys([session.handle, *(record.handles.values() if record else ())]),
            INSTANCE: (str(session.instance), record.former if record else ""),
            SERVICE: services,
        }
        return [Mailbox(self._clients[kind], key) for kind, several in keys.items() for key in several if key]


def holds(session: Known, handle: str, agents: Mapping[str, Any]) -> bool:
    """Whether a handle is listed, and not as another session's."""
    entry = entry_of(agents, handle)
    return entry is not None and text_of(entry, "instance") in ("", str(session.instance))


def request_notice(record: Record, waiting: Waiting) -> None:
    """Make a working session's next tool hook check for mail, unless the agent has been told. Best effort."""
    if record.gate and (
        not record.told or any(waiting.totals.get(name, 0) > told for name, told in record.told.items())
    ):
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
