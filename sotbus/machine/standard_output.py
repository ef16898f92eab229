"""The checks of whether a shell command has redirected this process's standard output."""

from __future__ import annotations

import os
import stat


def is_output_of(shell_pid: int) -> bool:
    """Check that standard output goes straight to the program that started a shell. If that is unknown, it does not.

    Some agent programs capture the output in a regular file, but then together with the errors.

    :param shell_pid: the shell. It is this process if the shell has executed it, which never happens in a pipeline.
    """
    if stat.S_ISREG(os.fstat(1).st_mode) and not _has_errors_too():
        return False
    if shell_pid == os.getpid():
        return True
    from sotbus.machine.standard_input import open_files  # few polls need it

    own = open_files(os.getpid())[1:2]
    return bool(own) and own == open_files(shell_pid)[1:2]


def is_piped_alone() -> bool:
    """Check that standard output is a pipe that standard error does not share, so a note cannot spoil its format."""
    return stat.S_ISFIFO(os.fstat(1).st_mode) and not _has_errors_too()


def _has_errors_too() -> bool:
    try:
        return os.path.sameopenfile(1, 2)
    except OSError:  # standard error is closed
        return False
