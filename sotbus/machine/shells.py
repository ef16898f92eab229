"""The test of whether a command was typed at a terminal, instead of being run by a script or a program."""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence

from sotbus.machine.processes import arguments_of, stat_fields

SHELLS = frozenset(("sh", "bash", "dash", "ash", "zsh", "ksh", "mksh", "fish", "csh", "tcsh", "nu", "elvish", "pwsh"))

VALUE_OPTIONS = ("-o", "+o", "-O", "+O", "--rcfile", "--init-file", "-C", "--init-command", "--execute")
"""The options of shells whose value is the next argument."""

IGNORED_SIGNALS = 30
"""The index of the bitmap ``sigignore`` in the result of :func:`stat_fields`."""


def is_typed(proc: str) -> bool:
    """Check whether this process is a command line at its controlling terminal. Never raises.

    It is if it leads the terminal's session, as under ``ssh -t``. Otherwise its parent must be a shell that runs no
    script file, and that either leads the session or is interactive.
    """
    if not (_is_controlling(0) or _is_controlling(2)):
        return False
    leader, parent = os.getsid(0), os.getppid()
    if leader == os.getpid():
        return True
    try:
        argv = arguments_of(parent, proc)
        has_job_control = os.getsid(parent) == leader and _has_job_control(parent, proc)
    except OSError:
        return False
    if not argv or os.path.basename(argv[0]).removeprefix("-") not in SHELLS:
        return False
    options, operands = _split_arguments(argv[1:])
    if any(map(_gives_command, options)):
        return parent == leader
    # Only the lack of job control reveals a script that is piped in, or has no "#!" line.
    return not operands and (parent == leader or has_job_control)


def _has_job_control(shell: int, proc: str) -> bool:
    """Check whether the parent shell controls jobs. *Errors*: OSError.

    Such a shell gives a command its own process group, except in ``$(...)``. It also ignores SIGTTOU, which only Linux
    shows. So do the scripts in ``$(...)``, but they lead no group.
    """
    group = os.getpgid(shell)
    if group != os.getpgrp():
        return True
    fields = stat_fields(shell, proc) or []
    ignored = int(fields[IGNORED_SIGNALS]) if len(fields) > IGNORED_SIGNALS else 0
    return group == shell and bool(ignored & 1 << signal.SIGTTOU - 1)


def _is_controlling(fd: int) -> bool:
    """Check whether a descriptor is this process's controlling terminal. For any other, tcgetpgrp(3) fails."""
    try:
        os.tcgetpgrp(fd)
    except OSError:
        return False
    return True


def _split_arguments(arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split a shell's arguments into its options, without their values, and its operands."""
    options: list[str] = []
    words = iter(arguments)
    for word in words:
        if not word.startswith(("-", "+")):
            return options, [word, *words]
        options.append(word)
        if word in VALUE_OPTIONS:
            next(words, "")
    return options, []


def _gives_command(option: str) -> bool:
    """Check whether an option is ``-c``, alone or among others as in ``-lc``."""
    return option == "--command" or (not option.startswith("--") and "c" in option)
