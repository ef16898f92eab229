"""A job's output as text for a terminal. The output is untrusted, so no escape sequence gets through."""

from __future__ import annotations

import codecs
import re

from sotbus.wire.message import shown

COLOURS = re.compile(r"\x1b\[[0-9;]*[mK]")
"""The escape sequences that colour or clear a line. They are left out; all others are made visible."""

_BEGUN_COLOUR = re.compile(r"\x1b(\[[0-9;]{0,64})?\Z")


class LogText:
    """A converter of one log, whose parts may end within a character or an escape sequence.

    A carriage return stays, so that a progress bar redraws its own line. Some bars also print a backspace for each
    character, and those are left out.
    """

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace")
        self._held = ""
        self._is_in_line = False

    def convert(self, data: bytes) -> str:
        """Return the text for the next part of the log."""
        text = self._held + self._decoder.decode(data)
        begun = _BEGUN_COLOUR.search(text)
        self._held = begun[0] if begun else ""
        return self._escape(text.removesuffix(self._held))

    def finish(self) -> str:
        """Return what was held back, and end the last line."""
        text = self._escape(self._held + self._decoder.decode(b"", final=True))
        return f"{text}\n" if self._is_in_line else text

    def _escape(self, text: str) -> str:
        plain = COLOURS.sub("", text).replace("\b", "")
        if plain:
            self._is_in_line = not plain.endswith("\n")
        return "\r".join(shown(part, newlines=True) for part in plain.split("\r"))
