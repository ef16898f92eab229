"""Ending a command early: on Ctrl-C, or when a file system does not respond in time.

:class:`Interrupts` defers Ctrl-C while a command prints a result. :class:`Watchdog` handles hung file systems.

A call into a hard mount whose server is gone blocks until the server returns or a fatal signal ends the process
(nfs(5), signal(7)), so the calling thread cannot time out. A second thread watches it, and after the deadline reports
the mount and exits. Only time spent within a single call counts (:class:`BlockedCall`).

Ctrl-C does not interrupt such a call either: the signal stays pending. The second thread detects that, and exits at
once.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from typing import TYPE_CHECKING

from sotbus.errors import EX_FAILED, MountHung, SotbusError
from sotbus.folder.settings import MOUNT_WAIT_S
from sotbus.machine import system
from sotbus.wire.message import shown

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable
    from types import FrameType, TracebackType

    from sotbus.folder.settings import Settings

INTERRUPTED_SAMPLES = 3
"""Number of consecutive checks at which the watchdog must find Ctrl-C (SIGINT) pending before it exits the process.

Three checks span 0.5 s, which is longer than a normal wait for the disk.
"""

EX_INTERRUPTED = 128 + signal.SIGINT

SAMPLE_S = 0.25
"""Interval in seconds at which the watchdog checks whether the command's thread is blocked."""

WAITING_MODULES = ("threading", "sotbus.client.connection")
"""Modules in which a blocked thread does not count as hung.

They wait for a lock or the node, with their own timeout.
"""

HINT = "the disk is overloaded or the mount is hung; for a network mount, check that its server is reachable"


class Interrupts:
    """A SIGINT handler that raises KeyboardInterrupt, but defers it between :meth:`hold` and :meth:`allow`.

    A second Ctrl-C is never deferred. If SIGINT is ignored (``nohup``) or has another handler, that is left alone.
    """

    __slots__ = ("_held", "_ours", "after", "pending")

    def __init__(self) -> None:
        self._held = self._ours = self.pending = False
        self.after: Callable[[int, FrameType | None], object] | int = signal.default_int_handler
        """The SIGINT handler to install when the command ends.

        A process that is about to exit uses ``SIG_IGN``, so that a late Ctrl-C cannot change its exit status.
        """

    def begin(self) -> None:
        """Install this object's SIGINT handler. Do not call this in a command that runs trio, which handles SIGINT."""
        self._held = self.pending = False
        if self._is_pythons():
            try:
                signal.signal(signal.SIGINT, self._on)
            except ValueError:  # not the main thread
                return
            self._ours = True

    def end(self) -> None:
        """Install :attr:`after` as the SIGINT handler, unless a custom handler was in place before the command."""
        if self._ours or (self.after is not signal.default_int_handler and self._is_pythons()):
            self._ours = False
            signal.signal(signal.SIGINT, self.after)

    @staticmethod
    def _is_pythons() -> bool:
        return signal.getsignal(signal.SIGINT) is signal.default_int_handler

    def hold(self) -> None:
        """Defer Ctrl-C from now on. ``pending`` becomes true when one arrives."""
        self._held = True

    def allow(self) -> None:
        """Stop deferring Ctrl-C. *Errors*: KeyboardInterrupt if a Ctrl-C arrived while it was deferred."""
        self._held = False
        if self.pending:
            self.pending = False
            raise KeyboardInterrupt

    def _on(self, _number: int, frame: FrameType | None) -> None:
        if self._held and not self.pending:
            self.pending = True
        elif frame is None or not _is_importing(frame):
            raise KeyboardInterrupt
        else:
            _interrupt_importer(frame)


def _is_importing(frame: FrameType) -> bool:
    return frame.f_code.co_filename.startswith("<frozen importlib")


def _interrupt_importer(importing: FrameType) -> None:
    """Defer a Ctrl-C that arrived during an import: raise KeyboardInterrupt in the importing code once the import ends.

    An exception raised during the import could be lost. The import system uses weakref callbacks, and Python only
    prints their exceptions.
    """
    frame: FrameType | None = importing
    while frame is not None and _is_importing(frame):
        frame = frame.f_back
    if frame is None:
        raise KeyboardInterrupt

    def interrupt(*_: object) -> None:
        sys.settrace(before)
        raise KeyboardInterrupt

    before = sys.gettrace()
    frame.f_trace = interrupt
    sys.settrace(lambda *_: None)  # a frame's f_trace is called only if a global trace function is set


interrupts = Interrupts()
"""The Ctrl-C handler of this process. One is enough, because a process runs one command at a time."""


class BlockedCall:
    """A timer that measures how long a thread has been blocked in a single system call.

    It observes the thread that created it, and another thread calls :meth:`sample` periodically. The observed thread
    has made progress if its Python frame has moved, or if the system says so.
    """

    __slots__ = ("_at", "_blocked_s", "_clock", "_ident", "_last", "_task")

    def __init__(self) -> None:
        self._clock = time.monotonic
        self._ident = threading.get_ident()
        self._task = threading.get_native_id()
        self._last: Hashable = None
        self._at = self._clock()
        self._blocked_s = 0.0

    def forget(self) -> None:
        """Discard the last observation of the thread, so that the next :meth:`sample` counts from zero."""
        self._last = None

    def sample(self) -> float:
        """Check the observed thread, and return how many seconds it has been blocked in its current system call.

        Call this every :data:`SAMPLE_S` seconds. A longer gap counts as at most two such intervals, because the process
        may have been suspended.
        """
        now = self._clock()
        elapsed_s, self._at = now - self._at, now
        mark = self._mark()
        if mark is None or mark != self._last:
            self._blocked_s = 0.0
        else:
            self._blocked_s += min(elapsed_s, 2 * SAMPLE_S)
        self._last = mark
        return self._blocked_s

    def still(self) -> bool:
        """Return whether the observed thread is still blocked in the same system call as at the last :meth:`sample`."""
        return self._last is not None and self._mark() == self._last

    def _mark(self) -> Hashable:
        """Return a value that changes whenever the observed thread makes progress.

        Return None if the thread cannot be blocked on a file: it is running, or it waits in one of the
        ``WAITING_MODULES``.
        """
        frame = sys._current_frames().get(self._ident)
        if frame is not None and frame.f_globals.get("__name__") in WAITING_MODULES:
            return None
        position = (id(frame), frame.f_lasti) if frame is not None else (0, 0)
        del frame  # a reference would keep the frame's locals alive
        progress = system.thread_progress(self._task)
        return None if progress is None else (*position, progress)


class Watchdog:
    """A monitor that exits the process if one of the command's file system calls hangs.

    Before it exits, the watchdog prints the command's result, such as the outcome of a send. A command therefore prints
    its own results inside ``with watchdog:``, which takes a lock, so that a result is never printed twice.

    ``on_timeout`` is called with the error just before a timeout ends the process with a non-zero status.
    """

    def __init__(self) -> None:
        self._bound_s = MOUNT_WAIT_S
        self._paused = False
        self._printing = threading.Lock()
        self._stopped: threading.Event | None = None
        self.on_timeout: Callable[[SotbusError], object] | None = None

    def __enter__(self) -> None:
        self._printing.acquire()

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._printing.release()

    def start(self, lock_wait: str) -> None:
        """Start a thread that exits the process if the calling thread hangs in a file system call.

        If no thread can be started, the command runs without a deadline.

        :param lock_wait: the name of the setting that limits this command's wait for a lock.
        """
        self._lock_wait = lock_wait
        self._bound_s = MOUNT_WAIT_S
        self._folder = ""
        self._paused = False
        self.expect("the operation may or may not have completed", "FAILED: ")
        self._interrupted_status = EX_INTERRUPTED  # until the command says what to expect
        stopped = threading.Event()
        # A new thread inherits the signal mask. With SIGINT blocked from its start, the watchdog never receives Ctrl-C
        # itself, so sigpending(2) shows it a signal that the blocked thread cannot receive.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        try:
            threading.Thread(target=self._watch, args=(stopped, BlockedCall()), name="watchdog", daemon=True).start()
            self._stopped = stopped
        except RuntimeError:
            pass
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def stop(self) -> None:
        """Stop the watchdog thread, so that the command runs without a deadline."""
        stopped, self._stopped = self._stopped, None
        if stopped is not None:
            stopped.set()

    def bound(self, settings: Settings, folder: str) -> None:
        """Set how long a file system call may block before the watchdog exits the process.

        The limit is the command's lock timeout plus ``touch_wait_s`` and ``mount_wait_s``, all from ``settings``.

        :param folder: the comm folder, which the timeout message names.
        """
        if self._stopped is not None:
            wait_s: float = getattr(settings, self._lock_wait)
            self._bound_s, self._folder = wait_s + settings.touch_wait_s + settings.mount_wait_s, folder

    def expect(self, outcome: str, prefix: str, status: int = EX_FAILED, hint: str = "") -> None:
        """Set the message and the exit status with which the watchdog ends the process if a later call hangs.

        They also apply if Ctrl-C ends that call.

        :param outcome: what the user should assume about the command's work.
        :param hint: advice to add to the usual hint.
        """
        self._outcome, self._prefix, self._status = outcome, prefix, status
        self._interrupted_status = status
        self._hint = f"{HINT}; {hint}" if hint else HINT

    def pause(self) -> None:
        """Suspend checking for hung calls until :meth:`progress`, while the command waits for the user or a program."""
        self._paused = True

    def progress(self) -> None:
        """Resume checking for hung file system calls after :meth:`pause`."""
        self._paused = False

    def _watch(self, stopped: threading.Event, call: BlockedCall) -> None:
        pending = 0
        while not stopped.wait(SAMPLE_S):
            pending = pending + 1 if signal.SIGINT in signal.sigpending() else 0
            if pending >= INTERRUPTED_SAMPLES and self._printing.acquire(blocking=False):
                try:
                    if signal.SIGINT in signal.sigpending():
                        self._end(interrupted=True)
                finally:
                    self._printing.release()
            elif self._paused:
                call.forget()
            elif call.sample() >= self._bound_s and self._printing.acquire(blocking=False):
                try:
                    if call.still() and not self._paused:
                        self._end()
                finally:
                    self._printing.release()

    def _end(self, *, interrupted: bool = False) -> None:
        """Report the unresponsive file system, and exit the process."""
        try:
            if sys.stdout is not None:
                sys.stdout.buffer.flush()
        except (OSError, ValueError, RuntimeError):
            pass
        whose = f"the file system of {shown(self._folder)}" if self._folder else "a file system"
        when = (
            f"interrupted while waiting for {whose}"
            if interrupted
            else f"{whose} did not answer within {self._bound_s:g}s"
        )
        text = f"{self._prefix}{when}; {self._outcome}\nhint: {self._hint}\n"
        try:
            os.write(2, text.encode("utf-8", "backslashreplace"))
        except OSError:
            pass
        try:
            if self.on_timeout and self._status and not interrupted:
                self.on_timeout(MountHung(f"{when}; {self._outcome}", hint=self._hint))
        finally:
            os._exit(self._interrupted_status if interrupted else self._status)


watchdog = Watchdog()
"""The watchdog of this process. One is enough, because a process runs one command at a time."""
