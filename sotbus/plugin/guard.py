"""Guards: wrappers that record the faults of a plugin's objects, and turn them into a PluginError naming the plugin.

Errors that the protocol allows pass through unchanged. If a query such as ``reaches`` raises, the error is reported and
the result is false or empty, so that one broken plugin never stops a send or a node.

This module has the base class, and the guard of a lock manager. ``poll`` imports it, so it imports nothing slow.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import cached_property
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from sotbus.errors import SotbusError
from sotbus.folder.lock.flock import LockTimeoutError
from sotbus.machine.text import bounded
from sotbus.plugin.error_text import flatten
from sotbus.plugin.faults import Fault, PluginFaults, Report, kind_of

if TYPE_CHECKING:
    from sotbus.folder.protocols import LockManager

Inner = TypeVar("Inner")
Answer = TypeVar("Answer")


class Misbehaved(Exception):
    """A fault that a guard finds itself: a result of the wrong kind, or a call that does not return."""

    def __init__(self, fault: Fault) -> None:
        self.fault = fault


class Guard(Generic[Inner]):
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

    def _naming(
        self, method: str, *own: type[Exception], acts: bool = False, subject: str = "", quote: bool = True
    ) -> _Naming:
        """Record an exception raised inside the ``with`` block, and convert it to a PluginError that names the plugin.

        A SotbusError, or an exception of one of the types in ``own``, passes through unchanged.

        :param acts: whether the method may have sent or filed a message before it raised, leaving the outcome unknown.
        :param subject: the peer, handle or session that the call is for.
        :param quote: false to omit the exception's message.
        """
        return _Naming(self, method, own, acts=acts, subject=subject, quote=quote)

    def _failed(self, fault: Fault, subject: str = "", acts: bool = False) -> SotbusError:
        self.faults.add(fault, subject)
        return fault.error(acts=acts)

    def _wrong(self, method: str, result: object, expected: str) -> Misbehaved:
        return Misbehaved(Fault.of(self.plugin, method, f"returned {kind_of(result)}, not {expected}", self.inner))

    def _ask(self, method: str, question: Callable[[], Answer], otherwise: Answer, subject: str = "") -> Answer:
        """Return the result of ``question``. If it raises, report the error and return ``otherwise``."""
        try:
            answer = question()
        except Misbehaved as found:
            fault = found.fault
        except Exception as error:
            fault = Fault.raised(self.plugin, method, error, self.inner)
        else:
            self.faults.end(self.plugin, method, subject)
            return answer
        self.faults.pass_over(fault, subject)
        return otherwise


class _Naming:
    """The context manager of :meth:`Guard._naming`. Each append uses several, and a generator would cost more."""

    __slots__ = ("_acts", "_guard", "_method", "_own", "_quote", "_subject")

    def __init__(
        self, guard: Guard[Any], method: str, own: tuple[type[Exception], ...], *, acts: bool, subject: str, quote: bool
    ) -> None:
        self._guard = guard
        self._method = method
        self._own = own
        self._acts = acts
        self._subject = subject
        self._quote = quote

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        guard = self._guard
        if error is None:
            guard.faults.end(guard.plugin, self._method, self._subject)
        elif isinstance(error, Misbehaved):
            raise guard._failed(error.fault, self._subject, self._acts) from None
        elif isinstance(error, (SotbusError, *self._own)):
            guard.faults.end(guard.plugin, self._method, self._subject)
            flatten(error)
        elif isinstance(error, Exception):
            fault = Fault.raised(guard.plugin, self._method, error, guard.inner, quote=self._quote)
            raise guard._failed(fault, self._subject, self._acts) from error if self._quote else None


class GuardedLockManager(Guard["LockManager"]):
    """A wrapper of a plugin's :class:`LockManager` that turns its unexpected exceptions into PluginError."""

    inner: LockManager

    @cached_property
    def identity(self) -> str:
        with self._naming("identity"):
            identity = self.inner.identity
            if not isinstance(identity, str) or identity.splitlines() != [identity]:
                problem = f"{bounded(repr(identity))} is not one line of text"
                raise Misbehaved(Fault.of(self.plugin, "identity", problem, self.inner))
        return identity

    @property
    def proves_fresh_read(self) -> bool:
        with self._naming("proves_fresh_read"):
            return bool(self.inner.proves_fresh_read)

    @property
    def fences_data(self) -> bool:
        with self._naming("fences_data"):
            return bool(self.inner.fences_data)

    @cached_property
    def leased(self) -> bool:
        """Whether a lock can expire. Only a :class:`FlockManager` says that it cannot."""
        with self._naming("leased"):
            return bool(getattr(self.inner, "leased", True))

    def fence(self, fd: int, bound_s: float) -> bool:
        with self._naming("fence", LockTimeoutError, OSError):
            return bool(self.inner.fence(fd, bound_s))

    def hold(self, path: str, exclusive: bool, bound_s: float) -> AbstractContextManager[object]:
        with self._naming("hold", LockTimeoutError, OSError):
            lock: AbstractContextManager[object] = self.inner.hold(path, exclusive, bound_s)
            return _Held(self, lock, lock.__enter__())


class _Held:
    """A plugin's lock that is already taken. Leaving the ``with`` block releases it."""

    def __init__(self, guard: GuardedLockManager, lock: AbstractContextManager[object], value: object) -> None:
        self._guard = guard
        self._lock = lock
        self._value = value

    def __enter__(self) -> object:
        return self._value

    def __exit__(self, *_error: object) -> None:
        with self._guard._naming("releasing hold", OSError):
            self._lock.__exit__(None, None, None)
