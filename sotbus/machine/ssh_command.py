"""Command lines that run a program on another box through the user's OpenSSH client, with pipes to that program."""

from __future__ import annotations

import re
import shlex
import subprocess
from collections.abc import Sequence

from sotbus.errors import EX_USAGE
from sotbus.machine.installation import LAUNCHERS
from sotbus.machine.text import bounded

OPTIONS = (
    "-T",
    "-a",
    "-x",
    "-oRemoteCommand=none",
    "-oPermitLocalCommand=no",
    "-oClearAllForwardings=yes",
    "-oControlMaster=no",
    "-oServerAliveInterval=15",
    "-oLogLevel=INFO",
    "-oLogVerbose=none",
)
"""The options that override a user's settings for interactive logins, as scp(1) does.

There is no terminal, and no forwarding of the agent, X11 or ports. An existing control master is used, but this ssh
never becomes one: the user's other sessions would end with it. It logs as it does by default.
"""

TERMINAL_OPTIONS = ("-t", "-oEscapeChar=none", "-oLogLevel=ERROR")
"""The options for a program on the user's terminal. It gets every key, and ssh does not announce the logout."""

ANY_VERSION = "-oIgnoreUnknown=*"
"""The option that lets an older client skip those after it: ``RemoteCommand`` came with 7.6, ``LogVerbose`` with 8.5.

It replaces the user's own ``IgnoreUnknown``, so it must match every name.
"""

HOP_OPTIONS = ("-oBatchMode=yes", "-oConnectTimeout=20")
"""The options of a login from one host of a pool to another, where nobody could answer a prompt."""

SSH_FAILED, NOT_FOUND = 255, (126, 127)
"""Exit statuses of ssh(1) and of a shell."""

_TAKE_LOGIN_ENVIRONMENT = (
    """eval "$(echo 'exec /bin/sh -c "echo; echo sotbus_begin=; export -p; echo sotbus_end="' | "${SHELL:-sh}" -l | """
    """sed -n '/^sotbus_begin=$/,$p; /^sotbus_end=$/q')\""""
)
"""A command that exports the variables of a login shell.

The login shell gets its command on standard input, because tcsh accepts no ``-c`` beside ``-l``, and a profile may
replace the shell with another. The two markers separate the environment from whatever the profile prints.
"""

_FIND = (
    f'for p in "$HOME/{LAUNCHERS}/sotbus" sotbus "$HOME/.local/bin/sotbus"; do '
    '"$p" --version </dev/null >/dev/null 2>&1 && exec "$p" "$@"; done; '
    f'{_TAKE_LOGIN_ENVIRONMENT}; PATH=$PATH:$HOME/.local/bin; exec sotbus "$@"'
)
"""A script that runs sotbus by its launcher, from the PATH, from ``~/.local/bin``, or in a login shell's environment.

Each is tried first, because its Python may need a variable that only a login shell sets.
"""

_SHELL = f'"$1" --version </dev/null >/dev/null 2>&1 || {_TAKE_LOGIN_ENVIRONMENT}; exec /bin/sh'
"""A script that starts a shell, in a login shell's environment if a program does not work without it."""

OTHER_HOST = 68
"""The exit status of sotbus if ``--host`` names another box (EX_NOHOST in sysexits.h)."""

_HOP = f'sh -c "$1"; s=$?; test $s = {OTHER_HOST} || exit $s; shift; exec "$@"'
"""A script that runs a command line, and then another command if the first found itself on the wrong host."""

_NO_PROCESS = re.compile(
    r"(cannot|can't) fork|fork( failed)?: (retry: )?(resource temporarily|no child proc)|no more processes"
    r"|can't start new thread|^/\S+sh: resource temporarily unavailable|^exec request failed",
    re.IGNORECASE,
)
"""The errors of dash, BusyBox, bash, zsh, fish, tcsh, Python and sshd at the limit on a user's processes."""

_TOO_OLD = re.compile(r"sotbus[ \w]*: (there is no command|unknown command|unrecognized arguments)")
"""The usage errors of each release. The exit status alone says nothing: a shell that fails has the same."""

_PLAIN_WORD = re.compile(r"[\w@+:,./-][\w@%+=:,./-]*", re.ASCII)
"""A word that needs no quotes. zsh expands a leading ``=``, and fish a leading ``%``."""


def is_destination(text: str) -> bool:
    """Return whether ssh would take ``text`` as one destination, and never as an option."""
    return bool(text) and not text.startswith("-") and " " not in text and text.isprintable()


def build(destination: str, words: Sequence[str], options: Sequence[str] = (), *, terminal: bool = False) -> list[str]:
    """Return the local command that runs ``words`` on ``destination``. *Errors*: ValueError.

    :param options: more options for ssh. They take precedence over :data:`OPTIONS`.
    :param terminal: connect the program to the user's terminal, instead of to pipes.
    """
    if not is_destination(destination):
        raise ValueError("not an ssh destination")
    own = [*TERMINAL_OPTIONS, *(option for option in OPTIONS if option != "-T")] if terminal else OPTIONS
    return ["ssh", ANY_VERSION, *options, *own, "--", destination, join(words)]


def with_login_environment(script: str, arguments: Sequence[str]) -> list[str]:
    """Return the remote command that runs a script of ``sh`` with the variables of a login shell.

    The PATH of a plain ssh command comes first, so that the script finds the same sotbus as such a command.
    """
    prepare = f"p=$PATH; {{ {_TAKE_LOGIN_ENVIRONMENT}; }} 2>/dev/null; PATH=$p:$PATH"
    return ["sh", "-c", f"{prepare}; {script}", "sh", *arguments]


def sotbus_words(arguments: Sequence[str], program: Sequence[str] = ()) -> list[str]:
    """Return the remote command that runs sotbus with ``arguments``.

    :param program: the words that start sotbus on that box. If there are none, the command looks for it.
    """
    return [*(program or ("sh", "-c", _FIND, "sh")), *arguments]


def sotbus_over_ssh(
    destination: str,
    host: str,
    arguments: Sequence[str],
    program: Sequence[str] = (),
    options: Sequence[str] = (),
    hop_options: Sequence[str] = (),
) -> list[str]:
    """Return the local command that runs ``sotbus ARGUMENTS --host HOST`` on the box ``host``. *Errors*: ValueError.

    If ``destination`` is a login pool and leads to another box, that box logs in to ``host``, without a prompt and with
    its own credentials.

    :param program: the words that start sotbus there. If there are none, the command looks for it.
    :param options: more options for the local ssh.
    :param hop_options: more options for the ssh of that other box.
    """
    words = sotbus_words([*arguments, "--host", host], program)
    hop = build(host, words, [*hop_options, *HOP_OPTIONS])
    return build(destination, ["sh", "-c", _HOP, "sh", join(words), *hop], options)


def shell_over_ssh(destination: str, needs: str, options: Sequence[str] = ()) -> list[str]:
    """Return the local command whose standard input is read by ``sh`` on ``destination``. *Errors*: ValueError.

    :param needs: a program. If ``PROGRAM --version`` fails there, ``sh`` gets the environment of a login shell.
    :param options: more options for ssh.
    """
    return build(destination, ["sh", "-c", _SHELL, "sh", needs], options)


def explain_remote_exit(destination: str, host: str, status: int, errors: str) -> tuple[str, str] | None:
    """Return why sotbus did not start on ``host`` after a login, and the remedy; or None if the cause is unknown.

    :param status: the exit status of ssh.
    :param errors: its error output, without debug lines.
    """
    lines = [line.strip() for line in errors.splitlines() if line.strip()]
    if line := next(filter(_NO_PROCESS.search, reversed(lines)), ""):
        return (
            f"{host} cannot start another process for you: {bounded(line)}",
            "end some of your processes or threads there; their number is probably at its limit ('ulimit -u')",
        )
    if status in NOT_FOUND:
        problem = "was not found"
    elif status == EX_USAGE and _TOO_OLD.search(errors):
        problem = "is too old"
    else:
        return None
    link = f"sotbus link {shlex.quote(destination)}"
    return (
        f"sotbus {problem} on {host} (exit status {status})" + (f": {bounded(lines[-1])}" if lines else ""),
        f"install this version of sotbus there, or give its path with '{link} --remote-command PATH'",
    )


def join(words: Sequence[str]) -> str:
    """Quote a command so that sh, bash, zsh, fish and tcsh all read the same words. Only a leading ``~/`` is expanded.

    *Errors*: ValueError for a line break or a null character, which no quoting gets through all of them.
    """
    return " ".join(f"~/{_quote(word[2:])}" if word.startswith("~/") else _quote(word) for word in words)


def _quote(word: str) -> str:
    if "\n" in word or "\0" in word:
        raise ValueError("a word contains a line break or a null character")
    if _PLAIN_WORD.fullmatch(word):
        return word
    # Even between single quotes, fish interprets a backslash and tcsh an exclamation mark.
    return "'" + re.sub(r"['\\!]", r"'\\\g<0>'", word) + "'"


def settings(destination: str) -> dict[str, str]:
    """Return the user's ssh settings for a destination, by lower-case name, without connecting; ``{}`` if ssh fails."""
    printed = _query(destination, "-G") or ""
    return dict(line.partition(" ")[::2] for line in printed.splitlines())


def has_master(destination: str) -> bool:
    """Return whether a control master runs for a destination. It may have lost its connection."""
    return _query(destination, "-O", "check") is not None


def _query(destination: str, *options: str) -> str | None:
    """Run an ssh command that does not connect. Return its output, or None if it fails."""
    command = ["ssh", ANY_VERSION, *options, "--", destination]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return None
    return done.stdout.decode(errors="replace")
