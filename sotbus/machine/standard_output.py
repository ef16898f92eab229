"""The check of whether a shell command has redirected this process's standard output."""

from __future__ import annotations

import os
import stat

from sotbus.machine.standard_input import open_files


def is_output_of(shell_pid: int) -> bool:
    """Check that standard output goes straight to the program that started a shell. If that is unknown, it does not.

    Some agent programs capture the output in a regular file, but then together with the errors.

    :param shell_pid: the shell. It is this process if the shell has executed it, which never happens in a pipeline.
    """
    if stat.S_ISREG(os.fstat(1).st_mode) and not os.path.sameopenfile(1, 2):
        return False
    if shell_pid == os.getpid():
        return True
    own = open_files(os.getpid())[1:2]
    return bool(own) and own == open_files(shell_pid)[1:2]
