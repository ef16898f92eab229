"""Command lines that run a program on another box through the user's OpenSSH client, with pipes to that program."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Sequence

from sotbus.machine.installation import LAUNCHERS

OPTIONS = (
    "-T",
    "-a",
    "-x",
    "-oRemoteCommand=none",
    "-oPermitLocalCommand=no",
    "-oClearAllForwardings=yes",
    "-oControlMaster=no",
    "-oServerAliveInterval=15",
)
"""The options that override a user's settings for interactive logins, as scp(1) does.

There is no terminal, and no forwarding of the agent, X11 or ports. An existing control master is used, but this ssh
never becomes one: the user's other sessions would end with it.
"""

HOP_OPTIONS = ("-oBatchMode=yes", "-oConnectTimeout=20")
"""The options of a login from one host of a pool to another, where nobody could answer a prompt."""

SSH_FAILED, NOT_FOUND = 255, (126, 127)
"""Exit statuses of ssh(1) and of a shell."""

_FIND = (
    f'for p in "$HOME/{LAUNCHERS}/sotbus" sotbus "$HOME/.local/bin/sotbus"; do '
    '"$p" --version </dev/null >/dev/null 2>&1 && exec "$p" "$@"; done; '
    """eval "$(echo 'exec /bin/sh -c "echo; echo sotbus_begin=; export -p; echo sotbus_end="' | "${SHELL:-sh}" -l | """
    """sed -n '/^sotbus_begin=$/,$p; /^sotbus_end=$/q')"; """
    'PATH=$PATH:$HOME/.local/bin; exec sotbus "$@"'
)
"""A script that runs sotbus by its launcher, from the PATH, from ``~/.local/bin``, or in a login shell's environment.

Each is tried first, because its Python may need a variable that only a login shell sets.
The login shell gets its command on standard input, because tcsh accepts no ``-c`` beside ``-l``, and a profile may
replace the shell with another. The two markers separate the environment from whatever the profile prints.
"""

OTHER_HOST = 68
"""The exit status of sotbus if ``--host`` names another box (EX_NOHOST in sysexits.h)."""

_HOP = f'sh -c "$1"; s=$?; test $s = {OTHER_HOST} || exit $s; shift; exec "$@"'
"""A script that runs a command line, and then another command if the first found itself on the wrong host."""

_PLAIN_WORD = re.compile(r"[\w@+:,./-][\w@%+=:,./-]*", re.ASCII)
"""A word that needs no quotes. zsh expands a leading ``=``, and fish a leading ``%``."""


def is_destination(text: str) -> bool:
    """Return whether ssh would take ``text`` as one destination, and never as an option."""
    return bool(text) and not text.startswith("-") and " " not in text and text.isprintable()


def build(destination: str, words: Sequence[str], options: Sequence[str] = ()) -> list[str]:
    """Return the local command that runs ``words`` on ``destination``. *Errors*: ValueError.

    :param options: more options for ssh. They take precedence over :data:`OPTIONS`.
    """
    if not is_destination(destination):
        raise ValueError("not an ssh destination")
    return ["ssh", *options, *OPTIONS, "--", destination, join(words)]


def sotbus_words(arguments: Sequence[str], program: Sequence[str] = ()) -> list[str]:
    """Return the remote command that runs sotbus with ``arguments``.

    :param program: the words that start sotbus on that box. If there are none, the command looks for it.
    """
    return [*(program or ("sh", "-c", _FIND, "sh")), *arguments]


def sotbus_over_ssh(
    destination: str, host: str, arguments: Sequence[str], program: Sequence[str] = (), options: Sequence[str] = ()
) -> list[str]:
    """Return the local command that runs ``sotbus ARGUMENTS --host HOST`` on the box ``host``. *Errors*: ValueError.

    If ``destination`` is a login pool and leads to another box, that box logs in to ``host``, without a prompt and with
    its own credentials.

    :param program: the words that start sotbus there. If there are none, the command looks for it.
    :param options: more options for the local ssh.
    """
    words = sotbus_words([*arguments, "--host", host], program)
    return build(destination, ["sh", "-c", _HOP, "sh", join(words), *build(host, words, HOP_OPTIONS)], options)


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
    try:
        done = subprocess.run(
            ["ssh", "-G", "--", destination], stdin=subprocess.DEVNULL, capture_output=True, check=False
        )
    except OSError:
        return {}
    return dict(line.partition(" ")[::2] for line in done.stdout.decode(errors="replace").splitlines())
