"""Wrappers that record the faults of a plugin's objects, and turn them into a :class:`PluginError` naming the plugin.

Errors that the protocol allows pass through unchanged. If a query such as ``reaches`` raises, the error is reported and
the result is false or empty, so that one broken plugin never stops a send or a node.

Commands import this module for lock managers and harnesses, so trio is imported only inside async methods.
"""

from __future__ import annotations

import contextvars
import copy
import dataclasses
import json
import math
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from types import UnionType
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from sotbus.errors import BadRequest, ConfigError, PluginError, SotbusError
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.machine.text import bounded, seconds
from sotbus.plugin import locations
from sotbus.plugin.base_harness import BaseHarness
from sotbus.plugin.error_text import error_hint, flatten, one_line
from sotbus.plugin.faults import HANGS_HINT, UNKNOWN, Fault, PluginFaults, Report, kind_of
from sotbus.protocols import (
    BoxFacts,
    Delivery,
    Destination,
    Filing,
    Harness,
    HarnessSession,
    Inbound,
    JobOutcome,
    JobStatus,
    LockManager,
    Notification,
    OutcomeUnknownError,
    Prompt,
    Receipt,
    Scheduler,
    Screen,
    Submitter,
    Transport,
    WakeOutcome,
    Waker,
    member,
)
from sotbus.wire.message import to_valid_unicode

if TYPE_CHECKING:
    import trio

    from sotbus.client.session.failure import TurnEvent
    from sotbus.config.peers import Peer
    from sotbus.plugin.installer import Installer
    from sotbus.plugin.link_delivery import LinkDelivery

Inner = TypeVar("Inner")
Answer = TypeVar("Answer")

WAKE_S = 30.0
"""Time limit of a waker's ``wake``, ``check`` and ``notify``, in seconds."""

CALL_S, FIND_S, QUERY_S = 10.0, 20.0, 300.0
"""Seconds after which a synchronous call counts as hung: most calls; a scheduler's ``find``; its ``query``."""

LATE_S = 0.15
"""Seconds for which ``deliver`` may exceed its deadline. The node's own limit for a send is slightly longer."""

FAIR_S = 1.0
"""A timeout is the plugin's fault only if the call had this many seconds, and the timer was no later than that."""

UNWIND_S = 0.05
"""Seconds that a cancelled call has to end before it is left running."""

SERVING_S = 5.0
"""Seconds for which a restarted ``serve`` must run to count as working again."""


class _Guard(Generic[Inner]):
    """The base class of the wrappers around a plugin's objects.

    :param plugin: the plugin's description, for error messages.
    :param inner: the plugin's own object.
    :param report: receives the error of a query whose result was replaced by a default. If it is a
        :class:`PluginFaults`, it records all faults.
    """

    def __init__(self, plugin: str, inner: Inner, report: Report = lambda _error: None) -> None:
        self.plugin = plugin
        self.inner = inner
        self.faults = PluginFaults.behind(report)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self.plugin}>"

    @contextmanager
    def _naming(
        self, method: str, *own: type[Exception], acts: bool = False, subject: str = "", quote: bool = True
    ) -> Iterator[None]:
        """Record an exception raised inside the ``with`` block, and convert it to a PluginError that names the plugin.

        A SotbusError, or an exception of one of the types in ``own``, passes through unchanged.

        :param acts: whether the method may have sent or filed a message before it raised, leaving the outcome unknown.
        :param subject: the peer, handle or session that the call is for.
        :param quote: false to omit the exception's message.
        """
        try:
            yield
        except _Misbehaved as found:
            raise self._failed(found.fault, subject, acts) from None
        except Exception as error:
            if not isinstance(error, (SotbusError, *own)):
                fault = Fault.raised(self.plugin, method, error, self.inner, quote=quote)
                raise self._failed(fault, subject, acts) from error if quote else None
            self.faults.end(self.plugin, method, subject)
            flatten(error)
            raise
        self.faults.end(self.plugin, method, subject)

    def _failed(self, fault: Fault, subject: str = "", acts: bool = False) -> SotbusError:
        self.faults.add(fault, subject)
        return fault.error(acts=acts)

    def _wrong(self, method: str, result: object, expected: str) -> _Misbehaved:
        return _Misbehaved(Fault.of(self.plugin, method, f"returned {kind_of(result)}, not {expected}", self.inner))

    def _ask(self, method: str, question: Callable[[], Answer], otherwise: Answer, subject: str = "") -> Answer:
        """Return the result of ``question``. If it raises, report the error and return ``otherwise``."""
        try:
            answer = question()
        except _Misbehaved as found:
            fault = found.fault
        except Exception as error:
            fault = Fault.raised(self.plugin, method, error, self.inner)
        else:
            self.faults.end(self.plugin, method, subject)
            return answer
        self.faults.pass_over(fault, subject)
        return otherwise

    def _watched(self, method: str, limit_s: float = CALL_S) -> AbstractContextManager[None]:
        return self.faults.watching(self.plugin, method, self.inner, limit_s)

    async def _within(self, method: str, limit_s: float, call: Callable[[], Awaitable[Answer]]) -> Answer:
        """Await a call for at most ``limit_s`` seconds, even if it ignores cancellation, as one in a thread does.

        *Errors*: those of the call; _Misbehaved if it is waiting in the plugin; else OutcomeUnknownError.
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
        task = trio.lowlevel.spawn_system_task(run, context=contextvars.copy_context())
        cancelled: list[trio.Cancelled] = []
        try:
            with trio.move_on_at(deadline):
                await over.wait()
        except trio.Cancelled as error:
            cancelled.append(error)
        late_s, where = trio.current_time() - deadline, ""
        if not over.is_set():
            frames = list(task.iter_await_frames())
            where = locations.waiting_at(frames, locations.own_frame(frames, self.inner))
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
        if where and late_s < FAIR_S <= limit_s:
            raise _Misbehaved(Fault(self.plugin, method, f"{problem}, still waiting", where, HANGS_HINT))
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
                fault = dataclasses.replace(fault, hint="remove the cause; the node keeps restarting the plugin")
            failure = self._failed(fault)
            if isinstance(error, SotbusError):
                flatten(error)
                raise
            raise failure from error


class _Misbehaved(Exception):
    """A fault that a guard finds itself: a result of the wrong kind, or a call that does not return."""

    def __init__(self, fault: Fault) -> None:
        self.fault = fault


class _GuardedFunction(_Guard[Callable[..., Any]]):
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


class GuardedLockManager(_Guard[LockManager]):
    """A wrapper of a plugin's :class:`LockManager` that turns its unexpected exceptions into PluginError."""

    @property
    def identity(self) -> str:
        with self._naming("identity"):
            identity = self.inner.identity
            if not isinstance(identity, str) or identity.splitlines() != [identity]:
                problem = f"{bounded(repr(identity))} is not one line of text"
                raise _Misbehaved(Fault.of(self.plugin, "identity", problem, self.inner))
        return identity

    @property
    def proves_fresh_read(self) -> bool:
        with self._naming("proves_fresh_read"):
            return bool(self.inner.proves_fresh_read)

    @property
    def fences_data(self) -> bool:
        with self._naming("fences_data"):
            return bool(self.inner.fences_data)

    def fence(self, fd: int, bound_s: float) -> bool:
        with self._naming("fence", LockTimeoutError, OSError), self._watched("fence", bound_s + FAIR_S):
            return bool(self.inner.fence(fd, bound_s))

    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[object]:
        with self._naming("hold", LockTimeoutError, OSError), self._watched("hold", bound_s + FAIR_S):
            lock: AbstractContextManager[object] = self.inner.hold(path, exclusive, bound_s)
            held = lock.__enter__()
        try:
            yield held
        finally:
            with self._naming("releasing hold", OSError), self._watched("releasing hold"):
                lock.__exit__(None, None, None)


class GuardedDelivery(_Guard[Delivery]):
    """A wrapper of a plugin's :class:`Delivery` that enforces its deadline, and turns its faults into PluginError."""

    def reaches(self, destination: Destination) -> bool:
        return self._ask("reaches", lambda: bool(self.inner.reaches(destination)), False, destination.node)

    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        with self._naming("deliver", acts=True, subject=filing.to):
            receipt = await self._within("deliver", deadline_s, lambda: self.inner.deliver(filing, deadline_s))
            if not isinstance(receipt, Receipt):
                raise self._wrong("deliver", receipt, "a Receipt")
        return receipt

    async def serve(self, inbound: Inbound) -> None:
        await self._serve("serve", lambda: self.inner.serve(inbound))


class _LinkGuard(_Guard[Any]):
    """The methods that a transport and a ``LinkDelivery`` have in common. ``prefix`` begins their names in faults."""

    prefix = ""

    def statistics(self) -> dict[str, object]:
        """Return the object's own statistics for ``sotbus node``; empty if it has none."""
        method = f"{self.prefix}statistics"

        def read() -> dict[str, object]:
            ask = getattr(self.inner, "statistics", None)
            found = ask() if callable(ask) else None
            found = dataclasses.asdict(found) if dataclasses.is_dataclass(found) else found  # type: ignore[arg-type]
            if not isinstance(found, dict | None):
                raise self._wrong(method, found, "a dict or a dataclass")
            try:
                json.dumps(found, ensure_ascii=False, allow_nan=False).encode()
            except (TypeError, ValueError) as error:  # the node could not send its status
                problem = f"returned a value that is not JSON: {error}"
                raise _Misbehaved(Fault.of(self.plugin, method, problem, self.inner)) from None
            return _on_one_line(found or {})

        return self._ask(method, read, {})

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        method = f"{self.prefix}prepare"
        with self._naming(method), self._watched(method):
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

        async def watched() -> bytes:
            import trio

            frames = trio.lowlevel.current_task().iter_await_frames
            with self.faults.watching(self.plugin, "request", self.inner, deadline_s, frames):
                return await self.inner.request(node, request, deadline_s)

        with self._naming("request", acts=True, subject=node):
            if self.plugin in self.faults.third_party:  # the others are spared a task for each request
                response = await self._within("request", math.inf, watched)
            else:
                response = await self.inner.request(node, request, deadline_s)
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


def _on_one_line(statistics: dict[str, Any]) -> dict[str, Any]:
    """Join the lines of the texts in a transport's statistics and in those of its peers, which often quote errors."""
    found = {key: one_line(value) if isinstance(value, str) else value for key, value in statistics.items()}
    if isinstance(peers := found.get("peers"), (list, tuple)):
        found["peers"] = [_on_one_line(peer) if isinstance(peer, dict) else peer for peer in peers]
    return found


class GuardedWaker(_Guard[Waker]):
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


class GuardedScheduler(_Guard[Scheduler]):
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
        with self._naming("find"), self._watched("find", FIND_S):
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
        with self._naming("query"), self._watched("query", QUERY_S):
            return _checked_statuses(self.inner.query(jobs), jobs)

    def has(self, optional: str) -> bool:
        """Return whether the plugin's scheduler has this optional member."""
        return self._ask(optional, lambda: hasattr(self.inner, optional), False)

    def survey(
        self, jobs: Sequence[JobStatus], submitters: Sequence[Submitter]
    ) -> tuple[Sequence[JobStatus], Sequence[Sequence[JobStatus]]]:
        if not (submitters and self.has("survey")):
            return self.query(jobs) if jobs else [], [[] for _ in submitters]
        with self._naming("survey"), self._watched("survey", QUERY_S):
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


def _texts(several: Iterable[object] = ()) -> tuple[str, ...]:
    return (several,) if isinstance(several, str) else tuple(map(str, several))


class _Attribute:
    """A descriptor that reads an attribute of a plugin's :class:`Harness` object and converts it to the expected type.

    :param convert: the conversion, such as ``str``. If reading or converting fails, the value is ``convert()``.
    """

    def __init__(self, convert: Callable[..., object]) -> None:
        self._convert = convert

    def __set_name__(self, _: type, name: str) -> None:
        self._name = name

    def __get__(self, guard: GuardedHarness, _: type) -> Any:
        return guard._ask(self._name, lambda: self._convert(guard._optional(self._name)), self._convert())


def _attribute(convert: Callable[..., object]) -> Any:
    return _Attribute(convert)


class GuardedHarness(_Guard[Harness], BaseHarness):
    """A wrapper of a plugin's :class:`Harness` that supplies defaults for the optional members that it lacks.

    A member that raises, or has the wrong type, yields an empty or neutral value.
    """

    name, words, wake_words, usage, daemon_argument, server_argument, subagent_variable = map(_attribute, [str] * 7)
    parkable, one_process_each, ends_every_turn, has_watcher, needs_waker, meta_argument = map(_attribute, [bool] * 6)
    programs, packages, variables, identity_variables, settings_variables = map(_attribute, [_texts] * 5)
    restricting_variables, unrepeatable_options = map(_attribute, [_texts] * 2)
    resume_note = _attribute(str)
    woken_by_sotd = _attribute(bool)
    events, foreground_s, reports_exit = _attribute(dict), _attribute(float), _attribute(bool)

    def _optional(self, name: str) -> Any:
        """Return an optional attribute or method of the plugin's harness object, or a default if the object lacks it.

        Both the :class:`Harness` protocol and :class:`BaseHarness` define defaults. If both have one for ``name``, the
        protocol's is used, because existing plugins rely on the protocol's defaults.
        """
        if name in ("name", "parkable", "runs_in"):
            return getattr(self.inner, name)
        if name in vars(Harness):
            return member(self.inner, Harness, name)
        default = vars(BaseHarness)[name]
        return getattr(self.inner, name, default.__get__(self) if hasattr(default, "__get__") else default)

    def _call(self, name: str, kind: type | UnionType, otherwise: Any, *arguments: object, **named: object) -> Any:
        def call() -> Any:
            with self._watched(name):
                found = self._optional(name)(*arguments, **named)
            if found is not None and not isinstance(found, kind):
                raise self._wrong(name, found, f"a {getattr(kind, '__name__', kind)}")
            return otherwise if found is None else found

        return self._ask(name, call, otherwise)

    @property
    def has_own_test(self) -> bool:
        return not isinstance(self.inner, BaseHarness) or self.inner.has_own_test

    def is_busy(self, transcript: str) -> bool | None:
        busy: bool | None = self._call("is_busy", bool, None, transcript)
        return busy

    def was_busy(self, transcript: str, pid: int) -> bool | None:
        busy: bool | None = self._call("was_busy", bool, None, transcript, pid)
        return busy

    def turn_events(self, transcript: str) -> Iterator[TurnEvent]:
        from sotbus.client.session.failure import TurnEvent

        def events() -> Iterator[object]:
            yield from self._optional("turn_events")(transcript) or ()

        def take(found: Iterator[object]) -> TurnEvent | None:
            try:
                with self._watched("turn_events"):
                    event = next(found, None)
            except Exception as error:  # its message may quote the transcript, and so a key
                raise _Misbehaved(Fault.raised(self.plugin, "turn_events", error, self.inner, quote=False)) from None
            if event is None or isinstance(event, TurnEvent):
                return event
            raise self._wrong("turn_events", event, "a TurnEvent")

        return iter(partial(self._ask, "turn_events", partial(take, events()), None), None)

    def runs_in(self, argv: Sequence[str]) -> bool:
        return bool(self._call("runs_in", object, False, argv))

    def prompt(self, screen: Screen) -> Prompt | None:
        found: Prompt | None = self._call("prompt", Prompt, None, screen)
        return found

    def is_free_prompt(self, screen: Screen) -> bool:
        return bool(self._call("is_free_prompt", object, False, screen))

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        return str(self._call("conversation", str, "", environ, hook_input)) or None

    def read_input(
        self, event: str, environ: Mapping[str, str], hook_input: Mapping[str, object]
    ) -> Mapping[str, object] | None:
        found: Mapping[str, object] | None = self._call("read_input", Mapping, None, event, environ, hook_input)
        return found

    def is_interactive(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> bool:
        return bool(self._call("is_interactive", object, False, environ, hook_input))

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        return self._sessions("sessions", environ)

    def sessions_of(self, environ: Mapping[str, str], pid: int) -> Sequence[HarnessSession]:
        return self._sessions("sessions_of", environ, pid)

    def _sessions(self, name: str, *arguments: object) -> Sequence[HarnessSession]:
        def call() -> list[HarnessSession]:
            with self._watched(name):
                return list(self._optional(name)(*arguments))

        found: list[HarnessSession] = self._ask(name, call, [])
        if others := [session for session in found if not isinstance(session, HarnessSession)]:
            self.faults.pass_over(self._wrong(name, others[0], "a HarnessSession").fault)
        return [session for session in found if isinstance(session, HarnessSession)]

    def name_file(self, environ: Mapping[str, str], pid: int) -> str:
        return str(self._call("name_file", str, "", environ, pid))

    def given_name(self, path: str, conversation: str) -> str:
        return str(self._call("given_name", str, "", path, conversation))

    def answer(self, event: str, text: str) -> str:
        return str(self._call("answer", str, "", event, text))

    def prefix_command(self, fields: Mapping[str, object], comment: str) -> str:
        return str(self._call("prefix_command", str, "", fields, comment))

    def dialog_request(self, fields: Mapping[str, object]) -> str:
        return str(self._call("dialog_request", str, "", fields))

    def present(self, event: str, text: str, summary: str, token: str) -> str:
        return str(self._call("present", str, "", event, text, summary, token))

    def has_shown(self, transcript: str, token: str) -> bool:
        return bool(self._call("has_shown", bool, False, transcript, token))

    def mcp_caller(self, meta: Mapping[str, str]) -> Mapping[str, str]:
        return {
            name: value for name, value in self._call("mcp_caller", Mapping, {}, meta).items() if isinstance(value, str)
        }

    def spawn_arguments(self, given: Sequence[str], *, has_task: bool, has_node: bool) -> Sequence[str]:
        return _texts(self._call("spawn_arguments", list | tuple, given, given, has_task=has_task, has_node=has_node))

    def spawn_command(self, command: Sequence[str], *, has_task: bool, has_node: bool) -> Sequence[str]:
        return _texts(self._call("spawn_command", list | tuple, command, command, has_task=has_task, has_node=has_node))

    def resume_arguments(self, conversation: str, given: Sequence[str], prompt: str, transcript: str) -> Sequence[str]:
        return _texts(self._call("resume_arguments", list | tuple, (), conversation, given, prompt, transcript))

    def restricting_options(self, environ: Mapping[str, str], arguments: Sequence[str]) -> Sequence[Sequence[str]]:
        """A failure is raised as a SotbusError, because an empty result would lift the restrictions."""
        options = self._call("restricting_options", list | tuple, None, environ, arguments)
        if options is None:
            raise SotbusError(f"the plugin for {self.name} cannot tell which options restrict this session")
        return [_texts(option) for option in options]

    def mode_options(self, mode: str) -> Sequence[str]:
        return _texts(self._call("mode_options", list | tuple, (), mode))

    def unprompted_folder(self, argv: Sequence[str]) -> str | None:
        folder: str | None = self._call("unprompted_folder", str, None, argv)
        return folder

    def shell_limits(self, environ: Mapping[str, str]) -> Sequence[str]:
        return _texts(self._call("shell_limits", list | tuple, (), environ))

    def tools_failure(self, environ: Mapping[str, str]) -> SotbusError | None:
        failure: SotbusError | None = self._call("tools_failure", SotbusError, None, environ)
        return failure

    def installer(self, environ: Mapping[str, str]) -> Installer | None:
        from sotbus.plugin.installer import Installer

        found = self._call("installer", Installer, None, environ)
        return found and cast(Installer, GuardedInstaller(self.plugin, found, self.faults))


class GuardedInstaller(_Guard["Installer"]):
    """A wrapper of a plugin's :class:`Installer` that turns its unexpected exceptions into PluginError."""

    def all_profiles(self) -> list[GuardedInstaller]:
        with self._naming("all_profiles", OSError):
            return [GuardedInstaller(self.plugin, profile, self.faults) for profile in self.inner.all_profiles()]

    def __getattr__(self, name: str) -> Any:
        with self._naming(name):
            found = getattr(self.inner, name)
        return self._naming(name, OSError)(found) if callable(found) else found
