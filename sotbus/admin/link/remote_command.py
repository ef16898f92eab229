"""The ssh command line of ``sotbus on``, and the encoded call that it carries to the other box.

No quoting gets every argument through every login shell, so the arguments travel as one word of Base64.
"""

import base64
import json
import os
import shlex
from collections.abc import Sequence
from typing import NamedTuple

from sotbus.errors import ConfigError, UsageError
from sotbus.machine import ssh_command
from sotbus.wire.fields import Result

MAX_CALL_BYTES = 120_000
"""Maximum size of an encoded call. The remote shell gets its command as one argument, which Linux limits to 128 KiB."""

GUESS_OPTIONS = ("-oConnectTimeout=15",)
"""The options for a guessed destination. A laptop's firewall would keep ssh waiting silently for minutes."""

_RUN = (
    'h=$1 c=$SOTBUS_CALL; unset SOTBUS_CALL; shift; trap : INT; "$@" on --encoded "$h" "$c"; s=$?; '
    'case $s in 2|126|127) "$@" on --help </dev/null >/dev/null 2>&1 || '
    'echo "hint: sotbus on $h is missing or too old; install this version there, and link again" >&2;; esac; exit $s'
)
"""A script that passes a call to sotbus. The standard streams are the user's, so only it can explain a failed start."""

_HIDE_CALL = 'SOTBUS_CALL=$1; export SOTBUS_CALL; shift; exec "$@"'
"""A script that moves the call to the environment, so that no shell on the other box keeps showing it in ``ps``."""


class SshRoute(NamedTuple):
    """The way to one of the user's boxes.

    :param name: the name that the user has for the box.
    :param host: the host that ``destination`` should lead to. If it leads to another, that one logs in to ``host``.
    :param program: the command that starts sotbus there, or ``""`` to look for it.
    :param onward: the node that is meant, if ``host`` is only its hub.
    :param is_guess: whether ``destination`` was derived from a name or a TCP address, and may accept no login.
    """

    name: str
    host: str
    destination: str
    program: str = ""
    onward: str = ""
    is_guess: bool = False


class Call(Result):
    """A command for another box. ``name`` and ``program`` are its route's. It is passed on only if ``may_hop``.

    If the person typed it, ``person`` is the address of their mailbox on that box. The other box cannot tell, since ssh
    hides the caller. Likewise ``has_terminal`` says that the output goes to a terminal.
    """

    words: list[str]
    name: str
    program: str
    may_hop: bool
    person: str = ""
    has_terminal: bool = False


def ssh_line(
    route: SshRoute,
    words: Sequence[str],
    *,
    terminal: bool = False,
    may_hop: bool = True,
    person: str = "",
    has_terminal: bool = False,
) -> list[str]:
    """Return the local command that runs ``sotbus WORDS`` at the end of a route. *Errors*: ConfigError, UsageError."""
    words = ["on", route.onward, *words] if route.onward else list(words)
    call = Call(
        words=words, name=route.name, program=route.program, may_hop=may_hop, person=person, has_terminal=has_terminal
    )
    encoded = base64.urlsafe_b64encode(os.fsencode(json.dumps(call, ensure_ascii=False))).decode()
    if len(encoded) > MAX_CALL_BYTES:
        raise UsageError("sotbus on: the arguments are too long", hint="pass a long text on standard input, with '-'")
    try:
        program = ssh_command.sotbus_words([], shlex.split(route.program))
        run = ssh_command.with_login_environment(_RUN, [route.host, *program])
        remote = ["exec", "sh", "-c", _HIDE_CALL, "sh", encoded, *run]
        options = GUESS_OPTIONS if route.is_guess else ()
        return ssh_command.build(route.destination, remote, options, terminal=terminal)
    except ValueError as error:
        why = f"the recorded way to {route.name} is invalid: {error}"
        raise ConfigError(why, hint="run 'sotbus link DESTINATION' again") from None


def decode(encoded: str) -> Call:
    """Read the call that :func:`ssh_line` has encoded. *Errors*: UsageError."""
    try:
        return Call.read(json.loads(os.fsdecode(base64.urlsafe_b64decode(encoded))))
    except (ValueError, TypeError):
        raise UsageError("sotbus on: invalid call", hint="install the same version of sotbus on both boxes") from None
