"""The test of whether a command was typed at a terminal, instead of being run by a script or a program."""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence

from sotbus.machine.processes import arguments_of, executable_of, stat_fields

SHELLS = frozenset(("sh", "bash", "dash", "ash", "zsh", "ksh", "mksh", "fish", "csh", "tcsh", "nu", "elvish", "pwsh"))

GROUP_SHARING_SHELLS = ("fish", "nu", "elvish", "pwsh")
"""The shells that may keep a typed command in their own process group."""

TERMINAL_PROGRAMS = frozenset(("sshd", "sshd-session", "mosh-server", "tmux", "screen", "script", "su", "sudo"))
"""The programs that make a terminal for a person's command."""

STAY_OPTION = "-noexit"
"""The option with which pwsh is interactive although it is given a command, as in VS Code."""

VALUE_OPTIONS = ("-o", "+o", "-O", "+O", "--rcfile", "--init-file", "-C", "--init-command", "--execute")
"""The options of shells whose value is the next argument."""

IGNORED_SIGNALS = 30
"""The index of the bitmap ``sigignore`` in the result of :func:`stat_fields`."""


def is_typed(proc: str) -> bool:
    """Check whether this process is a command line at its controlling terminal. Never raises.

    It is if its parent is an interactive shell, or if one of ``TERMINAL_PROGRAMS`` made the terminal in order to run
    it, as under ``ssh -t``. Notebooks and agents also make a terminal for each command, and nobody types there.
    """
    if not (_is_controlling(0) or _is_controlling(2)):
        return False
    try:
        return _is_command_line(os.getpid(), proc)
    except OSError:
        return False


def _is_command_line(pid: int, proc: str) -> bool:
    """Apply the rule of :func:`is_typed` to this process or an ancestor. *Errors*: OSError."""
    leader = os.getsid(pid)
    if pid == leader:
        return _has_known_terminal(leader, proc)
    parent = _read_parent(pid, proc)
    program = _read_program(parent, proc)
    if program == "sudo" and parent == leader:
        # A second sudo process leads the terminal that sudo makes. It makes one for the commands of scripts too.
        return _is_command_line(_read_parent(parent, proc), proc)
    if program not in SHELLS:
        return False
    options, operands = _split_arguments(arguments_of(parent, proc)[1:])
    if STAY_OPTION in map(str.lower, options):
        return True
    if any(map(_gives_command, options)):
        return parent == leader and _has_known_terminal(leader, proc)
    if operands or os.getsid(parent) != leader:
        return False
    # Only the lack of job control reveals a script that is piped in, or has no "#!" line.
    if _has_job_control(parent, pid, proc):
        return True
    # Job control does not always show. A command inherits the terminal as its input only from a shell that reads it.
    return parent == leader and (program in GROUP_SHARING_SHELLS or _is_controlling(0))


def _has_known_terminal(leader: int, proc: str) -> bool:
    """Check whether one of ``TERMINAL_PROGRAMS`` started the leader of a terminal's session. *Errors*: OSError."""
    maker = _read_parent(leader, proc)
    try:
        stat_fields(maker, proc)
    except PermissionError:  # the mount option hidepid hides sshd, but not the user's notebooks and agents
        terminal = os.ttyname(0 if _is_controlling(0) else 2)
        return os.environ.get("SSH_TTY") == terminal
    return _read_program(maker, proc) in TERMINAL_PROGRAMS


def _read_parent(pid: int, proc: str) -> int:
    """Return the pid of a process's parent. *Errors*: OSError."""
    fields = stat_fields(pid, proc)
    if not fields:
        raise ProcessLookupError(pid)
    return int(fields[1])


def _read_program(pid: int, proc: str) -> str:
    """Return the name of a process's program, also from ``-bash``, ``SCREEN`` or ``sshd: ann@pts/0``.

    *Errors*: OSError.
    """
    argv = arguments_of(pid, proc)
    if not argv:  # macOS withholds the arguments of root's processes
        return executable_of(pid, proc)[0]
    path = argv[0].partition(": ")[0]
    return os.path.basename(path).removeprefix("-").lower()


def _has_job_control(shell: int, child: int, proc: str) -> bool:
    """Check whether a shell controls jobs. *Errors*: OSError.

    Such a shell gives a command its own process group, except in ``$(...)``. It also ignores SIGTTOU, which only Linux
    shows. So do the scripts in ``$(...)``, but they lead no group.
    """
    group = os.getpgid(shell)
    if group != os.getpgid(child):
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
