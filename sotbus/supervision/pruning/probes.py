"""Removal of the throwaway sessions of ``sotbus doctor --probe``, with their mail."""

from __future__ import annotations

import math
import threading
from contextlib import ExitStack
from typing import TYPE_CHECKING

from sotbus.errors import FolderError, InboxBusy
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.machine.files import error_reason
from sotbus.state.filing import removal
from sotbus.state.messages.index import Writes
from sotbus.wire.actions import Farewell
from sotbus.wire.kinds import RecipientKind
from sotbus.wire.operations import PROBE

if TYPE_CHECKING:
    from sotbus.machine.processes import ProcessId
    from sotbus.state.messages.index import MessageIndex
    from sotbus.state.sessions.instances import Instances
    from sotbus.state.store.store import Store
    from sotbus.wire.resolve.directory import RegisteredSession

LOCK_WAIT_S = 2.0
"""Seconds to wait for the lock of a mailbox that is to be removed.

The node's mailbox writer may still hold the lock shortly after it has answered the sender.
"""


def is_probe(name: str) -> bool:
    """Check whether a handle or a label belongs to a test session of ``sotbus doctor --probe``.

    Test handles start with a prefix that contains a colon. A real handle cannot contain a colon.
    """
    return name.startswith(PROBE)


class Probes:
    """The remover of the test sessions that ``sotbus doctor --probe`` registers. Call it from worker threads."""

    def __init__(self, store: Store, instances: Instances, index: MessageIndex) -> None:
        self._store = store
        self._instances = instances
        self._index = index
        self._mutex = threading.Lock()

    def remove(self, caller: ProcessId | None = None) -> None:
        """Remove the test sessions that the process ``caller`` registered, and any whose process has ended.

        *Errors*: SotbusError. A session's mail is removed before the session, so the next call finishes a failed
        removal.
        """
        with self._mutex:
            for session in self._sessions():
                if caller is not None and session.process == caller:
                    self._instances.release(session, Farewell.RELEASED)
            ended = [session for session in self._sessions() if self._instances.has_ended(session.instance, math.inf)]
            for session in ended:
                self._remove_mail(session)
            self._instances.drop(ended)

    def _sessions(self) -> list[RegisteredSession]:
        return [session for session in self._instances.labels.get(PROBE, ()) if is_probe(session.handle)]

    def _remove_mail(self, session: RegisteredSession) -> None:
        folder, key = self._index.clients[RecipientKind.INSTANCE].folder, str(session.instance)
        assert folder.own_manager is not None
        try:
            with folder.own_manager.hold(folder.inbox_lock(key), True, LOCK_WAIT_S), ExitStack() as opened:
                if isinstance(writes := getattr(folder, "manager", None), Writes):
                    writes.done(key, dict(writes.pending()).get(key, -1))  # indexing it would recreate its lock file
                self._index.drop(RecipientKind.INSTANCE, [key])
                removal.remove(folder, [removal.examine(folder, key, None, opened)])
        except LockTimeoutError as error:
            raise InboxBusy(f"cannot remove {folder.inbox(key)}: it is in use") from error
        except OSError as error:
            raise FolderError(f"cannot remove {error.filename or folder.inbox(key)}: {error_reason(error)}") from error
        sql = "DELETE FROM filings WHERE at >= ? AND mailbox = ?"
        self._store.change(lambda database: database.execute(sql, (session.since, key)))
