"""Conversion of plugins' error texts to one line, since a line break in an error is shown as an escape sequence."""

from __future__ import annotations

from sotbus.errors import SotbusError


def one_line(text: str) -> str:
    """Join the lines of a text with single spaces."""
    return " ".join(filter(None, map(str.strip, text.splitlines())))


def error_hint(error: BaseException) -> str:
    """Return the hint (the suggested remedy) of a SotbusError; ``""`` for any other exception."""
    return one_line(str(error.hint or "")) if isinstance(error, SotbusError) else ""


def flatten(error: BaseException) -> None:
    """Join the lines of an error that a plugin raised and that is shown as it is: a SotbusError or an OSError."""
    if isinstance(error, OSError) and isinstance(error.strerror, str):
        error.strerror = one_line(error.strerror)
    elif isinstance(error, (SotbusError, OSError)):
        error.args = tuple(one_line(str(part)) for part in error.args)
    if isinstance(error, SotbusError):
        error.hint = one_line(str(error.hint or ""))


class Flattening:
    """A context manager that applies :func:`flatten` to a SotbusError from its ``with`` block."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if isinstance(error, SotbusError):
            flatten(error)
