"""The node's log: named events with fields, queued so that no caller waits for a disk or a terminal."""

from __future__ import annotations

import logging
import math
import os
import select
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import islice
from logging.handlers import QueueListener
from queue import Empty, SimpleQueue
from time import monotonic
from typing import TYPE_CHECKING, Any, Unpack

from sotbus.errors import FolderError, SotbusError
from sotbus.machine.daemon_thread import no_thread
from sotbus.state.log.formatter import NAMES, EventFormatter, LogFields, RepeatLimiter

if TYPE_CHECKING:
    from collections.abc import Callable


SPAN_S = 60.0
"""The time constant of the average event rate, in seconds.

An event of this age has weight 1/e, as in proc_loadavg(5).
"""

STDERR = 2
LINE_FEED = 0x0A

LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}

MAX_QUEUED = 4096
"""Maximum number of log lines that wait to be written. Further lines are dropped and counted."""

MAX_CAUSES = 10
"""Maximum number of errors that are logged from one exception group."""

CLOSE_WAIT_S = 1.0


class Rate:
    """The average number of events per second over roughly the last minute.

    :param clock: returns monotonic time in seconds.
    """

    __slots__ = ("_at", "_clock", "_value")

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        self._clock = clock
        self._at = clock()
        self._value = 0.0

    def note(self, count: int = 1) -> None:
        """Record ``count`` events at the current time."""
        before, self._at = self._at, self._clock()
        self._value = self._value * math.exp((before - self._at) / SPAN_S) + count / SPAN_S

    def per_s(self) -> float:
        """Return the current rate, in events per second."""
        return self._value * math.exp((self._at - self._clock()) / SPAN_S)


class Sink:
    """The log's destination: a file descriptor, or a file that can be reopened after log rotation.

    *Errors* of the constructor: :class:`FolderError` where the file cannot be opened.
    """

    def __init__(self, path: str | None = None, fd: int = STDERR) -> None:
        self._path = path
        self._torn = False
        if path is None:
            self._fd = fd
            return
        try:
            self._fd = _opened(path)
        except OSError as error:
            raise FolderError(
                f"cannot open the log file {path}: {error.strerror}", hint="choose another file with --log"
            ) from error

    @property
    def is_terminal(self) -> bool:
        try:
            return os.isatty(self._fd)
        except OSError:
            return False

    def write(self, data: bytes) -> None:
        """Write whole lines. *Errors*: OSError; if part of a line was written, the next write begins a new line."""
        view = memoryview(b"\n" + data if self._torn else data)
        while view:
            try:
                written = os.write(self._fd, view)
            except BlockingIOError:  # a terminal or pipe that somebody else made non-blocking
                select.select([], [self._fd], [])
                continue
            self._torn = view[written - 1] != LINE_FEED
            view = view[written:]

    def reopen(self) -> None:
        """Reopen the log file by its path. *Errors*: OSError, in which case the old file stays in use."""
        if self._path is not None:
            fd = _opened(self._path)
            os.close(self._fd)
            self._fd, self._torn = fd, False

    def close(self) -> None:
        if self._path is not None:
            os.close(self._fd)


def _opened(path: str) -> int:
    """Open the log file for appending, and return its descriptor. A new file gets mode 0600.

    *Errors*: OSError, also if the path is a FIFO that no process is reading.
    """
    return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOCTTY | os.O_NONBLOCK, 0o600)


class EventLog(QueueListener):
    """A thread-safe event log. While used as a context manager, it also captures the records of ``logging``.

    No method but the constructor raises. Lost events are counted: ``dropped`` if the queue was full, ``failed`` if the
    write failed. Events that are still queued when the process is killed are lost.

    :param level: the lowest level that is written: ``debug``, ``info``, ``warning`` or ``error``.
    :param human: write readable lines instead of JSON; the default if the sink is a terminal.
    :param repeats: limits the lines of repeated events; None writes all.

    *Errors* of the constructor: NoThread.
    """

    queue: SimpleQueue[Any]

    def __init__(
        self,
        sink: Sink | None = None,
        *,
        level: str = "info",
        human: bool | None = None,
        repeats: RepeatLimiter | None = None,
    ) -> None:
        super().__init__(SimpleQueue())
        self._sink = sink or Sink()
        self._formatter = EventFormatter(human=self._sink.is_terminal if human is None else human)
        self._level = LEVELS[level]
        self._repeats = repeats
        self._lock = threading.RLock()
        self._closed = threading.Event()
        self._closing = self._reopening = False
        self.written = self.dropped = self.failed = self._reported = 0
        try:
            self.start()
        except (RuntimeError, MemoryError) as error:
            raise no_thread(error) from error

    def __repr__(self) -> str:
        return f"<EventLog: {self.written} written, {self.dropped} dropped, {self.failed} failed>"

    def __enter__(self) -> EventLog:
        self._libraries, self._root_level = _LibraryHandler(self), logging.root.level
        logging.root.addHandler(self._libraries)
        logging.root.setLevel(self._level)
        return self

    def __exit__(self, *_: object) -> None:
        logging.root.removeHandler(self._libraries)
        logging.root.setLevel(self._root_level)
        self.close()

    def statistics(self) -> dict[str, int]:
        return {"written": self.written, "dropped": self.dropped, "failed": self.failed, "queued": self.queue.qsize()}

    def debug(self, event: str, **fields: Unpack[LogFields]) -> None:
        self.log("debug", event, fields)

    def info(self, event: str, **fields: Unpack[LogFields]) -> None:
        self.log("info", event, fields)

    def warning(self, event: str, **fields: Unpack[LogFields]) -> None:
        self.log("warning", event, fields)

    def error(self, event: str, **fields: Unpack[LogFields]) -> None:
        self.log("error", event, fields)

    def exception(self, event: str, error: BaseException, /, **fields: Unpack[LogFields]) -> None:
        """Log an exception's type, location and message. For an exception group, log each member.

        The message is logged only for SotbusError and OSError, because other exceptions could quote mail.
        """
        for cause in islice(causes(error), MAX_CAUSES):
            more = fields.copy()
            more["error_type"], more["where"] = type(cause).__name__, raised_at(cause)
            if isinstance(cause, (SotbusError, OSError)):
                more["error"] = _format_error(cause)
            if isinstance(cause, SotbusError) and cause.hint:
                more["hint"] = cause.hint
            self.log("error", event, more)

    def log(self, level: str, event: str, fields: Mapping[str, object]) -> None:
        """Queue an event, unless its level is too low, it repeats too often, or the queue is full."""
        if LEVELS[level] < self._level:
            return
        with self._lock:
            if self._repeats is not None and not self._repeats.admits(level, event, fields):
                return
            if self._closing or self.queue.qsize() >= MAX_QUEUED:
                self.dropped += 1
            else:
                self._put(level, event, fields)

    def reopen(self) -> None:
        """Ask the log's thread to reopen the log file before the next line. Call this after a log rotation."""
        self._reopening = True

    def close(self, wait_s: float = CLOSE_WAIT_S) -> None:
        """Write what is queued, within ``wait_s`` seconds. Later events are dropped."""
        with self._lock:
            if not self._closing:
                self._closing = True
                self._put_summaries()
                self.enqueue_sentinel()
        self._closed.wait(wait_s)  # stop() would wait for a blocked sink without a limit

    def dequeue(self, block: bool) -> Any:
        """Wait for the next log record. Summaries of repeated events that become due meanwhile are queued too."""
        while True:
            with self._lock:
                if not self._closing:
                    self._put_summaries()
                wait_s = self._repeats.wait_s() if self._repeats is not None else None
            with suppress(Empty):
                record = self.queue.get(block, wait_s)
                if record is None:
                    self._sink.close()
                    self._closed.set()
                return record

    def handle(self, record: logging.LogRecord) -> None:
        """Write a log record to the log's file or descriptor.

        No ``logging.Handler`` is used for this. Python waits for each handler at exit, so a blocked write would keep
        the node from exiting.
        """
        if self._reopening:
            self._reopening = False
            try:
                self._sink.reopen()
            except OSError:
                self.failed += 1
        try:
            self._sink.write(f"{record.msg}\n".encode())
            self.written += 1
        except OSError:
            self.failed += 1

    def _put(self, level: str, event: str, fields: Mapping[str, object]) -> None:
        record = logging.LogRecord(__name__, LEVELS[level], "", 0, event, None, None)
        record.fields = fields
        record.msg = self._formatter.format(record)  # now, so that the queue holds only bounded lines
        record.fields = None
        self.queue.put(record)

    def _put_summaries(self) -> None:
        """Queue the log lines that report left-out events.

        Repeated events are summarised when their period has ended. Dropped lines are reported once the queue has room.
        """
        for summary in self._repeats.due(now=self._closing) if self._repeats is not None else ():
            self._put(*summary)
        if self.dropped > self._reported and (self._closing or self.queue.qsize() < MAX_QUEUED // 2):
            self._put("warning", "log lines dropped", {"count": self.dropped - self._reported})
            self._reported = self.dropped


class _LibraryHandler(logging.Handler):
    """A ``logging`` handler that turns the records of plugins and libraries into events in the node's log.

    A logging call's ``extra`` dict may set the event's name (under ``event``) and its fields. The record's message
    becomes the ``reason`` field. Only the type of an exception is logged, because its text could quote mail.
    """

    def __init__(self, log: EventLog) -> None:
        super().__init__()
        self._log = log

    def emit(self, record: logging.LogRecord) -> None:
        fields = {"logger": record.name} | {name: value for name, value in vars(record).items() if name in NAMES}
        try:
            fields["reason"] = record.getMessage()
        except Exception:
            fields["reason"] = f"cannot format the log message at {record.filename}:{record.lineno}"
        if record.exc_info and record.exc_info[0] is not None:
            fields["error_type"] = record.exc_info[0].__name__
        level = next((name for name in reversed(LEVELS) if record.levelno >= LEVELS[name]), "debug")
        self._log.log(level, str(getattr(record, "event", "library")), fields)


def causes(error: BaseException) -> Iterator[Any]:
    """Yield the leaf exceptions of an exception group, or the error itself if it is not a group."""
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from causes(inner)
    else:
        yield error


def _format_error(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:
        return f"<{type(error).__name__}>"


def raised_at(error: BaseException) -> str:
    """Return the ``file:line`` where an exception was raised, or ``""`` if it has no traceback."""
    trace = error.__traceback__
    if trace is None:
        return ""
    while trace.tb_next is not None:
        trace = trace.tb_next
    return f"{os.path.basename(trace.tb_frame.f_code.co_filename)}:{trace.tb_lineno}"
