"""The guards (:mod:`sotbus.plugin.guard`) of the objects that a node uses: deliveries, transports, wakers, schedulers.

Commands that append import this module, so trio is imported only inside async methods.
"""

from __future__ import annotations

import contextvars
import copy
import dataclasses
import json
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext
from functools import partial
from types import MethodType
from typing import TYPE_CHECKING, Any, TypeVar, cast

from sotbus.errors import BadRequest, ConfigError, PluginError, SotbusError
from sotbus.machine.text import seconds
from sotbus.plugin import locations
from sotbus.plugin.error_text import error_hint, flatten, one_line
from sotbus.plugin.faults import UNKNOWN, Fault
from sotbus.plugin.guard import Guard, Misbehaved
from sotbus.protocols import (
    BoxFacts,
    Delivery,
    Destination,
    Filing,
    Inbound,
    JobOutcome,
    JobStatus,
    Notification,
    OutcomeUnknownError,
    Receipt,
    Scheduler,
    Submitter,
    Transport,
    WakeOutcome,
    Waker,
    member,
)
from sotbus.wire.message import to_valid_unicode

if TYPE_CHECKING:
    import trio

    from sotbus.config.peers import Peer
    from sotbus.plugin.faults import Report
    from sotbus.plugin.link_delivery import LinkDelivery

Inner = TypeVar("Inner")
Answer = TypeVar("Answer")

WAKE_S = 30.0
"""Time limit of a waker's ``wake``, ``check`` and ``notify``, in seconds."""

LATE_S = 0.15
"""Seconds for which ``deliver`` may exceed its deadline. The node's own limit for a send is slightly longer."""

FAIR_S = 1.0
"""A timeout is the plugin's fault only if the call had this many seconds, and the timer was no later than that."""

HANGS_HINT = "in the plugin, give that call a timeout"

UNWIND_S = 0.05
"""Seconds that a cancelled call has to end before it is left running."""

SERVING_S = 5.0
"""Seconds for which a restarted ``serve`` must run to count as working again."""


class _AsyncGuard(Guard[Inner]):
    """The base class of the wrappers around objects that work on trio."""

    async def _within(self, method: str, limit_s: float, call: Callable[[], Awaitable[Answer]]) -> Answer:
        """Await a call for at most ``limit_s`` seconds, even if it ignores cancellation, as one in a thread does.

        *Errors*: those of the call; Misbehaved if the plugin had enough time (``FAIR_S``); else OutcomeUnknownError.
        """
        import trio

        scope, over = trio.CancelScope(), trio.Event()
        answers: list[Answer] = []
        errors: list[BaseException] = []

        async def run() -> None:
            try:
                with scope:
                    answers.append(await call())
            except BaseException as error:
                errors.append(error)
            over.set()

        deadline = trio.current_time() + limit_s + LATE_S
        trio.lowlevel.spawn_system_task(run, context=contextvars.copy_context())
        cancelled: list[trio.Cancelled] = []
        try:
            with trio.move_on_at(deadline) if limit_s < math.inf else nullcontext():  # a scope is costly
                await over.wait()
        except trio.Cancelled as error:
            cancelled.append(error)
        late_s = trio.current_time() - deadline
        if not over.is_set():
            scope.cancel()
            with trio.move_on_after(UNWIND_S, shield=True):
                await over.wait()
        if errors:
            raise errors.pop()
        if answers:
            return answers[0]
        if late_s < 0:  # otherwise the caller's limit may have expired too, but this one names the plugin
            raise cancelled.pop()
        problem = f"timed out after {seconds(round(limit_s, 1))}"
        if late_s < FAIR_S <= limit_s:
            raise Misbehaved(Fault.of(self.plugin, method, problem, self.inner, HANGS_HINT))
        raise OutcomeUnknownError(f"{self.plugin}: {method} {problem}{UNKNOWN}")

    async def _serve(self, method: str, serve: Callable[[], Awaitable[None]]) -> None:
        """Run a ``serve`` method. Any error is a fault, because the node receives nothing until it is restarted."""
        self.faults.end(self.plugin, method, after_s=SERVING_S)
        try:
            await serve()
        except Exception as error:
            if isinstance(error, PluginError) and error.__cause__:  # from a guard further in
                raise
            fault = Fault.raised(self.plugin, method, error, self.inner)
            if isinstance(locations.unwrap(error)[0], SotbusError) and not fault.hint:  # no bug: a port in use, say
                fault = fault._replace(hint="remove the cause; the node keeps restarting the plugin")
            failure = self._failed(fault)
            if isinstance(error, SotbusError):
                flatten(error)
                raise
            raise failure from error


class _GuardedFunction(Guard[Callable[..., Any]]):
    def call(self, method: str, own: Sequence[type[Exception]], *arguments: object) -> Any:
        with self._naming(method, *own):
            return self.inner(*arguments)


def with_guarded_functions(plugin: str, value: Inner, report: Report, **errors: Sequence[type[Exception]]) -> Inner:
    """Return a copy of a plugin's frozen dataclass, such as ``Addresses``, whose functions are guarded.

    :param errors: the documented exceptions of each function, by the name of its field.
    """
    value = copy.copy(value)
    for name, own in errors.items():
        if (function := getattr(value, name)) is not None:
            guard = _GuardedFunction(plugin, function, report)
            object.__setattr__(value, name, partial(guard.call, f"{type(value).__name__}.{name}", own))
    return value


def has_plain_deliver(delivery: object) -> bool:
    """Check whether a delivery's ``deliver`` is that of ``FolderDelivery``, which keeps its deadline itself."""
    method = getattr(delivery, "deliver", None)
    return isinstance(method, MethodType) and method.__func__ is getattr(type(method.__self__), "_plain_deliver", None)


class GuardedDelivery(_AsyncGuard[Delivery]):
    """A wrapper of a plugin's :class:`Delivery` that enforces its deadline, and turns its faults into PluginError."""

    def reaches(self, destination: Destination) -> bool:
        return self._ask("reaches", lambda: bool(self.inner.reaches(destination)), False, destination.node)

    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        with self._naming("deliver", acts=True, subject=filing.to):
            if has_plain_deliver(self.inner):
                return await self.inner.deliver(filing, deadline_s)
            receipt = await self._within("deliver", deadline_s, lambda: self.inner.deliver(filing, deadline_s))
            if not isinstance(receipt, Receipt):
                raise self._wrong("deliver", receipt, "a Receipt")
        return receipt

    def deliver_blocking(self, filing: Filing, deadline_s: float) -> Receipt:
        """Deliver a valid message from a thread without trio. trio is imported only for a plugin's own ``deliver``."""
        if has_plain_deliver(self.inner):
            with self._naming("deliver", OSError, acts=True, subject=filing.to):
                receipt: Receipt = cast("Any", self.inner.deliver).__self__.file(filing, deadline_s)
            return receipt
        import trio

        return trio.run(self.deliver, filing, deadline_s)

    async def serve(self, inbound: Inbound) -> None:
        await self._serve("serve", lambda: self.inner.serve(inbound))


class _LinkGuard(_AsyncGuard[Any]):
    """The methods that a transport and a ``LinkDelivery`` have in common. ``prefix`` begins their names in faults."""

    prefix = ""

    def statistics(self) -> dict[str, object]:
        """Return the object's own statistics for ``sotbus node``; empty if it has none."""
        method = f"{self.prefix}statistics"

        def read() -> dict[str, object]:
            ask = getattr(self.inner, "statistics", None)
            found = ask() if callable(ask) else None
            if not (isinstance(found, dict | None) or dataclasses.is_dataclass(found)):
                raise self._wrong(method, found, "a dict or a dataclass")
            try:
                data = json.dumps(found, ensure_ascii=False, allow_nan=False, default=_dataclass_fields).encode()
            except (TypeError, ValueError) as error:  # the node could not send its status
                problem = f"returned a value that is not JSON: {error}"
                raise Misbehaved(Fault.of(self.plugin, method, problem, self.inner)) from None
            return _on_one_line(json.loads(data) or {})

        return self._ask(method, read, {})

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        method = f"{self.prefix}prepare"
        with self._naming(method):
            commit: Callable[[], None] | None = member(self.inner, Transport, "prepare")(box)
            if not (commit is None or callable(commit)):
                raise self._wrong(method, commit, "a function")
        if commit is None:  # nothing to change
            return lambda: None
        return lambda: self._ask(f"the function from {method}", commit, None)  # the other plugins have changed too

    async def serve(self, inbound: Inbound) -> None:
        await self._serve(f"{self.prefix}serve", lambda: self.inner.serve(inbound))

    async def accept(self, stream: trio.abc.Stream) -> None:
        with self._naming(f"{self.prefix}accept"):
            if (accept := getattr(self.inner, "accept", None)) is not None:
                await accept(stream)


class GuardedTransport(_LinkGuard):
    """A wrapper of a plugin's :class:`Transport` that turns its faults into PluginError.

    :param peers: the entries with which the transport was made.
    """

    inner: Transport

    def __init__(self, plugin: str, inner: Transport, report: Report, peers: Iterable[Peer] = ()) -> None:
        super().__init__(plugin, inner, report)
        self._first_peers = {peer.name: peer for peer in peers}

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        """Prepare a reload. *Errors*: also ConfigError if a transport without ``prepare`` would keep a replaced key."""
        if not self._ask("prepare", lambda: hasattr(self.inner, "prepare"), True):
            for peer in box.peers:
                if not peer.has_same_way(self._first_peers.get(peer.name, peer)):
                    raise ConfigError(
                        f"{self.plugin} cannot change the key or address of {peer.name} while it runs",
                        hint="run 'sotbus node restart'",
                    )
        return super().prepare(box)

    def reaches(self, node: str) -> bool:
        return self._ask("reaches", lambda: bool(self.inner.reaches(node)), False, node)

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        """Send a request. One that is cancelled at its deadline is no fault, since the peer may be silent."""
        with self._naming("request", acts=True, subject=node):
            response = await self._within("request", math.inf, lambda: self.inner.request(node, request, deadline_s))
            if not isinstance(response, bytes):
                raise self._wrong("request", response, "bytes")
        return response


class GuardedLinkDelivery(_LinkGuard):
    """A wrapper of a plugin's subclass of ``LinkDelivery``, which may override any method."""

    inner: LinkDelivery
    prefix = "LinkDelivery."

    def reaches(self, destination: Destination) -> bool:
        reaches = partial(self.inner.reaches, destination)
        return bool(self._ask(f"{self.prefix}reaches", reaches, False, destination.node))

    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        with self._naming(f"{self.prefix}deliver", acts=True, subject=filing.node):
            return await self.inner.deliver(filing, deadline_s)

    async def ask(self, node: str, op: str, payload: dict[str, Any], deadline_s: float) -> dict[str, Any]:
        with self._naming(f"{self.prefix}ask", acts=True, subject=node):
            return await self.inner.ask(node, op, payload, deadline_s)


def _dataclass_fields(value: Any) -> dict[str, object]:
    """Return a dataclass's fields for the JSON encoder, without the deep copy of ``asdict``. *Errors*: TypeError."""
    if not dataclasses.is_dataclass(value):
        raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")
    return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}


def _on_one_line(statistics: dict[str, Any]) -> dict[str, Any]:
    """Join the lines of the texts in a transport's statistics and in those of its peers, which often quote errors."""
    found = {key: one_line(value) if isinstance(value, str) else value for key, value in statistics.items()}
    if isinstance(peers := found.get("peers"), list):
        found["peers"] = [_on_one_line(peer) if isinstance(peer, dict) else peer for peer in peers]
    return found


class GuardedWaker(_AsyncGuard[Waker]):
    """A wrapper of a plugin's :class:`Waker` that turns its unexpected exceptions into PluginError."""

    def facts(self, environ: Mapping[str, str]) -> dict[str, str]:
        return self._ask("facts", lambda: dict(self.inner.facts(environ)), {})

    async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
        with self._naming("wake", subject=recipient.get("address", "")):
            outcome = await self._within("wake", WAKE_S, lambda: self.inner.wake(recipient, unread))
            try:
                return WakeOutcome(outcome)
            except ValueError:
                raise self._wrong("wake", outcome, "a WakeOutcome") from None

    async def check(self, recipient: Mapping[str, str]) -> bool | None:
        """Return whether the waker could wake this session; None if the waker has no ``check`` method."""
        with self._naming("check", subject=recipient.get("address", "")):
            check = getattr(self.inner, "check", None)
            return None if check is None else bool(await self._within("check", WAKE_S, lambda: check(recipient)))

    @property
    def notifies(self) -> bool:
        """Whether the waker can notify the person."""
        return self._ask("notify", lambda: callable(getattr(self.inner, "notify", None)), False)

    async def notify(self, notification: Notification) -> None:
        with self._naming("notify", quote=False):  # the message may have a secret URL
            await self._within("notify", WAKE_S, lambda: cast(Any, self.inner).notify(notification))

    async def check_notify(self) -> list[SotbusError]:
        """Return the waker's warnings about its notifications; none if it has no ``check_notify`` method."""
        with self._naming("check_notify", quote=False):
            found = await self.inner.check_notify() if hasattr(self.inner, "check_notify") else None
            return [SotbusError(one_line(str(warning)), hint=error_hint(warning)) for warning in found or ()]


class GuardedScheduler(Guard[Scheduler]):
    """A wrapper of a plugin's :class:`Scheduler` that turns its exceptions and invalid results into PluginError."""

    FALLBACK_INTERVAL_S = 30.0

    @property
    def name(self) -> str:
        return self._ask("name", lambda: str(self.inner.name), "")

    @property
    def interval_s(self) -> float:
        return self._ask("interval_s", lambda: float(self.inner.interval_s), self.FALLBACK_INTERVAL_S)

    @property
    def job_variables(self) -> Sequence[str]:
        return self._ask("job_variables", lambda: [str(name) for name in getattr(self.inner, "job_variables", ())], [])

    @property
    def job_cgroups(self) -> Sequence[str]:
        return self._ask("job_cgroups", lambda: [str(part) for part in getattr(self.inner, "job_cgroups", ())], [])

    def detect(self, environ: Mapping[str, str]) -> Mapping[str, str] | None:
        def settings() -> dict[str, str] | None:
            found = self.inner.detect(environ)
            return None if found is None else {str(key): str(value) for key, value in found.items()}

        return self._ask("detect", settings, None)

    def is_submission(self, argv: Sequence[str]) -> bool:
        return self._ask("is_submission", lambda: bool(self.inner.is_submission(argv)), False)

    def submitted_id(self, line: str) -> str | None:
        with self._naming("submitted_id"):
            found = self.inner.submitted_id(line)
            return None if found is None else str(found)

    def find(self, job_id: str) -> JobStatus | None:
        with self._naming("find"):
            found = self.inner.find(job_id)
            return None if found is None else _checked_status(found)

    def assume(self, job_id: str, began: float = 0.0, ended: float = 0.0) -> JobStatus:
        with self._naming("assume"):
            assume = getattr(self.inner, "assume", None)
            return _checked_status(assume(job_id, began, ended)) if assume else JobStatus(job_id)

    def find_log(self, job: JobStatus, task: str) -> str:
        with self._naming("find_log"):
            if self.has("find_log"):
                return to_valid_unicode(str(cast("Any", self.inner).find_log(job, task)))
        if task:
            raise BadRequest(f"{self.name} has no logs for tasks", hint="omit --task")
        return job.log

    def may_have_submitted(self, status: int, errors: str) -> bool:
        ask = getattr(self.inner, "may_have_submitted", lambda *_: False)
        return self._ask("may_have_submitted", lambda: bool(ask(status, errors)), True)

    def query(self, jobs: Sequence[JobStatus]) -> Sequence[JobStatus]:
        with self._naming("query"):
            return _checked_statuses(self.inner.query(jobs), jobs)

    def has(self, optional: str) -> bool:
        """Return whether the plugin's scheduler has this optional member."""
        return self._ask(optional, lambda: hasattr(self.inner, optional), False)

    def survey(
        self, jobs: Sequence[JobStatus], submitters: Sequence[Submitter]
    ) -> tuple[Sequence[JobStatus], Sequence[Sequence[JobStatus]]]:
        if not (submitters and self.has("survey")):
            return self.query(jobs) if jobs else [], [[] for _ in submitters]
        with self._naming("survey"):
            statuses, found = cast("Any", self.inner).survey(jobs, submitters)
            if len(found) != len(submitters):
                raise ValueError("the result must have one list of jobs for each submitter")
            return _checked_statuses(statuses, jobs), [list(map(_checked_status, each)) for each in found]

    def check(self) -> list[str]:
        with self._naming("check"):
            return [str(warning) for warning in getattr(self.inner, "check", list)()]

    def with_clusters(self) -> dict[str, GuardedScheduler]:
        """Return this scheduler under its name, and that of each of its clusters under ``NAME@CLUSTER``."""
        clusters: dict[str, Scheduler]
        clusters = self._ask("clusters", lambda: dict(getattr(self.inner, "clusters", {})), {})
        found = {name: GuardedScheduler(self.plugin, inner, self.faults) for name, inner in clusters.items()}
        return {self.name: self, **{f"{self.name}@{name}": scheduler for name, scheduler in found.items()}}

    def cancel(self, job: JobStatus) -> None:
        with self._naming("cancel"):
            self.inner.cancel(job)

    def cancel_all(self, jobs: Sequence[JobStatus]) -> None:
        if not self.has("cancel_all"):
            for job in jobs:
                self.cancel(job)
            return
        with self._naming("cancel_all"):
            cast("Any", self.inner).cancel_all(jobs)


def _checked_statuses(found: Iterable[JobStatus], jobs: Sequence[JobStatus]) -> list[JobStatus]:
    statuses = list(map(_checked_status, found))
    if [status.id for status in statuses] != [job.id for job in jobs]:
        raise ValueError("the result must have one status for each job, in the same order")
    return statuses


def _checked_status(status: JobStatus) -> JobStatus:
    """Return a copy of a plugin's job status that has the declared types, so that it can be stored and sent.

    *Errors*: AttributeError, TypeError, ValueError.
    """
    texts = {name: to_valid_unicode(str(getattr(status, name))) for name in ("id", "state", "name", "log", "detail")}
    if status.duration_s is not None and not math.isfinite(status.duration_s):
        raise ValueError("duration_s must be finite")
    return JobStatus(
        **texts,
        outcome=None if status.outcome is None else JobOutcome(status.outcome),
        exit_status=None if status.exit_status is None else int(status.exit_status),
        signal=None if status.signal is None else int(status.signal),
        duration_s=None if status.duration_s is None else max(0.0, float(status.duration_s)),
        memo=to_valid_unicode(str(status.memo)),
        stuck=to_valid_unicode(str(getattr(status, "stuck", ""))),
    )
