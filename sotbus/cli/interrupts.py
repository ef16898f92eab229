"""Ctrl-C handling that never interrupts a command while it prints a result."""

from __future__ import annotations

import _signal as signal  # type: ignore[import-not-found]  # without the enums of signal (docs/adr/0002-cold-start.md)
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType


class Interrupts:
    """A SIGINT handler that raises KeyboardInterrupt, but defers it between :meth:`hold` and :meth:`allow`.

    A second Ctrl-C is never deferred. If SIGINT is ignored (``nohup``) or has another handler, that is left alone.
    """

    __slots__ = ("_held", "_ours", "after", "pending")

    def __init__(self) -> None:
        self._held = self._ours = self.pending = False
        self.after: Callable[[int, FrameType | None], object] | int = signal.default_int_handler
        """The SIGINT handler after the command. ``SIG_IGN`` protects the exit status of a process about to exit."""

    def begin(self) -> None:
        """Install the handler. Do not call this in a command that runs trio, which handles SIGINT itself."""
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
        """Stop deferring Ctrl-C. *Errors*: KeyboardInterrupt if one was deferred."""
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
    """Raise KeyboardInterrupt in the importing code, as soon as the current import finishes.

    Raising it now could lose it: the import system uses weakref callbacks, whose exceptions Python only prints.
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
"""The process-wide instance; a process runs one command at a time."""
