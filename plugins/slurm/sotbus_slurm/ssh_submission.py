"""The command lines of ``ssh`` that do nothing but submit one job, and the errors of such a command. No I/O.

Any doubt means no: the command then runs as a local job, and the IDs in its output are followed when it has ended.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Sequence

from sotbus_slurm import sbatch

PRELUDE = re.compile(
    r"(cd|pushd|source|\.|module|ml|export|setenv|unset|unsetenv|set|umask|ulimit|mkdir"
    r"|(conda|mamba|micromamba) (de)?activate|spack (load|env activate))( .*)?|",
    re.DOTALL,
)
"""The commands that may come before ``sbatch``, since they are quick."""

SHELLS = ("sh", "bash", "zsh", "dash", "ksh", "csh", "tcsh")

SSH_FAILED = 255

_SSH_OPTION = re.compile(r"-[1246AaCgKkMnqTtvXxYy]*(?:([BbcDEeFIiJLlmoPpRSw])(.*))?", re.DOTALL)
"""Flags, and perhaps an option with a value. The others, such as ``-N`` and ``-f``, wait for no command."""

_TOKEN = re.compile(
    r"""(?P<space>(?:[ \t]|\\\n)+)|(?P<end>&&|;|\n)|(?P<redirection>[0-9&]?(?:>>?|<)&?)"""
    r"""|(?P<word>(?!#)(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|\$\([^()]*\)|[^\s'"\\;&|<>()`])+)|(?P<other>.)""",
    re.DOTALL,
)
_SHELL_OPTIONS = re.compile(r"((--login|-[eilux]+) )*-[eilux]*c[eilux]*")
_ASSIGNMENT = re.compile(r"[A-Za-z_][A-Za-z0-9_]*=")
_SBATCH = re.compile(r"(?<![\w.-])sbatch(?![\w./-])")

_NO_LOGIN = re.compile(
    r"Permission denied \(|Too many authentication failures|Host key verification failed|Could not resolve hostname"
    r"|ssh: connect to host|_exchange_identification|banner exchange|Unable to negotiate|stdio forwarding failed"
    r"|bad configuration options|Bad owner or permissions"
)


def sbatch_words(argv: Sequence[str], destination: str) -> list[str] | None:
    """Return the ``sbatch`` command that an ``ssh`` command runs on this destination after a prelude, or None."""
    script = _remote_command(argv, destination)
    return _last_sbatch(script) if len(_SBATCH.findall(script)) == 1 else None


def may_have_submitted(status: int, errors: str) -> bool:
    if status != SSH_FAILED:
        return sbatch.may_have_submitted(status, errors)
    # Earlier lines may come from an ssh that the remote profile has run.
    return not any(map(_NO_LOGIN.search, errors.strip().splitlines()[-2:]))


def _remote_command(argv: Sequence[str], destination: str) -> str:
    """Return the text that the remote shell gets, or ``""``. Options may also follow the destination."""
    if not argv or os.path.basename(argv[0]) != "ssh":
        return ""
    words, operands = iter(argv[1:]), list[str]()
    for word in words:
        if word == "--":
            break
        if not word.startswith("-"):
            operands.append(word)
            if operands[1:]:
                break
        elif not (option := _SSH_OPTION.fullmatch(word)):
            return ""
        elif option[1] and not option[2]:
            next(words, None)
    operands += words
    return " ".join(operands[1:]) if operands[:1] == [destination] else ""


def _last_sbatch(script: str) -> list[str] | None:
    if not (commands := _simple_commands(script)):
        return None
    *prelude, (words, hides_output) = commands
    if hides_output or not all(PRELUDE.fullmatch(" ".join(before)) for before, _ in prelude):
        return None
    while words and (words[0] in ("env", "exec") or _ASSIGNMENT.match(words[0])):
        words = words[1:]
    if words and os.path.basename(words[0]) in SHELLS and _SHELL_OPTIONS.fullmatch(" ".join(words[1:-1])):
        return _last_sbatch(words[-1])
    return words if sbatch.is_submission(words) else None


def _simple_commands(script: str) -> list[tuple[list[str], bool]] | None:
    """Split a list of simple commands, or return None for any other syntax.

    Each has its words without the leading assignments, and whether its standard output is redirected.
    """
    commands: list[tuple[list[str], bool]] = []
    words: list[str] = []
    hides_output = is_target = False
    for token in _TOKEN.finditer(f"{script}\n"):
        text = token[0]
        if token.lastgroup == "other" or (is_target and token.lastgroup in ("end", "redirection")):
            return None
        if token.lastgroup == "redirection":
            hides_output, is_target = hides_output or not text.startswith(("2", "<")), True
        elif token.lastgroup == "end":
            if words:
                commands.append((words, hides_output))
            words, hides_output = [], False
        elif token.lastgroup == "word":
            if not is_target and (words or not _ASSIGNMENT.match(text)):
                try:
                    words.append(" ".join(shlex.split(text)))
                except ValueError:
                    return None
            is_target = False
    return commands
