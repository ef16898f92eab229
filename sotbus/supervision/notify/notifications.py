"""The sending of notifications through the wakers that can notify the person.

An alert is stored until each waker has sent it, so it outlasts a restart and an outage (docs/adr/0018-apprise.md).
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

import trio

from sotbus.errors import SotbusError
from sotbus.machine.text import ago, counted
from sotbus.protocols import Notification
from sotbus.state.messages.lines import new_ulid
from sotbus.supervision.notify import wording
from sotbus.supervision.notify.digest import AlertKind, merge
from sotbus.supervision.notify.table import NotifierFailure
from sotbus.wire.message import to_valid_unicode
from sotbus.wire.results import NotifierStatus

if TYPE_CHECKING:
    from sotbus.state.log.log import EventLog
    from sotbus.supervision.notify.digest import Alert
    from sotbus.supervision.notify.table import AlertTable

GATHER_S = 2.0
"""Seconds that the first event of a burst waits for the others."""

GAP_S = 30.0
"""Minimum time between two notifications, in seconds. The events in between are merged."""

RETRY_S = (10.0, 30.0, *[60.0] * 60, 300.0)
"""The delay before each retry of a notification that has reached nobody, in seconds. The last one repeats."""

COMPLETE_S = (10.0, 60.0, 300.0)
"""The delay before each retry of a notification that has missed only some destinations, in seconds."""

CHECK_S = 3.0
"""Timeout for one call of a waker's ``check_notify``, in seconds."""

FINISH_S = 3.0
"""Seconds that a stopping node waits for a notification under way. The next node would send it again."""

PARTLY_SENT = "partly_sent"
"""The error code with which a waker says that a notification has reached some of its destinations."""


def build_test(node: str) -> Notification:
    """Build the notification that tests a destination."""
    return Notification(f"sotbus on {node}: test", "Notifications from this node work.", (AlertKind.TEST.value,))


class NotifyingWaker(Protocol):
    """The optional members of a :class:`~sotbus.protocols.Waker` that notify the person."""

    async def notify(self, notification: Notification) -> None: ...

    async def check_notify(self) -> Sequence[SotbusError]: ...


NamedWakers = Sequence[tuple[str, NotifyingWaker]]


class NotifierQueue:
    """The sender of one waker's notifications. Trio thread only.

    While the waker fails, only its last notification is retried. The earlier alerts follow the first success, merged.
    """

    def __init__(self, name: str, waker: NotifyingWaker, table: AlertTable, node: str, log: EventLog) -> None:
        self._name = name
        self._waker = waker
        self._table = table
        self._node = node
        self._log = log
        self._due = trio.Event()
        self._sent = 0
        self._inherited = set(table.unsent(name))
        self._failed: set[str] = set()  # the alerts that have been tried since the last success
        self._sending = trio.Lock()

    def look_now(self) -> None:
        """Send the new alerts soon."""
        self._due.set()

    async def run(self) -> None:
        """Log what is wrong with the waker's settings, and then send notifications until cancelled."""
        status = await self.status()
        if status.problem or status.warning:
            why = status.problem or status.warning
            self._log.warning("check notifications", plugin=self._name, error=why, hint=status.hint)
        alerts: Mapping[str, Alert] = {}
        self._failed, retries, free_at = set(), 0, -math.inf
        async with trio.open_nursery() as nursery:
            while True:
                self._due = trio.Event()
                if self._table.unsent(self._name).keys() - self._failed:
                    self._due.set()
                with trio.move_on_after(RETRY_S[min(retries, len(RETRY_S) - 1)] if self._failed else math.inf):
                    await self._due.wait()
                if self._due.is_set():
                    await trio.sleep_until(max(trio.current_time() + GATHER_S, free_at))
                async with self._sending:
                    if not (unsent := self._table.unsent(self._name)):
                        self._failed.clear()
                        continue
                    new = self._untried()
                    if new or not alerts.keys() <= unsent.keys():  # the inbox's node may have taken one over
                        alerts = new or unsent
                        retries = 0
                        notification = merge(alerts.values(), self._node)
                    else:
                        retries += 1
                    failure = await self.send(notification, alerts)
                if failure is None or not retries:
                    free_at = trio.current_time() + GAP_S
                if failure is not None and failure.code == PARTLY_SENT:
                    nursery.start_soon(self._complete, notification)

    def _untried(self) -> dict[str, Alert]:
        return {key: alert for key, alert in self._table.unsent(self._name).items() if key not in self._failed}

    async def send_untried(self) -> None:
        """Try once to send the alerts that :meth:`run` has not tried. If that fails, they still count as untried."""
        async with self._sending:
            if alerts := self._untried():
                await self.send(merge(alerts.values(), self._node), alerts)
                self._failed.difference_update(alerts)

    async def _complete(self, notification: Notification) -> None:
        """Retry a notification that has missed some destinations. The person has it, so this may give up."""
        for delay_s in COMPLETE_S:
            await trio.sleep(delay_s)
            if await self.send(notification) is None:
                return

    async def send(self, notification: Notification, keys: Collection[str] = ()) -> SotbusError | None:
        """Try once to send a notification of the alerts with these keys. Return the error if that fails.

        *Cancellation*: the attempt goes on for ``FINISH_S``.
        """
        attempt, failure = trio.CancelScope(shield=True), None

        async def limit() -> None:
            try:
                await trio.sleep_forever()
            finally:
                attempt.deadline = trio.current_time() + FINISH_S

        async with trio.open_nursery() as nursery:
            nursery.start_soon(limit)
            with attempt:
                try:
                    await self._waker.notify(notification)
                except SotbusError as error:
                    failure = error
                self._record(keys, failure)
            nursery.cancel_scope.cancel()
        await self._table.save()
        return failure

    def _record(self, keys: Collection[str], failure: SotbusError | None) -> None:
        if failure is None or failure.code == PARTLY_SENT:
            self._table.finish(keys, self._name)
            self._failed.clear()
            self.look_now()
        else:
            self._failed.update(keys)
        if failure is None:
            self._sent += 1
            self._table.set_failure(self._name, None)
            self._log.info("notified", plugin=self._name)
        else:
            error, hint = to_valid_unicode(str(failure)), to_valid_unicode(failure.hint)
            self._table.set_failure(self._name, NotifierFailure(time.time(), error, hint))
            self._log.warning("notification failed", plugin=self._name, error=error)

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
        if count := len(self._inherited.intersection(self._table.unsent(self._name))):
            warnings = [
                *warnings,
                SotbusError(f"{counted(count, 'notification')} from before the restart not sent yet"),
            ]
        hints = [warning.hint for warning in warnings]
        if warnings:
            status.update(warning="; ".join(map(str, warnings)))
        if (failure := self._table.failures.get(self._name)) is not None:
            age = ago(max(0, int(time.time() - failure.at)))
            status.update(problem=f"the last notification failed {age}: {failure.error}")
            hints.insert(0, failure.hint)
        status.update(hint="; ".join(filter(None, hints)))
        return status


class Notifications:
    """The subscriber of the events that concern the person. Its methods for events neither block nor raise.

    Each waker has its own queue, so one that fails delays no other.

    :param wakers: pairs of name and waker.
    :param look: returns the wakers that are configured now. It is called before each report.
    """

    def __init__(
        self,
        wakers: NamedWakers,
        table: AlertTable,
        node: str,
        log: EventLog,
        look: Callable[[], Awaitable[NamedWakers]] | None = None,
    ) -> None:
        self.table = table
        self._node = node
        self._log = log
        self._look = look
        self._replaced = trio.Event()
        self._build_queues(wakers)

    def _build_queues(self, wakers: NamedWakers) -> None:
        self._names = [name for name, _ in wakers]
        self.table.keep_wakers(self._names)
        self._queues = [NotifierQueue(name, waker, self.table, self._node, self._log) for name, waker in wakers]

    def use(self, wakers: NamedWakers) -> None:
        """Change to these wakers, unless they are in use. Unsent alerts are treated as at a restart."""
        if [name for name, _ in wakers] != self._names:
            self._build_queues(wakers)
            self._replaced.set()
            self._log.info("notifiers changed", plugin=", ".join(self._names) or "none")

    @property
    def is_on(self) -> bool:
        """Whether any waker notifies the person."""
        return bool(self._queues)

    def add(self, key: str, alert: Alert) -> None:
        """Notify the person of an event. The caller has it stored; see :class:`AlertTable`."""
        if self._queues:
            self.table.add(key, alert, self._names)
        for queue in self._queues:
            queue.look_now()

    def stalled(self, cause: str, name: str, why: str) -> None:
        """Notify the person of a stall. ``why`` follows the name, and is shown whatever ``notify.text`` says."""
        self.add(new_ulid(time.time(), self._node), wording.stall(cause, name, why))

    def covers(self, key: str) -> bool:
        """Check whether an alert has been sent, or waits for a waker that works."""
        return key in self.table.added_at and not all(self.table.is_stuck(key, name) for name in self._names)

    def withdraw(self, key: str) -> None:
        """Drop an alert if it has not been sent, because another node sends it."""
        self.table.finish([key], *self._names)

    async def run(self) -> None:
        """Send notifications until cancelled."""
        while True:
            self._replaced = trio.Event()
            async with trio.open_nursery() as nursery:
                for queue in self._queues:
                    nursery.start_soon(queue.run)
                await self._replaced.wait()
                nursery.cancel_scope.cancel()

    async def send_untried(self) -> None:
        """Send the new alerts at once, even if :meth:`run` is failing."""
        async with trio.open_nursery() as nursery:
            for queue in self._queues:
                nursery.start_soon(queue.send_untried)

    async def report(self, *, test: bool) -> list[NotifierStatus]:
        """Return the status of each waker.

        :param test: first send a test notification through each, at once and without retries.
        """
        if self._look is not None:
            self.use(await self._look())
        queues, notification = self._queues, build_test(self._node)
        found: dict[NotifierQueue, NotifierStatus] = {}

        async def ask(queue: NotifierQueue) -> None:
            failure = await queue.send(notification) if test else None
            found[queue] = status = await queue.status()
            if failure is not None:
                status.update(problem=str(failure))

        async with trio.open_nursery() as nursery:
            for queue in queues:
                nursery.start_soon(ask, queue)
        return [found[queue] for queue in queues]
