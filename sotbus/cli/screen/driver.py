"""Textual's terminal driver, changed to keep pastes whole and to notice that the terminal has closed.

Textual's own driver keeps reading after the end of its input, and blocks forever once a write has failed.
"""

from __future__ import annotations

import codecs
import os
import select
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from textual import events
from textual._xterm_parser import XTermParser
from textual.drivers.linux_driver import LinuxDriver
from textual.message import Message

from sotbus.cli.screen import pastes

if TYPE_CHECKING:
    from collections.abc import Iterator

POLL_S = 0.1
"""How often the input thread checks whether it is to stop."""

READ_BYTES = 65_536


class HungUp(Message):
    """The event that tells the app that its terminal has closed."""


class Driver(LinuxDriver):
    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._file = _Output()  # type: ignore[assignment]

    def run_input_thread(self) -> None:
        for burst in self._bursts():
            for text, is_paste in pastes.split(burst):
                parser = XTermParser()  # feeding it "" makes it finish a sequence without waiting
                for event in [events.Paste(text)] if is_paste else [*parser.feed(text), *parser.feed("")]:
                    self.process_message(event)

    def _bursts(self) -> Iterator[str]:
        """Yield the terminal's input in bursts: characters that arrive together, such as a paste, form one string.

        This ends when the driver stops or the terminal closes.
        """
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        parts: list[str] = []
        read_at = 0.0
        while not self.exit_event.is_set():
            if select.select([self.fileno], [], [], pastes.BURST_S if parts else POLL_S)[0]:
                if not (data := self._read()):
                    self.send_message(HungUp())
                    return
                parts.append(decoder.decode(data))
                read_at = time.monotonic()
            elif parts and time.monotonic() - read_at >= pastes.patience_s(burst := "".join(parts)):
                parts.clear()
                yield burst

    def _read(self) -> bytes:
        try:
            return os.read(self.fileno, READ_BYTES)
        except OSError:
            return b""


class _Output:
    """A file-like wrapper of standard error, on which Textual draws.

    Write errors are ignored, because the input thread already reports a closed terminal.
    """

    def write(self, text: str) -> None:
        data = text.encode("utf-8", "backslashreplace")
        with suppress(OSError):
            while data:
                data = data[os.write(self.fileno(), data) :]

    def flush(self) -> None:
        """Do nothing, since writes are unbuffered."""

    def fileno(self) -> int:
        return 2
