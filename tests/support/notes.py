"""The expected standard error of an agent's send, for tests that are about something else."""

from __future__ import annotations

import re


class _StateNote:
    """A value that equals the note on a recipient's state, and no other output."""

    __hash__ = None  # type: ignore[assignment]

    def __eq__(self, errors: object) -> bool:
        return isinstance(errors, str) and re.fullmatch(r"note: (the recipient|\S+) is [^\n]+\n", errors) is not None

    def __repr__(self) -> str:
        return "<one note on the recipient's state>"


STATE_NOTE = _StateNote()


UNWAKEABLE = (
    "is idle, and nothing can wake it: no hook of it waits for mail. Your message is stored, and is read when the "
    "session is next active; do not send it again"
)
