"""Wrappers that turn the unexpected exceptions of a plugin's objects into a :class:`PluginError` naming the plugin.

Errors that the protocol allows pass through unchanged. If a query such as ``reaches`` raises, the error is reported and
the result is false or empty, so that one broken plugin never stops a send or a node.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from types import UnionType
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from sotbus.comm.lock.flock import LockTimeoutError
from sotbus.errors import PluginError, SotbusError
from sotbus.plugin.base_harness import BaseHarness
from sotbus.plugin.error_text import flatten, one_line
from sotbus.plugin.protocols import (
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
    Prompt,
    Receipt,
    Scheduler,
    Screen,
    Transport,
    WakeOutcome,
    Waker,
    member,
)
from sotbus.text import bounded
from sotbus.wire.message import to_valid_unicode

if TYPE_CHECKING:
    import trio

    from sotbus.plugin.installer import Installer

Inner = TypeVar("Inner")
Answer = TypeVar("Answer")

UNKNOWN = "; the outcome is unknown"
"""The text appended to an error message if the plugin's method may have taken effect before it failed."""


def error_hint(error: BaseException) -> str:
    """Return the hint (the suggested remedy) of a SotbusError; ``""`` for any other exception."""
    return one_line(str(error.hint or "")) if isinstance(error, SotbusError) else ""


class _Guard(Generic[Inner]):
    """The base class of the wrappers around a plugin's objects.

    :param plugin: the plugin's description, for error messages.
    :param inner: the plugin's own object.
    :param report: receives the error of a query whose result was replaced by a default.
    """

    def __init__(
        self, plugin: str, inner: Inner, report: Callable[[PluginError], object] = lambda _error: None
    ) -> None:
        self.plugin = plugin
        self.inner = inner
        self._report = report

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {self.plugin}>"

    @contextmanager
    def _naming(self, method: str, *own: type[Exception], acts: bool = False) -> Iterator[None]:
        """Convert an exception raised inside the ``with`` block to a PluginError that names the plugin.

        A SotbusError, or an exception of one of the types in ``own``, passes through unchanged.

        :param acts: whether the method may have sent or filed a message before it raised, leaving the outcome unknown.
        """
        try:
            yield
        except Exception as error:
            if isinstance(error, (SotbusError, *own)):
                flatten(error)
                raise
            raise self._error(method, error, acts) from error

    def _error(self, method: str, error: Exception, acts: bool = False) -> PluginError:
        text = f"{self.plugin}: {method} raised {type(error).__name__}: {error}"
        return PluginError(text + UNKNOWN * acts, hint=error_hint(error), outcome_unknown=acts)

    def _wrong_result(self, method: str, result: object, problem: str) -> PluginError:
        """Build the error for a plugin method that returned a value of the wrong type.

        The method has already run, so the error says that its outcome is unknown.
        """
        text = f"{self.plugin}: {method} returned {bounded(repr(result))}, which is {problem}"
        return PluginError(text + UNKNOWN, outcome_unknown=True)

    def _ask(self, method: str, question: Callable[[], Answer], otherwise: Answer) -> Answer:
        """Return the result of ``question``. If it raises, report the error and return ``otherwise``."""
        try:
            return question()
        except Exception as error:
            self._report(self._error(method, error))
            return otherwise


class GuardedLockManager(_Guard[LockManager]):
    """A wrapper of a plugin's :class:`LockManager` that turns its unexpected exceptions into PluginError."""

    @property
    def identity(self) -> str:
        with self._naming("identity"):
            identity = self.inner.identity
        if not isinstance(identity, str) or identity.splitlines() != [identity]:
            raise PluginError(
                f"{self.plugin}: its lock manager's identity {bounded(repr(identity))} is not one line of text"
            )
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
        with self._naming("fence", LockTimeoutError, OSError):
            return bool(self.inner.fence(fd, bound_s))

    @contextmanager
    def hold(self, path: str, exclusive: bool, bound_s: float) -> Iterator[object]:
        with self._naming("hold", LockTimeoutError, OSError):
            lock: AbstractContextManager[object] = self.inner.hold(path, exclusive, bound_s)
            held = lock.__enter__()
        try:
            yield held
        finally:
            with self._naming("releasing hold", OSError):
                lock.__exit__(None, None, None)


class GuardedDelivery(_Guard[Delivery]):
    """A wrapper of a plugin's :class:`Delivery` that turns its unexpected exceptions into PluginError."""

    def reaches(self, destination: Destination) -> bool:
        return self._ask("reaches", lambda: bool(self.inner.reaches(destination)), False)

    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        with self._naming("deliver", acts=True):
            receipt = await self.inner.deliver(filing, deadline_s)
        if not isinstance(receipt, Receipt):
            raise self._wrong_result("deliver", receipt, "not a Receipt")
        return receipt

    async def serve(self, inbound: Inbound) -> None:
        with self._naming("serve"):
            await self.inner.serve(inbound)


class GuardedTransport(_Guard[Transport]):
    """A wrapper of a plugin's :class:`Transport` that turns its unexpected exceptions into PluginError."""

    def reaches(self, node: str) -> bool:
        return self._ask("reaches", lambda: bool(self.inner.reaches(node)), False)

    def statistics(self) -> dict[str, object]:
        """Return the transport's own statistics for ``sotbus node``; empty if it has none."""

        def read() -> Any:
            ask = getattr(self.inner, "statistics", None)
            found = ask() if callable(ask) else {}
            return dataclasses.asdict(found) if dataclasses.is_dataclass(found) else found  # type: ignore[arg-type]

        found: Any = self._ask("statistics", read, {})
        return _on_one_line(found) if isinstance(found, dict) else {}

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        with self._naming("prepare"):
            commit: Callable[[], None] | None = member(self.inner, Transport, "prepare")(box)
        if commit is None:  # nothing to change
            return lambda: None
        if not callable(commit):
            raise PluginError(f"{self.plugin}: prepare returned {bounded(repr(commit))}, which is not callable")
        return commit

    async def request(self, node: str, request: bytes, deadline_s: float) -> bytes:
        with self._naming("request", acts=True):
            response = await self.inner.request(node, request, deadline_s)
        if not isinstance(response, bytes):
            raise self._wrong_result("request", response, "not bytes")
        return response

    async def serve(self, inbound: Inbound) -> None:
        with self._naming("serve"):
            await self.inner.serve(inbound)

    async def accept(self, stream: trio.abc.Stream) -> None:
        with self._naming("accept"):
            if (accept := getattr(self.inner, "accept", None)) is not None:
                await accept(stream)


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
        with self._naming("wake"):
            return WakeOutcome(await self.inner.wake(recipient, unread))

    async def check(self, recipient: Mapping[str, str]) -> bool | None:
        """Return whether the waker could wake this session; None if the waker has no ``check`` method."""
        with self._naming("check"):
            return bool(await self.inner.check(recipient)) if hasattr(self.inner, "check") else None

    @property
    def notifies(self) -> bool:
        """Whether the waker can notify the person."""
        return self._ask("notify", lambda: callable(getattr(self.inner, "notify", None)), False)

    async def notify(self, notification: Notification) -> None:
        with self._naming_type("notify"):
            await cast(Any, self.inner).notify(notification)

    async def check_notify(self) -> list[SotbusError]:
        """Return the waker's warnings about its notifications; none if it has no ``check_notify`` method."""
        with self._naming_type("check_notify"):
            found = await self.inner.check_notify() if hasattr(self.inner, "check_notify") else None
            return [SotbusError(one_line(str(warning)), hint=error_hint(warning)) for warning in found or ()]

    @contextmanager
    def _naming_type(self, method: str) -> Iterator[None]:
        """Convert an exception like :meth:`_naming`, but omit its message, which may quote a secret URL."""
        try:
            yield
        except SotbusError as error:
            flatten(error)
            raise
        except Exception as error:
            raise PluginError(f"{self.plugin}: {method} raised {type(error).__name__}") from None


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
        with self._naming("find"):
            found = self.inner.find(job_id)
            return None if found is None else _checked_status(found)

    def query(self, jobs: Sequence[JobStatus]) -> Sequence[JobStatus]:
        with self._naming("query"):
            found = [_checked_status(status) for status in self.inner.query(jobs)]
            if [status.id for status in found] != [job.id for job in jobs]:
                raise ValueError("the result must have one status for each job, in the same order")
            return found

    def cancel(self, job: JobStatus) -> None:
        with self._naming("cancel"):
            self.inner.cancel(job)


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
    events, foreground_s = _attribute(dict), _attribute(float)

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
        found = self._ask(name, lambda: self._optional(name)(*arguments, **named), otherwise)
        return found if isinstance(found, kind) else otherwise

    @property
    def has_own_test(self) -> bool:
        return not isinstance(self.inner, BaseHarness) or self.inner.has_own_test

    def is_busy(self, transcript: str) -> bool | None:
        busy: bool | None = self._call("is_busy", bool, None, transcript)
        return busy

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
        found: tuple[object, ...] = self._ask(name, lambda: tuple(self._optional(name)(*arguments)), ())
        return [session for session in found if isinstance(session, HarnessSession)]

    def answer(self, event: str, text: str) -> str:
        return str(self._call("answer", str, "", event, text))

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
        return found and cast(Installer, GuardedInstaller(self.plugin, found))


class GuardedInstaller(_Guard["Installer"]):
    """A wrapper of a plugin's :class:`Installer` that turns its unexpected exceptions into PluginError."""

    def all_profiles(self) -> list[GuardedInstaller]:
        with self._naming("all_profiles", OSError):
            return [GuardedInstaller(self.plugin, profile) for profile in self.inner.all_profiles()]

    def __getattr__(self, name: str) -> Any:
        with self._naming(name):
            found = getattr(self.inner, name)
        return self._naming(name, OSError)(found) if callable(found) else found
