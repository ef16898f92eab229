"""What a command prints: on which stream, in which width, and with colour where that is wanted."""

from __future__ import annotations

import errno
import os
import sys

from sotbus.cli.watchdog import watchdog
from sotbus.errors import SotbusError, UsageError
from sotbus.wire.message import shown as shown

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import TextIO


GREEN, YELLOW, RED, DIM, BOLD = "32", "33", "31", "2", "1"


def out(text: str) -> None:
    """Print a line on standard output; a file name that is not UTF-8 as its own bytes. *Errors*: OSError."""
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
    """Write what was printed so far. *Errors*: OSError."""
    watchdog.pause()
    _stdout().buffer.flush()
    watchdog.progress()


def answer(text: str) -> None:
    """Print a result at once. Where that fails, the exit status stays that of the work, which is done."""
    try:
        out(text)
        flush()
    except OSError:
        silence()


def _stdout() -> TextIO:
    """Standard output. *Errors*: OSError where the process was started without one."""
    if sys.stdout is None:
        raise OSError(errno.EBADF, "standard output is closed")
    return sys.stdout


def silence() -> None:
    """Redirect standard output to /dev/null, so that the interpreter's last flush does not fail again."""
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, 1)
    os.close(devnull)


def err(text: str) -> None:
    """Print a line on standard error. A failure is ignored."""
    try:
        flush()
    except (OSError, ValueError):
        pass
    if sys.stderr is None:
        return
    text = fitted(text, 2)
    watchdog.pause()
    try:
        sys.stderr.buffer.write((text + "\n").encode("utf-8", "backslashreplace"))
        sys.stderr.buffer.flush()
    except (OSError, ValueError):
        return
    finally:
        watchdog.progress()


def prompt(question: str, command: str) -> str:
    """Ask the user; returns the answer in lower case. *Errors*: UsageError without a terminal."""
    if sys.stdin is None or not sys.stdin.isatty():
        raise UsageError(
            f"sotbus {command}: cannot ask for confirmation without a terminal; nothing was changed",
            hint="run the command again with --yes",
        )
    try:
        return input(question).strip().lower()
    except EOFError:
        return ""


def width_of(stream: int) -> int:
    """The width of the terminal on standard output (1) or error (2), in columns; 0 where there is no terminal."""
    try:
        return os.get_terminal_size(stream).columns
    except OSError:
        return 0


def fitted(text: str, stream: int) -> str:
    """The text wrapped to the terminal on a stream; unchanged where there is none."""
    width = width_of(stream)
    if not width or len(text) * 2 <= width:
        return text
    from sotbus.cli.layout import wrapped

    return wrapped(text, width)


def reason_of(error: OSError) -> str:
    """The system's reason, and the file where the error names one."""
    why = error.strerror or str(error)
    return f"{why}: {os.fsdecode(error.filename)}" if isinstance(error.filename, (str, bytes)) else why


def report(error: SotbusError, prefix: str = "") -> int:
    """Print an error and its hint on standard error; returns the exit status."""
    err(prefix + shown(str(error).removeprefix("FAILED: ") if prefix else str(error)))
    if error.hint:
        err(f"hint: {shown(error.hint)}")
    return error.exit_status


def error_fields(error: SotbusError) -> dict[str, object]:
    """An error as ``--json`` shows it."""
    names = ("candidates", "nodes", "hint", "outcome_unknown")
    more = {name: value for name in names if (value := getattr(error, name, None))}
    return {"error": error.code, "detail": str(error), **more}


def json_error(error: SotbusError, **more: object) -> None:
    """Print an error as one JSON object on standard output."""
    import json

    answer(json.dumps(error_fields(error) | more))


def _coloured() -> bool:
    """Whether standard output is a terminal that shows colour, and NO_COLOR is not set (no-color.org)."""
    return (
        sys.stdout is not None
        and sys.stdout.isatty()
        and not os.environ.get("NO_COLOR")
        and os.environ.get("TERM") != "dumb"
    )


def colour(text: str, code: str) -> str:
    """The text in a colour, where colour is shown."""
    return f"\x1b[{code}m{text}\x1b[0m" if _coloured() else text
