"""The sending of notifications through the wakers that can notify the person.

Nothing here is stored. A notification only points to mail or to a state that the person can also see in ``sotbus top``.
"""

from __future__ import annotations

import time
from collections import deque
from typing import TYPE_CHECKING, Protocol

import trio

from sotbus.comm.session.budget import PAUSE_REASONS, SPENT
from sotbus.errors import SotbusError
from sotbus.node.notices import OVERDUE
from sotbus.node.notify.digest import BLOCKED, MAIL, PAUSED, STALLED, Alert, Digest
from sotbus.plugin.protocols import Notification
from sotbus.text import ago, bounded
from sotbus.wire.message import is_from_node, shown
from sotbus.wire.results import NotifierStatus

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from sotbus.node.log.log import EventLog
    from sotbus.node.values import Dispatch, Outgoing

GATHER_S = 2.0
"""Seconds that the first event of a burst waits for the others."""

GAP_S = 30.0
"""Minimum time between two notifications, in seconds. The events in between are merged."""

RETRY_S = (10.0, 60.0, 300.0)
"""The delay before each retry of a failed notification, in seconds."""

CHECK_S = 3.0
"""Timeout for one call of a waker's ``check_notify``, in seconds."""

REMEMBERED = 256
"""The number of message IDs that are kept, so that a sender's retry causes no second notification."""

TEST = "test"

MAX_WHY = 200
"""Maximum length of the words in which another node describes a stall, in characters."""

EVENTS = {BLOCKED: BLOCKED, SPENT: PAUSED}
"""The causes of a stall that have their own kind of event."""


class NotifyingWaker(Protocol):
    """The optional members of a :class:`~sotbus.plugin.protocols.Waker` that notify the person."""

    async def notify(self, notification: Notification) -> None: ...

    async def check_notify(self) -> Sequence[SotbusError]: ...


class NotifierQueue:
    """The events that wait for one waker, and the outcome of its last notification. Trio thread only."""

    def __init__(self, name: str, waker: NotifyingWaker, node: str, log: EventLog) -> None:
        self._name = name
        self._waker = waker
        self._node = node
        self._log = log
        self._digest = Digest()
        self._due = trio.Event()
        self._sent = 0
        self._failure: tuple[float, SotbusError] | None = None

    def add(self, alert: Alert) -> None:
        self._digest.add(alert)
        self._due.set()

    async def run(self) -> None:
        """Log what is wrong with the waker's settings, and then send notifications until cancelled."""
        status = await self.status()
        if status.problem or status.warning:
            why = status.problem or status.warning
            self._log.warning("check notifications", plugin=self._name, error=why, hint=status.hint)
        async with trio.open_nursery() as nursery:
            while True:
                await self._due.wait()
                await trio.sleep(GATHER_S)
                notification = self._digest.notification(self._node)
                self._digest, self._due = Digest(), trio.Event()
                if await self.send(notification):
                    nursery.start_soon(self._retry, notification)
                await trio.sleep(GAP_S - GATHER_S)

    async def _retry(self, notification: Notification) -> None:
        """Retry a failed notification. Later ones do not wait for this, since other destinations may work."""
        for delay_s in RETRY_S:
            await trio.sleep(delay_s)
            if await self.send(notification) is None:
                return

    async def send(self, notification: Notification) -> SotbusError | None:
        """Try once to send a notification. Return the error if that fails."""
        try:
            await self._waker.notify(notification)
        except SotbusError as error:
            failure = error
        else:
            self._sent, self._failure = self._sent + 1, None
            self._log.info("notified", plugin=self._name)
            return None
        self._failure = time.time(), failure
        self._log.warning("notification failed", plugin=self._name, error=str(failure))
        return failure

    async def status(self) -> NotifierStatus:
        """Report what is wrong with the waker's settings, or else why its last notification failed."""
        status = NotifierStatus(name=self._name, sent=self._sent)
        try:
            with trio.fail_after(CHECK_S):
                warnings = await self._waker.check_notify()
        except trio.TooSlowError:
            warnings = [SotbusError(f"its settings could not be checked within {CHECK_S:g}s")]
        except SotbusError as error:
            status.update(problem=str(error), hint=error.hint)
            return status
        hints = [warning.hint for warning in warnings]
        if warnings:
            status.update(warning="; ".join(map(str, warnings)))
        if self._failure is not None:
            at, failure = self._failure
            status.update(problem=f"the last notification failed {ago(int(time.time() - at))}: {failure}")
            hints.insert(0, failure.hint)
        status.update(hint="; ".join(filter(None, hints)))
        return status


class Notifications:
    """The subscriber of the events that concern the person. Its methods for events neither block nor raise.

    Each waker has its own queue, so one that fails delays no other.

    :param wakers: pairs of name and waker.
    :param is_for_person: returns whether a message was filed in the person's inbox on this node.
    :param with_text: the config's ``notify.text``.
    """

    def __init__(
        self,
        wakers: Sequence[tuple[str, NotifyingWaker]],
        node: str,
        is_for_person: Callable[[Dispatch], bool],
        log: EventLog,
        *,
        with_text: bool,
    ) -> None:
        self._queues = [NotifierQueue(name, waker, node, log) for name, waker in wakers]
        self._node = node
        self._is_for_person = is_for_person
        self._with_text = with_text
        self._recent: deque[str] = deque(maxlen=REMEMBERED)

    @property
    def is_on(self) -> bool:
        """Whether any waker notifies the person."""
        return bool(self._queues)

    def filed(self, new: Outgoing, sent: Dispatch) -> None:
        """Notify the person of a message in their inbox, unless it is quiet or its sender's node has done so."""
        if not self._queues or not self._is_for_person(sent) or new.fields.get("quiet"):
            return
        if sent.message_id and sent.message_id in self._recent:
            return
        self._recent.append(sent.message_id)
        notice, text = new.fields.get("notice"), new.text if self._with_text else ""
        if not (is_from_node(new.fields) and isinstance(notice, dict)):
            self._add(Alert(MAIL, sent.name, "sent you a message", text))
        elif notice.get("notified") is True:
            return
        elif notice.get("kind") == PAUSED:
            self.stalled(SPENT, f"{notice.get('name')} on {new.sender.node}", f"is {PAUSE_REASONS[SPENT]}")
        elif notice.get("kind") == STALLED:
            count, why = notice.get("count"), shown(str(notice.get("why"))[:MAX_WHY])
            others = f" (and {count - 1} more)" if isinstance(count, int) and count > 1 else ""
            self.stalled(str(notice.get("cause")), f"{notice.get('name')} on {new.sender.node}", why + others)
        elif notice.get("kind") == OVERDUE:
            self.stalled(OVERDUE, f"{notice.get('name')} on {new.sender.node}", "has had no answer by its deadline")
        else:
            self._add(Alert(MAIL, sent.name, f"sent you a notice ({bounded(str(notice.get('kind')))})", text))

    def stalled(self, cause: str, name: str, why: str) -> None:
        """Notify the person of a stall. ``why`` follows the name, and is shown whatever ``notify.text`` says."""
        self._add(Alert(EVENTS.get(cause, STALLED), name, why))

    async def run(self) -> None:
        """Send notifications until cancelled."""
        async with trio.open_nursery() as nursery:
            for queue in self._queues:
                nursery.start_soon(queue.run)
            await trio.sleep_forever()

    async def report(self, *, test: bool) -> list[NotifierStatus]:
        """Return the status of each waker.

        :param test: first send a test notification through each, at once and without retries.
        """
        notification = Notification(f"sotbus on {self._node}: test", "Notifications from this node work.", (TEST,))
        found: dict[NotifierQueue, NotifierStatus] = {}

        async def ask(queue: NotifierQueue) -> None:
            failure = await queue.send(notification) if test else None
            found[queue] = status = await queue.status()
            if failure is not None:
                status.update(problem=str(failure))

        async with trio.open_nursery() as nursery:
            for queue in self._queues:
                nursery.start_soon(ask, queue)
        return [found[queue] for queue in self._queues]

    def _add(self, alert: Alert) -> None:
        for queue in self._queues:
            queue.add(alert)
