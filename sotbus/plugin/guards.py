"""A plugin's objects behind guards: whatever else they raise becomes a :class:`PluginError` that names the plugin.

The errors of the contract pass through as they are. A question that must not fail (``reaches``) is answered no, and the
error is reported, so that one broken plugin never takes a send or a node down.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Generic, TypeVar

from sotbus.comm.lock.flock import LockTimeoutError
from sotbus.errors import PluginError, SotbusError
from sotbus.plugin.protocols import (
    BoxFacts,
    Delivery,
    Destination,
    Filing,
    Harness,
    HarnessSession,
    Inbound,
    LockManager,
    Prompt,
    Receipt,
    Screen,
    Transport,
    WakeOutcome,
    Waker,
    member,
)
from sotbus.text import bounded

Inner = TypeVar("Inner")
Answer = TypeVar("Answer")

UNKNOWN = "; the outcome is unknown"
"""The end of an error of a method that may have acted before it failed."""


def hint_of(error: BaseException) -> str:
    """The remedy that an error of ours has; ``""`` for any other error."""
    return error.hint if isinstance(error, SotbusError) else ""


class _Guard(Generic[Inner]):
    """:param plugin: its description, as errors name it.
    :param inner: the plugin's own object.
    :param report: takes the error of a question that was answered no because it raised.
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
        """Name the plugin in what a method raises, but for the contract's own errors and cancellation.

        :param acts: whether the method may have sent or filed what it was given before it raised.
        """
        try:
            yield
        except Exception as error:
            if isinstance(error, (SotbusError, *own)):
                raise
            raise self._error(method, error, acts) from error

    def _error(self, method: str, error: Exception, acts: bool = False) -> PluginError:
        text = f"{self.plugin}: {method} raised {type(error).__name__}: {error}"
        return PluginError(text + UNKNOWN * acts, hint=hint_of(error), outcome_unknown=acts)

    def _wrong_result(self, method: str, result: object, problem: str) -> PluginError:
        """The error of a method that has acted and returned something else than it should."""
        text = f"{self.plugin}: {method} answered {bounded(repr(result))}, which is {problem}"
        return PluginError(text + UNKNOWN, outcome_unknown=True)

    def _ask(self, method: str, question: Callable[[], Answer], otherwise: Answer) -> Answer:
        """The answer to a question, or ``otherwise`` where it raised, which is reported."""
        try:
            return question()
        except Exception as error:
            self._report(self._error(method, error))
            return otherwise


class GuardedLockManager(_Guard[LockManager]):
    """A plugin's :class:`LockManager`."""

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
            with self._naming("the end of hold", OSError):
                lock.__exit__(None, None, None)


class GuardedDelivery(_Guard[Delivery]):
    """A plugin's :class:`Delivery`."""

    def reaches(self, destination: Destination) -> bool:
        return self._ask("reaches", lambda: bool(self.inner.reaches(destination)), False)

    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        try:  # not _naming: this runs for every message
            receipt = await self.inner.deliver(filing, deadline_s)
        except SotbusError:
            raise
        except Exception as error:
            raise self._error("deliver", error, acts=True) from error
        if not isinstance(receipt, Receipt):
            raise self._wrong_result("deliver", receipt, "no Receipt")
        return receipt

    async def serve(self, inbound: Inbound) -> None:
        with self._naming("serve"):
            await self.inner.serve(inbound)


class GuardedTransport(_Guard[Transport]):
    """A plugin's :class:`Transport`."""

    def reaches(self, node: str) -> bool:
        return self._ask("reaches", lambda: bool(self.inner.reaches(node)), False)

    def statistics(self) -> dict[str, object]:
        """The plugin's own statistics, where it has any, for the person who looks at the node."""

        def read() -> Any:
            ask = getattr(self.inner, "statistics", None)
            found = ask() if callable(ask) else {}
            return dataclasses.asdict(found) if dataclasses.is_dataclass(found) else found  # type: ignore[arg-type]

        found: Any = self._ask("statistics", read, {})
        return found if isinstance(found, dict) else {}

    def prepare(self, box: BoxFacts) -> Callable[[], None]:
        with self._naming("prepare"):
            commit: Callable[[], None] | None = member(self.inner, Transport, "prepare")(box)
        if commit is None:  # nothing to change
            return lambda: None
        if not callable(commit):
            raise PluginError(f"{self.plugin}: prepare answered {bounded(repr(commit))}, which cannot be called")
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


class GuardedWaker(_Guard[Waker]):
    """A plugin's :class:`Waker`."""

    def facts(self, environ: Mapping[str, str]) -> dict[str, str]:
        return self._ask("facts", lambda: dict(self.inner.facts(environ)), {})

    async def wake(self, recipient: Mapping[str, str], unread: int) -> WakeOutcome:
        with self._naming("wake"):
            return WakeOutcome(await self.inner.wake(recipient, unread))

    async def check(self, recipient: Mapping[str, str]) -> bool | None:
        """None if the plugin cannot tell without waking."""
        with self._naming("check"):
            return bool(await self.inner.check(recipient)) if hasattr(self.inner, "check") else None


class GuardedHarness(_Guard[Harness]):
    """A plugin's :class:`Harness`. What raises is answered no, none or empty, and what has another type too."""

    def _optional(self, name: str) -> Any:
        return member(self.inner, Harness, name)

    @property
    def name(self) -> str:
        return self._ask("name", lambda: str(self.inner.name), "")

    @property
    def parkable(self) -> bool:
        return self._ask("parkable", lambda: bool(self.inner.parkable), False)

    @property
    def one_process_each(self) -> bool:
        return self._ask("one_process_each", lambda: bool(self._optional("one_process_each")), False)

    @property
    def events(self) -> Mapping[str, str]:
        return self._ask("events", lambda: dict(self._optional("events")), {})

    @property
    def words(self) -> str:
        return self._ask("words", lambda: str(self._optional("words")), "")

    @property
    def usage(self) -> str:
        return self._ask("usage", lambda: str(getattr(self.inner, "usage", "")), "")

    def is_busy(self, transcript: str) -> bool | None:
        busy: object = self._ask("is_busy", lambda: getattr(self.inner, "is_busy", lambda _: None)(transcript), None)
        return busy if isinstance(busy, bool) else None

    def runs_in(self, argv: Sequence[str]) -> bool:
        return self._ask("runs_in", lambda: bool(self.inner.runs_in(argv)), False)

    def prompt(self, screen: Screen) -> Prompt | None:
        found: object = self._ask("prompt", lambda: self._optional("prompt")(screen), None)
        return found if isinstance(found, Prompt) else None

    def is_free_prompt(self, screen: Screen) -> bool:
        return self._ask("is_free_prompt", lambda: bool(self._optional("is_free_prompt")(screen)), False)

    def conversation(self, environ: Mapping[str, str], hook_input: Mapping[str, object]) -> str | None:
        named: object = self._ask("conversation", lambda: self._optional("conversation")(environ, hook_input), None)
        return named if isinstance(named, str) and named else None

    def sessions(self, environ: Mapping[str, str]) -> Sequence[HarnessSession]:
        found: tuple[object, ...] = self._ask("sessions", lambda: tuple(self._optional("sessions")(environ)), ())
        return [one for one in found if isinstance(one, HarnessSession)]

    def answer(self, event: str, text: str) -> str:
        return self._ask("answer", lambda: str(self._optional("answer")(event, text)), "")
