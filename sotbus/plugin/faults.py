"""The record of plugins' faults, which the node's log, its status, ``serve --check`` and ``doctor`` read.

A fault is something that a plugin's protocol does not allow: an undocumented exception, a result of the wrong kind, a
call that does not return in time. An outcome that a plugin reports with a documented error, such as a peer that is
down, is none.

Frequent commands import this module, so the code that describes a fault is imported when one occurs.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

from sotbus.errors import PluginError, SotbusError
from sotbus.plugin.error_text import error_hint, one_line
from sotbus.wire.message import to_valid_unicode

if TYPE_CHECKING:
    from sotbus.wire.results import PluginFault

Report = Callable[[SotbusError], object]
"""A callback that shows an error to the user: a plugin's own SotbusError, or a PluginError that names it."""

NEVER = float("inf")

UNKNOWN = "; the outcome is unknown"
"""The text appended to an error message if the plugin's method may have taken effect before it failed."""

MAX_MESSAGE = 300
"""Maximum length of the message of a plugin's exception, in characters."""

KEPT_S = 600.0
"""Seconds for which a fault that has stopped is still listed, and after which one that goes on is logged again."""

OTHERS_S = 60.0
"""Seconds without a failure after which a call that succeeds for any peer or session ends a fault.

Until then only a call for the same one does, since a method may fail for one peer and work for the rest.
"""


def kind_of(value: object) -> str:
    """Describe a plugin's result by its type. Its ``repr`` could contain mail or a password."""
    if value is None:
        return "None"
    return f"the class {value.__name__}" if isinstance(value, type) else f"an object of type {type(value).__name__}"


class Fault(NamedTuple):
    """One failure of a plugin.

    :param plugin: the plugin's description, with its distribution.
    :param method: the hook, method or attribute.
    :param problem: what it did, as in ``raised KeyError: 'x'``.
    :param where: the plugin's own ``file:line``, or ``""`` if that is unknown.
    :param original: the SotbusError with which a hook refused the user's settings.
    """

    plugin: str
    method: str
    problem: str
    where: str = ""
    hint: str = ""
    original: SotbusError | None = None

    @classmethod
    def raised(cls, plugin: str, method: str, error: BaseException, owner: object, *, quote: bool = True) -> Fault:
        """Describe an exception that came out of a plugin's object or module, ``owner``.

        :param quote: whether to include the exception's message.
        """
        from sotbus.plugin import locations

        error, frames = locations.unwrap(error)
        at = locations.own_frame(frames, owner)
        where = locations.definition(owner, method) if at is None else locations.file_and_line(frames, at)
        message = _message(error) if quote else ""
        problem = f"raised {type(error).__name__}{': ' if message else ''}{message}"
        return cls(plugin, method, problem, where, error_hint(error))

    @classmethod
    def of(cls, plugin: str, method: str, problem: str, owner: object, hint: str = "") -> Fault:
        """Describe a fault that has no traceback, and locate it at the method's definition."""
        from sotbus.plugin import locations

        return cls(plugin, method, problem, locations.definition(owner, method), hint)

    @property
    def text(self) -> str:
        where = f" (at {self.where})" if self.where else ""
        return to_valid_unicode(f"{self.plugin}: {self.method} {self.problem}{where}")

    def error(self, *, acts: bool = False) -> SotbusError:
        """Return the error for the user. ``acts``: the method may have sent or filed a message before it failed."""
        return self.original or PluginError(self.text + UNKNOWN * acts, hint=self.hint, outcome_unknown=acts)


def _message(error: BaseException) -> str:
    try:
        text = one_line(str(error))
    except Exception:
        return ""
    return text if len(text) <= MAX_MESSAGE else f"{text[:MAX_MESSAGE]}..."


@dataclass(eq=False, repr=False)
class _FaultEpisode:
    """The failures of one method. ``logged`` has the time at which each location was last passed to the log."""

    fault: Fault
    subject: str = ""
    count: int = 0
    last_at: float = 0.0
    ends_at: float = NEVER
    logged: dict[str, float] = field(default_factory=dict)


class PluginFaults:
    """The faults of one process's plugins, by plugin and method. Any thread may use it.

    It is itself a :data:`Report`, so that it reaches every plugin wherever that is loaded.

    :param report: receives each error that no caller gets, because the plugin was passed over.
    :param clock: returns monotonic time in seconds.
    """

    def __init__(self, report: Report = lambda _error: None, clock: Callable[[], float] = time.monotonic) -> None:
        self.clock = clock
        self._report = report
        self._owners: dict[str, str] = {}  # by top-level package
        self._names: dict[str, str] = {}
        self._episodes: dict[tuple[str, str], _FaultEpisode] = {}
        self._log: Callable[[PluginFault], object] | None = None
        self._lock = threading.Lock()

    @classmethod
    def behind(cls, report: Report) -> PluginFaults:
        """Return ``report`` if it is a record, and otherwise a new record that reports to it."""
        return report if isinstance(report, cls) else cls(report)

    def __call__(self, error: SotbusError) -> None:
        self._report(error)

    def register(self, plugin: str, name: str, package: str) -> None:
        """Note the name in the config, and the top-level package, of the plugin with this description."""
        self._names[plugin] = name
        self._owners.setdefault(package, plugin)

    def add(self, fault: Fault, subject: str = "") -> None:
        """Record a failure. It is logged if its location is new, and then once in ``KEPT_S`` seconds.

        :param subject: the peer, handle or session for which the call was made.
        """
        now, key = self.clock(), (fault.plugin, fault.method)
        with self._lock:
            episode = self._episodes.get(key)
            if episode is None or now >= episode.ends_at + KEPT_S:
                episode = self._episodes[key] = _FaultEpisode(fault)
            episode.fault, episode.subject, episode.last_at, episode.ends_at = fault, subject, now, NEVER
            episode.count += 1
            if (log := self._log) is None or now < episode.logged.get(fault.where, -NEVER) + KEPT_S:
                return
            episode.logged[fault.where] = now
        log(self._describe(episode, now))

    def pass_over(self, fault: Fault, subject: str = "") -> None:
        """Record a failure after which the work goes on without the plugin, and report it."""
        self.add(fault, subject)
        self._report(fault.error())

    def end(self, plugin: str, method: str, subject: str = "", after_s: float = 0.0) -> None:
        """Record that a method has worked, or will have if it does not fail within ``after_s`` seconds."""
        episode = self._episodes.get((plugin, method))
        if episode is not None and episode.ends_at == NEVER:
            now = self.clock()
            if subject == episode.subject or now >= episode.last_at + OTHERS_S:
                episode.ends_at = now + after_s

    def current(self, *methods: str, subject: str | None = None) -> list[Fault]:
        """Return the faults that have not stopped, optionally only those of some methods or for one subject."""
        now = self.clock()
        return [
            episode.fault
            for episode in self._episodes.copy().values()
            if now < episode.ends_at and (not methods or episode.fault.method in methods)
            if subject in (None, episode.subject)
        ]

    def statuses(self) -> list[PluginFault]:
        """Describe the current faults, and those that stopped within the last ``KEPT_S`` seconds."""
        now = self.clock()
        episodes = self._episodes.copy().values()
        return [self._describe(episode, now) for episode in episodes if now < episode.ends_at + KEPT_S]

    def log_to(self, log: Callable[[PluginFault], object]) -> None:
        """Pass the faults so far, and later ones, to a function that neither blocks nor raises."""
        self._log = log
        for status in self.statuses():
            log(status)

    def blame_error(self, error: BaseException) -> Fault | None:
        """Return a fault of the plugin whose code raised an exception, or None if no plugin's did."""
        from sotbus.plugin import locations

        _, frames = locations.unwrap(error)
        at = locations.innermost(frames, self._owners.keys() - locations.PASSED_THROUGH)
        if at is None:
            return None
        frame = frames[at][0]
        plugin = self._owners[locations.frame_package(frame)]
        problem = Fault.raised(plugin, "", error, None).problem
        return Fault(plugin, frame.f_code.co_name, problem, locations.file_and_line(frames, at))

    def _describe(self, episode: _FaultEpisode, now: float) -> PluginFault:
        from sotbus.wire.results import PluginFault

        fault = episode.fault
        return PluginFault(
            plugin=self._names.get(fault.plugin, fault.plugin),
            method=fault.method,
            error=to_valid_unicode(fault.problem),
            where=to_valid_unicode(fault.where),
            text=fault.text,
            hint=to_valid_unicode(fault.hint),
            count=episode.count,
            last_s=round(now - episode.last_at, 1),
            current=now < episode.ends_at,
        )
