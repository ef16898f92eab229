"""Ends a command whose file system does not respond within a deadline.

A call into a hard mount whose server is gone lasts until the server is back or a fatal signal ends the process (nfs(5),
hard; signal(7)), so the thread that made it cannot give up. A second thread watches it, and past the deadline reports
the mount and ends the process. Only time within one call counts (:class:`BlockedCall`).

Ctrl-C does not reach the thread in such a call either: the signal stays pending. The second thread sees that, and ends
the command at once.
"""

from __future__ import annotations

import _signal as signal  # type: ignore[import-not-found]  # without the enums of signal (docs/adr/0002-cold-start.md)
import _thread
import os
import sys
import time

from sotbus.comm.settings import MOUNT_WAIT_S
from sotbus.errors import EX_FAILED, MountHung, SotbusError
from sotbus.wire.message import shown

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Hashable
    from types import TracebackType

    from sotbus.comm.settings import Settings


INTERRUPTED_SAMPLES = 3
"""How many samples in a row find Ctrl-C pending before the command ends: half a second, more than a disk takes."""

EX_INTERRUPTED = 128 + signal.SIGINT

USUAL_PREFIX = "FAILED: "
"""How the line of a command begins that prints no results by recipient; Ctrl-C ends it with the usual exit status."""

SAMPLE_S = 0.25
"""Interval of samples, in seconds."""

WAITING_STATES = (b"D", b"S")
"""Inside a system call and not on a processor: an uninterruptible or killable wait, and an interruptible one."""

WAITING_MODULES = ("threading", "sotbus.client.connection")
"""Code that waits in a lock's queue or for the node, with a deadline of its own. That is no call into a file system."""

HINT = "the disk is overloaded or the mount is hung; for a network mount, check that its server is reachable"


class BlockedCall:
    """How long the constructing thread has been inside one system call, as another thread samples it.

    Between two samples the thread has made progress if its Python frame has moved, or if its user time, its state or
    its count of reads and writes has changed (proc(5), /proc/[pid]/task/[tid]/stat and io).
    """

    __slots__ = ("_at", "_blocked_s", "_clock", "_ident", "_last", "_task")

    def __init__(self) -> None:
        self._clock = time.monotonic
        self._ident = _thread.get_ident()
        self._task = f"/proc/self/task/{_thread.get_native_id()}"
        self._last: Hashable = None
        self._at = self._clock()
        self._blocked_s = 0.0

    def forget(self) -> None:
        """Begin at 0 with the next sample."""
        self._last = None

    def sample(self) -> float:
        """Take a sample, every :data:`SAMPLE_S`; returns for how many seconds the thread has been in one call.

        Two samples count for at most twice their interval, since the process may have been stopped between them.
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
        """Whether the thread is in the very call of the last sample."""
        return self._last is not None and self._mark() == self._last

    def _mark(self) -> Hashable:
        """What changes when the thread does anything; None while it runs, or waits for something other than a file."""
        frame = sys._current_frames().get(self._ident)
        if frame is not None and frame.f_globals.get("__name__") in WAITING_MODULES:
            return None
        position = (id(frame), frame.f_lasti) if frame is not None else (0, 0)
        del frame  # which keeps its locals alive
        fields = _read(f"{self._task}/stat").rpartition(b")")[2].split()
        if len(fields) < 12:
            return position  # no proc file system
        if fields[0] not in WAITING_STATES:
            return None
        return (*position, fields[11], _read(f"{self._task}/io"))


def _read(path: str) -> bytes:
    """A small file of the kernel's, or nothing."""
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read(4096)
    except OSError:
        return b""


class Watchdog:
    """Watches one command's calls into the file system.

    As a context manager it is the lock under which a result is printed: either the command prints it, or the watchdog
    does and ends the process. So no recipient has two. ``on_timeout`` gets the error just before a failed exit.
    """

    def __init__(self) -> None:
        self._bound_s = MOUNT_WAIT_S
        self._paused = False
        self._printing = _thread.allocate_lock()
        self._stopped: _thread.LockType | None = None
        self.on_timeout: Callable[[SotbusError], object] | None = None

    def __enter__(self) -> None:
        self._printing.acquire()

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._printing.release()

    def start(self, lock_wait: str) -> None:
        """Watch this thread from now on. Where the system has no thread left, the command runs without a deadline.

        :param lock_wait: the setting with the longest time that this command waits for a lock.
        """
        self._lock_wait = lock_wait
        self._bound_s = MOUNT_WAIT_S
        self._folder = ""
        self._paused = False
        self.expect("the operation may or may not have completed")
        stopped = _thread.allocate_lock()
        stopped.acquire()
        # A thread begins with the mask of the one that starts it. With SIGINT blocked from its first instruction on, it
        # receives no Ctrl-C itself, and sigpending(2) shows it one that this thread cannot receive.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        try:
            _thread.start_new_thread(self._watch, (stopped, BlockedCall()))
            self._stopped = stopped
        except RuntimeError:
            pass
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def stop(self) -> None:
        """The command is over."""
        stopped, self._stopped = self._stopped, None
        if stopped is not None:
            stopped.release()

    def bound(self, settings: Settings, folder: str) -> None:
        """Take the deadline from the settings, and the comm folder for the message."""
        if self._stopped is not None:
            wait_s: float = getattr(settings, self._lock_wait)
            self._bound_s, self._folder = wait_s + settings.touch_wait_s + settings.mount_wait_s, folder

    def expect(self, outcome: str, prefix: str = USUAL_PREFIX, status: int = EX_FAILED, hint: str = "") -> None:
        """Set the message for a deadline exceeded from now on.

        :param outcome: what became of the work.
        :param status: the exit status.
        :param hint: advice to add to the usual hint.
        """
        self._outcome, self._prefix, self._status = outcome, prefix, status
        self._hint = f"{HINT}; {hint}" if hint else HINT

    def pause(self) -> None:
        """Stop the clock until :meth:`progress`: the command waits for a person or another program."""
        self._paused = True

    def progress(self) -> None:
        """Run the clock again."""
        self._paused = False

    def _watch(self, stopped: _thread.LockType, call: BlockedCall) -> None:
        pending = 0
        while not stopped.acquire(timeout=SAMPLE_S):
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
        """Report the mount, and end the process."""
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
            os._exit(EX_INTERRUPTED if interrupted and self._prefix == USUAL_PREFIX else self._status)


watchdog = Watchdog()
"""This process's: it runs one command at a time."""
