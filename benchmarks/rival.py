"""Another program that a benchmark compares sotbus with. Its failure skips that comparison, and nothing else."""

from __future__ import annotations

import textwrap
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import TypeVar

LOG_TAIL = 2000
"""The number of characters to print from the end of a failed program's log."""

T = TypeVar("T")


class Rival:
    """A guard for each step that involves only the other program. Never give it a step of sotbus.

    :meth:`close` ends whatever was added to ``stack``.

    :param log: the file that has the program's output, if its errors do not include that.
    """

    def __init__(self, name: str, log: Path | None = None) -> None:
        self.name = name
        self.stack = ExitStack()
        self.has_failed = False
        self._log = log

    def attempt(self, step: Callable[[], T]) -> T | None:
        """Return a step's result, or None if it or an earlier step has failed."""
        if self.has_failed:
            return None
        try:
            return step()
        except Exception as error:  # unexpected output can cause any error
            self.has_failed = True
            self.close()
            print(f"  skipped: the comparison with {self.name}, which failed: {type(error).__name__}: {error}")
            if self._log and self._log.exists():
                print(textwrap.indent(self._log.read_text(errors="replace")[-LOG_TAIL:], "    "))
            return None

    def close(self) -> None:
        try:
            self.stack.close()
        except Exception as error:
            print(f"  {self.name} did not stop cleanly: {error}")
