"""Output of commands: printing to standard output and error, wrapping, colour, and error reports."""

from __future__ import annotations

import errno
import os
import sys
from typing import TextIO

from sotbus.cli.watchdog import watchdog
from sotbus.errors import SotbusError, UsageError
from sotbus.wire.message import shown as shown

GREEN, YELLOW, RED, DIM, BOLD = "32", "33", "31", "2", "1"


def out(text: str) -> None:
    """Print a line on standard output. A file name that is not UTF-8 keeps its bytes. *Errors*: OSError."""
    try:
        data = text.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        data = text.encode("utf-8", "backslashreplace")
    out_lines(data + b"\n")


def out_lines(data: bytes) -> None:
    """Print whole lines on standard output. *Errors*: OSError."""
    watchdog.pause()
    _stdout().buffer.write(data)
    watchdog.progress()


def flush() -> None:
    """Flush standard output. *Errors*: OSError."""
    watchdog.pause()
    _stdout().buffer.flush()
    watchdog.progress()


def check_reader() -> None:
    """Raise BrokenPipeError if standard output is a pipe or a socket whose reader has exited.

    Otherwise a command that follows something would notice that only when it next prints.
    """
    import stat

    from sotbus.machine.files import has_no_reader

    try:
        fd = sys.stdout.fileno()
        mode = os.fstat(fd).st_mode
    except (OSError, ValueError, AttributeError):
        return
    if (stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)) and has_no_reader(fd):
        raise BrokenPipeError


def answer(text: str) -> None:
    """Print and flush a line that reports completed work.

    Write errors are ignored, so that a closed output does not make a successful command exit with a failure.
    """
    try:
        out(text)
        flush()
    except OSError:
        silence()


def _stdout() -> TextIO:
    """Return standard output. *Errors*: OSError if the process was started without one."""
    if sys.stdout is None:
        raise OSError(errno.EBADF, "standard output is closed")
    return sys.stdout


def silence() -> None:
    """Redirect standard output to /dev/null after a write error, so that Python's flush at exit does not fail too."""
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, 1)
    os.close(devnull)


def err(text: str, *, wrap: bool = True) -> None:
    """Print a line on standard error, wrapped to a terminal's width. A failure is ignored."""
    try:
        flush()
    except (OSError, ValueError):
        pass
    if sys.stderr is None:
        return
    text = fitted(text, 2) if wrap else text
    watchdog.pause()
    try:
        sys.stderr.buffer.write((text + "\n").encode("utf-8", "backslashreplace"))
        sys.stderr.buffer.flush()
    except (OSError, ValueError):
        return
    finally:
        watchdog.progress()


def prompt(question: str, command: str) -> str:
    """Ask the user a question, and return the answer in lower case.

    :param command: the name of the running command, for the error message.

    *Errors*: UsageError if standard input is not a terminal.
    """
    if sys.stdin is None or not sys.stdin.isatty():
        raise UsageError(
            f"sotbus {command}: cannot ask for confirmation without a terminal; nothing was changed",
            hint="run the command again with --yes",
        )
    try:
        return input(question).strip().lower()
    except EOFError:
        return ""


def terminal_width(stream: int) -> int:
    """Return the width of the terminal on standard output (1) or error (2), or 0 if it is not a terminal."""
    try:
        return os.get_terminal_size(stream).columns
    except OSError:
        return 0


def fitted(text: str, stream: int) -> str:
    """Wrap a text to the terminal width of standard output (``stream`` 1) or standard error (2).

    If the stream is not a terminal, the text is returned unchanged.
    """
    width = terminal_width(stream)
    if not width or len(text) * 2 <= width:
        return text
    from sotbus.cli.layout import wrapped

    return wrapped(text, width)


def describe_os_error(error: OSError) -> str:
    """Format an OSError as its message, followed by the file name if it has one."""
    why = error.strerror or str(error)
    return f"{why}: {os.fsdecode(error.filename)}" if isinstance(error.filename, (str, bytes)) else why


def report(error: SotbusError, prefix: str = "") -> int:
    """Print an error and its hint on standard error, and return its exit status."""
    err(prefix + shown(str(error).removeprefix("FAILED: ") if prefix else str(error)))
    if error.hint:
        from sotbus.cli.caller import for_caller

        err(f"hint: {shown(for_caller(error.hint))}")
    return error.exit_status


def error_fields(error: SotbusError) -> dict[str, object]:
    """Return the fields of an error for ``--json``."""
    names = ("candidates", "nodes", "hint", "outcome_unknown", "retry_after_s")
    more = {name: value for name in names if (value := getattr(error, name, None))}
    return {"error": error.code, "detail": str(error), **more}


def json_error(error: SotbusError, **more: object) -> None:
    """Print an error as one JSON object on standard output."""
    import json

    answer(json.dumps(error_fields(error) | more))


def _coloured() -> bool:
    """Return whether standard output is a colour terminal and NO_COLOR is not set (no-color.org)."""
    return (
        sys.stdout is not None
        and sys.stdout.isatty()
        and not os.environ.get("NO_COLOR")
        and os.environ.get("TERM") != "dumb"
    )


def colour(text: str, code: str) -> str:
    """Wrap a text in an ANSI colour code if standard output shows colour."""
    return f"\x1b[{code}m{text}\x1b[0m" if _coloured() else text
